//! The encoding of consensus: the messages between replicas, and the records that they store.

use crate::codec::{Read, Write};
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, Bytes, Change, Members, Message, Record, Status};

pub(crate) fn write_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    out.number(ballot.round);
    out.number(ballot.server.into());
}

/// Reads a ballot, and fails unless its replica id is below `replicas`.
pub(crate) fn ballot(from: &mut &[u8], replicas: u32) -> Option<Ballot> {
    let round = from.number()?;
    let server = from.small()?;
    (server < replicas).then_some(Ballot { round, server })
}

fn write_value(out: &mut Vec<u8>, value: &Bytes) {
    match value {
        Bytes::Noop => out.push(0),
        Bytes::Change(change) => {
            out.push(1);
            out.number(change.after);
            out.bytes(change.members.to_string().as_bytes());
        }
        Bytes::Data(bytes) => {
            out.push(2);
            out.bytes(bytes);
        }
    }
}

fn value(from: &mut &[u8], replicas: u32) -> Option<Bytes> {
    Some(match from.byte()? {
        0 => Bytes::Noop,
        1 => {
            let after = from.number()?;
            let members = Members::parse(from.text()?)?;
            if members.is_empty() || members.ids().any(|id| id >= replicas) {
                return None;
            }
            Bytes::Change(Change { after, members })
        }
        2 => Bytes::Data(from.bytes()?.into()),
        _ => return None,
    })
}

pub(crate) fn write_message(out: &mut Vec<u8>, message: &Message<Bytes>) {
    let mut simple = |tag, numbers: &[u64]| {
        out.push(tag);
        numbers.iter().for_each(|number| out.number(*number));
    };
    match message {
        Message::Disk(disk) => simple(0, &[*disk]),
        Message::Status(status) => {
            let flags = [
                status.leading.is_some(),
                status.quorate,
                status.knows_leader,
            ];
            let flags = (0u64..)
                .zip(flags)
                .map(|(at, is_set)| u64::from(is_set) << at);
            simple(1, &[flags.sum(), status.frontier]);
            if let Some(ballot) = status.leading {
                write_ballot(out, ballot);
            }
        }
        Message::PreVote(number, slot) => simple(2, &[*number, *slot]),
        Message::PreVoteGranted(number) => simple(3, &[*number]),
        Message::P1a(ballot, slot) => simple(4, &[ballot.round, ballot.server.into(), *slot]),
        Message::Pvalue(ballot, slot, at, value) => {
            simple(5, &[ballot.round, ballot.server.into(), *slot]);
            write_ballot(out, *at);
            write_value(out, value);
        }
        Message::P1b(ballot) => simple(6, &[ballot.round, ballot.server.into()]),
        Message::P2a(ballot, slot, value) => {
            simple(7, &[ballot.round, ballot.server.into(), *slot]);
            write_value(out, value);
        }
        Message::P2b(ballot, slot, count) => {
            simple(8, &[ballot.round, ballot.server.into(), *slot, *count]);
        }
        Message::Nack(ballot) => simple(9, &[ballot.round, ballot.server.into()]),
        Message::Decide(ballot, slot) => simple(10, &[ballot.round, ballot.server.into(), *slot]),
        Message::Chosen(slot, value) => {
            simple(11, &[*slot]);
            write_value(out, value);
        }
        Message::Learn(slot) => simple(12, &[*slot]),
        Message::Tip(frontier) => simple(13, &[*frontier]),
    }
}

pub(crate) fn read_message(from: &mut &[u8], replicas: u32) -> Option<Message<Bytes>> {
    Some(match from.byte()? {
        0 => Message::Disk(from.number()?),
        1 => {
            let flags = from.number()?;
            let frontier = from.number()?;
            let leading = match flags & 1 {
                0 => None,
                _ => Some(ballot(from, replicas)?),
            };
            Message::Status(Status {
                leading,
                quorate: flags & 2 > 0,
                knows_leader: flags & 4 > 0,
                frontier,
            })
        }
        2 => Message::PreVote(from.number()?, from.number()?),
        3 => Message::PreVoteGranted(from.number()?),
        4 => Message::P1a(ballot(from, replicas)?, from.number()?),
        5 => Message::Pvalue(
            ballot(from, replicas)?,
            from.number()?,
            ballot(from, replicas)?,
            value(from, replicas)?,
        ),
        6 => Message::P1b(ballot(from, replicas)?),
        7 => Message::P2a(
            ballot(from, replicas)?,
            from.number()?,
            value(from, replicas)?,
        ),
        8 => Message::P2b(ballot(from, replicas)?, from.number()?, from.number()?),
        9 => Message::Nack(ballot(from, replicas)?),
        10 => Message::Decide(ballot(from, replicas)?, from.number()?),
        11 => Message::Chosen(from.number()?, value(from, replicas)?),
        12 => Message::Learn(from.number()?),
        13 => Message::Tip(from.number()?),
        _ => return None,
    })
}

pub(crate) fn write_record(out: &mut Vec<u8>, record: &Record<Bytes>) {
    match record {
        Record::Promised(ballot) => {
            out.push(0);
            write_ballot(out, *ballot);
        }
        Record::Accepted(slot, ballot, value) => {
            out.push(1);
            out.number(*slot);
            write_ballot(out, *ballot);
            write_value(out, value);
        }
        Record::Decided(slot) => {
            out.push(2);
            out.number(*slot);
        }
        Record::Learned(slot, value) => {
            out.push(3);
            out.number(*slot);
            write_value(out, value);
        }
    }
}

pub(crate) fn read_record(from: &mut &[u8], replicas: u32) -> Option<Record<Bytes>> {
    Some(match from.byte()? {
        0 => Record::Promised(ballot(from, replicas)?),
        1 => Record::Accepted(
            from.number()?,
            ballot(from, replicas)?,
            value(from, replicas)?,
        ),
        2 => Record::Decided(from.number()?),
        3 => Record::Learned(from.number()?, value(from, replicas)?),
        _ => return None,
    })
}

/// Encodes a group's voter configurations as text, for a snapshot's header.
pub(crate) fn members(memberships: &chatroom_consensus::Memberships) -> String {
    let mut text = String::new();
    memberships.write(&mut text);
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    #[test]
    fn messages_and_records_are_read_as_written() {
        let ballot = |round| Ballot { round, server: 2 };
        let members: Members = [(0, 17), (2, 1 << 40)].into_iter().collect();
        let values = [
            Bytes::Noop,
            Bytes::Data([0, 255, 10][..].into()),
            Bytes::Change(Change { after: 9, members }),
        ];
        let status = Status {
            leading: Some(ballot(3)),
            quorate: true,
            knows_leader: false,
            frontier: 1 << 60,
        };
        let mut messages = vec![
            Message::Disk(5),
            Message::Status(status),
            Message::Status(Status::default()),
            Message::PreVote(1, 2),
            Message::PreVoteGranted(3),
            Message::P1a(ballot(1), 300),
            Message::P1b(ballot(2)),
            Message::P2b(ballot(3), 4, 5),
            Message::Nack(ballot(u64::MAX)),
            Message::Decide(ballot(5), 6),
            Message::Learn(7),
            Message::Tip(8),
        ];
        let mut records = vec![Record::Promised(ballot(1)), Record::Decided(128)];
        for value in values {
            messages.push(Message::Pvalue(ballot(1), 2, ballot(3), value.clone()));
            messages.push(Message::P2a(ballot(1), 2, value.clone()));
            messages.push(Message::Chosen(9, value.clone()));
            records.push(Record::Accepted(1, ballot(2), value.clone()));
            records.push(Record::Learned(1, value));
        }
        for message in messages {
            let mut out = Vec::new();
            write_message(&mut out, &message);
            let mut input = &*out;
            assert_eq!(read_message(&mut input, 3), Some(message));
            assert!(input.is_empty());
        }
        for record in records {
            let mut out = Vec::new();
            write_record(&mut out, &record);
            let mut input = &*out;
            assert_eq!(read_record(&mut input, 3), Some(record));
            assert!(input.is_empty());
        }
        let mut out = Vec::new();
        write_message(&mut out, &Message::P1b(ballot(2)));
        assert_eq!(
            read_message(&mut &*out, 2),
            None,
            "there is no such replica"
        );
    }

    proptest! {
        #[test]
        fn reading_never_panics(bytes: Vec<u8>) {
            let _ = read_message(&mut &*bytes, 3);
            let _ = read_record(&mut &*bytes, 3);
        }
    }
}
