//! What servers send to each other: messages within a group of replicas, and parcels to whoever leads
//! the group of an agent, or to a server with clients.

use crate::agent::Place;
use crate::codec::{Read, Write};
use crate::letter::{Mail, Party, Position};
use alloc::vec::Vec;

/// How often a parcel may be forwarded. Its sender repeats it if it does not arrive.
pub(crate) const MAX_HOPS: u8 = 3;

/// Something for a party, wherever that is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parcel {
    pub(crate) to: Party,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// An [`Entry`](crate::letter::Entry) for the agent's log: a letter, or part of a bucket.
    Letter(Vec<u8>),
    /// What the receiver sent to this party took effect up to a position.
    Took(Party, Position),
    /// An answer for a server's client, from a place, after the one with a number.
    Answer(Place, Position, u64, Mail),
    /// So many bytes have arrived of a bucket that the receiver gave away, in the move with a number.
    Arrived((u16, u64), u64),
}

impl Parcel {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.to.write(out);
        match &self.content {
            Content::Letter(entry) => {
                out.push(0);
                out.bytes(entry);
            }
            Content::Took(by, at) => {
                out.push(1);
                by.write(out);
                at.write(out);
            }
            Content::Answer(place, at, after, mail) => {
                out.push(2);
                place.write(out);
                at.write(out);
                out.number(*after);
                mail.write(out);
            }
            Content::Arrived((bucket, count), arrived) => {
                out.push(3);
                for number in [(*bucket).into(), *count, *arrived] {
                    out.number(number);
                }
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let to = Party::read(from)?;
        let content = match from.byte()? {
            0 => Content::Letter(from.bytes()?.into()),
            1 => Content::Took(Party::read(from)?, Position::read(from)?),
            2 => Content::Answer(
                Place::read(from)?,
                Position::read(from)?,
                from.number()?,
                Mail::read(from)?,
            ),
            3 => Content::Arrived((from.small()?, from.number()?), from.number()?),
            _ => return None,
        };
        Some(Self { to, content })
    }
}
