//! Works off the pending envelopes and replicas after each batch of input, and runs the tick.

use super::Agents;
use super::clients::NO_ANSWER;
use super::entities::send_runnable;
use super::versions::table_needs_ticks;
use crate::event::Cx;
use crate::frame::Space;
use crate::reply::Reply;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::Disk;

/// The maximum number of envelopes and replica runs in one flush, so that network input is not
/// starved.
const MAX_STEPS: usize = 10_000;

impl Agents {
    /// Routes envelopes and runs replicas until no work is left or [`MAX_STEPS`] is reached. Then
    /// starts the snapshots to disk that are due, and sends each peer the messages collected for
    /// it.
    pub(super) fn process_pending(&mut self, cx: &mut Cx<'_>) {
        self.follow_file(cx);
        self.maintain_tunnels(cx);
        if core::mem::take(&mut self.scrubber.has_new_request) {
            self.entities.forget_runs();
        }
        for _ in 0..MAX_STEPS {
            self.dispatch(cx);
            if !self.tracker.unsent.is_empty() {
                let mut envelopes = Vec::new();
                if self.groups.is_unpaced {
                    self.tracker.flush(cx.now(), &mut envelopes);
                } else {
                    let group_of = |address| self.groups.directory.home_of(address);
                    self.tracker.flush_paced(cx.now(), group_of, &mut envelopes);
                }
                self.groups
                    .envelopes
                    .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
            }
            if let Some((hops, envelope)) = self.groups.envelopes.pop_front() {
                if let Some(content) = self.groups.route(cx, &mut self.peers, hops, envelope) {
                    self.receive(cx, content);
                }
            } else if let Some(group) = self.groups.dirty.pop_first() {
                self.run(cx, group);
            } else if let Some(group) = self.groups.write_queue.begin_turn(cx.disk_hangs()) {
                self.run(cx, group);
            } else {
                self.answer_postponed(cx);
                self.maintain_table(cx);
                let (backups, mut server) = self.backups();
                backups.advance(cx, &mut server);
                self.send_again_to_reachable(cx.now());
                let (mut clients, entities, denials) = self.split();
                denials.review(cx, &mut clients, entities);
                clients.start_reads(cx);
                self.scrubber.advance(
                    cx,
                    &mut self.groups,
                    &self.peers,
                    &mut self.storage,
                    &mut self.tracker,
                );
                self.dispatch(cx);
                self.serve_entities(cx);
                self.unthrottle(cx);
                if let Some(shutdown) = &mut self.shutdown {
                    shutdown.request_checkpoints(&mut self.groups, cx.now());
                }
                if !self.is_busy() {
                    break;
                }
            }
        }
        self.dispatch(cx);
        if table_needs_ticks(&self.groups) || self.tracker.needs_ticks() {
            self.groups.timers.request_tick(cx.now());
        }
        self.maintain_storage(cx);
        if self.storage.room.free.is_some() {
            let space = Space {
                allowance: self.groups.space.allowance,
                missing_mib: self.scrubber.missing_mib(),
            };
            self.peers.announce_space(cx, space);
        }
        for peer in self.peers.ids() {
            self.peers.send(cx, peer);
        }
        let is_busy = self.is_busy();
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.advance(
                cx,
                &mut self.groups,
                &self.tracker,
                &self.storage.journal,
                is_busy,
            );
        }
    }

    /// Gives the entities' host its replies, announces a change of its supervisors, and lets it hand
    /// out the calls that are ready to run.
    fn serve_entities(&mut self, cx: &mut Cx<'_>) {
        let (clients, entities, _) = self.split();
        for (client, request, reply) in core::mem::take(&mut clients.tracker.detached_replies) {
            if reply != Reply::Text(None) {
                clients.trace_reply(cx, client, request, &reply);
            }
            entities.handle_reply(cx, &clients, request, reply);
        }
        if entities.review_runnable(&clients) {
            for peer in self.peers.ids() {
                send_runnable(cx, &mut self.peers, peer, self.entities.runnable());
            }
        }
        let (mut clients, entities, _) = self.split();
        entities.dispatch(cx, &mut clients);
    }

    /// Returns whether [`process_pending`](Self::process_pending) has work left.
    pub(super) fn is_busy(&self) -> bool {
        !(self.groups.envelopes.is_empty()
            && self.groups.dirty.is_empty()
            && self.groups.reachable.is_empty()
            && self.tracker.readers.ready.is_empty()
            && self.tracker.detached_replies.is_empty()
            && self.tracker.unsent.is_empty())
            || self.groups.write_queue.is_turn_due()
            || self.entities.has_news()
    }

    pub(super) fn tick(&mut self, cx: &mut Cx<'_>) {
        let directory = Arc::clone(&self.groups.directory);
        let disk = self.storage.check_disk(cx);
        for group in core::mem::take(&mut self.groups.timers.ticking) {
            let env = self.groups.env(cx, &self.peers, &directory, group);
            if let Some(replica) = &mut self.groups.replicas[group] {
                // A leader's own proposals are bounded by the write queue.
                let is_paced = replica.leads() && !self.groups.write_queue.is_unbounded;
                let is_full = disk.is_full && !is_paced;
                replica.tick(env, Disk { is_full, ..disk }, &mut self.groups.outputs);
                self.groups.dirty.insert(group);
            }
        }
        if table_needs_ticks(&self.groups) {
            self.versions.has_news = true;
            self.look_for_done(cx);
        }
        self.peak.review(cx, &mut self.groups);
        for agent in self.clients().tick_requests(cx) {
            self.answer_warnings
                .warn(cx, &self.groups.directory, agent, NO_ANSWER);
        }
    }
}
