//! Passes on the versions of the table, and decides when the next version is due.
//!
//! Each server stores every committed version that it learns, and forwards it to peers with an
//! older one. So while the metadata agent, which commits the versions, is unavailable, agents keep
//! running and only reconfiguration stops.

use super::chains::Members;
use super::groups::{Groups, OwnDisk};
use super::losses::Losses;
use super::membership::{Membership, add_zones};
use super::peers::Peers;
use super::progress::unfinished;
use crate::agent::Agent;
use crate::codec::CHUNK_SIZE;
use crate::composition::Mistake;
use crate::event::Cx;
use crate::frame::{Hello, Item};
use crate::journal::Journal;
use crate::keys::{GroupId, hash};
use crate::reply::Reply;
use crate::table::{REPLACEMENT, Register, Table, reported_version};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Instant;

/// The maximum number of groups in one [`Item::Done`].
const MAX_GROUPS_PER_ITEM: usize = 1_024;

/// A server's progress in following the table of agents.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The encoded table, as it is stored and sent to peers.
    pub(super) bytes: Vec<u8>,
    pub(super) checksum: u64,
    /// The request number of this server's open proposal to the metadata agent.
    pub(super) request: Option<u64>,
    /// Whether a table was installed while that proposal was open.
    has_newer_table: bool,
    /// The request number of this server's open disk registration.
    pub(super) registration: Option<u64>,
    /// The table version that the metadata agent reported when the disk was registered.
    pub(super) latest: Option<u64>,
    /// The metadata agent's message count when its local replica was last checked for a new table.
    handled: u64,
    /// Groups that count as done once the journal is durable below the given position.
    pub(super) storing: Option<(u64, Vec<GroupId>)>,
    /// Whether anything happened that may let the table advance.
    pub(super) has_news: bool,
}

impl Versions {
    pub(super) fn set_table(&mut self, table: &Table) {
        self.bytes = table.to_bytes();
        self.checksum = hash(&self.bytes);
        self.storing = None;
        self.has_newer_table = self.request.is_some();
        self.has_news = true;
    }

    /// Returns the state of the local replica of the metadata agent, if it has changed since the
    /// last call.
    pub(super) fn changed_register(&mut self, groups: &Groups) -> Option<Register> {
        let state = &groups.replicas[groups.directory.register_group()?]
            .as_ref()?
            .state;
        if core::mem::replace(&mut self.handled, state.handled()) == state.handled() {
            return None;
        }
        let mut snapshot = Vec::new();
        state.buckets.get(&0)?.agent.snapshot(&mut snapshot);
        Register::restore(&snapshot)
    }

    /// Handles the metadata agent's reply to this server's proposal or registration.
    pub(super) fn handle_reply(&mut self, disk: &mut OwnDisk, request: u64, reply: Reply) {
        if self.request.take_if(|own| *own == request).is_some() {
            // After `outdated`, don't retry until the version that won is installed. If it already
            // is, the open proposal kept this server from acting on it, and no tick may follow.
            let is_outdated = matches!(&reply, Reply::Text(Some(text)) if **text == *b"outdated");
            self.has_news |= core::mem::take(&mut self.has_newer_table) || !is_outdated;
        } else if self.registration.take_if(|own| *own == request).is_some() {
            self.has_news = true;
            if let Reply::Text(Some(text)) = reply {
                self.latest = reported_version(&text);

                disk.history.is_replacement |=
                    !disk.is_confirmed && text.starts_with(REPLACEMENT.as_bytes());
            }
        }
    }

    /// Returns whether the metadata agent has restarted empty, although this server got a table
    /// from a peer.
    fn has_empty_register(&self, groups: &Groups) -> bool {
        self.latest == Some(0) && !groups.runs_agents()
    }
    /// Tells all peers if a group's local replica has become stranded, or has ceased to be.
    pub(super) fn announce_stranded(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        losses: &mut Losses,
        group: usize,
    ) {
        let replica = groups.replicas[group].as_ref();
        let is_stranded = replica.is_some_and(|replica| replica.is_stranded())
            || self.has_empty_register(groups) && groups.directory.register_group() == Some(group);
        self.has_news |= losses.announce_stranded(cx, groups, peers, group, is_stranded);
    }

    /// Sends a peer the table, if it has an older one.
    pub(super) fn send_table(
        &self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        peer: u32,
    ) {
        let session = &mut peers[peer];
        let version = groups.directory.table.version;
        if session
            .hello
            .as_ref()
            .is_none_or(|hello| hello.version.max(session.table_sent) >= version)
        {
            return;
        }
        session.table_sent = version;
        let count = self.bytes.len().div_ceil(CHUNK_SIZE);
        for (number, chunk) in (1..).zip(self.bytes.chunks(CHUNK_SIZE)) {
            peers.push(
                cx,
                peer,
                &Item::Table {
                    is_last: number == count,
                    chunk,
                },
            );
        }
    }

    /// Sends a peer this server's table version, disk id, zone and agent types.
    pub(super) fn send_hello(
        &self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        peer: u32,
    ) {
        let hello = Hello {
            version: groups.directory.table.version,
            checksum: self.checksum,
            runs_agents: groups.runs_agents(),
            is_ephemeral: groups.setup.is_ephemeral,
            disk: groups.disk.durable_id(),
            zone: groups.setup.file.own_zone.clone(),
            types: groups
                .setup
                .file
                .types
                .iter()
                .map(|kind| kind.name.into())
                .collect(),
        };
        peers.send_hello(cx, peer, hello);
    }

    /// Sends another hello within a session, and repeats the announcements that it makes the peer
    /// forget.
    pub(super) fn resend_hello(
        &self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        peers: &mut Peers,
        peer: u32,
    ) {
        self.send_hello(cx, groups, peers, peer);
        groups.announce_all(cx, peers, peer);
    }

    /// Reports to all peers which replicas have completed their step, once that progress is
    /// durable.
    pub(super) fn report_stored(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        journal: &Journal,
    ) {
        let is_durable = |(end, _): &mut (u64, _)| *end <= journal.durable;
        if let Some((_, done)) = self.storing.take_if(is_durable) {
            for peer in peers.ids() {
                report_done(cx, groups, peers, peer, &done);
            }
            peers[groups.setup.id].done.extend(done);
            self.has_news = true;
        }
    }
}

/// Tells a peer which local replicas have completed their step.
pub(super) fn report_done(
    cx: &mut Cx<'_>,
    groups: &Groups,
    peers: &mut Peers,
    peer: u32,
    done: &[GroupId],
) {
    let version = groups.directory.table.version;
    for groups in done.chunks(MAX_GROUPS_PER_ITEM) {
        peers.push(
            cx,
            peer,
            &Item::Done {
                version,
                groups: groups.into(),
            },
        );
    }
}

/// Returns the local replicas that have newly completed this table version's step, and lets them
/// record their progress.
pub(super) fn record_done(cx: &Cx<'_>, groups: &mut Groups, peers: &Peers) -> Vec<GroupId> {
    let directory = Arc::clone(&groups.directory);
    let server = groups.setup.id;
    let mut done = Vec::new();
    let awaited = directory
        .table
        .awaited()
        .filter(|group| group.voters.contains(&server));
    for id in awaited
        .map(|group| group.id)
        .filter(|id| !peers[server].done.contains(id))
    {
        let Some(group) = directory.find_group(id) else {
            continue;
        };
        let env = groups.env(cx, peers, &directory, group);
        if let Some(replica) = groups.replicas[group]
            .as_mut()
            .filter(|replica| replica.is_done(env))
        {
            replica.record(env, &mut groups.outputs);
            done.push(id);
        }
    }
    for &group in &directory.open_chains {
        let env = groups.env(cx, peers, &directory, group);
        let report = env.scope.group.chain_report();
        if let Some(replica) = groups.replicas[group]
            .as_mut()
            .filter(|replica| replica.has_caught_up(env))
            && !peers[server].done.contains(&report)
        {
            replica.record(env, &mut groups.outputs);
            done.push(report);
        }
    }
    done
}

/// Returns whether the table needs periodic work: during startup, a reconfiguration or a chain
/// repair.
pub(super) fn table_needs_ticks(groups: &Groups) -> bool {
    let table = &groups.directory.table;
    let repairs = !groups.directory.open_chains.is_empty() && !groups.setup.is_ephemeral;
    groups.setup.file.has_table
        && (table.version == 0 || !table.is_settled() || !groups.runs_agents() || repairs)
}

/// Returns the table version that is due, if any: the first table, the next stage of a
/// reconfiguration, a chain repair, a reconfiguration that goes on without a server, or other voters
/// for the metadata agent.
///
/// # Errors
/// The first table can't be made from this server's file and its peers' zones.
pub(super) fn next_table(
    groups: &Groups,
    peers: &Peers,
    membership: &Membership,
    started: Instant,
    now: Instant,
) -> Result<Option<Table>, Mistake> {
    let setup = &groups.setup;
    let table = &groups.directory.table;
    if table.version == 0 {
        let mut goal = setup.file.clone();
        let servers = table.zones.len();
        goal.zones.resize(servers, String::new());
        add_zones(groups, peers, &mut goal.zones);
        // A peer that has not connected yet may have a table that all metadata replicas have lost.
        let dialling = setup.times.dial + setup.times.backoff_max;
        let is_early = !setup.is_ephemeral && now.since(started) < dialling;
        // Zones that come from the environment are known only for connected servers.
        if (is_early || !setup.file.own_zone.is_empty())
            && table
                .servers()
                .any(|id| id != setup.id && peers[id].hello.is_none())
        {
            return Ok(None);
        }
        return match goal.mistakes(servers as u32).into_iter().next() {
            Some(mistake) => Err(mistake),
            None => Ok(Some(table.first(goal.zones))),
        };
    }
    if !table.is_settled() && unfinished(groups, peers).next().is_none() {
        return Ok(Some(table.advance()));
    }
    if !setup.is_ephemeral
        && let Some(repaired) = table.repair_chains(&Members { groups, peers })
    {
        return Ok(Some(repaired));
    }
    let excused = membership.excuse_absent_servers(groups, peers, started, now);
    Ok(excused.or_else(|| membership.improve_table_voters(groups, peers)))
}
