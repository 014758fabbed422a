//! Repairs a replica that has [stopped](Stop) applying its log, by installing a peer's snapshot.
//!
//! A stopped replica still votes and stores the log, so its group keeps a majority. But it applies
//! nothing, answers no client, never leads, and writes no snapshots for peers or for the disk.
//!
//! During a rolling deploy, a replica with a changed handler diverges again after each repair, for
//! as long as the leader runs the other version. So repairs back off, and the server relays the
//! leader's replies meanwhile.

use super::{Log, Outputs, Replica, ReplicaEnv, ToReplica, send};
use crate::event::AgentsEvent;
use crate::message::RESEND_TIMEOUT;
use crate::reasons::replay_refused;
use crate::state::Stop;
use crate::table::Group;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use chatroom_consensus::Attempt;
use chatroom_machine::{Duration, Instant};

/// The first pause between two repairs under the same leader. It doubles, up to 26 s.
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a server that can't replay its log waits before it exits, so that its peers learn that
/// its replica has stopped.
const ANNOUNCEMENT_TIME: Duration = Duration::from_millis(100);

/// A replica's record of stopped peers and of its own past repairs.
#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The ids of the replicas that have reported that they are stopped.
    peers: BTreeSet<u32>,
    /// Whether this replica was repaired since startup, which proves that it can restore a peer's
    /// snapshot.
    was_repaired: bool,
    /// The leader's replica id at the latest repair, and the backoff of repairs under that leader.
    backoff: Option<(u32, Attempt)>,
}

impl Stops {
    pub(super) fn contains(&self, peer: u32) -> bool {
        self.peers.contains(&peer)
    }
}

/// Why a replica has stopped, and the progress of its request for a snapshot.
#[derive(Debug)]
pub(super) struct Repair {
    reason: Stop,
    /// Whether the replica stopped while replaying its stored log, and no peer has sent a snapshot
    /// since.
    is_replay: bool,
    /// The lowest slot of a snapshot that can repair this replica. The log is kept in memory from
    /// there on.
    from_slot: u64,
    request: Option<Attempt>,
    last_asked: u32,
    /// When all peers were told that this replica has stopped.
    announced_at: Option<Instant>,
}

impl Repair {
    /// Returns whether a request is due, and if so counts it as sent.
    fn begin_request(&mut self, now: Instant) -> bool {
        match &mut self.request {
            Some(request) if !request.is_late(now, RESEND_TIMEOUT) => return false,
            Some(request) => request.repeat(now),
            None => self.request = Some(Attempt::first(now)),
        }
        true
    }
}

impl Replica {
    pub(crate) fn stopped(&self) -> Option<&Stop> {
        self.repair.as_ref().map(|repair| &repair.reason)
    }

    /// Returns whether this replica has stopped on a checksum mismatch while some peer is still
    /// running.
    pub(crate) fn has_diverged(&self, group: &Group) -> bool {
        matches!(
            self.stopped(),
            Some(Stop::OutputsDiffer { .. } | Stop::StateDiffers { .. })
        ) && self.running_peers(group).next().is_some()
    }

    /// Returns whether a peer that is up waits for a repair.
    pub(crate) fn has_stopped_peer(&self, group: &Group) -> bool {
        let mut stopped = self.stops.peers.iter();
        stopped.any(|replica_id| self.peers_up(group).any(|peer| peer == *replica_id))
    }

    fn running_peers(&self, group: &Group) -> impl Iterator<Item = u32> {
        self.peers_up(group)
            .filter(|peer| !self.stops.peers.contains(peer))
    }

    fn peers_up(&self, group: &Group) -> impl Iterator<Item = u32> {
        self.paired
            .keys()
            .filter_map(|server| group.replica_id(*server))
    }

    pub(super) fn stop(
        &mut self,
        env: ReplicaEnv<'_>,
        slot: u64,
        reason: Stop,
        outputs: &mut Outputs,
    ) {
        outputs.events.push(AgentsEvent::Stopped {
            agent: Arc::clone(&env.scope.agent.name),
            shard: env.scope.shard,
            reason: reason.to_string(),
        });
        self.uploads.cancel_all(&mut self.garbage);
        self.repair = Some(Repair {
            reason,
            is_replay: slot < self.recovered_end,
            from_slot: self.next,
            request: None,
            announced_at: None,
            last_asked: env.own_id(),
        });
    }

    /// Ends the repair, if any, and tells the peers. Called when a peer's snapshot has replaced the
    /// state.
    pub(super) fn resume(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.recovered_end = 0;
        if self.repair.take().is_none() {
            return;
        }
        self.state.audit.ignores_state = true;
        self.stops.was_repaired = true;
        let leader = self.leader();
        match &mut self.stops.backoff {
            Some((before, repairs)) if leader == Some(*before) => repairs.repeat(env.now),
            backoff => *backoff = leader.map(|leader| (leader, Attempt::first(env.now))),
        }
        for peer in self.peers_up(env.scope.group) {
            send(env, peer, &ToReplica::Resumed, outputs);
        }
        env.warn(
            "the stopped replica on this server goes on with a peer's state",
            outputs,
        );
    }

    /// Returns the lowest slot of a snapshot that this replica has a use for.
    pub(super) fn first_useful_snapshot(&self) -> u64 {
        self.repair
            .as_ref()
            .map_or(self.next + 1, |repair| repair.from_slot)
    }

    /// Asks the leader for a snapshot, or else one running peer after the other. Called on every
    /// tick.
    pub(super) fn request_repair(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let Some(mut repair) = self.repair.take() else {
            return;
        };
        if repair.announced_at.is_none() {
            repair.announced_at = Some(env.now);
            for peer in self.peers_up(env.scope.group) {
                send(env, peer, &ToReplica::Stopped, outputs);
            }
        }
        let is_arriving = self.downloads.is_arriving();
        repair.is_replay &= !is_arriving;
        // A reconfiguration may be waiting for this replica to get the latest assignment, so don't
        // back off without it.
        let has_assignment = self.state.assignment.version >= env.scope.group.version;
        let backs_off = has_assignment
            && self.stops.backoff.is_some_and(|(leader, repairs)| {
                self.leader() == Some(leader) && !repairs.is_late(env.now, BACKOFF)
            });
        if !is_arriving && (backs_off || repair.begin_request(env.now)) {
            repair.from_slot = self.next;
            self.shorten(env);
            let running = self.running_peers(env.scope.group);
            let next_peer =
                running.min_by_key(|replica_id| (*replica_id <= repair.last_asked, *replica_id));
            if let Some(peer) = self.leader().or(next_peer).filter(|_| !backs_off) {
                repair.last_asked = peer;
                send(
                    env,
                    peer,
                    &ToReplica::Repair {
                        from_slot: self.next,
                    },
                    outputs,
                );
            }
        }
        self.repair = Some(repair);
    }

    pub(super) fn handle_repair(&mut self, peer: u32, from_slot: u64) {
        if self.repair.is_none() && from_slot <= self.next {
            self.uploads.queue(peer, &mut self.garbage);
        }
    }

    pub(super) fn handle_stopped(&mut self, env: ReplicaEnv<'_>, peer: u32) {
        self.stops.peers.insert(peer);
        self.give_up_on(env, peer);
    }

    /// If `peer` is stopped and so can't serve a snapshot, returns a running replica to ask instead
    /// for the slots from `first` on.
    pub(super) fn substitute_for(&self, peer: u32, first: u64) -> Option<u32> {
        let (Log::Decided(consensus), stopped) = (&self.log, &self.stops.peers) else {
            return None;
        };
        let mut peers = consensus.group().up();
        let running = peers.find(|(replica_id, other)| {
            !stopped.contains(replica_id) && other.status.frontier > first
        });
        running
            .map(|(replica_id, _)| replica_id)
            .filter(|_| stopped.contains(&peer))
    }

    /// Returns whether this replica has diverged again after a repair, as it does during a rolling
    /// deploy until the leader runs the same program.
    pub(super) fn awaits_deploy(&self, group: &Group) -> bool {
        self.stops.was_repaired && self.has_diverged(group)
    }

    /// Ends the backoff of stopped peers. Called by a leader that is about to exit and decides
    /// nothing more.
    pub(super) fn offer_repairs(&self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        for peer in self
            .peers_up(env.scope.group)
            .filter(|peer| self.stops.peers.contains(peer))
        {
            send(env, peer, &ToReplica::Resumed, outputs);
        }
    }

    /// Marks a peer as running, and lets a pending repair retry at once. Called when the peer was
    /// repaired or has reconnected, since it may run a different program now.
    pub(super) fn retry_repair(&mut self, peer: u32) {
        self.stops.peers.remove(&peer);
        self.stops.backoff.take_if(|(leader, _)| *leader == peer);
        if let Some(repair) = &mut self.repair {
            repair.request.take_if(|_| !self.downloads.is_arriving());
            repair.announced_at = None;
        }
    }

    /// Returns why the server must not run, if its program can't replay the stored log and no peer
    /// can help.
    pub(crate) fn refusal(&self, env: ReplicaEnv<'_>) -> Option<String> {
        let repair = self.repair.as_ref().filter(|repair| repair.is_replay)?;
        let peers = env.scope.group.hosts().count().saturating_sub(1);
        let is_announced = repair
            .announced_at
            .is_some_and(|at| env.now >= at + ANNOUNCEMENT_TIME);
        let is_unrepairable = is_announced && self.stops.peers.len() >= peers;
        if peers > 0 && !is_unrepairable {
            return None;
        }
        let name = &env.scope.agent.name;
        let reason = &repair.reason;
        let last_resort = match reason {
            Stop::OutputsDiffer { .. } | Stop::StateDiffers { .. } => {
                format!("; --accept-replay {name} lets the new results replace what was answered")
            }
            Stop::MissingType { .. } => String::new(),
            Stop::LogDiffers | Stop::Panicked { .. } | Stop::Suspended => return None,
        };
        let refused = replay_refused(name);
        Some(format!(
            "{refused}: {reason}. Start the previous program, wait until \
             it is ready and stop it with SIGTERM, which stores a checkpoint; then start this one. \
             --suspend-agent {name} starts without the agent{last_resort}"
        ))
    }
}
