//! Finds the messages in the byte stream between two servers, and puts them into words.
//!
//! The core sends a message as the line `WORD SENDER BODY`. If the body contains a newline, the line
//! ends after the sender, and a frame `LENGTH-BODY` with a final newline follows.

use crate::engine::panics;
use crate::trace::{one_line, shown};
use memchr::memchr;
use std::fmt::Write;

/// How many bytes a hex dump shows, and how many characters a description.
const DUMPED: usize = 24;
const DESCRIBED: usize = 1_000;

/// See [`World::describe`](crate::engine::World::describe).
pub(crate) type Describe<'a> = &'a dyn Fn(&[u8]) -> Option<String>;

/// A message of a protocol, or one of the core's own lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// `WORD SENDER ` with its last space, or nothing if the line does not begin like that.
    prefix: &'a [u8],
    body: &'a [u8],
}

impl<'a> Message<'a> {
    /// Returns the first message of a stream and its length on the wire, unless it is unfinished.
    pub(crate) fn parse(stream: &'a [u8]) -> Option<(Self, usize)> {
        let end = memchr(b'\n', stream)?;
        let line = &stream[..end];
        let rest = &stream[end + 1..];
        let (prefix, body) = line.split_at(prefix_length(line).unwrap_or(0));
        let message = Self { prefix, body };
        if prefix.is_empty() || !body.is_empty() {
            return Some((message, end + 1));
        }
        let digits = rest.iter().position(|byte| !byte.is_ascii_digit())?;
        let length = str::from_utf8(&rest[..digits]).ok();
        match length.and_then(|length| length.parse::<usize>().ok()) {
            Some(length @ 1..) if rest[digits] == b'-' => {
                let body = &rest[digits + 1..].get(..length)?[..length - 1];
                Some((Self { prefix, body }, end + digits + 2 + length))
            }
            Some(_) | None => Some((message, end + 1)),
        }
    }

    /// Returns whether it only keeps the link alive.
    pub(crate) fn is_upkeep(self) -> bool {
        is_upkeep(if self.prefix.is_empty() {
            self.body
        } else {
            self.prefix
        })
    }

    /// Returns what the protocol has sent, or `None` for the core's own lines.
    #[must_use]
    pub fn body(self) -> Option<&'a [u8]> {
        (!self.is_upkeep()).then_some(self.body)
    }

    /// Returns the protocol's own description. A decoder may panic on corrupted bytes.
    pub(crate) fn described(self, describe: Describe<'_>) -> Option<String> {
        let body = self.body()?;
        Some(abridged(&panics::catch(|| describe(body)).ok()??))
    }

    /// Returns its size and its first bytes, if it is not text.
    pub(crate) fn dumped(self) -> Option<String> {
        let is_blank = !self.body.is_empty() && self.body.trim_ascii().is_empty();
        (is_blank || is_binary(self.body) || str::from_utf8(self.body).is_err()).then(|| {
            let plural = if self.body.len() == 1 { "" } else { "s" };
            let mut text = format!("{} byte{plural}:", self.body.len());
            for byte in self.body.iter().take(DUMPED) {
                let _ = write!(text, " {byte:02x}");
            }
            text + if self.body.len() > DUMPED { " …" } else { "" }
        })
    }

    /// Returns what a trace adds to a [dump](Self::dumped) that is cut short.
    pub(crate) fn beyond_dump(self) -> String {
        if self.body.len() > DUMPED {
            format!(" as text: {}", shown(self.body))
        } else {
            String::new()
        }
    }

    pub(crate) fn as_text(self) -> String {
        shown([self.prefix, self.body].concat().trim_ascii_end())
    }
}

/// Returns whether a line is a heartbeat or a handshake, which servers exchange below any protocol.
/// A client's line, or one within a message, may look the same: [`Stream`] finds the real ones.
#[must_use]
pub fn is_upkeep(line: &[u8]) -> bool {
    match line {
        [b'p', b'i', b'n', b'g', rest @ ..]
        | [b'h', b'e', b'l', b'l', b'o', rest @ ..]
        | [b'f', b'r', b'o', b'm', rest @ ..]
        | [b'a', b'c', b'k', rest @ ..] => matches!(rest, [] | [b' ', ..]),
        // A protocol may have this word, but only its messages name a sender.
        [b'a', b'g', b'e'] | [b'a', b'g', b'e', b' ', ..] => prefix_length(line).is_none(),
        _ => line.is_empty(),
    }
}

/// Returns a description as one line of bounded length.
pub(crate) fn abridged(text: &str) -> String {
    match text.char_indices().nth(DESCRIBED) {
        Some((end, _)) => one_line(&text[..end]) + "…",
        None => one_line(text),
    }
}

fn prefix_length(line: &[u8]) -> Option<usize> {
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let word = words.next()?;
    let sender = words.next()?;
    words.next()?;
    let is_id = !sender.is_empty() && sender.iter().all(u8::is_ascii_digit);
    is_id.then_some(word.len() + sender.len() + 2)
}

pub(crate) fn is_binary(bytes: &[u8]) -> bool {
    bytes
        .iter()
        .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
}

/// One direction of a link.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    /// The beginning of the next message.
    unfinished: Vec<u8>,
}

impl Stream {
    /// Calls `each` with the messages that `bytes` complete.
    pub fn push(&mut self, bytes: &[u8], mut each: impl FnMut(Message<'_>)) {
        let was_empty = self.unfinished.is_empty();
        if !was_empty {
            self.unfinished.extend_from_slice(bytes);
            // Every message ends in a newline.
            if !bytes.contains(&b'\n') {
                return;
            }
        }
        let stream = if was_empty { bytes } else { &self.unfinished };
        let mut used = 0;
        while used < stream.len()
            && let Some((message, length)) = Message::parse(&stream[used..])
        {
            each(message);
            used += length;
        }
        if !was_empty {
            self.unfinished.drain(..used);
        } else if used < bytes.len() {
            self.unfinished.extend_from_slice(&bytes[used..]);
        }
    }

    pub(crate) const fn is_amid_message(&self) -> bool {
        !self.unfinished.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn encode(body: &[u8]) -> Vec<u8> {
        let frame = format!("\n{}-", body.len() + 1);
        let frame = if body.contains(&b'\n') { &frame } else { "" };
        [b"ping 3\ntoy 3 ", frame.as_bytes(), body, b"\n"].concat()
    }

    #[test]
    fn no_body_looks_empty() {
        for byte in 0..=u8::MAX {
            let prefix = &b"toy 3 "[..];
            let body = &[byte][..];
            let dump = Message { prefix, body }.dumped();
            assert_eq!(dump.is_none(), byte.is_ascii_graphic(), "{byte}");
        }
    }

    #[test]
    fn only_the_cores_own_lines_have_no_body() {
        let lines = b"ping 1\nhello age 1 3 1\nfrom 1 2 3\nack 7\nage 1.2/1.0\nage 1 42\n";
        let mut bodies = Vec::new();
        Stream::default().push(lines, |message| {
            bodies.extend(message.body().map(<[u8]>::to_vec))
        });
        assert_eq!(bodies, [b"42"]);
    }

    proptest! {
        #[test]
        fn any_bodies_come_back_however_the_stream_is_split(
            bodies in vec(vec(prop_oneof![Just(b'\n'), Just(b'-'), Just(b'1'), any::<u8>()], 1..20), 1..5),
            size in 1..30_usize,
        ) {
            let bytes: Vec<_> = bodies.iter().flat_map(|body| encode(body)).collect();
            let (mut stream, mut found) = (Stream::default(), Vec::new());
            for chunk in bytes.chunks(size) {
                stream.push(chunk, |message| {
                    found.extend((!message.is_upkeep()).then(|| message.body.to_vec()));
                });
            }
            prop_assert_eq!(found, bodies);
            prop_assert!(!stream.is_amid_message());
        }
    }
}
