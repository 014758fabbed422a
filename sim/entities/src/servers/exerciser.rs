//! The application with which the servers are checked. Each run of a handler draws its own effects,
//! and marks them with random ids. So whatever a client or worker sees can be traced to one run.

use super::oracle::Oracle;
use crate::application::Application;
use crate::history::History;
use crate::message::{Answer, Call, Effect, Reply, Task};
use crate::{Checked, MS, SECOND};
use chatroom_sim::random::Choice;
use serde_json::{Value, json};

pub(super) const KINDS: [&str; 2] = ["Left", "Right"];
/// The name of a `kv` agent, and of the route to it.
pub(super) const STORE: &str = "store";
const KEYS: [&str; 3] = ["ann", "bob b", "zoë"];
const TIMERS: [&str; 2] = ["first", "second"];

pub(super) struct Exerciser {
    pub(super) oracle: Oracle,
}

pub(super) fn workload(choice: Choice) -> Vec<Call> {
    let count = choice.on("calls").between(2, 9);
    (0..count)
        .map(|index| any_call(choice.at(index), choice.at(index), 2))
        .collect()
}

/// Draws a call to the entity that `receiver` selects.
fn any_call(receiver: Choice, choice: Choice, depth: u64) -> Call {
    let handler = match choice.on("handler").below(50) {
        0 => "poison",
        1 => "crash",
        2..=4 => "again",
        5..=7 => "refuse",
        8..=10 => "delete",
        _ => "step",
    };
    let kind = KINDS[usize::from(receiver.on("kind").chance(300))];
    let key = KEYS[receiver.on("key").below(4) as usize % KEYS.len()];
    Call::new(kind, key, handler, &arguments(choice, depth))
}

fn id(choice: Choice) -> u64 {
    choice.on("id").below(1 << 48)
}

/// `depth` is the number of generations of further calls that the call may cause.
fn arguments(choice: Choice, depth: u64) -> String {
    format!(r#"{{"depth":{depth},"id":{}}}"#, id(choice))
}

fn ok(choice: Choice) -> Reply {
    Reply::new("ok", &id(choice).to_string())
}

/// Draws the effects of an ordinary run.
fn step(task: &Task, choice: Choice) -> Vec<Effect> {
    let given: Value = serde_json::from_str(&task.call.arguments).unwrap_or_default();
    let depth = given["depth"]
        .as_u64()
        .and_then(|depth| depth.checked_sub(1));
    let mut effects = vec![Effect::State(format!(r#"{{"run":{}}}"#, id(choice)))];
    if let Some(owed) = given["owed"].as_str() {
        // The second reply must be ignored.
        effects.extend(["first", "second"].map(|which| Effect::Reply {
            id: owed.into(),
            reply: ok(choice.on(which)),
        }));
    }
    for index in 0..choice.on("count").below(5) {
        // All sends of a run go to one entity, which must get them in order.
        effects.extend(any_effect(choice, choice.at(index), depth));
    }
    if depth.is_some() && choice.on("defers").chance(150) {
        effects.push(Effect::Timer {
            name: id(choice).to_string(),
            delay: choice.on("delay").below(500) * MS,
            handler: "step".into(),
            arguments: json!({"id": id(choice), "owed": task.id}).to_string(),
        });
        effects.push(Effect::Defer);
    } else {
        effects.push(Effect::Return(ok(choice)));
    }
    effects
}

fn any_effect(receiver: Choice, choice: Choice, depth: Option<u64>) -> Option<Effect> {
    let name = choice.on("name").pick(&TIMERS)?.to_string();
    let (callback, context) = ("step".into(), arguments(choice.on("context"), 0));
    Some(match choice.on("effect").below(12) {
        0..=1 => Effect::Send {
            call: any_call(receiver, choice, depth?),
            callback: String::new(),
            context: "{}".into(),
        },
        2 => Effect::Send {
            call: any_call(receiver, choice, depth?),
            callback,
            context,
        },
        // The store answers `ok` only the first time.
        3 if depth.is_some() => Effect::Ask {
            route: STORE.into(),
            message: format!("cas {} - 1", id(choice)),
            callback,
            context,
        },
        4..=6 => {
            let delay = match choice.on("scale").below(60) {
                0 => 60 * SECOND,
                1..=30 => choice.below(20) * MS,
                _ => choice.below(500) * MS,
            };
            Effect::Timer {
                name,
                delay,
                handler: "step".into(),
                arguments: arguments(choice, depth?),
            }
        }
        7..=8 => Effect::Cancel(name),
        _ => Effect::Event(id(choice).to_string()),
    })
}

impl Application for Exerciser {
    fn is_traceable(&self) -> bool {
        true
    }

    fn run(&mut self, task: &Task, attempt: usize) -> Checked<Answer> {
        let choice = Choice::seed(0).on(&task.call.arguments);
        Ok(match (&*task.call.target.handler, attempt) {
            ("poison", _) | ("crash", 0..3) => Answer::Crashed,
            ("again", 0..2) => Answer::Again("not yet".into()),
            // These two leave no state that could identify a run, so all their runs are alike.
            ("refuse", _) => Answer::Done(vec![Effect::Return(Reply::new(
                "refused",
                &id(choice).to_string(),
            ))]),
            ("delete", _) => Answer::Done([vec![Effect::Delete], step(task, choice)].concat()),
            _ => Answer::Done(step(task, choice.on("attempt").at(attempt as u64))),
        })
    }

    fn check_at_rest(&mut self, history: &History) -> Checked {
        self.oracle.check(history)
    }
}
