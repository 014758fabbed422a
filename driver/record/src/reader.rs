//! Splits a recording into its header and the bodies of its records.

use crate::format::{Checksum, HEADER_MAX, MAGIC, OLDEST_VERSION, RECORD_MAX, VERSION, Varint};
use std::fmt;
use std::io::{self, BufReader, Read};

/// The reason why a file could not be read as a recording.
#[derive(Debug)]
#[non_exhaustive]
pub enum FormatError {
    /// The file does not begin with the magic bytes of a recording.
    NotARecording,
    /// The file has an unsupported version of the format.
    Version(u8),
    /// The caller could not build a machine from the header.
    Header(String),
    /// The file is corrupt.
    Damaged {
        /// The offset of the record in the file.
        offset: u64,
        /// A description of the fault.
        what: &'static str,
    },
    /// Reading the file failed.
    Io(io::Error),
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotARecording => f.write_str("this is not a recording"),
            Self::Version(version) => write!(
                f,
                "this recording has format version {version}, but only versions {OLDEST_VERSION} \
                 to {VERSION} are supported"
            ),
            Self::Header(reason) => write!(f, "the recording's header is invalid: {reason}"),
            Self::Damaged { offset, what } => {
                write!(f, "the recording is damaged at byte {offset}: {what}")
            }
            Self::Io(error) => write!(f, "the recording can't be read: {error}"),
        }
    }
}

impl std::error::Error for FormatError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io(error) => Some(error),
            Self::NotARecording | Self::Version(_) | Self::Header(_) | Self::Damaged { .. } => None,
        }
    }
}

impl From<io::Error> for FormatError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// A recording being read. Holds one record at a time.
pub(crate) struct Reader<R> {
    input: BufReader<R>,
    checksum: Checksum,
    /// The number of bytes read.
    offset: u64,
    /// The offset of the current record.
    begin: u64,
}

/// The result of reading a header or a record.
enum ReadOutcome {
    /// The entry is complete and in the buffer.
    Whole,
    /// The file ends before the entry.
    End,
    /// The file ends inside the entry.
    Torn,
    /// The entry is complete, but its checksum is wrong.
    BadChecksum,
}

impl<R: Read> Reader<R> {
    /// Opens a recording and reads its header into `header`.
    pub(crate) fn open(input: R, header: &mut Vec<u8>) -> Result<Self, FormatError> {
        let mut reader = Self {
            input: BufReader::new(input),
            checksum: Checksum::new(VERSION),
            offset: 0,
            begin: 0,
        };
        let mut opening = [0; MAGIC.len() + 1];
        for byte in &mut opening {
            *byte = reader.byte()?.ok_or(FormatError::NotARecording)?;
        }
        if opening[..MAGIC.len()] != MAGIC[..] {
            return Err(FormatError::NotARecording);
        }
        if !(OLDEST_VERSION..=VERSION).contains(&opening[MAGIC.len()]) {
            return Err(FormatError::Version(opening[MAGIC.len()]));
        }
        reader.checksum = Checksum::new(opening[MAGIC.len()]);
        reader.begin = reader.offset;
        match reader.read_entry(header, HEADER_MAX)? {
            ReadOutcome::Whole => Ok(reader),
            ReadOutcome::End | ReadOutcome::Torn => {
                Err(reader.damaged("it ends within its header"))
            }
            ReadOutcome::BadChecksum => Err(reader.damaged("the header's checksum is wrong")),
        }
    }

    /// Reads the next body into `body`; returns `false` at the end of the file, torn or not.
    pub(crate) fn next(&mut self, body: &mut Vec<u8>) -> Result<bool, FormatError> {
        self.begin = self.offset;
        match self.read_entry(body, RECORD_MAX)? {
            ReadOutcome::Whole => {
                self.begin = self.offset;
                Ok(true)
            }
            ReadOutcome::End | ReadOutcome::Torn => Ok(false),
            ReadOutcome::BadChecksum => {
                // A torn write may leave the file with the right length but wrong last bytes.
                let end = self.offset;
                if self.byte()?.is_none() {
                    Ok(false)
                } else {
                    self.offset = end;
                    Err(self.damaged("the checksum is wrong"))
                }
            }
        }
    }

    /// Returns how many bytes at the end are not a complete record. Valid once the end was reached.
    pub(crate) const fn torn(&self) -> u64 {
        self.offset - self.begin
    }

    /// Returns an error for the current record.
    pub(crate) const fn damaged(&self, what: &'static str) -> FormatError {
        FormatError::Damaged {
            offset: self.begin,
            what,
        }
    }

    fn read_entry(&mut self, body: &mut Vec<u8>, max: usize) -> Result<ReadOutcome, FormatError> {
        let mut varint = Varint::default();
        let length = loop {
            let Some(byte) = self.byte()? else {
                let begun = self.offset > self.begin;
                return Ok(if begun {
                    ReadOutcome::Torn
                } else {
                    ReadOutcome::End
                });
            };
            if let Some(value) = varint.take(byte).map_err(|what| self.damaged(what))? {
                break value;
            }
        };
        if length > max as u64 {
            return Err(self.damaged("a length is too large"));
        }
        body.clear();
        // Grow the buffer while reading, so that a corrupt length cannot cause a large allocation.
        let got = (&mut self.input).take(length).read_to_end(body)?;
        self.offset += got as u64;
        let (Some(low), Some(high)) = (self.byte()?, self.byte()?) else {
            return Ok(ReadOutcome::Torn);
        };
        Ok(if self.checksum.update(body) == [low, high] {
            ReadOutcome::Whole
        } else {
            ReadOutcome::BadChecksum
        })
    }

    fn byte(&mut self) -> Result<Option<u8>, FormatError> {
        let mut byte = [0];
        loop {
            match self.input.read(&mut byte) {
                Ok(0) => return Ok(None),
                Ok(_) => {
                    self.offset += 1;
                    return Ok(Some(byte[0]));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}
