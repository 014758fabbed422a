//! Checks the callbacks of all pending requests, and the calls that posts make.

use super::{Tolerance, check_reply};
use crate::effect::RequestKind;
use crate::history::{Begun, Delivery, History};
use crate::message::{Origin, Reply};
use crate::{Checked, violated};
use chatroom_sim::sometimes::Sometimes;

/// Checks that a pending request's callback has run once, and with `cancelled` exactly if it was.
/// Returns that call and its result.
pub(super) fn callback<'a>(
    history: &'a History,
    begun: &Begun,
) -> Checked<Option<(&'a Delivery, &'a Reply)>> {
    let pending_request = &begun.pending_request;
    let callbacks: Vec<_> = begun
        .callbacks
        .iter()
        .map(|index| &history.deliveries[*index])
        .collect();
    let origins: Vec<_> = callbacks
        .iter()
        .map(|callback| &callback.task.origin)
        .collect();
    match (&*callbacks, &*origins) {
        ([], _) if pending_request.callback.is_empty() => Ok(None),
        ([callback], [Origin::Callback(result)])
            if callback.task.call.arguments == pending_request.context
                && (result.code == "cancelled") == begun.cancelled.is_some() =>
        {
            Ok(Some((callback, result)))
        }
        _ => violated(
            "one-result",
            format!(
                "the callback of {} got {origins:?}: expected one result, which is {}`cancelled`",
                pending_request.call,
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
        let (Origin::Entity, Some(tag)) = (&delivery.task.origin, delivery.task.pending_request)
        else {
            continue;
        };
        let call = &delivery.task.call;
        if !history
            .pending_requests
            .iter()
            .any(|begun| begun.tag == tag && begun.pending_request.call == *call)
        {
            return violated(
                "atomic",
                format!("{call} ran, but no committed run posted it"),
            );
        }
        if history.arrivals[&tag] != index {
            return violated("exactly-once", format!("{call} took effect twice"));
        }
    }
    for (index, begun) in history.pending_requests.iter().enumerate() {
        check_order(history, &history.pending_requests[..index], begun)?;
        if let RequestKind::Post { timeout } = begun.pending_request.kind {
            check_post(history, begun, timeout, tolerance, counts)?;
        }
    }
    Ok(())
}

/// Checks that a pending request's result follows the callbacks of the `earlier` holders of its name.
fn check_order(history: &History, earlier: &[Begun], begun: &Begun) -> Checked {
    let name = &begun.pending_request.name;
    if name.is_empty() || begun.cancelled.is_some() || begun.callbacks.is_empty() {
        return Ok(());
    }
    for other in earlier {
        if other.pending_request.name == *name
            && history.owner(other) == history.owner(begun)
            && other.callbacks.first() > begun.callbacks.first()
        {
            let text = format!(
                "{} called back after {}, which had taken its name {name:?}",
                other.pending_request.call, begun.pending_request.call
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
    let call = &begun.pending_request.call;
    let delay = begun.pending_request.delay;
    let arrival = history
        .arrivals
        .get(&begun.tag)
        .map(|index| &history.deliveries[*index]);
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
