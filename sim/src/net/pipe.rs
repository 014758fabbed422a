//! One direction of a link: the bytes between the writer and the machine that reads them.

use crate::random::Choice;
use std::collections::VecDeque;

/// A part of the stream that travels separately.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    at: u64,
    len: usize,
}

/// An ordered stream of bytes in flight, with the arrival time of each chunk.
#[derive(Debug)]
pub(crate) struct Pipe {
    /// `bytes[head..]` was sent and not yet read. Reading advances `head`, which is cheap and keeps
    /// the unread bytes in one slice.
    bytes: Vec<u8>,
    head: usize,
    chunks: VecDeque<Chunk>,
    /// When the FIN arrives, if one was sent. No chunk arrives after it.
    fin: Option<u64>,
    /// Whether the reader was told of the end of the stream, which happens once.
    ended: bool,
    /// The arrival time of the last chunk: no chunk overtakes another.
    last_at: u64,
    /// How many bytes fit between writer and reader.
    pub(crate) capacity: usize,
    /// The source of this direction's random choices.
    pub(crate) choice: Choice,
    pub(crate) drawn: u64,
    /// The total number of bytes sent.
    pub(crate) sent: u64,
    /// The total number of bytes read.
    pub(crate) read: u64,
    /// Whether an event for the next arrival is queued.
    pub(crate) armed: bool,
    /// Whether the writer waits for room. An event that reports room may already be in flight.
    pub(crate) writer_waits: bool,
    /// Bytes that are sent get lost. They still fill the buffer, as nothing is acknowledged.
    pub(crate) severed: bool,
}

impl Pipe {
    pub(crate) fn new() -> Self {
        Self {
            bytes: Vec::new(),
            head: 0,
            chunks: VecDeque::new(),
            fin: None,
            ended: false,
            last_at: 0,
            capacity: 0,
            choice: Choice::seed(0),
            drawn: 0,
            sent: 0,
            read: 0,
            armed: false,
            writer_waits: false,
            severed: false,
        }
    }

    /// Resets the pipe for a new link, keeping its allocation.
    pub(crate) fn reset(&mut self, capacity: usize, choice: Choice) {
        self.bytes.clear();
        self.head = 0;
        self.chunks.clear();
        self.fin = None;
        self.ended = false;
        self.last_at = 0;
        self.capacity = capacity;
        self.choice = choice;
        self.drawn = 0;
        self.sent = 0;
        self.read = 0;
        self.armed = false;
        self.writer_waits = false;
        self.severed = false;
    }

    pub(crate) fn draw(&mut self) -> Choice {
        let index = self.drawn;
        self.drawn += 1;
        self.choice.at(index)
    }

    pub(crate) fn room(&self) -> usize {
        self.capacity.saturating_sub(self.bytes.len() - self.head)
    }

    /// Returns whether a writer that waits for room is notified. As on Linux, a third of the buffer
    /// must be free.
    pub(crate) fn is_writable(&self) -> bool {
        self.room() >= self.capacity.div_ceil(3)
    }

    /// Appends bytes to the stream. `schedule` then sets their arrival time.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        if self.head == self.bytes.len() {
            self.bytes.clear();
            self.head = 0;
        } else if self.head > self.bytes.len() / 2 && self.head >= 4096 {
            self.bytes.drain(..self.head);
            self.head = 0;
        }
        self.bytes.extend_from_slice(bytes);
        self.sent += bytes.len() as u64;
    }

    /// Schedules the next `len` appended bytes to arrive at `at`, or with the bytes before them if
    /// those arrive later.
    pub(crate) fn schedule(&mut self, at: u64, len: usize) {
        self.last_at = self.last_at.max(at);
        let at = self.last_at;
        self.chunks.push_back(Chunk { at, len });
    }

    /// Ends the stream after the bytes sent so far. Further calls do nothing.
    pub(crate) fn finish(&mut self, at: u64) {
        self.last_at = self.last_at.max(at);
        if !self.ended {
            self.fin.get_or_insert(self.last_at);
        }
    }

    /// Flips one bit of the `len` bytes that start `back` bytes before the end.
    pub(crate) fn damage(&mut self, back: usize, len: usize, choice: Choice) {
        let start = self.bytes.len() - back;
        let bit = choice.below(len as u64 * 8);
        let byte = usize::try_from(bit / 8).unwrap_or(0);
        if let Some(byte) = self.bytes.get_mut(start + byte) {
            *byte ^= 1 << (bit % 8);
        }
    }

    /// Returns when the next chunk, or the end of the stream, arrives.
    pub(crate) fn next_at(&self) -> Option<u64> {
        match self.chunks.front() {
            Some(chunk) => Some(chunk.at),
            None => self.fin,
        }
    }

    /// Returns when the last of the bytes sent so far arrives.
    pub(crate) const fn last_at(&self) -> u64 {
        self.last_at
    }

    /// Returns how many unread bytes have arrived by `now`, at most `limit`.
    pub(crate) fn arrived(&self, now: u64, limit: usize) -> usize {
        let mut total = 0;
        for chunk in &self.chunks {
            if chunk.at > now || total >= limit {
                break;
            }
            total += chunk.len;
        }
        total.min(limit)
    }

    /// Returns whether all bytes were read and the end of the stream has arrived.
    pub(crate) fn at_end(&self, now: u64) -> bool {
        self.chunks.is_empty() && self.fin.is_some_and(|at| at <= now)
    }

    /// Returns whether the end of the stream has arrived, even if bytes before it are unread.
    pub(crate) fn end_arrived(&self, now: u64) -> bool {
        self.fin.is_some_and(|at| at <= now)
    }

    /// Returns the first `count` unread bytes.
    pub(crate) fn front(&self, count: usize) -> &[u8] {
        &self.bytes[self.head..self.head + count]
    }

    /// Removes the first `count` unread bytes.
    pub(crate) fn consume(&mut self, count: usize) {
        self.head += count;
        self.read += count as u64;
        let mut left = count;
        while let Some(chunk) = self.chunks.front_mut() {
            let taken = chunk.len.min(left);
            chunk.len -= taken;
            left -= taken;
            if chunk.len > 0 {
                return;
            }
            self.chunks.pop_front();
        }
    }

    /// Marks the end of the stream as read.
    pub(crate) fn take_end(&mut self) {
        self.fin = None;
        self.ended = true;
    }

    /// Drops the bytes that have not arrived by `now`, from a random position to the end.
    pub(crate) fn truncate(&mut self, now: u64, choice: Choice) {
        self.fin = None;
        let there = self.arrived(now, usize::MAX);
        let total: usize = self.chunks.iter().map(|chunk| chunk.len).sum();
        let kept = choice.between(there as u64, total as u64);
        let mut left = usize::try_from(kept).unwrap_or(there);
        self.bytes.truncate(self.head + left);
        self.chunks.retain_mut(|chunk| {
            chunk.len = chunk.len.min(left);
            left -= chunk.len;
            chunk.len > 0
        });
        self.last_at = self.chunks.back().map_or(now, |chunk| chunk.at.max(now));
    }

    /// Delays everything in flight until `at` at the earliest.
    pub(crate) fn hold(&mut self, at: u64) {
        self.last_at = self.last_at.max(at);
        match self.chunks.front_mut() {
            Some(chunk) => chunk.at = chunk.at.max(at),
            None => self.fin = self.fin.map(|fin| fin.max(at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_bytes_are_dropped_once_they_are_the_larger_part() {
        for (sent, read, kept) in [
            (8192, 4096, true),
            (8191, 4096, false),
            (6000, 4095, true),
            (6000, 4096, false),
            (10, 10, false),
        ] {
            let mut pipe = Pipe::new();
            pipe.append(&vec![1; sent]);
            pipe.schedule(0, sent);
            pipe.consume(read);
            pipe.append(&[2]);
            let head = if kept { read } else { 0 };
            assert_eq!(pipe.head, head, "{sent} {read}");
            let left = pipe.front(sent - read + 1);
            assert_eq!(left[..sent - read], vec![1; sent - read]);
            assert_eq!(left.last(), Some(&2));
        }
    }
}
