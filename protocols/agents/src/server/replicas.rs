//! Runs the local replicas, carries out their outputs, and retransmits when a route has changed.

use super::Agents;
use super::peers::FRAME;
use super::storage::{DISK, TABLE_RECORD};
use crate::event::{AgentsEvent, Cx};
use crate::frame::Item;
use crate::message::Endpoint;
use crate::replica::{Replica, ReplicaEnv, ToReplica};
use crate::trace;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Instant;

/// A leader announces its state's size again when that has changed by a quarter plus this many
/// bytes.
const SIZE_SLACK: u64 = 8 << 10;

impl Agents {
    /// Restarts a non-durable group that has lost its state, with an empty replica of the given
    /// [generation](ReplicaEnv::generation).
    pub(super) fn reset_group(&mut self, cx: &mut Cx<'_>, group: usize, generation: u64) {
        let directory = Arc::clone(&self.groups.directory);
        let env = ReplicaEnv {
            generation,
            ..self.groups.env(cx, &self.peers, &directory, group)
        };
        let replica = self.groups.new_replica(env, false);
        let before = self.groups.replicas[group].replace(replica);
        self.tracker.readers.version = None;
        for peer in directory.group(group).hosts() {
            self.groups.pair(&self.peers, group, peer);
        }
        self.groups.start_replica(cx, &self.peers, group);
        if before.is_some_and(|before| before.state.has_begun()) {
            let agent = Arc::clone(&directory.agent_of(group).name);
            cx.emit(AgentsEvent::Lost { agent });
        }
    }

    /// Runs a replica, schedules its next run, and announces any change of leadership.
    pub(super) fn run(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.groups.directory);
        let env = self.groups.env(cx, &self.peers, &directory, group);
        let Some(replica) = &mut self.groups.replicas[group] else {
            return;
        };
        replica.run(env, &mut self.groups.outputs);
        self.groups.write_queue.note_run(group, replica.wants_turn);
        self.storage
            .journal
            .count_messages(replica.take_message_count());
        self.groups.garbage.append(replica.garbage());
        if let Some(reason) = replica.refusal(env) {
            self.refusal.refuse(reason);
            return cx.crash();
        }
        if replica.has_diverged(env.scope.group) {
            self.tracker.relay(env.now, env.scope.agent.id);
        }
        if replica.needs_ticks() {
            self.groups.timers.ticking.insert(group);
            self.groups.timers.request_tick(cx.now());
        } else {
            self.groups.timers.ticking.remove(&group);
        }
        let due = replica.due(env.now);
        let elects = replica.elects();
        self.groups
            .announce_election(cx, &mut self.peers, group, elects);
        self.versions
            .announce_stranded(cx, &self.groups, &mut self.peers, &mut self.losses, group);
        self.storage.note_work(cx, &self.groups, group);
        self.groups.timers.set_alarm(group, due);
        let leader = self.groups.leader(&self.peers, group);
        let id = env.scope.group.id;
        let before = core::mem::replace(&mut self.groups.leaders[group], leader);
        let has_grown = || {
            let told = self.groups.sizes.get(&id).copied().unwrap_or_default();
            self.groups.replicas[group].as_ref().is_some_and(|replica| {
                replica.reported_size(env.scope).abs_diff(told) > told / 4 + SIZE_SLACK
            })
        };
        let led = before == Some(self.setup.id);
        let leads = leader == Some(self.setup.id);
        if led != leads || leads && has_grown() {
            for peer in self.peers.ids() {
                self.groups.announce(cx, &mut self.peers, peer, group);
            }
        }
        if before != leader && leader.is_some() {
            self.versions.has_news |= directory.register_group() == Some(group);
            self.groups.reachable.insert(Endpoint::Group(id));
            self.balancer.schedule(env.now);
        }
    }

    /// Carries out the replicas' pending outputs: stores records, sends messages and replies, and
    /// emits events.
    pub(super) fn dispatch(&mut self, cx: &mut Cx<'_>) {
        if !self.groups.outputs.has_none() {
            self.dispatch_outputs(cx);
        }
    }

    fn dispatch_outputs(&mut self, cx: &mut Cx<'_>) {
        let mut outputs = core::mem::take(&mut self.groups.outputs);
        for event in outputs.events {
            trace::emit(cx, event);
        }
        for (group, what) in outputs.records.drain(..) {
            self.storage.store(cx, &mut self.groups, group, what);
        }
        for (id, server, range) in outputs.messages.drain(..) {
            self.peers
                .push(cx, server, &Item::Replica(id, &outputs.bytes[range]));
        }
        // Reuse these buffers, since nearly every step fills them again.
        outputs.bytes.clear();
        outputs.bytes.shrink_to(2 * FRAME);
        self.groups.outputs.records = outputs.records;
        self.groups.outputs.messages = outputs.messages;
        self.groups.outputs.bytes = outputs.bytes;
        if !outputs.answers.is_empty() {
            let replies = self.tracker.handle_answers(outputs.answers);
            self.clients().reply(cx, replies);
        }
        let envelopes = outputs.envelopes.into_iter().map(|envelope| (0, envelope));
        self.groups.envelopes.extend(envelopes);
        for (group, buckets) in outputs.acquired {
            self.groups
                .announce_buckets(cx, &mut self.peers, group, buckets);
        }
        for group in outputs.skipped {
            for address in self.tracker.addresses() {
                if self.groups.group_of(Endpoint::Agent(address)) == Some(group)
                    && let Some(Replica { state, .. }) = &self.groups.replicas[group]
                    && state.assignment.steady.contains(&self.setup.id)
                {
                    let at = state.last_applied(
                        address.bucket,
                        Endpoint::Server(self.setup.id),
                        self.setup.incarnation,
                    );
                    let replies = self.tracker.skip(address, at);
                    self.clients().reply(cx, replies);
                }
            }
            // The skipped slots may have had another assignment, or buckets that have since moved
            // away.
            if self.groups.directory.group(group).initial_voters == 0 {
                self.tracker.mark_replies_maybe_missed();
            }
        }
        for (group, server, message) in outputs.retries {
            if let Some(request) = self
                .peers
                .request_in(group, &ToReplica::FetchSnapshot { slot: 0, offset: 0 })
            {
                self.peers[server].backlog.postpone(request, message);
            }
        }
        for group in outputs.lost {
            let generation = self.groups.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation);
            self.reset_group(cx, group, generation + 1);
        }
    }

    /// Retransmits all unacknowledged messages to the endpoints that `concerns` selects.
    pub(super) fn send_again(&mut self, now: Instant, concerns: impl Fn(&Self, Endpoint) -> bool) {
        let mut envelopes = Vec::new();
        for address in self.tracker.addresses() {
            if concerns(self, Endpoint::Agent(address)) {
                self.tracker.send_all(now, address, &mut envelopes);
            }
        }
        self.groups
            .envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
        for group in 0..self.groups.replicas.len() {
            let replica = self.groups.replicas[group].as_ref();
            let Some(replica) = replica.filter(|replica| replica.is_sending() && replica.leads())
            else {
                continue;
            };
            let endpoints: BTreeSet<_> = replica
                .receivers()
                .filter(|endpoint| concerns(self, *endpoint))
                .collect();
            if let Some(replica) = &mut self.groups.replicas[group] {
                replica.send_again(|endpoint| endpoints.contains(&endpoint));
                self.groups.dirty.insert(group);
            }
        }
    }

    /// Retransmits to the groups that have a new leader, and to the buckets that have moved.
    pub(super) fn send_again_to_reachable(&mut self, now: Instant) {
        if self.groups.reachable.is_empty() {
            return;
        }
        let endpoints = core::mem::take(&mut self.groups.reachable);
        self.send_again(now, |agents, endpoint| {
            let group = agents
                .groups
                .group_of(endpoint)
                .map(|group| agents.groups.directory.group(group).id);
            endpoints.contains(&endpoint)
                || group.is_some_and(|id| endpoints.contains(&Endpoint::Group(id)))
        });
    }

    /// Starts the checkpoints that let the journal discard its oldest records, and schedules the
    /// other background work.
    pub(super) fn maintain_storage(&mut self, cx: &mut Cx<'_>) {
        self.storage.review_room(cx, &mut self.groups, &self.peers);
        for owner in self.storage.journal.oldest() {
            if owner == DISK {
                self.storage.store_disk(cx, &self.groups.disk);
            } else if owner == TABLE_RECORD {
                self.storage.store_table(cx, &self.versions.bytes);
            } else if let Some(&group) = self.groups.owners.get(&owner) {
                self.checkpoint(cx, group);
                let replica = self.groups.replicas[group].as_ref();
                if replica.is_some_and(Replica::checkpoint_waits_for_room) {
                    // The checkpoints of later groups would free nothing.
                    self.groups.timers.ticking.insert(group);
                    self.groups.timers.request_tick(cx.now());
                    break;
                }
            } else if self
                .groups
                .room(cx)
                .fits(self.groups.checkpoint_size(owner))
            {
                self.groups
                    .copy_parked(cx, &mut self.storage.journal, owner);
            } else {
                break;
            }
        }
        self.storage
            .maintain(cx, &self.groups, &self.versions.bytes);
    }

    fn checkpoint(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.groups.directory);
        let env = self.groups.env(cx, &self.peers, &directory, group);
        if let Some(replica) = &mut self.groups.replicas[group] {
            replica.checkpoint(env, &mut self.groups.outputs);
        }
        self.dispatch(cx);
        self.storage.note_work(cx, &self.groups, group);
    }

    /// Lets each replica write its next snapshot chunk, if its previous chunk is durable.
    pub(super) fn work(&mut self, cx: &mut Cx<'_>) {
        for owner in self.storage.begin_work(&mut self.groups) {
            let end = self.storage.journal.end();
            if self.storage.step(cx, &mut self.groups, &self.peers, owner) {
                self.dispatch(cx);
            }
            if self.storage.journal.end() > end {
                self.storage.await_durable(owner);
            }
        }
    }
}
