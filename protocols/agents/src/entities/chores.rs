//! Work that is too long for one turn: removing the records of a cleared map or a dropped index, and
//! filling a new index. A bucket does one bounded step of it at a time, in its alarms.

use super::Entities;
use super::indexes::Backfill;
use super::records::Kind;
use crate::agent::Turn;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// How many records a step removes. All buckets of a shard may take a step in the same slot of the log.
const MAX_REMOVED: usize = 256;
/// The pause between two steps, and that before the next look at a shard without room.
const PAUSE: Duration = Duration::from_millis(1);
const STALL: Duration = Duration::from_millis(5_000);
/// The value of the chore's record while the shard has no room.
const STALLED: &[u8] = &[1];

impl Entities {
    /// Has all records with a prefix removed. Nothing may read or write there until they are gone.
    pub(super) fn discard(&mut self, turn: &Turn<'_>, prefix: &[u8]) {
        self.records.put(&Kind::Garbage.with("", prefix), &[]);
        self.plan_chores(turn);
    }

    pub(super) fn is_discarded(&self, prefix: &[u8]) -> bool {
        self.records.get(&Kind::Garbage.with("", prefix)).is_some()
    }

    /// Ensures that a step follows soon. A stream of calls must not put it off.
    pub(super) fn plan_chores(&mut self, turn: &Turn<'_>) {
        let record = Kind::Chore.key("");
        let due = (turn.now() + PAUSE).as_micros();
        if self.records.deadline(&record).is_none_or(|at| due < at) {
            let value = Vec::from(self.records.get(&record).unwrap_or_default());
            self.records.put_until(&record, &value, due);
        }
    }

    pub(super) fn do_chores(&mut self, turn: &mut Turn<'_>) {
        let record = Kind::Chore.key("");
        let was_stalled = self.records.get(&record) == Some(STALLED);
        self.records.remove(&record);
        let has_garbage = self.collect_garbage();
        match self.backfill(turn) {
            Backfill::Done => {}
            Backfill::Unfinished => self.plan_chores(turn),
            Backfill::NoRoom(reason) => {
                if !was_stalled {
                    turn.warning = Some(reason);
                }
                let due = (turn.now() + STALL).as_micros();
                self.records.put_until(&record, STALLED, due);
            }
        }
        if has_garbage {
            self.plan_chores(turn);
        }
    }

    /// Removes some discarded records, and returns whether more may be left.
    fn collect_garbage(&mut self) -> bool {
        let list = Kind::Garbage.key("");
        for _ in 0..MAX_REMOVED {
            let Some(entry) = self.records.first(&list).map(|pair| pair.key.to_vec()) else {
                return false;
            };
            if self.records.pop_first(&entry[list.len()..]).is_none() {
                self.records.remove(&entry);
            }
        }
        true
    }
}
