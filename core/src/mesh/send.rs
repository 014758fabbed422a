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
use crate::counters::Session;
use crate::event::CloseReason;
use crate::outbox::{self, Receiver};
use crate::outputs::Outputs;
use crate::run::Run;
use crate::send_log::BLOCK;
use crate::volumes::Barrier;
use crate::wire;
use alloc::vec::Vec;
use chatroom_machine::Instant;
use chatroom_machine::{ApiMisuse, Conn};
use memchr::memchr;

impl Mesh {
    /// Sends `body` to every peer that is up. If sessions resume, it is also retained for peers
    /// whose link broke.
    #[inline]
    pub(crate) fn broadcast(&mut self, out: &mut Outputs, body: &[u8]) {
        if out.dropped.is_some() {
            self.drop_broadcast(out, body);
        }
        let length = self.prefix.len() + body.len() + 1;
        self.broadcast_with(out, 1, length, |mesh| {
            mesh.log.append_line(&mesh.prefix, body)
        });
    }

    /// Notes the peers that will never get a broadcast.
    #[cold]
    fn drop_broadcast(&self, out: &mut Outputs, body: &[u8]) {
        for (id, peer) in (0..).zip(&self.peers) {
            if id != self.id && peer.link.is_none() && peer.retained_from.is_none() {
                out.drop_message(id, &self.prefix, body);
            }
        }
    }

    /// Returns the batch of a client's lines at the start of `bytes` that are `command` and a
    /// message of at most `longest` bytes. It stops before a peer may exceed the lag limit.
    pub(crate) fn client_run<'a>(
        &self,
        bytes: &'a [u8],
        command: &str,
        longest: usize,
    ) -> Option<Run<'a>> {
        // One block at a time stays in the processor's cache until it is appended.
        let bytes = &bytes[..bytes.len().min(self.room(self.limits.lag)).min(BLOCK)];
        Run::new(bytes, command.as_bytes(), longest)?.relaying(&self.prefix)
    }

    /// Broadcasts the messages that were taken from a [client's run](Self::client_run).
    pub(crate) fn broadcast_run(&mut self, out: &mut Outputs, run: &Run<'_>) {
        let lines = run.relayed();
        self.broadcast_with(out, run.taken(), lines.len(), |mesh| mesh.log.append(lines));
    }

    /// Broadcasts `count` messages, whose lines of `length` bytes in all `append` adds to the log.
    #[inline]
    fn broadcast_with(
        &mut self,
        out: &mut Outputs,
        count: u64,
        length: usize,
        append: impl FnOnce(&mut Self),
    ) {
        self.count += count;
        if self.up == 0 && self.retaining == 0 {
            return self.log.skip(length);
        }
        let start = self.log.end();
        if self.lagging == 0 {
            self.slowest = start;
        }
        append(self);
        if self.lagging != self.up {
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
        self.drop_slow_peers(out, None, length as u64);
        self.drop_excess_retained();
    }

    /// Sends `body` to one peer, if it is up.
    pub(crate) fn send(&mut self, out: &mut Outputs, peer: u32, body: &[u8]) {
        let link = self.unicast_link(peer);
        let Some(link) = link.and_then(|conn| self.links[conn.slot()].as_mut()) else {
            return out.drop_message(peer, &self.prefix, body);
        };
        let length = link.send(out, &[&self.prefix, body, b"\n"], &self.log);
        self.unicast += length;
        self.drop_slow_peers(out, Some(peer), length as u64);
    }

    /// Returns the link for a message to one peer, if it is up.
    fn unicast_link(&self, peer: u32) -> Option<Conn> {
        assert!(!self.resumes, "a message to one peer cannot be sent again");
        self.peers.get(peer as usize)?.link
    }

    /// Holds a message for the current session with `peer`, or for this server itself, until
    /// `barrier` is passed and all output that was held before is released.
    pub(crate) fn hold(&mut self, out: &mut Outputs, peer: u32, barrier: Barrier, body: &[u8]) {
        let frame = (!self.is_line(body)).then(|| self.frame(body));
        if peer == self.id {
            if out.outbox.own() > self.limits.lag {
                out.counters.missed += 1;
            } else {
                out.hold(barrier, Receiver::Own, body);
            }
            return;
        }
        let body = frame.as_deref().unwrap_or(body);
        let link = self.unicast_link(peer);
        let Some(link) = link.and_then(|conn| self.links[conn.slot()].as_mut()) else {
            return out.drop_message(peer, &self.prefix, body);
        };
        self.held_count += 1;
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
            let frame = (!self.is_line(body)).then(|| self.frame(body));
            self.held_count += 1;
            return out.hold(
                barrier.clone(),
                Receiver::All,
                frame.as_deref().unwrap_or(body),
            );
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
    #[inline]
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

    /// Returns a value that changes whenever something is queued for peers.
    pub(crate) const fn output_mark(&self) -> (u64, usize, u64) {
        (self.log.end(), self.unicast, self.held_count)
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

    /// Checks that a peer would accept a body. Returns whether it can be sent as a line.
    ///
    /// # Panics
    /// If the body is empty or too long. With debug assertions, also if it is not UTF-8, unless the
    /// protocol sends any bytes.
    #[inline]
    pub(crate) fn is_line(&self, body: &[u8]) -> bool {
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
        memchr(b'\n', body).is_none()
    }

    /// Encodes a body that contains newlines: an empty message line, followed by a length-prefixed
    /// frame.
    ///
    /// # Panics
    /// If the protocol does not allow arbitrary bytes. Its receivers would parse what follows a
    /// newline as a separate message.
    #[cold]
    pub(crate) fn frame(&self, body: &[u8]) -> Vec<u8> {
        assert!(self.bytes, "a message with a newline");
        [wire::frame_start(body.len()).as_bytes(), body].concat()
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
