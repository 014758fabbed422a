//! Splits the bytes between two servers into messages, and textual messages into fields.

use std::ops::Range;

/// One direction of a link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    unfinished: Vec<u8>,
}

impl Stream {
    /// Calls `handle` with the body of each protocol message that `bytes` complete.
    pub(crate) fn push(&mut self, bytes: &[u8], mut handle: impl FnMut(&[u8])) {
        self.unfinished.extend_from_slice(bytes);
        if !bytes.contains(&b'\n') {
            return;
        }
        let mut rest = &self.unfinished[..];
        while let Some((body, after)) = split_message(rest) {
            if !body.is_empty() {
                handle(body);
            }
            rest = after;
        }
        self.unfinished.drain(..self.unfinished.len() - rest.len());
    }
}

/// Splits off the body of the first message, if that is complete. The mesh's own lines have none.
fn split_message(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (line, rest) = split_once(bytes, b'\n')?;
    let mut fields = Fields(line);
    if let b"ping" | b"hello" | b"age" | b"from" | b"ack" = fields.word() {
        return Some((&[], rest));
    }
    let _sender = fields.word();
    if !fields.0.is_empty() {
        return Some((fields.0, rest));
    }
    // A body that contains newlines follows its line as `LENGTH-BODY\n`.
    let (length, rest) = split_once(rest, b'-')?;
    let (frame, rest) = rest.split_at_checked(number(length)?.try_into().ok()?)?;
    Some((frame.strip_suffix(b"\n")?, rest))
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The unread, space-separated fields of a message or record.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn word(&mut self) -> &'a [u8] {
        let (word, rest) = split_once(self.0, b' ').unwrap_or((self.0, &[]));
        self.0 = rest;
        word
    }

    pub(super) fn number(&mut self) -> Option<u64> {
        number(self.word())
    }

    /// Reads `NUMBER.NUMBER`.
    pub(crate) fn pair(&mut self) -> Option<(u64, u64)> {
        let (first, second) = split_once(self.word(), b'.')?;
        number(first).zip(number(second))
    }

    /// Reads `FIRST COUNT`.
    pub(super) fn slots(&mut self) -> Option<Range<u64>> {
        let first = self.number()?;
        Some(first..first.checked_add(self.number()?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_the_stream_is_split() {
        let bytes = b"ping 1\nhello kv 1 3 1\nkv 1 p1b 1.0\nkv 1 \n4-a\nb\nage 1.2/1.0\nkv 1 c\n";
        for size in 1..=bytes.len() {
            let mut stream = Stream::default();
            let mut bodies = Vec::new();
            for chunk in bytes.chunks(size) {
                stream.push(chunk, |body| bodies.push(body.to_vec()));
            }
            assert_eq!(bodies, [&b"p1b 1.0"[..], b"a\nb", b"c"], "{size}");
        }
    }
}
