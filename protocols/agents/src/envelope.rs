//! What servers send to each other: messages within a group of replicas, and parcels to whoever leads
//! the group of an agent, or to a server with clients.

use crate::agent::BucketAddress;
use crate::codec::{Read, Write};
use crate::message::{Endpoint, OutboxEntry, Position};
use alloc::vec::Vec;

/// How often a parcel may be forwarded. Its sender repeats it if it does not arrive.
pub(crate) const MAX_HOPS: u8 = 3;

/// Something for a party, wherever that is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) to: Endpoint,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// An [`Entry`](crate::letter::Entry) for the agent's log: a letter, or part of a bucket.
    Entry(Vec<u8>),
    /// What the receiver sent to this party took effect up to a position.
    Ack { by: Endpoint, at: Position },
    /// An answer for a server's client, from a place, after the one with a number.
    Answer {
        from: BucketAddress,
        at: Position,
        after: u64,
        outgoing: OutboxEntry,
    },
    /// So many bytes have arrived of a bucket that the receiver gave away, in the move with a number.
    ChunkAck { moved: (u16, u64), arrived: u64 },
}

impl Envelope {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.to.write(out);
        match &self.content {
            Content::Entry(entry) => {
                out.push(0);
                out.bytes(entry);
            }
            Content::Ack { by, at } => {
                out.push(1);
                by.write(out);
                at.write(out);
            }
            Content::Answer {
                from: address,
                at,
                after,
                outgoing,
            } => {
                out.push(2);
                address.write(out);
                at.write(out);
                out.number(*after);
                outgoing.write(out);
            }
            Content::ChunkAck {
                moved: (bucket, count),
                arrived,
            } => {
                out.push(3);
                for number in [(*bucket).into(), *count, *arrived] {
                    out.number(number);
                }
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let to = Endpoint::read(from)?;
        let content = match from.byte()? {
            0 => Content::Entry(from.bytes()?.into()),
            1 => Content::Ack {
                by: Endpoint::read(from)?,
                at: Position::read(from)?,
            },
            2 => Content::Answer {
                from: BucketAddress::read(from)?,
                at: Position::read(from)?,
                after: from.number()?,
                outgoing: OutboxEntry::read(from)?,
            },
            3 => Content::ChunkAck {
                moved: (from.small()?, from.number()?),
                arrived: from.number()?,
            },
            _ => return None,
        };
        Some(Self { to, content })
    }
}
