//! Batch delivery of consecutive messages from one peer, which is the common case under load.
//!
//! A batch, or *run*, ends before any line that needs more than delivery, such as one that makes an
//! acknowledgement due. Batching therefore affects only speed.

use memchr::memchr;

/// A batch of consecutive messages from one peer, passed to
/// [`Protocol::messages`](crate::Protocol::messages). Iterating consumes them. Each is validated
/// like the body in [`Protocol::message`](crate::Protocol::message).
#[derive(Debug)]
pub struct Run<'a> {
    /// The input after the messages that were taken.
    rest: &'a [u8],
    /// The prefix of each line (the protocol's name and the sender's id) as a number, which is
    /// compared in one step. `mask` has the bits that it occupies.
    prefix: u128,
    mask: u128,
    prefix_len: usize,
    longest: usize,
    taken: u64,
}

impl<'a> Run<'a> {
    /// Returns the run at the start of `bytes`, which ends before the first line that is not
    /// `prefix` and a body of 1 to `longest` bytes. It may end earlier. `None` if the prefix is too
    /// long.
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
        })
    }

    /// Returns an upper bound on the size of the messages that are left, in bytes, even if each is
    /// counted with a separator.
    #[must_use]
    pub const fn max_bytes(&self) -> usize {
        self.rest.len()
    }

    /// Takes messages for as long as they have `length` bytes and fit into `out`, and writes each
    /// there after a `separator`. Returns their number. What follows them in `out` may be
    /// overwritten.
    pub fn join_into(&mut self, length: usize, separator: u8, out: &mut [u8]) -> usize {
        let mut count = 0;
        for entry in out.chunks_exact_mut(length.saturating_add(1)) {
            let Some(body) = self.peek().filter(|body| body.len() == length) else {
                break;
            };
            entry[0] = separator;
            entry[1..].copy_from_slice(body);
            self.advance(body);
            count += 1;
        }
        count
    }

    /// Returns the next message without taking it.
    #[inline]
    fn peek(&self) -> Option<&'a [u8]> {
        if u128::from_le_bytes(*self.rest.first_chunk()?) & self.mask != self.prefix {
            return None;
        }
        let after = &self.rest[self.prefix_len..];
        let length = memchr(b'\n', after).filter(|length| (1..=self.longest).contains(length))?;
        Some(&after[..length])
    }

    #[inline]
    fn advance(&mut self, body: &[u8]) {
        self.rest = &self.rest[self.prefix_len + body.len() + 1..];
        self.taken += 1;
    }

    /// Returns the number of messages that were taken.
    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let body = self.peek()?;
        self.advance(body);
        Some(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn joining_takes_what_iterating_does(
            length in prop_oneof![1..140usize, Just(1_000)],
            damage in proptest::option::of((any::<proptest::sample::Index>(), prop_oneof![Just(b'\n'), Just(b'?')])),
            longest in 100..1_001usize,
            room in 0..6usize,
        ) {
            let body = |at: usize| Vec::from_iter((at..at + length).map(|index| b'a' + index as u8 % 26));
            let mut lines = [0, 1, 2, 3].map(|at| [b"m 10 ", &body(at)[..], b"\n"].concat()).concat();
            if let Some((at, byte)) = damage {
                *at.get_mut(&mut lines) = byte;
            }
            // Iterating leaves a short line at the very end.
            lines.extend([b'.'; 16]);
            let run = || Run::new(&lines, b"m 10 ", longest).expect("the prefix is short");
            let (mut joined, mut out) = (run(), vec![0; room * (1 + length) + length]);
            let count = joined.join_into(length, b',', &mut out);
            let alike = run().take(room).take_while(|body| body.len() == length);
            let expected = Vec::from_iter(alike.flat_map(|body| [b",", body].concat()));
            prop_assert_eq!(&out[..count * (1 + length)], expected);
            prop_assert_eq!(joined.taken(), count as u64);
            prop_assert!(joined.eq(run().skip(count)));
        }
    }

    #[test]
    fn two_messages_are_not_taken_for_one_as_long_as_the_last() {
        for length in [12, 64, 127, 128, 129] {
            let (long, rest) = ("x".repeat(length), "y".repeat(length - "a\nm 0 ".len()));
            let bodies: [&str; 5] = [&long, &long, "a", &rest, &long];
            let lines = bodies.map(|body| format!("m 0 {body}\n")).concat() + &long;
            let run = Run::new(lines.as_bytes(), b"m 0 ", 1_000).expect("the prefix is short");
            assert_eq!(Vec::from_iter(run), bodies.map(str::as_bytes));
        }
    }
}
