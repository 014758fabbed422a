//! How much disk space the copies of the local replicas need: for checkpoints, and for the
//! operator's commands that write a whole state to the logs of several servers.

use super::Groups;
use crate::event::Cx;
use crate::journal::{Journal, Owner};
use crate::server::peers::Peers;
use crate::table::{Group, Sizes, Table};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use chatroom_replica::room::Room;

/// How many [units](Room::unit) of an import may be in flight, or missing from a server's last
/// report of its free space.
const IMPORT_AHEAD: u64 = 8;

impl Groups {
    pub(crate) fn room(&self, cx: &Cx<'_>) -> Room {
        let is_ignored = crate::HAS_INJECTED_BUGS && self.ignores_free_space;
        Room {
            free: cx.free_space().filter(|_| !is_ignored),
            unit: self.setup.high_water as u64,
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

    /// Checks that each server can write its number of bytes in `sizes`, for the command that `what`
    /// names. A server that is down, or reports no free space, passes.
    pub(in crate::server) fn check_room(
        &self,
        cx: &Cx<'_>,
        peers: &Peers,
        what: &str,
        sizes: &BTreeMap<u32, u64>,
    ) -> Result<(), String> {
        for (&server, &size) in sizes {
            let mut room = self.room(cx);
            if server != self.setup.id {
                room.free = peers.get(server).and_then(|peer| Some(peer.space?.free));
            }
            if size > 0 && !room.fits(size) {
                return Err(format!(
                    "{what} could fill the disk of server {server}: it needs {} MiB more free space",
                    room.missing(size).div_ceil(1 << 20)
                ));
            }
        }
        Ok(())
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

    /// Checks that an import can go on without taking the space that calls need. Its size is
    /// unknown, so each part is checked as if some more followed.
    pub(in crate::server) fn check_room_for_import(
        &self,
        cx: &Cx<'_>,
        peers: &Peers,
        name: &str,
    ) -> Result<(), String> {
        let agents = self.directory.table.agents.iter();
        let stored = agents.filter(|agent| agent.spec.durable && agent.spec.name == name);
        let hosts = stored.flat_map(|agent| agent.groups.iter().flat_map(Group::hosts));
        let size = IMPORT_AHEAD * self.room(cx).unit;
        let sizes = hosts.map(|server| (server, size)).collect();
        self.check_room(cx, peers, "the import", &sizes)
    }

    /// Returns the size of a group's state, by the local replica or by the leader's announcement.
    fn state_size(&self, group: &Group) -> u64 {
        let index = self.directory.find_group(group.id);
        let replica = index.and_then(|index| self.replicas[index].as_ref());
        let local = replica.map_or(0, |replica| replica.checkpoint_size());
        local.max(self.size(group.id))
    }
}
