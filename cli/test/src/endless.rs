//! Drops the timers, schedules and delayed pending requests that would keep a run from coming to rest.
//!
//! A *round* is a call that puts something off. An entity is over its limit once it has had too
//! many since the last call from any client, or has had them for too long.

use crate::DAY;
use crate::directive::MAX_SPAN;
use crate::effect::{Answer, Due, Effect};
use crate::grid::{ROUNDS, USUAL_ROUNDS};
use crate::history::{Delivery, History};
use crate::message::{Address, Origin, Reply, Task, timer_tag};
use crate::waits::SHORT_WAIT;
use chatroom_sim::plan::{Plan, PlanError};
use std::collections::BTreeMap;

/// The name under which all that is dropped is counted.
pub(crate) const DROPPED_TIMER: &str = "dropped a timer";
/// The name under which a run is counted that has left timers beyond its horizon, or schedules.
pub(crate) const CUT_AT_HORIZON: &str = "ended at the horizon";

/// How often a schedule fires before the entities can be at rest, unless the plan has more rounds.
const FIRINGS: usize = 3;
/// For how long more rounds than usual go on while a client waits, which makes time costly to skip.
const MAX_WAIT: u64 = 2 * 366 * DAY;

/// The rounds of one entity.
struct Series {
    count: usize,
    /// The date of the first.
    since: u64,
    is_over_limit: bool,
}

#[derive(Default)]
pub(crate) struct Rounds {
    by_entity: BTreeMap<Address, Series>,
    /// How many rounds an entity may have, and how often a schedule may fire.
    pub(crate) limit: usize,
    /// All rounds and calls of timers in the run.
    pub(crate) total: usize,
    /// Whether the plan has ended. Until then, its later calls may need a timer.
    pub(crate) is_ending: bool,
    pub(crate) is_client_waiting: bool,
}

/// Returns by how long an effect puts something off.
fn delay(effect: &Effect, today: u64) -> Option<u64> {
    if let Effect::PendingRequest(pending_request) = effect {
        return (pending_request.delay > 0).then_some(pending_request.delay);
    }
    let Effect::Timer { due, .. } = effect else {
        return None;
    };
    let date = match due {
        Due::After(delay) => return Some(*delay),
        Due::At(date) => *date,
        Due::Every(schedule) => schedule.next(schedule.from).ok()?,
    };
    Some(date.saturating_sub(today))
}

impl Rounds {
    pub(crate) fn new(plan: &Plan) -> Result<Self, PlanError> {
        Ok(Self {
            limit: ROUNDS.get(plan)? as usize,
            ..Self::default()
        })
    }

    /// Learns of a new call.
    pub(crate) fn observe(&mut self, origin: &Origin) {
        if *origin == Origin::Client {
            self.by_entity.clear();
        }
        self.total += usize::from(matches!(origin, Origin::Timer { .. }));
    }

    pub(crate) fn is_over_limit(&self, entity: &Address) -> bool {
        self.by_entity
            .get(entity)
            .is_some_and(|series| series.is_over_limit)
    }

    /// Returns whether so many rounds in so long a time are too many.
    fn are_endless(&self, count: usize, time: u64) -> bool {
        let longest = if self.is_client_waiting {
            MAX_WAIT
        } else {
            MAX_SPAN
        };
        count > self.limit || count > USUAL_ROUNDS as usize && time > longest
    }

    /// Returns whether a timer that has `fired` on these dates must fire again before the run ends.
    pub(crate) fn awaits(&self, fired: &[u64]) -> bool {
        match fired {
            _ if fired.len() < FIRINGS => true,
            [first, .., last] if self.limit > USUAL_ROUNDS as usize => {
                !self.are_endless(fired.len() + 1, last.saturating_sub(*first))
            }
            _ => false,
        }
    }

    /// Removes the endless effects of a run. Returns whether it had any.
    pub(crate) fn limit(
        &mut self,
        task: &Task,
        is_first_run: bool,
        effects: &mut Vec<Effect>,
        today: u64,
    ) -> bool {
        if !effects.iter().any(|effect| delay(effect, today).is_some()) {
            return false;
        }
        let earlier = self.by_entity.get(task.entity());
        let count = earlier.map_or(0, |series| series.count) + usize::from(is_first_run);
        let since = earlier.map_or(today, |series| series.since);
        let is_over_limit = self.are_endless(count, today.saturating_sub(since));
        let series = Series {
            count,
            since,
            is_over_limit,
        };
        self.by_entity.insert(task.entity().clone(), series);
        self.total += usize::from(is_first_run);
        // Time can't be skipped between timers that follow each other closely.
        let is_endless =
            |delay| delay > MAX_SPAN || is_over_limit && (self.is_ending || delay <= SHORT_WAIT);
        let mut has_dropped = false;
        effects.retain_mut(|effect| {
            if !delay(effect, today).is_some_and(is_endless) {
                return true;
            }
            has_dropped = true;
            let cancel = effect.takes_name().map(|name| Effect::Cancel(name.into()));
            cancel.map(|cancel| *effect = cancel).is_some()
        });
        has_dropped
    }
}

/// Returns the answer that ends a schedule in place of its handler, once it has fired too often.
pub(crate) fn end_schedule(history: &History, delivery: &Delivery) -> Option<Answer> {
    let (Origin::Timer { tag }, Some(timer)) = (&delivery.task.origin, &delivery.timer) else {
        return None;
    };
    let is_rapid = timer
        .upcoming
        .is_some_and(|[next, after]| after - next <= SHORT_WAIT);
    if timer.fired.len() < history.rounds.limit || !(history.rounds.is_ending || is_rapid) {
        return None;
    }
    let mut names = history.entities[delivery.task.entity()].timers.keys();
    let name = names.find(|name| timer_tag(name) == *tag)?;
    Some(Answer::Done(vec![
        Effect::Cancel(name.clone()),
        Effect::Return(Reply::new("ok", "null")),
    ]))
}
