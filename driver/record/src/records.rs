//! Reads the records of a file without replaying them.

use crate::format::{Codec, ExtraCall, Record};
use crate::reader::{FormatError, Reader};
use chatroom_machine::Instant;
use std::io::Read;

/// A recording that is being read. Holds one record at a time.
pub struct Records<R> {
    reader: Reader<R>,
    codec: Codec,
    header: Vec<u8>,
    body: Vec<u8>,
}

impl<R: Read> Records<R> {
    /// Opens a recording and reads its header.
    ///
    /// # Errors
    /// If `input` does not begin as a recording of a supported version, or ends within its header.
    pub fn open(input: R) -> Result<Self, FormatError> {
        let mut header = Vec::new();
        let reader = Reader::open(input, &mut header)?;
        Ok(Self {
            reader,
            codec: Codec::default(),
            header,
            body: Vec::new(),
        })
    }

    /// Returns the header, from which a replay builds the machine again.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    /// Returns the next record, skipping those with a client's role or the disk's free space.
    /// Returns `None` at the end of the file, even if its last record is incomplete: see
    /// [`Records::torn`].
    ///
    /// # Errors
    /// If the file is damaged, or can't be read.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>, FormatError> {
        while self.advance()? {
            if self.extra_call()?.is_none() {
                return self.record().map(Some);
            }
        }
        Ok(None)
    }

    /// Goes on to the next record. Returns whether there is one.
    pub(crate) fn advance(&mut self) -> Result<bool, FormatError> {
        self.reader.next(&mut self.body)
    }

    /// Returns the current record if it is an extra call. Must be called once,
    /// before [`record`](Self::record).
    pub(crate) fn extra_call(&mut self) -> Result<Option<(Instant, ExtraCall)>, FormatError> {
        let call = self.codec.decode_extra(&self.body);
        call.map_err(|what| self.reader.damaged(what))
    }

    /// Returns the current record, which is no extra call.
    pub(crate) fn record(&mut self) -> Result<Record<'_>, FormatError> {
        let record = self.codec.decode(&self.body);
        record.map_err(|what| self.reader.damaged(what))
    }

    /// Returns how many bytes at the end of the file are not a complete record. Valid once the end
    /// was reached.
    #[must_use]
    pub const fn torn(&self) -> u64 {
        self.reader.torn()
    }
}
