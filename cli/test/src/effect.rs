//! A worker's answer to a task, and the effects in it. Like [`message`](crate::message), this shares
//! no code with the servers' parser.

use crate::MS;
use crate::calendar::Schedule;
use crate::message::{Call, Origin, Reply, Task, fields, request_tag, tagged, timer_tag};
use std::collections::VecDeque;

/// Begins the name of the type that has the background tasks of a function.
pub(crate) const BACKGROUND_TASK_TYPE: &str = "task-";
/// A `cancel` of this name marks the schedule after it as unnamed.
pub(crate) const UNNAMED: &str = "$unnamed";

/// Servers take no `full` from a worker, so that of a lowered quota travels as a refusal with this mark.
const FULL_MARK: &str = "$full ";

/// Returns the reply that a client gets, without that disguise.
pub(crate) fn unmark(code: &str, text: &str) -> Reply {
    match text.strip_prefix(FULL_MARK) {
        Some(reason) => Reply::new("full", reason),
        None => Reply::new(code, text),
    }
}

/// Something that a handler does. An empty `callback` stands for none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Return(Reply),
    Defer,
    Reply {
        id: String,
        reply: Reply,
    },
    State(String),
    Delete,
    Send {
        call: Call,
        callback: String,
        context: String,
    },
    Ask {
        route: String,
        message: String,
        callback: String,
        context: String,
    },
    PendingRequest(PendingRequest),
    Timer {
        name: String,
        due: Due,
        handler: String,
        arguments: String,
    },
    Cancel(String),
    Event(String),
    Map {
        map: String,
        edit: Edit,
    },
    Trace(String),
}

/// A `post` or a background task: work elsewhere that can be delayed and cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingRequest {
    /// Empty for none.
    pub(crate) name: String,
    pub(crate) delay: u64,
    pub(crate) kind: RequestKind,
    pub(crate) call: Call,
    pub(crate) callback: String,
    pub(crate) context: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Post { timeout: Option<u64> },
    BackgroundTask(Policy),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) attempts: u64,
    pub(crate) timeout: u64,
    pub(crate) backoff: u64,
    pub(crate) concurrency: u64,
}

/// When a timer fires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    After(u64),
    At(u64),
    Every(Schedule),
}

impl Due {
    pub(crate) const fn is_unnamed(&self) -> bool {
        matches!(self, Self::Every(schedule) if schedule.is_unnamed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Put { key: String, value: String },
    Remove { key: String },
    Clear,
}

/// Returns the call that stands for a background task.
pub(crate) fn background_task_call(function: &str, arguments: &str) -> Call {
    let kind = format!("{BACKGROUND_TASK_TYPE}{function}");
    Call::new(&kind, function, function, arguments)
}

/// Reads a time or date in milliseconds.
pub(crate) fn millis(field: &str) -> Option<u64> {
    // No sum of a few such times overflows.
    Some(field.parse::<u64>().ok()?.min(u64::MAX / MS / 16) * MS)
}

impl Effect {
    fn parse<'a>(name: &str, mut next: impl FnMut() -> &'a str) -> Option<Self> {
        Some(match name {
            "return" => Self::Return(Reply::new(next(), next())),
            "defer" => Self::Defer,
            "reply" => Self::Reply {
                id: next().into(),
                reply: Reply::new(next(), next()),
            },
            "state" => Self::State(next().into()),
            "delete" => Self::Delete,
            "send" => Self::Send {
                call: Call::new(next(), next(), next(), next()),
                callback: next().into(),
                context: next().into(),
            },
            "ask" => Self::Ask {
                route: next().into(),
                message: next().into(),
                callback: next().into(),
                context: next().into(),
            },
            "post" => Self::PendingRequest(PendingRequest {
                name: next().into(),
                delay: millis(next())?,
                kind: RequestKind::Post {
                    timeout: millis(next()),
                },
                call: Call::new(next(), next(), next(), next()),
                callback: next().into(),
                context: next().into(),
            }),
            "start" => Self::PendingRequest(PendingRequest {
                name: next().into(),
                delay: millis(next())?,
                kind: RequestKind::BackgroundTask(Policy {
                    attempts: next().parse().ok()?,
                    timeout: millis(next())?,
                    backoff: millis(next())?,
                    concurrency: next().parse().ok()?,
                }),
                call: background_task_call(next(), next()),
                callback: next().into(),
                context: next().into(),
            }),
            "timer" | "at" | "every" => Self::Timer {
                name: next().into(),
                due: match name {
                    "timer" => Due::After(millis(next())?),
                    "at" => Due::At(millis(next())?),
                    _ => Due::Every(Schedule::new(next(), next(), millis(next())?)),
                },
                handler: next().into(),
                arguments: next().into(),
            },
            "cancel" => Self::Cancel(next().into()),
            "event" => Self::Event(next().into()),
            "put" | "remove" | "clear" => Self::Map {
                map: next().into(),
                edit: match name {
                    "put" => Edit::Put {
                        key: next().into(),
                        value: next().into(),
                    },
                    "remove" => Edit::Remove { key: next().into() },
                    _ => Edit::Clear,
                },
            },
            "trace" => Self::Trace(next().into()),
            _ => return None,
        })
    }

    /// Returns the call that this sends to an entity, and its delay.
    pub(crate) const fn sent(&self) -> Option<(&Call, u64)> {
        match self {
            Self::Send { call, .. } => Some((call, 0)),
            Self::PendingRequest(request) if matches!(request.kind, RequestKind::Post { .. }) => {
                Some((&request.call, request.delay))
            }
            _ => None,
        }
    }

    /// Returns the name whose earlier holder this cancels.
    pub(crate) fn takes_name(&self) -> Option<&str> {
        let (Self::Timer { name, .. }
        | Self::Cancel(name)
        | Self::PendingRequest(PendingRequest { name, .. })) = self
        else {
            return None;
        };
        (!name.is_empty()).then_some(name)
    }

    /// Returns whether this removes a timer's call with that origin from its mailbox.
    pub(crate) fn cancels(&self, origin: &Origin) -> bool {
        let Origin::Timer { tag } = origin else {
            return false;
        };
        *self == Self::Delete || self.takes_name().map(timer_tag) == Some(*tag)
    }

    fn encode(&self, request_tag: u64) -> String {
        match self {
            Self::Return(reply) if reply.code == "full" => {
                format!("return\trefused\t{FULL_MARK}{}", reply.value)
            }
            Self::Return(reply) => format!("return\t{}\t{}", reply.code, reply.value),
            Self::Defer => "defer".into(),
            Self::Reply { id, reply } => format!("reply\t{id}\t{}\t{}", reply.code, reply.value),
            Self::State(state) => format!("state\t{state}"),
            Self::Delete => "delete".into(),
            Self::Send {
                call,
                callback,
                context,
            } => format!("send\t{}\t{callback}\t{context}", call.encode()),
            Self::Ask {
                route,
                message,
                callback,
                context,
            } => format!("ask\t{route}\t{message}\t{callback}\t{context}"),
            Self::PendingRequest(pending_request) => pending_request.encode(request_tag),
            Self::Timer {
                name,
                due,
                handler,
                arguments,
            } => {
                let timer = match due {
                    Due::After(delay) => format!("timer\t{name}\t{}", delay / MS),
                    Due::At(date) => format!("at\t{name}\t{}", date / MS),
                    Due::Every(Schedule {
                        rule,
                        zone,
                        from,
                        is_unnamed,
                    }) => {
                        let mark = if *is_unnamed {
                            &format!("cancel\t{UNNAMED}\t")
                        } else {
                            ""
                        };
                        format!("{mark}every\t{name}\t{rule}\t{zone}\t{}", from / MS)
                    }
                };
                let arguments = tagged(timer_tag(name), arguments);
                format!("{timer}\t{handler}\t{arguments}")
            }
            Self::Cancel(name) => format!("cancel\t{name}"),
            Self::Event(event) => format!("event\t{event}"),
            Self::Map { map, edit } => match edit {
                Edit::Put { key, value } => format!("put\t{map}\t{key}\t{value}"),
                Edit::Remove { key } => format!("remove\t{map}\t{key}"),
                Edit::Clear => format!("clear\t{map}"),
            },
            Self::Trace(trace) => format!("trace\t{trace}"),
        }
    }
}

impl PendingRequest {
    fn encode(&self, tag: u64) -> String {
        let Self {
            name,
            call,
            callback,
            ..
        } = self;
        let delay = self.delay / MS;
        let work = match self.kind {
            RequestKind::Post { timeout } => format!(
                "post\t{name}\t{delay}\t{}\t{}\t{}",
                timeout.map_or_else(String::new, |timeout| (timeout / MS).to_string()),
                call.target.encode(),
                tagged(tag, &call.arguments)
            ),
            RequestKind::BackgroundTask(policy) => format!(
                "start\t{name}\t{delay}\t{}\t{}\t{}\t{}\t{}\t{}",
                policy.attempts,
                policy.timeout / MS,
                policy.backoff / MS,
                policy.concurrency,
                call.target.handler,
                call.arguments
            ),
        };
        if callback.is_empty() {
            return format!("{work}\t\t{}", self.context);
        }
        format!("{work}\t{callback}\t{}", tagged(tag, &self.context))
    }
}

/// The answers for the further calls of a batch, each with its call's id.
pub(crate) type Further = VecDeque<(String, Answer)>;

/// How one run of a handler ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Done(Vec<Effect>),
    Again(String),
    Crashed,
}

impl Answer {
    /// Parses a worker's answer to the task with this number, and those for its further calls.
    pub(crate) fn parse(line: &str, task: u64) -> Option<(Self, Further)> {
        match fields(line) {
            [_, number, _] if number.parse() != Ok(task) => None,
            ["again", _, reason] => Some((Self::Again(reason.into()), Further::new())),
            ["done", _, rest] => {
                let mut rest = rest.split('\t').peekable();
                let mut calls = Further::new();
                let mut id = "";
                loop {
                    let mut effects = Vec::new();
                    while let Some(name) = rest.next_if(|name| *name != "then") {
                        let mut effect = Effect::parse(name, || rest.next().unwrap_or_default())?;
                        if let Effect::Timer {
                            due: Due::Every(schedule),
                            ..
                        } = &mut effect
                        {
                            let mark =
                                effects.pop_if(|last| *last == Effect::Cancel(UNNAMED.into()));
                            schedule.is_unnamed = mark.is_some();
                        }
                        effects.push(effect);
                    }
                    calls.push_back((id.into(), Self::Done(effects)));
                    if rest.next().is_none() {
                        return Some((calls.pop_front()?.1, calls));
                    }
                    id = rest.next()?;
                }
            }
            _ => None,
        }
    }

    pub(crate) fn encode(&self, Task { number, id, .. }: &Task) -> String {
        match self {
            Self::Done(_) => format!("done\t{number}\t{}", self.encode_effects(id)),
            Self::Again(reason) => format!("again\t{number}\t{reason}"),
            Self::Crashed => format!("crashed\t{number}\tthe worker exited"),
        }
    }

    /// Returns the fields of the effects, for the call with this id.
    pub(crate) fn encode_effects(&self, id: &str) -> String {
        let effects = self.effects().iter().enumerate();
        let effects = effects.map(|(index, effect)| effect.encode(request_tag(id, index)));
        effects.into_iter().collect::<Vec<_>>().join("\t")
    }

    pub(crate) fn deletes(&self) -> bool {
        self.effects().contains(&Effect::Delete)
    }

    pub(crate) fn effects(&self) -> &[Effect] {
        match self {
            Self::Done(effects) => effects,
            Self::Again(_) | Self::Crashed => &[],
        }
    }

    /// Returns the state that committing this answer leaves.
    pub(crate) fn state_after<'a>(&'a self, before: &'a str) -> &'a str {
        let mut after = before;
        for effect in self.effects() {
            if let Effect::State(state) = effect {
                after = state;
            } else if *effect == Effect::Delete {
                return "";
            }
        }
        after
    }
}

#[test]
fn the_simulator_knows_each_effect_of_the_protocol() {
    for kind in chatroom_entity_protocol::EffectKind::ALL {
        let effect = Effect::parse(kind.name(), || "1");
        assert!(effect.is_some(), "this parser lacks the effect `{kind}`");
    }
}
