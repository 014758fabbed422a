//! How a run of a handler has ended.

use crate::task::TaskId;
use crate::words::messages;
use alloc::string::{String, ToString};

messages! {
    /// What a supervisor reports of a task. A server checks it, and logs it with the task's ticket.
    pub enum Report<'a>: ReportKind {
        /// The handler has ended.
        "done" => Done {
            /// Its [effects](crate::Effect::parse_all). They stay encoded, so that a supervisor
            /// passes on those that it does not know.
            effects: &'a str,
        },
        /// The call can't run now, and is retried after a pause.
        "again" => Again {
            /// Why, for people.
            reason: &'a str,
        },
        /// The call has crashed its worker.
        "crashed" => Crashed {
            /// How, for people.
            reason: &'a str,
        },
    }
}

impl<'a> Report<'a> {
    /// Creates a report from the fields after its task or ticket.
    pub(crate) const fn new(kind: ReportKind, rest: &'a str) -> Self {
        match kind {
            ReportKind::Done => Self::Done { effects: rest },
            ReportKind::Again => Self::Again { reason: rest },
            ReportKind::Crashed => Self::Crashed { reason: rest },
        }
    }

    /// Returns the fields after the task or ticket.
    #[must_use]
    pub const fn rest(self) -> &'a str {
        match self {
            Self::Done { effects } => effects,
            Self::Again { reason } | Self::Crashed { reason } => reason,
        }
    }

    /// Returns the message to a server.
    #[must_use]
    pub fn encode(self, task: TaskId) -> String {
        [self.kind().name(), &task.0.to_string(), self.rest()].join("\t")
    }
}
