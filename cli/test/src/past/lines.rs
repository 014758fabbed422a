//! Reads what the directive `past` says of an entity.
//!
//! Each line has `past TYPE KEY`, and then one of these. Durations are the milliseconds that are
//! left, and an effect has its fields in protocols/entities/PROTOCOL.md#effects.
//!
//! - `state TIME STATE`: this state, which may be empty, at this log time
//! - `items MAP KEY VALUE…`, `events EVENT…`: further items of a map, or further events
//! - `timer CALLER …`, `at CALLER …`, `every CALLER …`, `post CALLER …`: the timer or delayed send
//!   of that effect
//! - `start CALLER ID FAILURES …`: the task of that effect, with its id and the number of its
//!   failed attempts
//! - `called CALLER HANDLER ARGUMENTS`: a client's call. This and the next three are its mailbox,
//!   in the order of the lines
//! - `sent CALLER HANDLER ARGUMENTS WAITER`: an entity's call
//! - `fired CALLER HANDLER ARGUMENTS NAME DATE`: the call of a timer; `DATE` may be empty
//! - `answered CALLER HANDLER CONTEXT NAME RESULT`: a callback with its result
//! - `owes CALLER ID WAITER`: a deferred call
//! - `awaits CALLER TYPE KEY`: a call at that entity, whose line has the callback; `CALLER` is
//!   empty
//! - `incomplete`: further work or data, which the plan lacks
//! - `new`: nothing, since the backup lacks it
//!
//! `WAITER` is `TYPE KEY CALLBACK CONTEXT NAME TIMEOUT` if an entity waits for the result, and is
//! otherwise left out. Calls to an entity without any line are withheld.

use crate::effect::{Answer, Effect, PendingRequest, UNNAMED, millis};
use crate::history::Version;
use crate::message::{Address, Call, Reply, fields};
use crate::read::Maps;
use std::rc::Rc;

/// An entity as a backup has it.
#[derive(Default)]
pub(crate) struct Saved {
    pub(super) log_time: u64,
    pub(crate) state: String,
    pub(super) maps: Rc<Maps>,
    pub(crate) events: Vec<String>,
    /// Each with its caller. Calls are in the order of the mailbox.
    pub(super) work: Vec<(String, Item)>,
    /// Whether some of its work or data is left out.
    pub(crate) is_incomplete: bool,
}

/// A piece of pending work.
pub(super) enum Item {
    /// A timer or a delayed send, with the time that is left.
    Planned(Effect),
    BackgroundTask {
        pending_request: PendingRequest,
        id: String,
        failures: u64,
    },
    /// The calls in the mailbox, by their origin.
    Client(Call),
    Sent(Call, Option<Waiter>),
    Fired {
        call: Call,
        name: String,
        date: Option<u64>,
    },
    Answered {
        call: Call,
        name: String,
        result: Reply,
    },
    /// A deferred reply.
    Owed(String, Option<Waiter>),
    /// That entity has a call for whose result this one waits.
    Awaits(Address),
}

/// An entity that waits for the result of a call.
pub(super) struct Waiter {
    pub(super) callback: Call,
    pub(super) name: String,
    pub(super) timeout: Option<u64>,
}

/// Returns the entity that a line is about.
pub(crate) fn subject(line: &str) -> Address {
    let [kind, key, _] = fields(line);
    Address {
        kind: kind.into(),
        key: key.into(),
    }
}

impl Saved {
    pub(crate) fn version(&self) -> Version {
        Version {
            state: self.state.clone(),
            maps: Rc::clone(&self.maps),
            ..Version::default()
        }
    }

    /// Takes the fields after the entity's key.
    pub(super) fn read(&mut self, entity: &Address, fact: &str) -> Option<()> {
        match fields(fact) {
            ["state", rest] => {
                let [time, state] = fields(rest);
                self.log_time = millis(time)?;
                self.state = state.into();
            }
            ["items", rest] => {
                let mut rest = rest.split('\t');
                let map = Rc::make_mut(&mut self.maps).entry(rest.next()?.into());
                let items = map.or_default();
                while let Some(key) = rest.next() {
                    items.insert(key.into(), rest.next()?.into());
                }
            }
            ["events", events] => self.events.extend(events.split('\t').map(String::from)),
            ["incomplete", ""] => self.is_incomplete = true,
            [verb, rest] => {
                let [caller, rest] = fields(rest);
                let item = Item::parse(entity, verb, rest)?;
                self.work.push((caller.into(), item));
            }
        }
        Some(())
    }
}

impl Item {
    fn parse(entity: &Address, verb: &str, text: &str) -> Option<Self> {
        let [first, second, rest] = fields(text);
        let call = || parse_call(entity, first, second);
        Some(match verb {
            "timer" | "at" | "every" | "post" => {
                Self::Planned(parse_effect(&format!("{verb}\t{text}"))?)
            }
            "unnamed" => Self::Planned(parse_effect(&format!("cancel\t{UNNAMED}\tevery\t{text}"))?),
            "start" => {
                let Effect::PendingRequest(pending_request) =
                    parse_effect(&format!("start\t{rest}"))?
                else {
                    return None;
                };
                Self::BackgroundTask {
                    pending_request,
                    id: first.into(),
                    failures: second.parse::<u32>().ok()?.into(),
                }
            }
            "called" => Self::Client(call()?),
            "sent" => Self::Sent(call()?, parse_waiter(rest)?),
            "fired" => {
                let [name, date] = fields(rest);
                Self::Fired {
                    call: call()?,
                    name: name.into(),
                    date: millis(date),
                }
            }
            "answered" => {
                let [name, code, value] = fields(rest);
                Self::Answered {
                    call: call()?,
                    name: name.into(),
                    result: Reply::new(code, value),
                }
            }
            "owes" => {
                let [id, waiter] = fields(text);
                Self::Owed(id.into(), parse_waiter(waiter)?)
            }
            "awaits" => Self::Awaits(subject(text)),
            _ => return None,
        })
    }
}

fn parse_call(Address { kind, key }: &Address, handler: &str, arguments: &str) -> Option<Call> {
    (!handler.is_empty()).then(|| Call::new(kind, key, handler, arguments))
}

fn parse_effect(text: &str) -> Option<Effect> {
    match Answer::parse(&format!("done\t0\t{text}"), 0)?.0.effects() {
        [effect] => Some(effect.clone()),
        _ => None,
    }
}

/// Returns `Some(None)` if no entity waits.
fn parse_waiter(text: &str) -> Option<Option<Waiter>> {
    if text.is_empty() {
        return Some(None);
    }
    let [_, _, handler, context, name, timeout] = fields(text);
    Some(Some(Waiter {
        callback: parse_call(&subject(text), handler, context)?,
        name: name.into(),
        timeout: millis(timeout),
    }))
}
