//! A pair, and its encoding in leaves and snapshots: the key's length, the key, the tag, the
//! value's length and the value. Numbers are in LEB128.

use alloc::vec::Vec;

/// A key with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Pair<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// A number that is stored with the pair, such as its revision. Small ones take less space.
    pub tag: u64,
}

const fn varint_len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

fn write_varint(mut number: u64, write: &mut impl FnMut(&[u8])) {
    while number >= 0x80 {
        write(&[number as u8 | 0x80]);
        number >>= 7;
    }
    write(&[number as u8]);
}

#[inline]
fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    // Each step of a search reads a key's length, which nearly always has one byte.
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(u64::from(*byte));
    }
    read_long_varint(bytes)
}

#[inline(never)]
fn read_long_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}

#[inline]
fn read_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(read_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}

impl<'a> Pair<'a> {
    /// Creates a pair.
    #[must_use]
    pub const fn new(key: &'a [u8], value: &'a [u8], tag: u64) -> Self {
        Self { key, value, tag }
    }

    pub(crate) const fn encoded_len(self) -> usize {
        let key = self.key.len();
        let value = self.value.len();
        varint_len(key as u64) + key + varint_len(self.tag) + varint_len(value as u64) + value
    }

    fn write(self, mut write: impl FnMut(&[u8])) {
        write_varint(self.key.len() as u64, &mut write);
        write(self.key);
        write_varint(self.tag, &mut write);
        write_varint(self.value.len() as u64, &mut write);
        write(self.value);
    }

    /// Appends the pair's encoding to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        self.write(|bytes| out.extend_from_slice(bytes));
    }

    /// Encodes the pair over the beginning of `out`.
    pub(super) fn overwrite(self, out: &mut [u8]) {
        let mut at = 0;
        self.write(|bytes| {
            out[at..][..bytes.len()].copy_from_slice(bytes);
            at += bytes.len();
        });
    }

    pub(super) fn decode_key(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
        read_bytes(bytes)
    }

    /// Reads a pair from the front of `bytes`, or returns `None` if it is incomplete.
    pub fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            key: read_bytes(bytes)?,
            tag: read_varint(bytes)?,
            value: read_bytes(bytes)?,
        })
    }
}
