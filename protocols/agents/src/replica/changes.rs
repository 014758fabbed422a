//! Reconfiguration of one group: its leader changes the voters and sends key buckets to other
//! groups, until the group matches its [assignment](crate::settings::Assignment).
//!
//! The assignment is the group's part of the table.

use super::{Log, Outputs, RESEND_TIMEOUT, Replica, ReplicaEnv, ToReplica, send};
use crate::codec::CHUNK_SIZE;
use crate::envelope::{Content, Envelope};
use crate::keys::{hash, mix};
use crate::message::{BucketChunk, Endpoint, Entry};
use crate::state::ALL_RECEIVED;
use crate::table::Stage;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_consensus::{ALPHA, Attempt, Change, Members, Message};
use chatroom_machine::Instant;

/// Retransmissions to a group pause while this many chunks are in flight to it. Every new leader or
/// table version triggers a retransmission of all chunks, which would otherwise fill a slow link.
const MAX_REPEATED: usize = 64;

/// A leader's progress in reconfiguring its group. It is not replicated, so a new leader starts
/// over.
#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// The commit index that new voters must reach, as (assignment version, slot).
    mark: Option<(u64, u64)>,
    /// The outgoing bucket transfers, by (bucket, move number).
    sending: BTreeMap<(u16, u64), Sending>,
    sent: Attempt,
    /// Whether this leader has proposed to take over the [buckets of a lost
    /// shard](Replica::orphans).
    has_claimed: bool,
}

#[derive(Debug, Default)]
struct Sending {
    /// How many bytes the destination has acknowledged.
    arrived: u64,
    /// Whether the next chunk is in flight.
    is_sent: bool,
    /// Whether the next chunk has been sent before.
    is_repeated: bool,
}

impl Reconfiguration {
    /// Marks the next chunk of every moving bucket for retransmission.
    pub(super) fn send_again(&mut self) {
        for sending in self.sending.values_mut() {
            sending.is_repeated |= core::mem::take(&mut sending.is_sent);
        }
    }
}

impl ReplicaEnv<'_> {
    /// If the reconfiguration goes on without a replica's server, returns the disk id with which
    /// that replica will vote. A vote belongs to a disk, so that an empty replacement can't cast
    /// it.
    fn absent_disk(&self, replica_id: u32) -> Option<u64> {
        let host = self.scope.group.replicas.get(replica_id as usize)?;
        let disk = self.scope.directory.table.absent.get(&host.server)?;
        Some(mix(*disk, host.since?))
    }
}

impl Replica {
    /// Makes room for replica ids below `servers`.
    pub(crate) fn add_servers(&mut self, servers: u32) {
        if let Some(consensus) = self.consensus() {
            consensus.add_servers(servers);
        }
    }

    /// Tries to replace the group's leader, unless this replica would have to catch up first.
    pub(crate) fn take_over(&mut self, now: Instant) {
        if let Some(consensus) = self.consensus().filter(|consensus| !consensus.is_behind()) {
            consensus.take_over(now);
        }
    }

    /// Returns whether the voters in force are those that the group's assignment asks for. If the
    /// assignment drops replicas, a voter change must also have been committed after the
    /// assignment.
    pub(super) fn has_its_voters(&self) -> bool {
        let (Log::Decided(consensus), assignment) = (&self.log, &self.state.assignment) else {
            return true;
        };
        let memberships = consensus.group().memberships();
        // A membership change that an earlier leader proposed for an older assignment may still
        // commit, and bring back a replica that is deleted by then. Committing any change after the
        // current assignment invalidates it.
        let is_final =
            !assignment.drops_replicas || memberships.since() > self.state.assigned_at + ALPHA;
        let are_wanted = memberships
            .latest()
            .ids()
            .eq(assignment.voters.iter().copied());
        !self.state.has_begun() || are_wanted && is_final && memberships.since() <= self.next
    }

    /// Returns whether this replica has completed the current stage of the table's reconfiguration.
    pub(crate) fn is_done(&self, env: ReplicaEnv<'_>) -> bool {
        let scope = env.scope;
        let state = &self.state;
        let is_carried_out = || {
            state.assignment.version == scope.group.version
                && env.chain.map_or_else(
                    || self.has_its_voters(),
                    |chain| chain.is_within(&scope.group.voters),
                )
                && state.has_its_buckets(scope)
                && self.has_absorbed_assignment()
        };
        state.has_begun()
            && self.orphans(env).next().is_none()
            // A group that has started without some voters adds them before it gets data.
            && (!scope.group.is_spare || env.chain.is_some() || self.has_its_voters())
            && (scope.directory.table.stage == Stage::Preparing || is_carried_out())
    }

    /// Returns the buckets of a lost shard that this group [replaces](crate::Table::reset), and has
    /// yet to take.
    fn orphans(&self, env: ReplicaEnv<'_>) -> impl Iterator<Item = u16> {
        let scope = env.scope;
        // Any other group that started without buckets is only prepared, or gets them by moves.
        let is_reset = scope.group.buckets.is_empty() && scope.group.initial_voters > 0;
        let homes = (0..)
            .zip(&scope.table_entry.homes)
            .take_while(move |_| is_reset);
        let own = homes.filter(move |(_, home)| u32::from(**home) == scope.shard);
        own.map(|(bucket, _)| bucket)
            .filter(|bucket| self.state.moves.count(*bucket) == 0)
    }

    /// Proposes to take over each bucket of the lost shard that this group replaces, with an empty
    /// state.
    fn claim_orphans(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.state.has_begun()
            || core::mem::replace(&mut self.reconfiguration.has_claimed, true)
        {
            return;
        }
        let group = env.scope.group;
        for bucket in self.orphans(env) {
            let mut entry = Vec::new();
            Entry::BucketChunk(BucketChunk {
                from: group.id,
                bucket,
                // Higher than the number of any earlier move, since each took a version of the
                // table.
                count: group.since(env.server).unwrap_or_default(),
                version: 0,
                checksum: hash(&[]),
                length: 0,
                at: 0,
                bytes: &[],
            })
            .write(&mut entry);
            let to = Endpoint::Group(group.id);
            let content = Content::Entry(entry);
            outputs.envelopes.push(Envelope { to, content });
        }
    }

    /// Returns whether this replica is up to date enough for its next step in joining or leaving a
    /// chain.
    pub(crate) fn has_caught_up(&self, env: ReplicaEnv<'_>) -> bool {
        // The head logs this version's assignment after all values that earlier members may have
        // committed.
        self.state.has_begun()
            && self.state.assignment.version >= env.scope.group.version
            // Under load a changed handler diverges again at once. Its replica still stores every
            // value.
            && (self.has_absorbed_assignment() || self.awaits_deploy(env.scope.group))
    }

    /// Returns whether the log before the current assignment is finished with: its replies are
    /// released, and a restart would not replay it with an earlier agent type.
    fn has_absorbed_assignment(&self) -> bool {
        self.stopped().is_none()
            && self.state.has_confirmed_assignment()
            && self.checkpointed >= self.checkpoint_due
    }

    /// Proposes the assigned voters once all new ones, and a majority of the whole set, have caught
    /// up, so that they don't slow commits. Does not wait for those that the table lists as absent.
    pub(super) fn change_voters(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.leads() || self.has_its_voters() {
            return;
        }
        let (Log::Decided(consensus), assignment) = (&mut self.log, &self.state.assignment) else {
            return;
        };
        let group = consensus.group();
        let own = env.own_id();
        let after = group.memberships().since();
        let latest = group.memberships().latest();
        // New voters catch up in two rounds: first to the assignment, then to what was committed
        // meanwhile.
        let mark = self
            .reconfiguration
            .mark
            .filter(|(version, _)| *version == assignment.version);
        let frontier = mark.map_or(self.state.assigned_at + 1, |(_, frontier)| frontier);
        let mut members = Members::default();
        let mut ready = 0;
        for &replica_id in &assignment.voters {
            let Some(peer) = group.peers().get(replica_id as usize) else {
                return;
            };
            let disk = group.disk_of(replica_id);
            let has_caught_up = replica_id == own || disk != 0 && peer.status.frontier >= frontier;
            if !has_caught_up {
                // The response carries the peer's commit index, which it may have told only an
                // earlier leader.
                send(
                    env,
                    replica_id,
                    &ToReplica::Consensus(Message::Learn(self.next)),
                    outputs,
                );
            }
            let known = latest.disk(replica_id).or(has_caught_up.then_some(disk));
            let Some(known) = known.or_else(|| env.absent_disk(replica_id).filter(|_| !peer.up))
            else {
                return;
            };
            members.insert(replica_id, known);
            ready += usize::from(has_caught_up && known == disk);
        }
        if ready <= assignment.voters.len() / 2 {
            return;
        }
        match mark {
            None => self.reconfiguration.mark = Some((assignment.version, consensus.frontier())),
            Some(_) => consensus.propose_change(Change { after, members }),
        }
    }

    /// Sends the next chunk of each outgoing bucket, unless one is already in flight. Sends nothing
    /// until the outputs of the log value that started a move are known to match the leader's
    /// checksum of them.
    pub(super) fn send_buckets(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.claim_orphans(env, outputs);
        if self
            .state
            .audit
            .unconfirmed
            .iter()
            .any(|batch| batch.moves_bucket)
        {
            return;
        }
        let moves = &self.state.moves;
        let reconfiguration = &mut self.reconfiguration;
        if reconfiguration.sending.is_empty() {
            reconfiguration.sent = Attempt::first(env.now);
            if moves.leaving.is_empty() {
                return;
            }
        } else if reconfiguration.sent.is_late(env.now, RESEND_TIMEOUT) {
            reconfiguration.sent.repeat(env.now);
            reconfiguration.send_again();
        }
        let is_leaving = |(bucket, count): &(u16, u64)| {
            moves.leaving.contains_key(bucket) && moves.count(*bucket) == *count
        };
        reconfiguration.sending.retain(|key, _| is_leaving(key));
        let mut in_flight: BTreeMap<_, usize> = BTreeMap::new();
        for ((bucket, _), sending) in &reconfiguration.sending {
            *in_flight.entry(moves.leaving[bucket].to).or_default() += usize::from(sending.is_sent);
        }
        for (&bucket, leaving) in &moves.leaving {
            let count = moves.count(bucket);
            let sending = reconfiguration.sending.entry((bucket, count)).or_default();
            let in_flight = in_flight.entry(leaving.to).or_default();
            let waits = sending.is_repeated && *in_flight >= MAX_REPEATED;
            if sending.arrived == ALL_RECEIVED || sending.is_sent || waits {
                continue;
            }
            sending.is_sent = true;
            *in_flight += 1;
            let rest = leaving
                .bytes
                .get(sending.arrived as usize..)
                .unwrap_or_default();
            let mut entry = Vec::new();
            Entry::BucketChunk(BucketChunk {
                from: env.scope.group.id,
                bucket,
                count,
                version: leaving.version,
                checksum: leaving.checksum,
                length: leaving.bytes.len() as u64,
                at: sending.arrived,
                bytes: &rest[..rest.len().min(CHUNK_SIZE)],
            })
            .write(&mut entry);
            let to = Endpoint::Group(leaving.to);
            let content = Content::Entry(entry);
            outputs.envelopes.push(Envelope { to, content });
        }
    }

    /// Handles the acknowledgement of `arrived` bytes of `bucket` in move number `count`. Proposes
    /// to end the move once the whole bucket has arrived.
    pub(crate) fn handle_chunk_ack(
        &mut self,
        now: Instant,
        (bucket, count): (u16, u64),
        arrived: u64,
    ) {
        let sending = self.reconfiguration.sending.get_mut(&(bucket, count));
        let Some(sending) =
            sending.filter(|sending| sending.arrived != arrived && sending.arrived != ALL_RECEIVED)
        else {
            return;
        };
        *sending = Sending {
            arrived,
            ..Sending::default()
        };
        self.reconfiguration.sent = Attempt::first(now);
        if arrived == ALL_RECEIVED {
            let mut entry = Vec::new();
            Entry::MoveDone { bucket, count }.write(&mut entry);
            self.proposals.push(entry);
        }
    }

    /// As leader, starts sending the outbox of a bucket that has just moved here, and has the
    /// server announce the move.
    pub(super) fn adopt(&mut self, env: ReplicaEnv<'_>, bucket: u16, outputs: &mut Outputs) {
        // The bucket may have been in this group before, so drop stale stream state.
        self.proposals.forget(bucket);
        self.sent.forget(bucket);
        let streams = self.state.buckets.get(&bucket).into_iter();
        let endpoints = streams.flat_map(|state| state.outbox.keys());
        self.touched
            .extend(endpoints.map(|endpoint| (bucket, *endpoint)));
        // The same value may have sent the bucket on, and that move's number is its next holder's.
        if self.state.holds(env.scope, bucket) {
            let held = (bucket, self.state.moves.count(bucket));
            outputs.acquired.entry(env.group).or_default().push(held);
        }
    }
}
