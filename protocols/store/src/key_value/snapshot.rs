//! The store's snapshot format: `v1`, then blocks. Each block is a length-prefixed byte string
//! whose first byte names its section, so a reader needs only one block at a time. The counters are
//! decimal numbers, and the tables are [encoded pairs](Pair::encode).
//!
//! Equal stores have equal snapshots, whatever their trees look like and however the snapshot is
//! cut into chunks. Replicas rely on that to compare their states.

use super::KeyValue;
use super::leases::{Lease, TTL_RANGE};
use super::rules::Rules;
use super::update::NUMBERS;
use crate::pairs::Pair;
use crate::replica::escape::next_word;
use crate::replica::numbers::{number, push_number};
use alloc::vec::Vec;

/// A snapshot under `Rules::V0` begins with a number instead.
const MAGIC: &[u8] = b"v1 ";
/// A block ends with the pair that brings it to this many bytes.
const BLOCK_SIZE: usize = 4 << 10;

// The sections, in the order in which they are written.
const COUNTERS: u8 = 0;
const PAIRS: u8 = 1;
const LEASES: u8 = 2;
const HOLDERS: u8 = 3;
const CHANGES: u8 = 4;
const END: u8 = 5;

/// Where the next chunk of a snapshot begins.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    pub(super) section: u8,
    /// How many pairs of the section are written.
    pub(super) rank: usize,
}

impl Cursor {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&section, rank) = bytes.split_first()?;
        Some(Self {
            section,
            rank: u64::from_le_bytes(rank.try_into().ok()?) as usize,
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [&[self.section][..], &(self.rank as u64).to_le_bytes()].concat()
    }

    /// Appends blocks until `out` has `end` bytes. Returns whether the section is complete.
    fn write_table<'a>(
        &mut self,
        pairs: impl Iterator<Item = Pair<'a>>,
        end: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut pairs = pairs.peekable();
        let mut block = Vec::new();
        let mut length = 0;
        while let Some(pair) = pairs.next() {
            length += pair.encoded_len();
            block.push(pair);
            if length >= BLOCK_SIZE || pairs.peek().is_none() {
                self.rank += block.len();
                write_block(self.section, core::mem::take(&mut length), out, |out| {
                    block.drain(..).for_each(|pair| pair.encode(out));
                });
                if out.len() >= end {
                    return false;
                }
            }
        }
        true
    }
}

fn write_block(section: u8, length: usize, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(b'\n');
    push_number(out, 1 + length as u64);
    out.push(section);
    write(out);
    out.push(b' ');
}

/// Parses a counter, and checks that it is far from overflowing.
pub(super) fn counter(bytes: &mut &[u8]) -> Option<u64> {
    number(bytes).filter(|number| number / 2 <= *NUMBERS.end())
}

impl KeyValue {
    /// Appends the next chunk of a snapshot until `out` has about `end` bytes, and returns whether
    /// the snapshot is complete. `from` is empty or an encoded [`Cursor`].
    pub(super) fn write_chunk(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        if self.rules == Rules::V0 {
            return self.write_chunk_v0(from, end, out);
        }
        let mut cursor = Cursor::decode(&core::mem::take(from)).unwrap_or_default();
        loop {
            let Cursor { section, rank } = cursor;
            let is_complete = match section {
                COUNTERS => {
                    self.write_header(out);
                    true
                }
                PAIRS => cursor.write_table(self.pairs.skip(rank), end, out),
                LEASES => cursor.write_table(self.leases.all.skip(rank), end, out),
                HOLDERS => cursor.write_table(self.leases.holders.skip(rank), end, out),
                CHANGES => cursor.write_table(self.history.skip(rank), end, out),
                _ => {
                    write_block(END, 0, out, |_| ());
                    return true;
                }
            };
            if !is_complete {
                *from = cursor.encode();
                return false;
            }
            cursor = Cursor {
                section: section + 1,
                rank: 0,
            };
        }
    }

    fn write_header(&self, out: &mut Vec<u8>) {
        let mut numbers = Vec::new();
        self.write_counters(&mut numbers);
        push_number(&mut numbers, self.base_revision);
        for alarm in &self.leases.alarms {
            push_number(&mut numbers, *alarm);
        }
        out.extend_from_slice(MAGIC);
        write_block(COUNTERS, numbers.len(), out, |out| out.extend(&numbers));
    }

    fn read_header(&mut self, mut numbers: &[u8]) -> Option<()> {
        self.rules = Rules::V1;
        self.read_counters(&mut numbers)?;
        self.base_revision = number(&mut numbers).filter(|base| *base <= self.history.revision)?;
        while !numbers.is_empty() {
            self.leases.alarms.push(number(&mut numbers)?);
        }
        Some(())
    }

    /// Appends the counters that this format shares with the format of `Rules::V0`.
    pub(super) fn write_counters(&self, out: &mut Vec<u8>) {
        let optional = |number: Option<u64>| number.map_or(0, |number| number + 1);
        push_number(out, self.history.revision);
        push_number(out, optional(self.history.kept_after));
        push_number(out, optional(self.restoration));
        push_number(out, self.leases.last);
    }

    pub(super) fn read_counters(&mut self, rest: &mut &[u8]) -> Option<()> {
        self.is_upgraded = true;
        self.history.revision = counter(rest)?;
        self.history.kept_after = counter(rest)?.checked_sub(1);
        self.restoration = counter(rest)?.checked_sub(1);
        self.leases.last = counter(rest)?;
        Some(())
    }

    pub(super) fn restore_lease(&mut self, lease: Lease) -> bool {
        self.leases.set(lease);
        TTL_RANGE.contains(&lease.millis)
    }

    pub(super) fn restore_holder(&mut self, key: &[u8], lease: u64) -> bool {
        self.get(key).is_some() && self.leases.attach(self.rules, key, lease)
    }

    /// Restores one block, and returns whether it is the last, or `None` if it is invalid.
    fn read_block(&mut self, block: &[u8]) -> Option<bool> {
        let (&section, mut body) = block.split_first()?;
        if self.rules == Rules::V0 {
            self.read_header(body).filter(|()| section == COUNTERS)?;
            return Some(false);
        }
        let mut pairs = Vec::with_capacity(64);
        while !body.is_empty() {
            pairs.push(Pair::decode(&mut body)?);
        }
        let mut each = pairs.iter().copied();
        let is_valid = match section {
            PAIRS => {
                let sizes = each
                    .clone()
                    .map(|pair| self.rules.pair_size(pair.key, pair.value));
                self.size += sizes.sum::<usize>();
                let latest = self.history.revision - self.base_revision;
                each.all(|pair| pair.tag <= latest) && self.pairs.append(&pairs)
            }
            LEASES => {
                each.all(|pair| Lease::decode(pair).is_some_and(|lease| self.restore_lease(lease)))
            }
            HOLDERS => each.all(|pair| self.restore_holder(pair.key, pair.tag)),
            CHANGES => each.all(|pair| self.history.restore(self.rules, pair)),
            END => pairs.is_empty(),
            _ => false,
        };
        is_valid.then_some(section == END)
    }

    /// Restores whole blocks until about `limit` bytes are consumed.
    fn read_blocks(&mut self, bytes: &[u8], limit: usize) -> Option<(usize, bool)> {
        let mut rest = bytes.strip_prefix(MAGIC).unwrap_or(bytes);
        let mut consumed = 0;
        while let Some(block) = next_word(&mut rest) {
            let is_last = self.read_block(&block)?;
            consumed = bytes.len() - rest.len();
            if is_last || consumed >= limit {
                return Some((consumed, is_last));
            }
        }
        Some((consumed, false))
    }

    /// Returns whether [`restore_blocks`](Self::restore_blocks) can read the snapshot that begins
    /// with these bytes, of which there must be at least one.
    #[must_use]
    pub fn is_streamable(start: &[u8]) -> bool {
        start.first() == MAGIC.first()
    }

    /// Restores the whole blocks at the start of `bytes`, the unconsumed part of a snapshot, into a
    /// store that began as the default. Returns how many bytes it consumed and whether the snapshot
    /// is complete, or `None` if it is invalid.
    pub fn restore_blocks(&mut self, bytes: &[u8]) -> Option<(usize, bool)> {
        self.read_blocks(bytes, usize::MAX)
    }

    /// Frees some thousand pairs of a store that a snapshot has replaced or no longer needs, and
    /// returns whether more are left. The store is then only fit to be dropped.
    pub fn free_part(&mut self) -> bool {
        self.pairs.free_part() || self.leases.free_part()
    }

    pub(super) fn read_snapshot(snapshot: &[u8]) -> Option<Self> {
        let mut store = Self::default();
        (store.read_chunk(snapshot, 0, usize::MAX)? == snapshot.len()).then_some(store)
    }

    /// Reads about `more` bytes of a snapshot from the offset `at`. Returns the next offset, or
    /// `None` if the snapshot is invalid.
    pub(super) fn read_chunk(&mut self, snapshot: &[u8], at: usize, more: usize) -> Option<usize> {
        if !Self::is_streamable(snapshot) {
            return self.read_chunk_v0(snapshot, at, more);
        }
        let (consumed, is_complete) = self.read_blocks(snapshot.get(at..)?, more)?;
        let next = at + consumed;
        (consumed > 0 && is_complete == (next == snapshot.len())).then_some(next)
    }
}
