//! Parses frames, and converts successful replies to the client's own types.

use super::{Code, Error};
use crate::words::number;
use chatroom_entity_protocol::reply::{self, Batch, Events};
use std::time::Duration;

/// The maximum size of a frame in bytes, far above what servers send, and its number of digits.
const MAX_FRAME: usize = 64 << 20;
const MAX_DIGITS: usize = 8;

/// An event that an entity has published.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The event's number. An entity's events have consecutive numbers.
    pub number: u64,
    /// What the handler published.
    pub json: String,
}

/// An entity's state and pending work.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The state as a JSON object, if the entity has one.
    pub state: Option<String>,
    /// `idle`, `busy`, `retrying` or `parked` (waiting for an operator after repeated crashes).
    pub status: String,
    /// The number of pending calls.
    pub calls: u64,
    /// The number of timers.
    pub timers: u64,
    /// The number of calls that were handled and still wait for their reply.
    pub deferred: u64,
    /// The number of the last event.
    pub last_event: u64,
    /// The handler of the oldest pending call, or empty.
    pub handler: String,
    /// The arguments of the oldest pending call, or empty.
    pub arguments: String,
    /// Why the oldest pending call is stuck, or empty.
    pub reason: String,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// The name and item count of each non-empty map.
    pub maps: Vec<(String, u64)>,
}

/// A send, timer or callback that failed, and had no caller to report the error to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Identifies the dead letter within its entity. Later dead letters have higher numbers.
    pub number: u64,
    /// The time since the failure, on the shard's clock, which stops during an outage.
    pub age: Duration,
    /// `entity`, `timer`, `callback`, or `ask` for the entity's own message to an agent.
    pub origin: String,
    /// The handler, or the route of a message to an agent.
    pub handler: String,
    /// The arguments, or the message to an agent.
    pub arguments: String,
    /// The error's code.
    pub code: String,
    /// The error's reason.
    pub reason: String,
}

/// Removes the first frame, `LENGTH-TEXT`, from `input` if it is complete, and returns its text.
pub(super) fn take_frame<'a>(input: &mut &'a [u8]) -> Result<Option<&'a str>, Error> {
    // A server with TLS answers plain text with an alert.
    if input.starts_with(b"\x15\x03") {
        let message = "the server speaks TLS: expected a client with a certificate";
        return Err(Error::new(Code::Forbidden, message));
    }
    let digits = input.iter().take_while(|byte| byte.is_ascii_digit());
    let (length, rest) = input.split_at(digits.count());
    let split = match (rest, number::<usize>(length)) {
        ([], _) if length.len() <= MAX_DIGITS => None,
        ([b'-', rest @ ..], Some(length @ ..=MAX_FRAME)) => rest.split_at_checked(length),
        _ => return Err(Error::unexpected(input)),
    };
    let Some((frame, rest)) = split else {
        return Ok(None);
    };
    *input = rest;
    let text = str::from_utf8(frame).map_err(|_| Error::unexpected(frame))?;
    Ok(Some(text))
}

/// Parses the reply to `events` into the position for the next request, and the events.
pub(crate) fn parse_events(reply: &str) -> Result<(u64, Vec<Event>), Error> {
    let page = parse_page(reply)?;
    Ok((page.last, numbered(&page)))
}

pub(super) fn parse_page(reply: &str) -> Result<Events<'_>, Error> {
    Events::parse(reply).map_err(|_| Error::unexpected(reply))
}

pub(super) fn numbered(page: &Events<'_>) -> Vec<Event> {
    let events = page.numbered().map(|(number, json)| Event {
        number,
        json: json.into(),
    });
    events.collect()
}

pub(super) fn parse_types(reply: &str) -> Vec<String> {
    reply::parse_types(reply).map(String::from).collect()
}

pub(super) fn parse_keys(reply: &str) -> Vec<(String, String)> {
    let keys = reply::parse_keys(reply);
    keys.map(|(key, detail)| (key.into(), detail.into()))
        .collect()
}

pub(super) fn parse_summary(reply: &str) -> Result<Summary, Error> {
    let summary = reply::Summary::parse(reply).map_err(|_| Error::unexpected(reply))?;
    Ok(Summary {
        state: (!summary.state.is_empty()).then(|| summary.state.into()),
        status: summary.status.into(),
        calls: summary.calls,
        timers: summary.timers,
        deferred: summary.deferred,
        last_event: summary.last_event,
        handler: summary.oldest.map_or("", |call| call.handler).into(),
        arguments: summary.oldest.map_or("", |call| call.arguments).into(),
        reason: summary.reason.into(),
        dead_letters: summary.dead_letters,
        maps: summary
            .maps
            .iter()
            .map(|&(map, items)| (map.into(), items))
            .collect(),
    })
}

pub(super) fn parse_dead_letters(reply: &str) -> Result<Vec<DeadLetter>, Error> {
    let page = reply::DeadLetter::parse_page(reply).map_err(|_| Error::unexpected(reply))?;
    let letters = page.into_iter().map(|letter| DeadLetter {
        number: letter.number,
        age: Duration::from_millis(letter.age),
        origin: letter.origin.into(),
        handler: letter.invocation.handler.into(),
        arguments: letter.invocation.arguments.into(),
        code: letter.code.into(),
        reason: letter.reason.into(),
    });
    Ok(letters.collect())
}

pub(super) fn parse_batch(reply: &str) -> Result<Batch, Error> {
    Batch::parse(reply).map_err(|_| Error::unexpected(reply))
}

#[test]
fn empty_fields_at_the_end_are_optional() {
    assert_eq!(parse_events("7"), Ok((7, Vec::new())));
    assert_eq!(parse_events("7\t"), parse_events("7"));
    assert_eq!(parse_events("7\t1\t2").unwrap().1[0].number, 6);
    assert!(parse_events("1\t1\t2").is_err());
    assert_eq!(parse_keys(""), []);
    assert_eq!(parse_keys("a\t{}"), [("a".into(), "{}".into())]);
    let summary = parse_summary("\tidle\t0\t1\t2\t3").unwrap();
    assert_eq!((summary.state, summary.last_event), (None, 3));
}
