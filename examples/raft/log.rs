//! The persistent state: the current term, the vote and the log entries (§3.8).
//!
//! Each change takes effect in memory immediately, and is appended to a volume as one record. A
//! restart replays the records:
//!
//! - `term TERM [VOTE]` sets the term and the vote.
//! - `after INDEX ENTRY...` replaces all entries after an index.

use super::{Context, RaftEvent};
use chatroom_machine::{Volume, VolumeId, VolumeKind};
use std::fmt;

pub(super) const VOLUME: Volume = Volume {
    name: "raft",
    kind: VolumeKind::Log,
};

/// Identifies an entry. Of two logs, the one whose last position is greater is more up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) term: u64,
    /// Entries are numbered from 1. Index 0 stands for the start of the log, and has term 0.
    pub(super) index: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) value: String,
}

/// A log entry, encoded as `TERM:KEY=VALUE` or `TERM:no-op`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) term: u64,
    pub(super) write: Option<Write>,
}

impl Entry {
    fn parse(word: &str) -> Option<Self> {
        let (term, command) = word.split_once(':')?;
        let write = if command == "no-op" {
            None
        } else {
            let (key, value) = command.split_once('=')?;
            let key = key.to_owned();
            let value = value.to_owned();
            Some(Write { key, value })
        };
        let term = term.parse().ok()?;
        Some(Self { term, write })
    }

    pub(super) fn parse_all(words: &[&str]) -> Option<Vec<Self>> {
        words.iter().copied().map(Self::parse).collect()
    }

    /// Encodes entries, with a space before each.
    pub(super) fn encode_all(entries: &[Self]) -> String {
        entries.iter().map(|entry| format!(" {entry}")).collect()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.write {
            Some(Write { key, value }) => write!(f, "{}:{key}={value}", self.term),
            None => write!(f, "{}:no-op", self.term),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) term: u64,
    pub(super) vote: Option<u32>,
    pub(super) entries: Vec<Entry>,
    pub(super) recovery_error: Option<String>,
}

impl Log {
    pub(super) fn last(&self) -> Position {
        Position {
            term: self.entries.last().map_or(0, |entry| entry.term),
            index: self.entries.len(),
        }
    }

    /// Returns the position at `index`, or `None` if the log is shorter.
    pub(super) fn position(&self, index: usize) -> Option<Position> {
        let prefix = self.entries.get(..index)?;
        let term = prefix.last().map_or(0, |entry| entry.term);
        Some(Position { term, index })
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.position(position.index) == Some(position)
    }

    /// Returns the index to try after a mismatch at `index`. Skipping the whole conflicting term
    /// saves a round trip per entry.
    pub(super) fn before_conflict(&self, index: usize) -> usize {
        match self.position(index) {
            Some(Position { term, .. }) => self.entries.partition_point(|entry| entry.term < term),
            None => self.entries.len(),
        }
    }

    pub(super) fn set_term_and_vote(&mut self, cx: &mut Context<'_>, term: u64, vote: Option<u32>) {
        (self.term, self.vote) = (term, vote);
        let record = match vote {
            Some(vote) => format!("term {term} {vote}"),
            None => format!("term {term}"),
        };
        cx.store(VolumeId(0), record);
    }

    pub(super) fn replace_after(&mut self, cx: &mut Context<'_>, after: usize, entries: &[Entry]) {
        self.entries.truncate(after);
        self.entries.extend_from_slice(entries);
        let record = format!("after {after}{}", Entry::encode_all(entries));
        cx.store(VolumeId(0), record);
        if cx.observes() {
            let entries = entries.to_vec();
            cx.emit(RaftEvent::Appended { after, entries });
        }
    }

    pub(super) fn recover(&mut self, number: u64, record: &[u8]) {
        if self.recovery_error.is_none() && self.replay(record).is_none() {
            self.recovery_error = Some(format!(
                "record {number} is \"{}\": expected a term, or entries that continue the log",
                record.escape_ascii()
            ));
        }
    }

    /// Applies a record. Returns `None` if it is invalid.
    fn replay(&mut self, record: &[u8]) -> Option<()> {
        let words: Vec<_> = str::from_utf8(record).ok()?.split(' ').collect();
        match &words[..] {
            ["term", term] => (self.term, self.vote) = (term.parse().ok()?, None),
            ["term", term, vote] => {
                (self.term, self.vote) = (term.parse().ok()?, Some(vote.parse().ok()?));
            }
            ["after", index, entries @ ..] => {
                let after = self.position(index.parse().ok()?)?;
                self.entries.truncate(after.index);
                self.entries.extend(Entry::parse_all(entries)?);
            }
            _ => return None,
        }
        Some(())
    }
}
