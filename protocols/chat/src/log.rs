//! The in-memory log: every message delivered since the server started, in order. It is stored in
//! the format of a `get` reply, so that a reply is a range of the log and needs no copy.
//!
//! Beyond the first 2 MiB, the log uses huge pages if the driver provides them, because page faults
//! on small pages would take a third of a busy server's time.
//!
//! When the log is full, the server drops messages and reports the gap. It does not exit, or one
//! peer could shut down every server. Once a message from a peer is dropped, so are all its later
//! ones, which keeps the stored messages of each peer contiguous.

mod block;

use alloc::vec::Vec;
use block::Block;
use chatroom_machine::{Memory, PAGES_SIZE};
use core::hash::{Hash, Hasher};

/// The size of the first blocks in bytes: large enough that their overhead is negligible, small
/// enough that an almost empty log stays small.
const SMALL: usize = 64 << 10;
/// The size of later blocks in bytes. The small blocks add up to one large block, so allocating a
/// large block at most doubles the log's memory.
const LARGE: usize = PAGES_SIZE;
/// How many bytes of short messages are collected before they go to a block.
const TAIL: usize = 1 << 10;

/// Messages, each followed by a comma, in blocks that are never reallocated once full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    blocks: Vec<Block>,
    /// The number of bytes in the blocks.
    stored: u64,
    /// The number of bytes at which the last block is full.
    capacity: u64,
    /// What follows the blocks. Appending here needs no call into the driver's pages.
    tail: Vec<u8>,
    count: u64,
    /// The driver's allocator for large blocks. Without one, they come from the heap.
    memory: Option<Memory>,
}

/// Hashes only the contents, regardless of how the blocks were allocated.
impl Hash for Log {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.count.hash(state);
        for block in &self.blocks {
            block.bytes().hash(state);
        }
        self.tail.hash(state);
    }
}

impl Log {
    pub(crate) fn use_memory(&mut self, memory: Memory) {
        self.memory = Some(memory);
    }

    /// Returns the size in bytes, with the commas between the messages.
    pub(crate) const fn len(&self) -> u64 {
        self.len_with(&[]).saturating_sub(1)
    }

    /// Returns the number of messages.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the size in bytes that the log would have after appending `payload`.
    pub(crate) const fn len_with(&self, payload: &[u8]) -> u64 {
        self.stored + (self.tail.len() + payload.len()) as u64
    }

    /// Appends a message. `padded` is the message and some more bytes, which are faster to copy.
    #[inline(always)]
    pub(crate) fn append(&mut self, payload: &[u8], padded: Option<&[u8; 128]>) {
        self.count += 1;
        let end = self.tail.len() + payload.len();
        match padded {
            Some(padded) if end < TAIL => self.tail.extend_from_slice(padded),
            None if end < TAIL => self.tail.extend_from_slice(payload),
            Some(_) | None => self.append_to_blocks(payload),
        }
        self.tail.truncate(end);
        self.tail.push(b',');
    }

    /// Leaves the tail empty.
    #[cold]
    fn append_to_blocks(&mut self, payload: &[u8]) {
        let mut tail = core::mem::take(&mut self.tail);
        self.push(&tail);
        self.push(payload);
        tail.clear();
        self.tail = tail;
    }

    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.stored == self.capacity {
                self.add_block();
            }
            let room = (self.capacity - self.stored) as usize;
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            if let Some(block) = self.blocks.last_mut() {
                block.append(now);
            }
            self.stored += now.len() as u64;
            bytes = later;
        }
    }

    fn add_block(&mut self) {
        let (block, size) = if self.blocks.is_empty() {
            // The first block grows on demand, since most idle servers hold little.
            (Block::heap(0), SMALL)
        } else if self.capacity < LARGE as u64 {
            (Block::heap(SMALL), SMALL)
        } else {
            let pages = self.memory.and_then(|memory| memory());
            (
                pages.map_or_else(|| Block::heap(LARGE), Block::from_pages),
                LARGE,
            )
        };
        self.blocks.push(block);
        self.capacity += size as u64;
    }

    /// Appends the bytes in `from..to` to `out`.
    pub(crate) fn read(&self, mut from: u64, to: u64, out: &mut Vec<u8>) {
        while from < to {
            let chunk = self.chunk(from, to);
            out.extend_from_slice(chunk);
            from += chunk.len() as u64;
        }
    }

    /// Returns the bytes `from..to`, up to the end of the block in which they start. The range must
    /// be within the log.
    pub(crate) fn chunk(&self, from: u64, to: u64) -> &[u8] {
        let length = (to - from) as usize;
        if let Some(at) = from.checked_sub(self.stored) {
            return &self.tail[at as usize..][..length];
        }
        let block = self.blocks.get((from / SMALL as u64) as usize);
        match block.map(Block::bytes) {
            Some(block) if from < LARGE as u64 => {
                let rest = &block[from as usize % SMALL..];
                &rest[..length.min(rest.len())]
            }
            _ => self.large_chunk(from, length),
        }
    }

    fn large_chunk(&self, from: u64, length: usize) -> &[u8] {
        let index = LARGE / SMALL - 1 + (from / LARGE as u64) as usize;
        let at = (from % LARGE as u64) as usize;
        match self.blocks.get(index).map(Block::bytes) {
            Some(block) => &block[at..block.len().min(at + length)],
            None => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::block::Storage;
    use super::*;
    use crate::{ChatServer, Config};
    use alloc::boxed::Box;
    use alloc::vec;
    use chatroom_core::LINKS;
    use chatroom_machine::{Incoming, Instant, Machine, Pages};

    fn read(log: &Log, from: u64, to: u64) -> Vec<u8> {
        let mut out = vec![];
        log.read(from, to, &mut out);
        out
    }

    #[test]
    fn texts_are_joined_by_commas_and_ranges_read_back() {
        let mut log = Log::default();
        assert_eq!(log.chunk(0, 0), b"");
        assert_eq!(log.len_with(b"ab"), 2);
        log.append(b"ab", None);
        assert_eq!(log.len_with(b"c,d"), 6);
        log.append(b"c,d", None);
        assert_eq!((log.len(), log.count()), (6, 2));
        assert_eq!(read(&log, 0, 6), b"ab,c,d");
        assert_eq!(read(&log, 2, 4), b",c");
    }

    struct Used(Vec<u8>);

    impl Pages for Used {
        fn bytes(&self) -> &[u8] {
            &self.0
        }

        fn bytes_mut(&mut self) -> &mut [u8] {
            &mut self.0
        }
    }

    const GIVES: Memory = || Some(Box::new(Used(vec![b'?'; PAGES_SIZE])));
    const REFUSES: Memory = || None;

    /// Returns a server that has received `payloads` from a peer, `run` of them in each read.
    fn deliver(memory: Memory, payloads: &[Vec<u8>], run: usize) -> ChatServer {
        let mut config = Config::new(0, 2);
        config.limits.text = 2 * LARGE;
        let mut server = ChatServer::new(config).unwrap().with_memory(memory);
        let now = Instant::ZERO;
        server.handle_start(now);
        let link = server
            .handle_accepted(now, LINKS, Incoming::default())
            .unwrap();
        for batch in payloads.chunks(run) {
            let lines = batch
                .iter()
                .map(|payload| [b"msg 1 ", &payload[..], b"\n"].concat());
            server
                .handle_bytes(now, link, &lines.collect::<Vec<_>>().concat())
                .unwrap();
        }
        assert_eq!(server.counters().deliveries, payloads.len() as u64);
        server
    }

    #[test]
    fn texts_may_span_blocks_of_any_kind_one_by_one_and_in_runs() {
        // With their commas, messages of 1023 bytes end just before the end of a block, and after a
        // longer first message at or past it.
        let cases = [
            (1023, 1023),
            (1024, 1023),
            (1025, 1023),
            (LARGE + 9, 40_001),
            (1, 99),
        ];
        for (first, length) in cases {
            let mut payloads = vec![vec![b'x'; first]];
            payloads
                .extend((0..5 * LARGE / 2 / length).map(|at| vec![b'0' + at as u8 % 64; length]));
            let whole = payloads.join(&b',');
            for (memory, run) in [(GIVES, 1), (GIVES, 100), (REFUSES, 100)] {
                let server = deliver(memory, &payloads, run);
                let log = &server.protocol().log;
                assert_eq!(
                    (log.len(), log.count()),
                    (whole.len() as u64, payloads.len() as u64)
                );
                assert!(read(log, 0, log.len()) == whole);
                assert!(read(&log.clone(), 7, log.len() - 1) == whole[7..whole.len() - 1]);
                let mut clone = log.clone();
                clone.append(b"more", None);
                assert!(read(&clone, 7, clone.len()) == [&whole[7..], b",more"].concat());
                let is_outside =
                    matches!(log.blocks[log.blocks.len() - 1].storage, Storage::Pages(_));
                assert_eq!(is_outside, memory().is_some());
                assert!(log.capacity < log.len() + LARGE as u64);
            }
        }
    }

    #[test]
    fn small_log_stays_small() {
        let mut log = Log::default();
        log.use_memory(|| panic!("a large block"));
        log.append(b"first", None);
        assert!(log.blocks.is_empty() && log.tail.capacity() < 64);
        while log.len_with(&[0; 999]) <= LARGE as u64 {
            log.append(&[0; 999], None);
            assert!(log.capacity < log.len() + SMALL as u64);
        }
    }
}
