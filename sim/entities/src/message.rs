//! The messages between servers and workers, as docs/entities/ENTITY-PROTOCOL.md defines them. This
//! parser shares no code with the servers', so that it can't share their mistakes.

use crate::MS;
use chatroom_sim::random::Choice;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// Returns the first `N` fields of a message. Missing fields are empty, and the last has the rest.
pub(crate) fn fields<const N: usize>(message: &str) -> [&str; N] {
    let mut fields = message.splitn(N, '\t');
    std::array::from_fn(|_| fields.next().unwrap_or_default())
}

/// Shortens text for a report.
pub(crate) fn excerpt(text: &str) -> String {
    const MAX_CHARS: usize = 160;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}

/// The type and key of an entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) kind: String,
    pub(crate) key: String,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", self.kind, self.key)
    }
}

/// A handler of one entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) entity: Address,
    pub(crate) handler: String,
}

impl Target {
    pub(crate) fn new(kind: &str, key: &str, handler: &str) -> Self {
        Self {
            entity: Address {
                kind: kind.into(),
                key: key.into(),
            },
            handler: handler.into(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        format!(
            "{}\t{}\t{}",
            self.entity.kind, self.entity.key, self.handler
        )
    }
}

/// A handler with its arguments, which are a JSON object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Call {
    pub(crate) target: Target,
    pub(crate) arguments: String,
}

impl Call {
    pub(crate) fn new(kind: &str, key: &str, handler: &str, arguments: &str) -> Self {
        Self {
            target: Target::new(kind, key, handler),
            arguments: arguments.into(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        format!("{}\t{}", self.target.encode(), self.arguments)
    }
}

/// Formatted as in `Account("ann").deposit(amount=5)`.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = match serde_json::from_str::<BTreeMap<String, &RawValue>>(&self.arguments) {
            Ok(named) => {
                Vec::from_iter(named.iter().map(|(name, value)| format!("{name}={value}")))
                    .join(", ")
            }
            Err(_) => self.arguments.clone(),
        };
        write!(
            f,
            "{}.{}({})",
            self.target.entity,
            self.target.handler,
            excerpt(&arguments)
        )
    }
}

/// The result of a call: `ok` with a JSON value, or an error's code with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) code: String,
    pub(crate) value: String,
}

impl Reply {
    pub(crate) fn new(code: &str, value: &str) -> Self {
        Self {
            code: code.into(),
            value: value.into(),
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.code == "ok"
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_ok() {
            write!(f, "{}: ", self.code)?;
        }
        f.write_str(&excerpt(&self.value))
    }
}

/// Hashes a timer's name. A task does not say which timer has fired, so servers get a timer's
/// arguments wrapped as `{"TAG":ARGUMENTS}`. Workers never see the wrapper.
pub(crate) fn timer_tag(name: &str) -> u64 {
    Choice::seed(0).on(name).bits()
}

pub(crate) fn untag(wrapped: &str) -> Option<(u64, &str)> {
    let (tag, arguments) = wrapped.strip_prefix("{\"")?.split_once("\":")?;
    Some((tag.parse().ok()?, arguments.strip_suffix('}')?))
}

/// Who made a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    Entity,
    /// The timer whose name has this [`timer_tag`].
    Timer {
        tag: u64,
    },
    Callback(Reply),
}

/// A server's request to run a handler.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    /// The message for the worker.
    pub(crate) line: String,
    /// Identifies this attempt on its connection.
    pub(crate) number: u64,
    /// Identifies the call.
    pub(crate) id: String,
    /// The log time at which the call joined its mailbox.
    pub(crate) time: u64,
    pub(crate) origin: Origin,
    pub(crate) call: Call,
    pub(crate) state: String,
}

impl Task {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let [
            "task",
            number,
            kind,
            key,
            id,
            time,
            _,
            origin,
            handler,
            arguments,
            state,
            code,
            value,
        ] = fields(line)
        else {
            return None;
        };
        let (timer, arguments) = match origin {
            "timer" => untag(arguments)?,
            _ => (0, arguments),
        };
        let mut line = Vec::from_iter(line.split('\t'));
        *line.get_mut(9)? = arguments;
        Some(Self {
            line: line.join("\t"),
            number: number.parse().ok()?,
            id: id.into(),
            time: time.parse::<u64>().ok()?.checked_mul(MS)?,
            origin: match origin {
                "client" => Origin::Client,
                "entity" => Origin::Entity,
                "timer" => Origin::Timer { tag: timer },
                "callback" => Origin::Callback(Reply::new(code, value)),
                _ => return None,
            },
            call: Call::new(kind, key, handler, arguments),
            state: state.into(),
        })
    }

    pub(crate) fn entity(&self) -> &Address {
        &self.call.target.entity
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
    Timer {
        name: String,
        delay: u64,
        handler: String,
        arguments: String,
    },
    Cancel(String),
    Event(String),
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
            "timer" => Self::Timer {
                name: next().into(),
                delay: next().parse::<u64>().ok()?.saturating_mul(MS),
                handler: next().into(),
                arguments: next().into(),
            },
            "cancel" => Self::Cancel(next().into()),
            "event" => Self::Event(next().into()),
            _ => return None,
        })
    }

    /// Returns whether this removes a waiting call with that origin from its mailbox.
    pub(crate) fn cancels(&self, origin: &Origin) -> bool {
        if let Self::Timer { name, .. } | Self::Cancel(name) = self {
            *origin
                == Origin::Timer {
                    tag: timer_tag(name),
                }
        } else {
            *self == Self::Delete && matches!(origin, Origin::Timer { .. })
        }
    }

    fn encode(&self) -> String {
        match self {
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
            Self::Timer {
                name,
                delay,
                handler,
                arguments,
            } => format!(
                "timer\t{name}\t{}\t{handler}\t{{\"{}\":{arguments}}}",
                delay / MS,
                timer_tag(name)
            ),
            Self::Cancel(name) => format!("cancel\t{name}"),
            Self::Event(event) => format!("event\t{event}"),
        }
    }
}

/// How one run of a handler ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Done(Vec<Effect>),
    Again(String),
    Crashed,
}

impl Answer {
    /// Parses a worker's answer to the task with this number.
    pub(crate) fn parse(line: &str, task: u64) -> Option<Self> {
        match fields(line) {
            [_, number, _] if number.parse() != Ok(task) => None,
            ["again", _, reason] => Some(Self::Again(reason.into())),
            ["done", _, rest] => {
                let (mut rest, mut effects) = (rest.split('\t'), Vec::new());
                while let Some(name) = rest.next() {
                    effects.push(Effect::parse(name, || rest.next().unwrap_or_default())?);
                }
                Some(Self::Done(effects))
            }
            _ => None,
        }
    }

    pub(crate) fn encode(&self, task: u64) -> String {
        match self {
            Self::Done(effects) => format!(
                "done\t{task}\t{}",
                Vec::from_iter(effects.iter().map(Effect::encode)).join("\t")
            ),
            Self::Again(reason) => format!("again\t{task}\t{reason}"),
            Self::Crashed => format!("crashed\t{task}\tthe worker exited"),
        }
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
