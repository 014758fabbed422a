//! Describes what clients and workers did, for the report of a failure of the servers. Their raw
//! frames would be mostly polls and keep-alives.

use crate::effect::{Answer, Effect};
use crate::history::{Entry, History};
use crate::message::{Origin, Task};
use chatroom_machine::Instant;
use chatroom_sim::trace::Recorder;

/// The lines of a report, each with the simulator's time.
#[derive(Default)]
pub(crate) struct Narration(Vec<(u64, Line)>);

enum Line {
    /// An index into the history's timeline. The outcome of an entry is known only later.
    Entry(usize),
    Text(&'static str, String),
}

impl Narration {
    pub(crate) fn entry(&mut self, now: u64, position: usize) {
        self.0.push((now, Line::Entry(position)));
    }

    pub(crate) fn line(&mut self, now: u64, actor: &'static str, text: String) {
        self.0.push((now, Line::Text(actor, text)));
    }

    /// Removes the last line, which is a fault that the engine records too.
    pub(crate) fn leave_last_to_engine(&mut self) {
        self.0.pop();
    }

    pub(crate) fn add_to(&self, recorder: &mut Recorder, history: &History) {
        for (at, line) in &self.0 {
            let (actor, text) = match line {
                Line::Entry(position) => describe(history, &history.timeline[*position].1),
                Line::Text(actor, text) => (*actor, text.clone()),
            };
            recorder.narrate(Instant::from_micros(*at), actor, &text);
        }
    }
}

fn describe(history: &History, entry: &Entry) -> (&'static str, String) {
    let text = match entry {
        Entry::Fault(text) | Entry::Step(_, text) => return ("plan", text.clone()),
        Entry::Saved(entity) => return ("plan", format!("{entity} is restored")),
        Entry::Cancelled(text) => text.clone(),
        Entry::Attempt(index) => format!("runs {}", history.attempts[*index]),
        Entry::Query(task, answer) => handler(task, answer.as_ref()),
        Entry::Ahead(index) => {
            let ahead = &history.ahead[*index];
            format!(
                "speculative {}",
                handler(&ahead.task, Some(&ahead.run.answer))
            )
        }
        Entry::Run { delivery, run } => {
            let delivery = &history.deliveries[*delivery];
            let run = delivery.runs.get(*run).filter(|run| !run.is_discarded);
            handler(&delivery.task, run.map(|run| &run.answer))
        }
    };
    ("worker", text)
}

fn handler(task: &Task, answer: Option<&Answer>) -> String {
    let origin = match task.origin {
        Origin::Client => "call",
        Origin::Entity => "send",
        Origin::Timer { .. } => "timer",
        Origin::Callback(_) => "callback",
        Origin::Query => "query",
        Origin::BackgroundTask(_) => "task",
    };
    let outcome = match answer {
        None => "no result reaches the servers".into(),
        Some(Answer::Crashed) => "crashes".into(),
        Some(Answer::Again(_)) => "asks for a retry".into(),
        Some(Answer::Done(effects)) => effects
            .iter()
            .filter_map(effect)
            .collect::<Vec<_>>()
            .join(", "),
    };
    format!("{origin} {}: {outcome}", task.call)
}

fn effect(effect: &Effect) -> Option<String> {
    Some(match effect {
        Effect::Return(reply) => format!("returns {reply}"),
        Effect::Defer => "defers".into(),
        Effect::Reply { reply, .. } => format!("replies {reply}"),
        Effect::State(state) => format!("state {state}"),
        Effect::Delete => "deletes itself".into(),
        Effect::Send { call, .. } => format!("sends to {}", call.target.entity),
        Effect::Ask { route, .. } => format!("asks {route}"),
        Effect::PendingRequest(request) => format!("starts {} as {:?}", request.call, request.name),
        Effect::Timer { name, .. } => format!("sets timer {name:?}"),
        Effect::Cancel(name) => format!("cancels {name:?}"),
        Effect::Event(event) => format!("publishes {event}"),
        Effect::Map { map, .. } => format!("edits {map}"),
        Effect::Trace(_) => return None,
    })
}
