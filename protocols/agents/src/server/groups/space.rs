//! How much disk space the copies of the local replicas need: for checkpoints, and for the
//! operator's commands that write a whole state to the log.

use super::Groups;
use crate::event::Cx;
use crate::journal::{Journal, Owner};
use crate::table::Table;
use alloc::format;
use alloc::string::String;
use chatroom_replica::room::Room;

impl Groups {
    pub(crate) fn room(&self, cx: &Cx<'_>) -> Room {
        Room {
            free: cx.free_space().filter(|_| !self.ignores_free_space),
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

    /// Checks that this server can write `size` bytes for the command that `what` names.
    pub(crate) fn check_room(&self, cx: &Cx<'_>, what: &str, size: u64) -> Result<(), String> {
        match self.room(cx).missing(size) {
            missing if missing == 0 || size == 0 => Ok(()),
            missing => Err(format!(
                "{what} could fill the disk of server {}: it needs {} MiB more free space",
                self.setup.id,
                missing.div_ceil(1 << 20)
            )),
        }
    }

    /// Checks that the disk has room for the buckets that the table `next` would move. They pass
    /// through the log of their new shard, and no move can pause without holding up calls.
    pub(crate) fn check_room_for_moves(&self, cx: &Cx<'_>, next: &Table) -> Result<(), String> {
        let resharded = self.owners.iter().filter(|(_, group)| {
            let spec = &self.directory.table_entry(**group).spec;
            let mut wanted = next.wanted();
            self.is_stored(**group)
                && wanted.any(|wanted| wanted.name == spec.name && wanted.shards != spec.shards)
        });
        let sizes = resharded.map(|(owner, _)| self.checkpoint_size(*owner));
        self.check_room(cx, "changing the number of shards", sizes.sum())
    }
}
