//! The log as far as one server has learned it: the values of decided slots (committed log
//! positions). Unlike in Raft, slots may be decided out of order, which leaves gaps.

use crate::value::Value;
use alloc::collections::{BTreeMap, VecDeque};

/// The maximum number of decided slots buffered beyond a gap. Further ones are dropped, and fetched
/// later by catch-up.
const MAX_AHEAD: usize = 4_096;
/// Once a follower has this many bytes of decided values beyond a gap, it ignores the leader's
/// further `Decide` messages beyond that gap, and fetches those slots by catch-up. The limit bounds
/// a pause: all buffered values are applied at once when the gap closes.
const MAX_BYTES_AHEAD: usize = 512 << 10;

/// Decided slots, except those that are only in a snapshot.
#[derive(Clone, Debug, Default, Hash)]
pub struct Log<V> {
    /// The first slot that is kept.
    first: u64,
    /// The slots starting at `first`, without a gap.
    decided: VecDeque<V>,
    /// Decided slots beyond a gap: at most [`MAX_AHEAD`], except after a recovery.
    ahead: BTreeMap<u64, V>,
    /// The size of all values, in bytes.
    bytes: usize,
}

/// The result of learning a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Learned {
    New,
    /// The decision was known already, or there is no room for it.
    Ignored,
    /// A different value was learned for this slot before: agreement is violated.
    Differs,
}

impl<V: Value> Log<V> {
    pub(crate) fn check_invariants(&self) {
        if let Some((&slot, _)) = self.ahead.first_key_value() {
            assert!(
                slot > self.frontier(),
                "slot {slot} waits behind a gap that is closed"
            );
        }
        let values = self.decided.iter().chain(self.ahead.values());
        assert_eq!(self.bytes, values.map(V::size).sum(), "the size of the log");
    }

    /// Returns the first slot that is kept. Those below it were applied and are in a snapshot.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the first slot that is not known to be decided.
    #[must_use]
    pub fn frontier(&self) -> u64 {
        self.first + self.decided.len() as u64
    }

    /// Returns the size of the kept values, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether any slot beyond a gap is known to be decided.
    #[must_use]
    pub(crate) fn has_gap(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Returns the value of a decided slot, unless it is only in a snapshot.
    #[must_use]
    pub fn get(&self, slot: u64) -> Option<&V> {
        let index = usize::try_from(slot.checked_sub(self.first)?).ok()?;
        self.decided.get(index).or_else(|| self.ahead.get(&slot))
    }

    /// Iterates over the kept slots in order, starting at `slot`.
    pub fn range(&self, slot: u64) -> impl Iterator<Item = (u64, &V)> {
        let skip = usize::try_from(slot.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let skip = skip.min(self.decided.len());
        let whole = (self.first + skip as u64..).zip(self.decided.range(skip..));
        whole.chain(self.ahead.range(slot..).map(|(slot, value)| (*slot, value)))
    }

    /// Returns whether a follower should take the decision of `slot` now, and not by catch-up.
    pub(crate) fn has_room_for(&self, slot: u64) -> bool {
        slot <= self.frontier() || self.ahead.values().map(V::size).sum::<usize>() < MAX_BYTES_AHEAD
    }

    pub(crate) fn learn(&mut self, slot: u64, value: V) -> Learned {
        let is_full = self.ahead.len() >= MAX_AHEAD;
        if is_full && slot > self.frontier() && self.get(slot).is_none() {
            return Learned::Ignored;
        }
        self.recover(slot, value)
    }

    /// Learns a stored decision, however far it is beyond a gap: the gap may be closed only by a
    /// later record.
    pub(crate) fn recover(&mut self, slot: u64, value: V) -> Learned {
        if slot < self.first {
            return Learned::Ignored;
        }
        if let Some(known) = self.get(slot) {
            return if *known == value {
                Learned::Ignored
            } else {
                Learned::Differs
            };
        }
        self.bytes += value.size();
        if slot == self.frontier() {
            self.decided.push_back(value);
            self.join();
        } else {
            self.ahead.insert(slot, value);
        }
        Learned::New
    }

    fn join(&mut self) {
        while let Some(value) = self.ahead.remove(&self.frontier()) {
            self.decided.push_back(value);
        }
    }

    /// Drops all slots below `slot`. A snapshot must cover them.
    pub(crate) fn forget_below(&mut self, slot: u64) {
        while self.first < slot
            && let Some(value) = self.decided.pop_front()
        {
            self.bytes -= value.size();
            self.first += 1;
        }
        if self.first < slot {
            let kept = self.ahead.split_off(&slot);
            let dropped = core::mem::replace(&mut self.ahead, kept);
            self.bytes -= dropped.values().map(V::size).sum::<usize>();
            self.first = slot;
        }
        self.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Bytes;
    use alloc::vec::Vec;

    fn value(text: &str) -> Bytes {
        Bytes::Data(text.as_bytes().into())
    }

    #[test]
    fn frontier_advances_without_gaps() {
        let mut log = Log::default();
        assert_eq!(log.learn(1, value("b")), Learned::New);
        assert_eq!((log.frontier(), log.has_gap()), (0, true));
        assert_eq!(log.learn(1, value("x")), Learned::Differs);
        assert_eq!(log.learn(0, Bytes::Noop), Learned::New);
        assert_eq!((log.frontier(), log.has_gap()), (2, false));
        assert_eq!(log.learn(0, Bytes::Noop), Learned::Ignored);
        assert_eq!(log.learn(0, value("a")), Learned::Differs);
        assert_eq!(log.get(1), Some(&value("b")));
        assert_eq!(log.get(2), None);
    }

    #[test]
    fn dropped_slots_are_not_gaps() {
        let mut log = Log::default();
        for slot in [0, 1, 2, 4, 6] {
            log.learn(slot, value("a"));
        }
        log.forget_below(1);
        assert_eq!((log.first(), log.frontier()), (1, 3));
        assert_eq!(log.get(0), None);
        assert_eq!(log.learn(0, value("b")), Learned::Ignored);
        let slots =
            |log: &Log<Bytes>, from| log.range(from).map(|(slot, _)| slot).collect::<Vec<_>>();
        assert_eq!(slots(&log, 0), [1, 2, 4, 6]);
        assert_eq!(slots(&log, 2), [2, 4, 6]);
        assert_eq!(slots(&log, 5), [6]);
        log.forget_below(4);
        assert_eq!((log.first(), log.frontier()), (4, 5));
        log.forget_below(9);
        assert_eq!((log.first(), log.frontier(), log.has_gap()), (9, 9, false));
    }

    #[test]
    fn slots_too_far_ahead_are_ignored() {
        let mut log = Log::default();
        for slot in 1..=MAX_AHEAD as u64 {
            assert_eq!(log.learn(slot, value("a")), Learned::New);
        }
        assert_eq!(
            log.learn(MAX_AHEAD as u64 + 1, value("a")),
            Learned::Ignored
        );
        assert_eq!(log.learn(0, value("a")), Learned::New);
        assert_eq!(log.frontier(), MAX_AHEAD as u64 + 1);
    }
}
