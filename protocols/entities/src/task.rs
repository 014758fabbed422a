//! A *task*: a call of an entity on one state, which a worker has to run.

use crate::fields::{Fields, Invocation, Optional};
use crate::job::Attempt;
use crate::lineage::Lineage;
use crate::outcome::{Code, Failure, Outcome};
use crate::words::messages;
use core::fmt;

/// The number under which a server or a supervisor has handed out a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(pub u64);

impl TaskId {
    /// Returns `None` unless the field is a number.
    #[must_use]
    pub fn parse(field: &str) -> Option<Self> {
        field.parse().ok().map(Self)
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

messages! {
    /// Who has made a call.
    pub enum Origin<'a>: OriginKind {
        /// A client, which may call only public handlers.
        "client" => Client,
        /// Another entity, or an agent.
        "entity" => Entity,
        /// One of the entity's timers.
        "timer" => Timer,
        /// The arrival of the result of a message that the entity has sent.
        "callback" => Callback(Outcome<'a>),
        /// A client, whose call only reads and is not logged.
        "query" => Query,
        /// An entity that has started a background task. The handler is the background task's
        /// function.
        "task" => Job(Attempt<'a>),
        /// The HTTP gateway, which asks the application's hook about the request in the arguments.
        "authorize" => Authorize,
        /// Stands for an origin that a later version has added. No server sends this word.
        "unknown" => Unknown,
    }
}

/// All that a handler is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Task<'a> {
    /// The entity's type.
    pub entity_type: &'a str,
    /// The entity's key.
    pub key: &'a str,
    /// Identifies the call, and is the same in each attempt.
    pub id: &'a str,
    /// The log time in milliseconds at which the call joined the mailbox.
    pub time: u64,
    /// How many workers the call has crashed.
    pub crashes: u64,
    /// Who has made the call.
    pub origin: Origin<'a>,
    /// The handler. A callback's arguments are the context of its send.
    pub invocation: Invocation<'a>,
    /// The committed state, or empty if the entity has none.
    pub state: &'a str,
    /// What the call has inherited.
    pub lineage: Lineage<'a>,
    /// The date at which its timer was due, or the date in a simulation. Otherwise the worker reads
    /// its clock.
    pub date: Option<u64>,
}

impl<'a> Task<'a> {
    /// Parses the task of an [`Assignment`]. Its server has checked the limits.
    pub fn parse(task: &'a str) -> Result<Self, Failure> {
        Self::read(&mut Fields::new(task))
    }

    pub(crate) fn read(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        let entity = (fields.text(), fields.text());
        Self::read_call(fields, entity, true)
    }

    /// Reads a further call of the same entity.
    pub(crate) fn read_further(&self, fields: &mut Fields<'a>) -> Result<Self, Failure> {
        Self::read_call(fields, (self.entity_type, self.key), false)
    }

    fn read_call(
        fields: &mut Fields<'a>,
        (entity_type, key): (&'a str, &'a str),
        is_first: bool,
    ) -> Result<Self, Failure> {
        let id = fields.text();
        let time = fields.number("time")?;
        let crashes = if is_first {
            fields.number("crashes")?
        } else {
            0
        };
        let origin = OriginKind::parse(fields.text());
        let invocation = Invocation {
            handler: fields.text(),
            arguments: fields.text(),
        };
        let state = if is_first { fields.text() } else { "" };
        let result = Outcome::from_fields(fields.text(), fields.text());
        let lineage = Lineage {
            caller: fields.text(),
            trace: fields.text(),
        };
        let date = fields.text().parse().ok();
        let origin = match origin {
            Some(OriginKind::Client) => Origin::Client,
            Some(OriginKind::Entity) => Origin::Entity,
            Some(OriginKind::Timer) => Origin::Timer,
            Some(OriginKind::Callback) => Origin::Callback(
                result.unwrap_or_else(|unknown| Outcome::Error(Code::Failed, unknown.reason)),
            ),
            Some(OriginKind::Query) => Origin::Query,
            Some(OriginKind::Job) => Origin::Job(Attempt::parse(fields)?),
            Some(OriginKind::Authorize) => Origin::Authorize,
            Some(OriginKind::Unknown) | None => Origin::Unknown,
        };
        Ok(Self {
            entity_type,
            key,
            id,
            time,
            crashes,
            origin,
            invocation,
            state,
            lineage,
            date,
        })
    }

    /// Writes the fields up to the state, and a tab.
    pub(crate) fn write_to_state(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            entity_type,
            key,
            id,
            time,
            crashes,
            origin,
            invocation,
            state,
            ..
        } = self;
        write!(f, "{entity_type}\t{key}\t{id}\t{time}\t{crashes}\t")?;
        write!(f, "{}\t{invocation}\t{state}\t", origin.kind())
    }
}

impl fmt::Display for Task<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            origin,
            lineage,
            date,
            ..
        } = self;
        self.write_to_state(f)?;
        if let Origin::Callback(result) = origin {
            result.fmt(f)?;
        } else {
            f.write_str("\t")?;
        }
        let Lineage { caller, trace } = lineage;
        match (origin, date) {
            (Origin::Job(attempt), _) => {
                write!(f, "\t{caller}\t{trace}\t{}\t{attempt}", Optional(*date))
            }
            (_, Some(date)) => write!(f, "\t{caller}\t{trace}\t{date}"),
            (_, None) => lineage.write_if_any(f),
        }
    }
}

/// The message `task`, from a server to a supervisor or from a supervisor to a worker.
///
/// `T` is a [`Task`], or its encoding. A supervisor passes that on as it is, with any fields that a
/// later version has added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assignment<T> {
    /// The number that the report must quote.
    pub id: TaskId,
    /// What to run.
    pub task: T,
}

const TASK: &str = "task";

impl<'a> Assignment<&'a str> {
    /// Returns `None` unless the message begins with `task` and a number.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        if fields.text() != TASK {
            return None;
        }
        Some(Self {
            id: TaskId::parse(fields.text())?,
            task: fields.rest(),
        })
    }
}

impl<T: fmt::Display> fmt::Display for Assignment<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TASK}\t{}\t{}", self.id, self.task)
    }
}
