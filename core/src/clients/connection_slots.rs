//! Connection slots, which limit the number of clients that are served concurrently.
//!
//! A client requests a slot with its first valid command. If all slots are in use, an idle client
//! is evicted, or the new client waits briefly and is then rejected. These slots are only counted,
//! and are unrelated to the table index `Conn::slot`.
//!
//! Another [`RESERVED_SLOTS`] slots are reserved for operator commands. Ordinary clients also begin
//! with `status`, so a client in a reserved slot must acquire a regular slot before it can run any
//! other command.

use super::{CHUNK_SIZE, Client, Clients, FEW_CLIENTS, Wait};
use crate::config::{IDLE, Limits, PLACE_TIMEOUT, RESERVED_SLOTS};
use crate::error_code::ErrorCode;
use crate::event::CloseReason;
use crate::frame::Framer;
use crate::outputs::Outputs;
use crate::slots::Owner;
use crate::timers::Timer;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};
use core::cmp::Reverse;

/// While this many clients wait for a slot, further ones are refused at once, unless they send an
/// operator's command or an idle client can be evicted. Waiting clients would otherwise pause the
/// listener, and operators would queue behind them.
const MAX_WAITING: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Slot {
    Regular,
    Reserved,
}

/// A client's request for a connection slot.
#[derive(Clone, Copy)]
pub(crate) struct SlotRequest<'a> {
    pub(crate) conn: Conn,
    /// Whether the client's command may run in a reserved slot.
    pub(crate) is_operator: bool,
    /// Returns whether the protocol (the service that this server runs) will still reply to a
    /// client.
    pub(crate) owes: &'a dyn Fn(Conn) -> bool,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ConnectionSlots {
    /// The number of regular slots in use, at most `Limits::masters`.
    in_use: usize,
    /// The holders of reserved slots, at most [`RESERVED_SLOTS`].
    reserved: Vec<Conn>,
    /// The clients that the last search found idle. The last one is evicted first.
    idle: Vec<Conn>,
    /// Until when `idle` is reused, so that not every new client causes a search.
    next_search: Option<Instant>,
    /// The clients dismissed within the last [`PLACE_TIMEOUT`], in order of their deadlines.
    dismissed: VecDeque<(Instant, Conn)>,
}

impl Clients {
    /// Returns whether a client may run any command: it has a regular slot, or needs none because
    /// it has closed its sending side.
    #[inline]
    pub(crate) fn use_slot(&mut self, now: Instant, conn: Conn) -> bool {
        let served = |client: &&mut Client| client.slot == Some(Slot::Regular) || client.finished;
        let Some(client) = self.get_mut(conn).filter(served) else {
            return false;
        };
        client.last_active = now;
        true
    }

    /// Requests a connection slot for a client that has sent a valid command, and returns whether
    /// the command can run now. If all slots are in use, the client waits for up to
    /// [`PLACE_TIMEOUT`], or is refused.
    pub(crate) fn request_slot(&mut self, out: &mut Outputs, request: SlotRequest<'_>) -> bool {
        let SlotRequest { conn, owes, .. } = request;
        let now = out.now;
        let is_operator = request.is_operator;
        if self.use_slot(now, conn) || self.assign_slot(out, conn, is_operator) {
            return true;
        }
        let Some(client) = self.get_mut(conn).filter(|client| !client.waits_for_slot()) else {
            return false;
        };
        client.slot_deadline = Some(now + PLACE_TIMEOUT);
        client.is_operator = is_operator;
        let delays_operators = client.slot == Some(Slot::Reserved)
            || !is_operator && self.waiting.queue(Wait::Slot).len() >= MAX_WAITING;
        let has_idle = self.evictable(now, is_operator, owes).is_some();
        if delays_operators && !has_idle && !self.is_owed(conn, owes) {
            self.refuse_slot(out, conn);
            return false;
        }
        self.wait_for(conn, Wait::Check);
        out.gate(Owner::Clients).mark_waiting(conn);
        // Evict idle clients only from the timer, before which the driver reads their sockets. A
        // client that looks idle now may have unread input.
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
            self.count_input(conn);
        }
    }

    /// Records that a client has closed its sending side or, with `gone`, that its connection
    /// broke. Returns the input that was waiting for a connection slot, which can be handled now.
    pub(crate) fn finish(&mut self, out: &mut Outputs, conn: Conn, gone: bool) -> Vec<u8> {
        self.wake(conn);
        let now = out.now;
        let Some(client) = self.get_mut(conn) else {
            return Vec::new();
        };
        client.finished = true;
        client.gone = gone;
        if client.slot_deadline.take().is_none() {
            return Vec::new();
        }
        out.gate(Owner::Clients).mark_closing(now, conn);
        core::mem::take(&mut client.unprocessed)
    }

    pub(crate) const fn slots_in_use(&self) -> usize {
        self.slots.in_use
    }

    pub(super) const fn has_free_slot(&self) -> bool {
        self.slots.in_use < self.limits.masters
    }

    pub(super) const fn has_reserved_slot(&self) -> bool {
        self.slots.reserved.len() < RESERVED_SLOTS
    }

    /// Raises the listener's limit on unidentified connections, which have sent no valid command
    /// yet, by the number of free slots, unless that limit is configured below its default.
    /// Thousands of clients may connect together and take a while to send their first commands.
    pub(super) fn lend_free_slots(&self, out: &mut Outputs) {
        if self.limits.unidentified >= Limits::default().unidentified {
            out.gate(Owner::Clients).extra_room = self.limits.masters - self.slots.in_use;
        }
    }

    /// Gives a client without a regular slot one for its command. Returns false if none is free.
    pub(crate) fn assign_slot(&mut self, out: &mut Outputs, conn: Conn, is_operator: bool) -> bool {
        let slot = if self.has_free_slot() {
            Slot::Regular
        } else if is_operator && (self.has_reserved_slot() || self.slots.reserved.contains(&conn)) {
            Slot::Reserved
        } else {
            return false;
        };
        self.release_slot(out, conn);
        let Some(client) = self.get_mut(conn) else {
            return false;
        };
        client.slot = Some(slot);
        client.last_active = out.now;
        client.slot_deadline = None;
        match slot {
            Slot::Regular => self.slots.in_use += 1,
            Slot::Reserved => self.slots.reserved.push(conn),
        }
        out.gate(Owner::Clients).remove(conn, false);
        self.lend_free_slots(out);
        self.wake(conn);
        true
    }

    pub(super) fn release_slot(&mut self, out: &mut Outputs, conn: Conn) {
        match self.get_mut(conn).and_then(|client| client.slot.take()) {
            Some(Slot::Regular) => self.slots.in_use -= 1,
            Some(Slot::Reserved) => self.slots.reserved.retain(|holder| *holder != conn),
            None => return,
        }
        self.lend_free_slots(out);
    }

    fn refuse_slot(&mut self, out: &mut Outputs, conn: Conn) {
        let slots = self.limits.masters;
        let why = format!(
            "all {slots} places for masters are taken: try again later, or raise --max-clients"
        );
        self.dismiss(out, conn, CloseReason::Full, ErrorCode::Unavailable, &why);
    }

    /// Chooses a client whose slot a waiting client can have.
    fn evictable(
        &mut self,
        now: Instant,
        for_operator: bool,
        owes: &dyn Fn(Conn) -> bool,
    ) -> Option<Conn> {
        let idle = self.longest_idle(now, owes);
        if idle.is_some() || !for_operator {
            return idle;
        }
        let holders = self
            .slots
            .reserved
            .iter()
            .filter_map(|conn| self.get(*conn));
        holders
            .filter(|client| client.last_active + PLACE_TIMEOUT <= now)
            .filter(|client| !self.is_owed(client.conn, owes))
            .min_by_key(|client| client.last_active)
            .map(|client| client.conn)
    }

    /// Returns whether a reply to a client is still to come, from the outbox or from the protocol.
    fn is_owed(&self, conn: Conn, owes: &dyn Fn(Conn) -> bool) -> bool {
        self.has_held(conn) || owes(conn)
    }

    /// Returns whether a client has a regular slot and was inactive for [`IDLE`]. Subscribers and
    /// clients that wait for the server are exempt, unless they leave their output unread.
    fn is_idle(&self, client: &Client, now: Instant, owes: &dyn Fn(Conn) -> bool) -> bool {
        // The reply that a half-closed client awaits may never come, and its process may be gone,
        // so neither that reply nor the pause for it prevents eviction.
        let has_input = client.paused && !(client.awaits_reply && client.unprocessed.is_empty());
        let is_owed = || client.held > 0 || !client.finished && owes(client.conn);
        client.slot == Some(Slot::Regular)
            && client.last_active + IDLE <= now
            && (!client.queued.is_empty() || !client.watching && !has_input && !is_owed())
    }

    /// Chooses an idle client to evict: the least recently active one from the source address that
    /// holds the most connection slots.
    fn longest_idle(&mut self, now: Instant, owes: &dyn Fn(Conn) -> bool) -> Option<Conn> {
        if self.slots.next_search.is_none_or(|at| at <= now) {
            self.find_idle(now, owes);
        }
        while let Some(&conn) = self.slots.idle.last() {
            if self
                .get(conn)
                .is_some_and(|client| self.is_idle(client, now, owes))
            {
                return Some(conn);
            }
            self.slots.idle.pop();
        }
        None
    }

    fn find_idle(&mut self, now: Instant, owes: &dyn Fn(Conn) -> bool) {
        let mut held = BTreeMap::<u128, usize>::new();
        let mut idle = Vec::new();
        for client in self.clients.iter().flatten() {
            *held.entry(client.source).or_default() +=
                usize::from(client.slot == Some(Slot::Regular));
            if self.is_idle(client, now, owes) {
                idle.push(client);
            }
        }
        idle.sort_by_cached_key(|client| (Reverse(held[&client.source]), client.last_active));
        self.slots.idle = idle.iter().rev().map(|client| client.conn).collect();
        let is_costly = self.slots.in_use > FEW_CLIENTS;
        self.slots.next_search = is_costly.then_some(now + PLACE_TIMEOUT);
    }

    /// Returns the clients that wait for a slot, in order of arrival.
    fn slot_waiters(&self) -> Vec<Conn> {
        let queues = [Wait::Check, Wait::Slot, Wait::AnySlot].map(|wait| self.waiting.queue(wait));
        let mut waiters: Vec<_> = queues
            .into_iter()
            .flatten()
            .filter(|(_, conn)| self.get(**conn).is_some_and(Client::waits_for_slot))
            .collect();
        waiters.sort_unstable();
        waiters.into_iter().map(|(_, conn)| *conn).collect()
    }

    /// Returns the clients that wait for a slot, and those that are next to be evicted for them.
    pub(crate) fn slot_contenders(&self) -> Vec<Conn> {
        let mut conns = self.slot_waiters();
        if !conns.is_empty() {
            let count = conns.len() + FEW_CLIENTS;
            conns.extend(self.slots.idle.iter().rev().take(count));
            conns.extend(&self.slots.reserved);
        }
        conns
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
        let Some(client) = self.get_mut(conn) else {
            return;
        };
        client.dismissed = Some(reason);
        client.unprocessed = Vec::new();
        client.framer = Framer::default();
        client.slot_deadline = None;
        self.count_input(conn);
        self.release_slot(out, conn);
        self.queue_error(out, conn, code, why);
        self.pause(out, conn);
        self.wake(conn);
        let now = out.now;
        let by = out.now + PLACE_TIMEOUT;
        out.gate(Owner::Clients).mark_closing(now, conn);
        self.slots.dismissed.push_back((by, conn));
        out.timers.set_at_latest(Timer::ConnectionSlot, by);
    }

    /// Closes dismissed clients that did not read their error in time. Then gives the connection
    /// slots of idle clients to those that wait, in order of arrival, and refuses those that have
    /// waited too long. Must be called only after the driver has delivered everything that had
    /// arrived.
    pub(crate) fn handle_slot_timeout(&mut self, out: &mut Outputs, owes: &dyn Fn(Conn) -> bool) {
        self.close_dismissed(out);
        let waiters = self.slot_waiters();
        for &conn in &waiters {
            self.admit_or_refuse(out, conn, owes);
        }
        let deadlines = waiters
            .iter()
            .filter_map(|conn| self.get(*conn)?.slot_deadline);
        let dismissed = self.slots.dismissed.front().map(|&(by, _)| by);
        out.timers
            .set(Timer::ConnectionSlot, deadlines.chain(dismissed).min());
    }

    fn close_dismissed(&mut self, out: &mut Outputs) {
        let mut late = BTreeMap::new();
        while let Some(&(by, conn)) = self.slots.dismissed.front() {
            if let Some(reason) = self.get(conn).and_then(|client| client.dismissed) {
                if by > out.now {
                    break;
                }
                late.insert(conn, reason);
            }
            self.slots.dismissed.pop_front();
        }
        for (conn, reason) in late {
            self.end(out, conn, reason, false);
        }
    }

    fn admit_or_refuse(&mut self, out: &mut Outputs, conn: Conn, owes: &dyn Fn(Conn) -> bool) {
        let Some(&Client {
            slot_deadline: Some(by),
            is_operator,
            ..
        }) = self.get(conn)
        else {
            return;
        };
        if self.assign_slot(out, conn, is_operator) {
            return;
        }
        if let Some(idle) = self.evictable(out.now, is_operator, owes) {
            let time = if self.slots.reserved.contains(&idle) {
                PLACE_TIMEOUT
            } else {
                IDLE
            };
            let why = format!("idle for {time} or more: the place went to another client");
            self.dismiss(out, idle, CloseReason::Idle, ErrorCode::Unavailable, &why);
            self.assign_slot(out, conn, is_operator);
        } else if by <= out.now {
            if !(self.slots.reserved.contains(&conn) && self.is_owed(conn, owes)) {
                self.refuse_slot(out, conn);
            } else if let Some(client) = self.get_mut(conn) {
                // The error would be taken for the reply to an earlier command.
                client.slot_deadline = Some(out.now + PLACE_TIMEOUT);
            }
        }
    }
}
