//! What the exerciser's runs do for the [features](super::features) that a plan has turned on.

use super::exerciser::{IGNORE, NAMES, any_call, arguments, call, id, unheard_handler};
use super::features::{Features, any_trace};
use crate::calendar::Schedule;
use crate::effect::{Due, Edit, Effect, PendingRequest, Policy, RequestKind, background_task_call};
use crate::history::Attempt;
use crate::message::{Origin, Reply, Task};
use crate::read::Read;
use crate::{MS, SECOND};
use chatroom_sim::random::Choice;

/// The function of all background tasks.
pub(super) const FUNCTION: &str = "work";
/// Where the id of the trace ends in a `traceparent`.
const TRACE_ID_END: usize = 35;
const MAPS: [&str; 2] = ["notes", "notes2"];
/// Some begin with others, and the last sorts by its UTF-8.
const ITEMS: [&str; 5] = ["a", "a b", "ab", "z", "é"];

fn pick<T: Copy, const N: usize>(choice: Choice, items: [T; N]) -> T {
    items[choice.below(N as u64) as usize]
}

/// Draws further effects for a run at `date`. It may cause calls of the depth `depth`.
pub(super) fn effects(
    features: Features,
    task: &Task,
    choice: Choice,
    depth: Option<u64>,
    date: u64,
) -> Vec<Effect> {
    let mut effects = Vec::new();
    if features.maps {
        let edits = 0..choice.on("edits").below(4);
        effects.extend(edits.map(|index| any_edit(choice.on("edit").at(index))));
    }
    let Some(depth) = depth else {
        return effects;
    };
    if features.posts && choice.on("posts").chance(600) {
        effects.push(any_post(choice.on("post"), depth));
    }
    if let Some(concurrency) = features.background_tasks {
        let background_tasks = 0..pick(choice.on("jobs"), [0, 0, 1, 1, 2]);
        effects.extend(
            background_tasks
                .map(|index| any_background_task(choice.on("job").at(index), concurrency)),
        );
        if let Some(Effect::PendingRequest(last)) = effects.last()
            && choice.on("replaces").chance(200)
        {
            effects.push(quick_successor(choice.on("successor"), &last.name));
        }
    }
    if features.dates && choice.on("dates").chance(500) {
        effects.push(any_date(task, choice.on("date"), date));
    }
    if !task.lineage.caller.is_empty() && choice.on("traces").chance(300) {
        // As a worker's tracer does, this names another span of the same trace.
        let own = &task.lineage.trace;
        let new = any_trace(choice);
        let trace = own.get(..TRACE_ID_END);
        effects.extend(trace.map(|trace| Effect::Trace([trace, &new[TRACE_ID_END..]].concat())));
    }
    effects
}

fn any_edit(choice: Choice) -> Effect {
    let key = pick(choice.on("key"), ITEMS).into();
    let value = id(choice).to_string();
    Effect::Map {
        map: pick(choice.on("map"), MAPS).into(),
        edit: match choice.below(10) {
            0 => Edit::Clear,
            1..=2 => Edit::Remove { key },
            _ => Edit::Put { key, value },
        },
    }
}

/// Draws a time that is mostly short, and now and then must be skipped.
fn any_time(choice: Choice) -> u64 {
    match choice.on("scale").below(40) {
        0 => 30 * SECOND,
        1..=15 => choice.between(1, 30) * MS,
        _ => choice.between(1, 600) * MS,
    }
}

/// Draws the parts that posts and background tasks share, for a background task's call.
fn any_request(choice: Choice, kind: RequestKind) -> PendingRequest {
    let has_callback = choice.on("callback").chance(750);
    PendingRequest {
        name: pick(choice.on("name"), ["", NAMES[0], NAMES[1]]).into(),
        delay: pick(choice.on("delayed"), [0, any_time(choice.on("delay"))]),
        kind,
        call: background_task_call(FUNCTION, &arguments(choice.on("work"), 0)),
        callback: if has_callback {
            unheard_handler(choice)
        } else {
            String::new()
        },
        context: arguments(choice.on("context"), 0),
    }
}

fn any_post(choice: Choice, depth: u64) -> Effect {
    let mut post = any_request(choice, RequestKind::Post { timeout: None });
    post.call = any_call(choice, choice, depth);
    if !post.callback.is_empty() && choice.on("times out").chance(600) {
        let timeout = Some(any_time(choice.on("timeout")));
        post.kind = RequestKind::Post { timeout };
        if choice.on("ignored").chance(150) {
            post.call = call(IGNORE, 0, choice);
        }
    }
    Effect::PendingRequest(post)
}

/// Returns a post that may time out before the pending request that had its name has stopped.
fn quick_successor(choice: Choice, name: &str) -> Effect {
    Effect::PendingRequest(PendingRequest {
        name: name.into(),
        delay: 0,
        call: call("step", 0, choice),
        callback: unheard_handler(choice),
        ..any_request(choice, RequestKind::Post { timeout: Some(MS) })
    })
}

fn any_background_task(choice: Choice, concurrency: u64) -> Effect {
    let policy = Policy {
        attempts: choice.on("attempts").between(1, 3),
        timeout: pick(choice.on("timeout"), [300 * MS, 300 * MS, 20 * SECOND]),
        backoff: choice.on("backoff").below(200) * MS,
        concurrency,
    };
    Effect::PendingRequest(any_request(choice, RequestKind::BackgroundTask(policy)))
}

fn any_date(task: &Task, choice: Choice, date: u64) -> Effect {
    let every = |rule| {
        Due::Every(Schedule {
            is_unnamed: choice.on("unnamed").chance(500),
            ..Schedule::new(rule, "UTC", date)
        })
    };
    let due = match choice.below(12) {
        0 => Due::At(date - SECOND),
        1..=2 => Due::At(date + 180 * SECOND),
        3..=8 => Due::At(date + choice.on("soon").below(2_500) * MS),
        9 => every("* * * * * *"),
        _ => every("1000"),
    };
    // A schedule's call depends on its entity alone, so that it is often set again unchanged.
    let call = match due {
        Due::Every(_) => Choice::seed(0).on(&task.entity().to_string()),
        Due::After(_) | Due::At(_) => choice,
    };
    let refuses = choice.on("refuses").chance(250);
    Effect::Timer {
        name: pick(choice.on("name"), [NAMES[0], "date", "date"]).into(),
        due,
        handler: if refuses { "refuse" } else { "step" }.into(),
        arguments: arguments(call, 0),
    }
}

pub(super) fn reads(features: Features, task: &Task, choice: Choice) -> Vec<Read> {
    let mut reads = Vec::new();
    if features.maps {
        let bound = |choice: Choice| match pick(choice.on("bracket"), ["", "", "[", "("]) {
            "" => String::new(),
            bracket => [bracket, pick(choice, ITEMS)].concat(),
        };
        reads.push(Read::Items {
            map: pick(choice.on("map"), MAPS).into(),
            from: bound(choice.on("from")),
            to: bound(choice.on("to")),
            is_descending: choice.on("direction").chance(500),
            limit: choice.on("limit").below(5) as usize,
        });
    }
    // This shows which events of a background task have come before its result.
    let is_result = task.pending_request.is_some() && matches!(task.origin, Origin::Callback(_));
    let is_due = (features.background_tasks.is_some() && is_result)
        || (features.maps && choice.on("events").chance(400));
    if features.events && is_due {
        reads.push(Read::Events {
            after: choice.on("after").below(4) as usize,
            limit: choice.on("count").below(4) as usize,
        });
    }
    reads
}

/// Draws the events and the answer of an attempt. `index` counts the earlier runs of its background
/// task.
pub(super) fn run_background_task(
    attempt: &Attempt,
    index: usize,
    emits: bool,
) -> (Vec<String>, Reply) {
    let choice = Choice::seed(0).on(&attempt.task.call.arguments);
    let choice = choice.at(index as u64);
    let count = if emits {
        choice.on("events").below(4)
    } else {
        0
    };
    let events = (0..count).map(|index| format!(r#"{{"progress":{}}}"#, id(choice.at(index))));
    let code = match choice.on("code").below(10) {
        0 => "refused",
        1 => "again",
        2 if choice.on("invalid").chance(500) => "invalid",
        2..=4 => "failed",
        _ => "ok",
    };
    (events.collect(), Reply::new(code, &id(choice).to_string()))
}

pub(super) fn is_progress(event: &str) -> bool {
    event.starts_with(r#"{"progress":"#)
}
