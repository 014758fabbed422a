//! The application of tests/cases.txt, whose handlers do what their arguments say.

use chatroom_entity::{Context, Entity, Error, Reply, Result, Value, reply};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Puppet<const IS_OTHER: bool = false> {
    value: Value,
}

/// The receiver of all sends.
pub(crate) type Other = Puppet<true>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    Run {
        steps: String,
    },
    Hidden {
        steps: String,
    },
    Resume {
        result: Result<String>,
        steps: String,
    },
}

impl<const IS_OTHER: bool> Entity for Puppet<IS_OTHER> {
    const NAME: &str = if IS_OTHER { "Other" } else { "Puppet" };
    const INTERNAL: &[&str] = &["hidden", "resume"];
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        let steps = match call {
            Call::Run { steps } | Call::Hidden { steps } => steps,
            Call::Resume { result, steps } => {
                match result {
                    Ok(value) => ctx.publish(format!("ok: {value}")),
                    Err(error) => ctx.publish(error.to_string()),
                }
                steps
            }
        };
        for step in steps.split("; ") {
            match first_word(step) {
                ("return", value) => return reply(json(value)?),
                ("get", _) => return reply(&self.value),
                ("identify", _) => return reply([ctx.key(), ctx.id()]),
                (verb, rest) => self.act(ctx, verb, rest)?,
            }
        }
        reply(())
    }
}

impl<const IS_OTHER: bool> Puppet<IS_OTHER> {
    fn act(&mut self, ctx: &mut Context<Self>, verb: &str, rest: &str) -> Result<()> {
        let (first, others) = first_word(rest);
        let first = &expand(first);
        match verb {
            "set" => self.value = json(rest)?,
            "refuse" => return Err(Error::refused(expand(rest))),
            "retry" => return Err(Error::retry(expand(rest))),
            "fail" => return Err(Error::failed("out of paper")),
            "publish" => ctx.publish(json(rest)?),
            "tick" => ctx.publish(format!("{rest} at {}", ctx.now().as_millis())),
            "delete" => ctx.delete(),
            "defer" => _ = ctx.defer(),
            "reply" => ctx.reply(first, json(others)?),
            "reject" => ctx.refuse(first, expand(others)),
            "send" | "ask" => {
                let (text, then) = others.split_once(" then ").unwrap_or((others, ""));
                let sent = match verb {
                    "send" => ctx.send::<Other>(first, run(text)),
                    _ => ctx.ask(first, &expand(text)),
                };
                if !then.is_empty() {
                    let steps = expand(then);
                    sent.then(|result| Call::Resume { result, steps });
                }
            }
            "timer" => {
                let (milliseconds, step) = first_word(others);
                ctx.set_timer(first, delay(milliseconds)?, run(step));
            }
            "after" => _ = ctx.after(delay(first)?, run(others)),
            "cancel" => ctx.cancel(first),
            // No case expects this refusal, whereas many expect a failure.
            _ => return Err(Error::refused(format!("the puppet has no step {verb}"))),
        }
        Ok(())
    }
}

fn run(step: &str) -> Call {
    let steps = expand(step);
    Call::Run { steps }
}

fn json(text: &str) -> Result<Value> {
    Ok(serde_json::from_str(&expand(text))?)
}

fn delay(milliseconds: &str) -> Result<Duration> {
    Ok(Duration::from_secs_f64(milliseconds.parse()?) / 1000)
}

pub(crate) fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// Replaces each `<COUNT*TEXT>` and `<U+CODE>`.
pub(crate) fn expand(text: &str) -> String {
    let mut parts = text.split('<');
    let mut expanded = parts.next().unwrap().to_owned();
    for part in parts {
        let (shorthand, rest) = part.split_once('>').unwrap();
        if let Some(code) = shorthand.strip_prefix("U+") {
            expanded.push(char::from_u32(u32::from_str_radix(code, 16).unwrap()).unwrap());
        } else {
            let (count, text) = shorthand.split_once('*').unwrap();
            expanded += &text.repeat(count.parse().unwrap());
        }
        expanded += rest;
    }
    expanded
}
