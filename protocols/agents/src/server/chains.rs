//! Tells the repair of [chains](crate::table::Chain) which servers are up and which replicas have
//! caught up. The metadata agent's leader chooses each chain's members from this.

use super::groups::Groups;
use super::peers::Peers;
use crate::table::{Group, Servers};

pub(super) struct Members<'a> {
    pub(super) groups: &'a Groups,
    pub(super) peers: &'a Peers,
}

impl Servers for Members<'_> {
    fn disk(&self, server: u32) -> Option<u64> {
        self.groups.disk_of(self.peers, server)
    }

    fn has_caught_up(&self, server: u32, group: &Group) -> bool {
        self.peers[server].done.contains(&group.chain_report())
    }
}
