//! Messages between servers: a word and its fields, with a space between them. The last field may have
//! any bytes.

use crate::escape::split_word;
use crate::value::{Entries, Value, encode};
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, Status};
use chatroom_core::CloseReason;
use core::fmt;
use core::str::FromStr;

/// A message of the protocol that decides slots.
pub(crate) type PaxosMessage = chatroom_consensus::Message<Value>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// A message of the protocol that decides slots.
    Paxos(PaxosMessage),
    /// Part of the answer if the requested slots were dropped: the slot below which a snapshot covers
    /// all, its length in bytes, an offset, and the bytes there.
    Piece(u64, u64, u64, &'a [u8]),
    /// Requests more of the snapshot of a slot, starting at an offset.
    Fetch(u64, u64),
    /// Asks the leader to have commands decided, each an [`Entry`](crate::Entry). May be forwarded so
    /// many times.
    Request(u8, &'a [u8]),
    /// Asks the leader to change the members. May be forwarded so many times.
    Change(u8, Value),
    /// Asks the leader how far a server must have applied the log to answer the reads it has
    /// received. May be forwarded so many times.
    Read(u8, Question),
    /// The answer to [`Read`](Self::Read): all slots below this one.
    ReadAt(Question, u64),
    /// Asks whether the receiver has promised no ballot above this one. The answer repeats the
    /// number.
    Confirm(Ballot, u64),
    /// The positive answer to [`Confirm`](Self::Confirm).
    Confirmed(Ballot, u64),
    /// The sums of the leader, and its release. Like the next two, known from version 1 on.
    Sums(Sums, &'a str),
    /// Whether the sender had the same sums at this slot.
    Compared(u64, bool),
    /// The state of the receiver differs from that of most servers at this slot.
    Outvoted(u64),
}

/// The server that asks, its epoch, and the number of the question.
pub(crate) type Question = (u32, u64, u64);

/// Formats everything but the [`body`](Message::body).
impl fmt::Display for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paxos(message) => write_paxos(message, f),
            Self::Piece(slot, length, at, _) => write!(f, "piece {slot} {length} {at} "),
            Self::Fetch(slot, at) => write!(f, "fetch {slot} {at}"),
            Self::Request(hops, _) => write!(f, "request {hops} "),
            Self::Change(hops, _) => write!(f, "change {hops} "),
            Self::Read(hops, (server, epoch, number)) => {
                write!(f, "read {hops} {server} {epoch} {number}")
            }
            Self::ReadAt((server, epoch, number), slot) => {
                write!(f, "readat {server} {epoch} {number} {slot}")
            }
            Self::Confirm(ballot, number) => write!(f, "confirm {ballot} {number}"),
            Self::Confirmed(ballot, number) => write!(f, "confirmed {ballot} {number}"),
            Self::Sums(sums, release) => {
                let LogSum { from, sum } = sums.log;
                write!(f, "sums {} {from} {sum} ", sums.slot)?;
                match sums.state {
                    Some(state) => write!(f, "{state} {release}"),
                    None => write!(f, "- {release}"),
                }
            }
            Self::Compared(slot, same) => write!(f, "compared {slot} {}", u8::from(*same)),
            Self::Outvoted(slot) => write!(f, "outvoted {slot}"),
        }
    }
}

/// Writes a message of the protocol that decides slots.
fn write_paxos(message: &PaxosMessage, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match message {
        PaxosMessage::Disk(disk) => write!(f, "disk {disk}"),
        PaxosMessage::Status(status) => {
            f.write_str("status ")?;
            match status.leading {
                Some(ballot) => write!(f, "{ballot}")?,
                None => f.write_str("-")?,
            }
            let quorate = u8::from(status.quorate);
            let knows_leader = u8::from(status.knows_leader);
            write!(f, " {quorate} {knows_leader} {}", status.frontier)
        }
        PaxosMessage::PreVote(number, from) => write!(f, "ask {number} {from}"),
        PaxosMessage::PreVoteGranted(number) => write!(f, "yes {number}"),
        PaxosMessage::P1a(ballot, from) => write!(f, "p1a {ballot} {from}"),
        PaxosMessage::Pvalue(ballot, slot, at, _) => write!(f, "pvalue {ballot} {slot} {at} "),
        PaxosMessage::P1b(ballot) => write!(f, "p1b {ballot}"),
        PaxosMessage::P2a(ballot, slot, _) => write!(f, "p2a {ballot} {slot} "),
        PaxosMessage::P2b(ballot, slot, count) => write!(f, "p2b {ballot} {slot} {count}"),
        PaxosMessage::Nack(promised) => write!(f, "nack {promised}"),
        PaxosMessage::Decide(ballot, slot) => write!(f, "decide {ballot} {slot}"),
        PaxosMessage::Chosen(slot, _) => write!(f, "chosen {slot} "),
        PaxosMessage::Learn(from) => write!(f, "learn {from}"),
        PaxosMessage::Tip(frontier) => write!(f, "tip {frontier}"),
    }
}

struct Fields<'a> {
    /// What follows the last field and its space; `None` after the end.
    rest: Option<&'a [u8]>,
    servers: usize,
}

impl<'a> Fields<'a> {
    /// Returns the next field.
    fn text(&mut self) -> Result<&'a str, CloseReason> {
        let rest = self.rest.ok_or(CloseReason::Malformed)?;
        let (field, rest) = match split_word(rest) {
            Some((field, rest)) => (field, Some(rest)),
            None => (rest, None),
        };
        self.rest = rest;
        let field = core::str::from_utf8(field).map_err(|_| CloseReason::NotUtf8)?;
        Some(field)
            .filter(|field| !field.is_empty())
            .ok_or(CloseReason::Malformed)
    }

    /// Returns all that is left.
    fn rest(&mut self) -> Result<&'a [u8], CloseReason> {
        let rest = self.rest.take().filter(|rest| !rest.is_empty());
        rest.ok_or(CloseReason::Malformed)
    }

    fn read<T: FromStr>(&mut self) -> Result<T, CloseReason> {
        self.text()?.parse().map_err(|_| CloseReason::Malformed)
    }

    /// Returns a server of the grid.
    fn server(&self, server: u32) -> Result<u32, CloseReason> {
        match (server as usize) < self.servers {
            true => Ok(server),
            false => Err(CloseReason::OutsideGrid),
        }
    }

    /// Returns the ballot that a message is about.
    fn ballot(&mut self) -> Result<Ballot, CloseReason> {
        let ballot: Ballot = self.read()?;
        self.server(ballot.server)?;
        Ok(ballot)
    }

    fn question(&mut self) -> Result<Question, CloseReason> {
        let server = self.read()?;
        Ok((self.server(server)?, self.read()?, self.read()?))
    }

    fn flag(&mut self) -> Result<bool, CloseReason> {
        match self.text()? {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(CloseReason::Malformed),
        }
    }

    fn sum(&mut self) -> Result<Option<u64>, CloseReason> {
        match self.text()? {
            "-" => Ok(None),
            sum => sum.parse().map(Some).map_err(|_| CloseReason::Malformed),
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

/// Parses a message in a grid of `servers` servers. If the sender `is_newer` than this program,
/// returns `None` for a kind that is unknown here, and skips fields behind the known ones: a later
/// release sends nothing to this one that it must not ignore.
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
    let word = fields.text()?;
    let message = match word {
        "piece" => Message::Piece(
            fields.read()?,
            fields.read()?,
            fields.read()?,
            fields.rest()?,
        ),
        "fetch" => Message::Fetch(fields.read()?, fields.read()?),
        "request" => Message::Request(fields.read()?, fields.entries()?),
        "change" => Message::Change(fields.read()?, fields.value()?),
        "read" => Message::Read(fields.read()?, fields.question()?),
        "readat" => Message::ReadAt(fields.question()?, fields.read()?),
        "confirm" => Message::Confirm(fields.ballot()?, fields.read()?),
        "confirmed" => Message::Confirmed(fields.ballot()?, fields.read()?),
        "sums" => Message::Sums(
            Sums {
                slot: fields.read()?,
                log: LogSum {
                    from: fields.read()?,
                    sum: fields.read()?,
                },
                state: fields.sum()?,
            },
            fields.text()?,
        ),
        "compared" => Message::Compared(fields.read()?, fields.flag()?),
        "outvoted" => Message::Outvoted(fields.read()?),
        _ => match parse_paxos(word, &mut fields)? {
            Some(message) => Message::Paxos(message),
            None if is_newer => return Ok(None),
            None => return Err(CloseReason::Malformed),
        },
    };
    if fields.rest.is_some() && !is_newer {
        return Err(CloseReason::Malformed);
    }
    Ok(Some(message))
}

/// Parses a message of the protocol that decides slots; returns `None` for another one.
fn parse_paxos(word: &str, fields: &mut Fields<'_>) -> Result<Option<PaxosMessage>, CloseReason> {
    Ok(Some(match word {
        "disk" => PaxosMessage::Disk(fields.read()?),
        "status" => {
            let leading = match fields.text()? {
                "-" => None,
                ballot => {
                    let ballot: Ballot = ballot.parse().map_err(|_| CloseReason::Malformed)?;
                    fields.server(ballot.server)?;
                    Some(ballot)
                }
            };
            PaxosMessage::Status(Status {
                leading,
                quorate: fields.flag()?,
                knows_leader: fields.flag()?,
                frontier: fields.read()?,
            })
        }
        "ask" => PaxosMessage::PreVote(fields.read()?, fields.read()?),
        "yes" => PaxosMessage::PreVoteGranted(fields.read()?),
        "p1a" => PaxosMessage::P1a(fields.ballot()?, fields.read()?),
        "pvalue" => PaxosMessage::Pvalue(
            fields.ballot()?,
            fields.read()?,
            fields.read()?,
            fields.value()?,
        ),
        "p1b" => PaxosMessage::P1b(fields.ballot()?),
        "p2a" => PaxosMessage::P2a(fields.ballot()?, fields.read()?, fields.value()?),
        "p2b" => PaxosMessage::P2b(fields.ballot()?, fields.read()?, fields.read()?),
        "nack" => PaxosMessage::Nack(fields.ballot()?),
        "decide" => PaxosMessage::Decide(fields.ballot()?, fields.read()?),
        "chosen" => PaxosMessage::Chosen(fields.read()?, fields.value()?),
        "learn" => PaxosMessage::Learn(fields.read()?),
        "tip" => PaxosMessage::Tip(fields.read()?),
        _ => return Ok(None),
    }))
}

impl Message<'_> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self, self.body())
    }

    /// Returns the value, the commands or the part of a snapshot that it carries.
    pub(crate) fn body(&self) -> &[u8] {
        if let Self::Paxos(
            PaxosMessage::Pvalue(_, _, _, value)
            | PaxosMessage::P2a(_, _, value)
            | PaxosMessage::Chosen(_, value),
        )
        | Self::Change(_, value) = self
        {
            value.bytes()
        } else if let Self::Request(_, bytes) | Self::Piece(_, _, _, bytes) = self {
            bytes
        } else {
            &[]
        }
    }
}

/// The sum of the values of consecutive slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogSum {
    /// The first slot. Not 0 if the state came without a sum: from a peer's snapshot, or from an
    /// earlier release.
    pub(crate) from: u64,
    pub(crate) sum: u64,
}

/// The sums of what a server applied, up to a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sums {
    /// The first slot that is not applied.
    pub(crate) slot: u64,
    pub(crate) log: LogSum,
    /// The sum of the state, which only servers of one release can compare, because they write it
    /// alike.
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
        let (ballot, at) = (
            Ballot {
                round: u64::MAX,
                server: 1023,
            },
            Ballot {
                round: 7,
                server: 0,
            },
        );
        let entries = "14 1 5 2 1 two words = -1";
        let value = Value::parse(entries).expect("an entry");
        let (slot, from, frontier) = (u64::MAX, 3, 4);
        let (number, count, length, epoch) = (u64::MAX, u64::MAX, u64::MAX, 3);
        let (hops, server, bytes) = (1, 1023, b" two  words\n\xff");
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
            Message::Piece(slot, length, u64::MAX, bytes),
            Message::Fetch(slot, 7),
            Message::Request(hops, entries.as_bytes()),
            Message::Read(hops, (server, epoch, number)),
            Message::ReadAt((server, epoch, number), slot),
            Message::Confirm(ballot, number),
            Message::Confirmed(ballot, number),
            Message::Sums(
                Sums {
                    slot,
                    log: LogSum {
                        from: u64::MAX,
                        sum: u64::MAX,
                    },
                    state: None,
                },
                "10.20.30",
            ),
            Message::Compared(slot, true),
            Message::Outvoted(slot),
        ];
        all.extend(paxos.map(Message::Paxos));
        for message in all {
            let encoded = message.encode();
            let parsed = parse(&encoded, 1024, false);
            assert_eq!(parsed, Ok(Some(message.clone())), "{message}");
            assert!(encoded.len() < OVERHEAD, "{message}");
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
