//! The requests with which an operator repairs an entity.

use super::Entities;
use super::mailbox::{Call, Head};
use super::records::Kind;
use crate::agent::Turn;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::reply::Batch;
use chatroom_entity_protocol::{Code, Failure, Numbers, Outcome};

/// How many calls or dead letters one request takes, so that other work goes on between requests.
const MAX_BATCH: usize = 256;

/// What a request does with each record in a range of numbers.
#[derive(Clone, Copy)]
pub(super) enum Bulk {
    /// Runs a dead letter again.
    Redrive,
    /// Removes a dead letter.
    Drop,
    /// Fails a call in the mailbox.
    Purge,
}

impl Entities {
    fn stuck_head(&self, key: &str) -> Result<Head, Failure> {
        self.head(key).filter(Head::is_stuck).ok_or_else(|| {
            let reason =
                format!("the key {key:?} is not stuck: expected one that is parked or retrying");
            Failure::new(Code::Rejected, reason)
        })
    }

    pub(super) fn retry(&mut self, key: &str) -> Result<(), Failure> {
        self.stuck_head(key)?;
        self.start_oldest(key);
        Ok(())
    }

    pub(super) fn skip(&mut self, turn: &mut Turn<'_>, key: &str) -> Result<(), Failure> {
        let reason = self.stuck_head(key)?.reason;
        let reason = format!("an operator skipped the call: {reason}");
        self.fail_oldest(turn, key, Code::Failed, &reason);
        Ok(())
    }

    /// Handles the first records whose numbers are in a range. Returns the reply, which has their
    /// count and the range's end, with which the client repeats the request until none is left. So
    /// a letter that fails again is not run twice, and a purge ends although calls arrive.
    pub(super) fn repair_in_bulk(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        bulk: Bulk,
        range: Numbers,
    ) -> String {
        let last = range.last.unwrap_or(self.last_number);
        let kind = match bulk {
            Bulk::Redrive | Bulk::Drop => Kind::Dead,
            Bulk::Purge => Kind::Call,
        };
        let records = self.records.numbered(kind, key, range.first..=last);
        let numbers = Vec::from_iter(records.map(|(number, _)| number).take(MAX_BATCH));
        for &number in &numbers {
            match bulk {
                Bulk::Redrive => self.redrive(turn, key, number),
                Bulk::Drop => drop(self.take_dead_letter(key, number)),
                Bulk::Purge => self.purge(turn, key, number),
            }
        }
        let count = numbers.len() as u64;
        Batch { count, last }.encode()
    }

    fn purge(&mut self, turn: &mut Turn<'_>, key: &str, number: u64) {
        let record = Kind::Call.numbered(key, number);
        let oldest = self.records.first(&Kind::Call.key(key));
        let is_oldest = oldest.is_some_and(|oldest| oldest.key == record);
        let call = self.take_call(&record);
        let error = Outcome::Error(Code::Failed, "an operator purged the mailbox");
        let mut call = Call::decode(&call);
        call.is_repaired = true;
        self.finish(turn, key, call, error);
        if is_oldest {
            self.start_oldest(key);
        }
    }
}
