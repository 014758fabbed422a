//! Writes an entity of a backup as the lines of the directive `past`.

use chatroom_agents::backup::saved::{Call, Due, SavedEntity, Timer, Waiter, Work};
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::{Invocation, Origin};

/// How many calls, timers, sends and background tasks of an entity a run has, each. The latest are
/// left out.
const MAX_WORK: usize = 50;
/// A line of items or events ends after this many bytes.
const LINE: usize = 2_000;

/// Returns the lines without the entity's type and key. `date` is that of the backup.
pub(super) fn lines(entity: SavedEntity<'_>, date: u64) -> Vec<String> {
    let mut lines = vec![format!("state\t{}\t{}", entity.log_time(), entity.state)];
    for (map, items) in entity.maps() {
        let items = items.map(|(key, value)| format!("{key}\t{value}"));
        pack(&mut lines, &format!("items\t{map}"), items);
    }
    pack(&mut lines, "events", entity.history());
    let mut work = entity.work();
    let counts = [
        work.calls.len(),
        work.timers.len(),
        work.sends.len(),
        work.jobs.len(),
    ];
    // An agent's state is not part of a run, so its answers would be wrong.
    if !work.asks.is_empty() || counts.into_iter().any(|count| count > MAX_WORK) {
        lines.push("incomplete".into());
    }
    work.timers.sort_by_key(|timer| match timer.due {
        Due::After(delay) => date.saturating_add(delay),
        Due::At(due) => due,
        Due::Every(..) => 0,
        _ => u64::MAX,
    });
    work.sends.sort_by_key(|send| send.delay);
    work.jobs
        .sort_by_key(|background_task| background_task.delay);
    let calls = work.calls.iter().take(MAX_WORK);
    lines.extend(calls.filter_map(|call| call_line(call, &work)));
    let timers = work.timers.iter().take(MAX_WORK);
    lines.extend(timers.map(|timer| timer_line(timer, &work, date)));
    for send in work.sends.iter().take(MAX_WORK) {
        lines.push(format!(
            "post\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}",
            send.lineage.caller,
            send.name,
            send.delay,
            optional(send.timeout),
            send.route,
            send.key,
            send.invocation,
            callback(send.callback)
        ));
    }
    for background_task in work.jobs.iter().take(MAX_WORK) {
        lines.push(format!(
            "start\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}",
            background_task.lineage.caller,
            background_task.id,
            background_task.failures,
            background_task.name,
            background_task.delay,
            background_task.policy,
            background_task.invocation,
            callback(background_task.callback)
        ));
    }
    for deferred in &work.deferred {
        let (caller, waiter) = waiter(deferred.waiter);
        lines.push(format!("owes\t{caller}\t{}{waiter}", deferred.id));
    }
    let awaited = work.awaits.iter();
    lines.extend(awaited.map(|(kind, key)| format!("awaits\t\t{kind}\t{key}")));
    lines
}

fn pack(lines: &mut Vec<String>, head: &str, mut parts: impl Iterator<Item = impl AsRef<str>>) {
    while let Some(first) = parts.next() {
        let mut line = format!("{head}\t{}", first.as_ref());
        while line.len() < LINE
            && let Some(part) = parts.next()
        {
            line.extend(["\t", part.as_ref()]);
        }
        lines.push(line);
    }
}

fn call_line(call: &Call<'_>, work: &Work<'_>) -> Option<String> {
    let (verb, rest) = match call.origin {
        Origin::Client => ("called", String::new()),
        // The schedule itself makes this call again.
        Origin::Timer if work.timers.iter().any(|timer| timer.name == call.name) => return None,
        Origin::Timer => ("fired", format!("\t{}\t{}", call.name, optional(call.date))),
        Origin::Callback(result) => {
            let [code, value] = result.fields();
            ("answered", format!("\t{}\t{code}\t{value}", call.name))
        }
        Origin::Entity | Origin::Query | Origin::Job(_) | Origin::Authorize | Origin::Unknown => {
            ("sent", waiter(call.waiter).1)
        }
    };
    let caller = call.lineage.caller;
    Some(format!("{verb}\t{caller}\t{}{rest}", call.invocation))
}

fn timer_line(timer: &Timer<'_>, work: &Work<'_>, date: u64) -> String {
    let (verb, due) = match timer.due {
        Due::After(delay) => ("timer", delay.to_string()),
        Due::At(due) => ("at", due.to_string()),
        Due::Every(schedule, next) => {
            let mut calls = work.calls.iter();
            let fired = calls.find(|call| call.origin == Origin::Timer && call.name == timer.name);
            let next = fired.and_then(|call| call.date).or(next);
            let after = next.map_or(date, |next| next.saturating_sub(1));
            let verb = if timer.is_unnamed { "unnamed" } else { "every" };
            (verb, resumed(schedule, after).to_string())
        }
        _ => return "incomplete".into(),
    };
    let caller = timer.lineage.caller;
    format!(
        "{verb}\t{caller}\t{}\t{due}\t{}",
        timer.name, timer.invocation
    )
}

/// Returns a schedule that has only the dates after `after`.
fn resumed(schedule: Schedule<'_>, after: u64) -> Schedule<'_> {
    let elapsed = after.saturating_sub(schedule.from);
    // An interval counts from that date, so it moves by whole intervals.
    let interval = schedule.rule.parse::<u64>().unwrap_or(1).max(1);
    Schedule {
        from: schedule.from + elapsed / interval * interval,
        ..schedule
    }
}

/// Returns the caller of a waiting entity's callback, and its fields, each after a tab.
fn waiter(waiter: Waiter<'_>) -> (&str, String) {
    let Waiter::Entity {
        kind,
        key,
        callback,
        ..
    } = waiter
    else {
        return ("", String::new());
    };
    let timeout = optional(callback.timeout);
    let invocation = callback.invocation;
    let name = callback.name;
    let fields = format!("\t{kind}\t{key}\t{invocation}\t{name}\t{timeout}");
    (callback.lineage.caller, fields)
}

fn callback(invocation: Option<Invocation<'_>>) -> String {
    invocation.map_or_else(|| "\t".into(), |invocation| invocation.to_string())
}

fn optional(number: Option<u64>) -> String {
    number.map_or_else(String::new, |number| number.to_string())
}

/// Returns the type and key of each entity that waits for this one, or for which it waits.
pub(super) fn parties<'a>(work: &Work<'a>) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let queued = work.calls.iter().map(|call| call.waiter);
    let waiters = queued.chain(work.deferred.iter().map(|deferred| deferred.waiter));
    let waiters = waiters.filter_map(|waiter| {
        let Waiter::Entity { kind, key, .. } = waiter else {
            return None;
        };
        Some((kind, key))
    });
    work.awaits
        .iter()
        .copied()
        .chain(waiters)
        .collect::<Vec<_>>()
        .into_iter()
}
