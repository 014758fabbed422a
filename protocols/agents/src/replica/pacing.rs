//! Paces a leader's streams to agents, so that it sends no more than their receivers can queue.
//!
//! A receiver drops what it has no room for, and a fan-out has thousands of streams. So the streams
//! to one group share a budget of unacknowledged bytes, and take turns as acknowledgements free it.
//! Streams that have timed out share a second budget, so that messages which the receiver holds off
//! do not delay those that it accepts.

use super::send_window::SendWindow;
use crate::message::{Endpoint, Position};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// The sending bucket, and the receiver.
pub(super) type Stream = (u16, Endpoint);

#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    /// The streams that wait for their turn, each at most once.
    queue: VecDeque<Stream>,
}

/// By the receiving group, and by whether the streams have timed out.
#[derive(Debug, Default)]
struct Shares(BTreeMap<(usize, bool), Share>);

impl Shares {
    /// Changes a window, and books the difference.
    fn change<T>(
        &mut self,
        window: &mut SendWindow,
        change: impl FnOnce(&mut SendWindow) -> T,
    ) -> T {
        let before = window.charge();
        let result = change(window);
        if let Some((before, after)) = before.zip(window.charge()).filter(|(old, new)| old != new) {
            self.0.entry(before.0).or_default().bytes -= before.1;
            self.0.entry(after.0).or_default().bytes += after.1;
        }
        result
    }
}

/// The messages to agents that a leader has yet to deliver.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Undelivered {
    pub(crate) count: u64,
    /// For how long this leader has had the oldest.
    pub(crate) age: Duration,
}

#[derive(Debug, Default)]
pub(super) struct SendWindows {
    windows: BTreeMap<Stream, SendWindow>,
    shares: Shares,
    /// The time of the last tick.
    now: Instant,
}

impl SendWindows {
    /// Changes a stream's window, if it has one.
    pub(super) fn change<T>(
        &mut self,
        stream: Stream,
        change: impl FnOnce(&mut SendWindow) -> T,
    ) -> Option<T> {
        let window = self.windows.get_mut(&stream)?;
        Some(self.shares.change(window, change))
    }

    /// Returns a stream's window. A new one is paced if it has a receiving `group`.
    pub(super) fn open(
        &mut self,
        stream: Stream,
        group: impl FnOnce() -> Option<usize>,
    ) -> &mut SendWindow {
        self.windows.entry(stream).or_insert_with(|| {
            let mut window = SendWindow::default();
            window.group = group();
            window
        })
    }

    /// Lets a paced stream wait for its turn.
    pub(super) fn enqueue(&mut self, stream: Stream) {
        if let Some(window) = self.windows.get_mut(&stream)
            && let Some((key, _)) = window.charge()
            && !core::mem::replace(&mut window.is_queued, true)
        {
            self.shares
                .0
                .entry(key)
                .or_default()
                .queue
                .push_back(stream);
        }
    }

    /// Returns a stream whose turn it is, because its share has at most `budget` bytes in flight.
    pub(super) fn next_turn(&mut self, budget: usize) -> Option<Stream> {
        let mut open = self
            .shares
            .0
            .values_mut()
            .filter(|share| share.bytes <= budget);
        let Some(stream) = open.find_map(|share| share.queue.pop_front()) else {
            self.shares.0.retain(|_, share| share.bytes > 0);
            return None;
        };
        self.change(stream, |window| window.is_queued = false);
        Some(stream)
    }

    /// Drops a stream's window if nothing has been sent since it was rewound.
    pub(super) fn close_if_unused(&mut self, stream: Stream) {
        if self
            .windows
            .get(&stream)
            .is_some_and(|window| window.last == Position::default())
        {
            self.windows.remove(&stream);
        }
    }

    /// Makes a stream begin again with its oldest message.
    pub(super) fn restart(&mut self, stream: Stream) {
        self.change(stream, SendWindow::restart);
        if self
            .windows
            .get(&stream)
            .is_some_and(|window| !window.is_queued && window.undelivered().is_none())
        {
            self.windows.remove(&stream);
        }
    }

    /// Forgets the streams of a sending bucket.
    pub(super) fn forget(&mut self, bucket: u16) {
        let streams: Vec<_> = self
            .windows
            .keys()
            .filter(|(of, _)| *of == bucket)
            .copied()
            .collect();
        for stream in streams {
            self.change(stream, SendWindow::restart);
            self.windows.remove(&stream);
        }
    }

    /// Rewinds the streams whose acknowledgements are overdue, and adds them to `touched`.
    pub(super) fn time_out(&mut self, now: Instant, touched: &mut BTreeSet<Stream>) {
        self.now = now;
        for (stream, window) in &mut self.windows {
            if self.shares.change(window, |window| window.time_out(now)) {
                touched.insert(*stream);
            }
        }
    }

    pub(super) fn undelivered(&self) -> Undelivered {
        let streams = self.windows.values().filter_map(SendWindow::undelivered);
        streams.fold(Undelivered::default(), |all, (count, since)| Undelivered {
            count: all.count + count,
            age: all.age.max(self.now.since(since)),
        })
    }

    pub(super) fn check_invariants(&self) {
        let booked = self.shares.0.values().map(|share| share.bytes);
        let in_flight = self.windows.values().filter_map(SendWindow::charge);
        assert_eq!(
            booked.sum::<usize>(),
            in_flight.map(|(_, bytes)| bytes).sum(),
            "the bytes in flight"
        );
    }
}
