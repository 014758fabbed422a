//! The frames of the last minutes, which a newly opened browser tab gets first and can rewind to.
//!
//! A frame is a JSON object with the changes since the previous frame. Every few seconds there is a
//! *key frame* with the complete state, at which a reader can begin. Each reader has its own
//! position in the history. A slow reader skips to the latest key frame, so it does not cost any
//! memory.

use serde_json::Value;
use smol::channel::{Receiver, Sender, bounded};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The limits of the history: ten minutes of frames, and their size in bytes.
const FRAMES: usize = 6_000;
const BYTES: usize = 16 << 20;
/// The interval between frames.
pub(crate) const FRAME: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Frame {
    is_key: bool,
    json: Rc<str>,
}

/// The kept frames. The first one is a key frame.
#[derive(Debug, Default)]
pub(crate) struct History {
    frames: VecDeque<Frame>,
    /// The number of the first kept frame.
    first: u64,
    bytes: usize,
    /// Whether to keep all frames, as for a recording.
    keeps_all: bool,
    readers: Vec<Sender<()>>,
}

impl History {
    /// Keeps all frames from now on.
    pub(crate) fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    pub(crate) fn push(&mut self, is_key: bool, json: String) {
        self.bytes += json.len();
        self.frames.push_back(Frame {
            is_key,
            json: json.into(),
        });
        while !self.keeps_all && (self.frames.len() > FRAMES || self.bytes > BYTES) {
            let next_key = self.frames.iter().skip(1).position(|frame| frame.is_key);
            let Some(others) = next_key else { break };
            for frame in self.frames.drain(..=others) {
                self.bytes -= frame.json.len();
                self.first += 1;
            }
        }
        // One pending notification per reader is enough.
        self.readers.retain(|reader| !reader.is_closed());
        for reader in &self.readers {
            let _ = reader.try_send(());
        }
    }

    /// Returns the number of the first kept frame, and that of the next new one.
    pub(crate) fn range(&self) -> (u64, u64) {
        (self.first, self.first + self.frames.len() as u64)
    }

    pub(crate) fn get(&self, number: u64) -> Option<Rc<str>> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        Some(Rc::clone(&self.frames.get(index)?.json))
    }

    pub(crate) fn latest_key(&self) -> u64 {
        let back = self.frames.iter().rev().position(|frame| frame.is_key);
        let (_, next) = self.range();
        next - back.map_or(0, |back| back as u64 + 1)
    }

    /// Returns a channel that is notified of new frames.
    pub(crate) fn subscribe(&mut self) -> Receiver<()> {
        let (sender, receiver) = bounded(1);
        self.readers.push(sender);
        receiver
    }
}

/// The contents of the last frame. The next frame has only what changed.
#[derive(Debug, Default)]
pub(crate) struct LastFrame {
    /// Its time, in milliseconds since the start.
    pub(crate) at: u64,
    pub(crate) servers: Value,
    pub(crate) links: Value,
    pub(crate) logs: Value,
    pub(crate) delays: Vec<u32>,
    pub(crate) key: Option<Instant>,
    pub(crate) measured: Option<Instant>,
    /// The direction at which the selection of messages begins, so that each direction gets its
    /// turn.
    pub(crate) next_direction: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_frames_are_dropped_up_to_a_key_frame() {
        let mut history = History::default();
        for number in 0..2 * FRAMES as u64 + 7 {
            history.push(number % 50 == 0, number.to_string());
            let (first, next) = history.range();
            assert_eq!(first % 50, 0);
            assert_eq!(history.get(first).as_deref(), Some(&*first.to_string()));
            assert_eq!(next, number + 1);
            assert_eq!(history.latest_key(), number / 50 * 50);
        }
        assert!(history.frames.len() <= FRAMES);
        assert!(history.get(0).is_none());
    }

    #[test]
    fn bytes_are_bounded_too() {
        let mut history = History::default();
        for _ in 0..40 {
            history.push(true, "x".repeat(BYTES / 10));
        }
        assert!(history.bytes <= BYTES && history.frames.len() == 10);
    }
}
