//! Runs the state machine's [timers](StateMachine::timers). Every server measures each timer on its
//! own clock, from when it first sees the timer, so a failover neither fires a timer early nor
//! restarts it.

use crate::rules::Rules;
use crate::{Cx, Paxos};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};
use chatroom_store::replica::state_machine::StateMachine;

/// The client of the commands that a server sends by itself. No connection has this handle.
const INTERNAL_CLIENT: Conn = Conn::new(u32::MAX, u32::MAX);
/// The maximum number of timers that fire in one tick. The rest wait for a later tick.
const MAX_AT_ONCE: usize = 2_048;

/// When each timer is due. The work of a tick is proportional to the number of timers that are new
/// or due, not to the number of all timers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Timers {
    /// The due time and id of each timer. A cancelled one stays until it is due, or until the
    /// search for cancelled timers finds it.
    queue: BTreeSet<(Instant, u64)>,
    /// The highest id seen.
    newest: Option<u64>,
    /// Where the search for cancelled timers continues.
    swept: (Instant, u64),
}

impl Timers {
    /// Adds the timers that are new, and checks twice as many old ones for cancellation. That keeps
    /// the queue in proportion to the running timers.
    fn update(&mut self, now: Instant, machine: &impl StateMachine) {
        let Some((newest, _)) = machine.timers().next_back() else {
            *self = Self::default();
            return;
        };
        let known = self.newest;
        let before = self.queue.len();
        let new = machine
            .timers()
            .rev()
            .take_while(|(timer, _)| Some(*timer) > known);
        self.queue
            .extend(new.map(|(timer, after)| (now + after, timer)));
        self.newest = known.max(Some(newest));
        let is_running = machine.timer_lookup();
        let mut unswept = self.queue.range(self.swept..).copied();
        let checked: Vec<_> = unswept
            .by_ref()
            .take(2 * (self.queue.len() - before))
            .collect();
        self.swept = unswept.next().unwrap_or_default();
        for cancelled in checked.iter().filter(|(_, timer)| !is_running(*timer)) {
            self.queue.remove(cancelled);
        }
    }

    /// Returns the first timers that are due, and forgets the cancelled ones among them.
    fn due(&mut self, now: Instant, machine: &impl StateMachine) -> Vec<u64> {
        let is_running = machine.timer_lookup();
        let mut due = Vec::new();
        let mut cancelled = Vec::new();
        for &(at, timer) in self.queue.range(..=(now, u64::MAX)) {
            if !is_running(timer) {
                cancelled.push((at, timer));
            } else if due.len() < MAX_AT_ONCE {
                due.push(timer);
            } else {
                break;
            }
        }
        for entry in cancelled {
            self.queue.remove(&entry);
        }
        due
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    pub(crate) fn has_timers(&self) -> bool {
        self.state.machine.timers().next().is_some()
    }

    /// Notes the timers that are new, and as the leader proposes the commands of those that are
    /// due.
    pub(crate) fn tick_timers(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        self.timers.update(now, &self.state.machine);
        let due = self.timers.due(now, &self.state.machine);
        if self.consensus.leads().is_none() || self.requests.last_of(INTERNAL_CLIENT).is_some() {
            return;
        }
        for command in due.into_iter().map(S::timer_command) {
            self.handle_command(cx, INTERNAL_CLIENT, &command, now);
        }
    }
}
