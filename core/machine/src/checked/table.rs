//! The connections and listeners of a machine, as its driver sees them.

use super::rule::Rule;
use crate::{Conn, ListenerId};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Also the state of a handle that was never allocated.
    Dead,
    Dialling,
    Open,
    /// The peer will send no more.
    Finished,
}

/// The connection in one slot.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// `None` until the slot is used for the first time.
    generation: Option<u32>,
    pub(super) stage: Stage,
    pub(super) paused: bool,
    /// A `Send` was polled, and bytes have been pending since.
    pub(super) announced: bool,
    /// A `Send` was polled since the last drain, and nothing was pending.
    pub(super) idle: bool,
    /// Bytes were sent since the last drain.
    pub(super) sent: bool,
    /// The first pending bytes, as of the last check.
    pub(super) last_pending: Vec<u8>,
}

impl Entry {
    const fn new() -> Self {
        Self {
            generation: None,
            stage: Stage::Dead,
            paused: false,
            announced: false,
            idle: false,
            sent: false,
            last_pending: Vec::new(),
        }
    }
}

/// How far a new slot may lie beyond the known ones. Those in between may belong to actions that
/// are still to be polled; a slot further ahead violates the rule that slots are allocated without
/// gaps.
const AHEAD: usize = 1024;

/// The connections by slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    entries: Vec<Entry>,
    /// The number of entries that have ever been used.
    used: usize,
}

impl Table {
    pub(super) const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the connection in a slot, if it is not dead.
    pub(super) fn at(&self, slot: usize) -> Option<Conn> {
        let entry = self.entries.get(slot)?;
        let generation = entry.generation.filter(|_| entry.stage != Stage::Dead)?;
        Some(Conn::new(u32::try_from(slot).ok()?, generation))
    }

    pub(super) fn stage(&self, conn: Conn) -> Stage {
        match self.entries.get(conn.slot()) {
            Some(entry) if entry.generation == Some(conn.generation()) => entry.stage,
            Some(_) | None => Stage::Dead,
        }
    }

    /// Returns the entry of a connection that is not dead.
    pub(super) fn get(&mut self, conn: Conn) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(conn.slot())?;
        (entry.generation == Some(conn.generation()) && entry.stage != Stage::Dead).then_some(entry)
    }

    /// Records a new connection, unless its slot is too far ahead.
    pub(super) fn insert(&mut self, conn: Conn, stage: Stage) -> Result<(), (Rule, String)> {
        let slot = conn.slot();
        let known = self.entries.len();
        if slot > known + AHEAD {
            let detail = format!("new connection {conn} when only {known} slots had been used");
            return Err((Rule::SlotsNotDense, detail));
        }
        if known <= slot {
            self.entries.resize_with(slot + 1, Entry::new);
        }
        let before = self.at(slot);
        let entry = &mut self.entries[slot];
        let last = entry.generation;
        self.used += usize::from(last.is_none());
        entry.generation = Some(conn.generation());
        entry.stage = stage;
        entry.paused = false;
        entry.announced = false;
        entry.idle = false;
        entry.sent = false;
        entry.last_pending.clear();
        if let Some(before) = before {
            let detail = format!("new connection {conn} while {before} is open");
            return Err((Rule::SlotInUse, detail));
        }
        match last {
            Some(last) if last >= conn.generation() => {
                let detail = format!("new connection {conn} after {slot}.{last}");
                Err((Rule::GenerationReused, detail))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the lowest slot that was skipped, if any. Skipped slots count as used afterwards.
    pub(super) fn skipped_slot(&mut self) -> Option<usize> {
        if self.used >= self.entries.len() {
            return None;
        }
        self.used = self.entries.len();
        self.entries.iter().position(|e| e.generation.is_none())
    }

    pub(super) fn end_all(&mut self) {
        for entry in &mut self.entries {
            entry.stage = Stage::Dead;
        }
    }

    pub(super) fn entry(&mut self, slot: usize) -> &mut Entry {
        &mut self.entries[slot]
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Listeners([u64; 4]);

impl Listeners {
    const fn position(listener: ListenerId) -> (usize, u64) {
        (listener.0 as usize / 64, 1 << (listener.0 % 64))
    }

    pub(super) const fn contains(self, listener: ListenerId) -> bool {
        let (word, bit) = Self::position(listener);
        self.0[word] & bit != 0
    }

    /// Returns whether the listener was new.
    pub(super) const fn insert(&mut self, listener: ListenerId) -> bool {
        let (word, bit) = Self::position(listener);
        let new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        new
    }

    /// Returns whether the listener was in the set.
    pub(super) const fn remove(&mut self, listener: ListenerId) -> bool {
        let (word, bit) = Self::position(listener);
        let known = self.0[word] & bit != 0;
        self.0[word] &= !bit;
        known
    }

    /// Removes and returns the lowest listener.
    pub(super) fn pop(&mut self) -> Option<ListenerId> {
        let word = self.0.iter().position(|word| *word != 0)?;
        let bit = self.0[word].trailing_zeros();
        self.0[word] &= self.0[word] - 1;
        u8::try_from(word as u32 * 64 + bit).ok().map(ListenerId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_pop_in_ascending_order() {
        let mut set = Listeners::default();
        for listener in [255, 0, 64, 63] {
            assert!(set.insert(ListenerId(listener)));
        }
        assert!(!set.insert(ListenerId(64)));
        assert!(
            set.remove(ListenerId(0)) && !set.remove(ListenerId(0)) && !set.contains(ListenerId(0))
        );
        let all: Vec<_> = core::iter::from_fn(|| set.pop()).collect();
        assert_eq!(all, [ListenerId(63), ListenerId(64), ListenerId(255)]);
    }
}
