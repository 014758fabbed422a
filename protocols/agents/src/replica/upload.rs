//! Sends snapshots to peers that need slots which the log no longer has.
//!
//! Each request of the peer gets an answer: some chunks, then a `Tip`, the message that ends a
//! catch-up response. A snapshot is serialized only as far as it is sent. No chunk is lost while
//! the replicas stay connected, so chunks are neither kept nor repeated. The log after the snapshot
//! is kept until the peer has fetched that too; otherwise a group under constant writes would send
//! one snapshot after the other.
//!
//! A large upload needs a permit (see `transfer.rs`).

use super::transfer::{Snapshot, TRANSFER_TIMEOUT};
use super::{Outputs, Replica, ReplicaEnv, ToReplica, ToStore, encode, send};
use crate::codec::{CHUNK_SIZE, Write};
use crate::state::{Garbage, SNAPSHOT_PANICKED};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_consensus::{Message, Record};
use chatroom_machine::Instant;
use chatroom_store::replica::transfer::{Cursor, Permit};

/// The size in bytes of the first answer of a large stream. It is small because the peer may have
/// to decline the snapshot.
const OFFER_SIZE: usize = 32;

/// The uploads by the receiver's replica id.
#[derive(Debug, Default)]
pub(super) struct Uploads(BTreeMap<u32, Upload>);

#[derive(Debug)]
enum Upload {
    /// Waits for a permit.
    Queued,
    Active(Active),
    /// The peer has the snapshot at `slot`, and is fetching the log from `needed_from` on.
    Sent {
        slot: u64,
        needed_from: u64,
        expires: Instant,
    },
}

#[derive(Debug)]
struct Active {
    snapshot: Snapshot,
    /// Whether chunks may be sent.
    is_ready: bool,
    /// Whether the snapshot's slot must first be stored as committed.
    needs_record: bool,
    /// The expected size in bytes.
    estimate: usize,
    expires: Instant,
    /// `None` for a small snapshot.
    permit: Option<Permit>,
}

impl Uploads {
    pub(super) fn have_work(&self) -> bool {
        self.0
            .values()
            .any(|upload| matches!(upload, Upload::Active(active) if !active.is_ready))
    }

    pub(super) fn are_unfinished(&self) -> bool {
        self.0
            .values()
            .any(|upload| !matches!(upload, Upload::Sent { .. }))
    }

    /// Returns the first slot of the log that some receiver has yet to fetch.
    pub(super) fn needed_from(&self, now: Instant) -> Option<u64> {
        let slots = self.0.values().filter_map(|upload| match upload {
            Upload::Queued => None,
            Upload::Active(active) => Some(active.snapshot.slot),
            Upload::Sent {
                needed_from,
                expires,
                ..
            } => (now < *expires).then_some(*needed_from),
        });
        slots.min()
    }

    /// Returns whether `peer` is waiting for the first chunk of a snapshot.
    pub(super) fn are_awaited_by(&self, peer: u32) -> bool {
        match self.0.get(&peer) {
            Some(Upload::Queued) => true,
            Some(Upload::Active(active)) => !active.is_ready,
            Some(Upload::Sent { .. }) | None => false,
        }
    }

    /// Queues a new snapshot for a peer, unless it is already waiting for one.
    pub(super) fn queue(&mut self, peer: u32, garbage: &mut Garbage) {
        if !self.are_awaited_by(peer) {
            self.cancel(peer, garbage);
            self.0.insert(peer, Upload::Queued);
        }
    }

    pub(super) fn cancel(&mut self, peer: u32, garbage: &mut Garbage) {
        if let Some(Upload::Active(active)) = self.0.remove(&peer) {
            active.snapshot.discard(garbage);
        }
    }

    /// Handles a peer's notice that it has no use for the snapshot at `slot`.
    pub(super) fn handle_decline(&mut self, peer: u32, slot: u64, garbage: &mut Garbage) {
        // An upload that has sent nothing answers a later request.
        if let Some(Upload::Active(Active { snapshot, .. })) = self.0.get(&peer)
            && snapshot.slot == slot
            && snapshot.offset > 0
        {
            self.cancel(peer, garbage);
        }
    }

    /// Cancels all uploads. Their receivers must ask another replica.
    pub(super) fn cancel_all(&mut self, garbage: &mut Garbage) {
        while let Some((&peer, _)) = self.0.first_key_value() {
            self.cancel(peer, garbage);
        }
    }
}

impl Replica {
    /// Notes that a peer asks for the slots from `first` on. Called before consensus answers.
    pub(super) fn note_request(&mut self, now: Instant, peer: u32, first: u64) {
        let has_slot = self
            .consensus()
            .is_some_and(|consensus| consensus.log().first() <= first);
        let needs_repair = self.stops.contains(peer);
        match self.uploads.0.get_mut(&peer) {
            Some(Upload::Sent {
                needed_from,
                expires,
                ..
            }) => {
                *needed_from = first;
                *expires = now + TRANSFER_TIMEOUT;
            }
            Some(_) if has_slot && !needs_repair => self.uploads.cancel(peer, &mut self.garbage),
            Some(_) | None => {}
        }
    }

    /// Starts the queued uploads for which there is a permit, and ends those that are over.
    pub(super) fn schedule_uploads(&mut self, env: ReplicaEnv<'_>) {
        if self.stopped().is_some() {
            return self.uploads.cancel_all(&mut self.garbage);
        }
        for peer in self.uploads.0.keys().copied().collect::<Vec<_>>() {
            match self.uploads.0[&peer] {
                Upload::Queued => {
                    let started = self
                        .start_upload(env)
                        .map(|active| (peer, Upload::Active(active)));
                    self.uploads.0.extend(started);
                }
                Upload::Active(Active { expires, .. }) | Upload::Sent { expires, .. }
                    if expires <= env.now =>
                {
                    self.uploads.cancel(peer, &mut self.garbage);
                }
                Upload::Active(_) | Upload::Sent { .. } => {}
            }
        }
    }

    /// Stops keeping the log for a peer once the answer to its request reaches the end of the log.
    pub(super) fn note_slot_sent(&mut self, peer: u32, slot: u64) {
        if slot + 1 >= self.next
            && let Some(Upload::Sent { needed_from, .. }) = self.uploads.0.get_mut(&peer)
        {
            *needed_from = u64::MAX;
        }
    }

    fn start_upload(&mut self, env: ReplicaEnv<'_>) -> Option<Active> {
        let estimate = self.snapshot_size();
        let permit = if estimate > env.answer_size() {
            Some(self.snapshots.limits.uploads.try_acquire()?)
        } else {
            None
        };
        Some(Active {
            snapshot: self.snapshot(),
            is_ready: false,
            needs_record: self.is_stored && self.has_stopped_peer(env.scope.group),
            estimate,
            expires: env.now + TRANSFER_TIMEOUT,
            permit,
        })
    }

    /// Takes one step towards the first chunk of each new upload.
    pub(super) fn prepare_uploads(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        for (&peer, upload) in &mut self.uploads.0 {
            let Upload::Active(
                active @ Active {
                    is_ready: false, ..
                },
            ) = upload
            else {
                continue;
            };
            if core::mem::take(&mut active.needs_record) {
                // The peer will drop the log below the snapshot, and may again stop applying its
                // log. So no crash may take this replica back below the snapshot: the next step
                // waits for this record.
                let note = ToStore::Note(encode(&Record::Decided(self.next)));
                outputs.records.push((env.group, note));
                continue;
            }
            active.is_ready = true;
            // Queue the first request behind the link's flow control, since many groups may be
            // ready at once.
            let mut fetch = Vec::new();
            fetch.number(env.generation);
            ToReplica::FetchSnapshot { slot: 0, offset: 0 }.write(&mut fetch);
            let id = env.scope.group.id;
            let host = env.scope.group.replicas.get(peer as usize);
            outputs
                .retries
                .extend(host.map(|host| (id, host.server, fetch)));
        }
    }

    /// Answers a peer's request for the chunks from `wanted` on.
    pub(super) fn handle_fetch(
        &mut self,
        env: ReplicaEnv<'_>,
        peer: u32,
        wanted: Cursor,
        outputs: &mut Outputs,
    ) {
        let active = match self.uploads.0.get_mut(&peer) {
            Some(Upload::Active(active)) if active.is_ready => active,
            Some(Upload::Sent { slot, .. }) if *slot == wanted.slot => return,
            // The first request of an upload that was cancelled since.
            Some(_) | None if wanted.offset == 0 => return,
            Some(_) | None => return self.uploads.queue(peer, &mut self.garbage),
        };
        let snapshot = &mut active.snapshot;
        let expires = env.now + TRANSFER_TIMEOUT;
        let slot = snapshot.slot;
        let start = snapshot.offset;
        active.expires = expires;
        if start > 0 && (wanted.slot, wanted.offset) != (slot, start as u64) {
            // A repeated request, whose answer is on its way.
            return;
        }
        let is_offer = start == 0 && active.permit.is_some();
        let size = if is_offer {
            OFFER_SIZE
        } else {
            env.answer_size()
        };
        let Some((bytes, is_last)) = env
            .scope
            .call("snapshot", || snapshot.next_chunk(size, &mut self.garbage))
        else {
            self.uploads.cancel_all(&mut self.garbage);
            return env.warn(SNAPSHOT_PANICKED, outputs);
        };
        let length = if is_last {
            snapshot.offset
        } else {
            active.estimate.max(snapshot.offset + 1)
        };
        for (offset, bytes) in (start as u64..)
            .step_by(CHUNK_SIZE)
            .zip(bytes.chunks(CHUNK_SIZE))
        {
            let chunk = ToReplica::SnapshotChunk {
                slot,
                length: length as u64,
                offset,
                bytes: bytes.to_vec(),
            };
            send(env, peer, &chunk, outputs);
        }
        if is_last {
            // A peer that is up to date with the snapshot will ask for no slots.
            let needed_from = if slot < self.next { slot } else { u64::MAX };
            self.uploads.0.insert(
                peer,
                Upload::Sent {
                    slot,
                    needed_from,
                    expires,
                },
            );
            self.snapshots.last_size = length;
        }
        let frontier = self.consensus().map_or(0, |consensus| consensus.frontier());
        send(
            env,
            peer,
            &ToReplica::Consensus(Message::Tip(frontier)),
            outputs,
        );
    }
}
