//! Tells a run in the application's own terms: one line for each run of a handler or task, and
//! for each fault.

use crate::effect::{Answer, Due, Edit, Effect, ErrandKind};
use crate::history::{Attempt, Delivery, Entry, History, Run};
use crate::message::{Origin, Task, excerpt};
use crate::rollout::Code;
use crate::{DAY, MS, SECOND};
use jiff::Timestamp;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The middle of a longer story is left out.
const MAX_LINES: usize = 40;
/// A state of up to this many bytes is shown whole.
const SHORT_STATE: usize = 60;

pub(super) fn tell(history: &History) -> Vec<String> {
    let start = history.timeline.first().map_or(0, |(at, _)| *at);
    let mut lines = Vec::new();
    for (position, (at, entry)) in history.timeline.iter().enumerate() {
        let (who, what) = match entry {
            Entry::Fault(text) => ("fault", text.clone()),
            Entry::Step(cause, text) => (*cause, text.clone()),
            Entry::Cancelled(text) => ("cancel", text.clone()),
            Entry::Attempt(index) => ("task", describe_attempt(&history.attempts[*index])),
            Entry::Query(task, answer) => {
                ("query", sentence(task, &describe(task, answer.as_ref())))
            }
            Entry::Run {
                delivery: index,
                run,
            } => {
                let delivery = &history.deliveries[*index];
                let answer = |run: usize| delivery.runs.get(run).map(|run| &run.answer);
                if *run > 1
                    && matches!(answer(*run), Some(Answer::Again(_)))
                    && answer(*run) == answer(run - 1)
                {
                    continue;
                }
                (cause(delivery, *run), describe_run(history, *index, *run))
            }
        };
        let code = match history.version_of(position) {
            Some(Code::Old) => "old ",
            Some(Code::New) => "new ",
            None => "",
        };
        lines.push(format!(
            "{:>9}  {who:<8}  {code}{what}",
            seconds(at - start)
        ));
    }
    if lines.len() > MAX_LINES {
        let middle = MAX_LINES / 2..lines.len() - MAX_LINES / 2;
        let gap = format!("… {} more lines …", middle.len());
        lines.splice(middle, [gap]);
    }
    lines
}

fn seconds(time: u64) -> String {
    match time / DAY {
        0 => format!("{}.{:03}s", time / SECOND, time % SECOND / MS),
        days => {
            let minutes = time % DAY / (60 * SECOND);
            format!("{days}d {:02}:{:02}", minutes / 60, minutes % 60)
        }
    }
}

fn date(date: u64) -> String {
    let timestamp = Timestamp::from_second((date / SECOND).cast_signed());
    timestamp.map_or_else(
        |_| "a date after the year 9999".into(),
        |date| date.to_string(),
    )
}

fn cause(delivery: &Delivery, run: usize) -> &'static str {
    match delivery.task.origin {
        _ if run > 0 => "repeat",
        Origin::Client => "client",
        Origin::Entity => "send",
        Origin::Timer { .. } if delivery.task.date.is_some() => "date",
        Origin::Timer { .. } => "timer",
        Origin::Query => "query",
        Origin::Job(_) => "task",
        Origin::Callback(_) => "callback",
    }
}

fn describe_run(history: &History, index: usize, run: usize) -> String {
    let Delivery { task, runs, .. } = &history.deliveries[index];
    let run = runs.get(run);
    if run.is_some_and(|run| run.is_discarded && matches!(run.answer, Answer::Done(_))) {
        return sentence(task, &["runs, but its result is lost".into()]);
    }
    let mut parts = Vec::new();
    if run.is_some_and(Run::may_commit) {
        let errands = history.errands.iter();
        let cancelled = errands.filter(|begun| begun.cancelled.is_some_and(|(by, _)| by == index));
        parts.extend(cancelled.map(|begun| format!("cancels {}", begun.errand.call)));
    }
    parts.extend(describe(task, run.map(|run| &run.answer)));
    sentence(task, &parts)
}

/// Returns the call of a task, followed by what its run has done.
fn sentence(task: &Task, parts: &[String]) -> String {
    let mut text = task.call.to_string();
    if let Origin::Callback(reply) = &task.origin {
        text += &format!(" with {reply}");
    } else if let Some(due) = task.date {
        text += &format!(" for {}", date(due));
    } else if task.origin != Origin::Entity && !task.lineage.caller.is_empty() {
        text += &format!(" as {:?}", task.lineage.caller);
    }
    if !parts.is_empty() {
        text += &format!(" -> {}", parts.join("; "));
    }
    text
}

fn describe(task: &Task, answer: Option<&Answer>) -> Vec<String> {
    match answer {
        None | Some(Answer::Crashed) => vec!["does not return".into()],
        Some(Answer::Again(reason)) => vec![format!("asks for a retry: {}", excerpt(reason))],
        Some(answer @ Answer::Done(effects)) => {
            let mut parts = Vec::from_iter(effects.iter().filter_map(describe_effect));
            parts.dedup();
            let state = answer.state_after(&task.state);
            if state != task.state && !state.is_empty() {
                parts.push(format!(
                    "state {}",
                    excerpt(&changes(&task.state, state).unwrap_or_else(|| state.into()))
                ));
            }
            parts
        }
    }
}

fn describe_attempt(attempt: &Attempt) -> String {
    let events = match &*attempt.events {
        [] => String::new(),
        [event] => format!("emits {}; ", excerpt(event)),
        events => format!("emits {} events; ", events.len()),
    };
    match &attempt.answer {
        None => format!("{attempt} -> does not return"),
        Some(answer) => format!("{attempt} -> {events}{answer}"),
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

/// Leaves out sends and plain timers, which get lines of their own when they run.
fn describe_effect(effect: &Effect) -> Option<String> {
    match effect {
        Effect::Return(reply) => (reply.value != "null").then(|| reply.to_string()),
        Effect::Defer => Some("defers".into()),
        Effect::Reply { reply, .. } => Some(format!("replies {reply}")),
        Effect::Delete => Some("deletes itself".into()),
        Effect::Ask { route, message, .. } => Some(format!("asks {route} {:?}", excerpt(message))),
        Effect::Event(event) => Some(format!("publishes {}", excerpt(event))),
        Effect::Errand(errand) => {
            matches!(errand.kind, ErrandKind::Job(_)).then(|| format!("starts {}", errand.call))
        }
        Effect::Timer { due, handler, .. } => match due {
            Due::After(_) => None,
            Due::At(due) => Some(format!("plans {handler} for {}", date(*due))),
            Due::Every(_) => Some(format!("schedules {handler}")),
        },
        Effect::Map { map, edit } => Some(match edit {
            Edit::Put { key, value } => format!("{map}[{key:?}] = {}", excerpt(value)),
            Edit::Remove { key } => format!("removes {map}[{key:?}]"),
            Edit::Clear => format!("clears {map}"),
        }),
        Effect::State(_) | Effect::Send { .. } | Effect::Cancel(_) | Effect::Trace(_) => None,
    }
}
