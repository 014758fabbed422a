//! Queries: reads that a client's server sends to a replica instead of the log, and their results.

use crate::codec::{Read, Write};
use crate::findings::Findings;
use crate::keys::GroupId;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use chatroom_store::replica::watches::Watch;
use chatroom_store::{Scan, ScanPage};

/// The bytes that a query counts towards a replica's queue, in addition to its payload.
const OVERHEAD: usize = 128;

/// Identifies the queries that a server sends for one batch of a client's reads. The batch has one
/// query for each group that it reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueryId {
    pub(crate) server: u32,
    pub(crate) incarnation: u64,
    pub(crate) batch: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Read-only messages for the agent's handler, each with its bucket.
    Messages(Vec<(u16, Vec<u8>)>),
    /// A watch of an unsharded store.
    Watch {
        watch: Watch,
        wait: Duration,
        is_framed: bool,
    },
    /// A scan of some buckets of a sharded store or an entity type.
    Scan { scan: Scan, buckets: Vec<u16> },
    /// An encoded `find` in all buckets of entities, beyond the position `after`.
    Find {
        request: String,
        after: Vec<u8>,
        /// The version of the code at the asking server.
        deployed: u64,
    },
    /// A look at the entity that the `command` of a client's call names.
    Entity { bucket: u16, command: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) id: QueryId,
    pub(crate) group: GroupId,
    pub(crate) result: QueryResult,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueryResult {
    /// The replica can't answer now, or the first message needs the log.
    Declined,
    /// The replies to one or more messages from the start of the query. The server must ask again
    /// for the remaining messages.
    Replies(Vec<ReadReply>),
    /// The reply to a watch: changes, or an error.
    Changes(Vec<u8>),
    /// No watched key has changed up to `revision`. If a read index has confirmed that, the
    /// revision is current; otherwise the replica has lost touch with its group.
    Quiet {
        revision: u64,
        is_confirmed: bool,
    },
    /// No watched key has changed up to `revision`, and the watch goes on waiting.
    Progress {
        revision: u64,
    },
    /// One page of a scan. It covers `buckets`: those of the requested buckets that the group
    /// holds.
    Pairs {
        page: ScanPage,
        buckets: Vec<u16>,
    },
    /// What a `find` has found in `buckets`, which are those that the group holds, and how many
    /// lookups that took.
    Found {
        findings: Findings,
        buckets: Vec<u16>,
        work: usize,
    },
    Entity(Observation),
}

/// An entity as a query has seen it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) state: String,
    /// Whether the log has had the call, perhaps when its handler still wrote, and so must answer its
    /// retry.
    pub(crate) is_logged: bool,
    /// The history of the entity's bucket, and how many messages it had handled.
    pub(crate) epoch: u64,
    pub(crate) handled: u64,
    /// The bucket's log time in microseconds.
    pub(crate) now: u64,
}

/// A handler's reply, and the state that it read. The fields are those of
/// [`Observed`](crate::Observed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadReply {
    pub(crate) text: Vec<u8>,
    pub(crate) epoch: u64,
    pub(crate) version: u64,
    pub(crate) index: u64,
    pub(crate) now: Duration,
}

impl QueryId {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        for number in [self.server.into(), self.incarnation, self.batch] {
            out.number(number);
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            server: from.small()?,
            incarnation: from.number()?,
            batch: from.number()?,
        })
    }
}

impl Query {
    pub(crate) fn size(&self) -> usize {
        OVERHEAD
            + match self {
                Self::Messages(messages) => messages
                    .iter()
                    .map(|entry| size_of_val(entry) + entry.1.len())
                    .sum(),
                Self::Watch { watch, .. } => watch.prefix.len(),
                Self::Scan { scan, buckets } => {
                    scan.prefix.len() + scan.after.len() + size_of_val(&**buckets)
                }
                Self::Find { request, after, .. } => request.len() + after.len(),
                Self::Entity { command, .. } => command.len(),
            }
    }

    /// Returns the result with which a replica gives up on this query.
    pub(crate) const fn declined(&self) -> QueryResult {
        match self {
            Self::Watch { watch, .. } => QueryResult::Quiet {
                revision: watch.after,
                is_confirmed: false,
            },
            Self::Messages(_) | Self::Scan { .. } | Self::Find { .. } | Self::Entity { .. } => {
                QueryResult::Declined
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Messages(messages) => {
                out.push(0);
                out.list(messages, |out, (bucket, message)| {
                    out.number((*bucket).into());
                    out.bytes(message);
                });
            }
            Self::Watch {
                watch,
                wait,
                is_framed,
            } => {
                out.push(1);
                out.number(watch.after);
                out.bytes(&watch.prefix);
                out.number(wait.as_micros());
                out.push((*is_framed).into());
            }
            Self::Scan { scan, buckets } => {
                out.push(2);
                out.bytes(&scan.prefix);
                out.bytes(&scan.after);
                out.numbers(buckets);
            }
            Self::Find {
                request,
                after,
                deployed,
            } => {
                if *deployed > 1 {
                    out.push(9);
                    out.number(*deployed);
                } else {
                    out.push(3);
                }
                out.bytes(request.as_bytes());
                out.bytes(after);
            }
            Self::Entity { bucket, command } => {
                out.push(4);
                out.number((*bucket).into());
                out.bytes(command.as_bytes());
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Messages(from.list(|from| Some((from.small()?, from.bytes()?.into())))?),
            1 => Self::Watch {
                watch: Watch {
                    after: from.number()?,
                    prefix: from.bytes()?.into(),
                },
                wait: Duration::from_micros(from.small::<u32>()?.into()),
                is_framed: from.flag()?,
            },
            2 => Self::Scan {
                scan: Scan {
                    prefix: from.bytes()?.into(),
                    after: from.bytes()?.into(),
                },
                buckets: from.numbers()?,
            },
            tag @ (3 | 9) => Self::Find {
                deployed: if tag == 9 { from.number()? } else { 1 },
                request: from.text()?.into(),
                after: from.bytes()?.into(),
            },
            4 => Self::Entity {
                bucket: from.small()?,
                command: from.text()?.into(),
            },
            _ => return None,
        })
    }
}

impl QueryResult {
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Declined | Self::Quiet { .. } | Self::Progress { .. } => 0,
            Self::Replies(replies) => replies.iter().map(|reply| reply.text.len()).sum(),
            Self::Changes(page) => page.len(),
            Self::Pairs { page, buckets } => page.size() + buckets.len() * OVERHEAD,
            Self::Found { findings, .. } => findings.size(),
            Self::Entity(observation) => observation.state.len(),
        }
    }

    /// Returns how long it took to compute, in bytes of a plain result.
    pub(crate) fn cost(&self) -> usize {
        if let Self::Found { work, .. } = self {
            return self.size() + work * OVERHEAD;
        }
        self.size()
    }
}

impl Response {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        out.number(self.group);
        match &self.result {
            QueryResult::Declined => out.push(0),
            QueryResult::Replies(replies) => {
                out.push(1);
                out.list(replies, |out, reply| {
                    out.bytes(&reply.text);
                    for number in [
                        reply.epoch,
                        reply.version,
                        reply.index,
                        reply.now.as_micros(),
                    ] {
                        out.number(number);
                    }
                });
            }
            QueryResult::Changes(page) => {
                out.push(2);
                out.bytes(page);
            }
            QueryResult::Quiet {
                revision,
                is_confirmed,
            } => {
                out.push(3);
                out.number(*revision);
                out.push((*is_confirmed).into());
            }
            QueryResult::Progress { revision } => {
                out.push(7);
                out.number(*revision);
            }
            QueryResult::Pairs { page, buckets } => {
                out.push(4);
                out.number(page.total);
                out.list(page.pairs(), |out, (key, value)| {
                    out.bytes(key);
                    out.bytes(value);
                });
                out.numbers(buckets);
            }
            QueryResult::Found {
                findings,
                buckets,
                work,
            } => {
                out.push(5);
                findings.write(out);
                out.numbers(buckets);
                out.number(*work as u64);
            }
            QueryResult::Entity(observation) => {
                out.push(6);
                out.bytes(observation.state.as_bytes());
                out.push(observation.is_logged.into());
                for number in [observation.epoch, observation.handled, observation.now] {
                    out.number(number);
                }
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let id = QueryId::read(from)?;
        let group = from.number()?;
        let result = match from.byte()? {
            0 => QueryResult::Declined,
            1 => QueryResult::Replies(from.list(|from| {
                Some(ReadReply {
                    text: from.bytes()?.into(),
                    epoch: from.number()?,
                    version: from.number()?,
                    index: from.number()?,
                    now: Duration::from_micros(from.number()?),
                })
            })?),
            2 => QueryResult::Changes(from.bytes()?.into()),
            3 => QueryResult::Quiet {
                revision: from.number()?,
                is_confirmed: from.flag()?,
            },
            4 => {
                let mut page = ScanPage::default();
                page.total = from.number()?;
                from.list(|from| Some(page.insert(from.bytes()?, from.bytes()?)))?;
                QueryResult::Pairs {
                    page,
                    buckets: from.numbers()?,
                }
            }
            5 => QueryResult::Found {
                findings: Findings::read(from)?,
                buckets: from.numbers()?,
                work: from.small()?,
            },
            6 => QueryResult::Entity(Observation {
                state: from.text()?.into(),
                is_logged: from.flag()?,
                epoch: from.number()?,
                handled: from.number()?,
                now: from.number()?,
            }),
            7 => QueryResult::Progress {
                revision: from.number()?,
            },
            _ => return None,
        };
        Some(Self { id, group, result })
    }
}
