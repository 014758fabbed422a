//! The replica groups as this server knows them, and its own replicas of them.
//!
//! A group's *index* is its position in the directory, and changes with the table of agents.
//! Whoever gives a replica input marks its group as *dirty*, and the server runs it before the
//! current flush ends.

mod disk;
mod isolation;
mod routes;
mod space;
mod timers;
mod write_queue;

pub(super) use disk::OwnDisk;
pub use space::SpaceBug;

use super::peers::Peers;
use super::setup::Setup;
use crate::agent::BucketAddress;
use crate::bounds::Bounds;
use crate::directory::Directory;
use crate::envelope::Envelope;
use crate::event::Cx;
use crate::journal::Owner;
use crate::keys::{GroupId, mix};
use crate::message::Endpoint;
use crate::replica::{Outputs, Replica, ReplicaEnv, TransferLimits};
use crate::state::{Garbage, Scope};
use crate::trace;
use crate::types::CHAT;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Credit, PAUSE};
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::room::Room;
use isolation::Parked;
use space::DiskSpace;
use timers::Timers;
use write_queue::WriteQueue;

/// If a disk sync takes at least this long, checkpoints take the largest steps, because each step
/// waits for a sync.
pub(super) const SLOW_DISK: Duration = Duration::from_millis(100);
/// The most bytes of a checkpoint that one step serializes. That takes a few milliseconds, and fits
/// into one sync together with the records that arrive meanwhile.
pub(super) const MAX_STEP: usize = 3 << 20;
/// The minimum chunk size in bytes for checkpoints during a shutdown, when latency matters less.
const SHUTDOWN_STEP: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Groups {
    pub(super) setup: Arc<Setup>,
    pub(super) directory: Arc<Directory>,
    pub(super) disk: OwnDisk,
    /// Whether the server is handing over its work, in order to exit.
    pub(super) is_stopping: bool,
    /// An injected bug.
    pub(super) is_unpaced: bool,
    pub(super) space: DiskSpace,
    pub(super) write_queue: WriteQueue,

    /// The local replicas by group index; `None` for groups without one.
    pub(super) replicas: Vec<Option<Replica>>,
    /// The group index of each local replica, by its id in the journal.
    pub(super) owners: BTreeMap<Owner, usize>,
    pub(super) parked: BTreeMap<Owner, Parked>,
    /// The groups whose replicas have had input and must run.
    pub(super) dirty: BTreeSet<usize>,
    pub(super) timers: Timers,
    pub(super) outputs: Outputs,
    pub(super) transfers: TransferLimits,
    pub(super) garbage: Garbage,

    /// The last known leader's server id, by group index.
    pub(super) leaders: Vec<Option<u32>>,
    /// Where each key bucket has moved during the current reconfiguration, as (move number, group).
    pub(super) holders: BTreeMap<BucketAddress, (u64, GroupId)>,
    /// The size of each group's state, as its leader last announced it.
    pub(super) sizes: BTreeMap<GroupId, u64>,
    /// The messages that wait to be routed to a group's leader or a client's server, as (hops so
    /// far, envelope).
    pub(super) envelopes: VecDeque<(u8, Envelope)>,
    /// Groups with a new leader and buckets that have moved. Messages to them must be
    /// retransmitted.
    pub(super) reachable: BTreeSet<Endpoint>,
}

/// Returns the journal id of a server's replica of a group, or `None` if it has no such replica.
pub(super) fn owner(directory: &Directory, group: usize, server: u32) -> Option<Owner> {
    let group = directory.group(group);
    Some(mix(group.id, group.since(server)?))
}

impl Groups {
    pub(super) fn new(setup: Arc<Setup>, directory: Arc<Directory>) -> Self {
        let count = directory.groups.len();
        Self {
            setup,
            directory,
            disk: OwnDisk::default(),
            is_stopping: false,
            is_unpaced: false,
            space: DiskSpace::default(),
            write_queue: WriteQueue::default(),
            replicas: (0..count).map(|_| None).collect(),
            owners: BTreeMap::new(),
            parked: BTreeMap::new(),
            dirty: BTreeSet::new(),
            timers: Timers::default(),
            outputs: Outputs::default(),
            transfers: TransferLimits::default(),
            garbage: Garbage::default(),
            leaders: alloc::vec![None; count],
            holders: BTreeMap::new(),
            sizes: BTreeMap::new(),
            envelopes: VecDeque::new(),
            reachable: BTreeSet::new(),
        }
    }

    /// Returns whether this server may run all its replicas, rather than only the metadata agent's.
    pub(super) fn runs_agents(&self) -> bool {
        // Without a disk nothing can be changed, so no version is outdated.
        self.disk.is_confirmed || self.setup.is_ephemeral || !self.setup.file.has_table
    }

    /// Returns the id of a server's disk, if the server is up, runs its agents,  and has stored
    /// that id.
    pub(super) fn disk_of(&self, peers: &Peers, server: u32) -> Option<u64> {
        let (runs_agents, disk) = if server == self.setup.id {
            (self.runs_agents(), self.disk.durable_id())
        } else {
            let hello = peers[server].hello.as_ref()?;
            (hello.runs_agents, hello.disk)
        };
        (runs_agents && disk != 0).then_some(disk)
    }

    pub(super) fn is_stored(&self, group: usize) -> bool {
        self.directory.agent_of(group).durable && !self.setup.is_ephemeral
    }

    /// Returns the group index and the local replica that has this id in the journal.
    pub(super) fn replica_of(&self, owner: Owner) -> Option<(usize, &Replica)> {
        let group = *self.owners.get(&owner)?;
        Some((group, self.replicas[group].as_ref()?))
    }

    pub(super) fn env<'a>(
        &self,
        cx: &Cx<'_>,
        peers: &Peers,
        directory: &'a Directory,
        group: usize,
    ) -> ReplicaEnv<'a> {
        let knows_them = |id| id == self.setup.id || peers.upgraded.contains(&id);
        ReplicaEnv {
            observes: trace::observes(cx),
            knows_whole_trims: directory.agent_of(group).kind.name == CHAT
                && directory.group(group).hosts().all(knows_them),
            generation: self.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation),
            chunk_size: if cx.storing_time() >= SLOW_DISK {
                MAX_STEP
            } else if self.is_stopping {
                SHUTDOWN_STEP.max(self.setup.high_water / 2)
            } else {
                self.setup.high_water / 2
            },
            room: self.room(cx),
            credit: self.space.credit(cx),
            write_room: self.write_queue.room(group, cx.disk_hangs()),
            ..self.offline_env(peers, cx.now(), directory, group)
        }
    }

    /// Returns the environment of a replica that only replays its log, before the server starts.
    pub(super) fn offline_env<'a>(
        &self,
        peers: &Peers,
        now: Instant,
        directory: &'a Directory,
        group: usize,
    ) -> ReplicaEnv<'a> {
        ReplicaEnv {
            scope: Scope::new(directory, group),
            group,
            server: self.setup.id,
            servers: peers.count(),
            incarnation: self.setup.incarnation,
            now,
            observes: false,
            knows_whole_trims: false,
            generation: 0,
            chunk_size: usize::MAX,
            room: Room::default(),
            credit: Credit::UNLIMITED,
            write_room: usize::MAX,
            window: self.setup.window(),
            paces: !self.is_unpaced,
            kept: self.setup.high_water / 4,
            bounds: Bounds {
                high_water: self.setup.high_water,
                // Enough to keep a stream's window full while acknowledgements pass through the
                // log.
                replies: 4 * self.setup.window(),
                request_timeout: self.setup.long_request_timeout(Duration::ZERO),
            },
            chain: directory
                .group(group)
                .chain
                .as_ref()
                .filter(|_| !self.setup.is_ephemeral),
        }
    }

    pub(super) fn new_replica(&self, env: ReplicaEnv<'_>, is_stored: bool) -> Replica {
        Replica::new(env, is_stored, self.setup.times.patience(PAUSE)).with_limits(&self.transfers)
    }

    /// Starts a group's local replica. A durable replica may start only once the id of the server's
    /// disk is durable, because peers tie the replica's vote to that id.
    pub(super) fn start_replica(&mut self, cx: &mut Cx<'_>, peers: &Peers, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, peers, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            let disk = if replica.is_stored {
                self.disk.id
            } else {
                self.setup.incarnation
            };
            let since = env.scope.group.since(self.setup.id).unwrap_or_default();
            replica.start(env, mix(disk, since), &mut self.outputs);
            self.dirty.insert(group);
        }
    }

    /// Starts or ends the session of each local replica with a peer, as [`pair`](Self::pair)
    /// decides.
    pub(super) fn pair_all(&mut self, peers: &Peers, peer: u32) {
        for group in 0..self.replicas.len() {
            self.pair(peers, group, peer);
        }
    }

    /// Starts or ends the local replica's session with a peer. They have a session exactly when
    /// both servers' tables of agents contain both replicas (and a chain's current members), and
    /// the peer has said in a hello that it runs its replica.
    pub(super) fn pair(&mut self, peers: &Peers, group: usize, peer: u32) {
        let placed = self.directory.group(group);
        let (Some(replica), Some(replica_id)) =
            (&mut self.replicas[group], placed.replica_id(peer))
        else {
            return;
        };
        let is_register = self.directory.register_group() == Some(group);
        let hello = peers[peer].hello.as_ref();
        let version = hello
            .filter(|hello| hello.runs_agents || is_register)
            .map(|hello| hello.version);
        // In a chain, the peer's table must also have the current members.
        let chain = placed.chain.as_ref().map_or(0, |chain| chain.version);
        let since = placed.since(peer).map(|since| since.max(chain));
        let since = since.filter(|since| version >= placed.since(self.setup.id).max(Some(*since)));
        if replica.paired.get(&peer) == since.as_ref() {
            return;
        }
        if replica.paired.remove(&peer).is_some() {
            replica.handle_peer(replica_id, false);
        }
        if let Some(since) = since {
            replica.paired.insert(peer, since);
            replica.handle_peer(replica_id, true);
        }
        self.dirty.insert(group);
    }

    /// Makes room for `count` servers, among the peers and in each replica.
    pub(super) fn add_peers(&mut self, peers: &mut Peers, count: usize) {
        if peers.grow(count) {
            for replica in self.replicas.iter_mut().flatten() {
                replica.add_servers(count as u32);
            }
        }
    }

    /// Switches to another table's `directory`, keeping the replicas that it still assigns to this
    /// server. Returns the journal ids of the dropped replicas.
    pub(super) fn set_directory(
        &mut self,
        cx: &Cx<'_>,
        peers: &Peers,
        directory: Arc<Directory>,
    ) -> Vec<Owner> {
        let before = core::mem::replace(&mut self.directory, Arc::clone(&directory));
        let count = directory.groups.len();
        let replicas = core::mem::replace(&mut self.replicas, (0..count).map(|_| None).collect());
        let routes = core::mem::replace(&mut self.leaders, alloc::vec![None; count]);
        let mut deleted = self.delete_parked();
        self.owners.clear();
        for (was, (replica, route)) in replicas.into_iter().zip(routes).enumerate() {
            let group = directory.find_group(before.group(was).id);
            let known = owner(&before, was, self.setup.id).filter(|_| replica.is_some());
            if let Some(group) = group {
                self.leaders[group] = route.filter(|leader| *leader != self.setup.id);
                if let Some(known) =
                    known.filter(|known| Some(*known) == owner(&directory, group, self.setup.id))
                {
                    (self.replicas[group], self.leaders[group]) = (replica, route);
                    self.owners.insert(known, group);
                    continue;
                }
            }
            deleted.extend(known);
            if let Some(replica) = replica {
                replica.discard(&mut self.garbage);
            }
        }
        self.write_queue.forget_turns();
        self.dirty = self.owners.values().copied().collect();
        for &group in &self.dirty {
            let env = self.env(cx, peers, &directory, group);
            if let Some(replica) = &mut self.replicas[group] {
                replica.follow_chain(env);
            }
        }
        self.timers.forget_groups();
        self.sizes
            .retain(|id, _| directory.find_group(*id).is_some());
        if directory.table.settled != before.table.settled {
            self.holders.clear();
        }
        deleted
    }
}
