//! Tracks when all servers have lost their state, so that a new history begins.

use chatroom_paxos::NodeEvent;
use chatroom_sim::names::Host;
use chatroom_sim::observer::Event;
use chatroom_sim::plan::{Change, DiskFault};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default)]
pub(super) struct Losses {
    /// The hosts that have started since they last lost their state.
    with_state: BTreeSet<Host>,
}

impl Losses {
    /// Returns whether an event ends the history: no server has anything left of it.
    pub(super) fn observe(&mut self, event: &Event<'_, NodeEvent>, has_disks: bool) -> bool {
        let had_state = !self.with_state.is_empty();
        match *event {
            Event::Started { who } => _ = self.with_state.insert(who.host),
            Event::Ended { who, .. } if !has_disks => _ = self.with_state.remove(&who.host),
            Event::Change {
                change: &Change::Disk(host, fault),
            } if has_disks => match fault {
                DiskFault::Lose => _ = self.with_state.remove(&host),
                DiskFault::Restore => _ = self.with_state.insert(host),
                _ => {}
            },
            _ => {}
        }
        had_state && self.with_state.is_empty()
    }
}
