//! The model of a timer, which may be one for a date or for a schedule.

use super::Entity;
use crate::calendar::Schedule;
use crate::effect::{Due, Effect};
use crate::message::Call;

#[derive(Clone)]
pub(crate) struct Timer {
    pub(crate) call: Call,
    pub(crate) due: Due,
    /// The delivery that set it, and the time of its run.
    pub(crate) set_by: usize,
    pub(crate) set_at: u64,
    /// The dates for which a schedule has fired.
    pub(crate) fired: Vec<u64>,
    /// The next two dates of a schedule. Servers may plan an earlier one, or pass over the first.
    pub(crate) upcoming: Option<[u64; 2]>,
}

impl Timer {
    pub(super) fn new(call: Call, due: Due, set_by: usize, set_at: u64) -> Self {
        let mut timer = Self {
            call,
            due,
            set_by,
            set_at,
            fired: Vec::new(),
            upcoming: None,
        };
        timer.plan(0);
        timer
    }

    pub(crate) const fn schedule(&self) -> Option<&Schedule> {
        match &self.due {
            Due::Every(schedule) => Some(schedule),
            Due::After(_) | Due::At(_) => None,
        }
    }

    pub(super) fn plan(&mut self, after: u64) {
        self.upcoming = self.schedule().and_then(|schedule| {
            let next = schedule.next(after.max(schedule.from)).ok()?;
            Some([next, schedule.next(next).unwrap_or(next)])
        });
    }

    /// Returns whether this is the same schedule as `other`, which then stays as it is.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        let schedules = self.schedule().zip(other.schedule());
        self.call == other.call
            && schedules.is_some_and(|(new, old)| new.rule == old.rule && new.zone == old.zone)
    }
}

impl Entity {
    /// Returns whether `effect` is a pending request that shares its name with an unnamed schedule.
    pub(crate) fn spares_timer(&self, effect: &Effect) -> bool {
        let Effect::PendingRequest(pending_request) = effect else {
            return false;
        };
        let timer = self.timers.get(&pending_request.name);
        timer.is_some_and(|timer| timer.due.is_unnamed())
    }
}
