//! The lines of an export. Users' scripts read them, so a field keeps its name and its meaning.

use super::object::Object;
use chatroom_agents::backup::saved::{
    Ask, Call, Callback, DelayedSend, Due, Entry, Job, Timer, Waiter, Work,
};
use chatroom_entity_protocol::reply::DeadLetter;
use chatroom_entity_protocol::{EffectKind, Invocation, Origin, Outcome};
use serde_json::value::RawValue;
use std::io;
use time::OffsetDateTime;

/// Workers store an item above version 1 as `[ITEM_MARK, version, value]`.
pub(in crate::commands::entity) const ITEM_MARK: &str = "$item_version";

/// The version of the format. An export of 0.1.6 names none.
const FORMAT: u64 = 2;

/// Passes the lines for an entry of an entity to `print`.
pub(super) fn describe(
    entity_type: &str,
    key: &str,
    entry: Entry<'_>,
    mut print: impl FnMut(Object) -> io::Result<()>,
) -> io::Result<()> {
    let line = |kind: &str| {
        Object::default()
            .field("kind", kind)
            .entity(entity_type, key)
    };
    match entry {
        Entry::State(value) => print(line("state").stored("value", value)),
        Entry::Item { map, key, value } => print(line("item").item(map, key, value)),
        Entry::Event { number, value } => {
            print(line("event").field("number", number).stored("value", value))
        }
        Entry::Timer(timer) => print(line("timer").timer(&timer)),
        Entry::DeadLetter(letter) => print(line("dead_letter").dead_letter(&letter)),
        Entry::Work(work) => describe_work(work, line, print),
        _ => unreachable!("each kind of entry has its line"),
    }
}

fn describe_work(
    work: &Work<'_>,
    line: impl Fn(&str) -> Object,
    mut print: impl FnMut(Object) -> io::Result<()>,
) -> io::Result<()> {
    for (place, call) in work.calls.iter().enumerate() {
        let mut line = line("call").call(call);
        if place == 0 {
            line = line
                .field("status", work.status.name())
                .unless_empty("reason", &work.reason);
        }
        print(line)?;
    }
    for send in &work.sends {
        print(line("send").send(send))?;
    }
    for job in &work.jobs {
        print(line("task").task(job))?;
    }
    for ask in &work.asks {
        print(line("ask").ask(ask))?;
    }
    for deferred in &work.deferred {
        let line = line("deferred").field("id", deferred.id);
        print(line.nested("reply_to", waiting_entity(deferred.waiter)))?;
    }
    Ok(())
}

/// Returns the last line, by which a reader knows that it has all the others.
pub(super) fn end(is_complete: bool, lines: u64, date: Option<u64>) -> Object {
    Object::default()
        .field("kind", "end")
        .field("complete", is_complete)
        .field("lines", lines)
        .date(date)
        .field("format", FORMAT)
}

impl Object {
    fn entity(self, entity_type: &str, key: &str) -> Self {
        self.field("type", entity_type).field("key", key)
    }

    fn item(self, map: &str, key: &str, stored: &str) -> Self {
        let (version, value) = match serde_json::from_str::<(&str, u64, &RawValue)>(stored) {
            Ok((ITEM_MARK, version, value)) => (version, value.get()),
            Ok(_) | Err(_) => (1, stored),
        };
        self.field("map", map)
            .field("item", key)
            .field("version", version)
            .stored("value", value)
    }

    fn call(self, call: &Call<'_>) -> Self {
        let line = self
            .field("id", call.id)
            .field("origin", call.origin.kind().name())
            .invocation(call.invocation)
            .unless_empty("name", call.name)
            .date(call.date)
            .unless_empty("caller", call.lineage.caller)
            .nested("reply_to", waiting_entity(call.waiter));
        let Origin::Callback(outcome) = call.origin else {
            return line;
        };
        match outcome {
            Outcome::Ok(result) => line.stored("result", result),
            Outcome::Error(code, reason) => line.error(code.name(), reason),
        }
    }

    fn timer(self, timer: &Timer<'_>) -> Self {
        let line = self
            .field("name", timer.name)
            .invocation(timer.invocation)
            .unless_empty("caller", timer.lineage.caller);
        match timer.due {
            Due::After(delay) => line.field("due_in_ms", delay),
            Due::At(date) => line.date(Some(date)),
            Due::Every(schedule, next) => line
                .date(next)
                .field("schedule", schedule.rule)
                .field("zone", schedule.zone),
            _ => line,
        }
    }

    fn send(self, send: &DelayedSend<'_>) -> Self {
        self.unless_empty("name", send.name)
            .nested("to", Self::default().entity(send.route, send.key))
            .invocation(send.invocation)
            .unless_empty("caller", send.lineage.caller)
            .field("due_in_ms", send.delay)
            .optional("timeout_ms", send.timeout)
            .nested("then", send.callback.map(callback))
    }

    fn task(self, job: &Job<'_>) -> Self {
        self.field("id", job.id)
            .unless_empty("name", job.name)
            .invocation(job.invocation)
            .unless_empty("caller", job.lineage.caller)
            .field("due_in_ms", job.delay)
            .field("failures", job.failures)
            .field("stuck", job.is_stuck)
            .nested("then", job.callback.map(callback))
    }

    fn ask(self, ask: &Ask<'_>) -> Self {
        self.field("route", ask.route)
            .optional("message", ask.message)
            .nested("then", ask.callback.map(waiting_callback))
    }

    fn dead_letter(self, letter: &DeadLetter<'_>) -> Self {
        let line = self
            .field("number", letter.number)
            .field("age_ms", letter.age)
            .field("origin", letter.origin);
        let line = if letter.origin == EffectKind::Ask.name() {
            line.field("route", letter.invocation.handler)
                .field("message", letter.invocation.arguments)
        } else {
            line.invocation(letter.invocation)
        };
        line.error(letter.code, letter.reason)
    }

    fn invocation(self, invocation: Invocation<'_>) -> Self {
        self.field("handler", invocation.handler)
            .stored("arguments", invocation.arguments)
    }

    fn error(self, code: &str, reason: &str) -> Self {
        self.nested(
            "error",
            Self::default().field("code", code).field("reason", reason),
        )
    }

    fn date(self, millis: Option<u64>) -> Self {
        self.optional("date", millis.and_then(rfc_3339))
    }
}

fn callback(invocation: Invocation<'_>) -> Object {
    Object::default().invocation(invocation)
}

fn waiting_callback(waiting: Callback<'_>) -> Object {
    callback(waiting.invocation)
        .unless_empty("name", waiting.name)
        .optional("timeout_ms", waiting.timeout)
}

fn waiting_entity(waiter: Waiter<'_>) -> Option<Object> {
    let Waiter::Entity {
        kind,
        key,
        callback,
        ..
    } = waiter
    else {
        return None;
    };
    Some(
        Object::default()
            .entity(kind, key)
            .nested("then", waiting_callback(callback)),
    )
}

/// Formats milliseconds since 1970. Returns `None` beyond the year 9999.
fn rfc_3339(millis: u64) -> Option<String> {
    let date = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok()?;
    let (hour, minute, second, milli) = date.to_hms_milli();
    Some(format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
        date.date()
    ))
}
