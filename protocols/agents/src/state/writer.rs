//! Serializes a point-in-time snapshot of a group's state in chunks.

use super::stream::StreamWriter;
use crate::agent_type::AnyAgent;
use crate::codec::{LENGTH, fill_length};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// The snapshot without the agents' states. `written` bytes of it have been copied to the
    /// output.
    pub(super) frame: Vec<u8>,
    written: usize,
    /// The states that remain to be serialized, as (offset in `frame`, state). Each is shared with
    /// its bucket until the bucket changes.
    agents: VecDeque<(usize, Arc<dyn AnyAgent>)>,
    /// The state being serialized: its start offset in the output, and its `snapshot_part` cursor.
    open: Option<(usize, Vec<u8>)>,
    bytes: Vec<u8>,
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

    /// Switches to the stream format, which is serialized only as far as it is consumed. Nothing
    /// may have been written yet.
    pub(crate) fn into_stream(self) -> StreamWriter {
        let mut outline = Vec::new();
        let mut copied = 0;
        for (offset, _) in &self.agents {
            outline.extend(&self.frame[copied..*offset]);
            outline.push(0);
            copied = *offset;
        }
        outline.extend(&self.frame[copied..]);
        StreamWriter::new(
            &outline,
            self.agents.into_iter().map(|(_, agent)| agent).collect(),
        )
    }

    /// Returns the snapshot, if all of it is written.
    pub(crate) fn whole(&self) -> Option<&[u8]> {
        (self.agents.is_empty() && self.frame.is_empty()).then_some(&self.bytes)
    }

    /// Writes about `size` more bytes. Returns the snapshot if that was all.
    pub(crate) fn write(&mut self, size: usize) -> Option<&[u8]> {
        let out = self.bytes.len();
        let end = self.bytes.len().saturating_add(size);
        while let Some((offset, agent)) = self.agents.front() {
            if self.bytes.len() >= end && self.bytes.len() > out {
                return None;
            }
            let (begin, bookmark) = self.open.get_or_insert_with(|| {
                self.bytes.extend(&self.frame[self.written..*offset]);
                self.bytes.extend([0; LENGTH]);
                self.written = *offset;
                (self.bytes.len(), Vec::new())
            });
            let size = end.saturating_sub(self.bytes.len()).max(1);
            if agent.snapshot_part(bookmark, size, &mut self.bytes) {
                fill_length(&mut self.bytes, *begin);
                self.open = None;
                self.agents.pop_front();
            }
        }
        let frame = core::mem::take(&mut self.frame);
        self.bytes
            .extend(&frame[core::mem::take(&mut self.written)..]);
        self.whole()
    }

    /// Serializes the rest, and returns the complete snapshot.
    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        self.write(usize::MAX);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Read;
    use crate::harness::Alone;
    use crate::{Agent, Store};
    use std::format;

    #[test]
    fn chunks_are_small_and_add_up_to_the_snapshot() {
        let mut store = Alone::<Store>::default();
        for key in 0..1_000 {
            store.ask(&format!("put key{key} {key:0100}"));
        }
        let mut writer = Writer::after(b"head".to_vec());
        writer.add(&(Arc::new(store.agent.clone()) as _));
        writer.frame.extend(b"tail");
        let mut before = 0;
        while writer.write(1_000).is_none() {
            assert!((1..4_400).contains(&(writer.bytes.len() - before)));
            before = writer.bytes.len();
        }
        let mut expected = Vec::new();
        Agent::snapshot(&store.agent, &mut expected);
        assert!(before + 4_400 > expected.len());
        let mut rest = writer.whole().unwrap().strip_prefix(b"head").unwrap();
        assert_eq!((rest.bytes(), rest), (Some(&*expected), &b"tail"[..]));
    }
}
