//! Drops the timers, schedules and delayed errands that would keep a run from coming to rest.

use crate::HOUR;
use crate::calendar::START;
use crate::effect::{Answer, Due, Effect};
use crate::history::{Delivery, History};
use crate::message::{Address, Origin, Reply, Task, timer_tag};
use std::collections::BTreeMap;

/// How many calls of an entity may put something off after the last call from any client, and how
/// often a schedule may fire.
const MAX_ROUNDS: usize = 50;
/// Longer delays are dropped.
const MAX_DELAY: u64 = 10 * 366 * 24 * HOUR;
/// The name under which all that is dropped is counted.
pub(crate) const DROPPED_TIMER: &str = "dropped a timer";

/// How many calls of each entity have put something off.
#[derive(Default)]
pub(crate) struct Rounds(BTreeMap<Address, usize>);

/// Returns by how long an effect puts something off.
fn delay(effect: &Effect, clock: u64) -> Option<u64> {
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
    Some(date.saturating_sub(START + clock))
}

impl Rounds {
    pub(crate) fn reset(&mut self) {
        self.0.clear();
    }

    /// Removes the endless effects of a run. Returns whether it had any.
    pub(crate) fn limit(
        &mut self,
        task: &Task,
        is_first_run: bool,
        effects: &mut Vec<Effect>,
        clock: u64,
    ) -> bool {
        if !effects.iter().any(|effect| delay(effect, clock).is_some()) {
            return false;
        }
        let rounds = self.0.entry(task.entity().clone()).or_default();
        *rounds += usize::from(is_first_run);
        let mut has_dropped = false;
        effects.retain_mut(|effect| {
            if delay(effect, clock).is_none_or(|delay| *rounds <= MAX_ROUNDS && delay <= MAX_DELAY)
            {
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
    if timer.fired.len() < MAX_ROUNDS {
        return None;
    }
    let mut names = history.entities[delivery.task.entity()].timers.keys();
    let name = names.find(|name| timer_tag(name) == *tag)?;
    Some(Answer::Done(vec![
        Effect::Cancel(name.clone()),
        Effect::Return(Reply::new("ok", "null")),
    ]))
}
