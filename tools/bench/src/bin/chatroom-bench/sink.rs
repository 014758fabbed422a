//! Keeps received bytes as cheaply as the system allows, so that baselines store what a server
//! stores.

use crate::Res;
use chatroom_driver::huge_pages;
use chatroom_machine::{PAGES_SIZE, Pages};
use std::io::Read;
use std::net::TcpStream;

/// The size of each read, and the approximate size of each write, in bytes.
pub(crate) const BATCH: usize = 64 * 1024;

/// Bytes in huge pages, or on the heap if there are none.
#[derive(Default)]
pub(crate) struct Sink {
    pages: Vec<Box<dyn Pages>>,
    /// The unused bytes of the last pages.
    room: usize,
    heap: Vec<u8>,
}

impl Sink {
    pub(crate) fn keep(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.room == 0 {
                let Some(pages) = huge_pages() else {
                    return self.heap.extend_from_slice(bytes);
                };
                self.pages.push(pages);
                self.room = PAGES_SIZE;
            }
            let (now, later) = bytes.split_at(self.room.min(bytes.len()));
            if let Some(last) = self.pages.last_mut() {
                last.bytes_mut()[PAGES_SIZE - self.room..][..now.len()].copy_from_slice(now);
            }
            self.room -= now.len();
            bytes = later;
        }
    }

    /// Keeps what arrives until there were `count` lines.
    pub(crate) fn receive(mut socket: TcpStream, count: usize) -> Res<Self> {
        socket.set_read_timeout(Some(crate::grid::TIMEOUT))?;
        let mut sink = Self::default();
        let mut buffer = vec![0; BATCH];
        let mut found = 0;
        while found < count {
            let length = socket.read(&mut buffer)?;
            if length == 0 {
                return Err(format!("a stream ended after {found} of {count} texts").into());
            }
            found += memchr::memchr_iter(b'\n', &buffer[..length]).count();
            sink.keep(&buffer[..length]);
        }
        Ok(sink)
    }
}

/// Writes to somewhat more than `bytes` of memory and frees them, for a burst that follows at once.
/// A virtual machine returns memory that stays free to its host, and then pays many times as much
/// for the first touch: a figure would depend on what ran before.
pub(crate) fn warm_memory(bytes: usize) {
    let mut sink = Sink::default();
    let batch = vec![1; BATCH];
    for _ in 0..(bytes + bytes / 4) / BATCH {
        sink.keep(&batch);
    }
    std::hint::black_box(sink);
}
