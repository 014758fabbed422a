//! What an entity waits for, and what it has done lately.

use crate::fields::Fields;
use crate::outcome::Failure;
use crate::words::words;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

words! {
    /// The kinds of [`Pending`] work.
    pub enum PendingKind {
        /// A timer after a delay.
        "timer" => Timer,
        /// A timer at a date.
        "date" => Date,
        /// A timer with a schedule.
        "schedule" => Schedule,
        /// A send with a name, a delay or a timeout.
        "send" => Send,
        /// A background task.
        "task" => Job,
    }
}

/// One entry in the result of `pending`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    /// The next request lists the entries after this cursor.
    pub cursor: &'a str,
    /// The name of a [`PendingKind`].
    pub kind: &'a str,
    /// The name by which its entity can cancel it, or else its id.
    pub name: &'a str,
    /// The handler of a timer, `TYPE.HANDLER` of a send, or the function of a background task.
    pub target: &'a str,
    /// The milliseconds of log time until it is due or, if negative, since it has begun.
    pub due_in: Option<i64>,
    /// The date at which it is due.
    pub date: Option<u64>,
    /// More for people, such as a schedule's rule or why a background task's last attempt has failed.
    pub detail: &'a str,
}

impl<'a> Pending<'a> {
    /// Parses the fields after `ok`. There are none after the last page.
    #[must_use]
    pub fn parse_page(fields: &'a str) -> Vec<Self> {
        let mut fields = Fields::new(fields);
        let mut page = Vec::new();
        while !fields.is_empty() {
            page.push(Self {
                cursor: fields.text(),
                kind: fields.text(),
                name: fields.text(),
                target: fields.text(),
                due_in: fields.text().parse().ok(),
                date: fields.text().parse().ok(),
                detail: fields.text(),
            });
        }
        page
    }

    /// Appends the entry to a result that begins with `ok`.
    pub fn append_to(&self, result: &mut String) {
        let Self {
            cursor,
            kind,
            name,
            target,
            due_in,
            date,
            detail,
        } = *self;
        let due_in = crate::fields::Optional(due_in);
        let date = crate::fields::Optional(date);
        *result += &format!("\t{cursor}\t{kind}\t{name}\t{target}\t{due_in}\t{date}\t{detail}");
    }
}

/// One entry in the result of `recent`: a run that one of the server's supervisors has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recent<'a> {
    /// The date at which it began, or 0 if the supervisor tells none.
    pub date: u64,
    /// How long it took, in milliseconds.
    pub duration: u64,
    /// The entity's type.
    pub entity_type: &'a str,
    /// The entity's key.
    pub key: &'a str,
    /// The name of an [`OriginKind`](crate::OriginKind).
    pub origin: &'a str,
    /// The handler, or a background task's function.
    pub handler: &'a str,
    /// `ok`, `defer`, `again`, `crashed`, or an error's code.
    pub code: &'a str,
    /// The beginning of an error's reason.
    pub reason: &'a str,
    /// The call's caller.
    pub caller: &'a str,
    /// The call's `traceparent`, whose parent is the span of the call that has caused it.
    pub trace: &'a str,
    /// The id of its own span.
    pub span: &'a str,
}

impl<'a> Recent<'a> {
    /// Parses the fields after `ok`.
    pub fn parse_page(fields: &'a str) -> Result<Vec<Self>, Failure> {
        let mut fields = Fields::new(fields);
        let mut page = Vec::new();
        while !fields.is_empty() {
            page.push(Self {
                date: fields.number("date")?,
                duration: fields.number("duration")?,
                entity_type: fields.text(),
                key: fields.text(),
                origin: fields.text(),
                handler: fields.text(),
                code: fields.text(),
                reason: fields.text(),
                caller: fields.text(),
                trace: fields.text(),
                span: fields.text(),
            });
        }
        Ok(page)
    }

    /// Appends the entry to a result that begins with `ok`.
    pub fn append_to(&self, result: &mut String) {
        *result += &format!("\t{}\t{}", self.date, self.duration);
        let texts = [
            self.entity_type,
            self.key,
            self.origin,
            self.handler,
            self.code,
            self.reason,
            self.caller,
            self.trace,
            self.span,
        ];
        result.extend(texts.into_iter().flat_map(|text| ["\t", text]));
    }
}
