//! Records what servers tell of an entity's events, dead letters and state.

use crate::application::Application;
use crate::history::{DeadLetter, History};
use crate::message::{Address, Call, Origin, fields, untag};
use crate::{Checked, violated};

/// Records the reply to `events`, and returns the number after which the subscriber continues.
pub(super) fn receive_events(
    history: &mut History,
    entity: &Address,
    after: usize,
    reply: &str,
) -> Checked<usize> {
    let [last, events] = fields(reply);
    let events: Vec<_> = events.split_terminator('\t').collect();
    let before = last
        .parse::<usize>()
        .ok()
        .and_then(|last| last.checked_sub(events.len()));
    let Some(before) = before.filter(|before| after == 0 || *before == after) else {
        return violated(
            "no-gap",
            format!(
                "the subscriber of {entity} asked for the events after {after}, and got {reply:?}"
            ),
        );
    };
    for (number, event) in (before + 1..).zip(&events) {
        // After `expired`, a replica that lags may serve old events again.
        let earlier = history
            .entity(entity)
            .received
            .insert(number, (*event).into());
        if earlier.is_some_and(|earlier| earlier != *event) {
            return violated(
                "no-gap",
                format!(
                    "the subscriber of {entity} got two different events with the number {number}"
                ),
            );
        }
    }
    Ok(before + events.len())
}

/// Records the reply to `dead`, and returns the number of its last letter.
pub(super) fn receive_dead_letters(
    history: &mut History,
    entity: &Address,
    reply: &str,
) -> Option<u64> {
    let letters = history.entity(entity).dead_letters.get_or_insert_default();
    let mut rest = reply;
    let mut last = None;
    while !rest.is_empty() {
        let [
            number,
            _age,
            origin,
            handler,
            arguments,
            code,
            _reason,
            more,
        ] = fields(rest);
        let arguments = untag(arguments).map_or(arguments, |(_, arguments)| arguments);
        letters.push(DeadLetter {
            origin: origin.into(),
            call: Call::new(&entity.kind, &entity.key, handler, arguments),
            code: code.into(),
        });
        last = number.parse().ok();
        rest = more;
    }
    last
}

/// Handles the reply to a `show` that is newer than all that the model knows of the entity. Returns
/// whether that is idle.
pub(super) fn receive_state(
    history: &mut History,
    application: &mut dyn Application,
    address: &Address,
    reply: &str,
) -> Checked<bool> {
    let [state, status, _, timers, deferred, last, _, _, reason] = fields(reply);
    if status != "idle" {
        let size = reason.strip_prefix("the shard holds ");
        let size = size.and_then(|rest| rest.split_once(' ')?.0.parse().ok());
        history.largest_shard = history.largest_shard.max(size.unwrap_or(0));
        return Ok(false);
    }
    application.catch_up(history, address, state, None)?;
    history.end_held(address)?;
    let entity = &history.entities[address];
    // Servers owe no reply to a send without a callback, and a task does not say if it has one.
    let owed = entity
        .deferred
        .iter()
        .filter(|index| history.deliveries[**index].task.origin == Origin::Client);
    let owed = owed.count()..=entity.deferred.len();
    let expected = [entity.timers.len(), entity.events.len()];
    let of_background_tasks = history.attempts.iter().map(|attempt| attempt.events.len());
    let events = entity.events.len()..=entity.events.len() + of_background_tasks.sum::<usize>();
    let agrees = timers.parse() == Ok(entity.timers.len())
        && last.parse().is_ok_and(|last| events.contains(&last))
        && deferred.parse().is_ok_and(|count| owed.contains(&count));
    if application.is_traceable() && !agrees {
        return violated(
            "atomic",
            format!(
                "{address} has {timers} timers, {last} events and {deferred} deferred calls: expected {expected:?} and {owed:?}"
            ),
        );
    }
    Ok(true)
}
