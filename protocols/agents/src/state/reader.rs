//! Restores a group's state from a snapshot in chunks.

use super::{State, StreamReader};
use alloc::collections::VecDeque;

#[derive(Debug)]
pub(crate) struct Reader {
    state: State,
    /// The key buckets that remain to be restored, as (bucket, length of its data, bytes that
    /// follow it in the snapshot).
    agents: VecDeque<(u16, usize, usize)>,
    /// How many bytes of the first remaining bucket are restored.
    at: usize,
}

impl Reader {
    pub(super) const fn new(state: State, agents: VecDeque<(u16, usize, usize)>) -> Self {
        Self {
            state,
            agents,
            at: 0,
        }
    }

    /// Treats what was read as the *outline* of a streamed snapshot: everything except the agent's
    /// state in each bucket. Returns the reader for those states, which follow the outline.
    pub(crate) fn into_stream(self) -> StreamReader {
        StreamReader::new(self.state)
    }

    /// Reads about `size` more bytes of the snapshot. Returns whether that was all, or `None` if it
    /// is invalid.
    pub(crate) fn read(&mut self, snapshot: &[u8], mut size: usize) -> Option<bool> {
        while let Some((id, length, behind)) = self.agents.front().copied().filter(|_| size > 0) {
            let end = snapshot.len() - behind;
            let bucket = self.state.buckets.get_mut(&id)?;
            let next = bucket.restore(&snapshot[end - length..end], self.at, size)?;
            size = size.saturating_sub(next - core::mem::replace(&mut self.at, next));
            if next == length {
                self.at = 0;
                self.agents.pop_front();
            }
        }
        Some(self.agents.is_empty())
    }

    /// Reads the rest of the snapshot, and returns the state, or `None` if the snapshot is invalid.
    pub(crate) fn finish(mut self, snapshot: &[u8]) -> Option<State> {
        while !self.read(snapshot, usize::MAX)? {}
        self.state.find_next_expiry();
        Some(self.state)
    }
}
