//! Envelopes: messages that servers route to the current leader of a group, or to a client's
//! server.

use crate::agent::BucketAddress;
use crate::codec::{Read, Write};
use crate::message::{Endpoint, OutboxEntry, Position};
use crate::query::{Query, QueryId, Response};
use alloc::vec::Vec;

/// How many hops an envelope may make before it is dropped. Its sender then retransmits it.
pub(crate) const MAX_HOPS: u8 = 3;

/// A message with its destination. Each server forwards it to where it believes that endpoint is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) to: Endpoint,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// An encoded [`Entry`](crate::message::Entry) for the receiver's log: a message, a chunk of a
    /// bucket, or the probe that detects the end of a key-value store's key migration.
    Entry(Vec<u8>),
    /// The endpoint `by` has applied the messages from this envelope's receiver up to position
    /// `at`.
    Ack { by: Endpoint, at: Position },
    /// A reply from the bucket `from` for a client. `at` is its stream position, and `after` the
    /// sequence number of the reply that must arrive first, or 0.
    Answer {
        from: BucketAddress,
        at: Position,
        after: u64,
        outgoing: OutboxEntry,
    },
    /// The group to which a bucket is moving has committed `arrived` bytes of it. `moved` is
    /// (bucket, move number), and the move number grows with each move of the bucket.
    ChunkAck { moved: (u16, u64), arrived: u64 },
    /// A read that bypasses the log.
    Query { id: QueryId, query: Query },
    /// The result of a query, for the server that sent it.
    Response(Response),
}

impl Envelope {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.to.write(out);
        match &self.content {
            Content::Query { id, query } => {
                out.push(8);
                id.write(out);
                query.write(out);
            }
            Content::Response(response) => {
                out.push(9);
                response.write(out);
            }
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
            8 => Content::Query {
                id: QueryId::read(from)?,
                query: Query::read(from)?,
            },
            9 => Content::Response(Response::read(from)?),
            _ => return None,
        };
        Some(Self { to, content })
    }
}
