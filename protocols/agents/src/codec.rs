//! The binary encoding of what servers send to each other and store: LEB128 varints, and
//! length-prefixed byte strings.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The size in bytes of the chunks in which snapshots, key buckets and the cluster metadata are
/// sent.
pub(crate) const CHUNK_SIZE: usize = 32 << 10;

pub(crate) trait Write {
    fn number(&mut self, number: u64);
    fn bytes(&mut self, bytes: &[u8]);
    /// Writes a checksum as eight bytes, which is shorter than a varint when all 64 bits are in
    /// use.
    fn checksum(&mut self, checksum: u64);

    /// Writes the number of items, then each item.
    fn list<I>(&mut self, items: I, mut write: impl FnMut(&mut Self, I::Item))
    where
        I: IntoIterator<IntoIter: ExactSizeIterator>,
    {
        let items = items.into_iter();
        self.number(items.len() as u64);
        items.for_each(|item| write(self, item));
    }

    fn numbers<T: Copy + Into<u64>>(&mut self, numbers: &[T]) {
        self.list(numbers, |out, number| out.number((*number).into()));
    }
}

impl Write for Vec<u8> {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    fn checksum(&mut self, checksum: u64) {
        self.extend(checksum.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }
}

/// Decodes what [`Write`] encoded. Every method returns `None` for truncated or invalid input.
pub(crate) trait Read<'a> {
    fn byte(&mut self) -> Option<u8>;
    fn number(&mut self) -> Option<u64>;
    fn checksum(&mut self) -> Option<u64>;
    fn bytes(&mut self) -> Option<&'a [u8]>;

    /// Reads a varint, and fails if it does not fit into `T`.
    fn small<T: TryFrom<u64>>(&mut self) -> Option<T> {
        self.number()?.try_into().ok()
    }

    fn flag(&mut self) -> Option<bool> {
        self.byte().map(|byte| byte != 0)
    }

    /// Reads a count, then that many items. `read` must consume at least one byte, so that a
    /// corrupt count can't exhaust memory.
    fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    fn numbers<T: TryFrom<u64>>(&mut self) -> Option<Vec<T>> {
        self.list(Self::small)
    }

    fn text(&mut self) -> Option<&'a str> {
        core::str::from_utf8(self.bytes()?).ok()
    }
}

impl<'a> Read<'a> for &'a [u8] {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.split_first()?;
        *self = rest;
        Some(*first)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for (at, &byte) in self.iter().enumerate().take(10) {
            number |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                *self = &self[at + 1..];
                // The tenth byte has room for one bit.
                return (at < 9 || byte < 2).then_some(number);
            }
        }
        None
    }

    fn checksum(&mut self) -> Option<u64> {
        let (bytes, rest) = self.split_first_chunk()?;
        *self = rest;
        Some(u64::from_le_bytes(*bytes))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.small()?;
        let (bytes, rest) = self.split_at_checked(length)?;
        *self = rest;
        Some(bytes)
    }
}

/// Like `to_string`, which would grow its buffer five times for a typical message.
pub(crate) fn to_text(message: impl fmt::Display) -> String {
    let mut text = String::with_capacity(256);
    fmt::write(&mut text, format_args!("{message}")).expect("a string takes any text");
    text
}

/// The size in bytes of a padded varint, which is filled in once the length of the bytes that
/// follow it is known.
pub(crate) const LENGTH: usize = 5;

/// Writes the number of bytes from `begin` on into the [`LENGTH`] bytes before them.
pub(crate) fn fill_length(bytes: &mut [u8], begin: usize) {
    let length = (bytes.len() - begin) as u64;
    for (at, byte) in bytes[begin - LENGTH..begin].iter_mut().enumerate() {
        *byte = (length >> (7 * at)) as u8 & 0x7f | u8::from(at + 1 < LENGTH) << 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_number_has_at_most_64_bits() {
        let read = |end: &[u8]| (&mut &*[&[0xff; 9], end].concat()).number();
        assert_eq!(read(&[1]), Some(u64::MAX));
        assert_eq!([read(&[]), read(&[2]), read(&[0x81, 0])], [None; 3]);
    }

    proptest! {
        #[test]
        fn what_was_written_is_read(numbers: Vec<u64>, bytes: Vec<u8>) {
            let mut out = Vec::new();
            numbers.iter().for_each(|number| out.number(*number));
            out.bytes(&bytes);
            let mut input = &*out;
            for number in &numbers {
                prop_assert_eq!(input.number(), Some(*number));
            }
            prop_assert_eq!(input.bytes(), Some(&*bytes));
            prop_assert!(input.is_empty());
            prop_assert_eq!(input.number(), None);
        }

        #[test]
        fn reading_never_panics(bytes: Vec<u8>) {
            let _ = (&mut &*bytes).number();
            let _ = (&mut &*bytes).text();
        }
    }
}
