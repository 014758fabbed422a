//! Sends broadcasts and messages to peers, tracks how far each has read them, and decides how long
//! clients wait for peers that lag.
//!
//! A slow peer applies backpressure to broadcasting clients, but never delays sending to other
//! peers. Once a peer has read nothing for 50 ms, clients stop waiting for it.
//!
//! Beyond three quarters of the lag limit, clients wait for up to 2.5 s instead, provided that the
//! peer's heartbeats arrive. Kernels open the TCP receive window in steps, so a peer that steadily
//! reads 0.1 MB/s accepts nothing for 1.3 s at a time, and only waiting distinguishes it from a
//! stopped server. With a receive buffer of 200 kB, such a peer is still dropped.

use super::Mesh;
use crate::batch::WINDOW;
use crate::counters::Session;
use crate::event::CloseReason;
use crate::link::Resumes;
use crate::outbox::{self, Receiver};
use crate::outputs::Outputs;
use crate::volumes::Barrier;
use crate::wire::{self, Position};
use alloc::borrow::Cow;
use chatroom_machine::Instant;
use chatroom_machine::{ApiMisuse, Conn};
use memchr::memchr;

impl Mesh {
    /// Sends `body` to every peer that is up. If sessions resume, it is also retained for peers
    /// whose link broke.
    ///
    /// `body` is [encoded](Self::encode).
    pub(crate) fn broadcast(&mut self, out: &mut Outputs, body: &[u8]) {
        if out.dropped.is_some() {
            self.drop_broadcast(out, body);
        }
        let length = self.prefix.len() + body.len() + 1;
        self.count += 1;
        if self.up == 0 && self.retaining == 0 {
            return self.log.skip(length);
        }
        let start = self.log.end();
        if self.lagging == 0 {
            self.slowest = start;
        }
        self.log.append_line(&self.prefix, body);
        if self.lagging != self.up {
            self.wake_streams(out, start);
        }
        // No peer lags by more than what is retained.
        if self.log.retained() + self.unicast as u64 > self.limits.lag as u64 {
            self.drop_slow_peers(out, None, length as u64);
            self.drop_excess_retained();
        }
    }

    /// Broadcasts the first `length` bytes of `padded`, and returns true, if all that
    /// [`broadcast`](Self::broadcast) would do is append them to the log.
    #[inline(always)]
    pub(crate) fn broadcast_short(
        &mut self,
        out: &Outputs,
        padded: &[u8; WINDOW],
        length: usize,
    ) -> bool {
        let queued = self.log.retained() as usize + self.unicast;
        let prefix = self.padded_prefix.as_ref();
        let is_done = self.lagging == self.up
            && self.up > 0
            && out.dropped.is_none()
            && queued + 2 * WINDOW <= self.limits.lag
            && prefix.is_some_and(|prefix| self.log.append_short(prefix, padded, length));
        self.count += u64::from(is_done);
        is_done
    }

    /// Encodes and broadcasts `body`.
    pub(crate) fn broadcast_any(&mut self, out: &mut Outputs, body: &[u8]) {
        let body = self.encode(body);
        self.broadcast(out, &body);
    }

    /// Wakes the links that had sent everything before the broadcast at `start`.
    fn wake_streams(&mut self, out: &mut Outputs, start: u64) {
        self.lagging = self.up;
        for &slot in &self.link_slots {
            let Some(link) = &mut self.links[slot] else {
                continue;
            };
            if link.is_streaming() && link.offset == start {
                link.wake(out);
            }
        }
    }

    /// Notes the peers that will never get a broadcast.
    #[cold]
    fn drop_broadcast(&self, out: &mut Outputs, body: &[u8]) {
        for (id, peer) in (0..).zip(&self.peers) {
            if id != self.id && peer.is_unreachable() {
                out.drop_message(id, &self.prefix, body);
            }
        }
    }

    /// Sends `body` to one peer, if it is up. If sessions resume, it is also retained.
    pub(crate) fn send(&mut self, out: &mut Outputs, peer: u32, body: &[u8]) {
        if self.resumes && !self.retain_direct(out, peer, body) {
            return;
        }
        let link = self.peers.get(peer as usize).and_then(|peer| peer.link);
        let Some(link) = link.and_then(|conn| self.links[conn.slot()].as_mut()) else {
            return out.drop_message(peer, &self.prefix, body);
        };
        let length = link.send(out, &[&self.prefix, body, b"\n"], &self.log);
        self.unicast += length;
        self.drop_slow_peers(out, Some(peer), length as u64);
    }

    /// Adds a message to one peer's stream. Returns false if it has to wait there until the stream
    /// begins or resumes.
    fn retain_direct(&mut self, out: &mut Outputs, peer: u32, body: &[u8]) -> bool {
        let Some(known) = self.peers.get_mut(peer as usize) else {
            return true;
        };
        self.direct_count += 1;
        // The newest line is kept even if it alone exceeds the limit.
        known.direct.shrink_to(self.limits.lag);
        let line = [&self.prefix, body, b"\n"].concat();
        known.direct.push(self.log.end(), line);
        let link = known.link.and_then(|conn| self.links[conn.slot()].as_ref());
        if known.is_unreachable() || link.is_some_and(|link| link.resumes == Resumes::No) {
            known.direct.shrink_to(0);
            return true;
        }
        let Some(link) = link else {
            return false;
        };
        let is_streaming = link.is_streaming();
        if !is_streaming && known.direct.log_offset(link.start.offset).is_none() {
            self.end(out, link.conn, CloseReason::FellBehind, false);
        }
        is_streaming
    }

    /// Returns the position after all messages so far for `peer`.
    pub(super) fn stream_end(&self, peer: u32) -> Position {
        self.peers[peer as usize].direct.stream_end(Position {
            count: self.count,
            offset: self.log.end(),
        })
    }

    /// Holds a message for the current session with `peer`, or for this server itself, until
    /// `barrier` is passed and all output that was held before is released. If sessions resume, the
    /// message outlasts the session.
    pub(crate) fn hold(&mut self, out: &mut Outputs, peer: u32, barrier: Barrier, body: &[u8]) {
        let encoded = self.encode(body);
        if peer == self.id {
            if out.outbox.own() > self.limits.lag {
                out.counters.missed += 1;
            } else {
                out.hold(barrier, Receiver::Own, body);
            }
            return;
        }
        let body = &*encoded;
        if self.resumes {
            return out.hold(barrier, Receiver::Stream(peer), body);
        }
        let link = self.peers.get(peer as usize).and_then(|peer| peer.link);
        let Some(link) = link.and_then(|conn| self.links[conn.slot()].as_mut()) else {
            return out.drop_message(peer, &self.prefix, body);
        };
        let conn = link.conn;
        if link.held > self.limits.lag {
            // Dropping only this message would leave a gap in the session.
            return self.end(out, conn, CloseReason::FellBehind, false);
        }
        link.held += outbox::cost(body);
        out.hold(barrier, Receiver::Peer(peer, conn), body);
    }

    /// Holds a message for each peer, like [`hold`](Self::hold). If sessions resume, it is instead
    /// broadcast when it is released.
    pub(crate) fn hold_for_all(&mut self, out: &mut Outputs, barrier: &Barrier, body: &[u8]) {
        if self.resumes {
            return out.hold(barrier.clone(), Receiver::All, &self.encode(body));
        }
        let own = self.id;
        for peer in (0..self.servers()).filter(|peer| *peer != own) {
            self.hold(out, peer, barrier.clone(), body);
        }
    }

    /// Sends a message that was held for the session on `conn`, unless that session has ended.
    pub(crate) fn release(&mut self, out: &mut Outputs, peer: u32, conn: Conn, body: &[u8]) {
        match &mut self.links[conn.slot()] {
            Some(link) if link.conn == conn && link.peer().is_some() => {
                link.held -= outbox::cost(body);
                self.send(out, peer, body);
            }
            Some(_) | None => out.drop_message(peer, &self.prefix, body),
        }
    }

    /// Disconnects peers whose queue exceeds the lag limit.
    ///
    /// `last` is the size in bytes of the message just queued. If it alone exceeds the limit, it is
    /// not counted, because it may come from a server with a higher limit. After a unicast, only
    /// the `receiver` is checked, since other peers may still be reading such an oversized message.
    fn drop_slow_peers(&mut self, out: &mut Outputs, receiver: Option<u32>, last: u64) {
        let lag = self.limits.lag as u64;
        if self.max_queued() > lag {
            self.trim();
            let most = if last > lag { lag + last } else { lag };
            self.end_where(out, |mesh, link| {
                // Includes broadcasts that are held back until a `hello` arrives, unlike
                // `Link::queued`.
                let queued = link.unicast_left() as u64 + mesh.log.end() - link.offset;
                let is_receiver = |peer| receiver.is_none_or(|receiver| receiver == peer);
                let lags = link.peer().is_some_and(is_receiver) && queued > most;
                lags.then_some(CloseReason::FellBehind)
            });
        }
    }

    /// Returns the number of bytes queued or held for a peer.
    pub(crate) fn queued(&self, peer: u32) -> u64 {
        let link = self.peers.get(peer as usize).and_then(|peer| peer.link);
        let link = link.and_then(|conn| self.links[conn.slot()].as_ref());
        link.map_or(0, |link| link.queued(&self.log) + link.held as u64)
    }

    /// Returns an upper bound on the bytes queued for any one peer.
    const fn max_queued(&self) -> u64 {
        let broadcasts = match self.lagging {
            0 => 0,
            _ => self.log.end() - self.slowest,
        };
        broadcasts + self.unicast as u64
    }

    /// Returns how many more bytes can be queued before any peer may have more than `limit`.
    pub(crate) const fn room(&self, limit: usize) -> usize {
        (limit as u64).saturating_sub(self.max_queued()) as usize
    }

    /// Iterates over the sessions with the peers that are up, by ascending id.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = Session> {
        (0..).zip(&self.peers).filter_map(|(id, peer)| {
            let link = self.links[peer.link?.slot()].as_ref()?;
            let retained = peer.retained_from.map_or(0, |from| self.log.end() - from);
            Some(Session {
                peer: id,
                since: link.since,
                round_trip: link.round_trip,
                lag: retained.max(link.queued(&self.log)),
            })
        })
    }

    /// Returns the number of bytes retained for the peer that lags most.
    pub(crate) const fn lag(&self) -> u64 {
        self.log.retained()
    }

    /// Checks that a peer would accept a body.
    ///
    /// # Panics
    /// If the body is empty or too long. With debug assertions, also if it is not UTF-8, unless the
    /// protocol sends any bytes.
    #[inline]
    pub(crate) fn check_body(&self, body: &[u8]) {
        let most = self.limits.message();
        assert!(
            !body.is_empty() && body.len() <= most,
            "a message of {} bytes: expected 1 to {most}",
            body.len()
        );
        debug_assert!(
            self.bytes || core::str::from_utf8(body).is_ok(),
            "a message that is not UTF-8"
        );
    }

    /// [Checks](Self::check_body) a body. If it contains newlines, encodes it as an empty message
    /// line, followed by a length-prefixed frame.
    ///
    /// # Panics
    /// Also at a newline, if the protocol does not allow arbitrary bytes. Its receivers would parse
    /// what follows as a separate message.
    #[inline]
    pub(crate) fn encode<'a>(&self, body: &'a [u8]) -> Cow<'a, [u8]> {
        self.check_body(body);
        if memchr(b'\n', body).is_none() {
            return Cow::Borrowed(body);
        }
        assert!(self.bytes, "a message with a newline");
        Cow::Owned([wire::frame_start(body.len()).as_bytes(), body].concat())
    }

    pub(crate) fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        match &self.links[conn.slot()] {
            Some(link) => link.pending(skip, &self.log),
            None => &[],
        }
    }

    pub(crate) fn handle_sent(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let link = self.links[conn.slot()]
            .as_mut()
            .ok_or(ApiMisuse::WrongState)?;
        let left = link.queued(&self.log).checked_sub(count as u64);
        let left = left.ok_or(ApiMisuse::TooMuch)?;
        if count == 0 {
            return Ok(());
        }
        let streamed = link.mark_sent(count, out.now);
        self.unicast -= count - streamed as usize;
        link.sending = left > 0;
        if let Some(reason) = link.refused
            && link.unicast_left() == 0
        {
            self.end(out, conn, reason, false);
            return Ok(());
        }
        if streamed > 0 {
            let from = link.offset - streamed;
            let to = link.offset;
            self.lagging -= usize::from(to == self.log.end());
            // A block can become free only when a link passes its end, or when no session lags any
            // more; checking on every call would be quadratic. Broadcasts that are retained for
            // peers are freed when they are acknowledged.
            if (self.lagging == 0 && self.retaining == 0) || self.log.block_ends(from, to) {
                self.trim();
            }
        }
        Ok(())
    }

    /// Frees the part of the log that every session has read and that is retained for no peer.
    pub(super) fn trim(&mut self) {
        let end = self.log.end();
        self.slowest = match self.lagging {
            0 => end,
            _ => self
                .links()
                .filter(|link| link.peer().is_some())
                .map(|link| link.offset)
                .min()
                .unwrap_or(end),
        };
        let kept = match self.retaining {
            0 => None,
            _ => self
                .peers
                .iter()
                .filter_map(|peer| peer.retained_from)
                .min(),
        };
        self.log
            .trim(kept.map_or(self.slowest, |kept| kept.min(self.slowest)));
    }

    /// Returns until when clients that broadcast must wait for a peer that lags but continues to
    /// read. A peer that reads nothing for [`STALL`](crate::config::STALL) blocks nobody until it
    /// has used three quarters of its limit; beyond that it gets more time, because a kernel
    /// reports progress in jumps.
    ///
    /// A deadline counts as expired only after the stall timer has fired, because the driver
    /// completes all possible I/O before that timer. Comparing with the clock would let an
    /// overloaded server blame the peer for its own delay.
    pub(crate) fn congested_until(&self) -> Option<Instant> {
        let high_water = self.limits.high_water as u64;
        if self.max_queued() <= high_water {
            return None;
        }
        let near = (self.limits.lag - self.limits.lag / 4) as u64;
        self.links()
            .filter(|link| link.peer().is_some())
            .map(|link| (link, link.queued(&self.log)))
            .filter(|&(_, lag)| lag > high_water)
            .map(|(link, lag)| link.may_block_until(lag > near, self.times.overdue()))
            .filter(|&until| until > self.stalls_checked)
            .max()
    }
}
