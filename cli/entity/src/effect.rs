//! Checks what a handler asks for, and encodes it as the protocol's effects.
//!
//! Servers check the limits too. Checking them here lets unit tests and the log name the cause.

use crate::call::Call;
use crate::json::Json;
use crate::{Error, Result};
use chatroom_entity_protocol::limits::{
    MAX_CONTEXT, MAX_DEPTH, MAX_NAME, MAX_PAYLOAD, MAX_REASON, MAX_REPORT,
};
use chatroom_entity_protocol::{Code, Effect, Fields, Invocation, Outcome, is_name};
use std::time::Duration;

/// What a successful handler has done.
pub(crate) struct Effects {
    /// The fields of its `done`.
    pub(crate) text: String,
    /// The delay of each timer before it was rounded. A test may advance its clock by just that.
    pub(crate) exact_delays: Vec<Duration>,
}

pub(crate) fn join(effects: &[String]) -> Result<String> {
    let text = effects.join("\t");
    check_size("the sum of the effects", &text, MAX_REPORT)?;
    Ok(text)
}

pub(crate) fn ending(value: &Json) -> Result<String> {
    let value = json("the reply", value, MAX_PAYLOAD)?;
    Ok(Effect::Return(Outcome::Ok(&value)).to_string())
}

pub(crate) fn reply(token: &str, value: &Json) -> Result<String> {
    let id = name("the token", token)?;
    let value = json("the reply", value, MAX_PAYLOAD)?;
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
    Ok(Effect::State(&json("the state", state, MAX_PAYLOAD)?).to_string())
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

/// Adds a callback to what [`send`] or [`ask`] has returned.
pub(crate) fn with_callback(message: &str, call: &Call) -> Result<String> {
    let invocation = Invocation {
        handler: name("the handler", &call.handler)?,
        arguments: &arguments(call, MAX_CONTEXT)?,
    };
    let mut effect = Effect::parse(&mut Fields::new(message)).expect("it was encoded here");
    let (Effect::Send { callback, .. } | Effect::Ask { callback, .. }) = &mut effect else {
        unreachable!("only a message has a callback");
    };
    *callback = Some(invocation);
    Ok(effect.to_string())
}

pub(crate) fn timer(timer: &str, delay: Duration, call: &Call) -> Result<String> {
    // Rounding up keeps a timer from firing early.
    let millis = delay.as_nanos().div_ceil(1_000_000);
    let effect = Effect::Timer {
        name: name("the timer", timer)?,
        millis: millis.try_into().unwrap_or(u64::MAX),
        invocation: Invocation {
            handler: name("the handler", &call.handler)?,
            arguments: &arguments(call, MAX_PAYLOAD)?,
        },
    };
    Ok(effect.to_string())
}

pub(crate) fn cancel(timer: &str) -> Result<String> {
    Ok(Effect::Cancel(name("the timer", timer)?).to_string())
}

pub(crate) fn event(event: &Json) -> Result<String> {
    Ok(Effect::Event(&json("the event", event, MAX_PAYLOAD)?).to_string())
}

/// Makes any text fit into one field.
pub(crate) fn plain(text: &str) -> String {
    let text: String = text.chars().take(MAX_REASON).collect();
    text.replace(char::is_control, " ")
}

fn name<'a>(what: &str, name: &'a str) -> Result<&'a str> {
    check_size(what, name, MAX_NAME)?;
    if !is_name(name) {
        return Err(Error::failed(format!(
            "{what} {name:?} must not be empty or contain control characters"
        )));
    }
    Ok(name)
}

fn arguments(call: &Call, limit: usize) -> Result<String> {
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
