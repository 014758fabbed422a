//! The timers of entities, and the other deadlines of records.
//!
//! The timers of an agent can't be cancelled, so only the earliest deadline gets one, the *alarm*.

use super::mailbox::Caller;
use super::records::{Kind, owner_of};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::{Read, Write};
use crate::format::Format;
use alloc::string::ToString;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_DELAY;
use chatroom_entity_protocol::{Invocation, Wakeup};
use chatroom_machine::Duration;

pub(super) const MINUTE: Duration = Duration::from_millis(60_000);
pub(super) const HOUR: Duration = MINUTE.times(60);
/// How many deadlines one alarm handles. The rest get another alarm, so that other work goes on.
const MAX_DUE: usize = 64;

/// Returns the deadline `delay` from now, rounded up to a multiple of `step`. Records with rounded
/// deadlines share their alarms, and a refresh seldom changes the index of deadlines.
pub(super) fn coarse_deadline(turn: &Turn<'_>, delay: Duration, step: Duration) -> u64 {
    (turn.now() + delay)
        .as_micros()
        .next_multiple_of(step.as_micros())
}

/// Returns when a timer is due, in microseconds. Equal deadlines expire in the order of their names,
/// so each is a microsecond later for each of the `earlier` timers that the same call has set.
pub(super) fn due_time(turn: &Turn<'_>, millis: u64, earlier: u64) -> u64 {
    let due = turn.now() + Duration::from_millis(millis.min(MAX_DELAY));
    let rank = if turn.format >= Format::V3 {
        earlier
    } else {
        0
    };
    due.as_micros().max(1) + rank
}

/// A timer's record has the number of its call once it has fired. Before, it has 0, a handler and
/// arguments.
fn read_timer(mut from: &[u8]) -> Option<Invocation<'_>> {
    from.number().filter(|call| *call == 0)?;
    Some(Invocation {
        handler: from.text()?,
        arguments: from.text()?,
    })
}

impl Entities {
    /// Returns what a timer will call, unless it has fired.
    pub(super) fn pending_timer(&self, key: &str, name: &str) -> Option<Invocation<'_>> {
        read_timer(self.records.get(&Kind::Timer.with(key, name))?)
    }

    pub(super) fn set_timer(&mut self, record: &[u8], due: u64, invocation: Invocation<'_>) {
        self.cancel_timer(record);
        let mut timer = Vec::new();
        timer.number(0);
        timer.bytes(invocation.handler.as_bytes());
        timer.bytes(invocation.arguments.as_bytes());
        self.records.put_until(record, &timer, due);
    }

    /// Removes a timer, and its call if it has fired. That call can't be running, because only a
    /// call of the same entity cancels a timer.
    pub(super) fn cancel_timer(&mut self, record: &[u8]) {
        if let Some(call) = self.records.read(record, Read::number) {
            self.records.remove(record);
            if self.injected_bug != Some(Bug::CancelMissesMailbox) {
                self.records
                    .remove(&Kind::Call.numbered(owner_of(record), call));
            }
        }
    }

    fn fire_timer(&mut self, turn: &Turn<'_>, record: &[u8]) -> Option<()> {
        let timer = Vec::from(self.records.get(record)?);
        let invocation = read_timer(&timer)?;
        let mut fired = Vec::new();
        fired.number(self.enqueue(turn, owner_of(record), invocation, Caller::Timer { record }));
        self.records.put(record, &fired);
        Some(())
    }

    pub(super) fn handle_alarm(&mut self, turn: &mut Turn<'_>) {
        self.alarms.pop();
        for _ in 0..MAX_DUE {
            let record = match self.records.next_deadline() {
                Some((due, record)) if due <= turn.now().as_micros() => Vec::from(record),
                Some(_) | None => break,
            };
            let owner = owner_of(&record);
            if Kind::Timer.is_kind_of(&record) {
                self.fire_timer(turn, &record)
                    .expect("the timer was encoded here");
            } else if Kind::Head.is_kind_of(&record) {
                self.issue_ticket(owner, self.head(owner).expect("it has a deadline"));
            } else if Kind::Stream.is_kind_of(&record) {
                self.remove_stream(owner);
            } else if Kind::Chore.is_kind_of(&record) {
                self.do_chores(turn);
            } else if Kind::Erasure.is_kind_of(&record) {
                self.erase_events(&record);
            } else if Kind::Idempotent.is_kind_of(&record) {
                self.expire_generation(&record);
            } else if Kind::Client.is_kind_of(&record) {
                self.expire_client(turn, owner);
            } else {
                self.records.remove(&record);
            }
        }
    }

    /// Ensures that an alarm fires no later than the earliest deadline.
    pub(super) fn set_alarm(&mut self, turn: &mut Turn<'_>) {
        if let Some((due, _)) = self.records.next_deadline()
            && self.alarms.last().is_none_or(|next| due < *next)
        {
            self.alarms.push(due);
            let delay = due.saturating_sub(turn.now().as_micros());
            turn.wake(Duration::from_micros(delay), Wakeup::Alarm.to_string());
        }
    }
}
