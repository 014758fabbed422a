//! Injected bugs in reconfiguration: bucket moves, voter changes and type upgrades.

use super::{Flaw, Flawed};
use crate::envelope::{Content, Envelope};
use crate::event::Cx;
use crate::keys::hash;
use crate::message::{BucketChunk, Endpoint, Entry};
use crate::replica::Replica;
use crate::server::{Agents, balance};
use crate::state::{ALL_RECEIVED, Packed, Scope};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::PAUSE;

impl Flawed {
    /// Applies the injected bug to a chunk of a moving bucket, and returns it as an encoded log
    /// entry.
    pub(super) fn inject_chunk_bug(&mut self, mut chunk: BucketChunk<'_>) -> Vec<u8> {
        let directory = Arc::clone(&self.agents.groups.directory);
        let mut entry = Vec::new();
        let group = directory.find_group(chunk.from);
        let scope = group.map(|group| Scope::new(&directory, group));
        let packed = scope.and_then(|scope| Some((scope, Packed::read(scope, chunk.bytes)?)));
        let bytes = packed.map_or_else(
            || chunk.bytes.into(),
            |(scope, packed)| self.inject_move_bug(scope, packed),
        );
        if chunk.bytes.len() as u64 == chunk.length {
            chunk.length = bytes.len() as u64;
            chunk.checksum = hash(&bytes);
        }
        if self.has(Flaw::TakenTwice) {
            let counts = self
                .replicas()
                .map(|replica| replica.state.moves.count(chunk.bucket));
            chunk.count = chunk.count.max(counts.max().unwrap_or_default() + 1);
        }
        if self.has(Flaw::ArrivedEarly) {
            let content = Content::ChunkAck {
                moved: (chunk.bucket, chunk.count),
                arrived: ALL_RECEIVED,
            };
            let to = Endpoint::Group(chunk.from);
            self.agents
                .groups
                .envelopes
                .push_back((0, Envelope { to, content }));
        }
        Entry::BucketChunk(BucketChunk {
            bytes: &bytes,
            ..chunk
        })
        .write(&mut entry);
        entry
    }

    fn inject_move_bug(&self, scope: Scope<'_>, mut packed: Packed) -> Vec<u8> {
        let bucket = &mut packed.bucket;
        match self.bug {
            Some(Flaw::MovedWithoutState) => bucket.agent = (scope.agent.kind.new)().into(),
            Some(Flaw::MovedWithoutInbox) => bucket.inbox.clear(),
            Some(Flaw::MovedWithoutOutbox) => bucket.outbox.clear(),
            Some(Flaw::MovedWithoutTimers) => packed.timers.clear(),
            Some(Flaw::MovedWithoutIndex) => bucket.handled = 0,
            // The log of a new shard has just begun.
            Some(Flaw::MovedWithoutTime) => packed.now = 0,
            _ => {}
        }
        if self.bug == Some(Flaw::MovedWithoutSessions) {
            packed.sessions = None;
        }
        packed.to_bytes()
    }

    /// Injects the bugs that concern servers which are down during a reconfiguration, and the
    /// spreading of leaders over the servers. Called before each flush.
    pub(super) fn inject_membership_bug(&mut self, cx: &Cx<'_>) {
        let agents = &mut self.agents;
        if self.bug == Some(Flaw::AbsentAwaited) {
            agents.membership.disks.clear();
        } else if self.bug == Some(Flaw::AbsentMisnamed) {
            agents
                .membership
                .disks
                .values_mut()
                .for_each(|disk| *disk = 1);
        } else if self.bug == Some(Flaw::NeverBalanced) {
            agents.balancer.due = None;
        } else if self.bug == Some(Flaw::LeadersFlap)
            && agents.balancer.due.is_none()
            && let Some(leader) = agents
                .groups
                .leader(&agents.peers, 0)
                .filter(|leader| *leader != agents.setup.id)
        {
            let group = agents.groups.directory.group(0).id;
            balance::handle_offer(cx, &mut agents.groups, &agents.peers, leader, group, 0);
        }
    }

    /// Corrupts the reconfiguration state as the injected bug demands. Called before each flush.
    pub(super) fn inject_change_bug(&mut self, cx: &mut Cx<'_>) {
        let agents = &mut self.agents;
        let bug = self.bug;
        let directory = Arc::clone(&agents.groups.directory);
        for group in 0..agents.groups.replicas.len() {
            let scope = Scope::new(&directory, group);
            if bug == Some(Flaw::DeletedEarly) && scope.group.is_changing {
                agents
                    .peers
                    .iter_mut()
                    .for_each(|peer| peer.done.extend([scope.group.id]));
            }
            if bug == Some(Flaw::JoinedEarly) {
                for peer in agents.peers.iter_mut() {
                    peer.done.insert(scope.group.chain_report());
                }
            }
            let Some(Replica { state, next, .. }) = &mut agents.groups.replicas[group] else {
                continue;
            };
            match bug {
                Some(Flaw::AnswersNotSent) if scope.group.is_changing => {
                    state.assignment.steady = agents.peers.ids().collect();
                }
                Some(Flaw::UpgradedLocally)
                    if state.has_begun() && state.settings != scope.agent.settings =>
                {
                    let _ = state.set(scope, (*scope.agent.settings).clone());
                }
                Some(Flaw::UpgradedEmpty)
                    if state.has_begun() && state.settings.kind != scope.agent.settings.kind =>
                {
                    let new = state.kind(scope).new;
                    state
                        .buckets
                        .values_mut()
                        .for_each(|bucket| bucket.agent = new().into());
                }
                Some(Flaw::NewcomersBegin)
                    if *next == 0
                        && scope.group.initial_voters == 0
                        && scope.group.voters == [agents.setup.id]
                        && !self.bootstrapped.contains(&scope.group.id) =>
                {
                    self.bootstrapped.push(scope.group.id);
                    bootstrap_alone(agents, cx, group);
                }
                _ => {}
            }
        }
    }
}

/// Replaces a replica with one that believes it is the only initial voter of its group.
fn bootstrap_alone(agents: &mut Agents, cx: &mut Cx<'_>, group: usize) {
    let directory = Arc::clone(&agents.groups.directory);
    let mut alone = directory.group(group).clone();
    let mut env = agents.groups.env(cx, &agents.peers, &directory, group);
    alone.replicas.retain(|host| host.server == agents.setup.id);
    alone.initial_voters = 1;
    env.scope.group = &alone;
    agents.groups.replicas[group] = Some(Replica::new(env, false, PAUSE));
    agents.groups.start_replica(cx, &agents.peers, group);
}
