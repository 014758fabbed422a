//! Counts similar events within time windows, so that the log can suppress repetitions.

use chatroom_machine::{Duration, Instant};
use std::collections::{BTreeMap, VecDeque};

/// Counts the events of each key within a window, which begins with the first event and has a fixed
/// length.
///
/// The number of windows is bounded. Events of further keys share one window until another ends.
#[derive(Debug)]
pub(crate) struct WindowCounter<K> {
    length: Duration,
    max_windows: usize,
    /// The shared window has the key `None`.
    counts: BTreeMap<Option<K>, u64>,
    /// The start of each window, oldest first.
    begins: VecDeque<(Instant, Option<K>)>,
}

/// A window that has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClosedWindow<K> {
    /// The key of the counted events; `None` for the shared window.
    pub(crate) key: Option<K>,
    pub(crate) count: u64,
    /// How long the window lasted.
    pub(crate) length: Duration,
}

impl<K: Ord + Clone> WindowCounter<K> {
    /// Creates a counter for at most `max_windows` windows, besides the shared one.
    pub(crate) fn new(length: Duration, max_windows: usize) -> Self {
        Self {
            length,
            max_windows,
            counts: BTreeMap::new(),
            begins: VecDeque::new(),
        }
    }

    /// Counts one event, and returns its number within its window, starting at 1. Before that,
    /// passes all windows that have ended to `ended`.
    pub(crate) fn count(
        &mut self,
        now: Instant,
        key: K,
        ended: impl FnMut(ClosedWindow<K>),
    ) -> u64 {
        self.end(now, ended);
        let mut key = Some(key);
        if self.counts.len() >= self.max_windows && !self.counts.contains_key(&key) {
            key = None;
        }
        let count = self.counts.entry(key.clone()).or_insert(0);
        *count += 1;
        if *count == 1 {
            self.begins.push_back((now, key));
        }
        *count
    }

    /// Passes each window that has ended by `now` to `ended`, oldest first.
    pub(crate) fn end(&mut self, now: Instant, mut ended: impl FnMut(ClosedWindow<K>)) {
        while let Some((began, _)) = self.begins.front()
            && now.since(*began) >= self.length
        {
            self.end_oldest(self.length, &mut ended);
        }
    }

    /// Ends all windows at `now`, regardless of their age.
    pub(crate) fn end_all(&mut self, now: Instant, mut ended: impl FnMut(ClosedWindow<K>)) {
        while let Some((began, _)) = self.begins.front() {
            self.end_oldest(now.since(*began), &mut ended);
        }
    }

    fn end_oldest(&mut self, length: Duration, ended: &mut impl FnMut(ClosedWindow<K>)) {
        if let Some((_, key)) = self.begins.pop_front()
            && let Some(count) = self.counts.remove(&key)
        {
            ended(ClosedWindow { key, count, length });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_millis(10_000);

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn none<K: std::fmt::Debug>(ended: ClosedWindow<K>) {
        panic!("{ended:?}");
    }

    #[test]
    fn window_begins_with_its_first_event() {
        let mut windows = WindowCounter::new(LENGTH, 8);
        assert_eq!(windows.count(at(5), "a", none), 1);
        assert_eq!(windows.count(at(5), "a", none), 2);
        assert_eq!(windows.count(at(7), "b", none), 1);
        assert_eq!(windows.count(at(10_004), "a", none), 3);
        let mut ended = Vec::new();
        let again = windows.count(at(10_005), "a", |window| ended.push(window));
        let first = ClosedWindow {
            key: Some("a"),
            count: 3,
            length: LENGTH,
        };
        assert_eq!((again, ended), (1, vec![first]));
        // A window also ends without a further event of its key.
        let mut ended = Vec::new();
        windows.end(at(60_000), |window| ended.push((window.key, window.count)));
        assert_eq!(ended, [(Some("b"), 1), (Some("a"), 1)]);
        windows.end(at(90_000), none);
    }

    #[test]
    fn end_all_reports_the_actual_lengths() {
        let mut windows = WindowCounter::new(LENGTH, 8);
        windows.count(at(0), "a", none);
        windows.count(at(4_000), "b", none);
        let mut ended = Vec::new();
        windows.end_all(at(6_000), |window| ended.push((window.key, window.length)));
        let six = Duration::from_millis(6_000);
        let two = Duration::from_millis(2_000);
        assert_eq!(ended, [(Some("a"), six), (Some("b"), two)]);
        windows.end_all(at(6_000), none);
    }

    #[test]
    fn keys_beyond_the_limit_share_one_window() {
        let mut windows = WindowCounter::new(LENGTH, 3);
        for key in 0..3 {
            assert_eq!(windows.count(at(1), key, none), 1);
        }
        for key in 3..1000 {
            assert_eq!(windows.count(at(2), key, none), key - 2);
        }
        assert_eq!(windows.count(at(3), 2, none), 2);
        assert_eq!((windows.counts.len(), windows.begins.len()), (4, 4));
        let mut ended = Vec::new();
        windows.end(at(20_000), |window| ended.push((window.key, window.count)));
        let all = [(Some(0), 1), (Some(1), 1), (Some(2), 2), (None, 997)];
        assert_eq!(ended, all);
        assert!(windows.counts.is_empty() && windows.begins.is_empty());
        // A new key gets its own window again.
        windows.count(at(20_000), 999, none);
        assert!(windows.counts.contains_key(&Some(999)));
    }
}
