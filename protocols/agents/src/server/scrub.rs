//! *Scrubs* the journal: rewrites it, so that no file holds more than the replicas' present states.
//!
//! A server with entities scrubs once an hour, and when it starts, because it can't tell how old its
//! files are or which erasures it has missed. After an erasure, the operator's client asks one server
//! for a scrub of all, and repeats that until each peer has confirmed it. A peer that was cut off
//! hears of the latest request when it is back. So nothing here must survive a crash.
//!
//! A requested scrub first lets the replicas [catch up](catch_up), and then does the [`rewrite`].
//! The requests that arrive meanwhile share the next one. A rewrite waits until a second copy of
//! all states fits on the disk, and is given up if the space is taken meanwhile.

mod catch_up;
mod rewrite;

use super::groups::Groups;
use super::peers::Peers;
use super::setup::{Setup, TICK};
use super::storage::Storage;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::{GroupId, mix};
use crate::query::QueryResult;
use crate::request_tracker::RequestTracker;
use alloc::collections::{BTreeSet, VecDeque};
use catch_up::CatchUp;
use chatroom_core::ProtocolGauge;
use chatroom_entity_protocol::admin::ScrubProgress;
use chatroom_machine::{Duration, Instant};
use rewrite::{Outcome, Rewrite};

const INTERVAL: Duration = Duration::from_millis(3_600_000);
/// How many requests are remembered. One that is forgotten and repeated counts as new.
const MAX_REQUESTS: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Scrubber {
    pub(super) is_manual: bool,
    /// Whether the server has found a journal at its start, and has yet to ask for its scrub.
    pub(super) has_restarted: bool,
    /// Whether a request has arrived for which the recent runs are not forgotten yet.
    pub(super) has_new_request: bool,
    /// Oldest first.
    requests: VecDeque<Request>,
    /// The numbers of the last request, of the last one for which the replicas have caught up, and
    /// of the last one that is done.
    requested: u64,
    caught_up: u64,
    done: u64,
    /// The steps in progress, each with the number of the last request that it serves.
    catch_up: Option<(u64, CatchUp)>,
    rewrite: Option<(u64, Rewrite)>,
    /// The [`fingerprint`] when the last rewrite began.
    scrubbed: u64,
    is_due: bool,
    due_at: Option<Instant>,
    ticks_at: Option<Instant>,
    /// How many more bytes must be free for the rewrite, or 0 if it does not wait for space.
    pub(super) missing_space: u64,
    /// Since when a scrub has been due without any ending, and that span at the last check.
    pending_since: Option<Instant>,
    pending_for: Duration,
}

#[derive(Debug)]
struct Request {
    id: u64,
    number: u64,
    /// The peers that are known to have done it.
    confirmed: BTreeSet<u32>,
}

/// Returns a number that changes whenever any data may have become obsolete.
fn fingerprint(groups: &Groups) -> u64 {
    let slots = groups.replicas.iter().flatten().map(|replica| replica.next);
    slots.fold(groups.directory.table.version, mix)
}

impl Scrubber {
    /// Returns the request with this id, and adds it if it is new.
    fn request(&mut self, id: u64) -> &Request {
        if let Some(index) = self.requests.iter().rposition(|request| request.id == id) {
            return &self.requests[index];
        }
        if self.requests.len() == MAX_REQUESTS {
            self.requests.pop_front();
        }
        self.requested += 1;
        self.has_new_request = true;
        self.requests.push_back(Request {
            id,
            number: self.requested,
            confirmed: BTreeSet::new(),
        });
        self.requests.back().expect("it was just added")
    }

    /// Handles a client's request, and passes it on to the peers that have not confirmed it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        setup: &Setup,
        peers: &mut Peers,
        id: u64,
    ) -> ScrubProgress {
        let done = self.done;
        let own_missing = self.missing_mib();
        let request = self.request(id);
        let mut progress = ScrubProgress::default();
        for server in peers.ids().filter(|peer| !request.confirmed.contains(peer)) {
            if server == setup.id {
                if request.number > done {
                    progress.working.push(server);
                }
            } else if peers[server].is_up {
                peers.push(cx, server, &Item::Scrub(id));
                progress.working.push(server);
            } else if server < cx.servers() && !setup.file.is_removed(server) {
                progress.unreachable.push(server);
            }
        }
        let shortages = progress.working.iter().filter_map(|&server| {
            let missing = if server == setup.id {
                own_missing
            } else {
                peers[server].space?.missing_mib
            };
            (missing > 0).then_some((server, missing))
        });
        progress.short_of_space = shortages.collect();
        progress
    }

    pub(super) const fn missing_mib(&self) -> u64 {
        self.missing_space.div_ceil(1 << 20)
    }

    pub(super) fn gauge(&self) -> ProtocolGauge {
        ProtocolGauge::new(
            "rewrite_pending_seconds",
            "How long a rewrite of the files without deleted data has been due",
            self.pending_for.as_micros() / 1_000_000,
        )
    }

    pub(super) fn handle_peer(&mut self, cx: &mut Cx<'_>, peers: &mut Peers, peer: u32, id: u64) {
        if self.request(id).number <= self.done {
            peers.push(cx, peer, &Item::Scrubbed(id));
        }
    }

    pub(super) fn confirm(&mut self, peer: u32, id: u64) {
        if let Some(request) = self.requests.iter_mut().rfind(|request| request.id == id) {
            request.confirmed.insert(peer);
        }
    }

    /// Tells a peer whose session has begun of the latest request.
    pub(super) fn greet(&self, cx: &mut Cx<'_>, peers: &mut Peers, peer: u32) {
        if let Some(latest) = self.requests.back()
            && !latest.confirmed.contains(&peer)
        {
            peers.push(cx, peer, &Item::Scrub(latest.id));
        }
    }

    pub(super) fn handle_result(
        &mut self,
        groups: &Groups,
        batch: u64,
        group: GroupId,
        result: &QueryResult,
    ) {
        if let Some((_, catch_up)) = &mut self.catch_up {
            catch_up.handle_result(groups, batch, group, result);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.due_at.into_iter().chain(self.ticks_at).min()
    }

    /// Called after each batch of input, before the journal's own checkpoints begin.
    pub(super) fn advance(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        peers: &Peers,
        storage: &mut Storage,
        tracker: &mut RequestTracker,
    ) {
        if groups.setup.is_ephemeral {
            self.done = self.requested;
            return;
        }
        if groups.is_stopping {
            self.due_at = None;
            self.ticks_at = None;
            return;
        }
        let now = cx.now();
        self.schedule(now, groups);
        self.ticks_at.take_if(|at| *at <= now);
        if self.ticks_at.is_none() && self.caught_up < self.requested {
            self.catch_up
                .take_if(|(_, catch_up)| catch_up.is_outdated(groups));
            let (number, catch_up) = self.catch_up.get_or_insert_with(|| {
                (
                    self.requested,
                    CatchUp::new(groups, tracker.readers.next_batch()),
                )
            });
            if catch_up.advance(cx, groups, peers) {
                self.caught_up = *number;
                self.catch_up = None;
            }
        }
        self.continue_rewrite(cx, groups, storage);
        let room = groups.room(cx);
        self.missing_space = 0;
        if self.rewrite.is_some() {
            self.missing_space = groups.missing_space(room);
        } else if self.is_due || self.done < self.caught_up {
            let size = groups.size_below(&storage.journal, storage.journal.end());
            self.missing_space = room.missing(size);
            if self.missing_space == 0
                && let Some(rewrite) = Rewrite::begin(cx, storage, size)
            {
                self.rewrite = Some((self.caught_up, rewrite));
                self.scrubbed = fingerprint(groups);
                self.is_due = false;
            }
        }
        if self.done < self.requested || self.rewrite.is_some() || self.missing_space > 0 {
            self.ticks_at.get_or_insert(now + TICK);
            self.pending_since.get_or_insert(now);
        }
        self.pending_for = now.since(self.pending_since.unwrap_or(now));
    }

    fn continue_rewrite(&mut self, cx: &mut Cx<'_>, groups: &mut Groups, storage: &mut Storage) {
        let Some((number, rewrite)) = &mut self.rewrite else {
            return;
        };
        match rewrite.advance(cx, groups, storage) {
            None => return,
            Some(Outcome::Done) => {
                self.done = *number;
                self.pending_since = None;
            }
            Some(Outcome::NoRoom) => self.is_due = true,
        }
        self.rewrite = None;
    }

    /// Asks for the scrubs that need no operator. The hourly one does not catch up, so that it needs no
    /// quorum either.
    fn schedule(&mut self, now: Instant, groups: &Groups) {
        let mut agents = groups.directory.agents.iter();
        match self.due_at {
            Some(at) if at <= now => self.is_due |= self.scrubbed != fingerprint(groups),
            None if !self.is_manual && agents.any(|agent| agent.kind.is_entity_type()) => {
                self.requested += u64::from(core::mem::take(&mut self.has_restarted));
            }
            Some(_) | None => return,
        }
        self.due_at = Some(now + INTERVAL);
    }
}
