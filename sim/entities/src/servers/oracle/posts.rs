//! Checks the callbacks of all errands, and the calls that posts make.

use super::{Tolerance, check_reply};
use crate::effect::ErrandKind;
use crate::history::{Begun, Delivery, History};
use crate::message::{Origin, Reply};
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;

/// Checks that an errand's callback has run once, and with `cancelled` exactly if it was. Returns
/// that call and its result.
pub(super) fn callback<'a>(
    history: &'a History,
    begun: &Begun,
) -> Checked<Option<(&'a Delivery, &'a Reply)>> {
    let errand = &begun.errand;
    let callbacks = Vec::from_iter(
        begun
            .callbacks
            .iter()
            .map(|index| &history.deliveries[*index]),
    );
    let origins = Vec::from_iter(callbacks.iter().map(|callback| &callback.task.origin));
    match (&*callbacks, &*origins) {
        ([], _) if errand.callback.is_empty() => Ok(None),
        ([callback], [Origin::Callback(result)])
            if callback.task.call.arguments == errand.context
                && (result.code == "cancelled") == begun.cancelled.is_some() =>
        {
            Ok(Some((callback, result)))
        }
        _ => violated(
            "one-result",
            format!(
                "the callback of {} got {origins:?}: expected one result, which is {}`cancelled`",
                errand.call,
                if begun.cancelled.is_some() {
                    ""
                } else {
                    "not "
                }
            ),
        ),
    }
}

pub(super) fn check(history: &History, tolerance: Tolerance, counts: &mut Sometimes) -> Checked {
    for (index, delivery) in history.deliveries.iter().enumerate() {
        let (Origin::Entity, Some(tag)) = (&delivery.task.origin, delivery.task.errand) else {
            continue;
        };
        let call = &delivery.task.call;
        if !(history.errands.iter()).any(|begun| begun.tag == tag && begun.errand.call == *call) {
            return violated(
                "atomic",
                format!("{call} ran, but no committed run posted it"),
            );
        }
        if history.arrivals[&tag] != index {
            return violated("exactly-once", format!("{call} took effect twice"));
        }
    }
    for (index, begun) in history.errands.iter().enumerate() {
        check_order(history, &history.errands[..index], begun)?;
        if let ErrandKind::Post { timeout } = begun.errand.kind {
            check_post(history, begun, timeout, tolerance, counts)?;
        }
    }
    Ok(())
}

/// Checks that an errand's result follows the callbacks of the `earlier` holders of its name.
fn check_order(history: &History, earlier: &[Begun], begun: &Begun) -> Checked {
    let name = &begun.errand.name;
    if name.is_empty() || begun.cancelled.is_some() || begun.callbacks.is_empty() {
        return Ok(());
    }
    for other in earlier {
        if other.errand.name == *name
            && history.owner(other) == history.owner(begun)
            && other.callbacks.first() > begun.callbacks.first()
        {
            let text = format!(
                "{} called back after {}, which had taken its name {name:?}",
                other.errand.call, begun.errand.call
            );
            return violated("one-result", text);
        }
    }
    Ok(())
}

fn check_post(
    history: &History,
    begun: &Begun,
    timeout: Option<u64>,
    tolerance: Tolerance,
    counts: &mut Sometimes,
) -> Checked {
    let (call, delay) = (&begun.errand.call, begun.errand.delay);
    let arrival = (history.arrivals.get(&begun.tag)).map(|index| &history.deliveries[*index]);
    let leaves_at = tolerance.earliest(begun.due, delay);
    if let Some(arrival) = arrival {
        if arrival.at < leaves_at {
            let text = format!(
                "{call} ran at {} µs, but was due at {} µs",
                arrival.at, begun.due
            );
            return violated("timers", text);
        }
        if begun.cancelled.is_some_and(|(_, at)| at < leaves_at) {
            let text = format!("{call} ran, but was cancelled before it was due");
            return violated("timers", text);
        }
    }
    let Some((callback, result)) = callback(history, begun)? else {
        return Ok(());
    };
    match (&*result.code, timeout) {
        ("cancelled", _) => counts.hit("cancelled a post"),
        ("timeout", Some(timeout)) => {
            if callback.at < tolerance.earliest(begun.due + timeout, delay + timeout) {
                let text = format!("{call} timed out early, at {} µs", callback.at);
                return violated("timers", text);
            }
            counts.hit("timed a post out");
        }
        _ => check_reply(
            call,
            Some(result),
            arrival.and_then(|arrival| arrival.reply.as_ref()),
        )?,
    }
    Ok(())
}
