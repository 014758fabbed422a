//! Runs an application's calls one after the other, without servers, faults or invariants. That is
//! cheap enough for the thousands of calls that fill a state.

use crate::directive::ClientCall;
use crate::effect::{Answer, Due, Effect, ErrandKind};
use crate::message::{Address, Call, Reply, Task, tagged};
use crate::read::{Maps, Read, edit_map};
use crate::rollout::Code;
use crate::user::worker::Worker;
use crate::{HOUR, MS, calendar};
use std::collections::{BTreeMap, VecDeque};

/// How many calls may follow from one client's call, or from the timers that fire together.
const MAX_STEPS: usize = 1_000;
/// How often timers fire in a round, so that those which timers set do too.
const GENERATIONS: usize = 3;
/// A send without a callback is dropped if its receiver has a larger state. Otherwise a second index
/// would make each round slower than the last.
const LARGE_STATE: usize = 8 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Client,
    Send,
    Timer,
    Callback,
    Job,
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) call: Call,
    pub(super) cause: Cause,
    /// The client's call from which it follows, and the entities that have had a call since.
    pub(super) root: usize,
    pub(super) chain: Vec<Address>,
    /// The longest delay among it and its causes.
    pub(super) delay: u64,
    caller: String,
    /// The result that it gets as a callback, and the callback that gets its own.
    result: Option<Reply>,
    callback: Option<Call>,
}

/// A call that has committed.
pub(super) struct Step {
    pub(super) message: Message,
    pub(super) before: String,
    pub(super) after: String,
    pub(super) changes_maps: bool,
}

#[derive(Default)]
pub(super) struct Stored {
    pub(super) state: String,
    /// The round of its first call.
    pub(super) born: u64,
    maps: Maps,
    events: Vec<String>,
}

pub(super) struct Sandbox<'a> {
    worker: &'a mut Worker,
    code: Code,
    pub(super) entities: BTreeMap<Address, Stored>,
    /// Each round begins an hour after the last.
    pub(super) round: u64,
    /// The bytes of state that handlers have got.
    pub(super) work: usize,
    tasks: u64,
    queue: VecDeque<Message>,
    /// What waits for its time, with its name.
    later: Vec<(String, Message)>,
    deferred: BTreeMap<String, Message>,
}

impl<'a> Sandbox<'a> {
    pub(super) fn new(worker: &'a mut Worker, code: Code, seed: u64) -> Option<Self> {
        worker.reset(seed).ok()?;
        Some(Self {
            worker,
            code,
            entities: BTreeMap::new(),
            round: 0,
            work: 0,
            tasks: 0,
            queue: VecDeque::new(),
            later: Vec::new(),
            deferred: BTreeMap::new(),
        })
    }

    /// Runs a round: these calls, and all that follows from them. What is put off for longer than
    /// `patience` never happens. Returns `None` if the worker fails, or the calls don't end.
    pub(super) fn play(&mut self, calls: &[ClientCall], patience: u64) -> Option<Vec<Step>> {
        self.round += 1;
        let mut steps = Vec::new();
        for (root, made) in calls.iter().enumerate() {
            self.queue.push_back(Message {
                call: made.call.clone(),
                cause: Cause::Client,
                root,
                chain: Vec::new(),
                delay: 0,
                caller: made.lineage.caller.clone(),
                result: None,
                callback: None,
            });
            self.drain(0, &mut steps)?;
        }
        for _ in 0..GENERATIONS {
            let due = self.later.drain(..).map(|(_, message)| message);
            (self.queue).extend(due.filter(|message| message.delay <= patience));
            self.drain(patience, &mut steps)?;
        }
        self.later.clear();
        Some(steps)
    }

    fn drain(&mut self, ahead: u64, steps: &mut Vec<Step>) -> Option<()> {
        for _ in 0..MAX_STEPS {
            let Some(message) = self.queue.pop_front() else {
                return Some(());
            };
            let before = self.entity(&message.call.target.entity).state.clone();
            let is_unheard = message.cause == Cause::Send && message.callback.is_none();
            if is_unheard && before.len() > LARGE_STATE {
                continue;
            }
            let answer = self.run(&message, &before, ahead)?;
            let after = answer.state_after(&before).to_owned();
            for effect in answer.effects() {
                self.apply(&message, effect);
            }
            self.entity(&message.call.target.entity).state = after.clone();
            let mut effects = answer.effects().iter();
            steps.push(Step {
                changes_maps: effects.any(|effect| matches!(effect, Effect::Map { .. })),
                message,
                before,
                after,
            });
        }
        None
    }

    fn entity(&mut self, address: &Address) -> &mut Stored {
        let entry = self.entities.entry(address.clone());
        entry.or_insert_with(|| Stored {
            born: self.round,
            ..Stored::default()
        })
    }

    /// Returns the id of the last task. It is as long as a real one, since states may keep it.
    fn id(&self) -> String {
        format!("{0:016x}-{0:016x}-{1}-1", u64::MAX, self.tasks)
    }

    /// Runs a handler on `state`, at a time that is `ahead` of the round's. Nothing commits.
    pub(super) fn run(&mut self, message: &Message, state: &str, ahead: u64) -> Option<Answer> {
        self.tasks += 1;
        self.work += state.len();
        let Message { call, caller, .. } = message;
        let Address { kind, key } = &call.target.entity;
        let mut arguments = call.arguments.clone();
        let mut offer = String::new();
        let origin = match message.cause {
            Cause::Client => "client",
            Cause::Send => "entity",
            Cause::Callback => "callback",
            Cause::Timer => {
                arguments = tagged(0, &arguments);
                "timer"
            }
            Cause::Job => {
                offer = format!("\t1\t1\t1\t{}\t{}", HOUR / MS, message.chain.last()?.key);
                "task"
            }
        };
        let Reply { code, value } = message.result.clone().unwrap_or(Reply::new("", ""));
        let time = self.round * HOUR + ahead;
        let task = Task::parse(&format!(
            "task\t{}\t{kind}\t{key}\t{}\t{}\t0\t{origin}\t{}\t{arguments}\t{state}\t{code}\t{value}\t{caller}\t\t{offer}",
            self.tasks,
            self.id(),
            time / MS,
            call.target.handler,
        ))?;
        let stored = self.entities.get(task.entity())?;
        let data = |read: &Read| read.data(&stored.maps, &stored.events);
        let result = (self.worker).converse(self.code, &task, calendar::START + time, &data);
        Some(result.ok()?.1)
    }

    fn apply(&mut self, message: &Message, effect: &Effect) {
        let address = &message.call.target.entity;
        let own = |handler: &str, arguments: &str| {
            Call::new(&address.kind, &address.key, handler, arguments)
        };
        if let Some(taken) = effect.takes_name() {
            (self.later).retain(|(name, set)| name != taken || set.chain.last() != Some(address));
        }
        match effect {
            Effect::Return(reply) => self.queue.extend(message.answered(reply)),
            Effect::Defer => drop(self.deferred.insert(self.id(), message.clone())),
            Effect::Reply { id, reply } => {
                let deferred = self.deferred.remove(id);
                (self.queue).extend(deferred.and_then(|call| call.answered(reply)));
            }
            Effect::Send {
                call,
                callback,
                context,
            } => {
                let mut send = message.causes(Cause::Send, call.clone(), 0);
                send.callback = (!callback.is_empty()).then(|| own(callback, context));
                self.queue.push_back(send);
            }
            Effect::Errand(errand) => {
                let cause = match errand.kind {
                    ErrandKind::Post { .. } => Cause::Send,
                    ErrandKind::Job(_) => Cause::Job,
                };
                let mut work = message.causes(cause, errand.call.clone(), errand.delay);
                work.callback =
                    (!errand.callback.is_empty()).then(|| own(&errand.callback, &errand.context));
                match errand.delay {
                    0 => self.queue.push_back(work),
                    _ => self.later.push((errand.name.clone(), work)),
                }
            }
            Effect::Timer {
                name,
                due,
                handler,
                arguments,
            } => {
                let delay = match due {
                    Due::After(delay) => *delay,
                    Due::At(_) | Due::Every(_) => 24 * HOUR,
                };
                let timer = message.causes(Cause::Timer, own(handler, arguments), delay);
                self.later.push((name.clone(), timer));
            }
            Effect::Map { map, edit } => edit_map(&mut self.entity(address).maps, map, edit),
            Effect::Event(event) => self.entity(address).events.push(event.clone()),
            Effect::Delete => self.entity(address).maps.clear(),
            Effect::State(_) | Effect::Ask { .. } | Effect::Cancel(_) | Effect::Trace(_) => {}
        }
    }
}

impl Message {
    fn causes(&self, cause: Cause, call: Call, delay: u64) -> Self {
        let mut chain = self.chain.clone();
        chain.push(self.call.target.entity.clone());
        Self {
            call,
            cause,
            root: self.root,
            chain,
            delay: delay.max(self.delay),
            caller: self.caller.clone(),
            result: None,
            callback: None,
        }
    }

    /// Returns the callback that gets `reply`.
    fn answered(&self, reply: &Reply) -> Option<Self> {
        Some(Self {
            result: Some(reply.clone()),
            ..self.causes(Cause::Callback, self.callback.clone()?, 0)
        })
    }
}
