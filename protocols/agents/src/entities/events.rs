//! The numbered events of each entity, and the long polls that wait for them.
//!
//! A server has one poll for all its subscribers of a key, so the replicated state does not grow
//! with their number.

use super::records::{Kind, text};
use super::syntax::{Failure, Fields};
use super::timers::coarse_deadline;
use super::{Bug, Entities};
use crate::agent::{Address, Origin, Turn};
use crate::codec::{Read, Write};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Duration;
use chatroom_replica::usage::parse_size;

/// The attribute that says how many bytes of events each entity retains.
pub(super) const HISTORY: &str = "history";
const DEFAULT_HISTORY: usize = 1 << 20;
/// The bytes that an event counts towards the history, in addition to its text.
const OVERHEAD: usize = 32;
/// The size in bytes at which a reply takes no more events.
const PAGE: usize = 32 << 10;
const MINUTE: Duration = Duration::from_millis(60_000);
/// How long a poll is kept. Its server gives it up sooner, and polls again if it has subscribers.
const POLL_LIFE: Duration = MINUTE;
/// How long the events of a deleted entity remain, so that its subscribers get the last ones.
const LINGER: Duration = MINUTE.times(60);

/// The extent of an entity's retained events, of which there is at least one.
#[derive(Clone, Copy)]
struct Stream {
    /// The number before that of the oldest retained event.
    trimmed: u64,
    last: u64,
    bytes: usize,
}

impl Stream {
    fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.trimmed, self.last, self.bytes as u64] {
            out.number(number);
        }
        out
    }
}

impl Entities {
    fn stream(&self, key: &str) -> Option<Stream> {
        self.records.read(&Kind::Stream.key(key), |from| {
            Some(Stream {
                trimmed: from.number()?,
                last: from.number()?,
                bytes: from.small()?,
            })
        })
    }

    pub(super) fn last_event(&self, key: &str) -> u64 {
        self.stream(key).map_or(0, |stream| stream.last)
    }

    /// Appends the events of one call, trims earlier ones to the history's size, and answers the
    /// waiting polls.
    pub(super) fn publish(&mut self, turn: &mut Turn<'_>, key: &str, events: &[&str]) {
        let floor = self.event_floor;
        let mut stream = self.stream(key).unwrap_or(Stream {
            trimmed: floor,
            last: floor,
            bytes: 0,
        });
        let before = stream.last;
        for event in events {
            stream.last += 1;
            stream.bytes += event.len() + OVERHEAD;
            self.records
                .put(&Kind::Event.numbered(key, stream.last), event.as_bytes());
        }
        let history = turn
            .attribute(HISTORY)
            .and_then(parse_size)
            .unwrap_or(DEFAULT_HISTORY);
        while stream.bytes > history
            && stream.trimmed < before
            && let Some((_, event)) = self.records.pop_first(&Kind::Event.key(key))
        {
            stream.trimmed += 1;
            stream.bytes -= event.len() + OVERHEAD;
        }
        self.records.put(&Kind::Stream.key(key), &stream.encode());
        while let Some((_, poll)) = self.records.pop_first(&Kind::Poll.key(key)) {
            let address = Address::from_bytes(&poll).expect("the address was encoded here");
            turn.answer(
                &address,
                self.events_after(key, before).expect("they are retained"),
            );
        }
    }

    /// Returns a reply with the events that follow the number `after`, or with the oldest ones for
    /// 0. Returns `None` if the next event is not retained or has not happened yet.
    pub(crate) fn events_after(&self, key: &str, after: u64) -> Option<String> {
        let stream = self.stream(key)?;
        let mut last = if after == 0 { stream.trimmed } else { after };
        if !(stream.trimmed..stream.last).contains(&last) {
            return None;
        }
        if self.injected_bug == Some(Bug::SkipsEvent) && last + 1 < stream.last {
            last += 1;
        }
        let mut events = self
            .records
            .starting_at(&Kind::Event.numbered(key, last + 1));
        let mut page = String::new();
        while last < stream.last && page.len() < PAGE {
            page.extend(["\t", text(events.next()?.value)]);
            last += 1;
        }
        Some(format!("ok\t{last}{page}"))
    }

    pub(super) fn poll_events(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        mut fields: Fields<'_>,
    ) -> Result<(), Failure> {
        let last = self.last_event(key);
        let Some(after) = fields.position()? else {
            turn.reply(format!("ok\t{last}"));
            return Ok(());
        };
        if let Some(page) = self.events_after(key, after) {
            turn.reply(page);
        } else if after != last {
            let retained = match self.stream(key) {
                Some(stream) => format!("the events {} to {last}", stream.trimmed + 1),
                None => "no events".into(),
            };
            let reason =
                format!("can't continue after event {after}: the key {key:?} has {retained}");
            return Err(Failure::new(ErrorCode::Expired, reason));
        } else if let Origin::Client { server, .. } = turn.sender.0 {
            let record = Kind::Poll.numbered(key, server.into());
            let expiry = coarse_deadline(turn, POLL_LIFE, MINUTE);
            self.records
                .put_until(&record, &turn.sender.to_bytes(), expiry);
        }
        Ok(())
    }

    /// Schedules the removal of an entity's events. A further event cancels it.
    pub(super) fn close_stream(&mut self, turn: &Turn<'_>, key: &str) {
        if let Some(stream) = self.stream(key) {
            let expiry = coarse_deadline(turn, LINGER, MINUTE);
            self.records
                .put_until(&Kind::Stream.key(key), &stream.encode(), expiry);
        }
    }

    pub(super) fn remove_stream(&mut self, key: &str) {
        self.event_floor = self.event_floor.max(self.last_event(key));
        self.records.remove(&Kind::Stream.key(key));
        self.records.remove_all(&Kind::Event.key(key));
        self.records.remove_all(&Kind::Poll.key(key));
    }
}
