//! A point-in-time snapshot of a group's state or of a bucket, whose agents are not serialized yet.

use super::stream::{MAGIC, StreamWriter};
use crate::agent_type::AnyAgent;
use crate::codec::{LENGTH, Write, fill_length};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// The snapshot without the agents' states.
    pub(super) frame: Vec<u8>,
    /// The states that remain to be serialized, as (offset in `frame`, state). Each is shared with
    /// its bucket until the bucket changes.
    agents: VecDeque<(usize, Arc<dyn AnyAgent>)>,
}

impl Writer {
    /// Begins a snapshot with these bytes.
    pub(super) fn after(frame: Vec<u8>) -> Self {
        Self {
            frame,
            ..Self::default()
        }
    }

    /// Appends an agent's state, which is serialized later with a length prefix.
    pub(super) fn add(&mut self, agent: &Arc<dyn AnyAgent>) {
        self.agents.push_back((self.frame.len(), Arc::clone(agent)));
    }

    /// Returns the snapshot as a stream, which is serialized only as far as it is consumed.
    pub(crate) fn into_stream(self) -> StreamWriter {
        let mut head = MAGIC.to_vec();
        head.number((self.frame.len() + self.agents.len()) as u64);
        // The frame has the outboxes, which can be large, so it becomes the outline in place.
        let mut bytes = self.frame;
        let mut end = bytes.len();
        bytes.resize(head.len() + end + self.agents.len(), 0);
        for (index, &(offset, _)) in self.agents.iter().enumerate().rev() {
            let empty_state = head.len() + offset + index;
            bytes.copy_within(offset..end, empty_state + 1);
            bytes[empty_state] = 0;
            end = offset;
        }
        bytes.copy_within(..end, head.len());
        bytes[..head.len()].copy_from_slice(&head);
        let agents = self.agents.into_iter().map(|(_, agent)| agent);
        StreamWriter::new(bytes, agents.collect())
    }

    /// Serializes all of the snapshot at once, with each agent's state in its place.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut copied = 0;
        for (offset, agent) in self.agents {
            bytes.extend(&self.frame[copied..offset]);
            copied = offset;
            bytes.extend([0; LENGTH]);
            let begin = bytes.len();
            let mut cursor = Vec::new();
            while !agent.snapshot_part(&mut cursor, usize::MAX - bytes.len(), &mut bytes) {}
            fill_length(&mut bytes, begin);
        }
        bytes.extend(&self.frame[copied..]);
        bytes
    }
}
