//! The part of a timer's record that only [dates and schedules](super::dates) have.

use super::records::Kind;
use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::Schedule;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScheduleState {
    /// It waits for its date.
    Planned,
    /// A schedule's call is in the mailbox.
    Fired,
    /// A schedule waits for a supervisor to tell its next date.
    AwaitingDate,
    /// The supervisor knew none. The question is repeated at the timer's deadline.
    Unanswered,
}

/// What a timer for a date has beside its call.
#[derive(Clone, Copy)]
pub(super) struct Dated<'a> {
    /// Is new in each state, so that a late plan is ignored. It also orders equal dates.
    pub(super) number: u64,
    pub(super) state: ScheduleState,
    /// When it is due if it is planned, and otherwise the date after which it is due next.
    pub(super) date: u64,
    /// The date on which a schedule was last planned.
    pub(super) planned_on: u64,
    pub(super) schedule: Option<Schedule<'a>>,
}

impl<'a> Dated<'a> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for number in [self.number, self.state as u64, self.date, self.planned_on] {
            out.number(number);
        }
        out.list(self.schedule, |out, schedule| {
            out.bytes(schedule.rule.as_bytes());
            out.bytes(schedule.zone.as_bytes());
            out.number(schedule.from);
        });
    }

    pub(super) fn read(from: &mut &'a [u8]) -> Option<Self> {
        const STATES: [ScheduleState; 4] = [
            ScheduleState::Planned,
            ScheduleState::Fired,
            ScheduleState::AwaitingDate,
            ScheduleState::Unanswered,
        ];
        let read_schedule = |from: &mut &'a [u8]| {
            Some(Schedule {
                rule: from.text()?,
                zone: from.text()?,
                from: from.number()?,
            })
        };
        Some(Self {
            number: from.number()?,
            state: *STATES.get(from.small::<usize>()?)?,
            date: from.number()?,
            planned_on: from.number()?,
            schedule: from.list(read_schedule)?.pop(),
        })
    }

    /// Returns the keys of the records through which the timer is found.
    pub(super) fn index_keys(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let (due, planned_on) = match self.state {
            ScheduleState::Planned => (Some(self.date), self.schedule.map(|_| self.planned_on)),
            ScheduleState::AwaitingDate => (None, Some(u64::MAX)),
            ScheduleState::Fired | ScheduleState::Unanswered => (None, None),
        };
        let due = due.map(|date| index_key(Kind::Date, date, self.number));
        due.into_iter()
            .chain(planned_on.map(|date| index_key(Kind::Plan, date, self.number)))
    }
}

pub(super) fn index_key(kind: Kind, date: u64, number: u64) -> Vec<u8> {
    kind.with("", [date, number].map(u64::to_be_bytes).as_flattened())
}

/// Returns the key of the record that marks a schedule as stuck, and holds the key of its timer. It
/// sorts after the numbered marks of background tasks.
pub(super) fn stuck_mark(key: &str, name: &str) -> Vec<u8> {
    let mut mark = Kind::Stuck.numbered(key, u64::MAX);
    mark.push(0);
    mark.extend_from_slice(name.as_bytes());
    mark
}
