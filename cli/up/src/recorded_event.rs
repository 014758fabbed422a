//! The events of a past run, from server recordings or from the trace of a simulation.

use chatroom_serve::Choice as Protocol;
use chatroom_sim::trace::Record;
use serde_json::Value;
use std::time::Duration;

/// An event of a server, a client or the network of a grid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedEvent {
    /// The time since the start.
    pub(crate) at: Duration,
    pub(crate) lane: String,
    pub(crate) kind: String,
    pub(crate) link: Option<u64>,
    pub(crate) peer: Option<String>,
    pub(crate) text: String,
}

impl From<&Record> for RecordedEvent {
    fn from(record: &Record) -> Self {
        Self {
            at: Duration::from_micros(record.at.as_micros()),
            lane: record.lane.to_string(),
            kind: record.kind.to_string(),
            link: record.link,
            peer: record.peer.map(|peer| peer.to_string()),
            text: record.text.clone(),
        }
    }
}

impl RecordedEvent {
    /// Parses a line of a JSON trace. Returns `None` if it is not one.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let fields: Value = serde_json::from_str(line).ok()?;
        let word = |name: &str| Some(fields.get(name)?.as_str()?.to_owned());
        Some(Self {
            at: Duration::from_micros(fields.get("at")?.as_u64()?),
            lane: word("lane")?,
            kind: word("kind")?,
            link: fields.get("link").and_then(Value::as_u64),
            peer: word("peer"),
            text: word("text")?,
        })
    }

    /// Returns the server to which the event belongs.
    pub(crate) fn server(&self) -> Option<usize> {
        server_id(&self.lane)
    }

    /// Returns the server at the other end of its link.
    pub(crate) fn peer(&self) -> Option<usize> {
        server_id(self.peer.as_deref()?)
    }

    /// Returns the number of servers and their protocol, as far as the events show them.
    #[must_use]
    pub fn grid(events: &[Self]) -> (usize, Protocol) {
        let known = events
            .iter()
            .flat_map(|event| [event.server(), event.peer()]);
        let last = known.flatten().max();
        let mut greetings = events.iter().filter(|event| event.kind == "sent");
        let protocol = greetings.find_map(|event| {
            let (_, greeting) = event.text.split_once("hello ")?;
            let word = greeting.split(' ').next()?;
            Protocol::ALL
                .iter()
                .copied()
                .find(|each| each.word() == word)
        });
        (
            last.map_or(0, |last| last + 1),
            protocol.unwrap_or(Protocol::Chat),
        )
    }
}

/// Parses the id in a name such as `server3`.
fn server_id(lane: &str) -> Option<usize> {
    lane.strip_prefix("server")?.parse().ok()
}
