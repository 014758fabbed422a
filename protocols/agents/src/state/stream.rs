//! *Streams*: snapshots that are written and restored without ever being in memory as a whole. A
//! snapshot has one instance of the agent's state for each key *bucket* of the replica.
//!
//! Before [`Format::V2`](crate::format::Format), each bucket's state follows its length, which is
//! known only once all of it is serialized. A stream instead has [`MAGIC`], then the *outline*: a
//! length-prefixed snapshot in which all buckets' states are empty. Those states follow in order,
//! as length-prefixed parts. A byte after each part says whether it is the bucket's last.

use super::{Garbage, State};
use crate::agent_type::AnyAgent;
use crate::codec::{LENGTH, Read, Write, fill_length};
use crate::types::Store;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_store::KeyValue;

/// An overlong varint. Other snapshots begin with a varint in its shortest form.
pub(crate) const MAGIC: &[u8] = &[0x80, 0];
/// The maximum size in bytes of the part that an agent is asked for, since a reader must buffer a
/// whole part.
const MAX_PART: usize = 64 << 10;

/// Serializes a point-in-time snapshot as a stream.
#[derive(Debug)]
pub(crate) struct StreamWriter {
    /// The states that remain to be serialized, each shared with its bucket until the bucket
    /// changes.
    agents: VecDeque<Arc<dyn AnyAgent>>,
    /// The first state's `snapshot_part` cursor.
    cursor: Vec<u8>,
    /// Serialized bytes, of which the first `taken` were handed out.
    buffer: Vec<u8>,
    taken: usize,
    /// The serialized states that are too large to free at once.
    pub(crate) garbage: Garbage,
}

impl StreamWriter {
    pub(super) fn new(outline: &[u8], agents: VecDeque<Arc<dyn AnyAgent>>) -> Self {
        let mut buffer = MAGIC.to_vec();
        buffer.bytes(outline);
        Self {
            agents,
            cursor: Vec::new(),
            buffer,
            taken: 0,
            garbage: Garbage::default(),
        }
    }

    /// Returns the next `size` bytes, or fewer at the end.
    pub(crate) fn next_part(&mut self, size: usize) -> Vec<u8> {
        while self.buffer.len() - self.taken < size
            && let Some(agent) = self.agents.front()
        {
            self.buffer.drain(..core::mem::take(&mut self.taken));
            self.buffer.extend([0; LENGTH]);
            let begin = self.buffer.len();
            let is_last =
                agent.snapshot_part(&mut self.cursor, size.min(MAX_PART), &mut self.buffer);
            fill_length(&mut self.buffer, begin);
            self.buffer.push(is_last.into());
            if is_last {
                self.cursor.clear();
                self.garbage.extend(self.agents.pop_front());
            }
        }
        let rest = &self.buffer[self.taken..];
        let part = rest[..size.min(rest.len())].to_vec();
        self.taken += part.len();
        part
    }

    pub(crate) fn is_done(&self) -> bool {
        self.agents.is_empty() && self.taken == self.buffer.len()
    }

    pub(crate) fn discard(mut self, garbage: &mut Garbage) {
        garbage.append(&mut self.garbage);
        garbage.extend(self.agents);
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
    /// A key-value store restores each part as it comes.
    Streaming,
    /// [`restore_part`](crate::Agent::restore_part) needs all of a bucket's snapshot.
    Collecting(Vec<u8>),
    Restoring {
        snapshot: Vec<u8>,
        offset: usize,
    },
}

impl StreamReader {
    pub(super) fn new(state: State) -> Self {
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
                let store = bucket.agent_as_mut::<Store>();
                if let Step::Start = self.step {
                    self.step = if store.is_some() && KeyValue::is_streamable(part) {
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
                if store?.key_value_mut().restore_blocks(part)? != (part.len(), is_last) {
                    return None;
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
        garbage.add_state(self.state);
    }
}
