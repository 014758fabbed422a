//! The application of tests/cases.txt, whose handlers do what their arguments say.

use chatroom_entity::{App, Context, Entity, Error, LazyMap, Reply, Request, Result};
use chatroom_entity::{Schedule, Task, TaskContext, Value, json, reply};
use chatroom_entity_protocol::dates::UNNAMED;
use serde::{Deserialize, Serialize};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::{Duration, UNIX_EPOCH};

pub(crate) fn app() -> App {
    App::new().entity::<Puppet>().task::<Work>().authorize(hook)
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Puppet<const IS_OTHER: bool = false> {
    value: Value,
    pub(crate) notes: LazyMap<Value>,
}

/// The receiver of all sends.
pub(crate) type Other = Puppet<true>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    Run {
        steps: String,
    },
    Look {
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
    const QUERIES: &[&str] = &["look"];
    const IO: bool = false;
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        let steps = match call {
            Call::Run { steps } | Call::Look { steps } | Call::Hidden { steps } => steps,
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
                ("date", _) => return reply(ctx.date().duration_since(UNIX_EPOCH)?.as_millis()),
                ("caller", _) => return reply(ctx.caller()),
                ("traceparent", _) => return reply(ctx.traceparent()),
                ("item", key) => return reply(self.notes.get(&expand(key))?),
                ("count", _) => return reply(self.notes.len()?),
                ("items", rest) => return reply(self.items(rest)?),
                ("events", rest) => {
                    let [after, limit] = words(rest);
                    let limit = given(limit).map_or(Ok(usize::MAX), str::parse)?;
                    return reply(values(ctx.events(after.parse()?, limit)?));
                }
                ("last", count) => return reply(values(ctx.last_events(count.parse()?)?)),
                (verb, rest) => self.act(ctx, verb, rest)?,
            }
        }
        reply(())
    }
}

impl<const IS_OTHER: bool> Puppet<IS_OTHER> {
    fn items(&self, arguments: &str) -> Result<Vec<(String, Value)>> {
        let [start, stop, direction, limit] = words(arguments);
        let start = given(start).map_or(Unbounded, Included);
        let items = self
            .notes
            .range((start, given(stop).map_or(Unbounded, Excluded)));
        let limit = given(limit).map_or(Ok(usize::MAX), str::parse)?;
        match direction {
            "desc" => items.rev().take(limit).collect(),
            _ => items.take(limit).collect(),
        }
    }

    fn act(&mut self, ctx: &mut Context<Self>, verb: &str, rest: &str) -> Result<()> {
        let (first, others) = first_word(rest);
        let first = &expand(first);
        match verb {
            "set" => self.value = json(rest)?,
            "publish" => ctx.publish(json(rest)?),
            "tick" => ctx.publish(format!("{rest} at {}", ctx.now().as_millis())),
            "delete" => ctx.delete(),
            "defer" => _ = ctx.defer(),
            "park" => self.notes.insert(first, ctx.defer().into())?,
            "unpark" | "dismiss" => {
                if let Some(Value::String(token)) = self.notes.get(first)? {
                    let verb = if verb == "unpark" { "reply" } else { "reject" };
                    self.act(ctx, verb, &format!("{token} {others}"))?;
                }
            }
            "repeat" => {
                for number in 0..first.parse::<u32>()? {
                    let step = others.replace('#', &number.to_string());
                    let (verb, rest) = first_word(&step);
                    self.act(ctx, verb, rest)?;
                }
            }
            "reach" => {}
            "confess" => {
                let date = ctx.date().duration_since(UNIX_EPOCH)?.as_millis();
                return Err(Error::refused(format!("{date} for {}.", ctx.caller())));
            }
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
            "trace" => ctx.set_traceparent(first),
            "at" => {
                let [date, step] = words(others);
                ctx.at(
                    first,
                    UNIX_EPOCH + Duration::from_millis(date.parse()?),
                    run(step),
                );
            }
            "every" => {
                let [rule, zone, step] = words(others);
                let schedule = match rule.parse() {
                    Ok(millis) => Duration::from_millis(millis).into(),
                    Err(_) => Schedule::cron(&rule.replace('_', " "), zone),
                };
                // Only Python has unnamed schedules, so this writes what its worker does.
                if given(first).is_none() {
                    ctx.cancel(UNNAMED);
                }
                ctx.every(given(first).unwrap_or("run"), schedule, run(step));
            }
            "post" => post(ctx, rest)?,
            "start" => start(ctx, rest)?,
            "put" => self.notes.insert(first, json(others)?)?,
            "remove" => self.notes.remove(first),
            "clear" => self.notes.clear(),
            _ => return Err(error(verb, rest)),
        }
        Ok(())
    }
}

fn post<const IS_OTHER: bool>(ctx: &mut Context<Puppet<IS_OTHER>>, arguments: &str) -> Result<()> {
    let (arguments, then) = arguments.split_once(" then ").unwrap_or((arguments, ""));
    let [name, wait, timeout, key, step] = words(arguments);
    let mut sent = ctx.send::<Other>(key, run(step));
    if let Some(name) = given(name) {
        sent = sent.name(name);
    }
    if let Some(wait) = given(wait) {
        sent = sent.delay(delay(wait)?);
    }
    if let Some(timeout) = given(timeout) {
        sent = sent.timeout(delay(timeout)?);
    }
    if !then.is_empty() {
        let steps = expand(then);
        sent.then(|result| Call::Resume { result, steps });
    }
    Ok(())
}

fn start<const IS_OTHER: bool>(ctx: &mut Context<Puppet<IS_OTHER>>, arguments: &str) -> Result<()> {
    let (arguments, then) = arguments.split_once(" then ").unwrap_or((arguments, ""));
    let [name, wait, step] = words(arguments);
    let mut started = ctx.start(Work {
        steps: expand(step),
    });
    if let Some(name) = given(name) {
        started = started.name(name);
    }
    if let Some(wait) = given(wait) {
        started = started.delay(delay(wait)?);
    }
    let id = started.id().to_owned();
    if !then.is_empty() {
        started.then(|result| Call::Resume {
            result: result.map(|value| value.to_string()),
            steps: expand(then),
        });
    }
    ctx.publish(id);
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Work {
    steps: String,
}

impl Task for Work {
    const NAME: &str = "work";
    const ATTEMPTS: u32 = 2;
    const TIMEOUT: Duration = Duration::from_secs(60);
    const CONCURRENCY: u32 = 3;
    type Output = Value;

    fn run(self, task: &mut TaskContext<'_>) -> Result<Value> {
        for step in self.steps.split("; ") {
            match first_word(step) {
                ("return", value) => return json(value),
                ("identify", _) => {
                    let attempt = task.attempt().to_string();
                    return Ok([task.key(), task.id(), &attempt, task.caller()]
                        .join(" ")
                        .into());
                }
                ("emit", event) => task.emit(json(event)?)?,
                ("sleep", time) => task.sleep(delay(time)?)?,
                ("panic", _) => panic!("out of ink"),
                ("flaky", _) if task.attempt() > 1 => {}
                ("flaky", _) => return Err(error("fail", "")),
                (verb, rest) => return Err(error(verb, rest)),
            }
        }
        Ok(Value::Null)
    }
}

fn hook(request: &Request) -> Result<String> {
    match first_word(request.header("Step").unwrap_or_default()) {
        ("return", caller) => Ok(serde_json::from_str(caller)?),
        ("body", _) => Ok(request.body.clone()),
        ("cookie", name) => Ok(request.cookie(name).unwrap_or_default().to_owned()),
        ("identify", _) => Ok(format!(
            "{} {} {} {} {} {}",
            format!("{:?}", request.action).to_lowercase(),
            request.entity_type,
            request.key,
            request.handler,
            json!(request.arguments),
            json!(request.conditions)
        )),
        (verb, rest) => Err(error(verb, rest)),
    }
}

fn error(verb: &str, rest: &str) -> Error {
    match verb {
        "refuse" => Error::refused(expand(rest)),
        "retry" => Error::retry(expand(rest)),
        "fail" => Error::failed("out of paper"),
        // No case expects this refusal, whereas many expect a failure.
        _ => Error::refused(format!("the puppet has no step {verb}")),
    }
}

/// The last one has the rest of the text.
fn words<const COUNT: usize>(text: &str) -> [&str; COUNT] {
    text.splitn(COUNT, ' ')
        .collect::<Vec<_>>()
        .try_into()
        .expect(text)
}

fn given(word: &str) -> Option<&str> {
    (word != "-").then_some(word)
}

fn values(events: Vec<(u64, Value)>) -> Vec<Value> {
    events.into_iter().map(|(_, event)| event).collect()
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
