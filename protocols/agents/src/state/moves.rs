//! Moves key buckets between groups during resharding. A group's *assignment* is the logged
//! configuration that says which group should hold each bucket.
//!
//! The source group stops handling a bucket's messages at one position of its log. It keeps the
//! serialized bucket until the destination has committed every chunk in its own log. Each move of a
//! bucket has a higher move number than the last, so duplicates are ignored. Meanwhile senders
//! retransmit their messages to the bucket, as usual.

use super::backlog::timer_size;
use super::sessions::Handover;
use super::{Bucket, Effects, Scope, State, Stop, Writer};
use crate::agent_type::AnyAgent;
use crate::codec::{Read, Write};
use crate::epoch::is_successor;
use crate::keys::{GroupId, hash};
use crate::message::BucketChunk;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How many non-empty buckets a group sends at a time. Messages to these buckets wait meanwhile.
const MAX_CONCURRENT_MOVES: usize = 4;
/// The byte count that acknowledges a bucket as completely received and installed.
pub(crate) const ALL_RECEIVED: u64 = u64::MAX;

/// A group's replicated record of the buckets that move into and out of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Moves {
    /// The last move of each bucket into or out of this group, as (move number, whether it was
    /// inbound).
    pub(crate) last: BTreeMap<u16, (u64, bool)>,
    pub(crate) leaving: BTreeMap<u16, Leaving>,
    /// Partly received buckets, as (checksum of the whole bucket, bytes so far).
    arriving: BTreeMap<u16, (u64, Vec<u8>)>,
}

/// An outgoing bucket that its destination has not fully acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Leaving {
    pub(crate) to: GroupId,
    /// The version of the assignment that started the move.
    pub(crate) version: u64,
    /// The encoded [`Packed`] bucket, or nothing if the bucket has never handled a message.
    pub(crate) bytes: Vec<u8>,
    pub(crate) checksum: u64,
}

/// A bucket in transit between two groups, with its clock and timers.
#[derive(Debug)]
pub(crate) struct Packed {
    /// The name of the agent type that wrote the state.
    pub(super) kind: String,
    /// The bucket's time in microseconds, which is paused during the move.
    pub(crate) now: u64,
    /// The bucket's timers in firing order, as (remaining microseconds, payload).
    pub(crate) timers: Vec<(u64, Vec<u8>)>,
    pub(crate) bucket: Bucket,
    pub(crate) sessions: Option<Handover>,
}

impl Packed {
    /// Returns a bucket that has had no messages, and whose clock is at 0.
    pub(crate) fn new(kind: &str, agent: Arc<dyn AnyAgent>, timers: Vec<(u64, Vec<u8>)>) -> Self {
        Self {
            kind: kind.into(),
            now: 0,
            timers,
            bucket: Bucket::with_agent(agent, 0),
            sessions: None,
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.kind.as_bytes());
        out.number(self.now);
        out.list(&self.timers, |out, (left, message)| {
            out.number(*left);
            out.bytes(message);
        });
        let mut writer = Writer::after(out);
        self.bucket.write(&mut writer);
        if let Some(sessions) = &self.sessions {
            sessions.write(&mut writer.frame);
        }
        writer.into_bytes()
    }

    pub(crate) fn read(scope: Scope<'_>, mut bytes: &[u8]) -> Option<Self> {
        let from = &mut bytes;
        let kind = from.text()?;
        let now = from.number()?;
        let timers = from.list(|from| Some((from.number()?, from.bytes()?.to_vec())))?;
        let snapshot = from.bytes()?;
        let mut bucket = Bucket::read(scope.directory.kind(kind)?, from)?;
        bucket.restore_whole(snapshot)?;
        Some(Self {
            kind: kind.into(),
            now,
            timers,
            bucket,
            sessions: if from.is_empty() {
                None
            } else {
                Some(Handover::read(from)?)
            },
        })
    }
}

impl Moves {
    /// Asserts that a bucket which was sent away is gone, so that no two groups serve it.
    pub(super) fn check_invariants(&self, buckets: &BTreeMap<u16, Bucket>) {
        let has_left = |id| matches!(self.last.get(id), Some((_, false)));
        for id in self.leaving.keys() {
            assert!(
                has_left(id),
                "bucket {id} is being sent, but its move is not recorded"
            );
        }
        for id in buckets.keys() {
            assert!(
                !has_left(id),
                "bucket {id} has moved away, but is still here"
            );
        }
    }

    /// Returns the number of a bucket's last move to or from here.
    pub(crate) fn count(&self, bucket: u16) -> u64 {
        self.last.get(&bucket).map_or(0, |(count, _)| *count)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.list(&self.last, |out, (bucket, (count, came))| {
            out.number((*bucket).into());
            out.number(*count);
            out.push((*came).into());
        });
        out.list(&self.leaving, |out, (bucket, leaving)| {
            for number in [
                (*bucket).into(),
                leaving.to,
                leaving.version,
                leaving.checksum,
            ] {
                out.number(number);
            }
            out.bytes(&leaving.bytes);
        });
        out.list(&self.arriving, |out, (bucket, (checksum, bytes))| {
            out.number((*bucket).into());
            out.number(*checksum);
            out.bytes(bytes);
        });
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let last = from.list(|from| Some((from.small()?, (from.number()?, from.flag()?))))?;
        let leaving = from.list(|from| {
            let bucket = from.small()?;
            let leaving = Leaving {
                to: from.number()?,
                version: from.number()?,
                checksum: from.number()?,
                bytes: from.bytes()?.into(),
            };
            Some((bucket, leaving))
        })?;
        let arriving =
            from.list(|from| Some((from.small()?, (from.number()?, from.bytes()?.into()))))?;
        Some(Self {
            last: last.into_iter().collect(),
            leaving: leaving.into_iter().collect(),
            arriving: arriving.into_iter().collect(),
        })
    }
}

impl State {
    /// Returns whether this group handles the messages of a bucket.
    pub(crate) fn holds(&self, scope: Scope<'_>, bucket: u16) -> bool {
        let last = self.moves.last.get(&bucket);
        last.map_or_else(|| scope.group.buckets.contains(&bucket), |(_, came)| *came)
    }

    /// Returns whether the group holds exactly its assigned buckets, and has finished sending the
    /// others.
    pub(crate) fn has_its_buckets(&self, scope: Scope<'_>) -> bool {
        let mut owners = self.assignment.owners();
        self.moves.leaving.is_empty()
            && owners.all(|(bucket, owner)| self.holds(scope, bucket) == (owner == scope.group.id))
    }

    /// Starts to move the next buckets that are assigned elsewhere, once the previous moves are
    /// complete.
    pub(super) fn start_moves(
        &mut self,
        scope: Scope<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        if !self.moves.leaving.is_empty() {
            return Ok(());
        }
        let misplaced = self.assignment.owners();
        let misplaced =
            misplaced.filter(|(id, owner)| *owner != scope.group.id && self.holds(scope, *id));
        let (mut used, unused): (Vec<_>, Vec<_>) =
            misplaced.partition(|(id, _)| self.buckets.contains_key(id));
        used.truncate(MAX_CONCURRENT_MOVES);
        if !used.is_empty() {
            self.flush_mailboxes(
                scope,
                &used.iter().map(|(id, _)| *id).collect::<Vec<_>>(),
                effects,
            )?;
        }
        for (id, to) in used.iter().copied().chain(unused) {
            if is_successor(self.epoch) {
                // Even an unused bucket takes this epoch along, since its events count from there.
                let new = Bucket::new(self.kind(scope), self.epoch);
                self.buckets.entry(id).or_insert(new);
            }
            let bytes = match self.pack(id, effects) {
                Some(mut packed) => {
                    packed.sessions = self.sessions.export(id, scope.group.id, to);
                    scope.require("snapshot", move || packed.to_bytes())?
                }
                None => Vec::new(),
            };
            let version = self.assignment.version;
            let checksum = hash(&bytes);
            let count = self.moves.count(id) + 1;
            self.moves.last.insert(id, (count, false));
            self.moves.leaving.insert(
                id,
                Leaving {
                    to,
                    version,
                    bytes,
                    checksum,
                },
            );
        }
        // These buckets may arrive in any order, but all of them before the next ones leave.
        for (_, to) in used {
            self.sessions.note_exported(to);
        }
        Ok(())
    }

    pub(super) fn pack(&mut self, id: u16, effects: &mut Effects) -> Option<Packed> {
        if self.buckets.contains_key(&id) {
            self.hold_bucket(id, effects);
        }
        let bucket = self.buckets.remove(&id)?;
        self.reset_caches();
        self.waiting -= bucket.waiting();
        let mut timers = Vec::new();
        self.timers.retain(|(at, _), (of, message)| {
            if *of == id {
                self.backlog.timers -= timer_size(message);
                timers.push((at.saturating_sub(self.now), core::mem::take(message)));
            }
            *of != id
        });
        for (to, outgoing) in bucket.outbox_entries() {
            self.backlog.remove(to, outgoing);
        }
        Some(Packed {
            kind: (*self.settings.kind).into(),
            now: self.now.wrapping_add(bucket.offset),
            timers,
            sessions: None,
            bucket,
        })
    }

    /// Drops the copy of an outgoing bucket whose destination has acknowledged move number `count`.
    pub(super) fn finish_move(&mut self, bucket: u16, count: u64) {
        if self.moves.count(bucket) == count {
            self.moves.leaving.remove(&bucket);
        }
    }

    /// Applies a chunk of an incoming bucket, and installs the bucket after its last chunk. Returns
    /// the byte count to acknowledge, if any.
    pub(super) fn receive_chunk(
        &mut self,
        scope: Scope<'_>,
        chunk: &BucketChunk<'_>,
        effects: &mut Effects,
    ) -> Result<Option<u64>, Stop> {
        let id = chunk.bucket;
        if self.moves.count(id) >= chunk.count {
            return Ok(Some(ALL_RECEIVED));
        }
        // Wait until this group's configuration is as new as the source's, so that the bucket's
        // settings and type never go back.
        if chunk.version > self.assignment.version {
            return Ok(None);
        }
        let (checksum, bytes) = self.moves.arriving.entry(id).or_default();
        // A new leader of the source group may have serialized the same state differently.
        if core::mem::replace(checksum, chunk.checksum) != chunk.checksum {
            bytes.clear();
        }
        if bytes.len() as u64 == chunk.at {
            bytes.extend_from_slice(chunk.bytes);
        }
        if (bytes.len() as u64) < chunk.length {
            return Ok(Some(bytes.len() as u64));
        }
        let bytes = core::mem::take(bytes);
        self.moves.arriving.remove(&id);
        // Replicas whose programs have the type install the bucket, so this one must stop rather
        // than diverge.
        if let Some(name) = (&*bytes)
            .text()
            .filter(|name| scope.directory.kind(name).is_none())
        {
            return Err(Stop::MissingType { name: name.into() });
        }
        if !bytes.is_empty()
            && scope
                .require("restore", || self.unpack(scope, id, &bytes))?
                .is_none()
        {
            effects.unreadable = true;
            return Ok(None);
        }
        // The bucket may return before this group has seen the acknowledgement of its move away.
        self.moves.leaving.remove(&id);
        self.moves.last.insert(id, (chunk.count, true));
        effects.acquired.push(id);
        Ok(Some(ALL_RECEIVED))
    }

    pub(super) fn unpack(&mut self, scope: Scope<'_>, id: u16, bytes: &[u8]) -> Option<()> {
        let mut packed = Packed::read(scope, bytes)?;
        if *packed.kind != *self.settings.kind {
            packed.bucket.agent = self.kind(scope).upgrade(&*packed.bucket.agent)?.into();
        }
        self.install(id, packed, self.now);
        // A route may have been removed while the bucket was on its way.
        self.abandon_callbacks([id], &Arc::clone(&self.settings));
        self.rehash_arrival(id);
        Some(())
    }

    /// Adds a bucket. Its paused clock resumes as of `since`, a time on the clock of this group's
    /// log.
    pub(super) fn install(&mut self, id: u16, packed: Packed, since: u64) {
        let Packed {
            now,
            timers,
            mut bucket,
            sessions,
            ..
        } = packed;
        if let Some(sessions) = sessions {
            self.sessions.import(id, sessions);
        }
        bucket.offset = now.wrapping_sub(since);
        for (left, message) in timers {
            self.set_timer(since.saturating_add(left), id, message);
        }
        self.waiting += bucket.waiting();
        for (to, outgoing) in bucket.outbox_entries() {
            self.backlog.add(to, outgoing);
        }
        self.buckets.insert(id, bucket);
        self.reset_caches();
        self.note_expiry(id);
    }
}
