//! The numbered events of each entity, and the long polls that wait for them.
//!
//! A server has one poll for all its subscribers of a key, so the replicated state does not grow
//! with their number.
//!
//! A subscriber must not take the events of one history of the bucket for the continuation of
//! another. So the numbers that it sees are the stored ones plus a [base](event_base), which is
//! higher after a restore. A new grid on empty disks can't know that it needs one, so a [`Position`]
//! may also name its history.

#[cfg(test)]
mod tests;

use super::records::{Kind, owner_of, text};
use super::timers::{HOUR, MINUTE, coarse_deadline};
use super::{Bug, Entities};
use crate::agent::{Address, Origin, Turn};
use crate::codec::{Read, Write};
use crate::epoch::event_base;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::units::parse_size;
use chatroom_entity_protocol::limits::{DEFAULT_HISTORY, EVENT_OVERHEAD};
use chatroom_entity_protocol::read::History;
use chatroom_entity_protocol::reply::Events;
use chatroom_entity_protocol::{After, Code, Failure, Position};
use chatroom_machine::Duration;

/// The attribute that says how many bytes of events each entity retains.
pub(super) const HISTORY: &str = "history";
/// The size in bytes at which a reply takes no more events.
const PAGE: usize = 32 << 10;
/// How long a poll is kept. Its server gives it up sooner, and polls again if it has subscribers.
pub(crate) const POLL_LIFE: Duration = MINUTE;
/// How long the events of a deleted entity remain, so that its subscribers get the last ones.
const LINGER: Duration = HOUR;
/// The unit of the time in the name of a history. See [`history_name`].
const PERIOD: Duration = MINUTE.times(10);

fn period(turn: &Turn<'_>) -> u64 {
    turn.now().as_micros() / PERIOD.as_micros()
}

/// Returns the name of the history for a subscriber that is at the event `after`.
///
/// Before the first event, the name also has the time. An entity that is created and deleted leaves
/// no trace after [`LINGER`], so only the time shows that the subscriber can't have missed it.
fn history_name(turn: &Turn<'_>, after: u64) -> String {
    if after == 0 {
        format!("{:x}.{}", turn.epoch, period(turn))
    } else {
        format!("{:x}", turn.epoch)
    }
}

/// The extent of an entity's retained events, of which there is at least one.
#[derive(Clone, Copy)]
struct Stream {
    /// The number before that of the oldest retained event.
    trimmed: u64,
    last: u64,
    bytes: usize,
    /// Whether the entity's first event is retained. Never true before version 3 of the rules.
    is_whole: bool,
}

impl Stream {
    fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.trimmed, self.last, self.bytes as u64] {
            out.number(number);
        }
        out.extend(self.is_whole.then_some(1));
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
                is_whole: from.flag().unwrap_or(false),
            })
        })
    }

    /// Returns the number that subscribers see on the last event, or 0 if there is none.
    pub(super) fn last_event(&self, epoch: u64, key: &str) -> u64 {
        self.stream(key)
            .map_or(0, |stream| event_base(epoch) + stream.last)
    }

    /// Returns whether the bucket has had a call or an import. Otherwise it has only polls.
    pub(crate) const fn has_had_calls(&self) -> bool {
        self.last_number > 0
    }

    /// Appends the events of one call, trims earlier ones to the history's size, and answers the
    /// waiting polls.
    pub(super) fn publish(&mut self, turn: &mut Turn<'_>, key: &str, events: &[&str]) {
        let floor = self.event_floor;
        let mut stream = self.stream(key).unwrap_or(Stream {
            trimmed: floor,
            last: floor,
            bytes: 0,
            is_whole: turn.rules.tracks_first_event(),
        });
        let before = stream.last;
        if turn.rules.has_fixed_event_expiry()
            && let Some(expiry) = self.records.deadline(&Kind::Stream.key(key))
        {
            // The stream goes on, but the events of the deleted entity must still go.
            let mut last = Vec::new();
            last.number(before);
            self.records
                .put_until(&Kind::Erasure.numbered(key, expiry), &last, expiry);
        }
        for event in events {
            stream.last += 1;
            stream.bytes += event.len() + EVENT_OVERHEAD;
            self.records
                .put(&Kind::Event.numbered(key, stream.last), event.as_bytes());
        }
        let history = turn
            .attribute(HISTORY)
            .and_then(parse_size)
            .unwrap_or(DEFAULT_HISTORY);
        while stream.bytes > history && stream.trimmed < before {
            self.drop_oldest_event(key, &mut stream);
        }
        self.records.put(&Kind::Stream.key(key), &stream.encode());
        while let Some((_, poll)) = self.records.pop_first(&Kind::Poll.key(key)) {
            let address = Address::from_bytes(&poll).expect("the address was encoded here");
            let page = self.page(turn.epoch, key, event_base(turn.epoch) + before);
            turn.answer(&address, page.expect("they are retained").encode());
        }
    }

    fn drop_oldest_event(&mut self, key: &str, stream: &mut Stream) {
        let oldest = self.records.pop_first(&Kind::Event.key(key));
        let (_, event) = oldest.expect("the stream has it");
        stream.trimmed += 1;
        stream.bytes -= event.len() + EVENT_OVERHEAD;
        stream.is_whole = false;
    }

    /// Returns the events that follow the number `after`, or the oldest ones for 0. Returns `None`
    /// if the next event is not retained or has not happened yet.
    fn page(&self, epoch: u64, key: &str, after: u64) -> Option<Events<'_>> {
        let stream = self.stream(key)?;
        let base = event_base(epoch);
        let mut last = if after == 0 {
            stream.trimmed
        } else {
            after.checked_sub(base)?
        };
        if !(stream.trimmed..stream.last).contains(&last) {
            return None;
        }
        if self.injects(Bug::SkipsEvent) && last + 1 < stream.last {
            last += 1;
        }
        let mut records = self
            .records
            .starting_at(&Kind::Event.numbered(key, last + 1));
        let mut events = Vec::new();
        let mut size = 0;
        while last < stream.last && size < PAGE {
            let event = text(records.next()?.value);
            events.push(event);
            size += 1 + event.len();
            last += 1;
        }
        Some(Events {
            last: base + last,
            history: None,
            events,
        })
    }

    /// Returns the stored number of the last event that remains of a deleted entity. Only subscribers
    /// get the events up to it.
    pub(super) fn last_deleted_event(&self, key: &str) -> Option<u64> {
        if self.records.deadline(&Kind::Stream.key(key)).is_some() {
            return Some(self.stream(key)?.last);
        }
        // A key has at most one for each minute of `LINGER`.
        let mut erasure = self.records.with_prefix(Kind::Erasure.key(key)).last()?;
        erasure.value.number()
    }

    /// Returns the present entity's retained events above the number `after`, as long as `has_room`
    /// takes their sizes.
    pub(super) fn history(
        &self,
        epoch: u64,
        key: &str,
        after: u64,
        mut has_room: impl FnMut(usize) -> bool,
    ) -> History<'_> {
        let base = event_base(epoch);
        let (trimmed, last) = self
            .stream(key)
            .map_or((0, 0), |kept| (kept.trimmed, kept.last));
        let deleted = self
            .last_deleted_event(key)
            .filter(|_| !self.injects(Bug::HistorySurvives));
        let after = after.saturating_sub(base).max(deleted.unwrap_or(0));
        let first = after.clamp(trimmed, last) + 1;
        let events = self.records.numbered(Kind::Event, key, first..=last);
        History {
            newest: self.last_event(epoch, key),
            first: base + first,
            events: events
                .map(|(_, event)| text(event))
                .take_while(|event| has_room(event.len()))
                .collect(),
        }
    }

    /// Returns the reply to a poll, if a replica that may lag can give it.
    pub(crate) fn read_events(
        &self,
        epoch: u64,
        key: &str,
        position: Position<'_>,
    ) -> Option<String> {
        let After::Event(after) = position.after else {
            return None;
        };
        if let Some(history) = position.history
            && (after == 0 || history != format!("{epoch:x}"))
        {
            return None;
        }
        Some(self.page(epoch, key, after)?.encode())
    }

    pub(super) fn poll_events(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        position: Position<'_>,
    ) -> Result<(), Failure> {
        let Position { after, history } = position;
        let mut page = match after {
            After::Event(after) => {
                self.check_history(turn, key, after, history.unwrap_or_default())?;
                self.next_page(turn.epoch, key, after)?
            }
            After::Now => Events::none(self.last_event(turn.epoch, key)),
        };
        let name = history_name(turn, page.last);
        if history.is_some_and(|history| history != name) {
            page.history = Some(&name);
        }
        if page.history.is_some() || after == After::Now || !page.events.is_empty() {
            turn.reply(page.encode());
        } else if let Origin::Client { server, .. } = turn.sender.0 {
            // A server shares a poll only between equal positions.
            let mut record = Kind::Poll.numbered(key, server.into());
            record.extend(history.unwrap_or_default().bytes());
            let expiry = coarse_deadline(turn, POLL_LIFE, MINUTE);
            self.records
                .put_until(&record, &turn.sender.to_bytes(), expiry);
        }
        Ok(())
    }

    /// Checks what the number of a position can't show, if the position names its history.
    fn check_history(
        &self,
        turn: &Turn<'_>,
        key: &str,
        after: u64,
        history: &str,
    ) -> Result<(), Failure> {
        if history.is_empty() || self.injects(Bug::SkipsFirstEvent) {
            return Ok(());
        }
        let (epoch, since) = history.split_once('.').unwrap_or((history, ""));
        let is_old = since.parse().is_ok_and(|since| {
            period(turn).saturating_sub(since) >= LINGER.as_micros() / PERIOD.as_micros()
        });
        let reason = if u64::from_str_radix(epoch, 16) != Ok(turn.epoch) {
            "its type was restored, or has lost its state"
        } else if after == 0 && self.stream(key).is_some_and(|stream| !stream.is_whole) {
            "its first event is no longer retained"
        } else if after == 0 && is_old && self.event_floor > 0 {
            "it may have been created and deleted since"
        } else {
            return Ok(());
        };
        let reason = format!("can't continue the key {key:?} after {after}@{history}: {reason}");
        Err(Failure::new(Code::Expired, reason))
    }

    /// Returns the events after the number `after`, which are none if that is the last one.
    fn next_page(&self, epoch: u64, key: &str, after: u64) -> Result<Events<'_>, Failure> {
        let last = self.last_event(epoch, key);
        if after == last {
            return Ok(Events::none(last));
        }
        self.page(epoch, key, after).ok_or_else(|| {
            let retained = match self.stream(key) {
                Some(stream) => {
                    let first = event_base(epoch) + stream.trimmed + 1;
                    format!("the events {first} to {last}")
                }
                None => "no events".into(),
            };
            let reason =
                format!("can't continue after event {after}: the key {key:?} has {retained}");
            Failure::new(Code::Expired, reason)
        })
    }

    /// Schedules the removal of an entity's events. After a further event, only the earlier ones
    /// are removed.
    pub(super) fn close_stream(&mut self, turn: &Turn<'_>, key: &str) {
        let record = Kind::Stream.key(key);
        if turn.rules.has_fixed_event_expiry() && self.records.deadline(&record).is_some() {
            return;
        }
        if let Some(stream) = self.stream(key) {
            let expiry = coarse_deadline(turn, LINGER, MINUTE);
            self.records.put_until(&record, &stream.encode(), expiry);
        }
    }

    /// Removes the events of a deleted entity whose key has published again.
    pub(super) fn erase_events(&mut self, erasure: &[u8]) {
        let key = owner_of(erasure);
        let last = self.records.read(erasure, Read::number).unwrap_or(0);
        self.records.remove(erasure);
        if let Some(mut stream) = self.stream(key) {
            while stream.trimmed < last {
                self.drop_oldest_event(key, &mut stream);
            }
            let record = Kind::Stream.key(key);
            let expiry = self.records.deadline(&record).unwrap_or(0);
            self.records.put_until(&record, &stream.encode(), expiry);
        }
    }

    pub(super) fn remove_stream(&mut self, key: &str) {
        let last = self.stream(key).map_or(0, |stream| stream.last);
        self.event_floor = self.event_floor.max(last);
        self.records.remove(&Kind::Stream.key(key));
        self.records.remove_all(&Kind::Event.key(key));
        self.records.remove_all(&Kind::Poll.key(key));
    }
}
