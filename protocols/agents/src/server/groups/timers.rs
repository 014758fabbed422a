//! When the local replicas must run without input. Groups are given by their indexes.

use crate::server::setup::TICK;
use alloc::collections::{BTreeMap, BTreeSet};
use chatroom_machine::Instant;

#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// The groups whose replicas need the next tick.
    pub(crate) ticking: BTreeSet<usize>,
    ticks_at: Option<Instant>,
    alarms: BTreeSet<(Instant, usize)>,
    alarm_of: BTreeMap<usize, Instant>,
}

impl Timers {
    /// Schedules a tick, unless one is scheduled.
    pub(crate) fn request_tick(&mut self, now: Instant) {
        self.ticks_at.get_or_insert(now + TICK);
    }

    /// Returns whether the scheduled tick is due, and if so forgets it.
    pub(crate) fn take_tick(&mut self, now: Instant) -> bool {
        self.ticks_at.take_if(|at| *at <= now).is_some()
    }

    /// Replaces a group's alarm.
    pub(crate) fn set_alarm(&mut self, group: usize, due: Option<Instant>) {
        let before = match due {
            Some(at) => self.alarm_of.insert(group, at),
            None => self.alarm_of.remove(&group),
        };
        if before != due {
            if let Some(before) = before {
                self.alarms.remove(&(before, group));
            }
            self.alarms.extend(due.map(|at| (at, group)));
        }
    }

    /// Removes an alarm that is due, and returns its group.
    pub(crate) fn take_alarm(&mut self, now: Instant) -> Option<usize> {
        let (at, group) = self.alarms.first().copied().filter(|(at, _)| *at <= now)?;
        self.alarms.remove(&(at, group));
        self.alarm_of.remove(&group);
        Some(group)
    }

    /// Forgets all groups, because a new table has changed their indexes.
    pub(crate) fn forget_groups(&mut self) {
        self.ticking.clear();
        self.alarms.clear();
        self.alarm_of.clear();
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let alarm = self.alarms.first().map(|(at, _)| *at);
        alarm.into_iter().chain(self.ticks_at).min()
    }
}
