//! Lists what an entity waits for: its timers and posts, or the jobs of a function.

use super::Entities;
use super::dated;
use super::jobs::Job;
use super::post_record::{self, Post, Target};
use super::records::{Kind, name_of, number_of};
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
    ("post", Kind::Post),
    ("job", Kind::Job),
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
        entry.date = (dated.stage == dated::Stage::Planned).then_some(dated.date);
        if let Some(schedule) = dated.schedule {
            entry.kind = PendingKind::Schedule;
            entry.detail = match schedule.rule.parse::<u64>() {
                Ok(millis) => format!("every {millis} ms"),
                Err(_) => format!("{} in {}", schedule.rule, schedule.zone),
            };
            entry.detail += match dated.stage {
                dated::Stage::Planned => "",
                dated::Stage::Fired => "; its call is in the mailbox",
                dated::Stage::Unplanned => "; it waits for a supervisor to tell the next date",
                dated::Stage::Unanswered => "; the supervisor knows no next date",
            };
        }
    }
    Some(entry)
}

fn describe_post(record: Pair<'_>) -> Entry<'_> {
    let post = Post::decode(record.value);
    let name = post.held_name();
    let Post {
        route,
        target,
        invocation,
        history,
        ..
    } = post;
    let is_delayed = history.stage == post_record::Stage::Delayed;
    let (kind, id, target, detail) = match target {
        Target::Entity { key, .. } => {
            let target = format!("{route}.{}", invocation.handler);
            (PendingKind::Send, "", target, format!("to {key}"))
        }
        Target::Job { id, .. } => {
            let detail = match history.stage {
                _ if history.is_cancelled => "cancelled; it waits for its attempt to stop",
                post_record::Stage::Ended => "ended; it waits for the task that it has replaced",
                post_record::Stage::Lost => "its type has lost it",
                post_record::Stage::Delayed | post_record::Stage::Sent => history.setback,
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
    fn describe_job<'a>(&self, function: &str, record: Pair<'a>) -> Entry<'a> {
        let job = Job::decode(record.value);
        let doing = if self.is_running(function, &job) {
            "runs"
        } else {
            "waits"
        };
        let mut detail = format!("attempt {} for {} {doing}", job.failures + 1, job.owner);
        if !job.reason.is_empty() {
            detail += &format!(", after: {}", job.reason);
        }
        let is_paused = record.tag != 0;
        Entry {
            kind: PendingKind::Job,
            name: job.id,
            target: function.into(),
            time: Some(if is_paused {
                record.tag
            } else {
                job.time * 1_000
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
                } else if kind == Kind::Post {
                    (number(), Some(describe_post(record)))
                } else {
                    (number(), Some(self.describe_job(key, record)))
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
