//! Checks that each call has the caller and the trace of the call that has caused it.

use crate::effect::Effect;
use crate::history::{Delivery, History};
use crate::message::{Lineage, Task};
use crate::{Checked, violated};
use std::collections::BTreeMap;

fn trace_id(lineage: &Lineage) -> Option<&str> {
    lineage.trace.split('-').nth(1)
}

pub(super) fn check(history: &History) -> Checked {
    // Each call of the exerciser has arguments of its own.
    let mut causes = BTreeMap::new();
    for request in &history.requests {
        causes.insert(&request.made.call.arguments, &request.made.lineage);
    }
    for delivery in &history.deliveries {
        let caused = delivery
            .effects()
            .iter()
            .flat_map(caused_arguments)
            .flatten();
        causes.extend(caused.map(|arguments| (arguments, &delivery.task.lineage)));
    }
    for Delivery { task, timer, .. } in &history.deliveries {
        match timer {
            Some(timer) => {
                let cause = &history.deliveries[timer.set_by].task.lineage;
                check_task(task, cause, timer.schedule().is_some())?;
            }
            None => check_caused(task, &causes)?,
        }
    }
    let mut attempts = history.attempts.iter();
    attempts.try_for_each(|attempt| check_caused(&attempt.task, &causes))
}

/// Returns the arguments of the call that an effect makes, and those of its callback.
const fn caused_arguments(effect: &Effect) -> [Option<&String>; 2] {
    match effect {
        Effect::Send { call, context, .. } => [Some(&call.arguments), Some(context)],
        Effect::PendingRequest(pending_request) => [
            Some(&pending_request.call.arguments),
            Some(&pending_request.context),
        ],
        Effect::Ask { context, .. } => [None, Some(context)],
        _ => [None, None],
    }
}

fn check_caused(task: &Task, causes: &BTreeMap<&String, &Lineage>) -> Checked {
    let cause = causes.get(&task.call.arguments);
    cause.map_or(Ok(()), |cause| check_task(task, cause, false))
}

fn check_task(task: &Task, cause: &Lineage, begins_trace: bool) -> Checked {
    let Task { call, lineage, .. } = task;
    let shares_trace = trace_id(cause).map(|id| Some(id) == trace_id(lineage));
    if lineage.caller != cause.caller || shares_trace == Some(begins_trace) {
        return violated(
            "lineage",
            format!("{call} has {lineage:?}, and its cause {cause:?}"),
        );
    }
    Ok(())
}
