//! What a handler has done. The effects of one run commit together.

use crate::batch::THEN;
use crate::dates::Schedule;
use crate::fields::{Fields, Invocation, Optional};
use crate::job::Policy;
use crate::limits::{MAX_CONTEXT, MAX_NAME};
use crate::outcome::{Failure, Outcome};
use crate::words::{messages, one_of};
use alloc::vec::Vec;
use core::fmt;

messages! {
    /// One thing that a handler has done.
    pub enum Effect<'a>: EffectKind {
        /// Replies to the caller. An error must be the only effect.
        "return" => Return(Outcome<'a>),
        /// Leaves the reply to a later call of this entity.
        "defer" => Defer,
        /// Replies to a deferred call, unless that has its reply.
        "reply" => Reply {
            /// The deferred call's [id](crate::Task::id).
            id: &'a str,
            /// The reply.
            result: Outcome<'a>,
        },
        /// Replaces the state, or removes it if the text is empty.
        "state" => State(&'a str),
        /// Removes the state and the timers, and fails the deferred calls, after all other effects.
        "delete" => Delete,
        /// Calls an entity, exactly once.
        "send" => Send {
            /// Normally the receiver's type.
            route: &'a str,
            /// The receiver's key.
            key: &'a str,
            /// The receiver's handler.
            invocation: Invocation<'a>,
            /// The sender's handler that gets the result.
            callback: Option<Invocation<'a>>,
        },
        /// Sends a message to an agent.
        "ask" => Ask {
            /// The route to the agent.
            route: &'a str,
            /// The message, as text.
            message: &'a str,
            /// The sender's handler that gets the reply.
            callback: Option<Invocation<'a>>,
        },
        /// Calls a handler of this entity later.
        "timer" => Timer {
            /// A timer with the same name is replaced.
            name: &'a str,
            /// The delay in milliseconds.
            millis: u64,
            /// The handler.
            invocation: Invocation<'a>,
        },
        /// Cancels the timer, send or background task with this name, even if its call already
        /// waits in the mailbox.
        "cancel" => Cancel(&'a str),
        /// Publishes an event.
        "event" => Event(&'a str),
        /// Calls a handler of this entity at a date.
        "at" => At {
            /// A timer with the same name is replaced.
            name: &'a str,
            /// The date.
            date: u64,
            /// The handler.
            invocation: Invocation<'a>,
        },
        /// Calls a handler of this entity at each date of a schedule.
        "every" => Every {
            /// A timer with the same name is replaced.
            name: &'a str,
            /// The dates.
            schedule: Schedule<'a>,
            /// The handler.
            invocation: Invocation<'a>,
        },
        /// A send with a name, a delay or a timeout.
        "post" => Post {
            /// The name by which it can be cancelled, or empty.
            name: &'a str,
            /// The milliseconds before it leaves.
            delay: u64,
            /// The milliseconds from then on after which its callback gets `timeout`.
            timeout: Option<u64>,
            /// Normally the receiver's type.
            route: &'a str,
            /// The receiver's key.
            key: &'a str,
            /// The receiver's handler.
            invocation: Invocation<'a>,
            /// The sender's handler that gets the result.
            callback: Option<Invocation<'a>>,
        },
        /// Starts a [background task](crate::job). Its id is the call's, a dot, and its number
        /// among the call's starts, from 1.
        "start" => Start {
            /// The name by which it can be cancelled, or empty.
            name: &'a str,
            /// The milliseconds before its first attempt.
            delay: u64,
            /// How it is run.
            policy: Policy,
            /// Its function, with the arguments.
            invocation: Invocation<'a>,
            /// The owner's handler that gets the result.
            callback: Option<Invocation<'a>>,
        },
        /// Stores an item of a map.
        "put" => Put {
            /// The map's field.
            map: &'a str,
            /// The item's key.
            key: &'a str,
            /// Its JSON.
            value: &'a str,
        },
        /// Removes an item of a map.
        "remove" => Remove {
            /// The map's field.
            map: &'a str,
            /// The item's key.
            key: &'a str,
        },
        /// Removes all items of the map with this field.
        "clear" => Clear(&'a str),
        /// Gives the `traceparent` that the call's sends, timers and background tasks get.
        "trace" => Trace(&'a str),
    }
}

impl<'a> Effect<'a> {
    /// Parses all effects of one run of a handler, and checks that they end the call once.
    pub fn parse_all(text: &'a str) -> Result<Vec<Self>, Failure> {
        Self::parse_until(&mut Fields::new(text), Fields::is_empty)
    }

    /// The same for one call of a batch.
    pub(crate) fn parse_call(fields: &mut Fields<'a>) -> Result<Vec<Self>, Failure> {
        Self::parse_until(fields, |mut rest| rest.is_empty() || rest.text() == THEN)
    }

    fn parse_until(
        fields: &mut Fields<'a>,
        is_end: impl Fn(Fields<'a>) -> bool,
    ) -> Result<Vec<Self>, Failure> {
        let text = fields.rest();
        let mut effects = Vec::new();
        while !is_end(*fields) {
            effects.push(Self::parse(fields)?);
        }
        let mut endings = effects
            .iter()
            .filter(|effect| matches!(effect, Self::Return(_) | Self::Defer));
        match (endings.next(), endings.next()) {
            (Some(Self::Return(Outcome::Error(..))), None) if effects.len() > 1 => {
                Err(Failure::unexpected("effects", text, "none beside an error"))
            }
            (Some(_), None) => Ok(effects),
            _ => Err(Failure::unexpected("effects", text, "one return or defer")),
        }
    }

    /// Reads one effect.
    pub fn parse(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        let word = fields.text();
        let Some(kind) = EffectKind::parse(word) else {
            let expected = one_of(EffectKind::ALL.iter().map(|kind| kind.name()));
            return Err(Failure::unexpected("effect", word, &expected));
        };
        Ok(match kind {
            EffectKind::Return => Self::Return(fields.outcome()?),
            EffectKind::Defer => Self::Defer,
            EffectKind::Reply => Self::Reply {
                id: fields.bounded("a call's id", MAX_NAME)?,
                result: fields.outcome()?,
            },
            EffectKind::State => Self::State(fields.payload("a state")?),
            EffectKind::Delete => Self::Delete,
            EffectKind::Send => Self::Send {
                route: fields.name("route")?,
                key: fields.name("the receiver's key")?,
                invocation: fields.invocation()?,
                callback: parse_callback(fields)?,
            },
            EffectKind::Ask => Self::Ask {
                route: fields.name("route")?,
                message: fields.payload("a message")?,
                callback: parse_callback(fields)?,
            },
            EffectKind::Timer => Self::Timer {
                name: fields.name("timer")?,
                millis: fields.number("delay")?,
                invocation: fields.invocation()?,
            },
            EffectKind::Cancel => Self::Cancel(fields.name("timer")?),
            EffectKind::Event => Self::Event(fields.payload("an event")?),
            EffectKind::At => Self::At {
                name: fields.name("timer")?,
                date: fields.number("date")?,
                invocation: fields.invocation()?,
            },
            EffectKind::Every => Self::Every {
                name: fields.name("timer")?,
                schedule: Schedule::parse(fields)?,
                invocation: fields.invocation()?,
            },
            EffectKind::Post => Self::Post {
                name: fields.optional_name("a send's name")?,
                delay: fields.number("delay")?,
                timeout: fields.optional_number("timeout")?,
                route: fields.name("route")?,
                key: fields.name("the receiver's key")?,
                invocation: fields.invocation()?,
                callback: parse_callback(fields)?,
            },
            EffectKind::Start => Self::Start {
                name: fields.optional_name("a task's name")?,
                delay: fields.number("delay")?,
                policy: Policy::parse(fields)?,
                invocation: fields.invocation()?,
                callback: parse_callback(fields)?,
            },
            EffectKind::Put => Self::Put {
                map: fields.name("map")?,
                key: fields.name("an item's key")?,
                value: fields.payload("an item")?,
            },
            EffectKind::Remove => Self::Remove {
                map: fields.name("map")?,
                key: fields.name("an item's key")?,
            },
            EffectKind::Clear => Self::Clear(fields.name("map")?),
            EffectKind::Trace => Self::Trace(fields.name("traceparent")?),
        })
    }
}

const NO_CALLBACK: Invocation<'_> = Invocation {
    handler: "",
    arguments: "",
};

fn parse_callback<'a>(fields: &mut Fields<'a>) -> Result<Option<Invocation<'a>>, Failure> {
    let handler = fields.bounded("a callback's name", MAX_NAME)?;
    let arguments = fields.bounded("a callback's context", MAX_CONTEXT)?;
    Ok((!handler.is_empty()).then_some(Invocation { handler, arguments }))
}

impl fmt::Display for Effect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind().fmt(f)?;
        match *self {
            Self::Defer | Self::Delete => Ok(()),
            Self::Return(result) => write!(f, "\t{result}"),
            Self::Reply { id, result } => write!(f, "\t{id}\t{result}"),
            Self::State(text)
            | Self::Cancel(text)
            | Self::Event(text)
            | Self::Clear(text)
            | Self::Trace(text) => write!(f, "\t{text}"),
            Self::Send {
                route,
                key,
                invocation,
                callback,
            } => {
                let callback = callback.unwrap_or(NO_CALLBACK);
                write!(f, "\t{route}\t{key}\t{invocation}\t{callback}")
            }
            Self::Ask {
                route,
                message,
                callback,
            } => {
                let callback = callback.unwrap_or(NO_CALLBACK);
                write!(f, "\t{route}\t{message}\t{callback}")
            }
            Self::Timer {
                name,
                millis,
                invocation,
            } => write!(f, "\t{name}\t{millis}\t{invocation}"),
            Self::At {
                name,
                date,
                invocation,
            } => write!(f, "\t{name}\t{date}\t{invocation}"),
            Self::Every {
                name,
                schedule,
                invocation,
            } => write!(f, "\t{name}\t{schedule}\t{invocation}"),
            Self::Post {
                name,
                delay,
                timeout,
                route,
                key,
                invocation,
                callback,
            } => {
                let callback = callback.unwrap_or(NO_CALLBACK);
                write!(f, "\t{name}\t{delay}\t{}", Optional(timeout))?;
                write!(f, "\t{route}\t{key}\t{invocation}\t{callback}")
            }
            Self::Start {
                name,
                delay,
                policy,
                invocation,
                callback,
            } => {
                let callback = callback.unwrap_or(NO_CALLBACK);
                write!(f, "\t{name}\t{delay}\t{policy}\t{invocation}\t{callback}")
            }
            Self::Put { map, key, value } => write!(f, "\t{map}\t{key}\t{value}"),
            Self::Remove { map, key } => write!(f, "\t{map}\t{key}"),
        }
    }
}
