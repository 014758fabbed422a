//! The store's snapshot format. It starts with the pairs, which is all that earlier releases can
//! read. If the store has used transactions, leases, revisions or a restore, then its counters,
//! leases, leased keys and recent changes follow.

use super::update::NUMBERS;
use super::{KeyValue, size, split_numbered};
use alloc::vec::Vec;
use chatroom_replica::escape::{next_word, push_word};
use chatroom_replica::numbers::{number, push_number};
use core::ops::ControlFlow;

/// Reads a count and that many pairs, and passes each to `add`. Fails if `add` returns `false`.
fn read_table(rest: &mut &[u8], mut add: impl FnMut(&[u8], &[u8]) -> bool) -> Option<()> {
    (0..number(rest)?).try_for_each(|_| add(&next_word(rest)?, &next_word(rest)?).then_some(()))
}

impl KeyValue {
    /// Appends the next chunk of a snapshot until `out` has about `end` bytes, and returns whether
    /// the snapshot is complete. The cursor `from` holds the section (0 for pairs, 1 for leased
    /// keys, 2 for changes) and the next key in it.
    pub(super) fn write_chunk(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        let tables = [&self.pairs, &self.leases.holders, &self.history.changes];
        let tables = &tables[..if self.is_upgraded { 3 } else { 1 }];
        let begun = core::mem::take(from);
        let (begun_table, begun_key) = begun.split_first().unzip();
        for (table, pairs) in (0..)
            .zip(tables)
            .skip(begun_table.map_or(0, |table| (*table).into()))
        {
            let first = begun_key.filter(|_| begun_table == Some(&table));
            if first.is_none() {
                if table == 1 {
                    self.write_numbers(out);
                }
                push_number(out, pairs.len() as u64);
            }
            pairs.visit(first.unwrap_or_default(), |key, value| {
                if out.len() >= end {
                    *from = [&[table], key].concat();
                    return ControlFlow::Break(());
                }
                for word in [key, value] {
                    push_word(word, out);
                    out.push(b' ');
                }
                ControlFlow::Continue(())
            });
            if !from.is_empty() {
                return false;
            }
        }
        true
    }

    fn write_numbers(&self, out: &mut Vec<u8>) {
        let (history, leases) = (&self.history, &self.leases);
        let optional = |number: Option<u64>| number.map_or(0, |number| number + 1);
        let numbers = [
            history.revision,
            optional(history.kept_after),
            optional(self.restoration),
            leases.last,
            leases.all.len() as u64,
        ];
        let each = leases
            .all
            .iter()
            .flat_map(|(id, lease)| [*id, lease.millis, lease.timer]);
        for number in numbers.into_iter().chain(each) {
            push_number(out, number);
        }
    }

    pub(super) fn read_snapshot(snapshot: &[u8]) -> Option<Self> {
        let mut store = Self::default();
        store.read_chunk(snapshot, 0, usize::MAX)?;
        Some(store)
    }

    /// Reads about `more` bytes of a snapshot from the offset `at`. Returns the next offset, or
    /// `None` if the snapshot is invalid.
    pub(super) fn read_chunk(&mut self, snapshot: &[u8], at: usize, more: usize) -> Option<usize> {
        let (mut pairs, end) = (snapshot, at.saturating_add(more));
        let count = number(&mut pairs)?;
        let rest = &mut if at == 0 { pairs } else { snapshot.get(at..)? };
        while (self.pairs.len() as u64) < count {
            let (key, value) = (next_word(rest)?, next_word(rest)?);
            self.size += size(&key, &value);
            self.pairs.insert(&key, &value).then_some(())?;
            if snapshot.len() - rest.len() >= end && !rest.is_empty() {
                return Some(snapshot.len() - rest.len());
            }
        }
        if !rest.is_empty() {
            Self::read_upgrades(self, rest)?;
        }
        Some(snapshot.len())
    }

    /// Reads the counters, leases and change history that follow the pairs in a snapshot.
    fn read_upgrades(store: &mut Self, rest: &mut &[u8]) -> Option<()> {
        store.is_upgraded = true;
        let (history, leases) = (&mut store.history, &mut store.leases);
        let mut next = || number(rest).filter(|number| number / 2 <= *NUMBERS.end());
        history.revision = next()?;
        history.kept_after = next()?.checked_sub(1);
        store.restoration = next()?.checked_sub(1);
        leases.last = next()?;
        for _ in 0..next()? {
            leases.set(next()?, next()?, next()?);
        }
        read_table(rest, |key, id| {
            leases.assign(key, split_numbered(id).map(|(id, _)| id));
            leases.holder(key).is_some() && store.pairs.get(key).is_some()
        })?;
        let kept = history.kept_after.unwrap_or(history.revision) + 1..=history.revision;
        read_table(rest, |key, change| {
            history.size += size(key, change);
            split_numbered(key).is_some_and(|(revision, _)| kept.contains(&revision))
                && history.changes.insert(key, change)
        })?;
        rest.is_empty().then_some(())
    }
}
