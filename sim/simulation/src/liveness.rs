//! Decides whether correct servers must have recovered by the end of a run.
//!
//! Shrinking removes restarts and repairs, and moves the end of the run. The deadline therefore
//! follows from what happens in the run, and not from the generator's schedule.

use chatroom_machine::{Duration, Instant};
use chatroom_sim::names::Host;
use chatroom_sim::observer::Event;
use chatroom_sim::plan::{Change, Connects, DiskFault, Plan};
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(crate) struct Liveness {
    recovery_time: Duration,
    heal: Instant,
    /// The time of the heal, or of a later fault, start or request.
    quiet_since: Instant,
    /// The time of the heal, or of a later fault or start.
    calm_since: Instant,
    /// Whether a fault may last beyond the heal, so that no progress can be expected.
    has_lasting_fault: bool,
    size: u16,
    /// The servers that believe the grid to be smaller.
    resized: BTreeSet<Host>,
    /// The number of unanswered requests on each connection that no fault has affected.
    unanswered: BTreeMap<u64, usize>,
}

impl Liveness {
    pub(crate) const fn new(plan: &Plan, recovery_time: Duration) -> Self {
        Self {
            recovery_time,
            heal: plan.phases.heal,
            quiet_since: plan.phases.heal,
            calm_since: plan.phases.heal,
            has_lasting_fault: false,
            size: plan.hosts,
            resized: BTreeSet::new(),
            unanswered: BTreeMap::new(),
        }
    }

    /// Returns why correct servers may still be recovering at `now`, if they may.
    pub(crate) fn why_not_due(&self, now: Instant) -> Option<Cause> {
        if self.has_lasting_fault || !self.resized.is_empty() {
            return Some(Cause::LASTING_FAULT);
        }
        let deadline = self.calm_since.max(self.quiet_since) + self.recovery_time;
        (now < deadline).then_some(Cause::EARLY_END)
    }

    /// Returns whether a request that is sent now should find the servers recovered.
    pub(crate) fn has_recovered(&self, now: Instant) -> bool {
        !self.has_lasting_fault
            && self.resized.is_empty()
            && now >= self.calm_since + self.recovery_time
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.values().sum()
    }

    pub(crate) fn observe<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        match *event {
            Event::Change {
                change: &Change::Resize(host, size),
            } => {
                self.calm_since = self.calm_since.max(now);
                self.resized.remove(&host);
                self.resized.extend((size != self.size).then_some(host));
            }
            Event::Change { change } => {
                // The heal does not make a client read again.
                self.has_lasting_fault |= matches!(change, Change::StopReading(_, true))
                    || (now >= self.heal && !is_transient(change));
            }
            Event::Started { .. } | Event::Ended { .. } => {
                self.quiet_since = self.quiet_since.max(now);
                self.calm_since = self.calm_since.max(now);
                self.unanswered.clear();
            }
            Event::ClientOpened { link, .. } if now > self.heal => {
                self.unanswered.insert(link, 0);
            }
            Event::ClientSent { link, bytes, .. } => {
                self.quiet_since = self.quiet_since.max(now);
                let count = self.unanswered.entry(link);
                count.and_modify(|count| *count += lines(bytes));
            }
            Event::ClientReceived { link, bytes, .. } => {
                let count = self.unanswered.entry(link);
                count.and_modify(|count| *count = count.saturating_sub(lines(bytes)));
            }
            Event::ClientLost { link, .. } | Event::ClientClosed { link, .. } => {
                self.unanswered.remove(&link);
            }
            _ => {}
        }
    }
}

/// Returns whether a change leaves no fault behind, except that a server may be down.
fn is_transient(change: &Change) -> bool {
    use DiskFault::{Full, Hang, PowerCut, Slow};
    change.client().is_some()
        || matches!(
            change,
            Change::Heal
                | Change::Start(_)
                | Change::Kill(..)
                | Change::Resume(_)
                | Change::Mend(_)
                | Change::Unclog(_)
                | Change::Lag(_, Duration::ZERO)
                | Change::Connects(_, Connects::Work)
                | Change::Buffer(_, 0)
                | Change::ExhaustDescriptors(_, false)
                | Change::Disk(
                    _,
                    PowerCut | Slow(Duration::ZERO) | Hang(false) | Full(false)
                )
        )
}
