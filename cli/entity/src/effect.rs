//! Checks what a handler asks for, and encodes it as the protocol's effects.
//!
//! Servers check the limits too. Checking them here lets unit tests and the log name the cause.

use crate::background_task::Function;
use crate::call::Call;
use crate::json::Json;
use crate::{Error, Result};
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::job::Policy;
use chatroom_entity_protocol::limits::{MAX_DEPTH, MAX_NAME, MAX_PAYLOAD, MAX_REASON, MAX_REPORT};
use chatroom_entity_protocol::{Code, Effect, EffectKind, Fields, Invocation, Outcome, is_name};
use std::time::Duration;

/// What a successful handler has done.
pub(crate) struct Effects {
    /// The fields of its `done`.
    pub(crate) text: String,
    /// The delay of each timer before it was rounded. A test may advance its clock by just that.
    pub(crate) exact_delays: Vec<Duration>,
    /// The function of each background task, which a harness runs.
    pub(crate) functions: Vec<Function>,
}

impl Effects {
    /// Returns those of a run that only has a result.
    pub(crate) fn of_value(value: &Json) -> Result<Self> {
        Ok(Self {
            text: ending(value)?,
            exact_delays: Vec::new(),
            functions: Vec::new(),
        })
    }
}

pub(crate) fn join(effects: &[String]) -> Result<String> {
    let text = effects.join("\t");
    check_size("the sum of the effects", &text, MAX_REPORT)?;
    Ok(text)
}

pub(crate) fn ending(value: &Json) -> Result<String> {
    let value = payload("the reply", value)?;
    Ok(Effect::Return(Outcome::Ok(&value)).to_string())
}

pub(crate) fn reply(token: &str, value: &Json) -> Result<String> {
    let id = name("the token", token)?;
    let value = payload("the reply", value)?;
    let result = Outcome::Ok(&value);
    Ok(Effect::Reply { id, result }.to_string())
}

pub(crate) fn refusal(token: &str, reason: &str) -> Result<String> {
    let id = name("the token", token)?;
    let reason = plain(reason);
    let result = Outcome::Error(Code::Refused, &reason);
    Ok(Effect::Reply { id, result }.to_string())
}

pub(crate) fn state(state: &Json) -> Result<String> {
    Ok(Effect::State(&payload("the state", state)?).to_string())
}

pub(crate) fn send(entity_type: &str, key: &str, call: &Call) -> Result<String> {
    let effect = Effect::Send {
        route: name("the type", entity_type)?,
        key: name("the key", key)?,
        invocation: Invocation {
            handler: name("the handler", &call.handler)?,
            arguments: &arguments(call, MAX_PAYLOAD)?,
        },
        callback: None,
    };
    Ok(effect.to_string())
}

pub(crate) fn ask(route: &str, message: &str) -> Result<String> {
    let route = name("the route", route)?;
    check_size("the message", message, MAX_PAYLOAD)?;
    if message.contains(['\t', '\n', '\r']) {
        return Err(Error::failed(format!(
            "the message {message:?} must not contain tabs or line breaks"
        )));
    }
    let effect = Effect::Ask {
        route,
        message,
        callback: None,
    };
    Ok(effect.to_string())
}

pub(crate) fn start(policy: Policy, call: &Call) -> Result<String> {
    let effect = Effect::Start {
        name: "",
        delay: 0,
        policy,
        invocation: Invocation {
            handler: &call.handler,
            arguments: &arguments(call, MAX_PAYLOAD)?,
        },
        callback: None,
    };
    Ok(effect.to_string())
}

/// An addition to what [`send`], [`ask`] or [`start`] has returned. Times are in milliseconds.
#[derive(Clone, Copy)]
pub(crate) enum Amendment<'a> {
    Name(&'a str),
    Delay(u64),
    Timeout(u64),
    Callback(Invocation<'a>),
}

pub(crate) fn amend(encoded: &str, amendment: Amendment<'_>) -> Result<String> {
    use Effect::{Ask, Post, Send, Start};
    let mut effect = parse(encoded);
    // A plain send stays one unless the amendment needs a `post`.
    if let Send {
        route,
        key,
        invocation,
        callback,
    } = effect
        && !matches!(amendment, Amendment::Callback(_))
    {
        effect = Post {
            name: "",
            delay: 0,
            timeout: None,
            route,
            key,
            invocation,
            callback,
        };
    }
    match (&mut effect, amendment) {
        (Post { name, .. } | Start { name, .. }, Amendment::Name(new)) => *name = new,
        (Post { delay, .. } | Start { delay, .. }, Amendment::Delay(new)) => *delay = new,
        (Post { timeout, .. }, Amendment::Timeout(new)) => *timeout = Some(new),
        (
            Send { callback, .. }
            | Ask { callback, .. }
            | Post { callback, .. }
            | Start { callback, .. },
            Amendment::Callback(new),
        ) => *callback = Some(new),
        _ => {
            return Err(Error::failed(
                "ctx.ask(): expected no name, delay or timeout for a message to an agent",
            ));
        }
    }
    Ok(effect.to_string())
}

/// Checks an effect that can no longer be amended.
pub(crate) fn complete(encoded: String) -> Result<String> {
    if Fields::new(&encoded).text() == EffectKind::Post.name()
        && let Effect::Post {
            route,
            timeout: Some(_),
            callback: None,
            ..
        } = parse(&encoded)
    {
        return Err(Error::failed(format!(
            "a send to {route} has a timeout: expected a callback, which would be told of it"
        )));
    }
    Ok(encoded)
}

fn parse(encoded: &str) -> Effect<'_> {
    Effect::parse(&mut Fields::new(encoded)).expect("it was encoded here")
}

/// When a timer fires.
pub(crate) enum Due<'a> {
    After(Duration),
    At(u64),
    Every(Schedule<'a>),
}

pub(crate) fn timer(timer: &str, due: Due<'_>, call: &Call) -> Result<String> {
    let timer = name("the timer", timer)?;
    let invocation = Invocation {
        handler: name("the handler", &call.handler)?,
        arguments: &arguments(call, MAX_PAYLOAD)?,
    };
    let name = timer;
    let effect = match due {
        Due::After(delay) => Effect::Timer {
            name,
            millis: millis(delay),
            invocation,
        },
        Due::At(date) => Effect::At {
            name,
            date,
            invocation,
        },
        Due::Every(schedule) => Effect::Every {
            name,
            schedule,
            invocation,
        },
    };
    Ok(effect.to_string())
}

/// Rounds up, which keeps a timer from firing early.
pub(crate) fn millis(time: Duration) -> u64 {
    let millis = time.as_nanos().div_ceil(1_000_000);
    millis.try_into().unwrap_or(u64::MAX)
}

pub(crate) fn cancel(timer: &str) -> Result<String> {
    Ok(Effect::Cancel(name("the timer", timer)?).to_string())
}

pub(crate) fn event(event: &Json) -> Result<String> {
    Ok(Effect::Event(&payload("the event", event)?).to_string())
}

/// Makes any text fit into one field.
pub(crate) fn plain(text: &str) -> String {
    let text: String = text.chars().take(MAX_REASON).collect();
    text.replace(char::is_control, " ")
}

pub(crate) fn name<'a>(what: &str, name: &'a str) -> Result<&'a str> {
    check_size(what, name, MAX_NAME)?;
    if !is_name(name) {
        return Err(Error::failed(format!(
            "{what} {name:?} must not be empty or contain control characters"
        )));
    }
    Ok(name)
}

pub(crate) fn payload(what: &str, value: &Json) -> Result<String> {
    json(what, value, MAX_PAYLOAD)
}

pub(crate) fn arguments(call: &Call, limit: usize) -> Result<String> {
    let what = format!("the call of `{}`", call.handler);
    json(&what, &call.arguments, limit)
}

fn json(what: &str, value: &Json, limit: usize) -> Result<String> {
    if depth(value) > MAX_DEPTH {
        return Err(Error::failed(format!(
            "{what} is nested deeper than {MAX_DEPTH} levels"
        )));
    }
    let text = serde_json::to_string(value)?;
    check_size(what, &text, limit)?;
    Ok(text)
}

fn depth(json: &Json) -> usize {
    let is_nested = matches!(json, Json::Array(_) | Json::Object(_));
    usize::from(is_nested) + json.children().map(depth).max().unwrap_or(0)
}

fn check_size(what: &str, text: &str, limit: usize) -> Result<()> {
    if text.len() > limit {
        return Err(Error::failed(format!(
            "{what} has {} bytes, and the limit is {limit}",
            text.len()
        )));
    }
    Ok(())
}
