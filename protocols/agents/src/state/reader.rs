//! Restores a group's state in chunks, from a whole snapshot or from a [stream](super::stream).

use super::{Garbage, State};
use crate::codec::Read;
use crate::entities::extension::Extension;
use crate::types::Store;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_store::KeyValue;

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

/// Restores the buckets' states from the parts that follow a stream's outline.
#[derive(Debug)]
pub(crate) struct StreamReader {
    state: State,
    /// The buckets that remain to be restored.
    buckets: VecDeque<u16>,
    step: Step,
}

/// How far the first remaining bucket is restored.
#[derive(Debug)]
enum Step {
    Start,
    /// A key-value store or an extension restores each part as it comes.
    Streaming,
    /// [`restore_part`](crate::Agent::restore_part) needs all of a bucket's snapshot.
    Collecting(Vec<u8>),
    Restoring {
        snapshot: Vec<u8>,
        offset: usize,
    },
}

impl StreamReader {
    fn new(state: State) -> Self {
        Self {
            buckets: state.buckets.keys().copied().collect(),
            state,
            step: Step::Start,
        }
    }

    /// Consumes whole parts of `input`, and restores about `size` bytes. Returns whether it could
    /// go on without more input, or `None` if the snapshot is invalid.
    pub(crate) fn read(&mut self, input: &mut &[u8], mut size: usize) -> Option<bool> {
        while let Some(id) = self.buckets.front() {
            if size == 0 {
                return Some(true);
            }
            let bucket = self.state.buckets.get_mut(id)?;
            let is_restored = if let Step::Restoring { snapshot, offset } = &mut self.step {
                let next = bucket.restore(snapshot, *offset, size)?;
                size = size.saturating_sub(next - core::mem::replace(offset, next));
                next == snapshot.len()
            } else {
                let mut rest = *input;
                let Some((part, is_last)) = rest.bytes().zip(rest.flag()) else {
                    return Some(false);
                };
                *input = rest;
                let is_first = matches!(self.step, Step::Start);
                if is_first {
                    let streams = bucket.agent.extension().is_some()
                        || bucket.agent_as::<Store>().is_some() && KeyValue::is_streamable(part);
                    self.step = if streams {
                        Step::Streaming
                    } else {
                        Step::Collecting(Vec::new())
                    };
                }
                if let Step::Collecting(snapshot) = &mut self.step {
                    snapshot.extend_from_slice(part);
                    if is_last {
                        self.step = Step::Restoring {
                            snapshot: core::mem::take(snapshot),
                            offset: 0,
                        };
                    }
                    continue;
                }
                if bucket.agent.extension().is_some() {
                    Extension::restore_streamed(bucket.agent_mut(), part, is_first, is_last)?;
                } else {
                    let store = bucket.agent_as_mut::<Store>()?.key_value_mut();
                    if store.restore_blocks(part)? != (part.len(), is_last) {
                        return None;
                    }
                }
                size = size.saturating_sub(part.len());
                is_last
            };
            if is_restored {
                self.buckets.pop_front();
                self.step = Step::Start;
            }
        }
        input.is_empty().then_some(false)
    }

    /// Returns the state, or `None` if the stream was incomplete.
    pub(crate) fn finish(mut self) -> Option<State> {
        self.state.find_next_expiry();
        self.buckets.is_empty().then_some(self.state)
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.state.discard(garbage);
    }
}
