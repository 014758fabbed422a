//! Turns a copy of a group's state into the records of a backup, a little at a time.
//!
//! The state consists of buckets, each with its timers and message streams. A *part* is a batch of
//! records that is sent to the client at once.

use super::effects::Batch;
use super::{Effects, Garbage, Packed, Scope, State, Stop, bucket_address};
use crate::agent::BucketAddress;
use crate::agent_type::AnyAgent;
use crate::backup_format::{Record, Section};
use crate::codec::{Read, Write};
use crate::epoch::first_id;
use crate::message::{Endpoint, Position};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The maximum number of buckets that one part starts to write. Each bucket costs a pass over the
/// group's timers.
const BUCKETS_PER_PART: usize = 32;

/// A copy of a group's state. It shares the agents' data with the replica until the replica changes
/// that data, and frees each bucket once it is written.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) state: State,
    current: Option<BucketExport>,
    /// The streams of the written buckets, as (sending bucket, receiver, newest position).
    sent: Vec<(u16, BucketAddress, Position)>,
}

/// What a copy of a group's state contains.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// How far the copy has got, as (times that a non-durable group has restarted empty, slots
    /// applied). Higher is newer.
    pub(crate) progress: (u64, u64),
    /// How many of these slots the replica did not know to be decided.
    pub(crate) undecided: u64,
    /// The highest number from which lock tokens, lease ids and revisions count in any bucket.
    pub(crate) first_id: u64,
    /// Whether any bucket differs from a new one. Even a request that changes nothing creates one.
    pub(crate) has_data: bool,
    pub(crate) buckets: Vec<Holding>,
}

/// A bucket that a group holds, or is sending to another group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding {
    pub(crate) bucket: u16,
    /// The number of the bucket's last move, and whether this group holds the bucket rather than
    /// sends it. Of two copies of a bucket, the one with the higher rank is newer.
    pub(crate) rank: (u64, bool),
    /// The number of bytes that count against a store's quota, or `None` if the bucket has no
    /// state.
    pub(crate) used: Option<u64>,
}

impl Inventory {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [
            self.progress.0,
            self.progress.1,
            self.undecided,
            self.first_id,
        ] {
            out.number(number);
        }
        out.push(self.has_data.into());
        out.list(&self.buckets, |out, holding| {
            out.number(holding.bucket.into());
            out.number(holding.rank.0);
            out.push(holding.rank.1.into());
            out.number(holding.used.map_or(0, |used| used + 1));
        });
        out
    }

    pub(crate) fn read(mut from: &[u8]) -> Option<Self> {
        Some(Self {
            progress: (from.number()?, from.number()?),
            undecided: from.number()?,
            first_id: from.number()?,
            has_data: from.flag()?,
            buckets: from.list(|from| {
                Some(Holding {
                    bucket: from.small()?,
                    rank: (from.number()?, from.flag()?),
                    used: from.number()?.checked_sub(1),
                })
            })?,
        })
    }
}

impl Export {
    /// Takes back the buckets that are moving away, and converts all to the agent's current type.
    pub(crate) fn new(scope: Scope<'_>, mut state: State) -> Result<Self, Stop> {
        let leaving = core::mem::take(&mut state.moves.leaving);
        for (id, bucket) in leaving
            .iter()
            .filter(|(_, bucket)| !bucket.bytes.is_empty())
        {
            scope
                .require("restore", || state.unpack(scope, *id, &bucket.bytes))?
                .ok_or(Stop::Panicked {
                    function: "restore",
                })?;
        }
        state.moves.leaving = leaving;
        state.set(scope, (*scope.agent.settings).clone())?;
        Ok(Self {
            state,
            current: None,
            sent: Vec::new(),
        })
    }

    pub(crate) fn inventory(&self, scope: Scope<'_>) -> Inventory {
        let state = &self.state;
        let holding = |bucket: u16| {
            let is_held = state.holds(scope, bucket);
            (is_held || state.moves.leaving.contains_key(&bucket)).then(|| Holding {
                bucket,
                rank: (state.moves.count(bucket), is_held),
                used: state
                    .buckets
                    .get(&bucket)
                    .map(|bucket| bucket.used() as u64),
            })
        };
        let first_ids = state.buckets.values().map(|bucket| first_id(bucket.epoch));
        Inventory {
            first_id: first_ids.fold(first_id(state.epoch), u64::max),
            has_data: state.has_data(scope),
            buckets: (0..scope.table_entry.homes.len() as u16)
                .filter_map(holding)
                .collect(),
            ..Inventory::default()
        }
    }

    /// Returns about `size` more bytes of the buckets `wanted`, or nothing once all are written.
    pub(crate) fn next_part(
        &mut self,
        scope: Scope<'_>,
        wanted: &[u16],
        size: usize,
        garbage: &mut Garbage,
    ) -> Result<Vec<u8>, Stop> {
        let mut part = Vec::new();
        for _ in 0..BUCKETS_PER_PART {
            if self.current.is_none()
                && let Some(id) = wanted.iter().find(|id| self.state.buckets.contains_key(id))
            {
                self.current = self.open(scope, *id)?;
            }
            let Some(current) = &mut self.current else {
                break;
            };
            if !scope.require("snapshot", || current.write(size, &mut part, garbage))? {
                break;
            }
            self.current = None;
        }
        Ok(part)
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.extend(
            self.current
                .and_then(|current| current.agent)
                .map(|(agent, _)| agent),
        );
        self.state.discard(garbage);
    }

    fn open(&mut self, scope: Scope<'_>, id: u16) -> Result<Option<BucketExport>, Stop> {
        // As before a move, the bucket handles the messages that backpressure has postponed,
        // because their senders no longer have them. Setting `batch` makes it also take along its
        // outgoing messages that still wait for the leader's checksum.
        let mut effects = Effects {
            batch: Some(Batch::default()),
            ..Effects::default()
        };
        self.state.flush_mailboxes(scope, &[id], &mut effects)?;
        let Some(mut packed) = self.state.pack(id, &mut effects) else {
            return Ok(None);
        };
        // Clients' connections end with their servers.
        packed.bucket.retain_streams(Endpoint::is_agent);
        for (to, stream) in &packed.bucket.outbox {
            if let Endpoint::Agent(receiver) = to {
                self.sent.push((id, *receiver, stream.last));
            }
        }
        let address = bucket_address(scope, id);
        let kind = self.state.kind(scope);
        scope.require("snapshot", || {
            Some(BucketExport::new(address, packed, (kind.new)().into()))
        })
    }

    /// Returns about `size` more bytes of [`Section::Sent`], or nothing once all are written.
    pub(crate) fn next_sent(&mut self, scope: Scope<'_>, size: usize) -> Vec<u8> {
        let mut part = Vec::new();
        while part.len() < size
            && let Some((sender, address, position)) = self.sent.pop()
        {
            let mut bytes = Vec::new();
            bucket_address(scope, sender).write(&mut bytes);
            position.write(&mut bytes);
            Record {
                address,
                section: Section::Sent,
                bytes: &bytes,
            }
            .write(&mut part);
        }
        part
    }
}

/// Writes the records of one bucket.
#[derive(Debug)]
pub(crate) struct BucketExport {
    address: BucketAddress,
    /// The agent and its `snapshot_part` cursor, until its snapshot is complete.
    agent: Option<(Arc<dyn AnyAgent>, Vec<u8>)>,
    /// Bytes of `section`, of which `written` are in records already.
    buffer: Vec<u8>,
    section: Section,
    written: usize,
}

impl BucketExport {
    /// Starts to export a bucket. `blank` is the default state of the agent's type. It takes the
    /// place of the bucket's own state in `packed`, since that state is written separately.
    pub(crate) fn new(
        address: BucketAddress,
        mut packed: Packed,
        blank: Arc<dyn AnyAgent>,
    ) -> Self {
        let agent = core::mem::replace(&mut packed.bucket.agent, blank);
        Self {
            address,
            agent: Some((agent, Vec::new())),
            buffer: packed.to_bytes(),
            section: Section::Packed,
            written: 0,
        }
    }

    /// Appends records until `part` has `size` bytes. Returns whether the bucket is complete.
    pub(crate) fn write(&mut self, size: usize, part: &mut Vec<u8>, garbage: &mut Garbage) -> bool {
        let address = self.address;
        while let room @ 1.. = size.saturating_sub(part.len()) {
            if let Some(bytes) = self.buffer[self.written..].chunks(room).next() {
                Record {
                    address,
                    section: self.section,
                    bytes,
                }
                .write(part);
                self.written += bytes.len();
            } else if let Some((agent, cursor)) = &mut self.agent {
                self.buffer.clear();
                self.section = Section::Snapshot;
                self.written = 0;
                if agent.snapshot_part(cursor, room, &mut self.buffer) {
                    garbage.extend(self.agent.take().map(|(agent, _)| agent));
                }
            } else {
                Record {
                    address,
                    section: Section::End,
                    bytes: &[],
                }
                .write(part);
                return true;
            }
        }
        false
    }
}
