//! Splits textual messages and records into fields.

use std::ops::Range;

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
