//! Messages between the replicas of one group.

use crate::codec::{Read, Write};
use crate::consensus_codec::{ballot, read_message, write_ballot, write_message};
use alloc::vec::Vec;
use chatroom_consensus::{Ballot, Bytes, Message};

/// A message to the other replicas of a group.
pub(crate) enum ToReplica {
    Consensus(Message<Bytes>),
    ReadIndex(IndexMessage),
    /// A chunk of the snapshot that covers all slots below `slot`. `length` is the whole snapshot's
    /// size in bytes. If the snapshot is serialized while it is sent, `length` is an estimate that
    /// lies beyond the chunk's end, until the response that completes the snapshot.
    SnapshotChunk {
        slot: u64,
        length: u64,
        offset: u64,
        bytes: Vec<u8>,
    },
    /// Requests the snapshot of `slot` from `offset` on. A peer with a different snapshot sends
    /// that one from its start.
    FetchSnapshot {
        slot: u64,
        offset: u64,
    },
    /// The sender will fetch no more of the snapshot of `slot`.
    DeclineSnapshot {
        slot: u64,
    },
    /// The sender has stopped applying its log, and requests a snapshot at `from_slot` or later.
    Repair {
        from_slot: u64,
    },
    /// The sender has stopped applying its log, so it can't serve snapshots.
    Stopped,
    /// The sender was repaired or is about to exit, so a stopped replica should request its
    /// snapshot now.
    Resumed,
}

impl ToReplica {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Consensus(message) => {
                out.push(0);
                write_message(out, message);
            }
            Self::SnapshotChunk {
                slot,
                length,
                offset,
                bytes,
            } => {
                out.push(1);
                for number in [*slot, *length, *offset] {
                    out.number(number);
                }
                out.bytes(bytes);
            }
            Self::Repair { from_slot } => {
                out.push(16);
                out.number(*from_slot);
            }
            Self::ReadIndex(message) => {
                out.push(32);
                message.write(out);
            }
            Self::DeclineSnapshot { slot } => {
                out.push(24);
                out.number(*slot);
            }
            Self::Stopped => out.push(17),
            Self::Resumed => out.push(18),
            Self::FetchSnapshot { slot, offset } => {
                out.push(2);
                out.number(*slot);
                out.number(*offset);
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8], replicas: u32) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Consensus(read_message(from, replicas)?),
            1 => Self::SnapshotChunk {
                slot: from.number()?,
                length: from.number()?,
                offset: from.number()?,
                bytes: from.bytes()?.into(),
            },
            2 => Self::FetchSnapshot {
                slot: from.number()?,
                offset: from.number()?,
            },
            16 => Self::Repair {
                from_slot: from.number()?,
            },
            17 => Self::Stopped,
            18 => Self::Resumed,
            32 => Self::ReadIndex(IndexMessage::read(from, replicas)?),
            24 => Self::DeclineSnapshot {
                slot: from.number()?,
            },
            _ => return None,
        })
    }
}

/// A message of the [read index protocol](super::read_index).
#[derive(Clone, Copy, Debug)]
pub(crate) enum IndexMessage {
    Request {
        epoch: u64,
        number: u64,
    },
    /// The requester may read once it has applied all slots below `slot`. `time` is the leader's
    /// log time, the clock with which it timestamps log entries.
    Index {
        epoch: u64,
        number: u64,
        slot: u64,
        time: u64,
    },
    Confirm {
        ballot: Ballot,
        round: u64,
    },
    Confirmed {
        ballot: Ballot,
        round: u64,
    },
}

impl IndexMessage {
    fn write(self, out: &mut Vec<u8>) {
        let (tag, ballot, numbers): (_, _, &[u64]) = match self {
            Self::Request { epoch, number } => (0, None, &[epoch, number]),
            Self::Index {
                epoch,
                number,
                slot,
                time,
            } => (1, None, &[epoch, number, slot, time]),
            Self::Confirm { ballot, round } => (2, Some(ballot), &[round]),
            Self::Confirmed { ballot, round } => (3, Some(ballot), &[round]),
        };
        out.push(tag);
        if let Some(ballot) = ballot {
            write_ballot(out, ballot);
        }
        for number in numbers {
            out.number(*number);
        }
    }

    fn read(from: &mut &[u8], replicas: u32) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Request {
                epoch: from.number()?,
                number: from.number()?,
            },
            1 => Self::Index {
                epoch: from.number()?,
                number: from.number()?,
                slot: from.number()?,
                time: from.number()?,
            },
            2 => Self::Confirm {
                ballot: ballot(from, replicas)?,
                round: from.number()?,
            },
            3 => Self::Confirmed {
                ballot: ballot(from, replicas)?,
                round: from.number()?,
            },
            _ => return None,
        })
    }
}
