//! The effects of a call, and their encoding as tab-separated fields.
//!
//! Servers check the limits too. Checking them here lets unit tests and the log name the cause.

use crate::call::Call;
use crate::json::Json;
use crate::{Error, Result};
use std::time::Duration;

/// Maximum bytes of a key, or of the name of a route, handler or timer.
const MAX_NAME: usize = 256;
/// Maximum bytes of a state, a value, an event or a call's arguments.
const MAX_VALUE: usize = 256 << 10;
/// Maximum bytes of a callback's arguments.
const MAX_CONTEXT: usize = 4 << 10;
/// Maximum bytes of a call's effects, which leaves room for `done TASK` in 1 MiB.
const MAX_EFFECTS: usize = (1 << 20) - 32;
/// Longer reasons are cut to this many characters.
const MAX_REASON: usize = 2000;
/// Maximum nesting of JSON. Python's workers and clients read no more.
const MAX_DEPTH: usize = 64;

#[derive(Debug)]
pub(crate) enum Effect {
    Return(Result<Json>),
    Defer,
    Reply {
        token: String,
        result: Result<Json>,
    },
    State(Json),
    Delete,
    Send {
        route: &'static str,
        key: String,
        call: Call,
        callback: Option<Call>,
    },
    Ask {
        route: String,
        message: String,
        callback: Option<Call>,
    },
    Timer {
        name: String,
        delay: Duration,
        call: Call,
    },
    Cancel(String),
    Event(Json),
}

/// Returns the fields of the effects, each preceded by a tab.
pub(crate) fn encode(effects: &[Effect]) -> Result<String> {
    let mut fields = Fields(String::new());
    for effect in effects {
        fields.effect(effect)?;
    }
    check_size("the sum of the effects", &fields.0, MAX_EFFECTS)?;
    Ok(fields.0)
}

/// Makes any text fit into one field.
pub(crate) fn plain(text: &str) -> String {
    let text: String = text.chars().take(MAX_REASON).collect();
    text.replace(char::is_control, " ")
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

fn depth(json: &Json) -> usize {
    let is_nested = matches!(json, Json::Array(_) | Json::Object(_));
    usize::from(is_nested) + json.children().map(depth).max().unwrap_or(0)
}

struct Fields(String);

impl Fields {
    fn effect(&mut self, effect: &Effect) -> Result<&mut Self> {
        match effect {
            Effect::Return(result) => self.push("return").result(result),
            Effect::Defer => Ok(self.push("defer")),
            Effect::Reply { token, result } => {
                self.push("reply").name("the token", token)?.result(result)
            }
            Effect::State(state) => self.push("state").json("the state", state, MAX_VALUE),
            Effect::Delete => Ok(self.push("delete")),
            Effect::Send {
                route,
                key,
                call,
                callback,
            } => self
                .push("send")
                .name("the type", route)?
                .name("the key", key)?
                .call(call, MAX_VALUE)?
                .callback(callback.as_ref()),
            Effect::Ask {
                route,
                message,
                callback,
            } => self
                .push("ask")
                .name("the route", route)?
                .message(message)?
                .callback(callback.as_ref()),
            Effect::Timer { name, delay, call } => {
                // Rounding up keeps a timer from firing early.
                let milliseconds = delay.as_nanos().div_ceil(1_000_000).min(u64::MAX.into());
                self.push("timer")
                    .name("the timer", name)?
                    .push(&milliseconds.to_string())
                    .call(call, MAX_VALUE)
            }
            Effect::Cancel(name) => self.push("cancel").name("the timer", name),
            Effect::Event(event) => self.push("event").json("the event", event, MAX_VALUE),
        }
    }

    fn push(&mut self, field: &str) -> &mut Self {
        self.0.push('\t');
        self.0.push_str(field);
        self
    }

    fn name(&mut self, what: &str, name: &str) -> Result<&mut Self> {
        check_size(what, name, MAX_NAME)?;
        if name.is_empty() || name.contains(char::is_control) {
            return Err(Error::failed(format!(
                "{what} {name:?} must not be empty or contain control characters"
            )));
        }
        Ok(self.push(name))
    }

    fn message(&mut self, message: &str) -> Result<&mut Self> {
        check_size("the message", message, MAX_VALUE)?;
        if message.contains(['\t', '\n', '\r']) {
            return Err(Error::failed(format!(
                "the message {message:?} must not contain tabs or line breaks"
            )));
        }
        Ok(self.push(message))
    }

    fn json(&mut self, what: &str, value: &Json, limit: usize) -> Result<&mut Self> {
        if depth(value) > MAX_DEPTH {
            return Err(Error::failed(format!(
                "{what} is nested deeper than {MAX_DEPTH} levels"
            )));
        }
        let text = serde_json::to_string(value)?;
        check_size(what, &text, limit)?;
        Ok(self.push(&text))
    }

    fn result(&mut self, result: &Result<Json>) -> Result<&mut Self> {
        match result {
            Ok(value) => self.push("ok").json("the reply", value, MAX_VALUE),
            Err(error) => Ok(self.push(error.kind().code()).push(&plain(error.reason()))),
        }
    }

    fn call(&mut self, call: &Call, limit: usize) -> Result<&mut Self> {
        let what = format!("the call of `{}`", call.handler);
        self.name("the handler", &call.handler)?
            .json(&what, &call.arguments, limit)
    }

    fn callback(&mut self, callback: Option<&Call>) -> Result<&mut Self> {
        match callback {
            Some(call) => self.call(call, MAX_CONTEXT),
            None => Ok(self.push("").push("")),
        }
    }
}
