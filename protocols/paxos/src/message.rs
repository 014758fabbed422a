//! Messages between servers: a word and its fields, with a space between them. The last field may
//! have any bytes.

use crate::line::{Field, line};
use crate::value::{Entries, Value};
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, Status};
use chatroom_core::CloseReason;
use chatroom_store::replica::budget::Allowance;
use chatroom_store::replica::escape::split_word;
use chatroom_store::replica::numbers::whole_number;
use chatroom_store::replica::read_index::ReadId;

/// A message of the consensus module.
pub(crate) type PaxosMessage = chatroom_consensus::Message<Value>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// A message of the consensus module.
    Paxos(PaxosMessage),
    /// A chunk of a snapshot, for a peer that needs compacted slots. The snapshot covers all slots
    /// below `slot` and has `length` bytes in total; `bytes` start at `offset`.
    SnapshotChunk {
        slot: u64,
        length: u64,
        offset: u64,
        bytes: &'a [u8],
    },
    /// Requests the snapshot taken at `slot`, from the byte `offset` on.
    FetchSnapshot { slot: u64, offset: u64 },
    /// Asks the leader to propose commands. Holds the remaining number of forwarding hops, and the
    /// commands, each an encoded [`Entry`](crate::Entry).
    Request(u8, &'a [u8]),
    /// Asks the leader to propose a membership change. Holds the remaining number of forwarding
    /// hops, and the change.
    Change(u8, Value),
    /// Asks the leader for a read index. Holds the remaining number of forwarding hops, and the
    /// request's id.
    Read(u8, ReadId),
    /// The leader's read index: the requester may serve its reads once it has applied all slots
    /// below this one.
    ReadIndex(ReadId, u64),
    /// Checks leadership for a read index: asks the receiver to confirm that it has promised no
    /// higher ballot. The reply echoes the round number.
    Confirm(Ballot, u64),
    /// The positive answer to [`Confirm`](Self::Confirm).
    Confirmed(Ballot, u64),
    /// Which writes the sender's disk has room for. It is written as a confirmation of the ballot
    /// 0.0, with which nobody leads, because that is the form that 0.1.6 reads.
    Allowance(Allowance),
    /// The leader's checksums and release.
    Checksums(Checksums, &'a str),
    /// A follower's report of whether its checksums matched the leader's at this slot.
    Compared(u64, bool),
    /// The state of the receiver differs from that of most servers at this slot.
    Diverged(u64),
}

/// The encoding of an absent optional field.
const NONE: &[u8] = b"-";

/// Encodes a message of the consensus module.
fn encode_paxos(message: &PaxosMessage) -> Vec<u8> {
    use Field::{Ballot, Bytes, Number};
    match *message {
        PaxosMessage::Disk(disk) => line("disk", &[Number(disk)]),
        PaxosMessage::Status(status) => line(
            "status",
            &[
                status.leading.map_or(Bytes(NONE), Ballot),
                Number(status.quorate.into()),
                Number(status.knows_leader.into()),
                Number(status.frontier),
            ],
        ),
        PaxosMessage::PreVote(number, from) => line("ask", &[Number(number), Number(from)]),
        PaxosMessage::PreVoteGranted(number) => line("yes", &[Number(number)]),
        PaxosMessage::P1a(ballot, from) => line("p1a", &[Ballot(ballot), Number(from)]),
        PaxosMessage::Pvalue(ballot, slot, at, ref value) => {
            let value = Bytes(value.bytes());
            line("pvalue", &[Ballot(ballot), Number(slot), Ballot(at), value])
        }
        PaxosMessage::P1b(ballot) => line("p1b", &[Ballot(ballot)]),
        PaxosMessage::P2a(ballot, slot, ref value) => {
            line("p2a", &[Ballot(ballot), Number(slot), Bytes(value.bytes())])
        }
        PaxosMessage::P2b(ballot, slot, count) => {
            line("p2b", &[Ballot(ballot), Number(slot), Number(count)])
        }
        PaxosMessage::Nack(promised) => line("nack", &[Ballot(promised)]),
        PaxosMessage::Decide(ballot, slot) => line("decide", &[Ballot(ballot), Number(slot)]),
        PaxosMessage::Chosen(slot, ref value) => {
            line("chosen", &[Number(slot), Bytes(value.bytes())])
        }
        PaxosMessage::Learn(from) => line("learn", &[Number(from)]),
        PaxosMessage::Tip(frontier) => line("tip", &[Number(frontier)]),
    }
}

/// Returns the reason for closing a link whose peer sent this invalid field.
#[cold]
fn fault(field: &[u8]) -> CloseReason {
    match core::str::from_utf8(field) {
        Ok(_) => CloseReason::Malformed,
        Err(_) => CloseReason::NotUtf8,
    }
}

struct Fields<'a> {
    /// What follows the last field and its space; `None` after the end.
    rest: Option<&'a [u8]>,
    servers: usize,
}

impl<'a> Fields<'a> {
    /// Returns the next field.
    fn next(&mut self) -> Result<&'a [u8], CloseReason> {
        let rest = self.rest.ok_or(CloseReason::Malformed)?;
        let (field, rest) = match split_word(rest) {
            Some((field, rest)) => (field, Some(rest)),
            None => (rest, None),
        };
        self.rest = rest;
        Some(field)
            .filter(|field| !field.is_empty())
            .ok_or(CloseReason::Malformed)
    }

    fn text(&mut self) -> Result<&'a str, CloseReason> {
        core::str::from_utf8(self.next()?).map_err(|_| CloseReason::NotUtf8)
    }

    /// Reads the next field, unless it is absent.
    fn optional<T>(
        &mut self,
        read: fn(&mut Self) -> Result<T, CloseReason>,
    ) -> Result<Option<T>, CloseReason> {
        let rest = self.rest;
        if self.next()? == NONE {
            return Ok(None);
        }
        self.rest = rest;
        read(self).map(Some)
    }

    /// Returns all that is left.
    fn rest(&mut self) -> Result<&'a [u8], CloseReason> {
        let rest = self.rest.take().filter(|rest| !rest.is_empty());
        rest.ok_or(CloseReason::Malformed)
    }

    fn read<T: TryFrom<u64>>(&mut self) -> Result<T, CloseReason> {
        let field = self.next()?;
        whole_number(field).ok_or_else(|| fault(field))
    }

    /// Checks that `server` is the id of a configured server.
    fn server(&self, server: u32) -> Result<u32, CloseReason> {
        if (server as usize) < self.servers {
            Ok(server)
        } else {
            Err(CloseReason::OutsideGrid)
        }
    }

    fn any_ballot(&mut self) -> Result<Ballot, CloseReason> {
        let field = self.next()?;
        let mut numbers = field.splitn(2, |byte| *byte == b'.');
        let round = numbers.next();
        let server = numbers.next();
        let numbers = round
            .and_then(whole_number)
            .zip(server.and_then(whole_number));
        let (round, server) = numbers.ok_or_else(|| fault(field))?;
        Ok(Ballot { round, server })
    }

    /// Reads a ballot, and checks that its owner is a configured server.
    fn ballot(&mut self) -> Result<Ballot, CloseReason> {
        let ballot = self.any_ballot()?;
        self.server(ballot.server)?;
        Ok(ballot)
    }

    fn read_id(&mut self) -> Result<ReadId, CloseReason> {
        let server = self.read()?;
        Ok(ReadId {
            server: self.server(server)?,
            epoch: self.read()?,
            number: self.read()?,
        })
    }

    fn flag(&mut self) -> Result<bool, CloseReason> {
        match self.next()? {
            b"0" => Ok(false),
            b"1" => Ok(true),
            field => Err(fault(field)),
        }
    }

    fn value(&mut self) -> Result<Value, CloseReason> {
        Value::parse_in_grid(self.rest()?, self.servers)
    }

    fn entries(&mut self) -> Result<&'a [u8], CloseReason> {
        let entries = self.rest()?;
        Entries::check(entries, self.servers)?;
        Ok(entries)
    }
}

/// Parses a message in a cluster of `servers` servers. If the sender runs a newer protocol version
/// (`is_newer`), an unknown message type yields `None` and extra trailing fields are skipped. This
/// is safe because newer releases send older ones only additions that may be ignored.
///
/// # Errors
/// The reason to close the link.
pub(crate) fn parse(
    body: &[u8],
    servers: usize,
    is_newer: bool,
) -> Result<Option<Message<'_>>, CloseReason> {
    let rest = Some(body);
    let mut fields = Fields { rest, servers };
    let word = fields.next()?;
    let message = match word {
        b"piece" => Message::SnapshotChunk {
            slot: fields.read()?,
            length: fields.read()?,
            offset: fields.read()?,
            bytes: fields.rest()?,
        },
        b"fetch" => Message::FetchSnapshot {
            slot: fields.read()?,
            offset: fields.read()?,
        },
        b"request" => Message::Request(fields.read()?, fields.entries()?),
        b"change" => Message::Change(fields.read()?, fields.value()?),
        b"read" => Message::Read(fields.read()?, fields.read_id()?),
        b"readat" => Message::ReadIndex(fields.read_id()?, fields.read()?),
        b"confirm" => Message::Confirm(fields.ballot()?, fields.read()?),
        b"confirmed" => match (fields.ballot()?, fields.read()?) {
            (Ballot { round: 0, .. }, number) => Message::Allowance(Allowance::from_number(number)),
            (ballot, number) => Message::Confirmed(ballot, number),
        },
        b"sums" => Message::Checksums(
            Checksums {
                slot: fields.read()?,
                log: LogChecksum {
                    from: fields.read()?,
                    checksum: fields.read()?,
                },
                state: fields.optional(Fields::read)?,
            },
            fields.text()?,
        ),
        b"compared" => Message::Compared(fields.read()?, fields.flag()?),
        b"outvoted" => Message::Diverged(fields.read()?),
        _ => match parse_paxos(word, &mut fields)? {
            Some(message) => Message::Paxos(message),
            None if is_newer && core::str::from_utf8(word).is_ok() => return Ok(None),
            None => return Err(fault(word)),
        },
    };
    if fields.rest.is_some() && !is_newer {
        return Err(CloseReason::Malformed);
    }
    Ok(Some(message))
}

/// Parses a message of the consensus module; returns `None` if `word` names no such message.
fn parse_paxos(word: &[u8], fields: &mut Fields<'_>) -> Result<Option<PaxosMessage>, CloseReason> {
    Ok(Some(match word {
        b"disk" => PaxosMessage::Disk(fields.read()?),
        b"status" => PaxosMessage::Status(Status {
            leading: fields.optional(Fields::ballot)?,
            quorate: fields.flag()?,
            knows_leader: fields.flag()?,
            frontier: fields.read()?,
        }),
        b"ask" => PaxosMessage::PreVote(fields.read()?, fields.read()?),
        b"yes" => PaxosMessage::PreVoteGranted(fields.read()?),
        b"p1a" => PaxosMessage::P1a(fields.ballot()?, fields.read()?),
        b"pvalue" => PaxosMessage::Pvalue(
            fields.ballot()?,
            fields.read()?,
            fields.any_ballot()?,
            fields.value()?,
        ),
        b"p1b" => PaxosMessage::P1b(fields.ballot()?),
        b"p2a" => PaxosMessage::P2a(fields.ballot()?, fields.read()?, fields.value()?),
        b"p2b" => PaxosMessage::P2b(fields.ballot()?, fields.read()?, fields.read()?),
        b"nack" => PaxosMessage::Nack(fields.ballot()?),
        b"decide" => PaxosMessage::Decide(fields.ballot()?, fields.read()?),
        b"chosen" => PaxosMessage::Chosen(fields.read()?, fields.value()?),
        b"learn" => PaxosMessage::Learn(fields.read()?),
        b"tip" => PaxosMessage::Tip(fields.read()?),
        _ => return Ok(None),
    }))
}

impl Message<'_> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        use Field::{Ballot, Bytes, Number};
        match *self {
            Self::Paxos(ref message) => encode_paxos(message),
            Self::SnapshotChunk {
                slot,
                length,
                offset,
                bytes,
            } => line(
                "piece",
                &[Number(slot), Number(length), Number(offset), Bytes(bytes)],
            ),
            Self::FetchSnapshot { slot, offset } => line("fetch", &[Number(slot), Number(offset)]),
            Self::Request(hops, entries) => line("request", &[Number(hops.into()), Bytes(entries)]),
            Self::Change(hops, ref value) => {
                line("change", &[Number(hops.into()), Bytes(value.bytes())])
            }
            Self::Read(
                hops,
                ReadId {
                    server,
                    epoch,
                    number,
                },
            ) => line(
                "read",
                &[hops.into(), server.into(), epoch, number].map(Number),
            ),
            Self::ReadIndex(
                ReadId {
                    server,
                    epoch,
                    number,
                },
                slot,
            ) => line("readat", &[server.into(), epoch, number, slot].map(Number)),
            Self::Confirm(ballot, number) => line("confirm", &[Ballot(ballot), Number(number)]),
            Self::Allowance(allowance) => {
                Self::Confirmed(Default::default(), allowance.to_number()).encode()
            }
            Self::Confirmed(ballot, number) => line("confirmed", &[Ballot(ballot), Number(number)]),
            Self::Checksums(Checksums { slot, log, state }, release) => {
                let [slot, from, checksum] = [slot, log.from, log.checksum].map(Number);
                let state = state.map_or(Bytes(NONE), Number);
                line(
                    "sums",
                    &[slot, from, checksum, state, Bytes(release.as_bytes())],
                )
            }
            Self::Compared(slot, same) => line("compared", &[slot, same.into()].map(Number)),
            Self::Diverged(slot) => line("outvoted", &[Number(slot)]),
        }
    }

    /// Returns the message's payload: a value, commands or a snapshot chunk. Empty for other
    /// messages.
    pub(crate) fn body(&self) -> &[u8] {
        if let Self::Paxos(
            PaxosMessage::Pvalue(_, _, _, value)
            | PaxosMessage::P2a(_, _, value)
            | PaxosMessage::Chosen(_, value),
        )
        | Self::Change(_, value) = self
        {
            value.bytes()
        } else if let Self::Request(_, bytes) | Self::SnapshotChunk { bytes, .. } = self {
            bytes
        } else {
            &[]
        }
    }
}

/// A running checksum over the values of consecutive slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogChecksum {
    /// The first slot covered. It is not 0 if the state was restored without a checksum, from a
    /// peer's snapshot or from files that have none.
    pub(crate) from: u64,
    pub(crate) checksum: u64,
}

/// The checksums of a server's log and state at one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Checksums {
    /// The first slot that is not applied.
    pub(crate) slot: u64,
    pub(crate) log: LogChecksum,
    /// The checksum of the serialised state, if it was computed. It is comparable only within one
    /// release, since the serialisation may change.
    pub(crate) state: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::OVERHEAD;
    use alloc::vec;
    use proptest::prelude::*;

    #[test]
    fn messages_round_trip() {
        let ballot = Ballot {
            round: u64::MAX,
            server: 1023,
        };
        let at = Ballot {
            round: 7,
            server: 0,
        };
        let entries = "14 1 5 2 1 two words = -1";
        let value = Value::parse(entries).expect("an entry");
        let slot = u64::MAX;
        let from = 3;
        let frontier = 4;
        let number = u64::MAX;
        let count = u64::MAX;
        let length = u64::MAX;
        let epoch = 3;
        let hops = 1;
        let server = 1023;
        let bytes = b" two  words\n\xff";
        let status = Status {
            leading: Some(ballot),
            quorate: true,
            knows_leader: false,
            frontier: u64::MAX,
        };
        let change = Value::parse("+9 0:17,2:23").expect("a change");
        let paxos = [
            PaxosMessage::Disk(u64::MAX),
            PaxosMessage::Status(status),
            PaxosMessage::Status(Status::default()),
            PaxosMessage::PreVote(number, from),
            PaxosMessage::PreVoteGranted(2),
            PaxosMessage::P1a(ballot, from),
            PaxosMessage::Pvalue(ballot, slot, at, value.clone()),
            PaxosMessage::Pvalue(ballot, slot, at, Value::default()),
            PaxosMessage::P1b(ballot),
            PaxosMessage::P2a(ballot, slot, value.clone()),
            PaxosMessage::P2b(ballot, slot, count),
            PaxosMessage::Nack(at),
            PaxosMessage::Decide(ballot, slot),
            PaxosMessage::Chosen(slot, value),
            PaxosMessage::Learn(from),
            PaxosMessage::Tip(frontier),
        ];
        let mut all = vec![
            Message::Change(hops, change),
            Message::SnapshotChunk {
                slot,
                length,
                offset: u64::MAX,
                bytes,
            },
            Message::FetchSnapshot { slot, offset: 7 },
            Message::Request(hops, entries.as_bytes()),
            Message::Read(
                hops,
                ReadId {
                    server,
                    epoch,
                    number,
                },
            ),
            Message::ReadIndex(
                ReadId {
                    server,
                    epoch,
                    number,
                },
                slot,
            ),
            Message::Confirm(ballot, number),
            Message::Confirmed(ballot, number),
            Message::Allowance(Allowance::Deletes),
            Message::Allowance(Allowance::Growth(number.max(4))),
            Message::Checksums(
                Checksums {
                    slot,
                    log: LogChecksum {
                        from: u64::MAX,
                        checksum: u64::MAX,
                    },
                    state: None,
                },
                "10.20.30",
            ),
            Message::Compared(slot, true),
            Message::Diverged(slot),
        ];
        all.extend(paxos.map(Message::Paxos));
        for message in all {
            let encoded = message.encode();
            let parsed = parse(&encoded, 1024, false);
            assert_eq!(parsed, Ok(Some(message.clone())), "{message:?}");
            assert!(encoded.len() < OVERHEAD, "{message:?}");
        }
    }

    /// Releases read each other's messages.
    #[test]
    fn messages_keep_their_bytes() {
        for line in [
            "disk 18446744073709551615",
            "status 10.1 1 0 9999",
            "status - 0 1 0",
            "ask 1 2",
            "yes 3",
            "p1a 1.0 100",
            "pvalue 2.1 5 1.7 -",
            "p1b 1000.1",
            "p2a 3.1 10000 3 1 5 2 1 a b",
            "p2b 3.1 10 99",
            "nack 4.0",
            "decide 3.1 9",
            "chosen 9 +0 0:17",
            "learn 0",
            "tip 7",
            "piece 1 2 3  a ",
            "fetch 1 2",
            "request 1 1 1 5 2 1 a",
            "change 0 +0 1:17",
            "read 0 1 2 3",
            "readat 1 2 3 4",
            "confirm 3.1 2",
            "confirmed 3.1 2",
            "sums 1 2 3 - 1.0.0",
            "sums 1 2 3 4 1.0.0",
            "compared 5 1",
            "outvoted 5",
        ] {
            let message = parse(line.as_bytes(), 2, false).expect(line).expect(line);
            assert_eq!(message.encode(), line.as_bytes(), "{line}");
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for line in [
            "",
            "p1a",
            "p1a ",
            "p1a 1.0",
            "p1a 1 0",
            "p1a 1.0 x",
            "p2a 1.0 2 word",
            "p2a 1.0 2 =",
            "status - 2 0 0",
            "status - 1 0",
            "decide 1",
            "chosen 1 =",
            "ask 1",
            "request 1",
            "hello 1",
            "p1b 1.0 2",
            "nack -1.0",
            "nack 1.",
            "nack .0",
            "nack 1.0.0",
            "nack 1.4294967296",
            "tip 18446744073709551616",
        ] {
            assert_eq!(
                parse(line.as_bytes(), 2, false),
                Err(CloseReason::Malformed),
                "{line:?}"
            );
        }
        assert_eq!(parse(b"decide \xff 1", 2, true), Err(CloseReason::NotUtf8));
    }

    #[test]
    fn additions_of_a_newer_release_are_skipped() {
        let tip = Message::Paxos(PaxosMessage::Tip(7));
        for (line, known) in [
            ("tip 7 later 8", Some(tip)),
            ("later 1", None),
            ("later", None),
        ] {
            assert_eq!(parse(line.as_bytes(), 2, true), Ok(known), "{line}");
            let refused = Err(CloseReason::Malformed);
            assert_eq!(parse(line.as_bytes(), 2, false), refused, "{line}");
        }
        assert_eq!(parse(b"tip", 2, true), Err(CloseReason::Malformed));
    }

    #[test]
    fn servers_outside_the_grid_are_rejected() {
        for line in [
            "p1a 1.2 0",
            "p2a 1.0 2 1 2 5 1 0 a",
            "p2a 1.0 2 1 0 5 1 0 a1 =a1 2 5 1 0 a",
            "chosen 1 +9 0:17,2:23",
            "request 1 1 2 5 1 0 a",
            "read 1 2 5 1",
            "status 1.2 1 1 0",
        ] {
            let read = |servers| parse(line.as_bytes(), servers, false);
            assert_eq!(read(2), Err(CloseReason::OutsideGrid), "{line:?}");
            assert!(read(3).is_ok(), "{line:?}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(
            line in proptest::collection::vec(any::<u8>(), 0..60)
        ) {
            let _ = (parse(&line, 2, false), parse(&line, 2, true));
        }
    }
}
