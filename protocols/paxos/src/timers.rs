//! Runs the state machine's [timers](StateMachine::timers). Every server measures each timer on its
//! own clock, from when it first sees the timer, so a failover neither fires a timer early nor
//! restarts it.

use crate::rules::Rules;
use crate::{Cx, Paxos};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};
use chatroom_replica::state_machine::StateMachine;

/// The client of the commands that a server sends by itself. No connection has this handle.
const INTERNAL_CLIENT: Conn = Conn::new(u32::MAX, u32::MAX);
/// The maximum number of timers that fire in one tick. The rest wait for a later tick.
const MAX_AT_ONCE: usize = 2_048;

/// When each timer is due.
pub(crate) type Timers = BTreeMap<u64, Instant>;

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    pub(crate) fn has_timers(&self) -> bool {
        self.state.machine.timers().next().is_some()
    }

    /// Notes the timers that are new, and as the leader proposes the commands of those that are
    /// due.
    pub(crate) fn tick_timers(&mut self, cx: &mut Cx<'_>) {
        let (now, known) = (cx.now(), &self.timers);
        let timers = self.state.machine.timers();
        let due = |(timer, after)| (timer, known.get(&timer).copied().unwrap_or(now + after));
        self.timers = timers.map(due).collect();
        if self.consensus.leads().is_none() || self.requests.last_of(INTERNAL_CLIENT).is_some() {
            return;
        }
        let due = self.timers.iter().filter(|(_, at)| **at <= now);
        let commands = due
            .take(MAX_AT_ONCE)
            .map(|(timer, _)| S::timer_command(*timer));
        for command in commands.collect::<Vec<_>>() {
            if let Ok(command) = self.encode_for_peers(&command) {
                self.handle_command(cx, INTERNAL_CLIENT, &command, now);
            }
        }
    }
}
