//! A small durable protocol for tests: a counter that acknowledges additions once they are stored,
//! with bugs that can be injected.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Event, Halt, Incoming, Instant, Level,
    ListenerId, Machine, Refused, Timeout, Volume, VolumeId, VolumeKind,
};
use core::fmt;

/// The log of additions.
pub const ADDS: VolumeId = VolumeId(0);
/// The snapshot of their sum.
pub const TOTAL: VolumeId = VolumeId(1);

/// The size of a record in bytes.
pub(crate) const RECORD: usize = 64;
const VOLUMES: &[Volume] = &[
    Volume {
        name: "adds",
        kind: VolumeKind::Log,
    },
    Volume {
        name: "total",
        kind: VolumeKind::Snapshot,
    },
];
/// The longest line in bytes.
const LINE: usize = 64;
/// At this many unsaved records reading pauses, until half of them are stored.
const HIGH_WATER_MARK: usize = 100_000;
/// How long a shutdown may take.
const GRACE: Duration = Duration::from_millis(1_000);

/// The configuration of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CounterConfig {
    /// The number of additions after which the counter stores a snapshot and discards the records
    /// it covers; 0 for never.
    pub snapshot_every: u64,
    /// Whether the counter keeps the id of each addition, for checkers.
    pub keep_ids: bool,
    /// The injected bug.
    pub flaw: Flaw,
}

impl Default for CounterConfig {
    fn default() -> Self {
        Self {
            snapshot_every: 0,
            keep_ids: true,
            flaw: Flaw::None,
        }
    }
}

/// A bug that can be injected into the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flaw {
    /// No bug is injected.
    None,
    /// The counter acknowledges an addition before it is durable.
    AcknowledgesEarly,
    /// After a recovery the counter numbers its records too high.
    Renumbers,
    /// The counter also discards the first records that its snapshot does not cover.
    DiscardsTooMuch,
    /// The counter forgets which records its snapshot covers, and adds recovered ones again.
    AddsTwice,
}

/// A client's addition: a unique id, and the amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Add {
    id: u64,
    amount: u64,
}

impl Add {
    fn encode(self) -> [u8; RECORD] {
        let mut record = [0; RECORD];
        record[..8].copy_from_slice(&self.id.to_le_bytes());
        record[8..16].copy_from_slice(&self.amount.to_le_bytes());
        record
    }
}

fn word(bytes: &[u8], at: usize) -> u64 {
    let word = bytes.get(at * 8..).and_then(<[u8]>::first_chunk);
    u64::from_le_bytes(word.copied().unwrap_or_default())
}

/// The sum of all stored additions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sum {
    /// The number of the first record that is not included.
    pub next: u64,
    /// The sum.
    pub total: u64,
    /// The number of additions.
    pub count: u64,
    /// Their ids in order, if they are kept.
    pub ids: Vec<u64>,
}

impl Sum {
    fn add(&mut self, add: Add, keep_ids: bool) {
        self.next += 1;
        self.total = self.total.wrapping_add(add.amount);
        self.count += 1;
        if keep_ids {
            self.ids.push(add.id);
        }
    }

    fn encode(&self) -> Vec<u8> {
        let head = [self.next, self.total, self.count];
        let words = head.iter().chain(&self.ids);
        words.flat_map(|word| word.to_le_bytes()).collect()
    }

    fn decode(bytes: &[u8]) -> Self {
        Self {
            next: word(bytes, 0),
            total: word(bytes, 1),
            count: word(bytes, 2),
            ids: (3..bytes.len() / 8).map(|at| word(bytes, at)).collect(),
        }
    }
}

/// An event of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CounterEvent {
    /// The counter started with this many recovered additions.
    Recovered(u64),
    /// This many more additions were stored.
    Stored(usize),
    /// A snapshot was stored.
    Snapshot,
}

impl fmt::Display for CounterEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovered(count) => write!(f, "found {count} additions"),
            Self::Stored(count) => write!(f, "stored {count} additions"),
            Self::Snapshot => f.write_str("stored a snapshot"),
        }
    }
}

impl Event for CounterEvent {
    fn level(&self) -> Level {
        Level::Debug
    }
}

/// The counter. A client sends `add ID AMOUNT` and receives `added ID` once that is stored. `get`
/// returns `total SUM of COUNT`, and `ids` the ids, of all stored additions. Any other line closes
/// the connection.
#[derive(Clone, Debug, Hash)]
pub struct Counter {
    config: CounterConfig,
    sum: Sum,
    /// The unsaved records, and the clients that wait for them. The first one has the number
    /// `sum.next`.
    records: VecDeque<[u8; RECORD]>,
    waiting: VecDeque<(Conn, Add)>,
    /// An unsaved snapshot, and how many records it covers.
    snapshot: Option<(Vec<u8>, u64)>,
    /// The number of the first record after the last snapshot.
    covered: u64,
    slots: Vec<Slot>,
    actions: VecDeque<Action<CounterEvent>>,
    stopping: Option<Instant>,
    halted: bool,
}

#[derive(Clone, Debug, Default, Hash)]
struct Slot {
    generation: u32,
    open: bool,
    /// Whether the client has finished sending.
    finished: bool,
    paused: bool,
    line: Vec<u8>,
    queued: Vec<u8>,
    sent: usize,
    /// The number of its additions that are not stored yet.
    unstored: usize,
}

impl Counter {
    /// Creates a counter.
    #[must_use]
    pub fn new(config: CounterConfig) -> Self {
        Self {
            config,
            sum: Sum::default(),
            records: VecDeque::new(),
            waiting: VecDeque::new(),
            snapshot: None,
            covered: 0,
            slots: Vec::new(),
            actions: VecDeque::new(),
            stopping: None,
            halted: false,
        }
    }

    /// Returns the sum of all stored additions.
    #[must_use]
    pub const fn sum(&self) -> &Sum {
        &self.sum
    }

    fn slot(&mut self, conn: Conn) -> Result<&mut Slot, ApiMisuse> {
        let slot = self.slots.get_mut(conn.slot()).ok_or(ApiMisuse::Stale)?;
        if slot.open && slot.generation == conn.generation() {
            Ok(slot)
        } else {
            Err(ApiMisuse::Stale)
        }
    }

    fn reply(&mut self, conn: Conn, text: &[u8]) {
        let Ok(slot) = self.slot(conn) else {
            return;
        };
        let idle = slot.sent == slot.queued.len();
        if idle {
            slot.queued.clear();
            slot.sent = 0;
        }
        slot.queued.extend_from_slice(text);
        if idle {
            self.actions.push_back(Action::Send(conn));
        }
    }

    fn release(&mut self, conn: Conn) {
        if let Ok(slot) = self.slot(conn) {
            *slot = Slot {
                generation: conn.generation() + 1,
                ..Slot::default()
            };
        }
    }

    fn close(&mut self, conn: Conn) {
        self.actions.push_back(Action::Close(conn));
        self.release(conn);
    }

    fn close_if_done(&mut self, conn: Conn) {
        if let Ok(slot) = self.slot(conn)
            && slot.finished
            && slot.unstored == 0
            && slot.sent == slot.queued.len()
        {
            self.close(conn);
        }
    }

    /// Handles a line; returns `false` if it is invalid.
    fn handle_line(&mut self, conn: Conn, line: &[u8]) -> bool {
        let Ok(line) = core::str::from_utf8(line) else {
            return false;
        };
        let mut words = line.split(' ');
        let number = |word: Option<&str>| word.and_then(|word| word.parse().ok());
        match words.next() {
            Some("get") => {
                let total = self.sum.total;
                let count = self.sum.count;
                let text = format!("total {total} of {count}\n");
                self.reply(conn, text.as_bytes());
                true
            }
            Some("ids") => {
                let mut text = Vec::from(*b"ids");
                for id in &self.sum.ids {
                    text.extend_from_slice(format!(" {id}").as_bytes());
                }
                text.push(b'\n');
                self.reply(conn, &text);
                true
            }
            Some("add") => {
                let (Some(id), Some(amount)) = (number(words.next()), number(words.next())) else {
                    return false;
                };
                self.add(conn, Add { id, amount });
                true
            }
            Some(_) | None => false,
        }
    }

    fn add(&mut self, conn: Conn, add: Add) {
        if self.records.is_empty() {
            self.actions.push_back(Action::Store(ADDS));
        }
        self.records.push_back(add.encode());
        self.waiting.push_back((conn, add));
        if let Ok(slot) = self.slot(conn) {
            slot.unstored += 1;
        }
        if self.config.flaw == Flaw::AcknowledgesEarly {
            self.acknowledge(conn, add);
        }
    }

    fn acknowledge(&mut self, conn: Conn, add: Add) {
        let text = format!("added {}\n", add.id);
        self.reply(conn, text.as_bytes());
    }

    fn pause(&mut self, conn: Conn) {
        let high = self.records.len() >= HIGH_WATER_MARK;
        if let Ok(slot) = self.slot(conn)
            && high
            && !slot.paused
        {
            slot.paused = true;
            self.actions.push_back(Action::Pause(conn));
        }
    }

    fn resume(&mut self) {
        if self.records.len() > HIGH_WATER_MARK / 2 {
            return;
        }
        for (at, slot) in (0..).zip(&mut self.slots) {
            if slot.open && core::mem::take(&mut slot.paused) {
                let conn = Conn::new(at, slot.generation);
                self.actions.push_back(Action::Resume(conn));
            }
        }
    }

    fn take_snapshot(&mut self) {
        let due = self.config.snapshot_every > 0
            && self.sum.next >= self.covered + self.config.snapshot_every;
        if !due || self.snapshot.is_some() {
            return;
        }
        self.snapshot = Some((self.sum.encode(), self.sum.next));
        self.actions.push_back(Action::Store(TOTAL));
    }

    fn discard(&mut self, covered: u64) {
        if let Some(through) = covered.checked_sub(1) {
            self.actions.push_back(Action::Discard {
                volume: ADDS,
                through,
            });
        }
    }

    fn end_if_done(&mut self, now: Instant) {
        let Some(until) = self.stopping.filter(|_| !self.halted) else {
            return;
        };
        let has_output = |slot: &Slot| slot.sent < slot.queued.len();
        let all = self.records.is_empty()
            && self.snapshot.is_none()
            && !self.slots.iter().any(has_output);
        let halt = if all {
            Halt::Done
        } else if now >= until {
            Halt::Unfinished
        } else {
            return;
        };
        self.halted = true;
        self.actions.push_back(Action::Halt(halt));
    }
}

impl Machine for Counter {
    type Event = CounterEvent;

    fn volumes(&self) -> &'static [Volume] {
        VOLUMES
    }

    fn handle_recovered(&mut self, _: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        if volume == TOTAL {
            // The log was recovered first; drop the records that the snapshot covers.
            let log = core::mem::take(&mut self.records);
            let first = self.sum.next - log.len() as u64;
            self.sum = Sum::decode(record);
            self.covered = self.sum.next;
            for (number, record) in (first..).zip(log) {
                let twice = self.config.flaw == Flaw::AddsTwice;
                if number >= self.sum.next || twice {
                    self.sum.add(decode_add(&record), self.config.keep_ids);
                }
            }
            return;
        }
        if self.records.is_empty() {
            self.sum.next = number + u64::from(self.config.flaw == Flaw::Renumbers);
        }
        let mut kept = [0; RECORD];
        let length = record.len().min(RECORD);
        kept[..length].copy_from_slice(&record[..length]);
        self.records.push_back(kept);
        self.sum.next += 1;
    }

    fn handle_recovery_done(&mut self, _: Instant, volume: VolumeId, next: u64) {
        if volume == ADDS {
            self.sum.next = next.max(self.sum.next);
            return;
        }
        // Without a snapshot, the log is complete.
        let next = self.sum.next;
        for record in core::mem::take(&mut self.records) {
            self.sum.add(decode_add(&record), self.config.keep_ids);
        }
        self.sum.next = next;
        self.actions
            .push_back(Action::Event(CounterEvent::Recovered(self.sum.count)));
    }

    fn handle_start(&mut self, _: Instant) {}

    fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> {
        let free = self.slots.iter().position(|slot| !slot.open);
        let at = free.unwrap_or(self.slots.len());
        if free.is_none() {
            self.slots.push(Slot::default());
        }
        let slot = &mut self.slots[at];
        slot.open = true;
        Ok(Conn::new(
            at.try_into().unwrap_or(u32::MAX),
            slot.generation,
        ))
    }

    fn handle_accept_failed(&mut self, _: Instant, listener: ListenerId) {
        // A counter never has so many connections that the pause matters.
        self.actions.push_back(Action::PauseAccept(listener));
        self.actions.push_back(Action::ResumeAccept(listener));
    }

    fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::WrongState)
    }

    fn handle_bytes(&mut self, _: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        let slot = self.slot(conn)?;
        if slot.finished {
            return Err(ApiMisuse::WrongState);
        }
        let mut line = core::mem::take(&mut slot.line);
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(chunk);
            let whole = line.strip_suffix(b"\n");
            if line.len() > LINE || whole.is_some_and(|whole| !self.handle_line(conn, whole)) {
                self.close(conn);
                return Ok(());
            }
            if line.ends_with(b"\n") {
                line.clear();
            }
        }
        if let Ok(slot) = self.slot(conn) {
            slot.line = line;
        }
        self.pause(conn);
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let slot = self.slot(conn)?;
        if count > slot.queued.len() - slot.sent {
            return Err(ApiMisuse::TooMuch);
        }
        slot.sent += count;
        self.close_if_done(conn);
        self.end_if_done(now);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        _: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let slot = self.slot(conn)?;
        match loss {
            Disconnect::Finished => {
                slot.finished = true;
                self.close_if_done(conn);
            }
            Disconnect::Broken => self.release(conn),
        }
        Ok(())
    }

    fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        match volume {
            ADDS if count <= self.records.len() => {
                for _ in 0..count {
                    self.records.pop_front();
                    let Some((conn, add)) = self.waiting.pop_front() else {
                        break;
                    };
                    self.sum.add(add, self.config.keep_ids);
                    if self.config.flaw != Flaw::AcknowledgesEarly {
                        self.acknowledge(conn, add);
                    }
                    if let Ok(slot) = self.slot(conn) {
                        slot.unstored -= 1;
                    }
                }
                self.actions
                    .push_back(Action::Event(CounterEvent::Stored(count)));
                self.resume();
                self.take_snapshot();
            }
            TOTAL if count <= usize::from(self.snapshot.is_some()) => {
                if let Some((_, covered)) = self.snapshot.take() {
                    self.covered = covered;
                    let more = u64::from(self.config.flaw == Flaw::DiscardsTooMuch)
                        * self.config.snapshot_every;
                    self.discard((covered + more).min(self.sum.next));
                    self.actions
                        .push_back(Action::Event(CounterEvent::Snapshot));
                }
                self.take_snapshot();
            }
            _ if count == 0 => {}
            _ => return Err(ApiMisuse::TooMuch),
        }
        self.end_if_done(now);
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.end_if_done(now);
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.stopping.get_or_insert(now + GRACE);
        self.end_if_done(now);
    }

    fn poll(&mut self) -> Option<Action<CounterEvent>> {
        self.actions.pop_front()
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        match self.slots.get(conn.slot()) {
            Some(slot) if slot.open && slot.generation == conn.generation() => {
                slot.queued.get(slot.sent + skip..).unwrap_or_default()
            }
            Some(_) | None => &[],
        }
    }

    fn unsaved(&self, volume: VolumeId, skip: usize) -> Option<&[u8]> {
        match volume {
            ADDS => self.records.get(skip).map(<[u8; RECORD]>::as_slice),
            TOTAL if skip == 0 => self.snapshot.as_ref().map(|(bytes, _)| &**bytes),
            _ => None,
        }
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let due = |at, reason| Timeout {
            at,
            reason,
            suspects_at: None,
        };
        if !self.actions.is_empty() {
            return Some(due(Instant::ZERO, "undrained"));
        }
        let at = self.stopping.filter(|_| !self.halted)?;
        Some(due(at, "stop"))
    }
}

fn decode_add(record: &[u8]) -> Add {
    Add {
        id: word(record, 0),
        amount: word(record, 1),
    }
}
