//! *Background tasks*: outside work that runs beside the entity that has started it, its *owner*.
//!
//! Applications just say task. In this crate's names it is a `Job`, and a `Task` is what a worker
//! is sent. The background tasks of one function are kept under one key, the function's name, of a
//! type of their own. So one log decides how many of them run.
//!
//! A background task that may run is offered to a supervisor, which [holds](Hold) a lease on it
//! before and while it runs an attempt. Leases are in log time, which never runs fast, so a
//! supervisor that stops an attempt when it can't renew the lease has stopped before the next
//! attempt begins.

use crate::command::Ticket;
use crate::fields::Fields;
use crate::limits::{MAX_REPORT, MAX_WINDOW};
use crate::outcome::{self, Code, Failure, Outcome};
use crate::report::ReportKind;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// Begins the name of the type that has the background tasks of a function. The function's name
/// follows.
pub const JOB_TYPE_PREFIX: &str = "task-";

/// How a background task is run. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// How many attempts it gets.
    pub attempts: u64,
    /// How long each may take.
    pub timeout: u64,
    /// The pause after the first. It doubles with each further one.
    pub backoff: u64,
    /// How many background tasks of its function run at a time. The latest start or [`Hold`]
    /// decides for all.
    pub concurrency: u64,
}

impl Policy {
    /// Reads and checks the fields.
    pub fn parse(fields: &mut Fields<'_>) -> Result<Self, Failure> {
        Ok(Self {
            attempts: fields.number_in("attempts", 1..=u64::MAX)?,
            timeout: fields.number_in("timeout", 1..=u64::MAX)?,
            backoff: fields.number("backoff")?,
            concurrency: fields.number_in("concurrency", 1..=MAX_WINDOW as u64)?,
        })
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            attempts,
            timeout,
            backoff,
            concurrency,
        } = self;
        write!(f, "{attempts}\t{timeout}\t{backoff}\t{concurrency}")
    }
}

/// What the [task](crate::Task) for a background task has beside the fields of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt<'a> {
    /// What a supervisor must hold to run it.
    pub ticket: Ticket,
    /// Its number among the background task's attempts, from 1.
    pub number: u64,
    /// How long it may take, in milliseconds.
    pub timeout: u64,
    /// The key of the entity that has started the background task.
    pub owner: &'a str,
}

impl<'a> Attempt<'a> {
    pub(crate) fn parse(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            ticket: Ticket::parse(fields)?,
            number: fields.number("attempt")?,
            timeout: fields.number("timeout")?,
            owner: fields.text(),
        })
    }
}

impl fmt::Display for Attempt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            ticket,
            number,
            timeout,
            owner,
        } = self;
        write!(f, "{ticket}\t{number}\t{timeout}\t{owner}")
    }
}

/// The numbers of some tickets, in one field with spaces between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tickets<'a>(&'a str);

impl<'a> Tickets<'a> {
    /// Checks a field.
    pub fn parse(field: &'a str) -> Result<Self, Failure> {
        let numbers = field.split_terminator(' ');
        if numbers.clone().count() > MAX_WINDOW
            || numbers.clone().any(|n| n.parse::<u64>().is_err())
        {
            let expected = format!("at most {MAX_WINDOW} numbers with spaces between them");
            return Err(Failure::unexpected("tickets", field, &expected));
        }
        Ok(Self(field))
    }

    /// Returns the field for some numbers.
    pub fn encode(numbers: impl IntoIterator<Item = u64>) -> String {
        numbers
            .into_iter()
            .map(|number| number.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns the numbers.
    pub fn numbers(self) -> impl Iterator<Item = u64> + 'a {
        self.0.split(' ').filter_map(|number| number.parse().ok())
    }
}

/// Takes or renews the leases on some attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold<'a> {
    /// A random name that the supervisor has chosen.
    pub holder: &'a str,
    /// The epoch of all the tickets.
    pub epoch: u64,
    /// The attempts.
    pub tickets: Tickets<'a>,
    /// The policy in the supervisor's code. It replaces the one with which the background tasks
    /// were started.
    pub policy: Option<Policy>,
}

impl<'a> Hold<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            holder: fields.name("holder")?,
            epoch: fields.number("epoch")?,
            tickets: Tickets::parse(fields.text())?,
            policy: (!fields.is_empty())
                .then(|| Policy::parse(&mut fields))
                .transpose()?,
        })
    }
}

impl fmt::Display for Hold<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}\t{}", self.holder, self.epoch, self.tickets.0)?;
        self.policy.map_or(Ok(()), |policy| write!(f, "\t{policy}"))
    }
}

/// The result of `hold`. The supervisor has no lease on a ticket that is in neither list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held<'a> {
    /// The attempts that may run.
    pub running: Tickets<'a>,
    /// The attempts that it must stop. It keeps their leases until it has.
    pub cancelled: Tickets<'a>,
}

impl<'a> Held<'a> {
    /// Parses the fields after `ok`.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        Ok(Self {
            running: Tickets::parse(fields.text())?,
            cancelled: Tickets::parse(fields.text())?,
        })
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(self) -> String {
        [outcome::OK, self.running.0, self.cancelled.0].join("\t")
    }
}

/// Names an attempt that a supervisor holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease<'a> {
    /// As in [`Hold`].
    pub holder: &'a str,
    /// The attempt.
    pub ticket: Ticket,
}

impl<'a> Lease<'a> {
    pub(crate) fn parse(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            holder: fields.name("holder")?,
            ticket: Ticket::parse(fields)?,
        })
    }
}

impl fmt::Display for Lease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}", self.holder, self.ticket)
    }
}

/// Events of a running attempt, for the stream of its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress<'a> {
    /// How many events the attempt has had before these. It reveals a repeated request.
    pub earlier: u64,
    /// The events, with tabs between them.
    pub events: &'a str,
}

impl<'a> Progress<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let earlier = fields.number("earlier events")?;
        let events = fields.rest();
        // They travel on in one message between agents, which also names their owner.
        if events.len() > MAX_REPORT / 2 {
            return Err(Failure::too_long("events", events.len(), MAX_REPORT / 2));
        }
        while !fields.is_empty() {
            fields.payload("an event")?;
        }
        Ok(Self { earlier, events })
    }
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending<'a> {
    /// With a value, or as `refused`, `failed`, `timeout` or `cancelled`. Or as `invalid`: it has
    /// done its work, but its value is too large or mistyped, so the background task fails at once.
    Result(Outcome<'a>),
    /// It has not begun, or has asked for a retry, and so does not count.
    Again(&'a str),
    /// Its worker has died.
    Crashed(&'a str),
}

impl<'a> Ending<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        let word = fields.text();
        let text = fields.payload("a result")?;
        match (ReportKind::parse(word), Outcome::from_fields(word, text)) {
            (Some(ReportKind::Again), _) => Ok(Self::Again(text)),
            (Some(ReportKind::Crashed), _) => Ok(Self::Crashed(text)),
            (
                _,
                Ok(
                    result @ (Outcome::Ok(_)
                    | Outcome::Error(
                        Code::Refused
                        | Code::Failed
                        | Code::Timeout
                        | Code::Cancelled
                        | Code::Invalid,
                        _,
                    )),
                ),
            ) => Ok(Self::Result(result)),
            _ => Err(Self::unknown(word)),
        }
    }

    /// Returns the error for an ending that not all servers know.
    #[must_use]
    pub fn unknown(word: &str) -> Failure {
        let expected = "ok, refused, failed, timeout, cancelled, again or crashed";
        Failure::unexpected("ending", word, expected)
    }
}

impl fmt::Display for Ending<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Result(result) => result.fmt(f),
            Self::Again(reason) => write!(f, "{}\t{reason}", ReportKind::Again),
            Self::Crashed(reason) => write!(f, "{}\t{reason}", ReportKind::Crashed),
        }
    }
}
