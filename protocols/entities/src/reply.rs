//! A server's replies. Each encoder here returns a whole *result*, which begins with `ok`. Each
//! parser takes what follows that word, as [`Outcome::Ok`](crate::Outcome::Ok) has it.
//!
//! Words that a client only shows, such as a status, stay text, since a later server may add some.

use crate::fields::{Fields, Invocation};
use crate::outcome::{self, Failure};
use crate::words::words;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The result of a request that returns no fields.
pub const OK: &str = outcome::OK;

/// The reply to a request. Replies come in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The request's tag.
    pub tag: &'a str,
    /// An encoded [`Outcome`](crate::Outcome).
    pub result: &'a str,
}

impl<'a> Reply<'a> {
    /// Splits a message after its tag.
    #[must_use]
    pub fn parse(message: &'a str) -> Self {
        let mut fields = Fields::new(message);
        Self {
            tag: fields.text(),
            result: fields.rest(),
        }
    }

    /// Returns the message. A server has its results as bytes, and need not check them again.
    #[must_use]
    pub fn encode(tag: &str, result: &[u8]) -> Vec<u8> {
        [tag.as_bytes(), result].join(&b'\t')
    }
}

/// Returns the result of `types`.
pub fn encode_types<'a>(types: impl IntoIterator<Item = &'a str>) -> String {
    [OK].into_iter().chain(types).collect::<Vec<_>>().join("\t")
}

/// Returns the names in the result of `types`.
pub fn parse_types(fields: &str) -> impl Iterator<Item = &str> {
    fields.split_terminator('\t')
}

/// Returns the result of `keys`, from each key with its detail.
pub fn encode_keys<'a>(page: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Vec<u8> {
    let fields = page.into_iter().flat_map(|(key, detail)| [key, detail]);
    [OK.as_bytes()]
        .into_iter()
        .chain(fields)
        .collect::<Vec<_>>()
        .join(&b'\t')
}

/// Returns each key with its detail in the result of `keys`. There are none after the last page.
pub fn parse_keys(fields: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut fields = fields.split_terminator('\t');
    core::iter::from_fn(move || Some((fields.next()?, fields.next().unwrap_or_default())))
}

/// The result of `events`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Events<'a> {
    /// The number after which the subscriber continues, which is that of the last of `events`.
    pub last: u64,
    /// The name of the history, if the request asked for it or had another.
    pub history: Option<&'a str>,
    /// Events with consecutive numbers.
    pub events: Vec<&'a str>,
}

impl<'a> Events<'a> {
    /// Creates a result without events.
    #[must_use]
    pub const fn none(last: u64) -> Self {
        Self {
            last,
            history: None,
            events: Vec::new(),
        }
    }

    /// Parses the result, and checks that each event has a number above 0.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        let position = fields.text();
        let (number, history) = match position.split_once('@') {
            Some((number, history)) => (number, Some(history)),
            None => (position, None),
        };
        let last = Fields::new(number).number("last event")?;
        let events: Vec<_> = fields.rest().split_terminator('\t').collect();
        if last < events.len() as u64 {
            let expected = format!("at least {}", events.len());
            return Err(Failure::unexpected("last event", number, &expected));
        }
        Ok(Self {
            last,
            history,
            events,
        })
    }

    /// Returns each event with its number.
    pub fn numbered(&self) -> impl Iterator<Item = (u64, &'a str)> {
        let before = self.last - self.events.len() as u64;
        (before..self.last)
            .map(|previous| previous + 1)
            .zip(self.events.iter().copied())
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut result = format!("{OK}\t{}", self.last);
        result.extend(self.history.into_iter().flat_map(|name| ["@", name]));
        result.extend(self.events.iter().flat_map(|event| ["\t", event]));
        result
    }
}

words! {
    /// What an entity's oldest call is doing.
    pub enum Status {
        /// The mailbox is empty.
        "idle" => Idle,
        /// The call waits for its first result.
        "busy" => Busy,
        /// An attempt has failed, and another follows.
        "retrying" => Retrying,
        /// The call has crashed too many workers, and waits for an operator.
        "parked" => Parked,
    }
}

/// The result of `show`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary<'a> {
    /// The state, or empty if the entity has none.
    pub state: &'a str,
    /// The name of a [`Status`].
    pub status: &'a str,
    /// The number of calls in the mailbox.
    pub calls: u64,
    /// The number of timers.
    pub timers: u64,
    /// The number of replies that the entity owes.
    pub deferred: u64,
    /// The number of the last event.
    pub last_event: u64,
    /// The oldest call in the mailbox.
    pub oldest: Option<Invocation<'a>>,
    /// Why that call is stuck, or empty.
    pub reason: &'a str,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// Each map that has items, with their number.
    pub maps: Vec<(&'a str, u64)>,
}

impl<'a> Summary<'a> {
    /// Parses the result.
    pub fn parse(fields: &'a str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        Ok(Self {
            state: fields.text(),
            status: fields.text(),
            calls: fields.number("calls")?,
            timers: fields.number("timers")?,
            deferred: fields.number("deferred replies")?,
            last_event: fields.number("last event")?,
            oldest: match (fields.text(), fields.text()) {
                ("", _) => None,
                (handler, arguments) => Some(Invocation { handler, arguments }),
            },
            reason: fields.text(),
            dead_letters: match fields.text() {
                "" => 0,
                count => Fields::new(count).number("dead letters")?,
            },
            maps: parse_keys(fields.rest())
                .map(|(map, count)| Ok((map, Fields::new(count).number("items")?)))
                .collect::<Result<_, Failure>>()?,
        })
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(&self) -> String {
        let Self {
            state,
            status,
            calls,
            timers,
            deferred,
            last_event,
            oldest,
            reason,
            dead_letters,
            maps,
        } = self;
        let oldest = oldest.map_or_else(|| "\t".into(), |call| call.to_string());
        let mut result = format!(
            "{OK}\t{state}\t{status}\t{calls}\t{timers}\t{deferred}\t{last_event}\t{oldest}\t{reason}"
        );
        if *dead_letters > 0 || !maps.is_empty() {
            result += &format!("\t{dead_letters}");
        }
        result.extend(maps.iter().map(|(map, count)| format!("\t{map}\t{count}")));
        result
    }
}

/// One entry in the result of `dead`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter<'a> {
    /// Identifies it among those of its entity.
    pub number: u64,
    /// The log time since the failure, in milliseconds.
    pub age: u64,
    /// The name of an [`OriginKind`](crate::OriginKind), or `ask` for a message to an agent.
    pub origin: &'a str,
    /// The call, or the route and the message to an agent.
    pub invocation: Invocation<'a>,
    /// The name of the error's [`Code`](crate::Code).
    pub code: &'a str,
    /// The error's reason.
    pub reason: &'a str,
}

impl<'a> DeadLetter<'a> {
    /// Parses the result.
    pub fn parse_page(fields: &'a str) -> Result<Vec<Self>, Failure> {
        let mut fields = Fields::new(fields);
        let mut letters = Vec::new();
        while !fields.is_empty() {
            letters.push(Self {
                number: fields.number("dead letter")?,
                age: fields.number("age")?,
                origin: fields.text(),
                invocation: Invocation {
                    handler: fields.text(),
                    arguments: fields.text(),
                },
                code: fields.text(),
                reason: fields.text(),
            });
        }
        Ok(letters)
    }

    /// Returns the result, which takes no further letter once it has `size` bytes.
    pub fn encode_page(letters: impl IntoIterator<Item = Self>, size: usize) -> String {
        let mut letters = letters.into_iter();
        let mut result = String::from(OK);
        while result.len() < size
            && let Some(letter) = letters.next()
        {
            let Self {
                number,
                age,
                origin,
                invocation,
                code,
                reason,
            } = letter;
            result += &format!("\t{number}\t{age}\t{origin}\t{invocation}\t{code}\t{reason}");
        }
        result
    }
}

/// The result of `redrive`, `drop` and `purge`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// How many records the request has taken.
    pub count: u64,
    /// The end of its range, with which the client repeats it until `count` is 0.
    pub last: u64,
}

impl Batch {
    /// Parses the result.
    pub fn parse(fields: &str) -> Result<Self, Failure> {
        let mut fields = Fields::new(fields);
        Ok(Self {
            count: fields.number("count")?,
            last: fields.number("last number")?,
        })
    }

    /// Returns the result.
    #[must_use]
    pub fn encode(self) -> String {
        format!("{OK}\t{}\t{}", self.count, self.last)
    }
}
