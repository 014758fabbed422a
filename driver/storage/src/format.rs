//! Encodes and decodes files. The crate's front page documents the layout.
//!
//! The files hold volumes.

use crate::checksum::crc32c;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{RECORD_MAX, Volume, VolumeKind};
use core::fmt;

/// The version of the format that is written, and the only one that can be read.
pub(crate) const VERSION: u8 = 3;
/// The size of a block in bytes. A disk writes it completely or not at all.
pub const BLOCK_SIZE: usize = 512;
/// The longest name of a storage volume, in bytes.
pub const NAME_MAX: usize = 32;
/// The size of a record's header in bytes: its length and its checksum.
pub const RECORD_OVERHEAD: usize = 8;

/// The payload size of a block in bytes. The remaining byte is the block's [`Mark`].
pub(crate) const BLOCK_PAYLOAD: usize = BLOCK_SIZE - 1;
/// The modulus of the batch number in a block's mark.
///
/// A 4 KiB page holds blocks of at most 8 batches, so if a page is lost, the batch after it cannot
/// be mistaken for the first missing one. The modulus is not a power of two, so that this also
/// holds for larger pages with one batch per block.
const BATCH_MODULUS: u64 = 15;
const ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
const MAGIC: &[u8; 8] = b"chatvol\n";
/// The size of a header before its checksum.
const HEADER: usize = MAGIC.len() + 2 + NAME_MAX + 8;

/// The last byte of a block, which shows whether the block was written and to which batch it
/// belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    /// The block was never written, or not completely.
    Unwritten,
    Written {
        /// The number of its batch, modulo 15.
        batch: u8,
        /// Whether this is the last block of its batch.
        last: bool,
    },
}

impl Mark {
    /// Encodes the mark of a written block. Any two marks differ in two bits or more, and in three
    /// from an unwritten block's zero, so that a flipped bit is always detected.
    const fn encode(batch: u8, last: bool) -> u8 {
        let bits = batch * 4 + last as u8 * 2;
        0b1100_0000 | bits | ((bits.count_ones() + 1) % 2) as u8
    }

    /// Decodes the last byte of a block; `None` if it is damaged.
    fn decode(byte: u8) -> Option<Self> {
        let batch = byte >> 2 & 15;
        let last = byte & 2 != 0;
        if byte.count_ones() <= 1 {
            Some(Self::Unwritten)
        } else {
            (Self::encode(batch, last) == byte).then_some(Self::Written { batch, last })
        }
    }

    /// Returns the mark of a block, which is incomplete at the end of a truncated file.
    fn of(block: &[u8]) -> Option<Self> {
        match block.get(BLOCK_PAYLOAD) {
            Some(byte) => Self::decode(*byte),
            None => Some(Self::Unwritten),
        }
    }
}

/// Returns whether all bytes are zero.
fn is_zero(bytes: &[u8]) -> bool {
    // This is one call of `memcmp` for each block, which is fast even in a debug build.
    let mut blocks = bytes.chunks(BLOCK_SIZE);
    blocks.all(|block| *block == ZEROS[..block.len()])
}

/// Pads `bytes` with zeros to `length`. Unlike `resize`, this is no loop over bytes in a debug build.
pub(crate) fn pad(bytes: &mut Vec<u8>, length: usize) {
    bytes.reserve(length.saturating_sub(bytes.len()));
    while let Some(missing @ 1..) = length.checked_sub(bytes.len()) {
        bytes.extend_from_slice(&ZEROS[..missing.min(BLOCK_SIZE)]);
    }
}

/// Encodes a record's length plus one, because zero denotes padding.
fn encode_length(record: &[u8]) -> [u8; 4] {
    let length = u32::try_from(record.len() + 1);
    length.unwrap_or(u32::MAX).to_le_bytes()
}

/// A record's checksum, computed incrementally.
#[derive(Clone, Debug)]
pub(crate) struct Checksum(u32);

impl Checksum {
    /// Starts a checksum with the record's number and length. Its contents must still be added.
    pub(crate) fn of(number: u64, record: &[u8]) -> Self {
        let mut head = [0; 12];
        head[..8].copy_from_slice(&number.to_le_bytes());
        head[8..].copy_from_slice(&encode_length(record));
        Self(crc32c(0, &head))
    }

    /// Adds the next part.
    pub(crate) fn add(&mut self, part: &[u8]) {
        self.0 = crc32c(self.0, part);
    }

    /// Returns the record's header: its length and checksum. All of its contents must have been
    /// added.
    pub(crate) fn head(self, record: &[u8]) -> [u8; RECORD_OVERHEAD] {
        let checksum = self.0.to_le_bytes();
        let [a, b, c, d] = encode_length(record);
        let [e, f, g, h] = checksum;
        [a, b, c, d, e, f, g, h]
    }
}

/// Appends the header of a file of `volume` whose first record has the number `first`.
///
/// # Panics
/// If the volume's name is longer than [`NAME_MAX`].
pub fn encode_header(volume: &Volume, first: u64, out: &mut Vec<u8>) {
    let mut header = [0; HEADER + 4];
    let (fields, checksum) = header.split_at_mut(HEADER);
    fields[..8].copy_from_slice(MAGIC);
    fields[8] = VERSION;
    fields[9] = match volume.kind {
        VolumeKind::Log => 0,
        VolumeKind::Snapshot => 1,
    };
    fields[10..10 + volume.name.len()].copy_from_slice(volume.name.as_bytes());
    fields[10 + NAME_MAX..].copy_from_slice(&first.to_le_bytes());
    checksum.copy_from_slice(&crc32c(0, fields).to_le_bytes());
    encode_batch(0, &header, out);
}

/// Appends a record to a batch.
///
/// # Panics
/// If the record is longer than [`RECORD_MAX`].
pub fn encode_record(number: u64, record: &[u8], batch: &mut Vec<u8>) {
    assert!(record.len() <= RECORD_MAX, "a record is too long");
    let mut checksum = Checksum::of(number, record);
    checksum.add(record);
    batch.reserve(record.len() + RECORD_OVERHEAD);
    batch.extend_from_slice(&checksum.head(record));
    batch.extend_from_slice(record);
}

/// Returns the size of the [encoded record](encode_record) with which `batch` begins.
pub(crate) fn encoded_size(batch: &[u8]) -> usize {
    let length = batch
        .first_chunk()
        .expect("a record begins with its length");
    RECORD_OVERHEAD + u32::from_le_bytes(*length) as usize - 1
}

/// Appends a batch as blocks. A file's header has the number 0, the batches of records count from
/// 1.
pub fn encode_batch(number: u64, batch: &[u8], out: &mut Vec<u8>) {
    encode_blocks(number, batch, true, out);
}

/// Appends a part of a batch as blocks. `ends` says whether this part completes the batch.
pub(crate) fn encode_blocks(number: u64, batch: &[u8], ends: bool, out: &mut Vec<u8>) {
    let number = (number % BATCH_MODULUS) as u8;
    let mut blocks = batch.chunks(BLOCK_PAYLOAD).peekable();
    out.reserve(blocks.len() * BLOCK_SIZE);
    while let Some(content) = blocks.next() {
        out.extend_from_slice(content);
        out.extend_from_slice(&ZEROS[content.len()..BLOCK_PAYLOAD]);
        out.push(Mark::encode(number, ends && blocks.peek().is_none()));
    }
}

/// The contents of a file's header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The volume's name.
    pub name: String,
    /// The volume's kind.
    pub kind: VolumeKind,
    /// The number of the first record.
    pub first: u64,
}

/// A record in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Its number in the volume.
    pub number: u64,
    /// Its bytes.
    pub bytes: &'a [u8],
}

/// Damage that prevents reading a file, or the rest of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Damage {
    /// The file's header was not written completely.
    TornHeader,
    /// The file does not begin with the magic bytes of a volume's file.
    NotAVolume,
    /// The file has another version of the format.
    Version(u8),
    /// The file differs from what was written.
    Corrupt {
        /// The offset of the damaged block or batch.
        offset: usize,
        /// A description of the fault.
        what: &'static str,
    },
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TornHeader => f.write_str("its header is incomplete"),
            Self::NotAVolume => write!(
                f,
                "it does not begin with {:?}, so it is not a volume file",
                "chatvol\n"
            ),
            Self::Version(found) => write!(
                f,
                "it has format version {found}, but only version {VERSION} is supported"
            ),
            Self::Corrupt { offset, what } => write!(f, "corrupt at byte {offset}: {what}"),
        }
    }
}

impl core::error::Error for Damage {}

/// Reads a file from its beginning, record by record.
#[derive(Clone, Debug)]
pub struct Scan<'a> {
    file: &'a [u8],
    header: Header,
    /// The end of the batches that were read.
    intact: usize,
    /// The number of batches that were read, with the header.
    batches: u64,
    /// The current batch, its offset in the file, and the offset of the next record in it.
    batch: Vec<u8>,
    offset: usize,
    at: usize,
    /// The number of the next record.
    number: u64,
}

impl<'a> Scan<'a> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the header is damaged.
    pub fn new(file: &'a [u8]) -> Result<Self, Damage> {
        let header = &file[..file.len().min(BLOCK_PAYLOAD)];
        let (magic, rest) = header.split_at(header.len().min(MAGIC.len()));
        let written = magic.iter().rposition(|byte| *byte != 0);
        let begins = if is_zero(rest) {
            written.map_or(0, |at| at + 1)
        } else {
            MAGIC.len()
        };
        if header[..begins] != MAGIC[..begins] {
            return Err(Damage::NotAVolume);
        }
        if let Some(&version) = header.get(MAGIC.len())
            && version != VERSION
            && version != 0
        {
            return Err(Damage::Version(version));
        }
        let corrupt = |what| Damage::Corrupt { offset: 0, what };
        match Mark::of(&file[..file.len().min(BLOCK_SIZE)]) {
            Some(Mark::Unwritten) => {
                // Only the first batch is synced together with the header.
                let mut others = file.chunks(BLOCK_SIZE).skip(1).map(Mark::of);
                let is_first =
                    |mark| matches!(mark, Some(Mark::Unwritten | Mark::Written { batch: 1, .. }));
                return Err(if others.all(is_first) {
                    Damage::TornHeader
                } else {
                    corrupt("the header is missing")
                });
            }
            Some(Mark::Written {
                batch: 0,
                last: true,
            }) => {}
            Some(Mark::Written { .. }) | None => return Err(corrupt("the header's mark is wrong")),
        }
        let (fields, rest) = header.split_at(HEADER);
        let (checksum, padding) = rest.split_at(4);
        if checksum != crc32c(0, fields).to_le_bytes() || !is_zero(padding) {
            return Err(corrupt("the header's checksum is wrong"));
        }
        let kind = match fields[9] {
            0 => VolumeKind::Log,
            1 => VolumeKind::Snapshot,
            _ => return Err(corrupt("the kind of volume is unknown")),
        };
        let name = &fields[10..10 + NAME_MAX];
        let length = name.iter().position(|b| *b == 0).unwrap_or(NAME_MAX);
        let Ok(name) = core::str::from_utf8(&name[..length]) else {
            return Err(corrupt("the volume's name is not UTF-8"));
        };
        let first = fields.last_chunk();
        let first = u64::from_le_bytes(*first.unwrap_or(&[0; 8]));
        // This bound keeps later record numbers from overflowing.
        if first > u64::MAX / 2 {
            return Err(corrupt("the number of the first record is too large"));
        }
        Ok(Self {
            file,
            header: Header {
                name: name.into(),
                kind,
                first,
            },
            intact: BLOCK_SIZE,
            batches: 1,
            batch: Vec::new(),
            offset: BLOCK_SIZE,
            at: 0,
            number: first,
        })
    }

    /// Returns the file's header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of the next record.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns how many batches were read, counting the header as one. This is also the next
    /// batch's number.
    #[must_use]
    pub const fn batches(&self) -> u64 {
        self.batches
    }

    /// Returns how many bytes from the beginning are intact, as far as the file was read.
    #[must_use]
    pub const fn intact_len(&self) -> usize {
        self.intact
    }

    /// Returns whether anything but zeros follows the [intact](Scan::intact_len) bytes. After the
    /// last record this is a torn batch, which must be cut off.
    #[must_use]
    pub fn is_torn(&self) -> bool {
        !is_zero(&self.file[self.intact..])
    }

    /// Returns the next record, or `None` at the end of the file, torn or not.
    ///
    /// # Errors
    /// [`Damage::Corrupt`] if the next record differs from what was written.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<Record<'_>>, Damage> {
        // Padding has the length zero.
        while self.batch[self.at..].iter().take(4).all(|byte| *byte == 0) {
            if !is_zero(&self.batch[self.at..]) {
                return self.corrupt("the end of a batch is not zero");
            }
            if !self.next_batch()? {
                return Ok(None);
            }
        }
        let Some((head, rest)) = self.batch[self.at..].split_at_checked(RECORD_OVERHEAD) else {
            return self.corrupt("a record does not fit into its batch");
        };
        let size = u32::from_le_bytes(*head.first_chunk().unwrap_or(&[0; 4]));
        let size = usize::try_from(size).unwrap_or(usize::MAX) - 1;
        let Some(record) = rest.get(..size) else {
            return self.corrupt("a record does not fit into its batch");
        };
        let mut checksum = Checksum::of(self.number, record);
        checksum.add(record);
        if *head != checksum.head(record) {
            return self.corrupt("a record's checksum is wrong");
        }
        let number = self.number;
        let begin = self.at + RECORD_OVERHEAD;
        self.number += 1;
        self.at = begin + size;
        Ok(Some(Record {
            number,
            bytes: &self.batch[begin..self.at],
        }))
    }

    const fn corrupt<T>(&self, what: &'static str) -> Result<T, Damage> {
        let offset = self.offset;
        Err(Damage::Corrupt { offset, what })
    }

    /// Reads the next batch. Returns `false` if there is none, or only a torn one.
    fn next_batch(&mut self) -> Result<bool, Damage> {
        self.batch.clear();
        self.at = 0;
        self.offset = self.intact;
        let expected = (self.batches % BATCH_MODULUS) as u8;
        let mut torn = false;
        for (at, block) in self.file[self.intact..].chunks(BLOCK_SIZE).enumerate() {
            match Mark::of(block) {
                // The batch was not synced. Its later blocks may still have reached the disk.
                Some(Mark::Unwritten) => torn = true,
                Some(Mark::Written { batch, .. }) if batch != expected => {
                    return self.corrupt("a block is missing");
                }
                Some(Mark::Written { .. }) if torn => {}
                Some(Mark::Written { last, .. }) => {
                    self.batch.extend_from_slice(&block[..BLOCK_PAYLOAD]);
                    if last {
                        self.intact += (at + 1) * BLOCK_SIZE;
                        self.batches += 1;
                        return Ok(true);
                    }
                }
                None => return self.corrupt("the mark of a block is wrong"),
            }
        }
        self.batch.clear();
        Ok(false)
    }
}
