//! The store's wire encoding. Frames, and the keys and values in them, are length-prefixed:
//! `LENGTH-BYTES`, as in `5-hello`.

use crate::Error;
use std::time::Duration;

/// Appends `LENGTH-BYTES`.
pub(crate) fn push_counted(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(bytes.len().to_string().as_bytes());
    out.push(b'-');
    out.extend_from_slice(bytes);
}

pub(crate) fn frame(parts: &[&[u8]]) -> Vec<u8> {
    let mut frame = Vec::new();
    push_counted(&mut frame, &parts.concat());
    frame
}

/// Encodes a command: `head`, followed by each word with its length prefix.
pub(crate) fn command(head: &str, words: &[&[u8]]) -> Vec<u8> {
    let mut command = head.as_bytes().to_vec();
    for word in words {
        if !command.is_empty() {
            command.push(b' ');
        }
        push_counted(&mut command, word);
    }
    command
}

/// Rounds up, so that nothing expires early.
pub(crate) const fn millis(time: Duration) -> u128 {
    time.as_nanos().div_ceil(1_000_000)
}

pub(crate) fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// A cursor over the unparsed rest of a reply.
pub(crate) struct Words<'a>(&'a [u8]);

impl<'a> Words<'a> {
    /// Parses a whole reply.
    pub(crate) fn parse<T>(
        reply: &'a [u8],
        parse: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Result<T, Error> {
        let mut words = Self(reply);
        let parsed = parse(&mut words).filter(|_| words.0.is_empty());
        parsed.ok_or_else(|| Error::unexpected(reply))
    }

    fn until(&mut self, end: u8) -> &'a [u8] {
        let mut parts = self.0.splitn(2, |byte| *byte == end);
        let word = parts.next().unwrap_or_default();
        self.0 = parts.next().unwrap_or_default();
        word
    }

    pub(crate) fn word(&mut self) -> &'a [u8] {
        self.until(b' ')
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn number<T: std::str::FromStr>(&mut self) -> Option<T> {
        number(self.word())
    }

    /// Parses `NAME NUMBER`.
    pub(crate) fn named(&mut self, name: &str) -> Option<u64> {
        (self.word() == name.as_bytes()).then(|| self.number())?
    }

    /// Parses a key or a value.
    pub(crate) fn counted(&mut self) -> Option<Vec<u8>> {
        let length = number(self.until(b'-'))?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        self.word().is_empty().then(|| bytes.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_any_bytes() {
        let sent = command("pair", &[b"a 1-\n", b""]);
        assert_eq!(frame(&[b"@ ", &sent]), b"17-@ pair 5-a 1-\n 0-");
        let pair = |reply| {
            Words::parse(reply, |words| {
                Some((words.word(), words.counted()?, words.counted()?))
            })
        };
        assert_eq!(pair(&sent), Ok((&b"pair"[..], b"a 1-\n".to_vec(), vec![])));
        for wrong in ["pair 1-a", "pair 1-ab 0-", "pair 1-a 2-b", "pair 0- 0- 0-"] {
            assert!(pair(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
