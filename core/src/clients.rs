//! Client connections and their reply queues. This module does not interpret commands, which is the
//! protocol's job, and knows nothing about peers.

mod budget;
mod connection_slots;
mod fan_out;
mod feed;
mod held;
mod wait_list;

pub(crate) use connection_slots::SlotRequest;
pub(crate) use wait_list::Wait;

use crate::config::{CLIENT_MEMORY, Limits};
use crate::error_code::{Cause, ErrorCode};
use crate::event::{CloseReason, NodeEvent};
use crate::frame::Framer;
use crate::outputs::Outputs;
use crate::slots::Owner;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use budget::Budget;
use chatroom_machine::Instant;
use chatroom_machine::{Action, ApiMisuse, Conn, Incoming, Rights};
use connection_slots::{ConnectionSlots, Slot};
use feed::{Feed, Span};
use memchr::memchr_iter;
use wait_list::WaitList;

/// Size in bytes at which a queued reply buffer stops growing and a new one is started. A buffer's
/// memory is freed only after all of it has been sent.
const CHUNK_SIZE: usize = 64 << 10;
/// Estimated memory overhead of a queued item in bytes: its queue entry and its allocation.
const OVERHEAD: usize = 64;
/// How many bytes of input or output a client may buffer without being paused, even if it has sent
/// no valid command or memory is short.
pub(crate) const SMALL_BUFFER: usize = 4 << 10;
/// Up to this many clients, the node uses simple methods whose cost grows with their number: it
/// copies a published line for each subscriber, and scans all clients instead of a selection.
pub(crate) const FEW_CLIENTS: usize = 32;
/// How many items an empty reply queue keeps room for.
const IDLE_CAPACITY: usize = 8;

/// Output that is queued for a client.
#[derive(Clone, Debug, Hash)]
enum Item {
    Owned(Vec<u8>),
    /// Lines that many subscribers share.
    Published(Span),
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
            Self::Published(span) => (span.to - span.from) as u64,
            Self::Shared { from, to } => to - from,
        }
    }

    /// Returns the bytes of memory that only this item uses.
    const fn memory(&self) -> usize {
        match self {
            Self::Owned(text) => OVERHEAD + text.len(),
            Self::Published(_) | Self::Shared { .. } => OVERHEAD,
        }
    }

    /// Drops the item, and returns how many bytes of memory that frees.
    fn release(self, feed: &mut Feed) -> usize {
        let before = feed.size();
        if let Self::Published(span) = self {
            feed.release(span);
        }
        self.memory() + before - feed.size()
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
    /// The client's connection slot, which it requests with its first valid command.
    slot: Option<Slot>,
    /// Whether the command with which the client waits for a slot may use a reserved one.
    pub(crate) is_operator: bool,
    /// While the client's input is held back: its ticket (its position in the order of waiting),
    /// and what it waits for.
    waits: Option<(u64, Wait)>,
    /// How many bytes of the client's input the budget counts.
    counted_input: usize,
    /// Whether output was queued while memory was short, and the queue has not been empty since.
    is_rationed: bool,
    /// If the client is waiting for a connection slot, the time at which it is rejected.
    slot_deadline: Option<Instant>,
    /// Why the client is closed once its queued output is sent.
    dismissed: Option<CloseReason>,
    /// When the client last sent or read bytes, or when the driver was last told to send to it.
    /// Output that is deferred in a fan-out does not count until then.
    last_active: Instant,
    pub(crate) watching: bool,
    queued: VecDeque<Item>,
    /// How many bytes of the first item were sent.
    sent: u64,
    /// Unsent bytes that the node stores, as opposed to those that the protocol shares with it.
    queued_owned: usize,
    queued_shared: u64,
    /// The size in bytes, with overhead, of the replies that wait for the disk.
    held: usize,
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
    /// Whether the client has sent a malformed frame, and is dismissed once it is owed no reply.
    pub(crate) is_malformed: bool,
    /// Whether the client has closed its sending side.
    pub(crate) finished: bool,
    /// Whether the client has closed its sending side while a reply from the protocol is
    /// outstanding.
    pub(crate) awaits_reply: bool,
    /// Whether the driver reported the connection as broken. No further action may use its handle.
    gone: bool,
    sending: bool,
    /// Whether the queued output is hidden from the driver until this client's turn in a fan-out.
    is_deferred: bool,
}

impl Client {
    /// Returns the size of the client's queued and held output in bytes, including the overhead per
    /// item.
    pub(crate) fn queue_cost(&self) -> u64 {
        self.queued_bytes() + (self.queued.len() * OVERHEAD + self.held) as u64
    }

    /// Returns the number of queued bytes.
    const fn queued_bytes(&self) -> u64 {
        self.queued_owned as u64 + self.queued_shared
    }

    /// Returns how many bytes of memory the client's output keeps in use, alone or with others.
    fn retained_output(&self) -> usize {
        let sent = match self.queued.front() {
            Some(Item::Owned(_) | Item::Published(_)) => self.sent as usize,
            Some(Item::Shared { .. }) | None => 0,
        };
        sent + self.queued_owned + self.queued.len() * OVERHEAD + self.held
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

    fn pending<'a>(
        &'a self,
        feed: &'a Feed,
        skip: usize,
        shared: impl FnOnce(u64, u64) -> &'a [u8],
    ) -> &'a [u8] {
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
                    Item::Published(span) => &feed.bytes(*span)[skip as usize..],
                    Item::Shared { from, to } => shared(from + skip, *to),
                };
            }
            skip -= length;
        }
        &[]
    }

    /// Removes sent bytes from the queue, and returns how many bytes of memory that frees.
    fn mark_sent(&mut self, feed: &mut Feed, mut left: u64) -> usize {
        let mut freed = 0;
        while left > 0
            && let Some(item) = self.queued.front()
        {
            let now = left.min(item.len() - self.sent);
            left -= now;
            self.sent += now;
            match item {
                Item::Owned(_) | Item::Published(_) => self.queued_owned -= now as usize,
                Item::Shared { .. } => self.queued_shared -= now,
            }
            if self.sent == item.len() {
                freed += self.queued.pop_front().map_or(0, |item| item.release(feed));
                self.sent = 0;
            }
        }
        freed
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Clients {
    limits: Limits,
    /// The maximum length of a line in bytes.
    longest: usize,
    /// The maximum length of a line or frame in bytes.
    longest_request: usize,
    /// Whether every reply is a frame: see
    /// [`Protocol::frames_replies`](crate::Protocol::frames_replies).
    pub(crate) frames_replies: bool,
    /// The code that an error reply carries if the protocol does not choose one.
    pub(crate) error_code: ErrorCode,
    /// Indexed by `Conn::slot`, which is unrelated to connection slots; `None` where there is no
    /// client.
    clients: Vec<Option<Client>>,
    count: usize,
    slots: ConnectionSlots,
    pub(crate) budget: Budget,
    /// The number of unsent bytes for all clients.
    queued_bytes: u64,
    /// The subscribed clients, sorted by handle, so that publishing does not scan all clients.
    watchers: Vec<Conn>,
    feed: Feed,
    /// The clients whose output is deferred, oldest first. Each is in it at most once.
    deferred: VecDeque<Conn>,
    waiting: WaitList,
    /// Whether a client may have become able to continue since the node began its last pass over
    /// the wait list.
    pub(crate) needs_another_pass: bool,
    /// The clients that the current call has closed, of which the protocol has yet to be told.
    pub(crate) closed: Vec<Conn>,
}

impl Clients {
    pub(crate) fn new(
        limits: &Limits,
        longest: usize,
        longest_frame: usize,
        frames_replies: bool,
    ) -> Self {
        let mut clients = Self {
            limits: limits.clone(),
            longest,
            longest_request: longest.max(longest_frame),
            frames_replies,
            error_code: ErrorCode::Rejected,
            clients: Vec::new(),
            count: 0,
            slots: ConnectionSlots::default(),
            budget: Budget::default(),
            queued_bytes: 0,
            watchers: Vec::new(),
            feed: Feed::default(),
            deferred: VecDeque::new(),
            waiting: WaitList::default(),
            needs_another_pass: false,
            closed: Vec::new(),
        };
        clients.set_budget(CLIENT_MEMORY.max(clients.budget_for_one()));
        clients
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

    pub(crate) fn get(&self, conn: Conn) -> Option<&Client> {
        self.at(conn.slot()).filter(|client| client.conn == conn)
    }

    /// Returns the client of a connection; `None` if it is gone, even if another has its index.
    #[inline]
    pub(crate) fn get_mut(&mut self, conn: Conn) -> Option<&mut Client> {
        let client = self.clients.get_mut(conn.slot())?.as_mut();
        client.filter(|client| client.conn == conn)
    }

    /// Returns the number of bytes queued for all clients.
    pub(crate) const fn queued_bytes(&self) -> u64 {
        self.queued_bytes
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
            slot: None,
            is_operator: false,
            waits: None,
            counted_input: 0,
            is_rationed: false,
            slot_deadline: None,
            dismissed: None,
            last_active: out.now,
            watching: false,
            queued: VecDeque::new(),
            sent: 0,
            queued_owned: 0,
            queued_shared: 0,
            held: 0,
            paused: false,
            blocked: false,
            throttled: false,
            unprocessed: Vec::new(),
            is_malformed: false,
            finished: false,
            awaits_reply: false,
            gone: false,
            sending: false,
            is_deferred: false,
        });
        self.count += 1;
        self.lend_free_slots(out);
        conn
    }

    pub(crate) fn end(&mut self, out: &mut Outputs, conn: Conn, reason: CloseReason, gone: bool) {
        self.wake(conn);
        self.end_turn(conn);
        self.release_slot(out, conn);
        let Some(client) = self.clients[conn.slot()].take() else {
            return;
        };
        self.count -= 1;
        self.closed.push(conn);
        if let Ok(at) = self.watchers.binary_search(&conn) {
            self.watchers.remove(at);
        }
        self.queued_bytes -= client.queued_bytes();
        self.budget.input -= client.counted_input;
        self.budget.output -= client.held;
        for item in client.queued {
            self.budget.output -= item.release(&mut self.feed);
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
            self.wait_for(conn, Wait::Check);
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
            if was_throttled && !is_throttled {
                self.needs_another_pass = true;
                self.wake(conn);
            }
        }
    }

    pub(crate) fn is_throttled(&self, conn: Conn) -> bool {
        self.at(conn.slot()).is_some_and(|client| client.throttled)
    }

    /// Records that a client has sent something, even if only part of a line.
    pub(crate) fn record_activity(&mut self, out: &mut Outputs, conn: Conn) {
        let now = out.now;
        if let Some(client) = self.get_mut(conn) {
            client.last_active = now;
            if client.slot.is_none() {
                out.gate(Owner::Clients).record_activity(now, conn);
            }
        }
    }

    /// Returns how many bytes may be queued for a client before it is no longer read from. The
    /// limit is lower for clients without a connection slot, which are sent only errors, and while
    /// memory is short.
    fn reply_limit(&self, client: &Client) -> u64 {
        let limit = if client.slot.is_some() && !client.is_rationed {
            self.limits.replies
        } else {
            self.limits.replies.min(SMALL_BUFFER)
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
            let at = self.watchers.partition_point(|other| *other < conn);
            self.watchers.insert(at, conn);
        }
    }

    pub(crate) fn queue(&mut self, out: &mut Outputs, conn: Conn, text: &[u8]) {
        if let Some(client) = self.get_mut(conn)
            && !text.is_empty()
        {
            let mut memory = text.len();
            if let Some(Item::Owned(last)) = client.queued.back_mut()
                && last.len() < CHUNK_SIZE
            {
                last.extend_from_slice(text);
            } else {
                client.queued.push_back(Item::Owned(text.to_vec()));
                memory += OVERHEAD;
            }
            client.queued_owned += text.len();
            Self::send(out, client);
            self.count_output(out, conn, text.len() as u64, memory);
        }
    }

    pub(crate) fn queue_shared(&mut self, out: &mut Outputs, conn: Conn, from: u64, to: u64) {
        if let Some(client) = self.get_mut(conn)
            && from < to
        {
            client.queued.push_back(Item::Shared { from, to });
            client.queued_shared += to - from;
            Self::send(out, client);
            self.count_output(out, conn, to - from, OVERHEAD);
        }
    }

    fn queue_published(&mut self, out: &mut Outputs, conn: Conn, span: Span) {
        let length = span.to - span.from;
        let Some(client) = self.get_mut(conn).filter(|_| length > 0) else {
            return;
        };
        client.queued_owned += length;
        Self::send(out, client);
        let mut memory = 0;
        if let Some(Item::Published(last)) = client.queued.back_mut()
            && (last.chunk, last.to) == (span.chunk, span.from)
        {
            last.to = span.to;
        } else {
            client.queued.push_back(Item::Published(span));
            self.feed.retain(span);
            memory = OVERHEAD;
        }
        self.count_output(out, conn, length as u64, memory);
    }

    /// Records that `bytes` were queued for a client, which take `memory` bytes of the budget.
    fn count_output(&mut self, out: &mut Outputs, conn: Conn, bytes: u64, memory: usize) {
        self.queued_bytes += bytes;
        self.budget.output += memory;
        // The error for a client that was dismissed to free memory must not close further clients.
        if self.budget.is_short() && !self.get(conn).is_some_and(Client::is_dismissed) {
            self.ration_output(out, conn);
        }
    }

    fn send(out: &mut Outputs, client: &mut Client) {
        if !client.sending && !client.gone && !client.is_deferred {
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

    /// Returns whether a client holds a connection slot, which it gets with its first valid
    /// command.
    pub(crate) fn has_slot(&self, conn: Conn) -> bool {
        self.get(conn).is_some_and(|client| client.slot.is_some())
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
        let (code, space, reason) = if wants_error_codes {
            (code.name(), " ", reason)
        } else {
            ("", "", Cause::sentence(code, reason))
        };
        // The reason may quote the client's input, and must remain a single line.
        let reason = reason.replace('\n', " ");
        let line = format!("error {code}{space}{reason}\n");
        self.queue_line(out, conn, line.as_bytes());
    }

    /// Queues a line for a client, given with its newline; as a frame if it reads frames.
    pub(crate) fn queue_line(&mut self, out: &mut Outputs, conn: Conn, line: &[u8]) {
        if self.frames_replies || self.is_framed(conn) {
            let text = line.strip_suffix(b"\n").unwrap_or(line);
            self.queue_in_order(out, conn, format!("{}-", text.len()).as_bytes());
            self.queue_in_order(out, conn, text);
        } else {
            self.queue_in_order(out, conn, line);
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
        let clients = self.clients.iter().flatten();
        let open = clients.filter(|client| !client.is_dismissed());
        let receivers: Vec<_> = open.map(|client| client.conn).collect();
        self.push_to_all(out, &receivers, &[bytes]);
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
        let mut watchers = core::mem::take(&mut self.watchers);
        let closed = self.closed.len();
        self.push_to_all(out, &watchers, line);
        if self.closed.len() > closed {
            watchers.retain(|conn| self.is_open(*conn));
        }
        self.watchers = watchers;
    }

    /// Pushes an unsolicited line, given in chunks, to clients. Closes a client instead if its
    /// queue would exceed `Limits::watch`.
    fn push_to_all(&mut self, out: &mut Outputs, receivers: &[Conn], line: &[&[u8]]) {
        let length: usize = line.iter().map(|chunk| chunk.len()).sum();
        // Allow one line that alone exceeds the limit, so that it cannot close a client that keeps
        // up.
        let max_queued = self
            .limits
            .watch
            .checked_sub(length)
            .unwrap_or(self.limits.watch);
        let shares = receivers.len() > FEW_CLIENTS;
        // The line in the feed, plain and as a frame.
        let mut spans = [None; 2];
        let prompt = self.prompt_receivers();
        for (index, &conn) in receivers.iter().enumerate() {
            if index >= prompt {
                self.defer_output(out, conn);
            }
            let Some(client) = self.get(conn) else {
                continue;
            };
            let is_framed = client.framed == Some(true);
            if client.queued_owned > max_queued {
                self.end(out, conn, CloseReason::FellBehind, false);
            } else if shares {
                let span = &mut spans[usize::from(is_framed)];
                let span = *span.get_or_insert_with(|| self.append_to_feed(line, is_framed));
                self.queue_published(out, conn, span);
            } else if is_framed {
                self.queue_frame(out, conn, &line.concat());
            } else {
                for chunk in line {
                    self.queue(out, conn, chunk);
                }
            }
        }
        for span in spans.into_iter().flatten() {
            self.budget.output -= Item::Published(span).release(&mut self.feed);
        }
    }

    /// Stores a line in the feed, the buffer that all subscribers share. The budget counts the span
    /// as an item until it is released.
    fn append_to_feed(&mut self, line: &[&[u8]], as_frame: bool) -> Span {
        let span = if as_frame {
            let line = line.concat();
            let text = line.strip_suffix(b"\n").unwrap_or(&line);
            self.feed
                .append(&[format!("{}-", text.len()).as_bytes(), text], true)
        } else {
            self.feed.append(line, false)
        };
        self.budget.output += OVERHEAD + span.to - span.from;
        span
    }

    pub(crate) fn pending<'a>(
        &'a self,
        conn: Conn,
        skip: usize,
        shared: impl FnOnce(u64, u64) -> &'a [u8],
    ) -> &'a [u8] {
        self.at(conn.slot())
            .filter(|client| !client.is_deferred)
            .map_or(&[], |client| client.pending(&self.feed, skip, shared))
    }

    pub(crate) fn handle_sent(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let client = self.clients.get_mut(conn.slot()).and_then(Option::as_mut);
        let client = client
            .filter(|client| client.conn == conn)
            .ok_or(ApiMisuse::Stale)?;
        if count as u64 > client.queued_bytes() {
            return Err(ApiMisuse::TooMuch);
        }
        if count == 0 {
            return Ok(());
        }
        self.budget.output -= client.mark_sent(&mut self.feed, count as u64);
        self.queued_bytes -= count as u64;
        client.last_active = out.now;
        if client.queued.is_empty() {
            client.sending = false;
            client.is_rationed = false;
            client.queued.shrink_to(IDLE_CAPACITY);
        }
        if client.queue_cost() == 0 {
            if let Some(reason) = client.dismissed {
                self.end(out, conn, reason, false);
            } else if client.finished && !client.awaits_reply && client.unprocessed.is_empty() {
                self.end(out, conn, CloseReason::Finished, false);
            }
        }
        self.wake(conn);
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
            Clients::new(&config.limits, 100, 0, false),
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
            Item::Published(_) | Item::Shared { .. } => 0,
        };
        let allocated: usize = client.queued.iter().map(capacity).sum();
        assert!(
            allocated <= 4 * CHUNK_SIZE,
            "{allocated} bytes are allocated for 6000"
        );
    }
}
