//! Messages of one peer that follow each other in a read: the usual case while much is sent.
//!
//! A run ends before any line that needs a decision, such as the one after which an `ack` is due.
//! So it changes nothing but the speed.

use crate::newlines::has_newline;
use memchr::memchr;

/// Up to this length in bytes, a message is first tried with the length of the one before it. The processor
/// then goes on to the next message while it checks this one, but it must wait for a search.
const GUESSED: usize = 128;

/// The next messages of one peer, each as valid as the body in
/// [`Protocol::message`](crate::Protocol::message). Iterating takes them: see
/// [`Protocol::messages`](crate::Protocol::messages).
#[derive(Clone, Debug)]
pub struct Run<'a> {
    /// The input after the messages that were taken.
    rest: &'a [u8],
    /// `WORD SENDER ` as a number, which is compared in one step, and the bits that it occupies.
    prefix: u128,
    mask: u128,
    prefix_len: usize,
    longest: usize,
    taken: u64,
    /// The length of the last message.
    last: usize,
}

impl<'a> Run<'a> {
    /// Returns the run at the start of `bytes`, which ends before the first line that is not `prefix`
    /// and a body of 1 to `longest` bytes. It may end earlier. `None` if the prefix is too long.
    #[inline]
    pub(crate) fn new(bytes: &'a [u8], prefix: &[u8], longest: usize) -> Option<Self> {
        let (mut padded, mut mask) = ([0; 16], [0; 16]);
        padded.get_mut(..prefix.len())?.copy_from_slice(prefix);
        mask[..prefix.len()].fill(u8::MAX);
        Some(Self {
            rest: bytes,
            prefix: u128::from_le_bytes(padded),
            mask: u128::from_le_bytes(mask),
            prefix_len: prefix.len(),
            longest,
            taken: 0,
            last: usize::MAX,
        })
    }

    /// Returns an upper bound on the size of the messages that are left, in bytes, even if each is
    /// counted with a separator.
    #[must_use]
    pub const fn max_bytes(&self) -> usize {
        self.rest.len()
    }

    /// Returns the number of messages that were taken.
    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        if u128::from_le_bytes(*self.rest.first_chunk()?) & self.mask != self.prefix {
            return None;
        }
        let after = &self.rest[self.prefix_len..];
        let is_alike = self.last <= GUESSED
            && after.get(self.last) == Some(&b'\n')
            && !has_newline(&after[..self.last]);
        if !is_alike {
            self.last =
                memchr(b'\n', after).filter(|length| (1..=self.longest).contains(length))?;
        }
        let length = self.last;
        self.rest = &after[length + 1..];
        self.taken += 1;
        Some(&after[..length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec::Vec;

    #[test]
    fn two_messages_are_not_taken_for_one_as_long_as_the_last() {
        for length in [12, 64, GUESSED - 1, GUESSED, GUESSED + 1] {
            let (long, rest) = ("x".repeat(length), "y".repeat(length - "a\nm 0 ".len()));
            let bodies: [&str; 5] = [&long, &long, "a", &rest, &long];
            let lines = bodies.map(|body| format!("m 0 {body}\n")).concat() + &long;
            let run = Run::new(lines.as_bytes(), b"m 0 ", 1_000).expect("the prefix is short");
            assert_eq!(Vec::from_iter(run), bodies.map(str::as_bytes));
        }
    }
}
