//! Describes one run of a handler or task in the application's own terms.

use super::phrase::{Detail, Part, Phrase, Rank};
use crate::SECOND;
use crate::effect::{Answer, BACKGROUND_TASK_TYPE, Due, Edit, Effect, RequestKind};
use crate::history::{Attempt, Delivery, History, Run};
use crate::message::{Address, Call, Origin, Reply, Task};
use crate::past::Past;
use chatroom_entity_protocol::without_marks;
use jiff::Timestamp;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// A longer state is shown without its unchanged fields, however wide the line.
const SHORT_STATE: usize = 60;

/// `reason` is that of the violation. The fields that it names are the most telling.
pub(super) fn run(history: &History, index: usize, run: usize, reason: &str) -> Phrase {
    let Delivery { task, runs, .. } = &history.deliveries[index];
    let run = runs.get(run);
    let mut phrase = subject(task);
    if run.is_some_and(|run| run.is_discarded && matches!(run.answer, Answer::Done(_))) {
        phrase.push(Rank::Essential, Part::words("runs, but its result is lost"));
        return phrase;
    }
    if run.is_some_and(Run::may_commit) {
        let pending_requests = history.pending_requests.iter();
        for begun in
            pending_requests.filter(|begun| begun.cancelled.is_some_and(|(by, _)| by == index))
        {
            phrase.push(
                Rank::Effect,
                mention("cancels", &begun.pending_request.call),
            );
        }
    }
    add_answer(&mut phrase, task, run.map(|run| &run.answer), reason);
    phrase
}

/// Describes a run that is no delivery.
pub(super) fn alone(task: &Task, answer: Option<&Answer>, reason: &str) -> Phrase {
    let mut phrase = subject(task);
    add_answer(&mut phrase, task, answer, reason);
    phrase
}

pub(super) fn attempt(attempt: &Attempt) -> Phrase {
    let Attempt { task, offer, .. } = attempt;
    let name = format!("attempt {} of {}", offer.number, task.call.target.handler);
    let mut phrase = Phrase::new(vec![
        with_arguments(&name, &task.call, Rank::Argument),
        Part::value(" for ", &format!("{:?}", offer.owner), Rank::Essential),
    ]);
    match &*attempt.events {
        [] => {}
        [event] => phrase.push(Rank::Echo, json("emits ", event, Rank::Echo)),
        events => phrase.push(
            Rank::Echo,
            Part::words(format!("emits {} events", events.len())),
        ),
    }
    let outcome = match &attempt.answer {
        None => Part::words("does not return"),
        Some(answer) => reply("", answer),
    };
    phrase.push(Rank::Essential, outcome);
    phrase
}

/// Describes an entity as a backup has it.
pub(super) fn saved(past: &Past, entity: &Address, reason: &str) -> Phrase {
    /// How many pieces of work are named.
    const MAX_NAMED: usize = 3;
    let key = format!("{:?}", entity.key);
    let name = Part::value(format!("{}(", entity.kind), &key, Rank::Essential);
    let mut phrase = Phrase::having(vec![name, Part::words(")")]);
    let Some(saved) = past.entities.get(entity) else {
        return phrase;
    };
    let mut pending = saved.pending(past.date());
    let named = pending.by_ref().take(MAX_NAMED).enumerate();
    let mut work: Vec<_> = named
        .map(|(index, piece)| {
            Detail::new(
                "",
                &piece,
                if index == 0 {
                    Rank::Essential
                } else {
                    Rank::Argument
                },
            )
        })
        .collect();
    if let more @ 1.. = pending.count() {
        work.push(Detail::new("", &format!("{more} more"), Rank::Field));
    }
    if !work.is_empty() {
        phrase.push(Rank::Essential, Part::list("", work, ", ", ""));
    }
    if saved.state.is_empty() {
        phrase.push(Rank::Effect, Part::words("no state"));
    } else {
        phrase.push(Rank::Essential, state("", &saved.state, "", reason));
    }
    for size in saved.map_sizes() {
        phrase.push(Rank::Echo, Part::words(size));
    }
    phrase
}

fn subject(task: &Task) -> Phrase {
    let entity = task.entity();
    let handler = format!(").{}", task.call.target.handler);
    let key = format!("{:?}", entity.key);
    let mut parts = vec![
        Part::value(format!("{}(", entity.kind), &key, Rank::Essential),
        with_arguments(&handler, &task.call, Rank::Argument),
    ];
    if let Origin::Callback(result) = &task.origin {
        parts.push(reply(" with ", result));
    } else if let Some(due) = task.date {
        parts.push(Part::value(" for ", &date(due), Rank::Field));
    } else if task.origin != Origin::Entity && !task.lineage.caller.is_empty() {
        let caller = format!("{:?}", task.lineage.caller);
        parts.push(Part::value(" as ", &caller, Rank::Argument));
    }
    Phrase::new(parts)
}

fn with_arguments(name: &str, call: &Call, rank: Rank) -> Part {
    let details = match call.shown_arguments() {
        Some(named) => named
            .iter()
            .map(|(name, value)| Detail::new(format!("{name}="), value, rank))
            .collect::<Vec<_>>(),
        None => vec![Detail::new("", &call.arguments, rank)],
    };
    Part::list(format!("{name}("), details, ", ", ")")
}

/// Names a call that has a line of its own if it runs.
fn mention(verb: &str, call: &Call) -> Part {
    let entity = &call.target.entity;
    let handler = &call.target.handler;
    let name = if entity.kind.starts_with(BACKGROUND_TASK_TYPE) {
        format!("{verb} {handler}")
    } else {
        format!("{verb} {entity}.{handler}")
    };
    with_arguments(&name, call, Rank::Echo)
}

fn reply(words: &str, reply: &Reply) -> Part {
    if reply.is_ok() {
        return json(words, &reply.value, Rank::Essential);
    }
    let words = format!("{words}{}: ", reply.code);
    Part::value(words, &reply.value, Rank::Essential)
}

fn json(words: &str, json: &str, rank: Rank) -> Part {
    Part::value(words, &without_marks(json), rank)
}

/// If the violation's reason has the message of an error, the arguments that caused it tell more.
fn error(words: &str, text: &str, reason: &str) -> Part {
    let message = text.split_once(": ").map_or(text, |(_, message)| message);
    let rank = if reason.contains(message) {
        Rank::Field
    } else {
        Rank::Essential
    };
    Part::value(words, text, rank)
}

fn add_answer(phrase: &mut Phrase, task: &Task, answer: Option<&Answer>, reason: &str) {
    match answer {
        None | Some(Answer::Crashed) => {
            phrase.push(Rank::Essential, Part::words("does not return"));
        }
        Some(Answer::Again(why)) => {
            let outcome = error("asks for a retry: ", why, reason);
            phrase.push(Rank::Essential, outcome);
        }
        Some(answer @ Answer::Done(effects)) => {
            for (rank, outcome) in effects.iter().filter_map(|each| effect(each, reason)) {
                phrase.push(rank, outcome);
            }
            let after = answer.state_after(&task.state);
            if after != task.state && !after.is_empty() {
                let state = state(&task.state, after, &task.call.arguments, reason);
                phrase.push(Rank::Essential, state);
            }
        }
    }
}

/// Leaves out sends and plain timers, which get lines of their own when they run.
fn effect(effect: &Effect, reason: &str) -> Option<(Rank, Part)> {
    Some(match effect {
        Effect::Return(result) if result.value == "null" => return None,
        Effect::Return(result) if result.code == "failed" => {
            (Rank::Essential, error("failed: ", &result.value, reason))
        }
        Effect::Return(result) => (Rank::Essential, reply("", result)),
        Effect::Defer => (Rank::Effect, Part::words("defers")),
        Effect::Reply { reply: result, .. } => (Rank::Effect, reply("replies ", result)),
        Effect::Delete => (Rank::Essential, Part::words("deletes itself")),
        Effect::Ask { route, message, .. } => {
            let message = format!("{message:?}");
            (
                Rank::Effect,
                Part::value(format!("asks {route} "), &message, Rank::Effect),
            )
        }
        Effect::Event(event) => (Rank::Echo, json("publishes ", event, Rank::Echo)),
        Effect::PendingRequest(pending_request)
            if matches!(pending_request.kind, RequestKind::BackgroundTask(_)) =>
        {
            (Rank::Echo, mention("starts", &pending_request.call))
        }
        Effect::Timer { due, handler, .. } => match due {
            Due::After(_) => return None,
            Due::At(due) => {
                let words = format!("plans {handler} for ");
                (Rank::Effect, Part::value(words, &date(*due), Rank::Field))
            }
            Due::Every(_) => (Rank::Effect, Part::words(format!("schedules {handler}"))),
        },
        Effect::Map { map, edit } => (Rank::Effect, map_edit(map, edit)),
        Effect::PendingRequest(_)
        | Effect::State(_)
        | Effect::Send { .. }
        | Effect::Cancel(_)
        | Effect::Trace(_) => return None,
    })
}

fn map_edit(map: &str, edit: &Edit) -> Part {
    let key = |key| Detail::new("", &format!("{key:?}"), Rank::Essential);
    match edit {
        Edit::Put { key: name, value } => {
            let details = vec![
                key(name),
                Detail::new("", &without_marks(value), Rank::Effect),
            ];
            Part::list(format!("{map}["), details, "] = ", "")
        }
        Edit::Remove { key: name } => {
            Part::list(format!("removes {map}["), vec![key(name)], "", "]")
        }
        Edit::Clear => Part::words(format!("clears {map}")),
    }
}

fn state(before: &str, after: &str, arguments: &str, reason: &str) -> Part {
    let [before, after, arguments] = [before, after, arguments].map(without_marks);
    let Some(fields) = members(&after) else {
        return Part::value("state ", &after, Rank::Essential);
    };
    let before = members(&before).unwrap_or_default();
    let arguments = members(&arguments).unwrap_or_default();
    let words = || reason.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let rank = |name: &String, value: &str| match before.get(name) {
        Some(old) if *old == value => Rank::Unchanged,
        _ if words().any(|word| word == name) => Rank::Effect,
        // A first state has the defaults too.
        None if ["null", "false", "0", "\"\"", "[]", "{}"].contains(&value) => Rank::Echo,
        _ if arguments.get(name) == Some(&value) => Rank::Echo,
        _ => Rank::Field,
    };
    // The values are slices of the state, so this is the order in which the application has them.
    let mut fields: Vec<_> = fields.into_iter().collect();
    fields.sort_by_key(|(_, value)| value.as_ptr());
    let mut details: Vec<_> = fields
        .iter()
        .map(|(name, value)| Detail::new(format!("{name:?}:"), value, rank(name, value)))
        .collect();
    let most_telling = details.iter_mut().max_by(|one, other| {
        one.rank
            .cmp(&other.rank)
            .then_with(|| other.width().cmp(&one.width()))
    });
    if let Some(detail) = most_telling {
        detail.rank = Rank::Essential;
    }
    let mut part = Part::list("state {", details, ",", "}");
    if after.len() > SHORT_STATE {
        part.omit(Rank::Unchanged);
    }
    part
}

fn members(object: &str) -> Option<BTreeMap<String, &str>> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(object).ok()?;
    Some(
        members
            .into_iter()
            .map(|(name, value)| (name, value.get()))
            .collect(),
    )
}

fn date(date: u64) -> String {
    let timestamp = Timestamp::from_second((date / SECOND).cast_signed());
    timestamp.map_or_else(
        |_| "a date after the year 9999".into(),
        |date| date.to_string(),
    )
}
