//! Restores a replica's state from the chunks of a snapshot, which a peer or the server's
//! write-ahead log supplies.
//!
//! A streamed snapshot can be restored while it arrives; any other must be read as a whole. A
//! stream starts with `MAGIC` and an outline (see `state/stream.rs`).

use super::ReplicaEnv;
use crate::codec::Read;
use crate::state::{Garbage, MAGIC, Reader, State, StreamReader};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::Memberships;

/// The start of a snapshot, which can be read without the agent's code.
#[derive(Debug)]
pub(super) struct Header {
    /// The first slot that the snapshot does not cover, and the voters at that slot.
    pub(super) next: u64,
    pub(super) memberships: Memberships,
    /// The name of the agent's type, or `None` if the replica group is not bootstrapped yet.
    pub(super) kind: Option<Arc<str>>,
}

#[derive(Debug, Default)]
pub(super) struct Restoring {
    /// The bytes that are not restored yet; all bytes, if the snapshot is not a stream.
    input: Vec<u8>,
    /// Whether the last chunk was pushed.
    pub(super) is_complete: bool,
    pub(super) header: Option<Header>,
    body: Option<Body>,
}

#[derive(Debug)]
enum Body {
    Whole(Reader),
    Stream(StreamReader),
}

/// Returns the first slot that a snapshot does not cover, given its first chunk.
pub(crate) fn slot_of_snapshot(mut chunk: &[u8]) -> Option<u64> {
    if let Some(stream) = chunk.strip_prefix(MAGIC) {
        chunk = stream;
        // The length of the outline.
        chunk.number()?;
    }
    chunk.number()
}

impl Restoring {
    pub(super) fn push(&mut self, chunk: &[u8], is_last: bool) {
        self.input.extend_from_slice(chunk);
        self.is_complete = is_last;
    }

    /// Reads the header and creates the buckets, once enough has arrived. Returns `None` if the
    /// snapshot is invalid.
    pub(super) fn begin(&mut self, env: ReplicaEnv<'_>) -> Option<()> {
        if self.body.is_some() {
            return Some(());
        }
        let mut stream = self.input.strip_prefix(MAGIC);
        let outline = match &mut stream {
            Some(stream) => stream.bytes(),
            None => self.is_complete.then_some(&*self.input),
        };
        let Some(mut outline) = outline else {
            return if self.is_complete { None } else { Some(()) };
        };
        let next = outline.number()?;
        let memberships =
            Memberships::read(&mut outline.text()?.as_bytes(), &env.initial_voters())?;
        let state = State::read_header(&mut &*outline)?;
        let kind = state.has_begun().then(|| Arc::clone(&state.settings.kind));
        self.header = Some(Header {
            next,
            memberships,
            kind,
        });
        let reader = State::reader(env.scope, outline)?;
        self.body = Some(match stream {
            Some(parts) => {
                self.input = parts.to_vec();
                Body::Stream(reader.into_stream())
            }
            None => Body::Whole(reader),
        });
        Some(())
    }

    /// Restores about `size` bytes. Returns whether it could go on without another chunk, or `None`
    /// if the snapshot is invalid.
    pub(super) fn advance(&mut self, env: ReplicaEnv<'_>, size: usize) -> Option<bool> {
        self.begin(env)?;
        match &mut self.body {
            None => Some(false),
            Some(Body::Whole(reader)) => reader.read(&self.input, size).map(|is_done| !is_done),
            Some(Body::Stream(reader)) => {
                let mut rest = &*self.input;
                let has_more = reader.read(&mut rest, size)?;
                self.input.drain(..self.input.len() - rest.len());
                Some(has_more)
            }
        }
    }

    /// Returns what was restored, or `None` if the snapshot has ended too early.
    pub(super) fn finish(self) -> Option<(Header, State)> {
        let state = match self.body? {
            Body::Whole(reader) => reader.finish(&self.input),
            Body::Stream(reader) => reader.finish(),
        };
        self.header.zip(state)
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        if let Some(Body::Stream(reader)) = self.body {
            reader.discard(garbage);
        }
    }
}
