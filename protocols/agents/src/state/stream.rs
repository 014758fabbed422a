//! *Streams*: snapshots that are written and restored without ever being in memory as a whole. A
//! snapshot has one instance of the agent's state for each bucket of the replica.
//!
//! In a moving bucket and in the oldest checkpoints, each bucket's state follows its length, which
//! is known only once all of it is serialized. A stream instead has [`MAGIC`], then the *outline*: a
//! length-prefixed snapshot in which all buckets' states are empty. Those states follow in order,
//! as length-prefixed parts. A byte after each part says whether it is the bucket's last.

use super::garbage::Garbage;
use crate::agent_type::AnyAgent;
use crate::codec::{LENGTH, fill_length};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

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
    /// Takes a `buffer` with all that precedes the states.
    pub(super) fn new(buffer: Vec<u8>, agents: VecDeque<Arc<dyn AnyAgent>>) -> Self {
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
