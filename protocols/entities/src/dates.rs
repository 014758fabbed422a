//! Dates, in milliseconds since 1970. Servers have no calendar: supervisors tell them the date with
//! each [ping](crate::Request::Ping), and when a schedule is due next.

use crate::command::Ticket;
use crate::fields::{Fields, Optional};
use crate::outcome::Failure;
use core::fmt;

const WHEN: &str = "when";
/// A `cancel` of this name marks the `every` right after it as a schedule that the application has
/// not named. It and the sends and background tasks of its name then leave each other alone.
pub const UNNAMED: &str = "$unnamed";

/// The dates at which a timer fires again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule<'a> {
    /// A cron expression, or an interval as a number of milliseconds.
    pub rule: &'a str,
    /// The IANA name of the time zone of a cron expression.
    pub zone: &'a str,
    /// The date at which it was set. Intervals count from here.
    pub from: u64,
}

impl<'a> Schedule<'a> {
    /// Reads the fields. Only a supervisor can check the rule and the zone.
    pub fn parse(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            rule: fields.name("schedule")?,
            zone: fields.name("zone")?,
            from: fields.number("date")?,
        })
    }
}

impl fmt::Display for Schedule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}\t{}", self.rule, self.zone, self.from)
    }
}

/// A server's question for the first date of a schedule after a given one. The supervisor answers
/// with [`Request::Next`](crate::Request::Next).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct When<'a> {
    /// The number that the answer must quote.
    pub question: u64,
    /// The schedule.
    pub schedule: Schedule<'a>,
    /// The given date.
    pub after: u64,
}

impl<'a> When<'a> {
    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        if fields.text() != WHEN {
            return None;
        }
        Some(Self {
            question: fields.number("question").ok()?,
            schedule: Schedule::parse(&mut fields).ok()?,
            after: fields.number("date").ok()?,
        })
    }
}

impl fmt::Display for When<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            question,
            schedule,
            after,
        } = self;
        write!(f, "{WHEN}\t{question}\t{schedule}\t{after}")
    }
}

/// A supervisor's answer to a [`When`], as its server [logs](crate::Command::Plan) it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan<'a> {
    /// Is valid until the schedule changes.
    pub ticket: Ticket,
    /// The schedule's name.
    pub name: &'a str,
    /// The date at which the server asked.
    pub today: u64,
    /// The schedule's next date, unless the supervisor knows none.
    pub next: Option<u64>,
}

impl<'a> Plan<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            ticket: Ticket::parse(&mut fields)?,
            name: fields.name("timer")?,
            today: fields.number("date")?,
            next: fields.optional_number("date")?,
        })
    }
}

impl fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = Optional(self.next);
        write!(f, "{}\t{}\t{}\t{next}", self.ticket, self.name, self.today)
    }
}
