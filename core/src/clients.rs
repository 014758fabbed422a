//! Client connections and their reply queues. This module does not interpret commands, which is the
//! protocol's job, and knows nothing about peers.

mod connection_slots;

use crate::config::Limits;
use crate::error_code::ErrorCode;
use crate::event::{CloseReason, NodeEvent};
use crate::frame::Framer;
use crate::outputs::Outputs;
use crate::slots::Owner;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::Instant;
use chatroom_machine::{Action, ApiMisuse, Conn, Incoming, Rights};
use memchr::memchr_iter;

/// Size in bytes at which a queued reply buffer stops growing and a new one is started. A buffer's
/// memory is freed only after all of it has been sent.
const CHUNK_SIZE: usize = 64 << 10;
/// Estimated memory overhead of a queued item in bytes: its queue entry and its allocation.
const OVERHEAD: usize = 64;
/// How many bytes of errors may be queued for a connection that has sent no valid command, before
/// it is no longer read from.
const UNIDENTIFIED_REPLY_LIMIT: usize = 4 << 10;

/// Output that is queued for a client.
#[derive(Clone, Debug, Hash)]
enum Item {
    Owned(Vec<u8>),
    /// A byte range that the protocol owns, such as a part of its log. It is sent without copying.
    Shared {
        from: u64,
        to: u64,
    },
}

impl Item {
    fn len(&self) -> u64 {
        match self {
            Self::Owned(text) => text.len() as u64,
            Self::Shared { from, to } => to - from,
        }
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Client {
    pub(crate) conn: Conn,
    source: u128,
    pub(crate) framer: Framer,
    /// Whether the client uses frames; `None` until it has sent anything.
    pub(crate) framed: Option<bool>,
    /// The client's permissions. `None`, as without TLS, allows every command.
    pub(crate) rights: Option<Rights>,
    /// Whether the client has asked for [`ErrorCode`]s.
    wants_error_codes: bool,
    /// Whether the rest of a line that was too long is being skipped.
    pub(crate) skipping: bool,
    /// Whether the client holds a connection slot, which it requests with its first valid command.
    has_connection_slot: bool,
    /// If the client is waiting for a connection slot, the time at which it is rejected.
    slot_deadline: Option<Instant>,
    /// Why the client is closed once its queued output is sent, and the deadline for that.
    dismissed: Option<(CloseReason, Instant)>,
    /// When the client last sent or read bytes, or when its reply queue last became non-empty.
    last_active: Instant,
    pub(crate) watching: bool,
    queued: VecDeque<Item>,
    /// How many bytes of the first item were sent.
    sent: u64,
    queued_owned: usize,
    queued_shared: u64,
    /// Whether the driver was told to stop reading.
    pub(crate) paused: bool,
    /// Whether the client is paused because peers lag, the disk lags or the protocol's queue is
    /// full.
    pub(crate) blocked: bool,
    /// Whether the protocol holds back this client's commands with `Context::throttle`.
    throttled: bool,
    /// Input that was read but cannot be handled yet. Bounded by one line, plus [`CHUNK_SIZE`]
    /// bytes, plus one read of the driver.
    pub(crate) unprocessed: Vec<u8>,
    /// Whether the client has closed its sending side.
    pub(crate) finished: bool,
    /// Whether the client has closed its sending side while a reply from the protocol is
    /// outstanding.
    pub(crate) awaits_reply: bool,
    /// Whether the driver reported the connection as broken. No further action may use its handle.
    gone: bool,
    sending: bool,
}

impl Client {
    /// Returns the size of the client's queued output in bytes, including the overhead per item.
    pub(crate) fn queue_cost(&self) -> u64 {
        self.queued_bytes() + (self.queued.len() * OVERHEAD) as u64
    }

    /// Returns the number of queued bytes.
    const fn queued_bytes(&self) -> u64 {
        self.queued_owned as u64 + self.queued_shared
    }

    pub(crate) const fn waits_for_slot(&self) -> bool {
        self.slot_deadline.is_some()
    }

    /// Returns whether the client is paused or has buffered input that was not handled yet.
    pub(crate) const fn is_held(&self) -> bool {
        self.paused || !self.unprocessed.is_empty()
    }

    /// Returns whether the client is about to be closed. Its input is ignored.
    pub(crate) const fn is_dismissed(&self) -> bool {
        self.dismissed.is_some()
    }

    fn pending<'a>(&'a self, skip: usize, shared: impl FnOnce(u64, u64) -> &'a [u8]) -> &'a [u8] {
        let mut skip = self.sent + skip as u64;
        let mut next = 0;
        // The offset usually lies in the first item, which indexing reaches faster than an
        // iterator.
        while let Some(item) = self.queued.get(next) {
            next += 1;
            let length = item.len();
            if skip < length {
                return match item {
                    Item::Owned(text) => &text[skip as usize..],
                    Item::Shared { from, to } => shared(from + skip, *to),
                };
            }
            skip -= length;
        }
        &[]
    }

    fn mark_sent(&mut self, count: usize) {
        // Fast path for a long shared range, of which the socket accepted only a part.
        if let Some(Item::Shared { from, to }) = self.queued.front()
            && self.sent + (count as u64) < to - from
        {
            self.sent += count as u64;
            self.queued_shared -= count as u64;
        } else {
            self.mark_items_sent(count as u64);
        }
    }

    fn mark_items_sent(&mut self, mut left: u64) {
        // Fast path: the socket accepted everything.
        if left == self.queued_bytes() {
            self.queued.clear();
            (self.sent, self.queued_owned, self.queued_shared) = (0, 0, 0);
            return;
        }
        while left > 0
            && let Some(item) = self.queued.front()
        {
            let now = left.min(item.len() - self.sent);
            left -= now;
            self.sent += now;
            match item {
                Item::Owned(_) => self.queued_owned -= now as usize,
                Item::Shared { .. } => self.queued_shared -= now,
            }
            if self.sent == item.len() {
                self.queued.pop_front();
                self.sent = 0;
            }
        }
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Clients {
    limits: Limits,
    /// The maximum length of a line in bytes.
    longest: usize,
    /// Whether every reply is a frame: see
    /// [`Protocol::frames_replies`](crate::Protocol::frames_replies).
    pub(crate) frames_replies: bool,
    /// The code that an error reply carries if the protocol does not choose one.
    pub(crate) error_code: ErrorCode,
    /// Indexed by `Conn::slot`, which is unrelated to connection slots; `None` where there is no
    /// client.
    clients: Vec<Option<Client>>,
    count: usize,
    /// The number of connection slots in use, at most `limits.masters`.
    slots_in_use: usize,
    /// The subscribed clients, sorted by handle, so that publishing does not scan all clients.
    watchers: Vec<Conn>,
    /// Clients that are paused or wait for a connection slot. May contain stale entries until
    /// [`Self::remove_resumed`] runs.
    pub(crate) waiting: Vec<Conn>,
    /// Whether the protocol has unthrottled a client since `waiting` was last processed.
    pub(crate) has_unthrottled: bool,
    /// The clients that the current call has closed, of which the protocol has yet to be told.
    pub(crate) closed: Vec<Conn>,
}

impl Clients {
    pub(crate) fn new(limits: &Limits, longest: usize, frames_replies: bool) -> Self {
        Self {
            limits: limits.clone(),
            longest,
            frames_replies,
            error_code: ErrorCode::Rejected,
            clients: Vec::new(),
            count: 0,
            slots_in_use: 0,
            watchers: Vec::new(),
            waiting: Vec::new(),
            has_unthrottled: false,
            closed: Vec::new(),
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) const fn longest(&self) -> usize {
        self.longest
    }

    pub(crate) const fn table_len(&self) -> usize {
        self.clients.len()
    }

    pub(crate) fn at(&self, slot: usize) -> Option<&Client> {
        self.clients.get(slot)?.as_ref()
    }

    /// Returns the client of a connection; `None` if it is gone, even if another has its index.
    #[inline]
    pub(crate) fn get_mut(&mut self, conn: Conn) -> Option<&mut Client> {
        let client = self.clients.get_mut(conn.slot())?.as_mut();
        client.filter(|client| client.conn == conn)
    }

    /// Returns the number of bytes queued for all clients.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.clients
            .iter()
            .flatten()
            .map(Client::queued_bytes)
            .sum()
    }

    /// Adds a newly accepted client, which holds no connection slot yet.
    pub(crate) fn handle_accepted(&mut self, out: &mut Outputs, remote: Incoming) -> Conn {
        let conn = out.slots.take(Owner::Clients);
        let now = out.now;
        out.gate(Owner::Clients).admit(now, conn, remote.source);
        if self.clients.len() <= conn.slot() {
            self.clients.resize_with(conn.slot() + 1, || None);
        }
        self.clients[conn.slot()] = Some(Client {
            conn,
            source: remote.source,
            framer: Framer::new(self.longest),
            framed: None,
            rights: None,
            wants_error_codes: false,
            skipping: false,
            has_connection_slot: false,
            slot_deadline: None,
            dismissed: None,
            last_active: out.now,
            watching: false,
            queued: VecDeque::new(),
            sent: 0,
            queued_owned: 0,
            queued_shared: 0,
            paused: false,
            blocked: false,
            throttled: false,
            unprocessed: Vec::new(),
            finished: false,
            awaits_reply: false,
            gone: false,
            sending: false,
        });
        self.count += 1;
        conn
    }

    pub(crate) fn end(&mut self, out: &mut Outputs, conn: Conn, reason: CloseReason, gone: bool) {
        let Some(client) = self.clients[conn.slot()].take() else {
            return;
        };
        self.count -= 1;
        self.closed.push(conn);
        self.slots_in_use -= usize::from(client.has_connection_slot);
        if client.watching {
            self.watchers.retain(|other| *other != client.conn);
        }
        out.end(conn, reason, gone || client.gone);
        out.emit(NodeEvent::Closed {
            conn,
            peer: None,
            reason,
        });
    }

    /// Prepares for shutdown: stops reading from all clients and cancels all waits for a connection
    /// slot.
    pub(crate) fn retire(&mut self, out: &mut Outputs) {
        for slot in 0..self.clients.len() {
            if let Some(client) = self.clients[slot].as_mut() {
                client.slot_deadline = None;
                let conn = client.conn;
                self.pause(out, conn);
            }
        }
    }

    /// Tells the driver to stop reading from a client.
    pub(crate) fn pause(&mut self, out: &mut Outputs, conn: Conn) {
        if let Some(client) = self.get_mut(conn)
            && !client.paused
            && !client.gone
        {
            client.paused = true;
            // A client that waits for a connection slot is in the list already.
            if !client.waits_for_slot() {
                self.waiting.push(conn);
            }
            out.push(Action::Pause(conn));
        }
    }

    /// Tells the driver to read from a client again.
    pub(crate) fn resume(&mut self, out: &mut Outputs, conn: Conn) {
        if let Some(client) = self.get_mut(conn)
            && client.paused
        {
            client.paused = false;
            out.push(Action::Resume(conn));
        }
    }

    pub(crate) fn throttle(&mut self, conn: Conn, is_throttled: bool) {
        if let Some(client) = self.get_mut(conn) {
            let was_throttled = core::mem::replace(&mut client.throttled, is_throttled);
            self.has_unthrottled |= was_throttled && !is_throttled;
        }
    }

    pub(crate) fn is_throttled(&self, conn: Conn) -> bool {
        self.at(conn.slot()).is_some_and(|client| client.throttled)
    }

    /// Removes clients from the waiting list that were resumed or closed.
    pub(crate) fn remove_resumed(&mut self) {
        let clients = &self.clients;
        self.waiting.retain(|conn| {
            let client = clients.get(conn.slot()).and_then(Option::as_ref);
            client.is_some_and(|client| client.conn == *conn && client.is_held())
        });
    }

    /// Records that a client has sent something, even if only part of a line.
    pub(crate) fn record_activity(&mut self, out: &mut Outputs, conn: Conn) {
        let now = out.now;
        if let Some(client) = self.get_mut(conn) {
            client.last_active = now;
            if !client.has_connection_slot {
                out.gate(Owner::Clients).record_activity(now, conn);
            }
        }
    }

    /// Returns how many bytes may be queued for a client before it is no longer read from. The
    /// limit is lower for clients without a connection slot: there may be far more of them, and
    /// they are sent only errors.
    fn reply_limit(&self, client: &Client) -> u64 {
        let limit = if client.has_connection_slot {
            self.limits.replies
        } else {
            self.limits.replies.min(UNIDENTIFIED_REPLY_LIMIT)
        };
        limit as u64
    }

    /// Returns whether so much output is queued for the client that its input must wait.
    pub(crate) fn backpressured(&self, conn: Conn) -> bool {
        let client = self.at(conn.slot());
        client.is_some_and(|client| client.queue_cost() > self.reply_limit(client))
    }

    /// Returns whether a client that was backpressured has to read more of its output before its
    /// input is handled again.
    pub(crate) fn is_behind(&self, conn: Conn) -> bool {
        let client = self.at(conn.slot());
        client.is_some_and(|client| client.queue_cost() > self.reply_limit(client) / 2)
    }

    pub(crate) const fn has_watchers(&self) -> bool {
        !self.watchers.is_empty()
    }

    pub(crate) fn watch(&mut self, conn: Conn) {
        if let Some(client) = self.get_mut(conn)
            && !client.watching
        {
            client.watching = true;
            let watchers = &mut self.watchers;
            let at = watchers.partition_point(|other| other.slot() < conn.slot());
            watchers.insert(at, conn);
        }
    }

    pub(crate) fn queue(&mut self, out: &mut Outputs, conn: Conn, text: &[u8]) {
        if let Some(client) = self.get_mut(conn)
            && !text.is_empty()
        {
            if let Some(Item::Owned(last)) = client.queued.back_mut()
                && last.len() < CHUNK_SIZE
            {
                last.extend_from_slice(text);
            } else {
                client.queued.push_back(Item::Owned(text.to_vec()));
            }
            client.queued_owned += text.len();
            Self::send(out, client);
        }
    }

    pub(crate) fn queue_shared(&mut self, out: &mut Outputs, conn: Conn, from: u64, to: u64) {
        if let Some(client) = self.get_mut(conn)
            && from < to
        {
            client.queued.push_back(Item::Shared { from, to });
            client.queued_shared += to - from;
            Self::send(out, client);
        }
    }

    fn send(out: &mut Outputs, client: &mut Client) {
        if !client.sending && !client.gone {
            client.sending = true;
            client.last_active = out.now;
            out.push(Action::Send(client.conn));
        }
    }

    pub(crate) fn refuse(&mut self, out: &mut Outputs, conn: Conn, code: ErrorCode, reason: &str) {
        out.counters.errors += 1;
        self.queue_error(out, conn, code, reason);
    }

    /// Handles the `codes` command: all later error replies to this client include an error code.
    pub(crate) fn send_codes(&mut self, out: &mut Outputs, conn: Conn) {
        if let Some(client) = self.get_mut(conn) {
            client.wants_error_codes = true;
            self.queue_line(out, conn, b"codes\n");
        }
    }

    pub(crate) fn is_framed(&self, conn: Conn) -> bool {
        let client = self.at(conn.slot()).filter(|client| client.conn == conn);
        client.is_some_and(|client| client.framed == Some(true))
    }

    pub(crate) fn is_silent(&self, conn: Conn) -> bool {
        let client = self.at(conn.slot()).filter(|client| client.conn == conn);
        client.is_some_and(|client| client.framed.is_none() && !client.finished)
    }

    pub(crate) fn is_open(&self, conn: Conn) -> bool {
        self.at(conn.slot())
            .is_some_and(|client| client.conn == conn)
    }

    fn queue_error(&mut self, out: &mut Outputs, conn: Conn, code: ErrorCode, reason: &str) {
        let wants_error_codes = self
            .get_mut(conn)
            .is_some_and(|client| client.wants_error_codes);
        let (code, space) = if wants_error_codes {
            (code.name(), " ")
        } else {
            ("", "")
        };
        // The reason may quote the client's input, and must remain a single line.
        let reason = reason.replace('\n', " ");
        let line = format!("error {code}{space}{reason}\n");
        self.queue_line(out, conn, line.as_bytes());
    }

    /// Queues a line for a client, given with its newline; as a frame if it reads frames.
    fn queue_line(&mut self, out: &mut Outputs, conn: Conn, line: &[u8]) {
        if self.frames_replies || self.is_framed(conn) {
            self.queue_frame(out, conn, line)
        } else {
            self.queue(out, conn, line)
        }
    }

    /// Queues a line, given with its newline, as a frame.
    fn queue_frame(&mut self, out: &mut Outputs, conn: Conn, line: &[u8]) {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        self.queue(out, conn, format!("{}-", text.len()).as_bytes());
        self.queue(out, conn, text);
    }

    /// Sends a line to every client that is not about to be closed.
    pub(crate) fn announce(&mut self, out: &mut Outputs, bytes: &[u8]) {
        for slot in 0..self.clients.len() {
            if let Some(client) = self.at(slot).filter(|client| !client.is_dismissed()) {
                let conn = client.conn;
                self.push_line(out, conn, &[bytes]);
            }
        }
    }

    /// Closes the clients with a queued range of shared bytes that begins before `first`.
    pub(crate) fn discard_shared(&mut self, out: &mut Outputs, first: u64) {
        let is_gone = |item: &Item| matches!(item, Item::Shared { from, .. } if *from < first);
        for slot in 0..self.clients.len() {
            if let Some(client) = self
                .at(slot)
                .filter(|client| client.queued.iter().any(is_gone))
            {
                let conn = client.conn;
                self.end(out, conn, CloseReason::FellBehind, false);
            }
        }
    }

    /// Sends a line to every client that watches.
    ///
    /// # Panics
    /// If `line` is not exactly one newline-terminated line, unless replies are framed.
    pub(crate) fn publish(&mut self, out: &mut Outputs, line: &[&[u8]]) {
        if self.watchers.is_empty() {
            return;
        }
        let ends = line.iter().flat_map(|chunk| memchr_iter(b'\n', chunk));
        let ended = line.last().is_some_and(|chunk| chunk.ends_with(b"\n"));
        assert!(
            self.frames_replies || ended && ends.count() == 1,
            "a published line that is not one line"
        );
        let mut next = 0;
        while let Some(&conn) = self.watchers.get(next) {
            self.push_line(out, conn, line);
            // A client that was closed is no longer in the list.
            next += usize::from(self.watchers.get(next) == Some(&conn));
        }
    }

    /// Pushes an unsolicited line, given in chunks, to a client. Closes the client instead if its
    /// queue would exceed `Limits::watch`.
    fn push_line(&mut self, out: &mut Outputs, conn: Conn, line: &[&[u8]]) {
        let queued = self.at(conn.slot()).map_or(0, |client| client.queued_owned);
        let length: usize = line.iter().map(|chunk| chunk.len()).sum();
        // Allow one line that alone exceeds the limit, so that it cannot close a client that keeps
        // up.
        let limit = self.limits.watch;
        if queued + length
            > if length > limit {
                limit + length
            } else {
                limit
            }
        {
            self.end(out, conn, CloseReason::FellBehind, false);
        } else if self.is_framed(conn) {
            self.queue_frame(out, conn, &line.concat());
        } else {
            for chunk in line {
                self.queue(out, conn, chunk);
            }
        }
    }

    pub(crate) fn pending<'a>(
        &'a self,
        conn: Conn,
        skip: usize,
        shared: impl FnOnce(u64, u64) -> &'a [u8],
    ) -> &'a [u8] {
        self.at(conn.slot())
            .map_or(&[], |client| client.pending(skip, shared))
    }

    pub(crate) fn handle_sent(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let client = self.get_mut(conn).ok_or(ApiMisuse::Stale)?;
        if count as u64 > client.queued_bytes() {
            return Err(ApiMisuse::TooMuch);
        }
        if count == 0 {
            return Ok(());
        }
        client.mark_sent(count);
        client.last_active = out.now;
        if client.queued.is_empty() {
            client.sending = false;
            if let Some((reason, _)) = client.dismissed {
                self.end(out, conn, reason, false);
            } else if client.finished && !client.awaits_reply && client.unprocessed.is_empty() {
                self.end(out, conn, CloseReason::Finished, false);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn new() -> (Clients, Outputs) {
        let config = Config::<()>::new(0, 1);
        (
            Clients::new(&config.limits, 100, false),
            Outputs::new(&config),
        )
    }

    fn none<'a>(_: u64, _: u64) -> &'a [u8] {
        &[]
    }

    #[test]
    fn small_replies_are_coalesced_up_to_a_chunk() {
        let (mut clients, mut out) = new();
        let conn = clients.handle_accepted(&mut out, Incoming::default());
        clients.queue(&mut out, conn, b"one\n");
        clients.queue(&mut out, conn, &[b'x'; CHUNK_SIZE - 5]);
        clients.queue(&mut out, conn, b"\n");
        assert_eq!(clients.pending(conn, 0, none).len(), CHUNK_SIZE);
        clients.queue(&mut out, conn, b"two\n");
        assert_eq!(clients.pending(conn, 0, none).len(), CHUNK_SIZE);
        clients
            .handle_sent(&mut out, conn, CHUNK_SIZE)
            .expect("it was pending");
        assert_eq!(clients.pending(conn, 0, none), b"two\n");
    }

    #[test]
    fn stale_reply_does_not_reach_a_reused_slot() {
        let (mut clients, mut out) = new();
        let gone = clients.handle_accepted(&mut out, Incoming::default());
        clients.end(&mut out, gone, CloseReason::Broken, true);
        let next = clients.handle_accepted(&mut out, Incoming::default());
        assert_eq!((gone.slot(), gone == next), (next.slot(), false));
        clients.queue(&mut out, gone, b"late\n");
        assert_eq!(clients.pending(next, 0, none), b"");
    }

    #[test]
    fn lagging_client_uses_bounded_memory() {
        let (mut clients, mut out) = new();
        let conn = clients.handle_accepted(&mut out, Incoming::default());
        for _ in 0..1000 {
            clients.queue(&mut out, conn, &[b'x'; 4000]);
            while clients.at(conn.slot()).expect("it is there").queue_cost() > 6000 {
                let count = clients.pending(conn, 0, none).len().min(1000);
                clients
                    .handle_sent(&mut out, conn, count)
                    .expect("it was pending");
            }
        }
        let client = clients.at(conn.slot()).expect("it is there");
        let capacity = |item: &Item| match item {
            Item::Owned(text) => text.capacity(),
            Item::Shared { .. } => 0,
        };
        let allocated: usize = client.queued.iter().map(capacity).sum();
        assert!(
            allocated <= 4 * CHUNK_SIZE,
            "{allocated} bytes are allocated for 6000"
        );
    }
}
