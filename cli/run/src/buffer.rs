//! Buffers for non-blocking sockets, so that one system call carries many messages.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

/// The minimum free space in bytes for one read.
const CHUNK: usize = 64 << 10;

/// Turns the error of a socket that is not ready into `None`.
pub(crate) fn if_ready<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Writes as much of `output` as the socket takes.
pub(crate) fn flush(output: &mut VecDeque<u8>, mut socket: impl Write) -> io::Result<()> {
    while !output.is_empty() {
        match if_ready(socket.write(output.as_slices().0))? {
            Some(count @ 1..) => drop(output.drain(..count)),
            _ => break,
        }
    }
    Ok(())
}

/// Received bytes, which are taken as lines or as frames.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// `bytes[start..end]` is not taken yet, and its first `scanned` bytes have no line feed.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    scanned: usize,
}

impl Input {
    /// Reads once, and returns whether anything has arrived. The end of the stream is an error.
    pub(crate) fn fill(&mut self, mut socket: impl Read) -> io::Result<bool> {
        if self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        self.bytes.resize(self.end + CHUNK, 0);
        let count = if_ready(socket.read(&mut self.bytes[self.end..]))?;
        if count == Some(0) {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the connection was closed",
            ));
        }
        self.end += count.unwrap_or(0);
        Ok(count.is_some())
    }

    /// Takes the next line, if it is complete. An incomplete one may have up to `limit` bytes.
    pub(crate) fn line(&mut self, limit: usize) -> io::Result<Option<&str>> {
        let rest = &self.bytes[self.start..self.end];
        let Some(offset) = memchr::memchr(b'\n', &rest[self.scanned..]) else {
            self.scanned = rest.len();
            if rest.len() > limit {
                return Err(io::Error::other(format!("it has more than {limit} bytes")));
            }
            return Ok(None);
        };
        let length = std::mem::take(&mut self.scanned) + offset;
        self.start += length + 1;
        text(&rest[..length])
    }

    /// Takes the next frame, `LENGTH-MESSAGE`, if it is complete. The length has up to 7 digits.
    pub(crate) fn frame(&mut self) -> io::Result<Option<&str>> {
        let rest = &self.bytes[self.start..self.end];
        let digits = rest.iter().take(7).take_while(|byte| byte.is_ascii_digit());
        let length = digits
            .clone()
            .fold(0, |sum, digit| 10 * sum + usize::from(digit - b'0'));
        let head = digits.count() + 1;
        if rest.get(head - 1).is_some_and(|byte| *byte != b'-') {
            let start = rest[..rest.len().min(100)].escape_ascii();
            return Err(io::Error::other(format!(
                "it sent \"{start}\": expected a frame"
            )));
        }
        let Some(message) = rest.get(head..head + length) else {
            return Ok(None);
        };
        self.start += head + length;
        text(message)
    }
}

fn text(bytes: &[u8]) -> io::Result<Option<&str>> {
    str::from_utf8(bytes).map(Some).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Take = fn(&mut Input) -> io::Result<Option<&str>>;
    const LINE: Take = |input| input.line(12);

    fn messages(bytes: &[u8], chunk: usize, take: Take) -> io::Result<Vec<String>> {
        let mut input = Input::default();
        let mut found = Vec::new();
        for chunk in bytes.chunks(chunk) {
            input.fill(chunk)?;
            while let Some(message) = take(&mut input)? {
                found.push(message.to_owned());
            }
        }
        Ok(found)
    }

    #[test]
    fn messages_may_be_split_anywhere() {
        let expected = ["é", "", "0123456789-"];
        for chunk in 1..25 {
            let lines = messages("é\n\n0123456789-\nx".as_bytes(), chunk, LINE);
            assert_eq!(lines.unwrap(), expected);
            let frames = messages("2-é0-11-0123456789-2-x".as_bytes(), chunk, Input::frame);
            assert_eq!(frames.unwrap(), expected);
        }
    }

    #[test]
    fn long_and_malformed_messages_are_errors() {
        assert!(messages(&[b'a'; 13], 1, LINE).is_err());
        assert!(messages(b"\xff\n", 1, LINE).is_err());
        assert!(messages(b"10000000-", 1, Input::frame).is_err());
        assert!(messages(b"error", 1, Input::frame).is_err());
    }
}
