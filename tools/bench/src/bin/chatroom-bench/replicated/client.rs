//! The interface of a store's client, and the client of our store.

use super::BYTES;
use crate::Res;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A client that submits records to a store.
pub(crate) trait Client: Send {
    /// Submits `count` more records.
    fn submit(&mut self, count: usize) -> Res<()>;

    /// Waits until submitted records are acknowledged as committed. Returns how many were, or 0 if
    /// none is within `time_limit`.
    fn wait_for_decisions(&mut self, time_limit: Duration) -> Res<usize>;
}

/// Reads lines, and returns only whole ones, even after a timeout.
struct Lines {
    socket: TcpStream,
    time_limit: Duration,
    /// Received bytes. The lines from `next` to `end` have not been returned yet.
    buffer: Vec<u8>,
    next: usize,
    end: usize,
}

impl Lines {
    fn connect(port: u16) -> Res<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        Ok(Self {
            socket,
            time_limit: Duration::ZERO,
            buffer: vec![0; 1 << 16],
            next: 0,
            end: 0,
        })
    }

    /// Returns the next line with its newline, or `None` if it does not arrive within `time_limit`.
    fn next(&mut self, time_limit: Duration) -> Res<Option<&[u8]>> {
        while !self.has_more() {
            self.buffer.copy_within(self.next..self.end, 0);
            (self.next, self.end) = (0, self.end - self.next);
            if self.time_limit != time_limit {
                self.socket.set_read_timeout(Some(time_limit))?;
                self.time_limit = time_limit;
            }
            match self.socket.read(&mut self.buffer[self.end..]) {
                Ok(0) => {
                    return Err(
                        "the server closed the connection or sent a line that is too long".into(),
                    );
                }
                Ok(count) => self.end += count,
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return Ok(None);
                }
                Err(e) => return Err(e.into()),
            }
        }
        let line = &self.buffer[self.next..self.end];
        let length = memchr::memchr(b'\n', line).map_or(line.len(), |end| end + 1);
        self.next += length;
        Ok(Some(&line[..length]))
    }

    fn has_more(&self) -> bool {
        memchr::memchr(b'\n', &self.buffer[self.next..self.end]).is_some()
    }
}

/// A client of `--protocol kv`.
pub(super) struct Ours {
    lines: Lines,
    put: String,
}

impl Ours {
    pub(super) fn connect(port: u16) -> Res<Self> {
        let put = format!("put key{port} {}\n", "v".repeat(BYTES));
        let lines = Lines::connect(port)?;
        Ok(Self { lines, put })
    }
}

impl Client for Ours {
    fn submit(&mut self, count: usize) -> Res<()> {
        let puts = self.put.repeat(count);
        Ok(self.lines.socket.write_all(puts.as_bytes())?)
    }

    fn wait_for_decisions(&mut self, time_limit: Duration) -> Res<usize> {
        let mut count = 0;
        loop {
            match self.lines.next(time_limit)? {
                Some(b"ok\n") => count += 1,
                Some(other) => {
                    let other = other.escape_ascii();
                    return Err(format!("a put was answered with \"{other}\"").into());
                }
                None => return Ok(count),
            }
            if !self.lines.has_more() {
                return Ok(count);
            }
        }
    }
}
