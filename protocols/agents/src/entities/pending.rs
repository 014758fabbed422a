//! Lists what an entity waits for: its timers and pending requests, or the background tasks of a
//! function.

use super::Entities;
use super::background_tasks::BackgroundTask;
use super::dated;
use super::records::{Kind, name_of, number_of};
use super::request_record::{self, PendingRequest, Target};
use super::timers::Timer;
use crate::agent::Turn;
use alloc::format;
use alloc::string::{String, ToString};
use chatroom_entity_protocol::activity::{Pending, PendingKind};
use chatroom_entity_protocol::{Failure, reply};
use chatroom_store::Pair;

/// The size in bytes at which a listing takes no more entries.
const PAGE: usize = 32 << 10;
/// The kinds of records that are listed, in this order. A cursor is the word of one, a colon, and
/// the name of a timer or the number of another record.
const SECTIONS: [(&str, Kind); 3] = [
    ("timer", Kind::Timer),
    ("post", Kind::PendingRequest),
    ("job", Kind::BackgroundTask),
];

struct Entry<'a> {
    kind: PendingKind,
    name: &'a str,
    target: String,
    /// The log time in microseconds at which it is due, or has begun.
    time: Option<u64>,
    date: Option<u64>,
    detail: String,
}

fn describe_timer(record: Pair<'_>) -> Option<Entry<'_>> {
    let timer = Timer::decode(record.value)?;
    let mut entry = Entry {
        kind: PendingKind::Timer,
        name: name_of(record.key),
        target: timer.invocation.handler.into(),
        time: timer.dated.is_none().then_some(record.tag),
        date: None,
        detail: String::new(),
    };
    if let Some(dated) = timer.dated {
        entry.kind = PendingKind::Date;
        entry.date = (dated.state == dated::ScheduleState::Planned).then_some(dated.date);
        if let Some(schedule) = dated.schedule {
            entry.kind = PendingKind::Schedule;
            entry.detail = match schedule.rule.parse::<u64>() {
                Ok(millis) => format!("every {millis} ms"),
                Err(_) => format!("{} in {}", schedule.rule, schedule.zone),
            };
            entry.detail += match dated.state {
                dated::ScheduleState::Planned => "",
                dated::ScheduleState::Fired => "; its call is in the mailbox",
                dated::ScheduleState::AwaitingDate => {
                    "; it waits for a supervisor to tell the next date"
                }
                dated::ScheduleState::Unanswered => "; the supervisor knows no next date",
            };
        }
    }
    Some(entry)
}

fn describe_request(record: Pair<'_>) -> Entry<'_> {
    let request = PendingRequest::decode(record.value);
    let name = request.held_name();
    let PendingRequest {
        route,
        target,
        invocation,
        history,
        ..
    } = request;
    let is_delayed = history.state == request_record::RequestState::Delayed;
    let (kind, id, target, detail) = match target {
        Target::Entity { key, .. } => {
            let target = format!("{route}.{}", invocation.handler);
            (PendingKind::Send, "", target, format!("to {key}"))
        }
        Target::BackgroundTask { id, .. } => {
            let detail = match history.state {
                _ if history.is_cancelled => "cancelled; it waits for its attempt to stop",
                request_record::RequestState::Ended => {
                    "ended; it waits for the task that it has replaced"
                }
                request_record::RequestState::Lost => "its type has lost it",
                request_record::RequestState::Delayed | request_record::RequestState::Sent => {
                    history.last_failure
                }
            };
            (
                PendingKind::Job,
                id,
                invocation.handler.into(),
                detail.into(),
            )
        }
    };
    Entry {
        kind,
        name: if name.is_empty() { id } else { name },
        target,
        time: Some(if is_delayed {
            record.tag
        } else {
            history.since
        }),
        date: None,
        detail,
    }
}

impl Entities {
    fn describe_background_task<'a>(&self, function: &str, record: Pair<'a>) -> Entry<'a> {
        let background_task = BackgroundTask::decode(record.value);
        let doing = if self.is_running(function, &background_task) {
            "runs"
        } else {
            "waits"
        };
        let mut detail = format!(
            "attempt {} for {} {doing}",
            background_task.failures + 1,
            background_task.owner
        );
        if !background_task.reason.is_empty() {
            detail += &format!(", after: {}", background_task.reason);
        }
        let is_paused = record.tag != 0;
        Entry {
            kind: PendingKind::Job,
            name: background_task.id,
            target: function.into(),
            time: Some(if is_paused {
                record.tag
            } else {
                background_task.time * 1_000
            }),
            date: None,
            detail,
        }
    }

    /// Returns the reply to the request `pending`.
    pub(super) fn list_pending(
        &self,
        turn: &Turn<'_>,
        key: &str,
        after: &str,
    ) -> Result<String, Failure> {
        let invalid = || Failure::unexpected("cursor", after, "one from an earlier reply");
        let (word, position) = after.split_once(':').unwrap_or((after, ""));
        let first = SECTIONS
            .iter()
            .position(|(name, _)| *name == word || after.is_empty());
        let first = first.ok_or_else(invalid)?;
        let (_, kind) = SECTIONS[first];
        let last_listed = if kind == Kind::Timer {
            kind.with(key, position)
        } else {
            kind.numbered(key, position.parse().map_err(|_| invalid())?)
        };
        let mut result = String::from(reply::OK);
        for (section, &(word, kind)) in SECTIONS.iter().enumerate().skip(first) {
            let prefix = kind.key(key);
            let start = if section == first {
                &last_listed
            } else {
                &prefix
            };
            let records = self
                .records
                .starting_at(start)
                .skip_while(|record| record.key == start);
            for record in records.take_while(|record| record.key.starts_with(&prefix)) {
                if result.len() >= PAGE {
                    return Ok(result);
                }
                let number = || number_of(record.key).to_string();
                let (position, entry) = if kind == Kind::Timer {
                    (name_of(record.key).into(), describe_timer(record))
                } else if kind == Kind::PendingRequest {
                    (number(), Some(describe_request(record)))
                } else {
                    (number(), Some(self.describe_background_task(key, record)))
                };
                // A timer that has fired is a call in the mailbox.
                let Some(entry) = entry else {
                    continue;
                };
                let due_in =
                    |time: u64| time.wrapping_sub(turn.now().as_micros()).cast_signed() / 1_000;
                let pending = Pending {
                    cursor: &format!("{word}:{position}"),
                    kind: entry.kind.name(),
                    name: entry.name,
                    target: &entry.target,
                    due_in: entry.time.map(due_in),
                    date: entry.date,
                    detail: &entry.detail,
                };
                pending.append_to(&mut result);
            }
        }
        Ok(result)
    }
}
