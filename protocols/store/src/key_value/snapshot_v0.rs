//! The snapshot format under `Rules::V0`, the first version of the store's commands. It starts with
//! the pairs. If the store has used transactions, leases, revisions or a restore, then its counters,
//! leases, leased keys and recent changes follow.
//!
//! It is written too, because a replica that replays an old log may have to compact it, send its
//! state or compare it before it reaches the switch to `Rules::V1`.

use super::KeyValue;
use super::leases::Lease;
use super::snapshot::{Cursor, counter};
use crate::pairs::Pair;
use crate::replica::escape::{next_word, push_word};
use crate::replica::numbers::{number, push_number};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

// The sections, in the order in which they are written.
const PAIRS: u8 = 0;
const HOLDERS: u8 = 1;
const CHANGES: u8 = 2;

/// Prefixes `key` with `number` as 16 hexadecimal digits.
fn numbered(number: u64, key: &[u8]) -> Vec<u8> {
    [format!("{number:016x}").as_bytes(), key].concat()
}

fn split_numbered(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, key) = bytes.split_at_checked(16)?;
    Some((
        u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?,
        key,
    ))
}

fn push_words(words: [&[u8]; 2], out: &mut Vec<u8>) {
    for word in words {
        push_word(word, out);
        out.push(b' ');
    }
}

/// Reads a count and that many pairs, and passes each to `add`. Fails if `add` returns `false`.
fn read_table(rest: &mut &[u8], mut add: impl FnMut(&[u8], &[u8]) -> bool) -> Option<()> {
    (0..number(rest)?).try_for_each(|_| add(&next_word(rest)?, &next_word(rest)?).then_some(()))
}

impl KeyValue {
    pub(super) fn write_chunk_v0(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        let mut resumed = Cursor::decode(&core::mem::take(from));
        let last = if self.is_upgraded { CHANGES } else { PAIRS };
        for section in resumed.unwrap_or_default().section..=last {
            let first = resumed.unwrap_or_default().rank;
            let (count, pairs): (_, Box<dyn Iterator<Item = Pair<'_>>>) = match section {
                PAIRS => (self.pairs.len(), Box::new(self.pairs.skip(first))),
                HOLDERS => (
                    self.leases.holders.len(),
                    Box::new(self.leases.holders.skip(first)),
                ),
                _ => (self.history.len(), Box::new(self.history.skip(first))),
            };
            if resumed.take().is_none() {
                if section == HOLDERS {
                    self.write_counters(out);
                    self.write_leases_v0(out);
                }
                push_number(out, count as u64);
            }
            for (rank, Pair { key, value, tag }) in (first..).zip(pairs) {
                if out.len() >= end {
                    *from = Cursor { section, rank }.encode();
                    return false;
                }
                match section {
                    PAIRS => push_words([key, value], out),
                    HOLDERS => push_words([key, &numbered(tag, b"")], out),
                    _ => push_words([&numbered(tag, key), value], out),
                }
            }
        }
        true
    }

    fn write_leases_v0(&self, out: &mut Vec<u8>) {
        push_number(out, self.leases.all.len() as u64);
        for number in self
            .leases
            .iter()
            .flat_map(|lease| [lease.id, lease.millis, lease.timer])
        {
            push_number(out, number);
        }
    }

    pub(super) fn read_chunk_v0(
        &mut self,
        snapshot: &[u8],
        at: usize,
        more: usize,
    ) -> Option<usize> {
        let mut pairs = snapshot;
        let end = at.saturating_add(more);
        let count = number(&mut pairs)?;
        let rest = &mut if at == 0 { pairs } else { snapshot.get(at..)? };
        while (self.pairs.len() as u64) < count {
            let key = next_word(rest)?;
            let value = next_word(rest)?;
            self.size += self.rules.pair_size(&key, &value);
            if !self.pairs.insert(Pair::new(&key, &value, 0)) {
                return None;
            }
            if snapshot.len() - rest.len() >= end && !rest.is_empty() {
                return Some(snapshot.len() - rest.len());
            }
        }
        if !rest.is_empty() {
            self.read_upgrades(rest)?;
        }
        Some(snapshot.len())
    }

    /// Reads the counters, leases and change history that follow the pairs in a snapshot.
    fn read_upgrades(&mut self, rest: &mut &[u8]) -> Option<()> {
        self.read_counters(rest)?;
        for _ in 0..number(rest)? {
            let mut lease = Lease::new(counter(rest)?, counter(rest)?);
            lease.timer = counter(rest)?;
            if !self.restore_lease(lease) {
                return None;
            }
        }
        read_table(rest, |key, id| {
            split_numbered(id).is_some_and(|(id, _)| self.restore_holder(key, id))
        })?;
        read_table(rest, |key, change| {
            split_numbered(key).is_some_and(|(revision, key)| {
                self.history
                    .restore(self.rules, Pair::new(key, change, revision))
            })
        })?;
        rest.is_empty().then_some(())
    }
}
