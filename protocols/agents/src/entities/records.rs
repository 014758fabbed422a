//! The storage of entities: records of several kinds in one ordered tree.
//!
//! The tree is that of the key-value store. It packs small records and is copied on write, so a
//! snapshot can be written in steps while calls go on. A record may have a *deadline*, a log time
//! in microseconds at which its owner wants to act on it.

use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_entity_protocol::read::Direction;
use chatroom_store::{Pair, Pairs};
use core::hash::{Hash, Hasher};
use core::ops::{Range, RangeInclusive};

/// The stored deadline of a record that never expires.
pub(super) const NO_DEADLINE: u64 = 0;

/// The bytes that a record counts towards the quota, in addition to its key and value.
pub(super) const OVERHEAD: usize = 16;
const BACKWARD_RUN: usize = 8;

/// The kinds of records. A record's key is its kind's byte, an owner, a zero byte and a suffix. The
/// owner is an entity's key, unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    State = b's',
    /// A call in a mailbox, by its number.
    Call = b'm',
    /// The attempts at the oldest call of a mailbox. The deadline ends a backoff.
    Head = b'h',
    /// Marks a mailbox whose oldest call has had a failed attempt or, by its number, a background
    /// task whose last attempt was postponed. It also marks a schedule that can't be planned; see
    /// `dates.rs`.
    Stuck = b'k',
    /// The key of a call that may run, by its ticket. It has no owner.
    Ready = b'q',
    /// A timer, by its name. It has a deadline until it fires.
    Timer = b't',
    /// The key of a timer's record, by its date and its number. It has no owner.
    Date = b'D',
    /// The key of a schedule's record, by the date on which it was planned, or the highest date if
    /// it is not, and its number. It has no owner.
    Plan = b'P',
    /// A send or a background task that the entity has begun, by its number; see
    /// `pending_requests.rs`.
    PendingRequest = b'O',
    /// The number of a pending request, or of the call of its callback, by the pending request's name.
    Name = b'A',
    /// How many cancelled background tasks have yet to call back, by the name that they have had.
    Stopping = b'Z',
    /// The number up to which an entity's pending requests are older than its deletion.
    Orphans = b'W',
    /// A background task of a function, the owner, by its number. The deadline ends a pause.
    BackgroundTask = b'J',
    /// The number of such a background task, by its id.
    BackgroundTaskId = b'K',
    /// The number of such a background task that waits for a slot, by its place. Empty if the two
    /// are equal.
    Queued = b'Q',
    /// The slot of such a background task, by its ticket. The deadline ends its lease.
    Slot = b'S',
    /// The function of a slot that nobody holds, by its ticket. It has no owner.
    Offer = b'F',
    /// A caller who waits for a later reply, by the id of the call.
    Deferred = b'l',
    /// A deferred call that has no such caller, by its id. An error makes it a dead letter.
    Unheard = b'u',
    /// The oldest call that a client, the owner, may still repeat. It expires at its deadline.
    Client = b'c',
    /// The result of a call, by its client, the owner, and the client's number for it.
    Result = b'r',
    /// The result of a call with an idempotency key. It has no owner; see `idempotency.rs`.
    Idempotent = b'i',
    /// A callback or a pending request that waits for its reply, by its route, the owner, and its
    /// number.
    Awaited = b'y',
    /// The number up to which the callbacks of a removed route, the owner, have been failed. Or, by
    /// its number, a callback of an erased entity.
    Abandoned = b'z',
    /// A dead letter, by its number.
    Dead = b'x',
    /// The key of a dead letter, by its number. It has no owner.
    DeadKey = b'j',
    /// A [`Counter`] that is not 0. It has no owner.
    Counter = b'b',
    /// The extent of an entity's events. It has a deadline once the entity is deleted.
    Stream = b'f',
    /// An event, by its number.
    Event = b'e',
    /// The number of a deleted entity's last event, by the deadline at which the events up to it are
    /// removed. It exists only if the key has published again.
    Erasure = b'g',
    /// A request that waits for the next event, by its server. It expires at its deadline.
    Poll = b'p',
    /// The generation and the size of a map, by its name.
    Map = b'M',
    /// An item of a map, by the map's generation and the item's key. It has no owner.
    Item = b'I',
    /// The maps that an import has sent so far; see `import.rs`. It expires at its deadline.
    Staged = b'T',
    /// The definition of an index, by its field. It has no owner.
    Index = b'N',
    /// An entry of an index. It has no owner; see `indexes.rs`.
    Entry = b'X',
    /// The prefix of records that are to be removed. It has no owner.
    Garbage = b'G',
    /// Has the deadline of the next step of the bucket's chores. It has no owner.
    Chore = b'C',
    /// The index of deadlines. It has no owner; the suffix is a deadline and its record's key.
    Deadline = b'd',
}

/// A total that would take too long to compute from the records.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Counter {
    /// The size of the dead letters in bytes.
    DeadBytes = b'd',
    /// How many dead letters were ever evicted.
    Evicted = b'e',
    /// The bytes of clients' calls and results that were stored while the shard was full.
    Reserve = b'r',
    /// How many requests to erase a key the bucket has had.
    Erasures = b'x',
}

impl Counter {
    const fn key(self) -> [u8; 3] {
        [Kind::Counter as u8, 0, self as u8]
    }
}

impl Kind {
    /// Returns the key without a suffix, which is also the prefix of all keys of `owner`.
    pub(super) fn key(self, owner: &str) -> Vec<u8> {
        self.with(owner, [])
    }

    pub(super) fn with(self, owner: &str, suffix: impl AsRef<[u8]>) -> Vec<u8> {
        let suffix = suffix.as_ref();
        let mut key = Vec::with_capacity(owner.len() + suffix.len() + 2);
        key.push(self as u8);
        key.extend_from_slice(owner.as_bytes());
        key.push(0);
        key.extend_from_slice(suffix);
        key
    }

    pub(super) fn numbered(self, owner: &str, number: u64) -> Vec<u8> {
        self.with(owner, number.to_be_bytes())
    }

    pub(super) fn is_kind_of(self, record: &[u8]) -> bool {
        record.first() == Some(&(self as u8))
    }
}

/// Returns the owner in a record's key.
pub(super) fn owner_of(record: &[u8]) -> &str {
    text(
        record[1..]
            .split(|byte| *byte == 0)
            .next()
            .unwrap_or_default(),
    )
}

/// Returns the suffix of a [numbered](Kind::numbered) key.
pub(super) fn number_of(record: &[u8]) -> u64 {
    u64::from_be_bytes(*record.last_chunk().expect("the key is numbered"))
}

/// Returns the suffix of a key whose suffix is a name.
pub(super) fn name_of(record: &[u8]) -> &str {
    text(&record[owner_of(record).len() + 2..])
}

pub(super) fn text(value: &[u8]) -> &str {
    str::from_utf8(value).expect("it was stored as text")
}

fn deadline_key(deadline: u64, record: &[u8]) -> Vec<u8> {
    let mut key = Kind::Deadline.numbered("", deadline);
    key.extend_from_slice(record);
    key
}

/// Returns whether a record's deadline ends a delay that the application has chosen.
fn is_delay(record: &[u8], deadline: u64) -> bool {
    let kinds = [Kind::Timer, Kind::PendingRequest, Kind::BackgroundTask];
    deadline != 0 && kinds.iter().any(|kind| kind.is_kind_of(record))
}

const fn size(pair: Pair<'_>) -> usize {
    pair.key.len() + pair.value.len() + OVERHEAD
}

#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    /// A pair's tag is its deadline, or 0.
    pairs: Pairs,
    used: usize,
    /// How many records have [a delay](is_delay).
    delays: usize,
}

// Stored checksums cover this hash, and it has never included the count of delays.
impl Hash for Records {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.pairs, self.used).hash(state);
    }
}

impl Records {
    pub(super) const fn has_delays(&self) -> bool {
        self.delays > 0
    }

    pub(super) const fn used(&self) -> usize {
        self.used
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.get(key).map(|pair| pair.value)
    }

    pub(super) fn deadline(&self, key: &[u8]) -> Option<u64> {
        Some(self.pairs.get(key)?.tag).filter(|deadline| *deadline != 0)
    }

    /// Decodes the record at `key`, if there is one.
    pub(super) fn read<'a, T>(
        &'a self,
        key: &[u8],
        decode: impl FnOnce(&mut &'a [u8]) -> Option<T>,
    ) -> Option<T> {
        Some(decode(&mut self.get(key)?).expect("the record was encoded here"))
    }

    /// Stores a record without a deadline.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        self.put_until(key, value, NO_DEADLINE);
    }

    pub(super) fn put_number(&mut self, key: &[u8], number: u64) {
        let mut value = Vec::new();
        value.number(number);
        self.put(key, &value);
    }

    /// Stores a record, and keeps its deadline.
    pub(super) fn replace(&mut self, key: &[u8], value: &[u8]) {
        self.put_until(key, value, self.deadline(key).unwrap_or(NO_DEADLINE));
    }

    pub(super) fn put_until(&mut self, key: &[u8], value: &[u8], deadline: u64) {
        let pair = Pair::new(key, value, deadline);
        let old = self.pairs.replace(pair, |old| (size(old), old.tag));
        let (freed, before) = old.unwrap_or((0, NO_DEADLINE));
        self.used = self.used + size(pair) - freed;
        self.move_deadline(key, before, deadline);
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some((freed, deadline)) = self.pairs.take(key, |old| (size(old), old.tag)) {
            self.used -= freed;
            self.move_deadline(key, deadline, 0);
        }
    }

    fn move_deadline(&mut self, key: &[u8], old: u64, new: u64) {
        self.delays += usize::from(is_delay(key, new));
        self.delays -= usize::from(is_delay(key, old));
        if old != new && old != 0 {
            self.remove(&deadline_key(old, key));
        }
        if old != new && new != 0 {
            self.put(&deadline_key(new, key), &[]);
        }
    }

    /// Returns the earliest deadline, and the key of its record.
    pub(super) fn next_deadline(&self) -> Option<(u64, &[u8])> {
        let prefix = [Kind::Deadline as u8, 0];
        let (deadline, key) = self.first(&prefix)?.key[prefix.len()..].split_first_chunk()?;
        Some((u64::from_be_bytes(*deadline), key))
    }

    /// Returns the records in order, from the key `start` on.
    pub(super) fn starting_at(&self, start: &[u8]) -> impl Iterator<Item = Pair<'_>> + use<'_> {
        self.pairs.skip(self.pairs.rank(start))
    }

    /// Returns the records whose keys have a prefix.
    pub(super) fn with_prefix(&self, prefix: Vec<u8>) -> impl Iterator<Item = Pair<'_>> + use<'_> {
        self.starting_at(&prefix)
            .take_while(move |pair| pair.key.starts_with(&prefix))
    }

    /// Returns how many records are below a key.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        self.pairs.rank(key)
    }

    /// Returns the records whose ranks are in a range.
    pub(super) fn ranked(
        &self,
        mut ranks: Range<usize>,
        direction: Direction,
    ) -> impl Iterator<Item = Pair<'_>> + use<'_> {
        let mut ascending = self.pairs.skip(ranks.start).take(ranks.len());
        // The tree only iterates upwards, so it is read backwards in short runs.
        let mut run = Vec::new();
        core::iter::from_fn(move || {
            if direction == Direction::Ascending {
                return ascending.next();
            }
            if run.is_empty() {
                let count = ranks.len().min(BACKWARD_RUN);
                ranks.end -= count;
                run.extend(self.pairs.skip(ranks.end).take(count));
            }
            run.pop()
        })
    }

    pub(super) fn first(&self, prefix: &[u8]) -> Option<Pair<'_>> {
        self.pairs
            .nth(self.pairs.rank(prefix))
            .filter(|pair| pair.key.starts_with(prefix))
    }

    /// Returns the number and value of each [numbered](Kind::numbered) record in a range.
    pub(super) fn numbered(
        &self,
        kind: Kind,
        owner: &str,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, &[u8])> + use<'_> {
        let last = kind.numbered(owner, *numbers.end());
        self.starting_at(&kind.numbered(owner, *numbers.start()))
            .take_while(move |pair| *pair.key <= *last)
            .map(|pair| (number_of(pair.key), pair.value))
    }

    /// Returns the first record of each owner that has some of a kind, from above `after` on.
    pub(super) fn first_of_each(
        &self,
        kind: u8,
        after: &[u8],
    ) -> impl Iterator<Item = Pair<'_>> + use<'_> {
        let next = move |after: &[u8]| {
            let first = self.starting_at(&[&[kind], after, &[1]].concat()).next();
            first.filter(|pair| pair.key[0] == kind)
        };
        core::iter::successors(next(after), move |pair| next(owner_of(pair.key).as_bytes()))
    }

    pub(super) fn counter(&self, counter: Counter) -> usize {
        self.read(&counter.key(), Read::small).unwrap_or(0)
    }

    pub(super) fn add(&mut self, counter: Counter, amount: usize) {
        self.set_counter(counter, self.counter(counter) + amount);
    }

    pub(super) fn subtract(&mut self, counter: Counter, amount: usize) {
        self.set_counter(counter, self.counter(counter) - amount);
    }

    fn set_counter(&mut self, counter: Counter, total: usize) {
        if total == 0 {
            return self.remove(&counter.key());
        }
        self.put_number(&counter.key(), total as u64);
    }

    /// Removes the first record with a prefix, and returns its key and value.
    pub(super) fn pop_first(&mut self, prefix: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let pair = self.first(prefix)?;
        let key = pair.key.to_vec();
        let value = pair.value.to_vec();
        self.remove(&key);
        Some((key, value))
    }

    pub(super) fn remove_all(&mut self, prefix: &[u8]) {
        while self.pop_first(prefix).is_some() {}
    }

    /// Counts the records with a prefix that ends in a kind or a zero byte.
    pub(super) fn count(&self, mut prefix: Vec<u8>) -> usize {
        let start = self.pairs.rank(&prefix);
        *prefix.last_mut().expect("a prefix has a kind") += 1;
        self.pairs.rank(&prefix) - start
    }

    /// Encodes about `size` bytes of records from the key `cursor` on, and advances the cursor.
    /// Returns whether it has reached the end.
    pub(super) fn write_part(&self, cursor: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        let end = out.len().saturating_add(size);
        for pair in self.starting_at(cursor) {
            if out.len() > end {
                *cursor = pair.key.into();
                return false;
            }
            pair.encode(out);
        }
        true
    }

    /// Decodes and appends about `most` bytes of records. Returns `None` if they are invalid.
    pub(super) fn read_part(&mut self, from: &mut &[u8], most: usize) -> Option<()> {
        let length = from.len();
        let mut pairs = Vec::new();
        while !from.is_empty() && length - from.len() <= most {
            let pair = Pair::decode(from)?;
            self.used += size(pair);
            self.delays += usize::from(is_delay(pair.key, pair.tag));
            pairs.push(pair);
        }
        self.pairs.append(&pairs).then_some(())
    }
}
