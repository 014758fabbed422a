//! The messages between a supervisor and its workers, one on each line.

use crate::fields::Fields;
use crate::limits::MAX_TYPE_NAME;
use crate::read::{Data, READ};
use crate::report::ReportKind;
use crate::task::{Assignment, TaskId};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The version of the protocol that a worker names in its [`Hello`].
pub const WORKER_VERSION: u32 = 1;
/// Begins the message with a Python worker's sources, which only another such worker reads.
pub const SOURCES: &str = "code\t";

/// Begins the message with a worker's manifest, which precedes its [`Hello`].
pub const MANIFEST: &str = "manifest\t";
/// What was expected of a worker that begins with its [`Hello`], for an error.
pub const EXPECTED_MANIFEST: &str = "`manifest` first. The application's version of Chatroom is \
    too old: rebuild it with a current one, or upgrade the Python package `chatroom`";
/// Is set to 2 in a worker's environment, which tells the worker to send its [`MANIFEST`].
pub const PROTOCOL_VARIABLE: &str = "CHATROOM_WORKER_PROTOCOL";
/// The handler that only stores a state in the worker's version.
pub const UPGRADE: &str = "$upgrade";

const CANCEL: &str = "cancel";
const EMIT: &str = "emit";
const PING: &str = "ping";
const PONG: &str = "pong";
const DECLINED: &str = "full";

/// The message with which a worker says that it is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    /// The entity types that it has.
    pub types: Vec<&'a str>,
}

impl<'a> Hello<'a> {
    /// Parses the message, or returns what was expected in its place.
    pub fn parse(message: &'a str) -> Result<Self, String> {
        let Some(types) = message.strip_prefix(&format!("hello\t{WORKER_VERSION}\t")) else {
            return Err(format!(
                "`hello {WORKER_VERSION}` and at least one entity type"
            ));
        };
        let types: Vec<_> = types.split('\t').collect();
        if !types.iter().copied().all(is_type_name) {
            return Err(format!(
                "type names of 1 to {MAX_TYPE_NAME} ASCII letters, digits, `_` or `-`"
            ));
        }
        Ok(Self { types })
    }
}

/// Returns whether a worker's type may have this name, which becomes a key in a grid's file.
#[must_use]
pub fn is_type_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=MAX_TYPE_NAME).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl fmt::Display for Hello<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hello\t{WORKER_VERSION}\t{}", self.types.join("\t"))
    }
}

/// A supervisor's message to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToWorker<'a> {
    /// Run a handler.
    Task(Assignment<&'a str>),
    /// Answer with [`FromWorker::Pong`], as long as tasks can start.
    Ping,
    /// Answers [`FromWorker::Read`].
    Data(Data<'a>),
    /// Stop this attempt of a background task, and answer its task once it has stopped.
    Cancel(TaskId),
}

impl<'a> ToWorker<'a> {
    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        match fields.text() {
            PING => Some(Self::Ping),
            CANCEL => TaskId::parse(fields.text()).map(Self::Cancel),
            _ => Assignment::parse(message)
                .map(Self::Task)
                .or_else(|| Data::parse(message).map(Self::Data)),
        }
    }
}

impl fmt::Display for ToWorker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(assignment) => assignment.fmt(f),
            Self::Ping => f.write_str(PING),
            Self::Data(data) => data.fmt(f),
            Self::Cancel(task) => write!(f, "{CANCEL}\t{task}"),
        }
    }
}

/// A worker's message after its [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FromWorker<'a> {
    /// The handler has ended.
    Done {
        /// Its task.
        task: TaskId,
        /// Its [effects](crate::Effect::parse_all).
        effects: &'a str,
    },
    /// The call can't run now.
    Again {
        /// Its task.
        task: TaskId,
        /// Why, for people.
        reason: &'a str,
    },
    /// The worker has no thread for a task, and has not begun it.
    Declined {
        /// The task.
        task: TaskId,
        /// Why, for people.
        reason: &'a str,
    },
    /// Answers [`ToWorker::Ping`].
    Pong,
    /// A running handler waits for data. Its supervisor passes the message on to the server.
    Read {
        /// Its task.
        task: TaskId,
        /// An encoded [`Read`](crate::read::Read).
        read: &'a str,
    },
    /// A running background task has an event for its owner's stream.
    Emit {
        /// Its task.
        task: TaskId,
        /// The event.
        event: &'a str,
    },
}

impl<'a> FromWorker<'a> {
    /// What [`Self::parse`] accepts, for an error.
    pub const EXPECTED: &'static str =
        "`done TASK`, `again TASK`, `read TASK`, `emit TASK` or `pong`";

    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        let word = fields.text();
        if word == PONG {
            return Some(Self::Pong);
        }
        let task = TaskId::parse(fields.text())?;
        let rest = fields.rest();
        match word {
            READ => return Some(Self::Read { task, read: rest }),
            EMIT => return Some(Self::Emit { task, event: rest }),
            _ => {}
        }
        match ReportKind::parse(word)? {
            ReportKind::Done => Some(Self::Done {
                task,
                effects: rest,
            }),
            ReportKind::Again => Some(match rest.split_once('\t') {
                Some((reason, DECLINED)) => Self::Declined { task, reason },
                _ => Self::Again { task, reason: rest },
            }),
            ReportKind::Crashed => None,
        }
    }
}

impl fmt::Display for FromWorker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use ReportKind::{Again, Done};
        match self {
            Self::Done { task, effects } => write!(f, "{Done}\t{task}\t{effects}"),
            Self::Again { task, reason } => write!(f, "{Again}\t{task}\t{reason}"),
            Self::Declined { task, reason } => write!(f, "{Again}\t{task}\t{reason}\t{DECLINED}"),
            Self::Pong => f.write_str(PONG),
            Self::Read { task, read } => write!(f, "{READ}\t{task}\t{read}"),
            Self::Emit { task, event } => write!(f, "{EMIT}\t{task}\t{event}"),
        }
    }
}
