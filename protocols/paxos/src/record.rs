//! The storage format: a log of records, each a letter and its fields, and the newest snapshot.

use crate::line::{Field, line};
use crate::value::Value;
use alloc::vec::Vec;
use chatroom_store::replica::escape::split_word;
use core::str::FromStr;

/// A record of the log. A later record may replace a slot's accepted value, but never lowers a
/// promise or changes a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// The identity of this disk, assigned when it was first used.
    Disk(u64),
    /// The epoch of one run of the server process. Each restart stores a higher one.
    Epoch(u64),
    /// A record of the consensus module.
    Paxos(PaxosRecord),
}

/// A record of the consensus module.
pub(crate) type PaxosRecord = chatroom_consensus::Record<Value>;

impl Record {
    pub(crate) fn encode(&self) -> Vec<u8> {
        use Field::{Ballot, Bytes, Number};
        match self {
            Self::Disk(disk) => line("i", &[Number(*disk)]),
            Self::Epoch(epoch) => line("e", &[Number(*epoch)]),
            Self::Paxos(PaxosRecord::Promised(ballot)) => line("p", &[Ballot(*ballot)]),
            Self::Paxos(PaxosRecord::Accepted(slot, ballot, value)) => {
                line("a", &[Number(*slot), Ballot(*ballot), Bytes(value.bytes())])
            }
            Self::Paxos(PaxosRecord::Decided(slot)) => line("d", &[Number(*slot)]),
            Self::Paxos(PaxosRecord::Learned(slot, value)) => {
                line("v", &[Number(*slot), Bytes(value.bytes())])
            }
        }
    }

    /// Parses a record of a grid with at most `servers` servers. Returns `None` if the bytes are
    /// not such a record: skipping one could break a promise.
    pub(crate) fn read(bytes: &[u8], servers: usize) -> Option<Self> {
        let value = |bytes| Value::parse_in_grid(bytes, servers).ok();
        let (kind, rest) = split_word(bytes)?;
        // A later release may add fields here that an earlier one can ignore.
        let (first, others) = split_word(rest).unwrap_or((rest, b""));
        let record = match kind {
            b"i" => return Some(Self::Disk(field(first)?)),
            b"e" => return Some(Self::Epoch(field(first)?)),
            b"p" => PaxosRecord::Promised(field(first)?),
            b"a" => {
                let (ballot, bytes) = split_word(others)?;
                PaxosRecord::Accepted(field(first)?, field(ballot)?, value(bytes)?)
            }
            b"d" => PaxosRecord::Decided(field(first)?),
            b"v" => PaxosRecord::Learned(field(first)?, value(others)?),
            _ => return None,
        };
        Some(Self::Paxos(record))
    }
}

fn field<T: FromStr>(bytes: &[u8]) -> Option<T> {
    core::str::from_utf8(bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_consensus::Ballot;

    #[test]
    fn records_round_trip() {
        let ballot = Ballot {
            round: 3,
            server: 2,
        };
        let value = Value::parse("8 0 1 1 0 7 a word").expect("one entry");
        for record in [
            Record::Disk(17),
            Record::Epoch(7),
            Record::Paxos(PaxosRecord::Promised(ballot)),
            Record::Paxos(PaxosRecord::Accepted(9, ballot, value.clone())),
            Record::Paxos(PaxosRecord::Accepted(0, ballot, Value::default())),
            Record::Paxos(PaxosRecord::Decided(4)),
            Record::Paxos(PaxosRecord::Learned(5, value)),
        ] {
            assert_eq!(Record::read(&record.encode(), 9), Some(record));
        }
        for stored in [
            "i 17",
            "e 7",
            "p 3.2",
            "a 9 3.2 1 0 1 1 0 a",
            "d 4",
            "v 5 -",
        ] {
            let record = Record::read(stored.as_bytes(), 9).expect(stored);
            assert_eq!(record.encode(), stored.as_bytes());
        }
        assert_eq!(Record::read(b"e 7 later", 9), Some(Record::Epoch(7)));
        assert_eq!(Record::read(b"x 1", 9), None);
    }
}
