//! What a frame between two servers consists of.

use crate::codec::{Read, Write};
use crate::envelope::Envelope;
use crate::format::Format;
use crate::keys::GroupId;
use alloc::string::String;
use alloc::vec::Vec;

#[derive(Debug)]
pub(crate) enum Item<'a> {
    /// A message to the receiver's replica of a group.
    Replica(GroupId, &'a [u8]),
    /// A parcel, after the number of servers that have passed it on.
    Envelope { hops: u8, envelope: Envelope },
    /// The first item of a session, and again whenever it changes.
    Hello(Hello),
    /// The sender leads a group, whose state has about so many bytes.
    Leads { group: GroupId, size: u64 },
    /// The sender no longer leads a group.
    Follows(GroupId),
    /// Whether the sender's replica of a group has enough others to elect a leader, and none yet.
    Elects(GroupId, bool),
    /// Whether the sender's replica of a group knows too few voters that still have their disks, in a version
    /// of the table.
    Stranded {
        version: u64,
        group: GroupId,
        is_stranded: bool,
    },
    /// A piece of the sender's table, and whether it is the last one. It precedes everything that
    /// depends on that version.
    Table { is_last: bool, chunk: &'a [u8] },
    /// A group has these buckets, each after so many moves.
    Holds(GroupId, Vec<(u16, u64)>),
    /// The sender's replicas of these groups have stored what a version of the table waits for.
    Done { version: u64, groups: Vec<GroupId> },
    /// The grid has moved on to a format. Precedes everything that is written in it.
    Format(Format),
}

/// What a server says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The version of its table, and a sum of that.
    pub(crate) version: u64,
    pub(crate) checksum: u64,
    /// Whether it has all replicas that this version gives it, rather than that of the table alone.
    pub(crate) runs_agents: bool,
    pub(crate) is_ephemeral: bool,
    /// The identity of its disk, or 0 until that is durable.
    pub(crate) disk: u64,
    pub(crate) zone: String,
    /// The types that its program knows.
    pub(crate) types: Vec<String>,
}

impl<'a> Item<'a> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Replica(group, message) => {
                out.push(0);
                out.number(*group);
                out.bytes(message);
            }
            Self::Envelope { hops, envelope } => {
                out.extend([1, *hops]);
                envelope.write(out);
            }
            Self::Hello(hello) => {
                out.push(2);
                out.number(hello.version);
                out.number(hello.checksum);
                out.extend([hello.runs_agents, hello.is_ephemeral].map(u8::from));
                out.number(hello.disk);
                out.bytes(hello.zone.as_bytes());
                out.list(&hello.types, |out, name| out.bytes(name.as_bytes()));
            }
            Self::Leads { group, size } => {
                out.push(3);
                out.number(*group);
                out.number(*size);
            }
            Self::Follows(group) => {
                out.push(4);
                out.number(*group);
            }
            Self::Elects(group, elects) => {
                out.push(8);
                out.number(*group);
                out.push((*elects).into());
            }
            Self::Stranded {
                version,
                group,
                is_stranded,
            } => {
                out.push(20);
                out.number(*version);
                out.number(*group);
                out.push((*is_stranded).into());
            }
            Self::Table { is_last, chunk } => {
                out.extend([5, u8::from(*is_last)]);
                out.bytes(chunk);
            }
            Self::Holds(group, buckets) => {
                out.push(6);
                out.number(*group);
                out.list(buckets, |out, (bucket, moves)| {
                    out.number((*bucket).into());
                    out.number(*moves);
                });
            }
            Self::Format(format) => {
                out.push(9);
                format.write(out);
            }
            Self::Done { version, groups } => {
                out.push(7);
                out.number(*version);
                out.numbers(groups);
            }
        }
    }

    pub(crate) fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Replica(from.number()?, from.bytes()?),
            1 => Self::Envelope {
                hops: from.byte()?,
                envelope: Envelope::read(from)?,
            },
            2 => Self::Hello(Hello {
                version: from.number()?,
                checksum: from.number()?,
                runs_agents: from.flag()?,
                is_ephemeral: from.flag()?,
                disk: from.number()?,
                zone: from.text()?.into(),
                types: from.list(|from| from.text().map(String::from))?,
            }),
            3 => Self::Leads {
                group: from.number()?,
                size: from.number()?,
            },
            4 => Self::Follows(from.number()?),
            5 => Self::Table {
                is_last: from.flag()?,
                chunk: from.bytes()?,
            },
            6 => Self::Holds(
                from.number()?,
                from.list(|from| Some((from.small()?, from.number()?)))?,
            ),
            7 => Self::Done {
                version: from.number()?,
                groups: from.numbers()?,
            },
            8 => Self::Elects(from.number()?, from.flag()?),
            9 => Self::Format(Format::read(from)?),
            20 => Self::Stranded {
                version: from.number()?,
                group: from.number()?,
                is_stranded: from.flag()?,
            },
            _ => return None,
        })
    }
}
