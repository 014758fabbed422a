//! Pending commands of this server's clients. They are sent to the leader in order, with retries,
//! until they are applied here or time out.
//!
//! A server numbers its commands, and sends with each the number of the previous one that is still
//! pending. A command takes effect only if that predecessor has and no later command has. So
//! commands take effect at most once and in order, and replicas need to remember only one number
//! for each server. A restarted server first stores a higher epoch, whose first applied command
//! voids the remaining commands of earlier epochs.
//!
//! Commands are sent again when the leader changes, and after 300 ms, or up to 1.5 s if many wait;
//! then the pauses double. If the leader is out of reach, a peer forwards them.

use crate::journal;
use crate::message::Message;
use crate::reasons::Unanswered;
use crate::record::Record;
use crate::rules::Rules;
use crate::value::{Batch, Entries, Entry, push_next};
use crate::{Cx, MAX_VALUE_LEN, Paxos, first_id, injected_bugs};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use chatroom_consensus::Attempt;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_store::replica::state_machine::StateMachine;
use core::hash::{Hash, Hasher};
use core::ops::Range;

/// How long a command may wait for its decision before all pending ones are sent to the leader
/// again. The pause doubles until one of them is decided. The value is scaled up if the failure
/// detector's timeout is above its default.
pub(crate) const RETRY: Duration = Duration::from_millis(300);
/// The retry interval grows by [`RETRY`] for each multiple of this many bytes of pending commands.
/// Otherwise retransmissions would saturate a slow link.
const RETRY_SIZE: usize = 1 << 20;
/// The limit for the pending commands of a server's clients, in bytes. Beyond it, the server stops
/// reading from its clients until half of these commands are decided: to stop and resume for every
/// slot would cost thread switches.
pub(crate) const MAX_PENDING: usize = 4 << 20;
/// The overhead that is counted for each command, in bytes.
pub(crate) const OVERHEAD: usize = 128;
/// The command buffer is compacted only once completed commands occupy this many bytes.
const UNUSED_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    /// Increases with every restart, to tell this run's commands from those of earlier runs.
    pub(crate) epoch: u64,
    /// The number of the log record that holds `epoch`, until that record is durable. No command is
    /// sent before then, or a restart could reuse the epoch.
    pub(crate) storing: Option<u64>,
    /// The number of the last command.
    last: u64,
    /// The number of the last command that was sent to the current leader.
    last_sent: u64,
    /// The pending commands, in ascending order of their sequence numbers.
    pending: VecDeque<Pending>,
    /// The encoded payloads of the pending commands.
    commands: Commands,
    /// The size of the pending commands, in bytes.
    size: usize,
    /// The sequence number of each client's last pending command. The client at the back of
    /// `pending` is left out, so that a burst from one client needs no map updates.
    latest: BTreeMap<Conn, u64>,
    /// When all pending commands were last sent.
    last_resend: Attempt,
    /// Whether `size` has reached [`MAX_PENDING`] and not yet dropped to half of it.
    full: bool,
}

#[derive(Clone, Debug)]
struct Pending {
    number: u64,
    client: Conn,
    /// The offset of the command's payload in [`Requests::commands`].
    at: u64,
    length: usize,
    since: Instant,
}

/// One buffer for all pending commands, already in the batch encoding, so that building a batch is
/// a single copy. An allocation for each command would cost a busy server more than executing it.
#[derive(Clone, Debug, Default)]
struct Commands {
    bytes: Vec<u8>,
    /// The offset of the first byte that is kept. Offsets count from the last time that no command
    /// was pending.
    first: u64,
}

impl Commands {
    /// Appends a command and returns its offset.
    fn push(&mut self, command: &[u8]) -> u64 {
        push_next(&mut self.bytes, command);
        self.first + (self.bytes.len() - command.len()) as u64
    }

    fn get(&self, range: Range<u64>) -> &[u8] {
        let [begin, end] = [range.start, range.end].map(|at| (at - self.first) as usize);
        &self.bytes[begin..end]
    }

    /// Frees the bytes before `offset`, or all bytes for `None`. Compaction moves the remaining
    /// bytes, so it waits until at least half of the buffer is unused.
    fn forget_below(&mut self, offset: Option<u64>) {
        let Some(offset) = offset else {
            self.bytes.clear();
            self.bytes.shrink_to(UNUSED_MAX);
            self.first = 0;
            return;
        };
        let unused = (offset - self.first) as usize;
        if unused >= UNUSED_MAX.max(self.bytes.len() / 2) {
            self.bytes.drain(..unused);
            self.first = offset;
        }
    }
}

impl Pending {
    const fn end(&self) -> u64 {
        self.at + self.length as u64
    }
}

/// Ignores completed commands and buffer offsets, so that the model checker recognises equivalent
/// states.
impl Hash for Requests {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.epoch, self.storing, self.last, self.last_sent).hash(state);
        (self.last_resend, self.full, self.pending.len()).hash(state);
        for pending in &self.pending {
            let command = self.commands.get(pending.at..pending.end());
            (pending.number, pending.client, pending.since, command).hash(state);
        }
    }
}

impl Requests {
    /// Returns the number of a client's last pending command.
    pub(crate) fn last_of(&self, client: Conn) -> Option<u64> {
        match self.pending.back() {
            Some(last) if last.client == client => Some(last.number),
            _ => self.latest.get(&client).copied(),
        }
    }

    /// Returns whether any command up to `number` is pending.
    pub(crate) fn waits_for(&self, number: u64) -> bool {
        self.pending
            .front()
            .is_some_and(|pending| pending.number <= number)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) const fn are_full(&self) -> bool {
        self.size >= MAX_PENDING || self.full && self.size > MAX_PENDING / 2
    }

    /// Must be called after every change of the pending commands.
    pub(crate) const fn update_full(&mut self) {
        self.full = self.are_full();
    }

    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    fn position(&self, number: u64) -> Result<usize, usize> {
        self.pending
            .binary_search_by_key(&number, |pending| pending.number)
    }

    /// Adds a command of a client.
    fn push(&mut self, client: Conn, command: &[u8], since: Instant) {
        if let Some(last) = self.pending.back()
            && last.client != client
        {
            self.latest.insert(last.client, last.number);
            self.latest.remove(&client);
        }
        self.last += 1;
        self.size += command.len() + OVERHEAD;
        self.pending.push_back(Pending {
            number: self.last,
            client,
            at: self.commands.push(command),
            length: command.len(),
            since,
        });
    }

    /// Removes a command. Returns the client that sent it, if it was still pending.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Conn> {
        let Pending { client, length, .. } = if self.pending.front()?.number == number {
            self.pending.pop_front()?
        } else {
            self.pending.remove(self.position(number).ok()?)?
        };
        self.size -= length + OVERHEAD;
        self.last_resend.reset();
        self.commands
            .forget_below(self.pending.front().map(|pending| pending.at));
        let last = self.pending.back().map(|pending| pending.client);
        if last != Some(client) && self.latest.get(&client) == Some(&number) {
            self.latest.remove(&client);
        }
        Some(client)
    }

    /// Returns the next commands to send to the leader, at most `max_len` bytes or a single one;
    /// empty if there are none. Each directly follows the one before it.
    fn next_entries(&mut self, server: u32, max_len: usize) -> Batch {
        if self.last_sent == self.last {
            return Batch::default();
        }
        let index = match self.position(self.last_sent + 1) {
            Ok(index) | Err(index) => index,
        };
        let before = index.checked_sub(1).and_then(|at| self.pending.get(at));
        let mut pending = self.pending.range(index..);
        let Some(next) = pending.next() else {
            self.last_sent = self.last;
            return Batch::default();
        };
        let first = Entry {
            server,
            epoch: self.epoch,
            number: next.number,
            after: before.map_or(0, |before| before.number),
            command: self.commands.get(next.at..next.end()),
        };
        let mut entries = Batch::with_capacity(self.size.min(max_len));
        entries.push(&first);
        // The others are encoded already, so they are copied together.
        let from = next.end();
        let mut to = next.end();
        let mut last = first;
        for next in pending {
            let length = entries.bytes().len() + (to - from) as usize;
            let fits = length + Entry::<str>::OVERHEAD + next.length <= max_len;
            if !fits || next.number != last.number + 1 {
                break;
            }
            to = next.end();
            last.number = next.number;
        }
        entries.extend(self.commands.get(from..to), &last);
        self.last_sent = last.number;
        entries
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Begins an epoch above all earlier ones, even if `incarnation` is lower: that number of this
    /// run comes from a clock, which may have gone backwards. The first epoch on an empty disk is
    /// also the disk's identity.
    pub(crate) fn begin_epoch(&mut self, cx: &mut Cx<'_>) {
        self.requests.epoch = self.incarnation.max(self.requests.epoch.saturating_add(1));
        if self.disk == 0 {
            self.disk = self.requests.epoch;
            journal::store(cx, &Record::Disk(self.disk));
        }
        let record = Record::Epoch(self.requests.epoch);
        self.requests.storing = Some(journal::store(cx, &record));
    }

    /// Called once the epoch is durable, and with it the disk's identity.
    #[cold]
    pub(crate) fn epoch_stored(&mut self, cx: &mut Cx<'_>) {
        if self.consensus.group().disk_of(self.id) != self.disk {
            self.consensus.set_disk_id(self.disk);
        }
        self.resend_all(cx);
    }

    pub(crate) fn handle_command(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        command: &[u8],
        since: Instant,
    ) {
        self.inject_early_ack(cx, client, command);
        self.requests.push(client, command, since);
        let number = self.requests.last;
        self.reads
            .carried
            .note_command(&self.requests, number, command.len());
        self.carry_reads(cx, client, number);
    }

    /// Returns the leader, or a peer that knows it, and how many times a request sent there may be
    /// forwarded.
    pub(crate) fn route_to_leader(&self) -> Option<(u32, u8)> {
        if self.consensus.leads().is_some() {
            return Some((self.id, 0));
        }
        let group = self.consensus.group();
        let relay = || group.up().find(|(_, peer)| peer.status.knows_leader);
        let to = group.leader().or_else(|| relay().map(|(id, _)| id));
        to.map(|to| (to, 1))
    }

    /// Sends the leader the commands that it has not been sent yet. They wait while there is no
    /// route to a leader, or the epoch is not durable.
    pub(crate) fn send_new(&mut self, cx: &mut Cx<'_>) {
        if self.requests.last_sent == self.requests.last || self.must_lead_to_crash() {
            return;
        }
        let Some((to, hops)) = self.route_to_leader() else {
            return;
        };
        while self.requests.storing.is_none()
            && let batch = self.requests.next_entries(self.id, MAX_VALUE_LEN)
            && !batch.bytes().is_empty()
        {
            if to == self.id {
                self.queue_entries(batch.bytes(), batch.last_number());
            } else {
                let entries = batch.bytes();
                self.send(cx, to, &Message::Request(hops, entries));
            }
        }
    }

    /// On the leader, queues encoded commands for proposal. `end` is the last sequence number, if
    /// the commands are known to be consecutive.
    fn queue_entries(&mut self, entries: &[u8], end: Option<u64>) {
        injected_bugs::inject_double_apply(&self.rules, &mut self.proposals.streams, || {
            Entries::of(entries).next()
        });
        let reserved = if self.state.awaits_first_id() || self.state.has_old_rules() {
            first_id::MAX_LEN
        } else {
            0
        };
        self.proposals.push(entries, end, MAX_VALUE_LEN - reserved);
    }

    /// Proposes a server's commands, or forwards them to the leader.
    pub(crate) fn handle_request(&mut self, cx: &mut Cx<'_>, peer: u32, hops: u8, entries: &[u8]) {
        match self.consensus.group().leader() {
            _ if self.consensus.leads().is_some() => self.queue_entries(entries, None),
            Some(leader) if leader != peer && hops > 0 => {
                self.send(cx, leader, &Message::Request(0, entries));
            }
            // Drop the commands; the server that sent them will retry.
            Some(_) | None => {}
        }
    }

    /// Sends all pending commands again. The leader may have changed.
    #[cold]
    pub(crate) fn resend_all(&mut self, cx: &mut Cx<'_>) {
        if self.injected_bug_skips_retries() {
            return;
        }
        self.requests.last_resend = Attempt::first(cx.now());
        self.requests.last_sent = 0;
        self.reads.requests.attempt = Attempt::first(cx.now());
        self.resend_read_request(cx);
    }

    /// Fails the commands that have timed out, and resends the others if they are overdue.
    pub(crate) fn tick_requests(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        let latest = self.state.streams.epoch(self.id);
        if latest > self.requests.epoch && self.requests.storing.is_none() {
            // The server lost its disk and its clock went backwards, so its commands would be
            // ignored as old.
            self.requests.epoch = latest;
            self.begin_epoch(cx);
        }
        // A command that was held back may be older than those before it.
        let late: Vec<_> = S::COMMAND_TIMEOUT.map_or_else(Vec::new, |timeout| {
            let timeout = self.client_timeout(timeout);
            let pending = self.requests.pending.iter();
            let late = pending.filter(|pending| now.since(pending.since) >= timeout);
            late.map(|pending| (pending.number, timeout)).collect()
        });
        for (number, timeout) in late {
            self.reads.carried.fail(cx, number);
            if let Some(client) = self.requests.remove(number) {
                let reason = format!(
                    "{} {timeout}, but may be decided later: read the state before you send it again",
                    Unanswered::Undecided.text()
                );
                cx.refuse_with(client, ErrorCode::Uncertain, &reason);
            }
        }
        let first = self.requests.pending.front();
        let retry = self.times.patience(RETRY);
        let late = first.is_some_and(|first| now.since(first.since) >= retry);
        let pause = retry.times(1 + (self.requests.size / RETRY_SIZE) as u64);
        let mut sent = self.requests.last_resend;
        if late && sent.is_late(now, pause) && self.route_to_leader().is_some() {
            self.resend_all(cx);
            sent.repeat(now);
            self.requests.last_resend = sent;
        }
    }

    /// Completes the pending commands that a peer's snapshot already includes. Their results are
    /// unknown, so their clients get an `Uncertain` error.
    pub(crate) fn complete_skipped(&mut self, cx: &mut Cx<'_>) {
        let last = self.state.streams.last(self.id, self.requests.epoch);
        while let Some(number) = self.requests.pending.front().map(|pending| pending.number)
            && number <= last
        {
            self.reads.carried.fail(cx, number);
            if let Some(client) = self.requests.remove(number) {
                cx.refuse_with(client, ErrorCode::Uncertain, Unanswered::Missed.text());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn batches_are_encoded_like_single_entries() {
        let mut requests = Requests::default();
        let texts: Vec<_> = (1..200).map(|length| b"\xff=".repeat(length)).collect();
        for text in &texts {
            requests.push(Conn::new(0, 0), text, Instant::ZERO);
        }
        let mut all = texts.iter().zip(1..).peekable();
        let max_len = 1_000;
        while let batch = requests.next_entries(7, max_len)
            && !batch.bytes().is_empty()
        {
            let mut expected = Batch::default();
            while let Some((command, number)) = all.peek() {
                let entry = Entry {
                    server: 7,
                    epoch: 0,
                    number: *number,
                    after: number - 1,
                    command: command.as_slice(),
                };
                if !expected.has_room(&entry, max_len) {
                    break;
                }
                expected.push(&entry);
                all.next();
            }
            assert_eq!(batch.bytes(), expected.bytes());
            assert_eq!(batch.last_number(), expected.last_number());
        }
        assert_eq!(all.next(), None);
    }

    #[test]
    fn equal_states_have_equal_hashes() {
        let hash = |removed_early| {
            let mut requests = Requests::default();
            let client = Conn::new(0, 0);
            requests.push(client, b"first", Instant::ZERO);
            if removed_early {
                requests.remove(1);
            }
            requests.push(client, b"second", Instant::ZERO);
            requests.remove(1);
            let mut hasher = std::hash::DefaultHasher::new();
            requests.hash(&mut hasher);
            hasher.finish()
        };
        assert_eq!(hash(true), hash(false));
    }

    #[test]
    fn last_pending_command_of_each_client_is_known() {
        let mut requests = Requests::default();
        let [a, b] = [0, 1].map(|slot| Conn::new(slot, 0));
        for client in [a, b, b, a, b] {
            requests.push(client, b"x", Instant::ZERO);
        }
        let last = |requests: &Requests| (requests.last_of(a), requests.last_of(b));
        assert_eq!(last(&requests), (Some(4), Some(5)));
        for number in 1..=4 {
            assert_eq!(last(&requests), (Some(4), Some(5)));
            requests.remove(number);
        }
        assert_eq!(last(&requests), (None, Some(5)));
        requests.push(a, b"x", Instant::ZERO);
        assert_eq!(last(&requests), (Some(6), Some(5)));
        requests.remove(5);
        requests.remove(6);
        assert_eq!(last(&requests), (None, None));
        assert!(requests.latest.is_empty());
    }

    #[test]
    fn texts_of_pending_commands_are_kept_in_bounded_memory() {
        let mut requests = Requests::default();
        let client = Conn::new(0, 0);
        let text = |number: u64| number.to_string().repeat(200);
        for number in 1..=5_000 {
            requests.push(client, text(number).as_bytes(), Instant::ZERO);
            // Ten commands are always pending.
            if let Some(applied @ 1..) = number.checked_sub(10) {
                assert_eq!(requests.remove(applied), Some(client));
                assert_eq!(requests.remove(applied), None, "it is gone");
            }
            let sent = requests.next_entries(0, 1 << 20);
            assert!(sent.bytes().ends_with(text(number).as_bytes()), "{number}");
        }
        assert!(requests.commands.bytes.len() < 2 * UNUSED_MAX);
        requests.last_sent = 0;
        let again = requests.next_entries(0, 1 << 20);
        let value = crate::Value::batch(&again);
        let again = value.entries().map(|entry| entry.command.to_string());
        assert!(again.eq((4_991..=5_000).map(text)));
        for number in 4_991..=5_000 {
            assert_eq!(requests.remove(number), Some(client));
        }
        assert_eq!((requests.size, requests.commands.first), (0, 0));
        assert_eq!(requests.last_of(client), None);
    }
}
