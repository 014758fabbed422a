//! The handshake that follows the first `ping`. It checks that two servers are compatible, and
//! resumes their broadcasts where the previous session stopped, provided that neither has
//! restarted.
//!
//! A receiver counts the peer's broadcasts and acknowledges them at each heartbeat and whenever
//! [`ACK_EVERY`](crate::ACK_EVERY) bytes have arrived. A sender retains unacknowledged broadcasts,
//! up to the lag limit, even while the peer is down. When the two are linked again, the receiver's
//! `hello` states what it has received, and the sender's `from` states where the broadcasts
//! continue. If the sender has already discarded the broadcasts at the receiver's position, it
//! continues from a later position, and the difference tells the receiver how many were lost.
//!
//! A `hello` may be read late, from a link that its sender has long given up. So a server switches
//! to a peer's new incarnation, and frees the broadcasts that it will not resend, only when the
//! peer's `from` arrives. A sender holds broadcasts back until the peer's second line shows whether
//! the peer resumes.
//!
//! Messages to one peer [count like broadcasts](crate::direct).

use super::{Mesh, Report};
use crate::config::{HELLO_TIMEOUT, LATE_HELLO_TIMEOUT};
use crate::event::{CloseReason, NodeEvent};
use crate::link::{Resumes, Role, Stream};
use crate::outputs::Outputs;
use crate::rollback::{RollbackDetector, VersionReport};
use crate::send_log::BLOCK;
use crate::timers::Timer;
use crate::warning::Warning;
use crate::wire::{self, Hello, Position};
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};

/// The number of unsent unicast bytes at which a link stops queueing acknowledgements (`ack`) and
/// announcements of the disk version (`age`). This bounds the queue of a peer that does not read.
const UNREAD_MAX: usize = 64 << 10;

impl Mesh {
    /// Returns the `ping` and the `hello` that this server sends first on a link with `peer`.
    pub(super) fn greeting(&mut self, peer: u32) -> Vec<u8> {
        if let Some(known) = self.peers.get_mut(peer as usize) {
            known.lacks_epoch |= self
                .rollback
                .as_ref()
                .is_some_and(|detector| !detector.has_epoch());
        }
        let mut lines = Vec::with_capacity(wire::MAX_CONTROL_LINE);
        lines.extend_from_slice(&self.ping);
        if self.incarnation != 0 {
            let known = self
                .peers
                .get(peer as usize)
                .filter(|known| !known.skips_oversized);
            let received = known.and_then(|known| Some((known.incarnation, known.received?)));
            let hello = Hello {
                word: self.word,
                servers: self.servers,
                grid: (!self.grid.is_empty()).then_some(&*self.grid),
                incarnation: self.incarnation,
                messages: self.version,
                peer_limits: Some(self.peer_limits()),
                resumes: self.resumes,
                disk_version: self.rollback.as_ref().map(RollbackDetector::report),
                seen: self
                    .rollback
                    .as_ref()
                    .and_then(|detector| detector.disk_version_of(peer)),
                resume_at: received,
            };
            wire::push_hello(&mut lines, &hello);
        }
        lines
    }

    /// Returns why the sender of a `hello` is incompatible with this server, if it is.
    fn incompatibility(&self, hello: &Hello<'_>) -> Option<CloseReason> {
        if hello.word != self.word {
            return Some(CloseReason::OtherProtocol);
        }
        let name = hello.grid.unwrap_or(&self.grid);
        if !self.grid.is_empty() && *name != *self.grid {
            return Some(CloseReason::OtherGrid);
        }
        if hello.messages < self.oldest_version {
            return Some(CloseReason::Outdated);
        }
        let may_differ = self.mixes_sizes && self.id < hello.servers;
        (hello.servers != self.servers && !may_differ).then_some(CloseReason::OtherSize)
    }

    /// Handles a `hello` on a link that claimed the id `peer`. Returns whether its sender is
    /// compatible. If not, the link ends once this server's `hello` is sent, so that the peer
    /// learns of the mismatch too.
    pub(super) fn check_hello(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        peer: u32,
        hello: &Hello<'_>,
    ) -> Result<bool, CloseReason> {
        let incompatible = self.incompatibility(hello);
        let known = &mut self.peers[peer as usize];
        let was_incompatible = core::mem::replace(&mut known.incompatible, incompatible.is_some());
        known.outdated = (incompatible == Some(CloseReason::Outdated)).then_some(hello.messages);
        let Some(reason) = incompatible else {
            return Ok(true);
        };
        // An outdated peer is reported by a warning, which lasts until the peer is upgraded.
        if !was_incompatible && known.outdated.is_none() {
            out.emit(NodeEvent::Incompatible {
                peer,
                word: hello.word.into(),
                servers: hello.servers,
                grid: hello.grid.map(Into::into),
            });
        }
        self.refuse(out, conn, peer, reason)?;
        Ok(false)
    }

    /// Returns a warning for each peer that was refused for its version.
    pub(crate) fn version_warnings(&self) -> impl Iterator<Item = Warning> {
        (0..).zip(&self.peers).filter_map(|(peer, known)| {
            Some(Warning::OutdatedPeer {
                peer,
                word: self.word,
                version: known.outdated?,
                oldest: self.oldest_version,
            })
        })
    }

    /// Ends a link with `peer` for `reason` once this server's `hello` is sent, from which the peer
    /// learns of the mismatch.
    pub(super) fn refuse(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        peer: u32,
        reason: CloseReason,
    ) -> Result<(), CloseReason> {
        let greeting = self.greeting(peer);
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return Ok(());
        };
        if link.role == Role::Inbound {
            self.unicast += link.send(out, &[&greeting], &self.log);
        }
        if link.unicast_left() == 0 {
            return Err(reason);
        }
        link.refused = Some(reason);
        Ok(())
    }

    /// Records the disk version that a peer announced, for rollback detection.
    pub(super) fn handle_disk_version(&mut self, peer: u32, report: VersionReport) {
        self.peers[peer as usize].sends_disk_version = true;
        if let Some(rollback) = &mut self.rollback
            && rollback.observe(peer, report)
        {
            self.reports.push_back(Report::PeerEpochChanged);
        }
    }

    /// Announces this server's disk version to the peers that take part in rollback detection.
    pub(crate) fn send_disk_version(&mut self, out: &mut Outputs) {
        let Some(report) = self.rollback.as_ref().map(RollbackDetector::report) else {
            return;
        };
        let line = wire::age(report);
        for peer in self.peers.iter().filter(|peer| peer.sends_disk_version) {
            let link = peer.link.and_then(|conn| self.links[conn.slot()].as_mut());
            if let Some(link) = link.filter(|link| link.unicast_left() < UNREAD_MAX) {
                self.unicast += link.send(out, &[&line], &self.log);
            }
        }
    }

    /// Applies a compatible `hello`: adopts the peer's limits, and resumes broadcasts at the
    /// position that the peer asks for, if that is still retained.
    pub(super) fn accept_hello(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        peer: u32,
        hello: &Hello<'_>,
    ) {
        self.adopt_peer_limits(conn, peer, Some(hello));
        if !(self.resumes && hello.resumes) {
            return self.continue_without_hello(out, conn, peer);
        }
        let oldest = self.log.start();
        let known = &mut self.peers[peer as usize];
        known.sends_hello = true;
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return;
        };
        link.incarnation = hello.incarnation;
        link.resumes = Resumes::Yes;
        link.expected_prefix = wire::prefix(self.word, peer);
        if link.stream == Stream::Running {
            return;
        }
        let is_retained = |at: &Position| {
            let in_log = known.direct.log_offset(at.offset);
            at.offset <= link.start.offset
                && in_log.is_some_and(|at| (oldest..=link.began).contains(&at))
        };
        let resume_at = hello
            .resume_at
            .filter(|(of, at)| *of == self.incarnation && is_retained(at));
        let at = resume_at.map_or(link.start, |(_, at)| at);
        let kept = known.retained_from;
        let from = self.begin_stream(out, conn, peer, at);
        self.retain_from(peer, Some(kept.unwrap_or(from).min(from)));
        self.peers[peer as usize].began = from;
    }

    /// Continues a session whose peer sends no `hello`, or one that does not support resuming.
    pub(super) fn continue_without_hello(&mut self, out: &mut Outputs, conn: Conn, peer: u32) {
        self.adopt_peer_limits(conn, peer, None);
        let known = &mut self.peers[peer as usize];
        known.sends_hello = false;
        known.incompatible = false;
        known.outdated = None;
        known.incarnation = 0;
        known.received = None;
        self.retain_from(peer, None);
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return;
        };
        link.resumes = Resumes::No;
        link.expected_prefix = wire::prefix(self.word, peer);
        if let Stream::Waiting { .. } = link.stream {
            let start = link.start;
            self.begin_stream(out, conn, peer, start);
        }
        self.trim();
    }

    /// Returns the initial state of a new session's broadcast stream.
    ///
    /// Without session resumption, broadcasts flow at once. Otherwise they wait for the peer's
    /// second line, for at most [`HELLO_TIMEOUT`], or [`LATE_HELLO_TIMEOUT`] if some may need
    /// resending. There is no timeout for a peer that sent a `hello` before, because it will send
    /// one again.
    pub(super) fn initial_stream(&self, out: &mut Outputs, peer: u32) -> Stream {
        if !self.resumes {
            return Stream::Running;
        }
        let known = &self.peers[peer as usize];
        let has_retained = known.retained_from.is_some_and(|at| at < self.log.end());
        let until = if known.sends_hello {
            Instant::from_micros(u64::MAX)
        } else if has_retained {
            out.now + self.times.patience(LATE_HELLO_TIMEOUT)
        } else {
            out.now + self.times.patience(HELLO_TIMEOUT)
        };
        out.timers.set_at_latest(Timer::Hello, until);
        Stream::Waiting { until }
    }

    /// Starts to send a peer's stream from `at`. Returns the offset of that in the send log.
    fn begin_stream(&mut self, out: &mut Outputs, conn: Conn, peer: u32, at: Position) -> u64 {
        let link = self.links[conn.slot()].as_mut().expect("it is waiting");
        let direct = &self.peers[peer as usize].direct;
        let from = direct.log_offset(at.offset).expect("it is retained");
        let mut line = Vec::new();
        wire::push_from(&mut line, at);
        self.unicast += link.send(out, &[&line], &self.log);
        for line in direct.lines_from(at.offset) {
            link.queue_at(line.log_offset, &[&line.bytes]);
            self.unicast += line.bytes.len();
        }
        let end = self.log.end();
        self.lagging -= usize::from(link.offset < end);
        if self.lagging == 0 {
            self.slowest = end;
        }
        self.lagging += usize::from(from < end);
        self.slowest = self.slowest.min(from);
        link.offset = from;
        link.began = from;
        link.stream = Stream::Running;
        from
    }

    /// Starts to send broadcasts to peers that sent no second line in time, unless a `hello` has
    /// begun to arrive. The broadcasts are still retained, because the `hello` may be late.
    pub(super) fn handle_hello_timeout(&mut self, out: &mut Outputs) {
        for slot in self.link_slots.clone() {
            if let Some(link) = &self.links[slot]
                && let Some(peer) = link.peer()
                && let Stream::Waiting { until } = link.stream
            {
                if until > out.now {
                    out.timers.set_at_latest(Timer::Hello, until);
                } else if link.framer.begin(&[], 1) != b"h" {
                    self.begin_stream(out, link.conn, peer, link.start);
                }
            }
        }
    }

    /// Handles a `from` of a peer: its broadcasts continue at `at`.
    pub(super) fn handle_from(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        peer: u32,
        at: Position,
    ) -> Result<(), CloseReason> {
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return Ok(());
        };
        let known = &mut self.peers[peer as usize];
        let is_new = known.incarnation != link.incarnation;
        let before = if link.has_from {
            Some(link.received)
        } else {
            known.received.filter(|_| !is_new)
        };
        let expected = before.unwrap_or(at);
        if at.count < expected.count || at.offset < expected.offset {
            return Err(CloseReason::Malformed);
        }
        let lost = at.count - expected.count;
        if lost > 0 {
            self.reports.push_back(Report::Lost { peer, count: lost });
        }
        out.emit(NodeEvent::StreamStarted {
            peer,
            conn,
            count: at.count,
            resumed: before.is_some(),
            lost,
        });
        // If the peer dialled, this `from` line answers this server's `hello` and completes a round
        // trip.
        link.round_trip.get_or_insert(out.now.since(link.since));
        link.received = at;
        let is_first = !core::mem::replace(&mut link.has_from, true);
        link.acknowledged = at.offset;
        link.ack_at = at.offset + link.ack_every;
        if is_new {
            known.incarnation = link.incarnation;
            known.received = None;
        }
        if is_first {
            // More than the lag limit may have been broadcast since the session began.
            let from = link.began.max(self.log.start());
            self.retain_from(peer, Some(from));
            self.trim();
        }
        Ok(())
    }

    /// Acknowledges the broadcasts received on a link, unless [`UNREAD_MAX`] unicast bytes are
    /// already queued on it, beside the direct messages.
    #[cold]
    pub(super) fn acknowledge(&mut self, out: &mut Outputs, conn: Conn) {
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return;
        };
        let peer = link.peer().map(|peer| &self.peers[peer as usize]);
        if link.unicast_left() >= UNREAD_MAX + peer.map_or(0, |peer| peer.direct.cost()) {
            return;
        }
        let mut line = Vec::new();
        wire::push_ack(&mut line, link.received.offset);
        link.acknowledged = link.received.offset;
        link.ack_at = link.received.offset + link.ack_every;
        self.unicast += link.send(out, &[&line], &self.log);
    }

    /// Handles an `ack`: the peer has received everything before `offset`.
    pub(super) fn handle_ack(
        &mut self,
        conn: Conn,
        peer: u32,
        offset: u64,
    ) -> Result<(), CloseReason> {
        let Some(link) = self.links[conn.slot()].as_ref() else {
            return Ok(());
        };
        let direct = &mut self.peers[peer as usize].direct;
        let Some(in_log) = direct.log_offset(offset) else {
            return Ok(());
        };
        if in_log > link.offset {
            return Err(CloseReason::Malformed);
        }
        direct.discard_before(offset);
        let kept = self.peers[peer as usize].retained_from;
        if kept.is_some_and(|kept| kept < in_log) {
            self.retain_from(peer, Some(in_log));
            if in_log == self.log.end() || self.log.retained() >= BLOCK as u64 {
                self.trim();
            }
        }
        Ok(())
    }

    /// Retains broadcasts for a peer from an offset on, or none if `from` is `None`.
    pub(super) fn retain_from(&mut self, peer: u32, from: Option<u64>) {
        let known = &mut self.peers[peer as usize];
        self.retaining -= usize::from(known.retained_from.is_some());
        self.retaining += usize::from(from.is_some());
        known.retained_from = from;
    }

    /// Stops retaining broadcasts for peers whose unacknowledged ones exceed the lag limit. A peer
    /// that lacks them loses them if its link breaks, or when it comes back.
    pub(super) fn drop_excess_retained(&mut self) {
        let lag = self.limits.lag as u64;
        if self.retaining == 0 || self.log.retained() <= lag {
            return;
        }
        let end = self.log.end();
        for peer in 0..self.servers {
            let known = &self.peers[peer as usize];
            if known.retained_from.is_some_and(|kept| end - kept > lag) {
                let link = known.link.and_then(|conn| self.links[conn.slot()].as_ref());
                let from = if end - known.began <= lag {
                    Some(known.began)
                } else {
                    link.map(|link| link.offset)
                };
                self.retain_from(peer, from);
            }
        }
        self.trim();
    }
}
