//! Messages of one peer that follow each other in a read: the usual case while much is sent.
//!
//! A run ends before any line that needs a decision, such as the one after which an `ack` is due.
//! So it changes nothing but the speed.

use memchr::memchr;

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

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if u128::from_le_bytes(*self.rest.first_chunk()?) & self.mask != self.prefix {
            return None;
        }
        let after = &self.rest[self.prefix_len..];
        let length = memchr(b'\n', after).filter(|length| (1..=self.longest).contains(length))?;
        self.rest = &after[length + 1..];
        self.taken += 1;
        Some(&after[..length])
    }
}
