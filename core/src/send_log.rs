//! The log of a server's broadcasts, which are encoded once and shared by all links. Each link
//! reads the log at its own offset. A block is freed once every link has passed it and it is not
//! retained for resending.

use crate::batch::{Prefix, WINDOW};
use crate::config::ACK_EVERY;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

/// The size of a block in bytes.
pub(crate) const BLOCK: usize = 64 << 10;

/// The maximum number of blocks that are kept for reuse: more than an `ack` frees at once.
const SPARES: usize = 2 * ACK_EVERY as usize / BLOCK;

/// A byte log whose beginning is freed. Offsets count from the first byte of the incarnation (one
/// run of a server).
#[derive(Clone, Debug, Default)]
pub(crate) struct SendLog {
    /// The full blocks.
    blocks: VecDeque<Vec<u8>>,
    /// The block after them. The first grows as needed, because most idle servers send little.
    last: Vec<u8>,
    /// How many of its bytes are used.
    filled: usize,
    /// Blocks kept for reuse. If freed, they would go back to the kernel, and cause page
    /// faults again a moment later.
    spares: Vec<Vec<u8>>,
    /// The offset of the first block's first byte.
    base: u64,
    start: u64,
    end: u64,
}

impl Hash for SendLog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            &self.blocks,
            &self.last[..self.filled],
            self.base,
            self.start,
            self.end,
        )
            .hash(state);
    }
}

impl SendLog {
    /// Returns the offset after the last byte.
    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    /// Returns the offset of the first retained byte.
    pub(crate) const fn start(&self) -> u64 {
        self.start
    }

    /// Returns the number of retained bytes. Less than one [`BLOCK`] more is in memory, beside the
    /// [`SPARES`].
    pub(crate) const fn retained(&self) -> u64 {
        self.end - self.start
    }

    /// Appends a line: the prefix, the body and a newline.
    pub(crate) fn append_line(&mut self, prefix: &[u8], body: &[u8]) {
        for chunk in [prefix, body, b"\n"] {
            self.append(chunk);
        }
    }

    /// Appends a line whose body is the first `length` bytes of `padded`, and returns true, if that
    /// needs no new block.
    #[inline(always)]
    pub(crate) fn append_short(
        &mut self,
        prefix: &Prefix,
        padded: &[u8; WINDOW],
        length: usize,
    ) -> bool {
        let Some(room) = self.last[self.filled..].first_chunk_mut() else {
            return false;
        };
        let written = prefix.write_line(padded, length, room);
        self.filled += written;
        self.end += written as u64;
        true
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        while !bytes.is_empty() {
            let filled = BLOCK.min(self.filled + bytes.len());
            if self.last.len() < filled {
                self.last.resize(filled.next_power_of_two(), 0);
            }
            let (now, later) = bytes.split_at(filled - self.filled);
            self.last[self.filled..filled].copy_from_slice(now);
            self.filled = filled % BLOCK;
            if filled == BLOCK {
                let empty = self.spares.pop().unwrap_or_else(|| vec![0; BLOCK]);
                self.blocks.push_back(mem::replace(&mut self.last, empty));
            }
            bytes = later;
        }
    }

    /// Skips `count` bytes that no link will read, and frees everything before them.
    pub(crate) fn skip(&mut self, count: usize) {
        self.end += count as u64;
        self.trim(self.end);
    }

    /// Returns the first contiguous chunk from `offset`; empty at the end of the log and beyond.
    pub(crate) fn chunk(&self, offset: u64) -> &[u8] {
        let from = (offset - self.base) as usize;
        let index = (from / BLOCK).min(self.blocks.len());
        let block = self
            .blocks
            .get(index)
            .map_or(&self.last[..self.filled], Vec::as_slice);
        block.get(from - index * BLOCK..).unwrap_or(&[])
    }

    /// Returns whether a block ends between two offsets, or at the later one.
    pub(crate) const fn block_ends(&self, from: u64, to: u64) -> bool {
        (from - self.base) / (BLOCK as u64) < (to - self.base) / (BLOCK as u64)
    }

    /// Frees everything before `offset`, the lowest offset that is still needed.
    pub(crate) fn trim(&mut self, offset: u64) {
        self.start = self.start.max(offset);
        if offset == self.end {
            while !self.blocks.is_empty() {
                self.recycle_first();
            }
            self.filled = 0;
            self.base = self.end;
        }
        while self.base + BLOCK as u64 <= offset {
            self.recycle_first();
            self.base += BLOCK as u64;
        }
    }

    fn recycle_first(&mut self) {
        if let Some(block) = self.blocks.pop_front()
            && self.spares.len() < SPARES
        {
            self.spares.push(block);
        }
    }

    /// Frees the blocks that are kept for reuse.
    pub(crate) fn free_spares(&mut self) {
        self.spares.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(log: &SendLog, mut offset: u64) -> Vec<u8> {
        let mut out = vec![];
        while offset < log.end() {
            let chunk = log.chunk(offset);
            assert!(!chunk.is_empty());
            out.extend_from_slice(chunk);
            offset += chunk.len() as u64;
        }
        out
    }

    #[test]
    fn trimming_keeps_the_bytes_after_its_offset() {
        let mut log = SendLog::default();
        let mut whole = vec![];
        for i in 0..5000u32 {
            let bytes = vec![i as u8; 40 + (i % 7) as usize];
            whole.extend_from_slice(&bytes);
            log.append(&bytes);
        }
        assert_eq!(read(&log, 0), whole);
        let offset = BLOCK as u64 + 11;
        log.trim(offset);
        assert_eq!((log.start(), log.retained()), (offset, log.end() - offset));
        assert_eq!(read(&log, offset), whole[offset as usize..]);
        log.trim(log.end());
        assert_eq!(log.retained(), 0);
        assert_eq!(log.chunk(log.end()), b"");
        let from = log.end();
        log.append(b"more");
        assert_eq!(read(&log, from), b"more");
    }

    #[test]
    fn some_freed_blocks_are_reused() {
        let mut log = SendLog::default();
        log.append(&vec![1; 2 * SPARES * BLOCK]);
        log.trim(log.end());
        assert_eq!(log.spares.len(), SPARES);
        let from = log.end();
        log.append(&vec![2; 3 * BLOCK]);
        assert_eq!(log.spares.len(), SPARES - 3);
        assert!(read(&log, from) == vec![2; 3 * BLOCK]);
        log.free_spares();
        assert!(log.spares.is_empty());
    }

    #[test]
    fn reading_continues_across_a_block_boundary() {
        let mut log = SendLog::default();
        log.append(&vec![1; BLOCK]);
        assert_eq!(log.chunk(BLOCK as u64), b"");
        log.append(b"x");
        assert_eq!(log.chunk(BLOCK as u64), b"x");
        log.trim(BLOCK as u64);
        assert_eq!((log.retained(), log.blocks.len()), (1, 0));
        assert_eq!(log.chunk(BLOCK as u64), b"x");
    }
}
