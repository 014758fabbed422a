//! Messages of one peer that follow each other in a read: the usual case while much is sent.
//!
//! A run ends before any line that needs a decision, such as the one after which an `ack` is due.
//! So it changes nothing but the speed.

use crate::newlines::{copy_ends, has_newline};
use memchr::memchr;

/// Up to this length in bytes, a message is first tried with the length of the one before it. The processor
/// then goes on to the next message while it checks this one, but it must wait for a search.
const GUESSED: usize = 128;

/// The next messages of one peer, each as valid as the body in
/// [`Protocol::message`](crate::Protocol::message). Iterating takes them: see
/// [`Protocol::messages`](crate::Protocol::messages).
#[derive(Debug)]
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

    /// Takes messages for as long as they have `length` bytes and fit into `out`, and writes each there after
    /// a `separator`. Returns their number. What follows them in `out` may be overwritten.
    ///
    /// This checks a message while it copies it, which is faster than iterating.
    pub fn join_into(&mut self, length: usize, separator: u8, out: &mut [u8]) -> usize {
        match length {
            _ if !(1..=self.longest).contains(&length) => 0,
            ..16 => self.join_with(length, separator, out, |body, place| {
                place.copy_from_slice(body);
                !has_newline(body)
            }),
            16..=32 => self.join_with(length, separator, out, copy_ends::<16>),
            33..=64 => self.join_with(length, separator, out, copy_ends::<32>),
            65..=128 => self.join_with(length, separator, out, copy_ends::<64>),
            _ => self.join_with(length, separator, out, |body, place| {
                place.copy_from_slice(body);
                memchr(b'\n', body).is_none()
            }),
        }
    }

    /// `copy` returns whether the body has no newline.
    #[inline(always)]
    fn join_with(
        &mut self,
        length: usize,
        separator: u8,
        out: &mut [u8],
        copy: impl Fn(&[u8], &mut [u8]) -> bool,
    ) -> usize {
        let (start, mut count) = (self.prefix_len, 0);
        let lines = self.rest.chunks_exact(start + length + 1);
        for (line, place) in lines.zip(out.chunks_exact_mut(1 + length)) {
            place[0] = separator;
            let has_prefix = match length {
                16.. => self.has_prefix(line),
                _ => line.starts_with(&self.prefix.to_le_bytes()[..start]),
            };
            let is_line = has_prefix && line[start + length] == b'\n';
            if !(is_line && copy(&line[start..][..length], &mut place[1..])) {
                break;
            }
            count += 1;
        }
        self.rest = &self.rest[count * (start + length + 1)..];
        self.taken += count as u64;
        count
    }

    /// Returns whether `bytes` begin with the prefix, and are long enough to tell that in one step.
    #[inline(always)]
    fn has_prefix(&self, bytes: &[u8]) -> bool {
        { bytes.first_chunk() }
            .is_some_and(|it| u128::from_le_bytes(*it) & self.mask == self.prefix)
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
        if !self.has_prefix(self.rest) {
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
            let body = |at: usize| Vec::from_iter((at..at + length).map(|it| b'a' + it as u8 % 26));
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
        for length in [12, 64, GUESSED - 1, GUESSED, GUESSED + 1] {
            let (long, rest) = ("x".repeat(length), "y".repeat(length - "a\nm 0 ".len()));
            let bodies: [&str; 5] = [&long, &long, "a", &rest, &long];
            let lines = bodies.map(|body| format!("m 0 {body}\n")).concat() + &long;
            let run = Run::new(lines.as_bytes(), b"m 0 ", 1_000).expect("the prefix is short");
            assert_eq!(Vec::from_iter(run), bodies.map(str::as_bytes));
        }
    }
}
