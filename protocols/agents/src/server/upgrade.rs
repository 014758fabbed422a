//! Decides when a grid adopts the latest [`Format`], the version of its stored records and
//! messages.
//!
//! A server that sees all others support the format adopts it, and tells its peers before it sends
//! them anything else. Links and the write-ahead log keep their order, so whoever holds data in the
//! new format has already stored a record that earlier releases refuse.
//!
//! In a grid of several releases, the servers of the oldest one see their own latest format
//! supported, and the others adopt it from them.

use super::Agents;
use crate::event::{AgentsEvent, Cx};
use crate::format::Format;
use crate::frame::Item;
use chatroom_machine::Duration;

/// How long after its start a server waits for peers that are down and have no replica. They may
/// run an earlier release, but may also be gone for good. The value is scaled up if the failure
/// detector's timeout is above its default.
const ABSENT_PEER_TIMEOUT: Duration = Duration::from_millis(10_000);

impl Agents {
    /// Adopts the latest format if every server that could have to read it supports it.
    pub(super) fn negotiate_format(&mut self, cx: &mut Cx<'_>) {
        if self.groups.format == Format::LATEST || self.refusal.reason().is_some() {
            return;
        }
        let has_waited =
            cx.now().since(self.started) >= self.setup.times.patience(ABSENT_PEER_TIMEOUT);
        let has_replica = |server| {
            (0..self.groups.replicas.len())
                .any(|group| self.groups.directory.group(group).since(server).is_some())
        };
        let agrees = |server: u32| {
            if self.peers[server].is_up {
                self.peers.version_of(cx, server) >= Format::LATEST as u32
            } else {
                server == self.setup.id
                    || self.setup.file.is_removed(server) && !has_replica(server)
                    || has_waited && self.groups.runs_agents() && !has_replica(server)
            }
        };
        if self.peers.ids().all(agrees) {
            self.adopt_format(cx, Format::LATEST);
        }
    }

    pub(super) fn adopt_format(&mut self, cx: &mut Cx<'_>, format: Format) {
        if format <= self.groups.format {
            return;
        }
        self.groups.format = format;
        self.storage.journal.format = format;
        if !self.setup.is_ephemeral {
            self.storage.store_disk(cx, &self.groups.disk);
        }
        for peer in self.peers.ids() {
            if self.peers[peer].hello.is_some() && !self.exclude_if_outdated(cx, peer) {
                self.announce_format(cx, peer);
            }
        }
        self.versions.has_news = true;
        self.groups.dirty.extend(self.groups.owners.values());
    }

    pub(super) fn announce_format(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.groups.format.is_recorded() {
            self.peers.push(cx, peer, &Item::Format(self.groups.format));
        }
    }

    /// Treats a peer as down if its release can't read the grid's format. Returns whether that is
    /// so.
    pub(super) fn exclude_if_outdated(&mut self, cx: &mut Cx<'_>, peer: u32) -> bool {
        let is_outdated = self.peers.version_of(cx, peer) < self.groups.format as u32;
        if is_outdated && self.peers[peer].is_up {
            self.end_session(cx, peer);
            cx.emit(AgentsEvent::EarlierRelease { peer });
        }
        is_outdated
    }
}
