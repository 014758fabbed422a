//! The wire format between two servers. A frame is a sequence of [`Item`]s.

use crate::codec::{Read, Write};
use crate::envelope::Envelope;
use crate::keys::GroupId;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::replica::budget::Allowance;

/// The version of these messages. Version 6 knows [`LogRules::V6`](crate::log_rules::LogRules::V6).
pub(crate) const VERSION: u32 = 6;
/// A peer with a lower version is refused.
pub(crate) const OLDEST_VERSION: u32 = 5;

#[derive(Debug)]
pub(crate) enum Item<'a> {
    /// A message to the receiver's replica of a group.
    Replica(GroupId, &'a [u8]),
    /// A message that servers forward towards a group's leader or a client's server, with the
    /// number of hops that it has made.
    Envelope { hops: u8, envelope: Envelope },
    /// The sender's description of itself. It opens a session, and is sent again whenever it
    /// changes.
    Hello(Hello),
    /// The sender leads `group`, whose state has about `size` bytes.
    Leads { group: GroupId, size: u64 },
    /// The sender no longer leads a group.
    Follows(GroupId),
    /// Whether a group is electing a leader: the sender's replica reaches a quorum but knows no
    /// leader.
    Elects(GroupId, bool),
    /// Whether the sender's replica of `group` is stranded, as of `version` of the table of agents:
    /// so many of the voters that it knows have lost their disks that the rest are not a quorum.
    Stranded {
        version: u64,
        group: GroupId,
        is_stranded: bool,
    },
    /// A chunk of the sender's table of agents. A table precedes all items that depend on its
    /// version.
    Table { is_last: bool, chunk: &'a [u8] },
    /// A group now holds these key buckets. Each has its move number, which grows with every move
    /// of the bucket, so that stale news can be ignored.
    Holds(GroupId, Vec<(u16, u64)>),
    /// The sender's replicas of `groups` have durably completed the reconfiguration step of this
    /// table version.
    Done { version: u64, groups: Vec<GroupId> },
    /// An encoded call from the coordinator of a backup or restore to the replica of `group`.
    BackupCall {
        number: u64,
        group: GroupId,
        call: &'a [u8],
    },
    /// The reply to the call `number`.
    BackupOutcome {
        number: u64,
        status: u8,
        body: &'a [u8],
    },
    /// The sender's [`OLDEST_VERSION`] of the messages. A server of 0.1.6 may still be using older
    /// ones, and switches when it gets this item, which must precede all others but the hello.
    Format(u8),
    /// The number of servers in the sender's configuration file.
    Listed(u32),
    /// The leader of `group`, which has sessions with `links` servers, asks the receiver to take
    /// over as leader. A receiver with fewer sessions declines.
    Offer { group: GroupId, links: u32 },
    /// The groups of entities whose calls the sender can run now: it has a worker for their type,
    /// and a replica that follows the log.
    Runnable(Vec<GroupId>),
    /// The sender has a session with `server` that crosses `hops` links, and can relay for a tunnel
    /// to it. With 0 hops, that session has ended.
    Reaches { server: u32, hops: u32 },
    /// A packet between the two ends of a tunnel, on its way to or from their relay.
    Tunnel(Packet<'a>),
    /// Asks for the scrub with this id, or whether it is done.
    Scrub(u64),
    /// The sender has done that scrub.
    Scrubbed(u64),
    /// The space on the sender's disk.
    Space(Space),
}

/// The space on a server's disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// Which writes it has room for.
    pub(crate) allowance: Allowance,
    /// How many more MiB must be free for a rewrite of files, or 0 if none waits.
    pub(crate) missing_mib: u64,
}

/// What one end of the tunnel `id` sends to the other. A *tunnel* carries the session of two
/// servers that have no link, through a third server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packet<'a> {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) id: u64,
    pub(crate) payload: Payload<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload<'a> {
    /// Asks for a tunnel. `version` is that of the sender's messages, as in a link's handshake.
    Open {
        version: u32,
    },
    Accept {
        version: u32,
    },
    /// Ends a tunnel, or refuses one.
    Close,
    Frame(&'a [u8]),
    /// The sender has received a frame of this many bytes.
    Ack(usize),
}

impl<'a> Packet<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        for number in [self.from.into(), self.to.into(), self.id] {
            out.number(number);
        }
        match self.payload {
            Payload::Open { version } => {
                out.push(0);
                out.number(version.into());
            }
            Payload::Accept { version } => {
                out.push(1);
                out.number(version.into());
            }
            Payload::Close => out.push(2),
            Payload::Frame(frame) => {
                out.push(3);
                out.bytes(frame);
            }
            Payload::Ack(length) => {
                out.push(4);
                out.number(length as u64);
            }
        }
    }

    fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            from: from.small()?,
            to: from.small()?,
            id: from.number()?,
            payload: match from.byte()? {
                0 => Payload::Open {
                    version: from.small()?,
                },
                1 => Payload::Accept {
                    version: from.small()?,
                },
                2 => Payload::Close,
                3 => Payload::Frame(from.bytes()?),
                4 => Payload::Ack(from.small()?),
                _ => return None,
            },
        })
    }
}

/// The handshake in which a server describes itself to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The version of the sender's table of agents. `checksum` covers that table's contents.
    pub(crate) version: u64,
    pub(crate) checksum: u64,
    /// Whether the sender runs all replicas that the table of agents assigns to it. If not, it runs
    /// at most a replica of the metadata agent, which replicates that table.
    pub(crate) runs_agents: bool,
    pub(crate) is_ephemeral: bool,
    /// The id of the sender's disk, or 0 until the id is durable.
    pub(crate) disk: u64,
    pub(crate) zone: String,
    /// The names of the agent types in the sender's program.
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
            Self::BackupCall {
                number,
                group,
                call,
            } => {
                out.push(50);
                out.number(*number);
                out.number(*group);
                out.bytes(call);
            }
            Self::BackupOutcome {
                number,
                status,
                body,
            } => {
                out.extend([51, *status]);
                out.number(*number);
                out.bytes(body);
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
            Self::Listed(servers) => {
                out.push(40);
                out.number((*servers).into());
            }
            Self::Offer { group, links } => {
                out.push(41);
                out.number(*group);
                out.number((*links).into());
            }
            Self::Runnable(groups) => {
                out.push(60);
                out.numbers(groups);
            }
            Self::Reaches { server, hops } => {
                out.push(70);
                out.number((*server).into());
                out.number((*hops).into());
            }
            Self::Tunnel(packet) => {
                out.push(71);
                packet.write(out);
            }
            Self::Scrub(id) => {
                out.push(80);
                out.number(*id);
            }
            Self::Scrubbed(id) => {
                out.push(81);
                out.number(*id);
            }
            Self::Space(space) => {
                out.push(82);
                out.number(space.allowance.to_number());
                out.number(space.missing_mib);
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
            Self::Format(version) => {
                out.push(9);
                out.push(*version);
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
            9 => Self::Format(from.byte()?),
            60 => Self::Runnable(from.numbers()?),
            70 => Self::Reaches {
                server: from.small()?,
                hops: from.small()?,
            },
            71 => Self::Tunnel(Packet::read(from)?),
            80 => Self::Scrub(from.number()?),
            81 => Self::Scrubbed(from.number()?),
            82 => Self::Space(Space {
                allowance: Allowance::from_number(from.number()?),
                missing_mib: from.number()?,
            }),
            40 => Self::Listed(from.small()?),
            41 => Self::Offer {
                group: from.number()?,
                links: from.small()?,
            },
            20 => Self::Stranded {
                version: from.number()?,
                group: from.number()?,
                is_stranded: from.flag()?,
            },
            50 => Self::BackupCall {
                number: from.number()?,
                group: from.number()?,
                call: from.bytes()?,
            },
            51 => Self::BackupOutcome {
                status: from.byte()?,
                number: from.number()?,
                body: from.bytes()?,
            },
            _ => return None,
        })
    }
}
