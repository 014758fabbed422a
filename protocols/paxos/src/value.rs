//! The encoding of log values: batches of commands, each tagged with its originating server, epoch
//! and sequence number.
//!
//! Each slot holds one value.

use crate::first_id;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Change, Members};
use chatroom_core::CloseReason;
use chatroom_store::replica::escape::to_text;
use chatroom_store::replica::numbers::{number, push_number};
use core::fmt;
use core::hash::{Hash, Hasher};

/// An upper bound on the bytes around a command in any message: three numbers of 20 digits, two of
/// 10, and the word.
pub(crate) const OVERHEAD: usize = 128;

/// The encoding of a no-op. Entries begin with a digit.
const NOOP: &[u8] = b"-";

/// The value of one slot: the commands that a leader had queued, in order. A value without commands
/// is a no-op, which fills a gap that a new leader found, or a change of the members.
#[derive(Clone, Debug, Eq, PartialOrd, Ord)]
pub struct Value(Arc<[u8]>);

/// A decided value is usually the accepted one itself, and need not be compared byte by byte.
impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

/// A command in the log, with the fields that deduplicate it. `C` is `str` for text commands, and
/// `[u8]` for binary ones.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry<'a, C: ?Sized = str> {
    /// The id of the server that received the command from a client.
    pub server: u32,
    /// The epoch of `server`, which increases with each of its restarts.
    pub epoch: u64,
    /// The command's sequence number within the epoch, starting at 1.
    pub number: u64,
    /// The sequence number of the previous command still pending on `server`, or 0. This command
    /// must not take effect before that one.
    pub after: u64,
    /// The command's payload. A text command contains no newline.
    pub command: &'a C,
}

impl<C: ?Sized> Clone for Entry<'_, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C: ?Sized> Copy for Entry<'_, C> {}

impl Entry<'_> {
    /// An upper bound on the bytes before a command: five numbers of at most 20 digits.
    pub(crate) const OVERHEAD: usize = 106;
}

impl<'a> Entry<'a, [u8]> {
    /// Returns the fields that an entry directly after this one can omit.
    const fn position(&self) -> (u32, u64, u64) {
        (self.server, self.epoch, self.number)
    }

    /// Returns the entry with its command as text, if it is one.
    fn text(self) -> Option<Entry<'a>> {
        Some(Entry {
            server: self.server,
            epoch: self.epoch,
            number: self.number,
            after: self.after,
            command: core::str::from_utf8(self.command).ok()?,
        })
    }
}

/// Encoded entries. `=` replaces the fields of an entry that is the next command of the previous
/// entry's server.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    last: Option<(u32, u64, u64)>,
}

impl Batch {
    /// Creates an empty batch with space for `capacity` bytes.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(capacity),
            last: None,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the number of the last command.
    pub(crate) fn last_number(&self) -> Option<u64> {
        self.last.map(|(_, _, number)| number)
    }

    /// Returns whether `entry` is sure to fit into a batch of `max_len` bytes.
    pub(crate) fn has_room(&self, entry: &Entry<'_, [u8]>, max_len: usize) -> bool {
        self.bytes.len() + Entry::<str>::OVERHEAD + entry.command.len() <= max_len
    }

    pub(crate) fn push(&mut self, entry: &Entry<'_, [u8]>) {
        let Entry {
            server,
            epoch,
            number,
            after,
            command,
        } = *entry;
        if number == after + 1 && self.last == Some((server, epoch, after)) {
            push_next(&mut self.bytes, command);
        } else {
            for field in [command.len() as u64, server.into(), epoch, number, after] {
                push_number(&mut self.bytes, field);
            }
            self.bytes.extend_from_slice(command);
        }
        self.last = Some(entry.position());
    }

    /// Appends already encoded entries, of which `last` is the final one. Their encoding is
    /// relative, so they must have directly followed this batch's last entry in their source.
    pub(crate) fn extend(&mut self, entries: &[u8], last: &Entry<'_, [u8]>) {
        self.bytes.extend_from_slice(entries);
        self.last = Some(last.position());
    }
}

/// Appends the encoding of a command that directly follows the previous entry.
pub(crate) fn push_next(out: &mut Vec<u8>, command: &[u8]) {
    push_number(out, command.len() as u64);
    out.push(b'=');
    out.extend_from_slice(command);
}

#[derive(Clone, Debug)]
pub(crate) struct Entries<'a> {
    bytes: &'a [u8],
    last: Option<(u32, u64, u64)>,
}

impl<'a> Entries<'a> {
    pub(crate) const fn of(bytes: &'a [u8]) -> Self {
        Self { bytes, last: None }
    }

    /// Returns what follows the last parsed entry.
    pub(crate) const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Checks that there is nothing but entries, from servers below `servers`.
    ///
    /// # Errors
    /// The reason to close the sender's link.
    pub(crate) fn check(bytes: &'a [u8], servers: usize) -> Result<(), CloseReason> {
        let mut entries = Self::of(bytes);
        for entry in entries.by_ref() {
            if entry.server as usize >= servers {
                return Err(CloseReason::OutsideGrid);
            }
        }
        match entries.bytes {
            [] => Ok(()),
            _ => Err(CloseReason::Malformed),
        }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a, [u8]>;

    fn next(&mut self) -> Option<Entry<'a, [u8]>> {
        let mut rest = self.bytes;
        let length = usize::try_from(number(&mut rest)?).ok()?;
        let (server, epoch, number, after) = match (self.last, rest.strip_prefix(b"=")) {
            (Some((server, epoch, last)), Some(command)) => {
                rest = command;
                (server, epoch, last.checked_add(1)?, last)
            }
            _ => {
                let mut fields = [0; 4];
                for field in &mut fields {
                    *field = number(&mut rest)?;
                }
                let [server, epoch, number, after] = fields;
                (u32::try_from(server).ok()?, epoch, number, after)
            }
        };
        let entry = Entry {
            server,
            epoch,
            number,
            after,
            command: rest.get(..length)?,
        };
        self.bytes = &rest[length..];
        self.last = Some(entry.position());
        Some(entry)
    }
}

/// Formats the value as one line that [`parse`](Value::parse) accepts. Binary data is escaped as
/// `%XX`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Ok(text) = core::str::from_utf8(&self.0)
            && !text.contains('\n')
        {
            return f.write_str(text);
        }
        let mut batch = Batch::default();
        for entry in self.commands() {
            let command = to_text(entry.command);
            let command = command.as_bytes();
            batch.push(&Entry { command, ..entry });
        }
        let text = Self::with_first_id(self.first_id(), &batch);
        f.write_str(&String::from_utf8_lossy(text.bytes()))
    }
}

impl Default for Value {
    fn default() -> Self {
        Self(NOOP.into())
    }
}

impl chatroom_consensus::Value for Value {
    /// Encodes a membership change as `+AFTER MEMBERS`, where `AFTER` is the slot at which the
    /// membership being replaced took effect.
    fn of(change: &Change) -> Self {
        let text = format!("+{} {}", change.after, change.members);
        Self(text.into_bytes().into())
    }

    fn change(&self) -> Option<Change> {
        self.change()
    }

    fn size(&self) -> usize {
        self.0.len()
    }
}

impl Value {
    pub(crate) fn batch(batch: &Batch) -> Self {
        Self(batch.bytes().into())
    }

    /// Creates a value from a batch, prefixed with the [first id](first_id) if one is given.
    pub(crate) fn with_first_id(first_id: Option<u64>, batch: &Batch) -> Self {
        if first_id.is_none() {
            return Self::batch(batch);
        }
        Self([&first_id::encode(first_id), batch.bytes()].concat().into())
    }

    pub(crate) fn first_id(&self) -> Option<u64> {
        first_id::take(&mut self.bytes())
    }

    /// Parses the output of [`Display`](fmt::Display); returns `None` for any other text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_in_grid(text.as_bytes(), usize::MAX).ok()
    }

    /// Parses a value like [`parse`](Self::parse), and checks that all servers in it are below
    /// `servers`.
    ///
    /// # Errors
    /// The reason to close the sender's link.
    pub(crate) fn parse_in_grid(mut bytes: &[u8], servers: usize) -> Result<Self, CloseReason> {
        let value = Self(bytes.into());
        first_id::take(&mut bytes);
        match bytes.first() {
            Some(b'-') if value.is_noop() => {}
            Some(b'+') => {
                let change = value.change().ok_or(CloseReason::Malformed)?;
                if change.members.ids().any(|id| id as usize >= servers) {
                    return Err(CloseReason::OutsideGrid);
                }
            }
            Some(b'0'..=b'9') => Entries::check(bytes, servers)?,
            Some(_) | None => return Err(CloseReason::Malformed),
        }
        Ok(value)
    }

    /// Returns the change of the members, if the value is one.
    #[must_use]
    pub fn change(&self) -> Option<Change> {
        let text = core::str::from_utf8(self.0.strip_prefix(b"+")?).ok()?;
        let (after, members) = text.split_once(' ')?;
        Some(Change {
            after: after.parse().ok()?,
            members: Members::parse(members)?,
        })
    }

    /// Returns the encoded value.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether the value is a no-op.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        *self.0 == *NOOP
    }

    pub(crate) fn has_command(&self) -> bool {
        !matches!(self.0.first(), Some(b'-' | b'+'))
    }

    /// Returns the commands in order as strings, skipping any that are not valid UTF-8.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.commands().filter_map(Entry::text)
    }

    /// Returns the commands in order.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Entry<'_, [u8]>> {
        let mut entries = if self.has_command() {
            self.bytes()
        } else {
            b""
        };
        first_id::take(&mut entries);
        Entries::of(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use chatroom_consensus::Value as _;
    use proptest::prelude::*;

    fn entry(server: u32, number: u64, command: &str) -> Entry<'_, [u8]> {
        Entry {
            server,
            epoch: u64::MAX,
            number,
            after: number - 1,
            command: command.as_bytes(),
        }
    }

    #[test]
    fn batches_keep_any_commands_in_order() {
        let entries = [
            entry(1023, 1, "7 a"),
            entry(0, u64::MAX, "3 0 1 1 0 x"),
            entry(2, 9, "ä"),
            entry(2, 10, "b c"),
        ];
        let mut batch = Batch::default();
        for entry in &entries {
            let before = batch.bytes().len();
            batch.push(entry);
            assert!(batch.bytes().len() - before <= Entry::<str>::OVERHEAD + entry.command.len());
        }
        let text = core::str::from_utf8(batch.bytes()).expect("they are text");
        assert!(text.ends_with("2 2 18446744073709551615 9 8 ä3 =b c"));
        let value = Value::parse(text).expect("it is whole");
        assert_eq!(value.commands().collect::<Vec<_>>(), entries);
        assert_eq!(value.entries().last().map(|last| last.command), Some("b c"));
        assert_eq!(Value::parse("-"), Some(Value::default()));
        assert_eq!(Value::default().entries().count(), 0);
        let change = Value::parse("+9 0:17,2:23").expect("it is whole");
        assert_eq!(change.entries().count(), 0);
        assert_eq!(
            change.change().map(|change| Value::of(&change)),
            Some(change)
        );
        for text in [
            "",
            "=",
            "1 0 1 1 0 ",
            "2 0 1 1 0 a",
            "1 0 1 1 0 ab",
            "1 0 1 1 a",
            "1 =a",
            "-1 0 1 1 0 a",
            "+9",
            "+x 0:1",
            "+9 0:1,",
        ] {
            assert_eq!(Value::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn encoded_entries_can_be_appended() {
        let entries = [
            entry(2, 9, "a"),
            entry(2, 10, "b c"),
            entry(0, 1, "=d"),
            entry(0, 2, "e"),
            entry(0, 3, "f"),
        ];
        let mut whole = Batch::default();
        let mut copied = Batch::with_capacity(9);
        entries.iter().for_each(|entry| whole.push(entry));
        let mut parsed = Entries::of(whole.bytes());
        copied.push(&parsed.next().expect("it is the first"));
        let end = parsed.rest().len() - "1 =f".len();
        copied.extend(&parsed.rest()[..end], &entries[3]);
        copied.push(&entries[4]);
        assert_eq!(copied.bytes(), whole.bytes());
    }

    #[test]
    fn bytes_are_shown_as_a_line_of_text() {
        let mut batch = Batch::default();
        let command = b"put k \n17 \xff\n% and some more".as_slice();
        batch.push(&Entry {
            command,
            ..entry(1, 2, "")
        });
        batch.push(&entry(1, 3, "plain"));
        let value = Value::batch(&batch);
        assert_eq!(value.entries().count(), 1, "one is text");
        let shown = Value::parse(&format!("{value}")).expect("it is one line");
        let shown: Vec<_> = shown.entries().map(|entry| entry.command).collect();
        assert_eq!(shown, ["put k %ff%0a%25%20and%20some%20more", "plain"]);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "[-+:0-9 aä]{0,40}") {
            if let Some(value) = Value::parse(&text) {
                let buffer_announcement = value.entries().count() > 0;
                prop_assert!(value.is_noop() || buffer_announcement != value.change().is_some());
            }
        }
    }
}
