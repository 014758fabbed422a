//! The requests with which an operator repairs an entity.

use super::Entities;
use super::mailbox::{Call, Head};
use super::records::Kind;
use crate::agent::Turn;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::reply::{Batch, OK};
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
    /// Fails a call in the mailbox, or a background task that does not run.
    Purge,
}

impl Entities {
    fn stuck_head(&self, key: &str) -> Result<Head, Failure> {
        self.head(key).filter(Head::is_stuck).ok_or_else(|| {
            let reason = self.describe_stuck_schedule(key).unwrap_or_else(|| {
                format!("the key {key:?} is not stuck: expected one that is parked or retrying")
            });
            Failure::new(Code::Rejected, reason)
        })
    }

    fn stuck_background_tasks<'a>(&'a self, function: &'a str) -> impl Iterator<Item = u64> {
        self.waiting_background_tasks(Kind::Stuck, function, 0..=u64::MAX)
    }

    pub(super) fn retry(&mut self, turn: &Turn<'_>, key: &str) -> Result<(), Failure> {
        if self.stuck_background_tasks(key).next().is_some() {
            let is_paused = |background_task: &u64| {
                self.records
                    .deadline(&Kind::BackgroundTask.numbered(key, *background_task))
                    .is_some()
            };
            for background_task in self
                .stuck_background_tasks(key)
                .filter(is_paused)
                .take(MAX_BATCH)
                .collect::<Vec<_>>()
            {
                self.resume_background_task(turn, key, background_task);
            }
            return Ok(());
        }
        let schedules: Vec<_> = self
            .stuck_schedules(key)
            .take(MAX_BATCH)
            .map(Vec::from)
            .collect();
        for schedule in &schedules {
            self.unplan(schedule);
        }
        match self.stuck_head(key) {
            Ok(_) => self.start_oldest(key),
            Err(failure) if schedules.is_empty() => return Err(failure),
            Err(_) => {}
        }
        Ok(())
    }

    pub(super) fn skip(&mut self, turn: &mut Turn<'_>, key: &str) -> Result<(), Failure> {
        let stuck_background_task = self.stuck_background_tasks(key).next();
        if let Some(number) = stuck_background_task {
            let reason = self
                .background_task(key, number)
                .map_or("", |background_task| background_task.reason);
            let reason = format!("an operator skipped the task: {reason}");
            self.fail_background_task(turn, key, number, &reason);
            return Ok(());
        }
        let reason = self.stuck_head(key)?.reason;
        let reason = format!("an operator skipped the call: {reason}");
        self.fail_oldest(turn, key, Code::Failed, &reason);
        Ok(())
    }

    /// Does what the entity's own `cancel` would. Unlike that, it may hit the oldest call, whose run
    /// must then not commit.
    pub(super) fn cancel_for_operator(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        name: &str,
    ) -> Result<(), Failure> {
        let has = |kind: Kind| self.records.get(&kind.with(key, name)).is_some();
        if !has(Kind::Timer) && !has(Kind::Name) {
            let reason = format!(
                "the key {key:?} has nothing named {name:?}: expected a timer, send or task"
            );
            return Err(Failure::new(Code::Rejected, reason));
        }
        let oldest = self.oldest_call(key).map(|call| call.encode());
        self.cancel(turn, key, name);
        if self.oldest_call(key).map(|call| call.encode()) != oldest {
            self.start_oldest(key);
        }
        turn.reply(OK);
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
        let mut numbers: Vec<_> = records.map(|(number, _)| number).take(MAX_BATCH).collect();
        if kind == Kind::Call {
            let background_tasks =
                self.waiting_background_tasks(Kind::BackgroundTask, key, range.first..=last);
            numbers.extend(background_tasks.take(MAX_BATCH - numbers.len()));
        }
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
        if self.records.get(&record).is_none() {
            return self.fail_background_task(turn, key, number, "an operator purged the tasks");
        }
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
