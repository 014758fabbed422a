//! Published lines, stored once for all subscribers.

use super::CHUNK_SIZE;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A range of bytes in one chunk of the [`Feed`].
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Span {
    pub(super) chunk: u64,
    pub(super) from: usize,
    pub(super) to: usize,
}

#[derive(Clone, Debug, Default, Hash)]
struct Chunk {
    bytes: Vec<u8>,
    references: usize,
}

/// Reference-counted chunks of output. The memory budget for clients bounds their total size.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Feed {
    /// Lines are in chunks with even numbers and frames in odd ones, so that the output for each
    /// subscriber is contiguous.
    chunks: BTreeMap<u64, Chunk>,
    /// How many chunks of lines and of frames were filled.
    filled: [u64; 2],
    size: usize,
}

impl Feed {
    pub(super) const fn size(&self) -> usize {
        self.size
    }

    /// Appends a line or a frame. The caller must [release](Self::release) the span.
    pub(super) fn append(&mut self, parts: &[&[u8]], is_frame: bool) -> Span {
        let filled = &mut self.filled[usize::from(is_frame)];
        let number = 2 * *filled + u64::from(is_frame);
        let chunk = self.chunks.entry(number).or_default();
        let from = chunk.bytes.len();
        for part in parts {
            chunk.bytes.extend_from_slice(part);
        }
        let to = chunk.bytes.len();
        chunk.references += 1;
        *filled += u64::from(to >= CHUNK_SIZE);
        self.size += to - from;
        Span {
            chunk: number,
            from,
            to,
        }
    }

    pub(super) fn bytes(&self, span: Span) -> &[u8] {
        &self.chunks[&span.chunk].bytes[span.from..span.to]
    }

    pub(super) fn retain(&mut self, span: Span) {
        self.chunk(span).references += 1;
    }

    pub(super) fn release(&mut self, span: Span) {
        let chunk = self.chunk(span);
        chunk.references -= 1;
        if chunk.references == 0 {
            self.size -= chunk.bytes.len();
            self.chunks.remove(&span.chunk);
        }
    }

    fn chunk(&mut self, span: Span) -> &mut Chunk {
        let chunk = self.chunks.get_mut(&span.chunk);
        chunk.expect("a chunk is kept while a span refers to it")
    }
}
