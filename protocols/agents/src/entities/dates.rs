//! Timers for a date, and schedules.
//!
//! Replicas have no calendar. A server logs that a date has come, and which date of a schedule is
//! next, as its supervisors tell it. The present date is not stored, so a clock that was wrong
//! leaves no trace, except in the plans that were made by it. Those are made again.

use super::dated::{Dated, ScheduleState, index_key, stuck_mark};
use super::records::{Kind, NO_DEADLINE, name_of, number_of, owner_of};
use super::timers::due_at_a_time;
use super::timers::{MINUTE, Timer};
use super::{Bug, Entities};
use crate::agent::Turn;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::{Plan, Schedule};
use chatroom_entity_protocol::{Invocation, Lineage};
use chatroom_machine::Duration;

/// A schedule that fires at most this many milliseconds late has missed no date.
const GRACE: u64 = 2_000;
/// A clock that goes back by more milliseconds than this has been corrected, and schedules follow
/// it. After a smaller step they wait, and so repeat no run.
const CORRECTION: u64 = 3 * 3_600_000;

/// A schedule that needs its next date.
pub(crate) struct Unplanned<'a> {
    /// What the plan must quote.
    pub(crate) number: u64,
    pub(crate) key: &'a str,
    pub(crate) name: &'a str,
    pub(crate) schedule: Schedule<'a>,
    pub(crate) after: u64,
}

/// What happens to a schedule. Dates are in milliseconds since 1970.
#[derive(Clone, Copy)]
enum Change {
    AwaitDate,
    Plan {
        today: u64,
        next: u64,
    },
    /// The supervisor knows no next date, and is asked again at the log time `at`.
    AskAgain {
        today: u64,
        at: Duration,
    },
    Fire {
        today: u64,
        call: u64,
    },
}

impl Entities {
    /// Sets a timer for `date` or, with a schedule, for each of its dates after `date`.
    pub(super) fn set_dated(
        &mut self,
        record: &[u8],
        date: u64,
        schedule: Option<Schedule<'_>>,
        invocation: Invocation<'_>,
        mut lineage: Lineage<'_>,
    ) {
        if schedule.is_some() {
            // Each run begins a trace of its own.
            lineage.trace = "";
        }
        let dated = Dated {
            number: self.next_number(),
            state: schedule.map_or(ScheduleState::Planned, |_| ScheduleState::AwaitingDate),
            date,
            planned_on: 0,
            schedule,
        };
        let timer = Timer::new(invocation, lineage, Some(dated));
        self.store_timer(record, &timer, NO_DEADLINE);
    }

    /// Returns whether the timer under the key `record` already makes this call on this schedule.
    pub(super) fn repeats(&self, record: &[u8], new: Schedule<'_>, call: Invocation<'_>) -> bool {
        self.timer(record).is_some_and(|timer| {
            let old = timer.schedule().map(|old| (old.rule, old.zone));
            timer.invocation == call && old == Some((new.rule, new.zone))
        })
    }

    /// Changes a schedule, which gets a new number.
    fn update_schedule(&mut self, record: &[u8], change: Change) {
        let encoded = Vec::from(self.records.get(record).expect("the schedule exists"));
        let mut timer = Timer::decode(&encoded).expect("a schedule keeps its call");
        let dated = timer.dated.as_mut().expect("a schedule has dates");
        dated.number = self.next_number();
        timer.call = Timer::NO_CALL;
        let mut deadline = NO_DEADLINE;
        match change {
            Change::AwaitDate => dated.state = ScheduleState::AwaitingDate,
            Change::Plan { today, next } => {
                dated.state = ScheduleState::Planned;
                dated.planned_on = today;
                dated.date = next;
            }
            Change::AskAgain { today, at } => {
                dated.state = ScheduleState::Unanswered;
                dated.planned_on = today;
                deadline = at.as_micros();
            }
            Change::Fire { today, call } => {
                dated.state = ScheduleState::Fired;
                timer.call = call;
                if today.saturating_sub(dated.date) > GRACE {
                    dated.date = today;
                }
            }
        }
        self.store_timer(record, &timer, deadline);
    }

    /// Lets a schedule wait for its next date.
    pub(super) fn unplan(&mut self, record: &[u8]) {
        self.update_schedule(record, Change::AwaitDate);
    }

    /// Handles a supervisor's answer for a schedule of `key`, unless that has changed meanwhile.
    pub(super) fn plan(&mut self, turn: &Turn<'_>, key: &str, plan: Plan<'_>) {
        let record = Kind::Timer.with(key, plan.name);
        let is_asked = |dated: Dated<'_>| {
            dated.number == plan.ticket.number
                && dated.schedule.is_some()
                && dated.state != ScheduleState::Fired
        };
        let dated = self.timer(&record).and_then(|timer| timer.dated);
        if plan.ticket.epoch != turn.epoch || !dated.is_some_and(is_asked) {
            return;
        }
        let today = plan.today;
        let change = match plan.next {
            Some(next) => Change::Plan { today, next },
            None => Change::AskAgain {
                today,
                at: turn.now() + MINUTE,
            },
        };
        self.update_schedule(&record, change);
        // The mark stays while the question is repeated, so that an alert sees no gap.
        let mark = stuck_mark(key, plan.name);
        if plan.next.is_some() {
            self.records.remove(&mark);
        } else if turn.rules.marks_stuck_schedules() {
            self.records.put(&mark, &record);
        }
    }

    /// Returns the keys of the records of an entity's schedules whose last plan had no date.
    pub(super) fn stuck_schedules(&self, key: &str) -> impl Iterator<Item = &[u8]> + use<'_> {
        let marks = self.records.with_prefix(stuck_mark(key, ""));
        marks.map(|mark| mark.value)
    }

    /// Describes the first of these for an operator.
    pub(super) fn describe_stuck_schedule(&self, key: &str) -> Option<String> {
        let record = self.stuck_schedules(key).next()?;
        let name = name_of(record);
        let Schedule { rule, zone, .. } = self.timer(record)?.schedule()?;
        Some(format!(
            "the supervisor knows no next date for the schedule {name:?}, {rule} in {zone}: mend \
             the cause that it has logged, or cancel the schedule"
        ))
    }

    /// Returns whether any timer waits for a date or a plan.
    pub(crate) fn needs_dates(&self) -> bool {
        let has = |kind: Kind| self.records.first(&[kind as u8]).is_some();
        has(Kind::Date) || has(Kind::Plan)
    }

    /// Returns the key of the record of the first timer that is due `today`.
    pub(crate) fn first_due(&self, mut today: u64) -> Option<&[u8]> {
        if self.injects(Bug::DateEarly) {
            today = today.saturating_add(2_000);
        }
        let first = self.records.first(&[Kind::Date as u8])?;
        (*first.key <= *index_key(Kind::Date, today, u64::MAX)).then_some(first.value)
    }

    /// Fires the first timers that are due `today`.
    pub(super) fn fire_dates(&mut self, turn: &Turn<'_>, today: u64) {
        for _ in 0..due_at_a_time(turn) {
            let Some(record) = self.first_due(today).map(Vec::from) else {
                break;
            };
            let call = self.fire_timer(turn, &record);
            if self.is_schedule(&record) {
                self.update_schedule(&record, Change::Fire { today, call });
            }
        }
    }

    /// Returns the schedules that need a date. With `corrects`, those that were planned long after
    /// `today` are among them.
    pub(crate) fn unplanned(
        &self,
        today: u64,
        corrects: bool,
    ) -> impl Iterator<Item = Unplanned<'_>> {
        let future = today.saturating_add(CORRECTION);
        let first = index_key(Kind::Plan, if corrects { future } else { u64::MAX }, 0);
        let entries = self.records.starting_at(&first);
        let entries = entries.take_while(|entry| Kind::Plan.is_kind_of(entry.key));
        entries.filter_map(move |entry| {
            let dated = self.timer(entry.value)?.dated?;
            let mut schedule = dated.schedule?;
            if schedule.from > future {
                // It was set by the wrong clock, and must not wait until the right one gets there.
                schedule.from = 0;
            }
            let is_wrong = dated.state == ScheduleState::Planned || dated.date > future;
            Some(Unplanned {
                number: number_of(entry.key),
                key: owner_of(entry.value),
                name: name_of(entry.value),
                schedule,
                after: schedule.from.max(if is_wrong { today } else { dated.date }),
            })
        })
    }
}
