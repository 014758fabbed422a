//! Drops the timers, schedules and delayed errands that would keep a run from coming to rest.
//!
//! A *round* is a call that puts something off. An entity is *tired* once it has had too many since
//! the last call from any client.

use crate::directive::MAX_SPAN;
use crate::effect::{Answer, Due, Effect};
use crate::grid::ROUNDS;
use crate::history::{Delivery, History};
use crate::message::{Address, Origin, Reply, Task, timer_tag};
use crate::waits::SHORT_WAIT;
use chatroom_sim::plan::{Plan, PlanError};
use std::collections::BTreeMap;

/// The name under which all that is dropped is counted.
pub(crate) const DROPPED_TIMER: &str = "dropped a timer";
/// The name under which a run is counted that has left timers beyond its horizon.
pub(crate) const CUT_AT_HORIZON: &str = "ended at the horizon";

#[derive(Default)]
pub(crate) struct Rounds {
    by_entity: BTreeMap<Address, usize>,
    /// How many rounds an entity may have, and how often a schedule may fire.
    pub(crate) limit: usize,
    /// All rounds and calls of timers in the run.
    pub(crate) total: usize,
    /// Whether the plan has ended. Until then, its later calls may need a timer.
    pub(crate) is_ending: bool,
}

/// Returns by how long an effect puts something off.
fn delay(effect: &Effect, today: u64) -> Option<u64> {
    if let Effect::Errand(errand) = effect {
        return (errand.delay > 0).then_some(errand.delay);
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

    pub(crate) fn is_tired(&self, entity: &Address) -> bool {
        (self.by_entity.get(entity)).is_some_and(|rounds| *rounds > self.limit)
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
        *self.by_entity.entry(task.entity().clone()).or_default() += usize::from(is_first_run);
        self.total += usize::from(is_first_run);
        let is_tired = self.is_tired(task.entity());
        // Time can't be skipped between timers that follow each other closely.
        let is_endless =
            |delay| delay > MAX_SPAN || is_tired && (self.is_ending || delay <= SHORT_WAIT);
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
    let is_rapid = (timer.upcoming).is_some_and(|[next, after]| after - next <= SHORT_WAIT);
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
