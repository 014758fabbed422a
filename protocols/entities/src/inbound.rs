//! Reads what a server receives, in stages, so that an error goes to the right request or task, and
//! a client without the role learns nothing else.

use crate::fields::Fields;
use crate::limits::MAX_REPORT;
use crate::operation::Syntax;
use crate::outcome::Failure;
use crate::read::{READ, Read};
use crate::report::{Report, ReportKind};
use crate::request::{Request, Verb};
use crate::task::TaskId;
use alloc::string::String;

/// A message of a client or a supervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inbound<'a> {
    /// A request, which gets one reply.
    Request {
        /// What the reply must repeat.
        tag: &'a str,
        /// The request, or the error to reply with.
        request: Result<RawRequest<'a>, Failure>,
    },
    /// A report, which gets none.
    Report {
        /// The task, unless the field is no number.
        task: Option<TaskId>,
        /// The report, or why its call must fail.
        report: Result<Report<'a>, Failure>,
    },
    /// A read of a running handler, which gets [`Data`](crate::read::Data).
    Read {
        /// The task.
        task: TaskId,
        /// The read, or the error to answer with.
        read: Result<Read<'a>, Failure>,
    },
}

impl<'a> Inbound<'a> {
    /// Fails only if the message has no valid tag or task to which an error could go.
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let mut parts = message.splitn(3, |byte| *byte == b'\t');
        let [word, tag, rest] = core::array::from_fn(|_| parts.next().unwrap_or_default());
        let word = String::from_utf8_lossy(word);
        let tag = Fields::parse(tag)?.name("tag")?;
        if word == READ
            && let Some(task) = TaskId::parse(tag)
        {
            let read = Fields::parse(rest).and_then(|fields| Read::parse(fields.rest()));
            return Ok(Self::Read { task, read });
        }
        Ok(match ReportKind::parse(&word) {
            Some(kind) => Self::Report {
                task: TaskId::parse(tag),
                report: parse_report(kind, rest),
            },
            None => Self::Request {
                tag,
                request: Fields::parse(rest).and_then(|fields| {
                    let verb = Verb::parse(&word)?;
                    Ok(RawRequest { verb, fields })
                }),
            },
        })
    }
}

fn parse_report(kind: ReportKind, rest: &[u8]) -> Result<Report<'_>, Failure> {
    if rest.len() > MAX_REPORT {
        return Err(Failure::too_long("effects", rest.len(), MAX_REPORT));
    }
    Ok(Report::new(kind, Fields::parse(rest)?.rest()))
}

/// A request whose fields are not yet checked. A server first checks the client's role and looks
/// up the type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawRequest<'a> {
    /// The first word.
    pub verb: Verb,
    fields: Fields<'a>,
}

impl<'a> RawRequest<'a> {
    /// Returns the type that the request concerns, if it concerns one.
    #[must_use]
    pub fn entity_type(mut self) -> Option<&'a str> {
        match self.verb {
            Verb::Entity(_) | Verb::Keys | Verb::Find => Some(self.fields.text()),
            Verb::Types | Verb::Ping | Verb::Bye | Verb::Work => None,
            Verb::Recent | Verb::Declare | Verb::Next => None,
        }
    }

    /// Checks the fields.
    pub fn parse(self, syntax: Syntax) -> Result<Request<'a>, Failure> {
        Request::parse(self.verb, self.fields, syntax)
    }

    /// Returns the [command](crate::Command::Client) that logs a [`Request::Entity`]: the request
    /// as its client spelt it, without the tag and the type.
    #[must_use]
    pub fn to_command(mut self) -> String {
        self.fields.text();
        [self.verb.name(), self.fields.rest()].join("\t")
    }
}
