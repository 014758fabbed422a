//! Connection slots, which limit the number of clients that are served at once.
//!
//! A client requests a slot with its first valid command. If all slots are in use, an idle client
//! is evicted, or the new client waits briefly and is then rejected. These slots are only counted,
//! and are unrelated to the table index `Conn::slot`.

use super::{CHUNK_SIZE, Client, Clients};
use crate::config::{IDLE, PLACE_TIMEOUT};
use crate::error_code::ErrorCode;
use crate::event::CloseReason;
use crate::outputs::Outputs;
use crate::slots::Owner;
use crate::timers::Timer;
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};

impl Clients {
    /// Requests a connection slot for a client that has sent a valid command, and returns whether
    /// its commands can run now. If all slots are in use, the client waits for up to
    /// [`PLACE_TIMEOUT`]. A client that has closed its sending side needs no slot.
    #[inline]
    pub(crate) fn request_slot(&mut self, out: &mut Outputs, conn: Conn) -> bool {
        let served = |client: &&mut Client| client.has_connection_slot || client.finished;
        if let Some(client) = self.get_mut(conn).filter(served) {
            client.last_active = out.now;
            return true;
        }
        self.request_new_slot(out, conn)
    }

    fn request_new_slot(&mut self, out: &mut Outputs, conn: Conn) -> bool {
        let (now, free) = (out.now, self.has_free_slot());
        let Some(client) = self.get_mut(conn) else {
            return false;
        };
        if free {
            self.assign_slot(out, conn);
            return true;
        }
        if client.waits_for_slot() {
            return false;
        }
        client.slot_deadline = Some(now + PLACE_TIMEOUT);
        if !client.paused {
            self.waiting.push(conn);
        }
        out.gate(Owner::Clients).mark_waiting(conn);
        // Evict idle clients only from the timer, before which the driver reads all sockets. A
        // client that looks idle now may have unread input.
        let has_idle = self.longest_idle(now).is_some();
        let at = if has_idle { now } else { now + PLACE_TIMEOUT };
        out.timers.set_at_latest(Timer::ConnectionSlot, at);
        false
    }

    /// Buffers the input of a waiting client, and pauses the client beyond [`CHUNK_SIZE`] bytes.
    pub(crate) fn defer(&mut self, out: &mut Outputs, conn: Conn, bytes: &[u8]) {
        if let Some(client) = self.get_mut(conn) {
            client.unprocessed.extend_from_slice(bytes);
            if client.unprocessed.len() > CHUNK_SIZE {
                self.pause(out, conn);
            }
        }
    }

    /// Records that a client has closed its sending side or, with `gone`, that its connection
    /// broke. Returns the input that was waiting for a connection slot, which can be handled now.
    pub(crate) fn finish(&mut self, out: &mut Outputs, conn: Conn, gone: bool) -> Vec<u8> {
        let now = out.now;
        let Some(client) = self.get_mut(conn) else {
            return Vec::new();
        };
        (client.finished, client.gone) = (true, gone);
        if client.slot_deadline.take().is_none() {
            return Vec::new();
        }
        out.gate(Owner::Clients).mark_closing(now, conn);
        core::mem::take(&mut client.unprocessed)
    }

    const fn has_free_slot(&self) -> bool {
        self.slots_in_use < self.limits.masters
    }

    fn assign_slot(&mut self, out: &mut Outputs, conn: Conn) {
        let Some(client) = self.get_mut(conn) else {
            return;
        };
        client.has_connection_slot = true;
        client.last_active = out.now;
        client.slot_deadline = None;
        self.slots_in_use += 1;
        out.gate(Owner::Clients).remove(conn, false);
    }

    fn refuse_slot(&mut self, out: &mut Outputs, conn: Conn) {
        let slots = self.limits.masters;
        let why = format!("all {slots} places for masters are taken: try again later");
        self.dismiss(out, conn, CloseReason::Full, ErrorCode::Unavailable, &why);
    }

    /// Chooses a client to evict among those inactive for [`IDLE`]: the least recently active one
    /// from the source address that holds the most connection slots. Subscribers and clients that
    /// the server has paused are exempt, unless they leave their output unread.
    fn longest_idle(&self, now: Instant) -> Option<Conn> {
        let holders = || {
            self.clients
                .iter()
                .flatten()
                .filter(|client| client.has_connection_slot)
        };
        let idle = |client: &&Client| {
            // A half-closed client is paused while it awaits a reply. That reply may never come, so
            // this pause must not prevent eviction.
            let has_input =
                client.paused && !(client.awaits_reply && client.unprocessed.is_empty());
            client.last_active + IDLE <= now
                && (!client.queued.is_empty() || !client.watching && !has_input)
        };
        holders().find(idle)?;
        // Sorted, because a search of all clients for each idle one would be quadratic.
        let mut sources: Vec<_> = holders().map(|client| client.source).collect();
        sources.sort_unstable();
        let slots = |source| {
            sources.partition_point(|&other| other <= source)
                - sources.partition_point(|&other| other < source)
        };
        holders()
            .filter(idle)
            .min_by_key(|client| {
                (
                    core::cmp::Reverse(slots(client.source)),
                    client.last_active,
                    client.conn.slot(),
                )
            })
            .map(|client| client.conn)
    }

    /// Sends a client an error, and closes it once that is sent or [`PLACE_TIMEOUT`] has passed.
    pub(crate) fn dismiss(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        reason: CloseReason,
        code: ErrorCode,
        why: &str,
    ) {
        self.queue_error(out, conn, code, why);
        self.pause(out, conn);
        let (now, by) = (out.now, out.now + PLACE_TIMEOUT);
        out.gate(Owner::Clients).mark_closing(now, conn);
        let Some(client) = self.get_mut(conn) else {
            return;
        };
        client.dismissed = Some((reason, by));
        client.unprocessed = Vec::new();
        client.slot_deadline = None;
        let has_connection_slot = core::mem::take(&mut client.has_connection_slot);
        self.slots_in_use -= usize::from(has_connection_slot);
        out.timers.set_at_latest(Timer::ConnectionSlot, by);
    }

    /// Closes dismissed clients that did not read their error in time. Then gives the connection
    /// slots of idle clients to those that wait, in order of arrival, and refuses those that have
    /// waited too long. Must be called only after the driver has delivered everything that had
    /// arrived.
    pub(crate) fn handle_slot_timeout(&mut self, out: &mut Outputs) {
        let now = out.now;
        let late = |client: &Client| client.dismissed.filter(|&(_, by)| by <= now);
        let late: Vec<_> = (self.clients.iter().flatten())
            .filter_map(|client| late(client).map(|(reason, _)| (client.conn, reason)))
            .collect();
        for (conn, reason) in late {
            self.end(out, conn, reason, false);
        }
        for at in 0..self.waiting.len() {
            let conn = self.waiting[at];
            let client = self.at(conn.slot()).filter(|client| client.conn == conn);
            let Some(by) = client.and_then(|client| client.slot_deadline) else {
                continue;
            };
            if !self.has_free_slot()
                && let Some(longest_idle) = self.longest_idle(now)
            {
                let why = format!("idle for {IDLE} or more: the place went to another client");
                let (reason, code) = (CloseReason::Idle, ErrorCode::Unavailable);
                self.dismiss(out, longest_idle, reason, code, &why);
            }
            if self.has_free_slot() {
                self.assign_slot(out, conn);
            } else if by <= now {
                self.refuse_slot(out, conn);
            }
        }
        let next = |client: &Client| client.dismissed.map(|(_, by)| by).or(client.slot_deadline);
        let next = self.clients.iter().flatten().filter_map(next).min();
        out.timers.set(Timer::ConnectionSlot, next);
    }
}
