//! Tracks losses of state: when all servers have lost theirs, so that a new history begins, and
//! when a fault exceeds what the store promises to survive.

use crate::paxos::Availability;
use chatroom_paxos::NodeEvent;
use chatroom_sim::names::Host;
use chatroom_sim::observer::Event;
use chatroom_sim::plan::{Change, DiskFault, Plan};
use std::collections::BTreeSet;

/// A fault beyond what the store promises to survive. Each variant waives more checks than the
/// previous one, and only for replies after the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    /// All voters lost their state while other servers ran on, so a reply may be of the old history
    /// or of a new one. Ids must still be unique.
    VotersLost,
    /// An old disk image came back while other faults could hide it. Each request must still get
    /// its reply.
    RolledBack,
    /// Bits are flipped between servers, so any command may turn into another.
    Damaged,
}

impl Doubt {
    /// Returns the name under which the excused replies are counted.
    pub(super) const fn exemption(self) -> &'static str {
        match self {
            Self::VotersLost => {
                "exempt: a reply's value, after all voters lost their state in turn"
            }
            Self::RolledBack => {
                "exempt: a reply's value, after an old disk image amid other faults"
            }
            Self::Damaged => "exempt: a reply, after bits were flipped between servers",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Losses {
    hosts: usize,
    /// The hosts that have started since they last lost their state.
    with_state: BTreeSet<Host>,
    /// The hosts that have lost a disk in this history.
    lost_disks: BTreeSet<Host>,
    pub(super) doubt: Option<Doubt>,
}

impl Losses {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            hosts: plan.hosts.into(),
            with_state: BTreeSet::new(),
            lost_disks: BTreeSet::new(),
            doubt: None,
        }
    }

    /// Handles an event that `availability` has seen. Returns whether it ended the history: no
    /// server has anything left of it.
    pub(super) fn observe(
        &mut self,
        event: &Event<'_, NodeEvent>,
        availability: &Availability,
    ) -> bool {
        let had_state = !self.with_state.is_empty();
        let has_disks = !availability.is_ephemeral();
        match event {
            Event::Started { who } => {
                self.with_state.insert(who.host);
            }
            Event::Ended { who, .. } if !has_disks => {
                self.with_state.remove(&who.host);
            }
            Event::Change { change } => match change {
                Change::Disk(host, DiskFault::Lose) if has_disks => {
                    self.with_state.remove(host);
                    self.lost_disks.insert(*host);
                }
                Change::Disk(host, DiskFault::Restore)
                    if has_disks && availability.has_new_log() =>
                {
                    self.with_state.insert(*host);
                    self.doubt = self.doubt.max(Some(Doubt::RolledBack));
                }
                Change::Damage(_, 1..) => self.doubt = Some(Doubt::Damaged),
                _ => {}
            },
            _ => {}
        }
        if availability.has_new_log() || self.lost_disks.len() == self.hosts {
            self.doubt = self.doubt.max(Some(Doubt::VotersLost));
        }
        had_state && self.with_state.is_empty()
    }

    /// Begins a new history. Returns the fault, if any, that waives checks of the previous history,
    /// whose replies may still arrive. `Damaged` is not returned: it stays in force for all
    /// histories.
    pub(super) fn start_anew(&mut self) -> Option<Doubt> {
        self.lost_disks.clear();
        self.doubt.take_if(|doubt| *doubt != Doubt::Damaged)
    }
}
