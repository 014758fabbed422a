//! Starts and runs the local replicas, and carries out their outputs.
//!
//! A *group* is the replicas of one shard, which share a log. A *checkpoint* is a snapshot in the
//! server's write-ahead log, and is written in steps.

use super::{Agents, Cx, FRAME, TICK, shutdown, storage};
use crate::bounds::Bounds;
use crate::directory::Directory;
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::frame::Item;
use crate::keys::mix;
use crate::message::Endpoint;
use crate::replica::{Replica, ReplicaEnv, ToReplica};
use crate::state::Scope;
use crate::trace;
use alloc::sync::Arc;
use chatroom_consensus::PAUSE;
use chatroom_machine::{Duration, Instant};

/// If a disk sync takes at least this long, checkpoints take the largest steps, because each step
/// waits for a sync.
pub(super) const SLOW_DISK: Duration = Duration::from_millis(100);
/// A leader announces its state's size again when that has changed by a quarter plus this many
/// bytes.
const SIZE_SLACK: u64 = 8 << 10;

impl Agents {
    pub(super) fn env<'a>(
        &self,
        cx: &Cx<'_>,
        directory: &'a Directory,
        group: usize,
    ) -> ReplicaEnv<'a> {
        ReplicaEnv {
            // Without a disk or replicated cluster metadata, a group never moves, and needs all its
            // replicas to bootstrap. So only the releases of its own servers matter.
            replicas_are_current: self.format >= Format::V1
                || (self.is_ephemeral
                    || !directory.agent_of(group).durable
                    || directory.register.is_none())
                    && directory.group(group).hosts().all(|host| {
                        host == self.id || self.version_of(cx, host) >= Format::V1 as u32
                    }),
            observes: trace::observes(cx),
            generation: self.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation),
            chunk_size: if cx.storing_time() >= SLOW_DISK {
                storage::MAX_STEP
            } else if self.shutdown.is_some() {
                shutdown::CHUNK_SIZE.max(self.high_water / 2)
            } else {
                self.high_water / 2
            },
            ..self.offline_env(cx.now(), directory, group)
        }
    }

    /// Returns the environment of a replica that only replays its log, before the server starts.
    pub(super) fn offline_env<'a>(
        &self,
        now: Instant,
        directory: &'a Directory,
        group: usize,
    ) -> ReplicaEnv<'a> {
        ReplicaEnv {
            scope: Scope::new(directory, group),
            group,
            server: self.id,
            servers: self.peers.len() as u32,
            incarnation: self.incarnation,
            now,
            format: self.format,
            replicas_are_current: false,
            observes: false,
            generation: 0,
            chunk_size: usize::MAX,
            window: self.window(),
            kept: self.high_water / 4,
            bounds: Bounds {
                high_water: self.high_water,
                // Enough to keep a stream's window full while acknowledgements pass through the
                // log.
                replies: 4 * self.window(),
                request_timeout: self.longest_request_timeout(),
            },
            chain: directory
                .group(group)
                .chain
                .as_ref()
                .filter(|_| !self.is_ephemeral),
        }
    }

    pub(super) fn new_replica(&self, env: ReplicaEnv<'_>, is_stored: bool) -> Replica {
        Replica::new(env, is_stored, self.times.patience(PAUSE)).with_limits(&self.transfers)
    }

    /// Starts a group's local replica. A durable replica may start only once the id of the server's
    /// disk is durable, because peers tie the replica's vote to that id.
    pub(super) fn start_replica(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            let disk = if replica.is_stored {
                self.disk
            } else {
                self.incarnation
            };
            let since = env.scope.group.since(self.id).unwrap_or_default();
            replica.start(env, mix(disk, since), &mut self.outputs);
            self.dirty.insert(group);
        }
    }

    /// Restarts a non-durable group that has lost its state, with an empty replica of the given
    /// [generation](ReplicaEnv::generation).
    pub(super) fn reset_group(&mut self, cx: &mut Cx<'_>, group: usize, generation: u64) {
        let directory = Arc::clone(&self.directory);
        let env = ReplicaEnv {
            generation,
            ..self.env(cx, &directory, group)
        };
        let replica = self.new_replica(env, false);
        let before = self.replicas[group].replace(replica);
        self.gateway.readers.version = None;
        for peer in directory.group(group).hosts() {
            self.pair(group, peer);
        }
        self.start_replica(cx, group);
        if before.is_some_and(|before| before.state.has_begun()) {
            let agent = Arc::clone(&directory.agent_of(group).name);
            cx.emit(AgentsEvent::Lost { agent });
        }
    }

    /// Runs a replica, schedules its next run, and announces any change of leadership.
    pub(super) fn run(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        replica.run(env, &mut self.outputs);
        self.journal.count_messages(replica.take_message_count());
        self.garbage.append(replica.garbage());
        if let Some(reason) = replica.refusal(env) {
            self.refusal.refuse(reason);
            return cx.crash();
        }
        if replica.has_diverged(env.scope.group) {
            self.gateway.relay(env.now, env.scope.agent.id);
        }
        if replica.needs_ticks() {
            self.ticking.insert(group);
            self.ticks_at.get_or_insert(cx.now() + TICK);
        } else {
            self.ticking.remove(&group);
        }
        let (size, due, elects) = (replica.size, replica.due(env.now), replica.elects());
        self.announce_election(cx, group, elects);
        self.announce_stranded(cx, group);
        self.note_work(cx, group);
        let before = match due {
            Some(at) => self.alarm_of.insert(group, at),
            None => self.alarm_of.remove(&group),
        };
        if before != due {
            if let Some(before) = before {
                self.alarms.remove(&(before, group));
            }
            self.alarms.extend(due.map(|at| (at, group)));
        }
        let (leader, id) = (self.leader(group), env.scope.group.id);
        let before = core::mem::replace(&mut self.routes[group], leader);
        let has_grown = || {
            let told = self.sizes.get(&id).copied().unwrap_or_default();
            size.abs_diff(told) > told / 4 + SIZE_SLACK
        };
        let (led, leads) = (before == Some(self.id), leader == Some(self.id));
        if led != leads || leads && has_grown() {
            for peer in 0..self.peers.len() as u32 {
                self.announce(cx, peer, group);
            }
        }
        if before != leader && leader.is_some() {
            self.versions.has_news |= directory.register_group() == Some(group);
            self.reachable.insert(Endpoint::Group(id));
            self.schedule_balancing(env.now);
        }
    }

    /// Carries out the replicas' pending outputs: stores records, sends messages and replies, and
    /// emits events.
    pub(super) fn dispatch(&mut self, cx: &mut Cx<'_>) {
        if !self.outputs.has_none() {
            self.dispatch_outputs(cx);
        }
    }

    fn dispatch_outputs(&mut self, cx: &mut Cx<'_>) {
        let mut outputs = core::mem::take(&mut self.outputs);
        for event in outputs.events {
            trace::emit(cx, event);
        }
        for (group, what) in outputs.records.drain(..) {
            self.store(cx, group, what);
        }
        for (id, server, range) in outputs.messages.drain(..) {
            self.push(cx, server, &Item::Replica(id, &outputs.bytes[range]));
        }
        // Reuse these buffers, since nearly every step fills them again.
        outputs.bytes.clear();
        outputs.bytes.shrink_to(2 * FRAME);
        (self.outputs.records, self.outputs.messages) = (outputs.records, outputs.messages);
        self.outputs.bytes = outputs.bytes;
        if !outputs.answers.is_empty() {
            let replies = self.gateway.handle_answers(outputs.answers);
            self.reply(cx, replies);
        }
        let envelopes = outputs.envelopes.into_iter().map(|envelope| (0, envelope));
        self.envelopes.extend(envelopes);
        for (group, buckets) in outputs.acquired {
            self.announce_buckets(cx, group, buckets);
        }
        for group in outputs.skipped {
            for address in self.gateway.addresses() {
                if self.group_of(Endpoint::Agent(address)) == Some(group)
                    && let Some(Replica { state, .. }) = &self.replicas[group]
                    && state.assignment.steady.contains(&self.id)
                {
                    let at = state.last_applied(
                        address.bucket,
                        Endpoint::Server(self.id),
                        self.incarnation,
                    );
                    let replies = self.gateway.skip(address, at);
                    self.reply(cx, replies);
                }
            }
            // The skipped slots may have had another assignment, or buckets that have since moved
            // away.
            if self.directory.group(group).initial_voters == 0 {
                self.gateway.mark_replies_maybe_missed();
            }
        }
        for (group, server, message) in outputs.retries {
            if let Some(request) =
                self.request_in(group, &ToReplica::FetchSnapshot { slot: 0, offset: 0 })
            {
                self.peers[server as usize]
                    .backlog
                    .postpone(request, message);
            }
        }
        for group in outputs.lost {
            let generation = self.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation);
            self.reset_group(cx, group, generation + 1);
        }
    }
}
