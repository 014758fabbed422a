//! Servers that join the grid, leave it, or are down during a reconfiguration.
//!
//! A server's configuration file says which peers it can reach. The table says which servers get
//! replicas. Quorums depend on the table alone, so servers work together even if their files list
//! different numbers of servers, and each can get a new file at its own time.

use super::groups::Groups;
use super::peers::{Peer, Peers};
use super::progress::unfinished;
use crate::composition::{Composition, REMOVED};
use crate::event::{AgentsEvent, Cx};

use crate::table::{Table, servers};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_core::{ErrorCode, NamedGauge};
use chatroom_machine::{Duration, Instant};

/// How long a server must have been down before a reconfiguration goes on without it. The value is
/// scaled up if the failure detector's timeout is above its default.
const ABSENCE: Duration = Duration::from_millis(1_000);

/// What a server knows about the set of servers, besides which peers are connected.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The id of the disk that each server last registered with the metadata agent. Known only if
    /// this server has a replica of that agent.
    pub(super) disks: BTreeMap<u32, u64>,
    /// The servers that the table requires this one to reach: those with a replica.
    hosts: BTreeSet<u32>,
    /// The voters that the metadata agent should have, if they differ from its current voters.
    better_table_voters: Option<Vec<u32>>,
}

impl Membership {
    /// Takes note of the servers of a table that was just installed in place of `before`.
    pub(super) fn follow_table(&mut self, cx: &mut Cx<'_>, table: &Table, before: &Table) {
        let groups = table.agents.iter().flat_map(|agent| &agent.groups);
        self.hosts = groups.flat_map(|group| group.hosts()).collect();
        self.better_table_voters = table.better_table_voters();
        let fragile = |spec| {
            let (zone, count) = table.shared_zone(spec)?;
            (2 * count >= spec.voters).then_some((spec, zone, count))
        };
        // One warning will do, since thousands of agents may have the same cause.
        if table.settled != before.settled
            && let Some((spec, zone, count)) = table.wanted().find_map(fragile)
        {
            let text = format!(
                "{count} of its {} voters are in the zone {zone}, so it would not survive that \
                 zone's failure: that takes servers in three zones",
                spec.voters
            );
            let agent = spec.name.as_str().into();
            cx.emit(AgentsEvent::Warning { agent, text });
        }
    }

    /// Returns why the set of servers keeps this one from being ready, if it does.
    pub(super) fn problem(&self, groups: &Groups, peers: &Peers) -> Option<String> {
        let unlisted = self.hosts.range(peers.listed..);
        if unlisted.clone().next().is_some() {
            return Some(format!(
                "there are replicas on {}, which this server's file lacks",
                servers(unlisted.copied())
            ));
        }
        let is_moving =
            groups.directory.table.is_settled() && self.can_improve_table_voters(groups, peers);
        is_moving.then(|| "the table of agents does not have all its voters yet".into())
    }

    /// Returns the servers that were removed from the grid, and have no replicas left.
    fn removed_servers(&self, table: &Table) -> impl Iterator<Item = u32> {
        (0..table.zones.len() as u32)
            .filter(|id| !table.has_server(*id) && !self.hosts.contains(id))
    }

    /// Returns the status field ` removed=[ID,…]`, or nothing if no server was removed.
    pub(super) fn describe_removed(&self, table: &Table) -> String {
        let ids: Vec<_> = self
            .removed_servers(table)
            .map(|id| id.to_string())
            .collect();
        if ids.is_empty() {
            String::new()
        } else {
            format!(" removed=[{}]", ids.join(","))
        }
    }

    /// Returns the metric that tells alerts which peers may stay down.
    pub(super) fn removed_peers(&self, table: &Table) -> NamedGauge {
        let removed = self.removed_servers(table);
        NamedGauge {
            name: "peer_removed",
            help: "1 for each server that was removed from the grid, and has no replicas left",
            label: "peer",
            values: removed.map(|id| (id.to_string(), 1)).collect(),
        }
    }

    /// Returns whether the metadata agent should have other voters, and all of them are running.
    fn can_improve_table_voters(&self, groups: &Groups, peers: &Peers) -> bool {
        self.better_table_voters
            .as_ref()
            .is_some_and(|voters| voters.iter().all(|id| groups.disk_of(peers, *id).is_some()))
            && !groups.setup.is_ephemeral
            && !peers.hellos().any(|(_, hello)| hello.is_ephemeral)
    }

    /// Returns the table version that starts to move the metadata agent to the voters that it
    /// should have. The agent began with at most three voters, chosen before the servers reported
    /// their zones.
    pub(super) fn improve_table_voters(&self, groups: &Groups, peers: &Peers) -> Option<Table> {
        let table = &groups.directory.table;
        if !table.is_settled() || !self.can_improve_table_voters(groups, peers) {
            return None;
        }
        let goal = Composition {
            types: groups.setup.file.types.clone(),
            has_table: true,
            ..table.composition()
        };
        table.prepare(&goal, goal.zones.len() as u32).ok()
    }

    /// Returns the table version that lets a reconfiguration go on without the servers that are
    /// down, or `None` if no reconfiguration waits for servers that it can do without.
    pub(super) fn excuse_absent_servers(
        &self,
        groups: &Groups,
        peers: &Peers,
        started: Instant,
        now: Instant,
    ) -> Option<Table> {
        if groups.directory.table.is_settled() {
            return None;
        }
        let is_absent = |peer: &Peer| {
            !peer.is_up
                && now.since(peer.since.max(started)) >= groups.setup.times.patience(ABSENCE)
        };
        let mut down = self.disks.clone();
        down.retain(|id, _| *id != groups.setup.id && peers.get(*id).is_some_and(is_absent));
        if down.is_empty() {
            return None;
        }
        let unfinished = unfinished(groups, peers).map(|(group, _)| group).collect();
        groups.directory.table.excuse(&unfinished, &down)
    }
}

/// Checks that all servers can carry out a change to the servers and zones of `next`.
pub(super) fn check_servers(
    groups: &Groups,
    peers: &Peers,
    next: &Table,
) -> Result<(), (ErrorCode, String)> {
    let needed = next.servers().last().map_or(0, |last| last + 1);
    for server in next.servers() {
        let listed = if server == groups.setup.id {
            Some(peers.listed)
        } else {
            peers.get(server).and_then(|peer| peer.listed)
        };
        if let Some(listed) = listed.filter(|listed| *listed < needed) {
            let why = format!(
                "the change needs {needed} servers, and the file of server {server} has \
                 {listed}: give it the new file, and send it SIGHUP or restart it"
            );
            // The server may be reloading its file right now.
            return Err((ErrorCode::Unavailable, why));
        }
    }
    Ok(())
}

/// Fills the empty entries of `zones` with the zone that each server reports, or last reported.
pub(super) fn add_zones(groups: &Groups, peers: &Peers, zones: &mut [String]) {
    for (id, zone) in zones
        .iter_mut()
        .enumerate()
        .filter(|(_, zone)| zone.is_empty())
    {
        let reported = if id == groups.setup.id as usize {
            Some(&groups.setup.file.own_zone)
        } else {
            peers
                .get(id as u32)
                .and_then(|peer| Some(&peer.hello.as_ref()?.zone))
        };
        let last = groups
            .directory
            .table
            .zones
            .get(id)
            .filter(|zone| *zone != REMOVED && !groups.setup.file.own_zone.is_empty());
        *zone = reported.or(last).cloned().unwrap_or_default();
    }
}
