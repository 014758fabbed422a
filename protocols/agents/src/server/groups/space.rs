//! Keeps the disks from filling up, by the rules of [`chatroom_replica::budget`]: what the
//! checkpoints of the local replicas need, and which writes each group has room for.

use super::Groups;
use crate::event::Cx;
use crate::journal::{Journal, Owner};
use crate::server::peers::Peers;
use crate::table::{Group, Sizes, Table};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use chatroom_consensus::Pause;
use chatroom_replica::budget::{Allowance, Budget, Shortage};
use chatroom_replica::room::Room;

/// How many [units](Room::unit) an import leaves for the growth that calls cause.
const LEFT_BY_IMPORTS: usize = 3;

/// A bug in the handling of disk space, which a simulation must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpaceBug {
    /// Everything seems to fit.
    IgnoresFreeSpace,
    /// No write is refused.
    AdmitsGrowth,
    /// The log is not compacted early, so the space of deleted data does not come back.
    CompactsLate,
}

#[derive(Debug)]
pub(crate) struct DiskSpace {
    pub(crate) budget: Budget,
    /// Which writes this server's disk has room for.
    pub(crate) allowance: Allowance,
    /// How many more bytes must be free before that covers ordinary writes.
    missing: u64,
    /// Whether all servers have so much room that no write needs to be checked.
    pub(crate) is_plenty: bool,
    pub(super) pause: Pause,
    pub(crate) bug: Option<SpaceBug>,
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self {
            budget: Budget::default(),
            allowance: Allowance::UNLIMITED,
            missing: 0,
            is_plenty: true,
            pause: Pause::Nothing,
            bug: None,
        }
    }
}

impl DiskSpace {
    fn injects(&self, bug: SpaceBug) -> bool {
        crate::HAS_INJECTED_BUGS && self.bug == Some(bug)
    }
}

impl Groups {
    pub(crate) fn room(&self, cx: &Cx<'_>) -> Room {
        let is_ignored = self.space.injects(SpaceBug::IgnoresFreeSpace);
        Room {
            free: cx.free_space().filter(|_| !is_ignored),
            unit: self.setup.high_water as u64,
        }
    }

    /// Returns about how many bytes the checkpoints of all local replicas would have. On a roomy
    /// disk the journal's size will do, which saves adding them up after each batch of input.
    fn state_size_for(&self, room: Room, journal: &Journal) -> u64 {
        let bound = journal.size() as u64;
        if room
            .free
            .is_none_or(|free| free / 64 > bound + 16 * room.unit)
        {
            return bound;
        }
        let stored = self
            .owners
            .iter()
            .filter(|(_, group)| self.is_stored(**group));
        let owners = stored.map(|(owner, _)| owner).chain(self.parked.keys());
        owners.map(|owner| self.checkpoint_size(*owner)).sum()
    }

    /// Measures the disk, and returns whether all records of the journal must be replaced now.
    pub(crate) fn needs_compaction(&mut self, cx: &Cx<'_>, journal: &Journal) -> bool {
        let room = self.room(cx);
        let state = self.state_size_for(room, journal);
        let may_begin = !journal.is_compacting() && !self.space.injects(SpaceBug::CompactsLate);
        let budget = &mut self.space.budget;
        budget.measure(cx.now(), room, journal.size() as u64, cx.unsaved() == 0);
        may_begin
            && budget.begin_compaction(room, state, journal.logged, || !journal.oldest().is_empty())
    }

    /// Decides which writes this server's disk has room for, and whether the logs must pause.
    pub(in crate::server) fn review_allowance(
        &mut self,
        cx: &Cx<'_>,
        peers: &Peers,
        journal: &Journal,
    ) {
        let room = self.room(cx);
        let state = self.state_size_for(room, journal);
        let is_compacting = journal.is_compacting() || self.space.budget.is_freeing();
        let (mut allowance, missing) = self.space.budget.allowance(room, state, is_compacting);
        let plenty = Allowance::plenty(room.unit);
        let mut pause = Pause::Nothing;
        if allowance < plenty {
            let mut replicas = self.replicas.iter().flatten();
            let open = replicas.clone().map(|replica| replica.checkpoint_left());
            let left = open.sum::<u64>() + self.size_below(journal, journal.crowded);
            if is_compacting {
                pause = self.space.budget.pause(room, state, journal.logged, left);
            }
            // Servers that share a disk take turns, and must not use up the room for that meanwhile.
            if replicas.any(|replica| replica.checkpoint_waits_for_room()) {
                allowance = allowance.min(Allowance::Deletes);
            }
        }
        if self.space.injects(SpaceBug::AdmitsGrowth) {
            allowance = Allowance::UNLIMITED;
        }
        if core::mem::replace(&mut self.space.pause, pause) != pause {
            self.dirty.extend(self.owners.values());
        }
        if missing > 0 || allowance < plenty && self.space.budget.is_freeing() {
            // Nothing else would notice that files are gone.
            self.timers.request_tick(cx.now());
        }
        self.space.allowance = allowance;
        self.space.missing = missing;
        let mut reports = peers.iter().filter_map(|peer| peer.space);
        self.space.is_plenty = allowance >= plenty && reports.all(|peer| peer.allowance >= plenty);
    }

    /// Returns the allowance of a server, or `None` if it is down.
    fn allowance_of(&self, peers: &Peers, server: u32) -> Option<Allowance> {
        if server == self.setup.id {
            return Some(self.space.allowance);
        }
        let peer = peers.get(server).filter(|peer| peer.is_up)?;
        Some(peer.space.map_or(Allowance::UNLIMITED, |it| it.allowance))
    }

    /// Returns which writes a group has room for. A minority of its voters may lack that room.
    pub(in crate::server) fn allowance(&self, peers: &Peers, group: usize) -> Allowance {
        if self.space.is_plenty || !self.directory.agent_of(group).durable {
            return Allowance::UNLIMITED;
        }
        let Group { voters, chain, .. } = self.directory.group(group);
        let quorum = match chain {
            Some(_) => voters.len(),
            None => voters.len() / 2 + 1,
        };
        let up = voters.iter().filter_map(|id| self.allowance_of(peers, *id));
        Allowance::of_quorum(up, quorum)
    }

    /// Returns what to tell the operator, if maintenance waits for `for_maintenance` more bytes.
    pub(in crate::server) fn shortage(&self, peers: &Peers, for_maintenance: u64) -> Shortage {
        let unit = self.setup.high_water as u64;
        let refuses = |group| {
            self.directory.agent_of(group).kind.has_quota()
                && self.allowance(peers, group).refuses_writes(unit)
        };
        Shortage {
            refuses_writes: (0..self.replicas.len()).any(refuses),
            for_writes: self.space.missing,
            for_maintenance,
        }
    }

    /// Returns about how many bytes the next checkpoint of a replica has.
    pub(crate) fn checkpoint_size(&self, owner: Owner) -> u64 {
        match self.replica_of(owner) {
            Some((_, replica)) => replica.checkpoint_size(),
            None => self.parked.get(&owner).map_or(0, |parked| parked.size()),
        }
    }

    /// Returns the size of the checkpoints that must still begin before the journal can discard
    /// the records below `position`.
    pub(crate) fn size_below(&self, journal: &Journal, position: u64) -> u64 {
        let owners = journal.owners_below(position);
        owners.map(|owner| self.checkpoint_size(owner)).sum()
    }

    /// Returns the most bytes that a replica lacks for its checkpoint or download.
    pub(crate) fn missing_space(&self, room: Room) -> u64 {
        let replicas = self.replicas.iter().flatten();
        let missing = replicas.map(|replica| replica.missing_space(room));
        missing.max().unwrap_or_default()
    }

    /// Checks that the state of each server may grow by its number of bytes in `sizes`, for the
    /// command that `what` names. A server that is down, or reports no free space, passes.
    pub(in crate::server) fn check_room(
        &self,
        cx: &Cx<'_>,
        peers: &Peers,
        what: &str,
        sizes: &BTreeMap<u32, u64>,
    ) -> Result<(), String> {
        let room = self.room(cx);
        for (&server, &size) in sizes.iter().filter(|(_, size)| **size > 0) {
            // The margin that a server keeps grows with its state.
            let size = size.saturating_add(room.margin(size).min(size) / 2);
            let needed = Allowance::for_growth(usize::try_from(size).unwrap_or(usize::MAX));
            self.check_server(peers, server, what, needed)?;
        }
        Ok(())
    }

    fn check_server(
        &self,
        peers: &Peers,
        server: u32,
        what: &str,
        needed: Allowance,
    ) -> Result<(), String> {
        let Some(allowance) = self.allowance_of(peers, server).filter(|it| *it < needed) else {
            return Ok(());
        };
        let missing = needed.to_number() - allowance.to_number();
        Err(format!(
            "{what} could fill the disk of server {server}: it needs at least {} MiB more free space",
            missing.div_ceil(1 << 20)
        ))
    }

    /// Checks that the disks have room for the buckets that the table `next` would move. They pass
    /// through the log of their new shard, and no move can pause without holding up calls.
    pub(in crate::server) fn check_room_for_moves(
        &self,
        cx: &Cx<'_>,
        peers: &Peers,
        next: &Table,
    ) -> Result<(), String> {
        let mut sizes = BTreeMap::<u32, u64>::new();
        for agent in next.agents.iter().filter(|agent| agent.spec.durable) {
            let wanted = next.wanted().find(|wanted| wanted.name == agent.spec.name);
            let shards = wanted.and_then(|wanted| wanted.shards);
            let Some(shards) = shards.filter(|_| shards != agent.spec.shards) else {
                continue;
            };
            let size = agent.groups.iter().map(|group| self.state_size(group));
            let share = size.fold(0, u64::saturating_add) / u64::from(shards);
            let kept = agent.groups.iter().take(shards as usize);
            for server in kept.flat_map(Group::hosts) {
                let size = sizes.entry(server).or_default();
                *size = size.saturating_add(share);
            }
        }
        self.check_room(cx, peers, "changing the number of shards", &sizes)
    }

    /// Checks that a part of an import, which needs `needed` of a group's servers, leaves room for
    /// calls. Unlike those, it can wait for the operator, so no server may lack the room.
    pub(in crate::server) fn check_room_for_import(
        &self,
        peers: &Peers,
        group: usize,
        needed: Allowance,
    ) -> Result<(), String> {
        if !self.directory.agent_of(group).durable {
            return Ok(());
        }
        let needed = needed.leaving(LEFT_BY_IMPORTS * self.setup.high_water);
        let mut hosts = self.directory.group(group).hosts();
        hosts.try_for_each(|server| self.check_server(peers, server, "the import", needed))
    }

    /// Returns the size of a group's state, by the local replica or by the leader's announcement.
    fn state_size(&self, group: &Group) -> u64 {
        let index = self.directory.find_group(group.id);
        let replica = index.and_then(|index| self.replicas[index].as_ref());
        let local = replica.map_or(0, |replica| replica.checkpoint_size());
        local.max(self.size(group.id))
    }
}
