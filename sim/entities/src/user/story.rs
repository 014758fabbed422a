//! Tells a run in the application's own terms: one line for each run of a handler, and each fault.

use crate::history::{Delivery, Entry, History};
use crate::message::{Answer, Effect, Origin, excerpt};
use crate::{MS, SECOND};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The middle of a longer story is left out.
const MAX_LINES: usize = 40;
/// A state of up to this many bytes is shown whole.
const SHORT_STATE: usize = 60;

pub(super) fn tell(history: &History) -> Vec<String> {
    let start = history.timeline.first().map_or(0, |(at, _)| *at);
    let mut lines = Vec::new();
    for (at, entry) in &history.timeline {
        let (who, what) = match entry {
            Entry::Fault(text) => ("fault", text.clone()),
            Entry::Run { delivery, run } => {
                let delivery = &history.deliveries[*delivery];
                let answer = |run: usize| delivery.runs.get(run).map(|run| &run.answer);
                if *run > 1
                    && matches!(answer(*run), Some(Answer::Again(_)))
                    && answer(*run) == answer(run - 1)
                {
                    continue;
                }
                (cause(delivery, *run), describe_run(delivery, *run))
            }
        };
        lines.push(format!("{:>9}  {who:<8}  {what}", seconds(at - start)));
    }
    if lines.len() > MAX_LINES {
        let middle = MAX_LINES / 2..lines.len() - MAX_LINES / 2;
        let gap = format!("… {} more lines …", middle.len());
        lines.splice(middle, [gap]);
    }
    lines
}

fn seconds(time: u64) -> String {
    format!("{}.{:03}s", time / SECOND, time % SECOND / MS)
}

fn cause(delivery: &Delivery, run: usize) -> &'static str {
    match delivery.task.origin {
        _ if run > 0 => "repeat",
        Origin::Client => "client",
        Origin::Entity => "send",
        Origin::Timer { .. } => "timer",
        Origin::Callback(_) => "callback",
    }
}

fn describe_run(Delivery { task, runs, .. }: &Delivery, run: usize) -> String {
    let mut call = task.call.to_string();
    if let Origin::Callback(reply) = &task.origin {
        call += &format!(" with {reply}");
    }
    let mut parts = Vec::new();
    match runs.get(run).map(|run| (&run.answer, run.is_discarded)) {
        None | Some((Answer::Crashed, _)) => parts.push("does not return".into()),
        Some((Answer::Again(reason), _)) => {
            parts.push(format!("asks for a retry: {}", excerpt(reason)))
        }
        Some((Answer::Done(_), true)) => parts.push("runs, but its result is lost".into()),
        Some((answer @ Answer::Done(effects), false)) => {
            parts.extend(effects.iter().filter_map(describe_effect));
            parts.dedup();
            let state = answer.state_after(&task.state);
            if state != task.state && !state.is_empty() {
                parts.push(format!(
                    "state {}",
                    excerpt(&changes(&task.state, state).unwrap_or_else(|| state.into()))
                ));
            }
        }
    }
    if parts.is_empty() {
        call
    } else {
        format!("{call} -> {}", parts.join("; "))
    }
}

/// Abbreviates a long state to the fields that have changed. Returns `None` to have it shown whole.
fn changes(before: &str, after: &str) -> Option<String> {
    let parse = |state| serde_json::from_str::<BTreeMap<String, &RawValue>>(state).ok();
    let (old, new) = (parse(before)?, parse(after)?);
    let changed = new
        .iter()
        .filter(|(name, value)| old.get(*name).is_none_or(|old| old.get() != value.get()));
    let changed = Vec::from_iter(changed.map(|(name, value)| format!("{name:?}:{value}")));
    let helps = after.len() > SHORT_STATE && (1..new.len()).contains(&changed.len());
    helps.then(|| format!("{{{},…}}", changed.join(",")))
}

/// Leaves out sends and timers, which get lines of their own when they run.
fn describe_effect(effect: &Effect) -> Option<String> {
    match effect {
        Effect::Return(reply) => (reply.value != "null").then(|| reply.to_string()),
        Effect::Defer => Some("defers".into()),
        Effect::Reply { reply, .. } => Some(format!("replies {reply}")),
        Effect::Delete => Some("deletes itself".into()),
        Effect::Ask { route, message, .. } => Some(format!("asks {route} {:?}", excerpt(message))),
        Effect::Event(event) => Some(format!("publishes {}", excerpt(event))),
        Effect::State(_) | Effect::Send { .. } | Effect::Timer { .. } | Effect::Cancel(_) => None,
    }
}
