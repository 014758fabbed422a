//! Tracks whether an old image of a disk may have gone unnoticed. Rollback detection needs a
//! *witness*: a running peer that remembers a later state of that disk.

use chatroom_paxos::NodeEvent;
use chatroom_sim::names::Host;
use chatroom_sim::observer::Event;
use chatroom_sim::plan::{Change, DiskFault};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct OldDisks {
    images: BTreeMap<Host, Image>,
    /// Whether something has occurred that may let an old image go unnoticed.
    may_be_hidden: bool,
}

#[derive(Clone, Debug, Default)]
struct Image {
    /// Whether its server has restarted since the copy. Only then do peers store what they know.
    has_restarted: bool,
    /// The witnesses, each with whether it has stored what it knows.
    witnesses: BTreeMap<Host, bool>,
    is_restored: bool,
}

impl OldDisks {
    pub(super) fn may_be_unnoticed(&self) -> bool {
        self.may_be_hidden && self.images.values().any(|image| image.is_restored)
    }

    /// Forgets the restores so far, after every server has lost its state.
    pub(super) fn start_anew(&mut self) {
        for image in self.images.values_mut() {
            image.is_restored = false;
        }
    }

    pub(super) fn observe_fault(&mut self, fault: &Change) {
        match fault {
            Change::Disk(host, DiskFault::Restore) => {
                self.images.entry(*host).or_default().is_restored = true;
            }
            // These can keep a witness from learning, storing or telling what it should.
            Change::Disk(..)
            | Change::Pause(_)
            | Change::Cut(_)
            | Change::Clog(_)
            | Change::Lag(..)
            | Change::Connects(..)
            | Change::Reset(_)
            | Change::HalfOpen(_) => self.may_be_hidden = true,
            _ => {}
        }
    }

    /// `running` has the servers that are up after the event, and `has_run` says which ever were.
    pub(super) fn observe(
        &mut self,
        event: &Event<'_, NodeEvent>,
        running: &BTreeMap<Host, u32>,
        has_run: impl Fn(Host) -> bool,
    ) {
        match *event {
            Event::Change {
                change: &Change::Disk(host, DiskFault::Copy),
            } => {
                // A blank image cannot be told from the disk of a new server.
                self.may_be_hidden |= !has_run(host);
                let peers = running.keys().filter(|peer| **peer != host);
                let image = self.images.entry(host).or_default();
                image.has_restarted = false;
                image.witnesses = peers.map(|peer| (*peer, false)).collect();
            }
            Event::Started { who } => {
                self.images
                    .entry(who.host)
                    .and_modify(|image| image.has_restarted = true);
            }
            Event::Ended { who, .. } => {
                for image in self.images.values_mut() {
                    image
                        .witnesses
                        .retain(|host, is_stored| *is_stored || *host != who.host);
                }
            }
            Event::Emitted {
                who,
                event: &NodeEvent::Up { peer, .. },
                ..
            } => {
                let Some(image) = self.images.get_mut(&Host(peer as u16)) else {
                    return;
                };
                if image.is_restored {
                    let mut witnesses = image.witnesses.keys();
                    self.may_be_hidden |= !witnesses.any(|host| running.contains_key(host));
                } else {
                    image.witnesses.insert(who.host, image.has_restarted);
                }
            }
            _ => {}
        }
    }
}
