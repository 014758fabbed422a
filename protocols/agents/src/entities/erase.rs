//! Removes all records of one key, for an operator.
//!
//! Whatever could run or be read by a handler goes in the first turn. The rest may take longer, so the
//! client repeats its request until the reply names nothing that is left.

use super::Entities;
use super::mailbox::Call;
use super::records::{Counter, Kind, number_of};
use super::retries::scoped;
use crate::agent::Turn;
use alloc::vec::Vec;
use chatroom_entity_protocol::{Code, Outcome};

/// How many dead letters, and how many results, one turn removes.
const MAX_REMOVED: usize = 4_096;
const REASON: &str = "an operator erased the entity";

impl Entities {
    pub(super) fn erase(&mut self, turn: &mut Turn<'_>, key: &str) {
        self.records.add(Counter::Erasures, 1);
        let mailbox = Kind::Call.key(key);
        while self.records.first(&mailbox).is_some() {
            let call = self.take_call(&mailbox);
            self.answer(
                turn,
                &Call::decode(&call).caller,
                Outcome::Error(Code::Failed, REASON),
            );
        }
        self.start_oldest(key);
        // A deletion would make dead letters of these.
        self.records.remove_all(&Kind::Unheard.key(key));
        self.delete(turn, key, REASON);
        self.discard_staged(turn, key);
        self.remove_stream(key);
        self.records.remove_all(&Kind::Erasure.key(key));
        self.erase_requests(turn, key);
        self.erase_callbacks(key);
        self.erase_results(key);

        let results: Vec<_> = self
            .idempotent_records(&scoped(key, "", ""))
            .take(MAX_REMOVED)
            .collect();
        for record in &results {
            self.remove_result(record);
        }
        let letters: Vec<_> = self
            .records
            .with_prefix(Kind::Dead.key(key))
            .take(MAX_REMOVED)
            .map(|pair| number_of(pair.key))
            .collect();
        for number in &letters {
            self.take_dead_letter(key, *number);
        }

        let left = if self.records.first(&Kind::PendingRequest.key(key)).is_some() {
            "a task of the entity is cancelled, but has not ended yet"
        } else if results.len().max(letters.len()) == MAX_REMOVED
            || self.records.first(&Kind::Garbage.key("")).is_some()
        {
            "the entity's shard is still removing records"
        } else {
            ""
        };
        turn.reply(Outcome::Ok(left).encode());
    }

    /// Returns whether any key of the bucket was ever erased.
    pub(crate) fn has_erased(&self) -> bool {
        self.records.counter(Counter::Erasures) > 0
    }
}
