//! An entity's pending work and recent activity.

use super::Error;
use chatroom_entity_protocol::activity as protocol;
use std::time::{Duration, SystemTime};

/// A timer, send or task of an entity.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pending {
    /// The cursor for continuing the list after this entry.
    pub cursor: String,
    /// `timer`, `date`, `schedule`, `send` or `task`.
    pub kind: String,
    /// The name by which the entity can cancel this entry, or its id if it has no name.
    pub name: String,
    /// The handler of a timer, `TYPE.HANDLER` of a send, or the function of a task.
    pub target: String,
    /// The time until this entry is due, in milliseconds of log time (the shard's clock). A
    /// negative value is the time since it began.
    pub due_in: Option<i64>,
    /// The date at which this entry is due.
    pub date: Option<SystemTime>,
    /// Human-readable details, such as a schedule's rule or why a task's last attempt failed.
    pub detail: String,
}

/// A finished run of a handler or task.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Run {
    /// When the run began, if the server knows.
    pub date: Option<SystemTime>,
    /// How long the run took.
    pub duration: Duration,
    /// The entity's type.
    pub entity_type: String,
    /// The entity's key.
    pub key: String,
    /// What triggered the run, such as `client`, `entity`, `timer`, `callback` or `task`.
    pub origin: String,
    /// The handler, or a task's function.
    pub handler: String,
    /// `ok`, `defer`, `again`, `crashed`, or an error's code.
    pub code: String,
    /// The beginning of an error's reason.
    pub reason: String,
    /// The user on whose behalf the call was made, or empty.
    pub caller: String,
    /// The call's W3C `traceparent`, whose parent is the span of the call that caused this one.
    pub traceparent: String,
    /// The id of this run's span.
    pub span: String,
}

fn date(milliseconds: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(milliseconds))
}

pub(super) fn parse_pending(reply: &str) -> Vec<Pending> {
    let page = protocol::Pending::parse_page(reply).into_iter();
    let page = page.map(|entry| Pending {
        cursor: entry.cursor.into(),
        kind: entry.kind.into(),
        name: entry.name.into(),
        target: entry.target.into(),
        due_in: entry.due_in,
        date: entry.date.and_then(date),
        detail: entry.detail.into(),
    });
    page.collect()
}

pub(super) fn parse_recent(reply: &str) -> Result<Vec<Run>, Error> {
    let page = protocol::Recent::parse_page(reply).map_err(|_| Error::unexpected(reply))?;
    let page = page.into_iter().map(|run| Run {
        date: date(run.date).filter(|_| run.date != 0),
        duration: Duration::from_millis(run.duration),
        entity_type: run.entity_type.into(),
        key: run.key.into(),
        origin: run.origin.into(),
        handler: run.handler.into(),
        code: run.code.into(),
        reason: run.reason.into(),
        caller: run.caller.into(),
        traceparent: run.trace.into(),
        span: run.span.into(),
    });
    Ok(page.collect())
}
