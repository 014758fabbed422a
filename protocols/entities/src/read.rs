//! What a running handler reads of its entity beside the state: items of its maps, and its events.

use crate::fields::Fields;
use crate::limits::MAX_PAGE;
use crate::outcome::{Failure, OK};
use crate::task::TaskId;
use crate::words::{messages, words};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Bound;

/// Begins the message that carries a [`Read`].
pub(crate) const READ: &str = "read";
const DATA: &str = "data";

words! {
    /// The order of a page.
    pub enum Direction {
        /// From the lowest.
        "asc" => Ascending,
        /// From the highest.
        "desc" => Descending,
    }
}

impl Direction {
    pub(crate) fn read(fields: &mut Fields<'_>) -> Result<Self, Failure> {
        let word = fields.text();
        Self::parse(word).ok_or_else(|| Failure::unexpected("direction", word, "asc or desc"))
    }
}

messages! {
    /// A handler's request for committed data of its entity.
    pub enum Read<'a>: ReadKind {
        /// Asks for [`Items`].
        "items" => Items {
            /// The map's field.
            map: &'a str,
            /// The lowest key.
            from: Bound<&'a str>,
            /// The highest key.
            to: Bound<&'a str>,
            /// At which of them the page begins.
            direction: Direction,
            /// The most items to return.
            limit: u64,
        },
        /// Asks for a [`History`].
        "events" => Events {
            /// The number above which the page begins.
            after: u64,
            /// The most events to return.
            limit: u64,
        },
    }
}

impl<'a> Read<'a> {
    /// Parses the fields after the task's number.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        let word = fields.text();
        match ReadKind::parse(word) {
            Some(ReadKind::Items) => Ok(Self::Items {
                map: fields.name("map")?,
                from: parse_bound(fields.text())?,
                to: parse_bound(fields.text())?,
                direction: Direction::read(&mut fields)?,
                limit: fields.number_in("limit", 0..=MAX_PAGE)?,
            }),
            Some(ReadKind::Events) => Ok(Self::Events {
                after: fields.number("event")?,
                limit: fields.number_in("limit", 0..=MAX_PAGE)?,
            }),
            None => Err(Failure::unexpected("read", word, "items or events")),
        }
    }
}

fn parse_bound(field: &str) -> Result<Bound<&str>, Failure> {
    match field.split_at_checked(1) {
        Some(("[", key)) => Ok(Bound::Included(key)),
        Some(("(", key)) => Ok(Bound::Excluded(key)),
        _ if field.is_empty() => Ok(Bound::Unbounded),
        _ => Err(Failure::unexpected("bound", field, "[KEY, (KEY or none")),
    }
}

fn write_bound(f: &mut fmt::Formatter<'_>, bound: Bound<&str>) -> fmt::Result {
    match bound {
        Bound::Included(key) => write!(f, "\t[{key}"),
        Bound::Excluded(key) => write!(f, "\t({key}"),
        Bound::Unbounded => f.write_str("\t"),
    }
}

impl fmt::Display for Read<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind().fmt(f)?;
        match *self {
            Self::Items {
                map,
                from,
                to,
                direction,
                limit,
            } => {
                write!(f, "\t{map}")?;
                write_bound(f, from)?;
                write_bound(f, to)?;
                write!(f, "\t{direction}\t{limit}")
            }
            Self::Events { after, limit } => write!(f, "\t{after}\t{limit}"),
        }
    }
}

/// The answer to a [`Read`], from a server to a supervisor or from a supervisor to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Data<'a> {
    /// The task that has asked.
    pub task: TaskId,
    /// An encoded [`Outcome`](crate::Outcome). After an error, the run can't commit.
    pub result: &'a str,
}

impl<'a> Data<'a> {
    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        if fields.text() != DATA {
            return None;
        }
        Some(Self {
            task: TaskId::parse(fields.text())?,
            result: fields.rest(),
        })
    }
}

impl fmt::Display for Data<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{DATA}\t{}\t{}", self.task, self.result)
    }
}

/// The result of [`Read::Items`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Items<'a> {
    /// How many items the whole range has.
    pub count: u64,
    /// The first keys with their values. Large values end a page before its limit.
    pub page: Vec<(&'a str, &'a str)>,
}

impl<'a> Items<'a> {
    /// Parses the fields after `ok`.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        Ok(Self {
            count: fields.number("count")?,
            page: crate::reply::parse_keys(fields.rest()).collect(),
        })
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut result = format!("{OK}\t{}", self.count);
        let page = self.page.iter();
        result.extend(page.flat_map(|(key, value)| ["\t", key, "\t", value]));
        result
    }
}

/// The result of [`Read::Events`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History<'a> {
    /// The number of the entity's last event, or 0.
    pub newest: u64,
    /// The number of the first of `events`. Those before the oldest retained one are skipped.
    pub first: u64,
    /// Events with consecutive numbers.
    pub events: Vec<&'a str>,
}

impl<'a> History<'a> {
    /// Parses the fields after `ok`.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        Ok(Self {
            newest: fields.number("newest event")?,
            first: fields.number("first event")?,
            events: fields.rest().split_terminator('\t').collect(),
        })
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut result = format!("{OK}\t{}\t{}", self.newest, self.first);
        result.extend(self.events.iter().flat_map(|event| ["\t", event]));
        result
    }
}
