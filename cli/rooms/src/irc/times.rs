//! Assigns the `server-time` timestamps that IRC clients see on messages.

use crate::{Line, MAX_LINES, Time};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// How long a message may take from its sender, in milliseconds. If it seems to take longer, or
/// arrives before it was sent, the sender's clock counts as wrong, and the time of arrival is used.
const MAX_DELAY: u64 = 60_000;
/// A lower bound on the payload that fits into one IRC line, in bytes.
const MIN_CHUNK: u64 = 256;

/// The timestamps of the lines (chat messages) in the gateway's copy of the history.
///
/// Timestamps increase strictly, with one millisecond for each IRC line of a long message. So a
/// client can request any message by its timestamp, and a sender's wrong clock hides no messages.
#[derive(Debug, Default)]
pub(crate) struct Times {
    /// The sequence number of the line to which the first of `times` belongs.
    first: u64,
    times: VecDeque<Time>,
    /// The earliest time for the next line.
    next: u64,
    has_replayed: bool,
}

impl Times {
    /// Adds a line that was received at `now`.
    pub(crate) fn add(&mut self, now: Time, line: &Line) {
        let delay = now.millis().checked_sub(line.time.millis());
        let is_right = delay.is_some_and(|delay| delay <= MAX_DELAY);
        self.push(line, if is_right { line.time } else { now });
    }

    fn push(&mut self, line: &Line, time: Time) {
        if self.times.is_empty() {
            self.first = line.number;
        }
        let time = Time::from_millis(time.millis().max(self.next));
        self.next = time.millis() + 1 + line.text.len() as u64 / MIN_CHUNK;
        self.times.push_back(time);
        if self.times.len() > MAX_LINES {
            self.times.pop_front();
            self.first += 1;
        }
    }

    /// Recomputes the timestamps after the first replay of a server's history, because replayed
    /// lines do not say when they were delivered.
    ///
    /// A line without a plausible timestamp (from a program, or from a sender with a wrong clock)
    /// gets the latest possible one: that of the next message from a person. So a client that asks
    /// for everything after a timestamp that it saw earlier misses nothing.
    pub(crate) fn handle_replayed<'a>(&mut self, now: Time, lines: impl Iterator<Item = &'a Line>) {
        if core::mem::replace(&mut self.has_replayed, true) {
            return;
        }
        self.next = 0;
        self.times = VecDeque::new();
        let mut latest = Time::from_millis(0);
        let said = lines.map(|line| {
            let is_right = line.time <= now && latest <= line.time.after(MAX_DELAY);
            let time = (line.name.is_some() && is_right).then_some(line.time);
            latest = latest.max(time.unwrap_or(latest));
            (line, time)
        });
        let mut said: Vec<_> = said.collect();
        let mut next = now;
        for (_, time) in said.iter_mut().rev() {
            next = *time.get_or_insert(next);
        }
        for (line, time) in said {
            self.push(line, time.unwrap_or(now));
        }
    }

    /// Returns the time of a line.
    pub(crate) fn of(&self, line: &Line) -> Time {
        let index = line.number.checked_sub(self.first);
        let time = index.and_then(|index| self.times.get(usize::try_from(index).ok()?));
        time.copied().unwrap_or(line.time)
    }

    /// Returns the time after the last IRC line of a line's text.
    pub(crate) fn end_of(&self, line: &Line) -> Time {
        self.of(line).after(1 + line.text.len() as u64 / MIN_CHUNK)
    }
}
