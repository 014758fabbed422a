//! The timers of entities, and the other deadlines of records.
//!
//! The timers of an agent can't be cancelled, so only the earliest deadline gets one, the *alarm*.

use super::dated::{Dated, stuck_mark};
use super::mailbox::{Caller, Details, read_invocation, write_invocation};
use super::records::{Kind, name_of, number_of, owner_of};
use super::traces::{read_lineage, write_lineage};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::{Read, Write};
use alloc::string::ToString;
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::limits::MAX_DELAY;
use chatroom_entity_protocol::{Invocation, Lineage, Wakeup};
use chatroom_machine::Duration;

pub(super) const MINUTE: Duration = Duration::from_millis(60_000);
pub(super) const HOUR: Duration = MINUTE.times(60);
/// How many deadlines or dates one bucket handles at a time, and how many all buckets of a shard do.
/// The rest wait for the next value of the log, so that other work goes on.
pub(crate) const MAX_DUE: usize = 64;
const MAX_DUE_IN_SHARD: usize = 512;

/// Returns how many deadlines or dates a bucket handles at a time.
pub(super) fn due_at_a_time(turn: &Turn<'_>) -> usize {
    if turn.rules.has_paced_deadlines() {
        MAX_DUE.min(MAX_DUE_IN_SHARD.div_ceil(turn.buckets))
    } else {
        MAX_DUE
    }
}

/// Returns the deadline `delay` from now, rounded up to a multiple of `step`. Records with rounded
/// deadlines share their alarms, and a refresh seldom changes the index of deadlines.
pub(super) fn coarse_deadline(turn: &Turn<'_>, delay: Duration, step: Duration) -> u64 {
    (turn.now() + delay)
        .as_micros()
        .next_multiple_of(step.as_micros())
}

/// Returns the log time in microseconds at which a delay ends.
pub(super) fn due_time(turn: &Turn<'_>, millis: u64) -> u64 {
    let due = turn.now() + Duration::from_millis(millis.min(MAX_DELAY));
    due.as_micros().max(1)
}

/// Returns when a timer is due, in microseconds. Equal deadlines expire in the order of their names,
/// so each is a microsecond later for each of the `earlier` timers that the same call has set.
pub(super) fn timer_deadline(turn: &Turn<'_>, millis: u64, earlier: u64) -> u64 {
    let rank = if turn.rules.has_ordered_timers() {
        earlier
    } else {
        0
    };
    due_time(turn, millis) + rank
}

/// The record of a timer. Once it has fired it has only the number of its call, unless it is a
/// schedule.
pub(super) struct Timer<'a> {
    /// The number of its call in the mailbox, or [`Self::NO_CALL`].
    pub(super) call: u64,
    pub(super) invocation: Invocation<'a>,
    pub(super) lineage: Lineage<'a>,
    pub(super) dated: Option<Dated<'a>>,
    /// Whether it is an [unnamed](chatroom_entity_protocol::dates::UNNAMED) schedule.
    pub(super) is_unnamed: bool,
}

impl<'a> Timer<'a> {
    pub(super) const NO_CALL: u64 = 0;

    pub(super) const fn new(
        invocation: Invocation<'a>,
        lineage: Lineage<'a>,
        dated: Option<Dated<'a>>,
    ) -> Self {
        Self {
            call: Self::NO_CALL,
            invocation,
            lineage,
            dated,
            is_unnamed: false,
        }
    }

    pub(super) fn schedule(&self) -> Option<Schedule<'a>> {
        self.dated?.schedule
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.call);
        write_invocation(&mut out, self.invocation);
        if self.lineage != Lineage::default() || self.dated.is_some() {
            write_lineage(&mut out, self.lineage);
        }
        if let Some(dated) = self.dated {
            dated.write(&mut out);
            out.extend(self.is_unnamed.then_some(1));
        }
        out
    }

    /// Returns `None` if only the number of its call is left.
    pub(super) fn decode(mut from: &'a [u8]) -> Option<Self> {
        Some(Self {
            call: from.number()?,
            invocation: read_invocation(&mut from)?,
            lineage: read_lineage(&mut from).unwrap_or_default(),
            dated: Dated::read(&mut from),
            is_unnamed: from.flag().unwrap_or(false),
        })
    }
}

impl Entities {
    pub(super) fn timer(&self, record: &[u8]) -> Option<Timer<'_>> {
        Timer::decode(self.records.get(record)?)
    }

    pub(super) fn is_schedule(&self, record: &[u8]) -> bool {
        self.timer(record)
            .is_some_and(|timer| timer.schedule().is_some())
    }

    pub(super) fn is_unnamed(&self, record: &[u8]) -> bool {
        self.timer(record).is_some_and(|timer| timer.is_unnamed)
    }

    pub(super) fn set_unnamed(&mut self, record: &[u8], is_unnamed: bool) {
        let mut timer = self.timer(record).expect("the schedule exists");
        if timer.is_unnamed != is_unnamed {
            timer.is_unnamed = is_unnamed;
            self.records.replace(record, &timer.encode());
        }
    }

    /// Returns what a timer will call, unless it has fired for the last time.
    pub(super) fn pending_timer(&self, key: &str, name: &str) -> Option<Invocation<'_>> {
        Some(self.timer(&Kind::Timer.with(key, name))?.invocation)
    }

    /// Stores a timer with a deadline, or with 0 for none.
    pub(super) fn store_timer(&mut self, record: &[u8], timer: &Timer<'_>, deadline: u64) {
        self.remove_timer(record);
        for entry in timer.dated.iter().flat_map(Dated::index_keys) {
            self.records.put(&entry, record);
        }
        self.records.put_until(record, &timer.encode(), deadline);
    }

    fn remove_timer(&mut self, record: &[u8]) {
        let entries = self
            .timer(record)
            .and_then(|timer| Some(timer.dated?.index_keys()));
        for entry in entries.into_iter().flatten() {
            self.records.remove(&entry);
        }
        self.records.remove(record);
    }

    /// Handles the end of a timer's call.
    pub(super) fn end_timer(&mut self, record: &[u8]) {
        if self.is_schedule(record) {
            self.unplan(record);
        } else {
            self.records.remove(record);
        }
    }

    /// Removes a timer, and its call if it has fired. If that is the oldest call, the caller must
    /// [start the next](Self::start_oldest).
    pub(super) fn cancel_timer(&mut self, record: &[u8]) {
        if let Some(call) = self.records.read(record, Read::number) {
            self.remove_timer(record);
            self.records
                .remove(&stuck_mark(owner_of(record), name_of(record)));
            if !self.injects(Bug::CancelMissesMailbox) {
                self.records
                    .remove(&Kind::Call.numbered(owner_of(record), call));
            }
        }
    }

    /// Adds a timer's call to its mailbox, and returns the call's number.
    pub(super) fn fire_timer(&mut self, turn: &Turn<'_>, record: &[u8]) -> u64 {
        let encoded = Vec::from(self.records.get(record).expect("the timer exists"));
        let timer = Timer::decode(&encoded).expect("it has not fired");
        let details = Details {
            date: timer.dated.map(|dated| dated.date),
            ..timer.lineage.into()
        };
        let caller = Caller::Timer { record };
        let call = self.enqueue(turn, owner_of(record), timer.invocation, caller, details);
        if timer.schedule().is_none() {
            self.remove_timer(record);
            self.records.put_number(record, call);
        }
        call
    }

    pub(super) fn handle_alarm(&mut self, turn: &mut Turn<'_>) {
        self.alarms.pop();
        // Otherwise a bucket would take its share once for each alarm that it has ever set.
        if self.has_due_alarm(turn) {
            return;
        }
        for _ in 0..due_at_a_time(turn) {
            let record = match self.records.next_deadline() {
                Some((due, record)) if due <= turn.now().as_micros() => Vec::from(record),
                Some(_) | None => break,
            };
            let owner = owner_of(&record);
            if Kind::Timer.is_kind_of(&record) && self.is_schedule(&record) {
                self.unplan(&record);
            } else if Kind::Timer.is_kind_of(&record) {
                self.fire_timer(turn, &record);
            } else if Kind::PendingRequest.is_kind_of(&record) {
                self.advance_request(turn, &record);
            } else if Kind::BackgroundTask.is_kind_of(&record) {
                self.resume_background_task(turn, owner, number_of(&record));
            } else if Kind::Slot.is_kind_of(&record) {
                self.lapse(turn, &record);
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
            } else if Kind::Staged.is_kind_of(&record) {
                self.discard_staged(turn, owner);
            } else {
                self.records.remove(&record);
            }
        }
    }

    /// Ensures that an alarm fires no later than the earliest deadline.
    pub(super) fn set_alarm(&mut self, turn: &mut Turn<'_>) {
        if let Some((due, _)) = self.records.next_deadline()
            && self.alarms.last().is_none_or(|next| due < *next)
            && !self.has_due_alarm(turn)
        {
            self.alarms.push(due);
            let delay = due.saturating_sub(turn.now().as_micros());
            turn.wake(Duration::from_micros(delay), Wakeup::Alarm.to_string());
        }
    }

    /// Returns whether an alarm is about to fire, and may handle all deadlines that are due.
    fn has_due_alarm(&self, turn: &Turn<'_>) -> bool {
        let now = turn.now().as_micros();
        turn.rules.has_paced_deadlines() && self.alarms.last().is_some_and(|next| *next <= now)
    }
}
