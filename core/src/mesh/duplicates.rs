//! Duplicate links, which claim the id of a peer that is already up: the peer may have restarted
//! before its failure was noticed, or another process may be using its id.
//!
//! Such a link waits as a *contender*: it is not read, and the bytes that have already arrived on
//! it are buffered. If the peer has restarted, its current link ends or falls silent, and the
//! oldest contender takes over. Promoting contenders oldest first preserves the order of messages
//! from a peer that restarts repeatedly. If the current link stays active, the contenders are
//! closed. The decision is made in a timer, because the driver reads all links before that timer
//! fires.
//!
//! Contenders count towards the listener's limit on unidentified connections, which bounds their
//! number.

use super::{Mesh, Peer, Report};
use crate::event::CloseReason;
use crate::frame::Framer;
use crate::link::Role;
use crate::outputs::Outputs;
use crate::timers::Timer;
use crate::wire::{self, Line};
use alloc::vec::Vec;
use chatroom_machine::Instant;
use chatroom_machine::{Action, Conn};

impl Mesh {
    /// Returns the peer whose id the first line of a new link claims, if that peer is up on an
    /// earlier link.
    pub(crate) fn contended_peer(&self, conn: Conn, line: &[u8]) -> Option<u32> {
        let (Line::Ping(peer) | Line::Message(peer, _)) =
            wire::parse(line, self.word, self.servers).ok()?
        else {
            return None;
        };
        let known = &self.peers[peer as usize];
        let link = self.links[conn.slot()].as_ref()?;
        // Only servers with higher ids dial this one. A link from any other id, or one that changes
        // its id, violates the protocol.
        let valid = peer > self.id
            && link.number > known.latest
            && link.unconfirmed.is_none_or(|named| named == peer);
        (valid && known.link.is_some()).then_some(peer)
    }

    /// Makes a new link wait as a contender, behind those that were made before it.
    pub(crate) fn add_contender(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        peer: u32,
        unprocessed: Vec<u8>,
    ) {
        let longest = self.longest();
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return;
        };
        link.role = Role::Contender(peer);
        link.since = out.now;
        link.framer = Framer::new(longest);
        link.unprocessed = unprocessed;
        out.push(Action::Pause(conn));
        let number = link.number;
        let contenders = &self.peers[peer as usize].contenders;
        let at = contenders.partition_point(|&other| self.number(other) < number);
        self.peers[peer as usize].contenders.insert(at, conn);
        self.set_duplicate_timer(out);
    }

    /// If the peer is down, resumes reading its oldest waiting duplicate link. That link's
    /// handshake timeout restarts, because its input is only read now.
    ///
    /// The time at which the contender was last heard stays the same: its peer may have failed
    /// while it waited, and must be suspected as soon as any other.
    pub(super) fn promote_next(&mut self, out: &mut Outputs, peer: u32) {
        let known = &mut self.peers[peer as usize];
        if known.link.is_some() {
            return;
        }
        let Some(conn) = known.contenders.pop_front() else {
            return;
        };
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return;
        };
        link.role = Role::Inbound;
        link.since = out.now;
        let deadline = link.greeting_deadline(self.times.greeting);
        out.timers.set_at_latest(Timer::Greeting, deadline);
        out.push(Action::Resume(conn));
        self.reports.push_back(Report::Promoted(conn));
    }

    /// Takes the bytes that were buffered while a link waited.
    pub(crate) fn unprocessed(&mut self, conn: Conn) -> Vec<u8> {
        let link = self.links[conn.slot()].as_mut();
        link.map_or_else(Vec::new, |link| core::mem::take(&mut link.unprocessed))
    }

    /// Returns when to decide on the peer's first contender: once the current link is overdue, or
    /// once the contender has waited behind that link for the handshake timeout.
    fn duplicate_deadline(&self, peer: &Peer) -> Option<Instant> {
        let contender = self.links[peer.contenders.front()?.slot()].as_ref()?;
        let present = self.links[peer.link?.slot()].as_ref()?;
        let given_up = contender.since.max(present.since) + self.times.greeting;
        Some(given_up.min(present.heard + self.times.overdue()))
    }

    pub(super) fn set_duplicate_timer(&self, out: &mut Outputs) {
        let next = self
            .peers
            .iter()
            .filter_map(|peer| self.duplicate_deadline(peer));
        out.timers.set(Timer::DuplicateLink, next.min());
    }

    /// Resolves each duplicate link whose deadline has passed: it replaces the peer's current link
    /// if that link's heartbeat is overdue, and is closed otherwise.
    pub(crate) fn resolve_duplicates(&mut self, out: &mut Outputs) {
        let now = out.now;
        for id in 0..self.peers.len() {
            // Several contenders can be due at once, after a pause of this process.
            while self
                .duplicate_deadline(&self.peers[id])
                .is_some_and(|at| at <= now)
            {
                let peer = &self.peers[id];
                let (Some(present), Some(&contender)) = (peer.link, peer.contenders.front()) else {
                    break;
                };
                let link = self.links[present.slot()].as_ref();
                if link.is_some_and(|link| link.heard + self.times.overdue() > now) {
                    self.end(out, contender, CloseReason::Contested, false);
                } else {
                    self.end(out, present, CloseReason::Replaced, false);
                }
            }
        }
        self.set_duplicate_timer(out);
    }
}
