//! The application with which the servers are checked. Each run of a handler draws its own effects,
//! and marks them with random ids. So whatever a client or worker sees can be traced to one run.

use super::audit::Audit;
use super::extras::{self, FUNCTION};
use super::features::Features;
use super::fields::{self, FIELDS};
use super::oracle::Oracle;
use super::quota::Quota;
use crate::application::Application;
use crate::directive::{ClientCall, Directive};
use crate::effect::{Answer, BACKGROUND_TASK_TYPE, Due, Effect};
use crate::feed;
use crate::grid::{HISTORY, QUOTA};
use crate::history::{Attempt, History};
use crate::message::{Address, Call, Origin, Place, Reply, Target, Task};
use crate::read::Read;
use crate::{Checked, MS, SECOND};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const KINDS: [&str; 2] = ["Left", "Right"];
/// The name of a `kv` agent, and of the route to it.
pub(super) const STORE: &str = "store";
const KEYS: [&str; 3] = ["ann", "bob b", "zoë"];
/// The names that timers and pending requests take from each other.
pub(super) const NAMES: [&str; 2] = ["first", "second"];
/// The query, which returns the [`digest`] of its state.
pub(super) const PEEK: &str = "peek";
/// The handler that keeps its key busy for the [audit](super::audit).
pub(super) const BLOCK: &str = "block";
/// The handler that never replies.
pub(super) const IGNORE: &str = "ignore";
/// The bytes of padding in the events of `sense`, and in the sends of `flood` and `fan-out`.
pub(super) const PADDING: usize = 2_000;

pub(super) struct Exerciser {
    pub(super) oracle: Oracle,
    quota: Quota,
    features: Features,
    /// Whether background tasks have events. Only a subscriber that misses none can tell their order.
    emits: bool,
    audit: Audit,
    /// Which of the [`FIELDS`] have an index by now.
    indexed: [bool; FIELDS.len()],
    /// Whether each type may do I/O by now, once the plan has said so.
    io: BTreeMap<String, bool>,
    declarations: Vec<String>,
    /// The plan's future additions and removals of the feed, in order.
    feed_changes: Vec<Directive>,
    /// Whether the feed is being removed for good, so that the code no longer sends to it.
    lacks_feed: bool,
}

/// Returns the entity types of a plan, except for the feed.
pub(super) fn kinds(plan: &Plan) -> Result<Vec<String>, PlanError> {
    let background_tasks = Features::of(plan)?
        .background_tasks
        .map(|_| format!("{BACKGROUND_TASK_TYPE}{FUNCTION}"));
    Ok(KINDS
        .map(String::from)
        .into_iter()
        .chain(background_tasks)
        .collect())
}

/// Draws at least `least` calls.
pub(super) fn workload(choice: Choice, least: u64) -> Vec<ClientCall> {
    let count = choice.on("calls").between(least, least + 7);
    (0..count)
        .map(|index| any_call(choice.at(index), choice.at(index), 2).into())
        .collect()
}

/// Draws a call to the entity that `receiver` selects.
pub(super) fn any_call(receiver: Choice, choice: Choice, depth: u64) -> Call {
    let handler = match choice.on("handler").below(50) {
        0 => "poison",
        1 => "crash",
        2..=4 => "again",
        5..=7 => "refuse",
        8..=10 => "delete",
        _ => "step",
    };
    let Address { kind, key } = any_entity(receiver);
    Call::new(&kind, &key, handler, &arguments(choice, depth))
}

pub(super) fn any_entity(choice: Choice) -> Address {
    Address {
        kind: KINDS[usize::from(choice.on("kind").chance(300))].into(),
        key: KEYS[choice.on("key").below(4) as usize % KEYS.len()].into(),
    }
}

/// Draws a call of `handler`. A periodic handler runs `depth` more times.
pub(super) fn call(handler: &str, depth: u64, choice: Choice) -> Call {
    let Address { kind, key } = any_entity(choice);
    Call::new(&kind, &key, handler, &arguments(choice, depth))
}

pub(super) fn id(choice: Choice) -> u64 {
    choice.on("id").below(1 << 48)
}

/// `depth` is the number of generations of further calls that the call may cause.
pub(super) fn arguments(choice: Choice, depth: u64) -> String {
    format!(r#"{{"depth":{depth},"id":{}}}"#, id(choice))
}

fn ok(choice: Choice) -> Reply {
    Reply::new("ok", &id(choice).to_string())
}

pub(super) fn digest(state: &str) -> Reply {
    ok(Choice::seed(0).on(state))
}

fn state(choice: Choice) -> Effect {
    Effect::State(format!(r#"{{"run":{}}}"#, id(choice)))
}

/// Returns the source of all draws for a call. Only the calls of a schedule share their arguments.
fn choice_for(task: &Task) -> Choice {
    let choice = Choice::seed(0).on(&task.call.arguments);
    task.date.map_or(choice, |_| choice.on(&task.id))
}

/// Returns the arguments of a task, and the depth of the calls that it may cause.
fn parse_arguments(task: &Task) -> (Value, Option<u64>) {
    let given: Value = serde_json::from_str(&task.call.arguments).unwrap_or_default();
    let depth = given["depth"].as_u64();
    (given, depth.and_then(|depth| depth.checked_sub(1)))
}

/// Draws the handler of a timer or callback, whose error would reach nobody.
pub(super) fn unheard_handler(choice: Choice) -> String {
    let refuses = choice.on("refuses").chance(80);
    if refuses { "refuse" } else { "step" }.into()
}

/// Draws the effects of an ordinary run.
fn step(task: &Task, choice: Choice) -> Vec<Effect> {
    let (given, depth) = parse_arguments(task);
    let mut effects = vec![state(choice)];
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
            due: Due::After(choice.on("delay").below(500) * MS),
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
    let name = choice.on("name").pick(&NAMES)?.to_string();
    let callback = unheard_handler(choice);
    let context = arguments(choice.on("context"), 0);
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
                due: Due::After(delay),
                handler: unheard_handler(choice),
                arguments: arguments(choice, depth?),
            }
        }
        7..=8 => Effect::Cancel(name),
        _ => Effect::Event(id(choice).to_string()),
    })
}

/// Adds `effects` to a run of a periodic handler, which runs again after `delay`.
fn tick(task: &Task, choice: Choice, delay: u64, mut effects: Vec<Effect>) -> Answer {
    let handler = &task.call.target.handler;
    effects.extend([state(choice), Effect::Return(ok(choice))]);
    effects.extend(parse_arguments(task).1.map(|depth| Effect::Timer {
        name: handler.clone(),
        due: Due::After(delay),
        handler: handler.clone(),
        arguments: arguments(choice, depth),
    }));
    Answer::Done(effects)
}

/// Draws a large send to an entity of the task's own type.
fn letter(task: &Task, key: &str, handler: &str, choice: Choice) -> Effect {
    let arguments = json!({"id": id(choice), "text": "x".repeat(PADDING)}).to_string();
    Effect::Send {
        call: Call::new(&task.entity().kind, key, handler, &arguments),
        callback: String::new(),
        context: "{}".into(),
    }
}

/// Draws the sends of one round of a flood. The first ones meet an outage, so the rest pile up.
fn letters(task: &Task, choice: Choice) -> Vec<Effect> {
    let is_first = task.origin == Origin::Client;
    let handler = if is_first { "late-letter" } else { "letter" };
    let keys = KEYS.iter().cycle();
    (0..4)
        .zip(keys)
        .map(|(index, key)| letter(task, key, handler, choice.at(index)))
        .collect()
}

/// Draws a run that makes as many large sends as its depth says, to itself or to all entities of
/// its type. Timers then continue with ordinary work, amid that backlog.
fn fan_out(task: &Task, choice: Choice) -> Vec<Effect> {
    let count = parse_arguments(task).0["depth"].as_u64().unwrap_or(0);
    let keys: &[&str] = if choice.on("spreads").chance(400) {
        &KEYS
    } else {
        &[&task.entity().key]
    };
    let letters = (0..count)
        .zip(keys.iter().cycle())
        .map(|(index, key)| letter(task, key, "letter", choice.at(index)));
    let timers = NAMES.map(|name| Effect::Timer {
        name: name.into(),
        due: Due::After(0),
        handler: "step".into(),
        arguments: arguments(choice.on(name), 2),
    });
    let end = [state(choice), Effect::Return(ok(choice))];
    letters.chain(timers).chain(end).collect()
}

fn send_to_feed(choice: Choice) -> Effect {
    let handler = ["note", "hold"][usize::from(choice.on("holds").chance(300))];
    let has_callback = choice.on("callback").chance(700);
    Effect::Send {
        call: feed::call(handler, &arguments(choice.on("send"), 0)),
        callback: if has_callback { "step" } else { "" }.into(),
        context: arguments(choice.on("context"), 0),
    }
}

impl Exerciser {
    pub(super) fn new(plan: &Plan) -> Result<Self, PlanError> {
        let steps = Directive::all(plan);
        let features = Features::of(plan)?;
        let mut exerciser = Self {
            features,
            emits: features.events
                && [HISTORY, QUOTA]
                    .iter()
                    .all(|note| !plan.notes.contains_key(note.name)),
            audit: Audit::new(features, plan.seed),
            indexed: std::array::from_fn(|index| features.indexes && index == 0),
            io: BTreeMap::new(),
            declarations: Vec::new(),
            oracle: Oracle::new(plan)?,
            quota: Quota::new(plan)?,
            feed_changes: steps
                .filter(|step| matches!(step, Directive::Add | Directive::Remove))
                .collect(),
            lacks_feed: false,
        };
        exerciser.declare();
        Ok(exerciser)
    }

    fn declare(&mut self) {
        let queries = if self.features.queries { PEEK } else { "" };
        let mut indexes = String::new();
        for (field, _) in FIELDS.iter().zip(self.indexed).filter(|(_, has)| *has) {
            indexes += &format!("\t{}\t{}\t{}", field.name, field.collation, field.default);
        }
        let declarations = KINDS.iter().filter_map(|kind| {
            let io = self.io.get(*kind).copied();
            let is_needed = io.is_some() || !queries.is_empty() || !indexes.is_empty();
            let io = u8::from(io.unwrap_or(true));
            is_needed.then(|| format!("declare\tdeclare\t{kind}\t{queries}\t{io}{indexes}"))
        });
        self.declarations = declarations.collect();
    }

    fn is_free_of_io(&self, task: &Task) -> bool {
        self.io.get(&task.entity().kind) == Some(&false)
    }

    /// Draws the effects of an ordinary run, with those for the plan's features.
    fn full_step(&self, task: &Task, choice: Choice, date: u64) -> Vec<Effect> {
        let mut effects = step(task, choice);
        if self.features.indexes {
            let members = fields::any_members(choice.on("members"));
            effects[0] = Effect::State(format!(r#"{{"run":{}{members}}}"#, id(choice)));
        }
        let depth = parse_arguments(task).1;
        let extras = extras::effects(self.features, task, choice.on("extras"), depth, date);
        // Before or after the ordinary effects, which may cancel them.
        let place = if choice.on("place").chance(300) {
            1
        } else {
            effects.len()
        };
        effects.splice(place..place, extras);
        if self.is_free_of_io(task) && choice.on("hurries").chance(500) {
            // Such timers join batches, in which an earlier call often replaces or cancels them.
            effects.push(match depth {
                Some(_) => Effect::Timer {
                    name: NAMES[0].into(),
                    due: Due::After(choice.on("hurry").below(60) * MS),
                    handler: unheard_handler(choice.on("hurry")),
                    arguments: arguments(choice.on("hurry"), 0),
                },
                None => Effect::Cancel(NAMES[0].into()),
            });
        }
        effects
    }
}

impl Application for Exerciser {
    fn is_traceable(&self) -> bool {
        true
    }

    fn declarations(&self) -> &[String] {
        &self.declarations
    }

    fn is_query(&self, target: &Target) -> bool {
        target.handler == PEEK
    }

    fn reads(&self, task: &Task) -> Vec<Read> {
        match &*task.call.target.handler {
            "hold" | "note" if self.features.maps => vec![feed::read()],
            "step" | PEEK => extras::reads(self.features, task, choice_for(task).on("reads")),
            _ => Vec::new(),
        }
    }

    fn run(&mut self, task: &Task, attempt: usize, history: &History) -> Checked<Answer> {
        let choice = choice_for(task);
        let own = match task.place {
            Place::First => choice.on("attempt").at(attempt as u64),
            Place::Further | Place::Early => choice.on("ahead").at(history.ahead.len() as u64),
        };
        let awaits_removal = self.feed_changes.contains(&Directive::Remove);
        let mut answer = match (&*task.call.target.handler, attempt) {
            ("poison", _) | ("crash", 0..3) => Answer::Crashed,
            ("again", 0..2) | ("late-letter", 0..5) => Answer::Again("not yet".into()),
            // These leave no state that could identify a run, so all their runs are alike.
            ("refuse", _) => Answer::Done(vec![Effect::Return(Reply::new(
                "refused",
                &id(choice).to_string(),
            ))]),
            (PEEK, _) => Answer::Done(vec![Effect::Return(digest(&task.state))]),
            (BLOCK, _) if !self.audit.may_unblock(history) => {
                Answer::Again("no query gets past it".into())
            }
            ("read" | BLOCK, _) => Answer::Done(vec![Effect::Return(ok(choice))]),
            (IGNORE, _) => Answer::Done(vec![state(own), Effect::Defer]),
            // Nothing would tell whether a full shard has held back such a run, so it must not grow.
            // Only such a plain deletion can run early.
            ("delete", _) if history.may_be_full || !self.io.is_empty() && choice.chance(500) => {
                Answer::Done(vec![Effect::Delete, Effect::Return(ok(choice))])
            }
            ("delete", _) => Answer::Done([vec![Effect::Delete], step(task, choice)].concat()),
            ("letter" | "late-letter", _) => {
                Answer::Done(vec![state(own), Effect::Return(ok(own))])
            }
            ("flood", _) => tick(task, own, 0, letters(task, own)),
            ("fan-out", _) => Answer::Done(fan_out(task, own)),
            ("sense", _) => {
                let event = json!([id(own), "x".repeat(PADDING)]).to_string();
                tick(task, own, 20 * MS, vec![Effect::Event(event)])
            }
            ("poll", _) => {
                let send = (!self.lacks_feed).then(|| send_to_feed(own));
                tick(task, own, 300 * MS, send.into_iter().collect::<Vec<_>>())
            }
            // The feed is to have calls in its mailbox, and to owe replies, when it is removed.
            ("hold", _) if awaits_removal && choice.chance(300) => Answer::Again("busy".into()),
            ("hold", _) if awaits_removal => Answer::Done(vec![Effect::Defer]),
            ("hold" | "note", _) => feed::publish(task, own, self.features.maps),
            _ => Answer::Done(self.full_step(task, own, history.date())),
        };
        if let Answer::Done(effects) = &mut answer {
            effects.retain(|effect| self.features.events || !matches!(effect, Effect::Event(_)));
        }
        Ok(answer)
    }

    fn may_run_ahead(&self, task: &Task, _: &History) -> bool {
        self.is_free_of_io(task)
    }

    fn run_further(&mut self, task: &Task, history: &History) -> Checked<Option<Answer>> {
        let stops = choice_for(task).at(history.now).on("stops").chance(100);
        if stops || !self.is_free_of_io(task) {
            return Ok(None);
        }
        self.run(task, 0, history).map(Some)
    }

    fn may_purge(&self, task: &Task) -> bool {
        task.origin == Origin::Client && task.call.target.handler == "step"
    }

    fn run_background_task(
        &mut self,
        attempt: &Attempt,
        history: &History,
    ) -> Checked<(Vec<String>, Reply)> {
        let earlier = history.attempts.iter();
        let earlier =
            earlier.filter(|other| other.task.id == attempt.task.id && other.answer.is_some());
        Ok(extras::run_background_task(
            attempt,
            earlier.count(),
            self.emits,
        ))
    }

    fn improvise(&mut self, history: &History, is_at_rest: bool) -> Vec<Directive> {
        self.audit.next(history, is_at_rest)
    }

    fn awaits_dead_letter(&self, history: &History) -> bool {
        self.oracle.awaits_dead_letter(history)
    }

    fn observe(&mut self, directive: &Directive) {
        if let Directive::Find(find) = directive {
            for (field, is_indexed) in FIELDS.iter().zip(&mut self.indexed) {
                *is_indexed |= find.uses(field.name);
            }
            self.declare();
        }
        if let Directive::Io { kind, io } = directive {
            self.io.insert(kind.clone(), *io);
            self.declare();
        }
        if self.feed_changes.first() == Some(directive) {
            self.feed_changes.remove(0);
            self.lacks_feed =
                *directive == Directive::Remove && !self.feed_changes.contains(&Directive::Add);
        }
    }

    fn needs_more_room(&self, history: &History) -> bool {
        self.quota.may_be_stuck(history)
    }

    fn settle(&mut self, history: &mut History, entity: &Address, state: &str) -> Checked {
        history.settle(entity, state)?;
        self.quota.check_size(history, &entity.kind)
    }

    fn check_at_rest(&mut self, history: &History) -> Checked {
        self.oracle.check(history)
    }
}
