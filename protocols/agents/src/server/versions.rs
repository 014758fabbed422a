//! Installs new versions of the *table of agents*, the cluster metadata that lists the agents and
//! places the replicas of their groups, and drives a reconfiguration from stage to stage.
//!
//! Each server stores every committed version that it learns, and forwards it to peers with an
//! older one. So while the metadata agent, which commits the versions, is unavailable, agents keep
//! running and only reconfiguration stops.
//!
//! The *journal* is the write-ahead log that all local replicas share. A *hello* is the handshake
//! in which a server describes itself to a peer. A server *registers* the id of its disk with the
//! metadata agent, which can then tell when the disk was replaced. A table version's *step* is what
//! a group must do before the reconfiguration can advance.

use super::chains::Members;
use super::entities::send_runnable;
use super::groups::{OwnDisk, owner};
use super::setup::LOG;
use super::{Agents, DISK, TABLE_RECORD};
use crate::agent::Agent;
use crate::codec::{CHUNK_SIZE, Read};
use crate::composition::REMOVED;
use crate::directory::Directory;
use crate::event::{AgentsEvent, Cx};
use crate::frame::{Hello, Item};
use crate::journal::{Owner, Recovered, ToStore};
use crate::keys::{GroupId, hash};
use crate::replica::{Outputs, ReplicaEnv};
use crate::reply::Reply;
use crate::state::Stop;
use crate::table::{REPLACEMENT, Register, Table, put, register_disk, reported_version};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The maximum number of groups in one [`Item::Done`].
const MAX_GROUPS_PER_ITEM: usize = 1_024;

/// A server's progress in following the table of agents.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The encoded table, as it is stored and sent to peers.
    pub(super) bytes: Vec<u8>,
    checksum: u64,
    /// The request number of this server's open proposal to the metadata agent.
    request: Option<u64>,
    /// The request number of this server's open disk registration.
    registration: Option<u64>,
    /// The table version that the metadata agent reported when the disk was registered.
    latest: Option<u64>,
    /// The metadata agent's message count when its local replica was last checked for a new table.
    handled: u64,
    /// Groups that count as done once the journal is durable below the given position.
    pub(super) storing: Option<(u64, Vec<GroupId>)>,
    /// Whether anything happened that may let the table advance.
    pub(super) has_news: bool,
}

impl Agents {
    /// Returns whether the metadata agent has restarted empty, although this server got a table
    /// from a peer.
    fn has_empty_register(&self) -> bool {
        self.versions.latest == Some(0) && !self.groups.runs_agents()
    }

    /// Tells all peers if a group's local replica has become stranded, or has ceased to be.
    pub(super) fn announce_stranded(&mut self, cx: &mut Cx<'_>, group: usize) {
        let replica = self.groups.replicas[group].as_ref();
        let is_stranded = replica.is_some_and(|replica| replica.is_stranded())
            || self.has_empty_register() && self.groups.directory.register_group() == Some(group);
        self.versions.has_news |=
            self.losses
                .announce_stranded(cx, &self.groups, &mut self.peers, group, is_stranded);
    }

    /// Restores the disk id, the table and the replicas from the journal at startup.
    pub(super) fn recover(&mut self, cx: &mut Cx<'_>) {
        (self.groups.format, self.journal.format) = (self.recovery.format, self.recovery.format);
        let mut recovered = core::mem::take(&mut self.recovery).groups;
        recovered.retain(|_, stored| stored.is_whole);
        recovered
            .values_mut()
            .for_each(Recovered::abandon_checkpoint);
        if let Some(disk) = recovered.remove(&DISK) {
            self.groups.disk = OwnDisk::read(&disk.chunks.concat());
            self.journal.keep(DISK, &disk);
        }
        if let Some(stored) = recovered.remove(&TABLE_RECORD) {
            self.journal.keep(TABLE_RECORD, &stored);
            let Some(table) = Table::read(&stored.chunks.concat()) else {
                let why =
                    "the stored table of agents can't be read: start the program that wrote it";
                return self.refusal.refuse(why);
            };
            let wanted: BTreeMap<_, _> = table.wanted().map(|spec| (&spec.name, spec)).collect();
            if wanted
                != self
                    .setup
                    .file
                    .agents
                    .iter()
                    .map(|spec| (&spec.name, spec))
                    .collect()
            {
                cx.emit(AgentsEvent::Outdated);
            }
            self.set_table(cx, table);
        } else {
            self.versions.checksum = hash(&self.groups.directory.table.to_bytes());
        }
        if !self.setup.is_ephemeral && self.groups.disk.id == 0 {
            self.groups.disk.id = self.setup.incarnation;
            self.groups.disk.storing = Some(self.store_own(cx, DISK));
        }
        self.negotiate_format(cx);
        self.create_replicas(cx, &mut recovered);
        self.preload = super::Preload::default();
        // With a committed table, leftover records are harmless: they belong to deleted replicas.
        if !recovered.is_empty() && self.groups.directory.table.version == 0 {
            let count = recovered.len();
            self.refusal.refuse(format!(
                "{count} replicas are stored here that the grid's file does not have, or not on these \
                 servers: undo that change of the file"
            ));
        }
    }

    /// Stores the identity of the disk or the table, and returns the position of the last record.
    pub(super) fn store_own(&mut self, cx: &mut Cx<'_>, what: Owner) -> u64 {
        let mut bytes = Vec::new();
        if what == DISK {
            self.groups.disk.write(&mut bytes);
        } else {
            bytes.clone_from(&self.versions.bytes);
        }
        let end = ToStore::End(bytes.len());
        for part in [ToStore::Begin, ToStore::Chunk(bytes), end] {
            self.journal
                .store(what, part, |record| cx.store(LOG, record));
        }
        self.journal.end() - 1
    }

    /// Creates the replicas that the table assigns to this server and that don't exist yet, from
    /// their `recovered` records if there are any. Until the server may run agents, creates at most
    /// the metadata agent's.
    fn create_replicas(&mut self, cx: &mut Cx<'_>, recovered: &mut BTreeMap<Owner, Recovered>) {
        let directory = Arc::clone(&self.groups.directory);
        for group in 0..directory.groups.len() {
            let owner = owner(&directory, group, self.setup.id);
            let Some(owner) = owner.filter(|owner| {
                self.groups.replicas[group].is_none() && !self.groups.parked.contains_key(owner)
            }) else {
                continue;
            };
            let (env, is_stored) = (
                self.groups.env(cx, &self.peers, &directory, group),
                self.groups.is_stored(group),
            );
            let mut found = recovered.remove(&owner).filter(|_| is_stored);
            // The metadata replica starts before the table is confirmed, since it is needed to
            // confirm it. The exception is an empty sole initial voter, which could bootstrap the
            // group a second time.
            let is_register = directory.register_group() == Some(group)
                && (found.is_some()
                    || directory.table.version == 0
                    || env.scope.group.initial_voters != 1);
            if !self.groups.runs_agents() && !is_register {
                continue;
            }
            let mut replica = self.groups.new_replica(env, is_stored);
            if let Some(found) = &found {
                self.journal.keep(owner, found);
            }
            let is_valid = match &mut found {
                _ if env.scope.agent.is_suspended => Err(Stop::Suspended),
                Some(found) => self.recover_replica(env, owner, &mut replica, found),
                None => Ok(true),
            };
            match is_valid {
                Ok(true) => {}
                Ok(false) => {
                    let (name, kind) = (&env.scope.agent.name, env.scope.agent.kind.name);
                    return self.refusal.refuse(format!(
                        "the stored state of the agent {name} can't be read by its type {kind}: start the \
                         program that wrote it, or go on without the agent with --suspend-agent {name}"
                    ));
                }
                Err(reason) => {
                    self.groups.park(cx, env.scope, owner, reason, found);
                    continue;
                }
            }
            self.groups.owners.insert(owner, group);
            if is_stored && found.is_none() {
                // Recovery ignores records without a complete checkpoint, so write the first one in
                // one go.
                let (chunk_size, mut outputs) = (usize::MAX, Outputs::default());
                replica.checkpoint(ReplicaEnv { chunk_size, ..env }, &mut outputs);
                for (_, what) in outputs.records {
                    self.store(cx, group, what);
                }
            }
            if is_stored
                && self
                    .groups
                    .disk
                    .history
                    .may_have_lost(env.scope.group, self.setup.id)
            {
                replica.forbid_bootstrap(env.now);
            }
            self.groups.replicas[group] = Some(replica);
            if !is_stored || self.groups.disk.storing.is_none() {
                self.groups.start_replica(cx, &self.peers, group);
            }
        }
    }

    /// Switches to `table`, keeping the replicas that it still assigns to this server. Returns the
    /// journal ids of the dropped replicas.
    fn set_table(&mut self, cx: &mut Cx<'_>, table: Table) -> Vec<Owner> {
        self.groups.add_peers(&mut self.peers, table.zones.len());
        let table = Arc::new(table);
        let directory = match Directory::new(Arc::clone(&table), &self.setup.file.types) {
            Ok(directory) => Arc::new(directory),
            Err(why) => {
                self.refusal.refuse(why);
                cx.crash();
                return Vec::new();
            }
        };
        let before = core::mem::replace(&mut self.groups.directory, Arc::clone(&directory));
        self.peers.directory = Arc::clone(&directory);
        let count = directory.groups.len();
        let replicas = core::mem::replace(
            &mut self.groups.replicas,
            (0..count).map(|_| None).collect(),
        );
        let routes = core::mem::replace(&mut self.groups.leaders, alloc::vec![None; count]);
        let mut deleted = self.groups.delete_parked();
        self.groups.owners.clear();
        for (was, (replica, route)) in replicas.into_iter().zip(routes).enumerate() {
            let group = directory.find_group(before.group(was).id);
            let known = owner(&before, was, self.setup.id).filter(|_| replica.is_some());
            if let Some(group) = group {
                self.groups.leaders[group] = route.filter(|leader| *leader != self.setup.id);
                if let Some(known) =
                    known.filter(|known| Some(*known) == owner(&directory, group, self.setup.id))
                {
                    (self.groups.replicas[group], self.groups.leaders[group]) = (replica, route);
                    self.groups.owners.insert(known, group);
                    continue;
                }
            }
            deleted.extend(known);
            if let Some(replica) = replica {
                replica.discard(&mut self.groups.garbage);
            }
        }
        self.groups.dirty = self.groups.owners.values().copied().collect();
        for &group in &self.groups.dirty {
            let env = self.groups.env(cx, &self.peers, &directory, group);
            if let Some(replica) = &mut self.groups.replicas[group] {
                replica.follow_chain(env);
            }
        }
        self.groups.timers.forget_groups();
        self.groups
            .sizes
            .retain(|id, _| directory.find_group(*id).is_some());
        if table.settled != before.table.settled {
            self.groups.holders.clear();
        }
        self.versions.bytes = table.to_bytes();
        self.versions.checksum = hash(&self.versions.bytes);
        self.losses.forget_reports();
        (self.versions.storing, self.versions.has_news) = (None, true);
        self.peers.iter_mut().for_each(|peer| peer.done.clear());
        // Elections that are still running will be announced again.
        self.peers[self.setup.id].electing.clear();
        crate::trace::emit(cx, AgentsEvent::Table(table));
        self.follow_table(cx, &before.table);
        self.balancer.schedule(cx.now());
        deleted
    }

    /// Installs and stores a committed table, if it is newer than the current one. Returns `None`
    /// if it is invalid.
    pub(super) fn install(&mut self, cx: &mut Cx<'_>, bytes: &[u8]) -> Option<()> {
        if (&mut &*bytes).number()? <= self.groups.directory.table.version {
            return Some(());
        }
        let table = Table::read(bytes)?;
        // Pending outputs refer to groups by index, and the new table changes the indexes.
        while !self.groups.outputs.is_empty() {
            self.dispatch(cx);
        }
        let deleted = self.set_table(cx, table);
        if self.refusal.reason().is_some() {
            return Some(());
        }
        if !self.setup.is_ephemeral {
            self.store_own(cx, TABLE_RECORD);
            deleted
                .into_iter()
                .for_each(|owner| self.journal.delete(owner));
        }
        let replies = self.gateway.forget(&self.groups.directory.table.removed);
        self.clients().reply(cx, replies);
        self.gateway.mark_replies_maybe_missed();
        self.reconcile_replicas(cx);
        if !self.groups.directory.open_chains.is_empty() {
            // Progress reports are valid for one table version only, so report again.
            self.look_for_done(cx);
        }
        Some(())
    }

    /// Creates the replicas that this server should have, and tells its peers.
    fn reconcile_replicas(&mut self, cx: &mut Cx<'_>) {
        self.create_replicas(cx, &mut BTreeMap::new());
        for peer in self.peers.ids() {
            self.send_table(cx, peer);
            self.resend_hello(cx, peer);
            self.groups.pair_all(&self.peers, peer);
        }
        self.send_again(cx.now(), |_, _| true);
    }

    /// Sends a peer the table, if it has an older one.
    fn send_table(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let (session, version) = (&mut self.peers[peer], self.groups.directory.table.version);
        if session
            .hello
            .as_ref()
            .is_none_or(|hello| hello.version.max(session.table_sent) >= version)
        {
            return;
        }
        session.table_sent = version;
        let bytes = self.versions.bytes.clone();
        let count = bytes.len().div_ceil(CHUNK_SIZE);
        for (number, chunk) in (1..).zip(bytes.chunks(CHUNK_SIZE)) {
            self.peers.push(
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
    pub(super) fn send_hello(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let hello = Hello {
            version: self.groups.directory.table.version,
            checksum: self.versions.checksum,
            runs_agents: self.groups.runs_agents(),
            is_ephemeral: self.setup.is_ephemeral,
            disk: self.groups.disk.durable_id(),
            zone: self.setup.file.own_zone.clone(),
            types: self
                .setup
                .file
                .types
                .iter()
                .map(|kind| kind.name.into())
                .collect(),
        };
        self.peers.send_hello(cx, peer, hello);
    }

    /// Sends another hello within a session, and repeats the announcements that it makes the peer
    /// forget.
    pub(super) fn resend_hello(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.send_hello(cx, peer);
        self.groups.announce_all(cx, &mut self.peers, peer);
    }

    /// Handles a peer's hello, and brings the peer up to date on the format, the table and the
    /// leaders.
    pub(super) fn handle_hello(&mut self, cx: &mut Cx<'_>, peer: u32, hello: Hello) {
        let version = self.groups.directory.table.version;
        if hello.version == version && hello.checksum != self.versions.checksum {
            cx.emit(AgentsEvent::Differs { peer });
        }
        let is_first = self.peers[peer].hello.is_none();
        if is_first
            && self
                .losses
                .recall_earlier_disk(cx, &mut self.groups, peer, &hello)
        {
            self.store_own(cx, DISK);
        }
        self.peers[peer].hello = Some(hello);
        self.announce_format(cx, peer);
        self.announce_file(cx, peer);
        if is_first {
            self.peers.offer_relaying(cx, peer);
        }
        self.balancer.schedule(cx.now());
        // The peer repeats its announcements of leaders and elections after each hello.
        self.peers[peer].leading.clear();
        self.peers[peer].electing.clear();
        self.versions.has_news = true;
        self.send_table(cx, peer);
        self.groups.pair_all(&self.peers, peer);
        self.groups.announce_all(cx, &mut self.peers, peer);
        self.losses
            .announce_all_stranded(cx, &self.groups, &mut self.peers, peer);
        if !self.entities.runnable().is_empty() {
            send_runnable(cx, &mut self.peers, peer, self.entities.runnable());
        }
        let done: Vec<_> = self.peers[self.setup.id].done.iter().copied().collect();
        self.report(cx, peer, &done);
        self.send_again(cx.now(), |agents, endpoint| {
            agents.groups.server_of(&agents.peers, endpoint) == Some(peer)
        });
    }

    fn report(&mut self, cx: &mut Cx<'_>, peer: u32, done: &[GroupId]) {
        let version = self.groups.directory.table.version;
        for groups in done.chunks(MAX_GROUPS_PER_ITEM) {
            self.peers.push(
                cx,
                peer,
                &Item::Done {
                    version,
                    groups: groups.into(),
                },
            );
        }
    }

    /// Finds the local replicas that have completed this table version's step, and makes their
    /// progress durable so that it can be reported. Called on every tick during a reconfiguration.
    pub(super) fn look_for_done(&mut self, cx: &mut Cx<'_>) {
        if self.versions.storing.is_some() {
            return;
        }
        let (directory, mut done) = (Arc::clone(&self.groups.directory), Vec::new());
        let awaited = directory
            .table
            .awaited()
            .filter(|group| group.voters.contains(&self.setup.id));
        for id in awaited
            .map(|group| group.id)
            .filter(|id| !self.peers[self.setup.id].done.contains(id))
        {
            let Some(group) = directory.find_group(id) else {
                continue;
            };
            let env = self.groups.env(cx, &self.peers, &directory, group);
            if let Some(replica) = self.groups.replicas[group]
                .as_mut()
                .filter(|replica| replica.is_done(env))
            {
                replica.record(env, &mut self.groups.outputs);
                done.push(id);
            }
        }
        for &group in &directory.open_chains {
            let env = self.groups.env(cx, &self.peers, &directory, group);
            let report = env.scope.group.chain_report();
            if let Some(replica) = self.groups.replicas[group]
                .as_mut()
                .filter(|replica| replica.has_caught_up(env))
                && !self.peers[self.setup.id].done.contains(&report)
            {
                replica.record(env, &mut self.groups.outputs);
                done.push(report);
            }
        }
        if !done.is_empty() {
            self.dispatch(cx);
            self.versions.storing = Some((self.journal.end(), done));
            self.report_stored(cx);
        }
    }

    /// Reports to all peers which replicas have completed their step, once that progress is
    /// durable.
    pub(super) fn report_stored(&mut self, cx: &mut Cx<'_>) {
        let is_durable = |(end, _): &mut (u64, _)| *end <= self.journal.durable;
        if let Some((_, done)) = self.versions.storing.take_if(is_durable) {
            for peer in self.peers.ids() {
                self.report(cx, peer, &done);
            }
            self.peers[self.setup.id].done.extend(done);
            self.versions.has_news = true;
        }
    }

    const fn members(&self) -> Members<'_> {
        Members {
            groups: &self.groups,
            peers: &self.peers,
        }
    }

    /// Returns the groups that hold up the reconfiguration, each with the voters that have not
    /// completed the current stage.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (GroupId, Vec<u32>)> {
        self.groups.directory.table.awaited().filter_map(|group| {
            let missing = group.voters.iter().copied().filter(|id| {
                !self.peers[*id].done.contains(&group.id)
                    || group.is_missing_from_chain(*id, &self.members())
            });
            let missing: Vec<_> = missing.collect();
            // A new chain gets no data until all its voters are members.
            let needs_all = group.is_spare && group.chain.is_some();
            let tolerated = if needs_all {
                0
            } else {
                (group.voters.len() - 1) / 2
            };
            (missing.len() > tolerated).then_some((group.id, missing))
        })
    }

    /// Returns whether the table needs periodic work: during startup, a reconfiguration or a chain
    /// repair.
    pub(super) fn table_needs_ticks(&self) -> bool {
        let table = &self.groups.directory.table;
        let repairs = !self.groups.directory.open_chains.is_empty() && !self.setup.is_ephemeral;
        self.setup.file.has_table
            && (table.version == 0 || !table.is_settled() || !self.groups.runs_agents() || repairs)
    }

    /// Installs a table that the local metadata replica has committed, handles the metadata agent's
    /// replies, and proposes the next version if it is due.
    pub(super) fn maintain_table(&mut self, cx: &mut Cx<'_>) {
        let Some(group) = self.groups.directory.register_group() else {
            return;
        };
        if let Some(replica) = &self.groups.replicas[group]
            && core::mem::replace(&mut self.versions.handled, replica.state.handled())
                != replica.state.handled()
            && let Some(bucket) = replica.state.buckets.get(&0)
        {
            let mut snapshot = Vec::new();
            bucket.agent.snapshot(&mut snapshot);
            if let Some(register) = Register::restore(&snapshot) {
                self.membership.disks = register.disks();
                // The register is empty until the first version is committed.
                self.install(cx, &register.table);
            }
        }
        for (request, reply) in core::mem::take(&mut self.gateway.own) {
            let versions = &mut self.versions;
            if versions.request.take_if(|own| *own == request).is_some() {
                // After `outdated`, don't retry until the version that won is installed.
                versions.has_news |=
                    !matches!(&reply, Reply::Text(Some(text)) if **text == *b"outdated");
            } else if versions
                .registration
                .take_if(|own| *own == request)
                .is_some()
            {
                versions.has_news = true;
                if let Reply::Text(Some(text)) = reply {
                    versions.latest = reported_version(&text);
                    let disk = &mut self.groups.disk;
                    disk.history.is_replacement |=
                        !disk.is_confirmed && text.starts_with(REPLACEMENT.as_bytes());
                }
            }
        }
        if core::mem::take(&mut self.versions.has_news) {
            self.confirm(cx);
            self.advance(cx);
            // Look the group up again: a new table may have changed its index.
            if let Some(group) = self.groups.directory.register_group() {
                self.announce_stranded(cx, group);
            }
            self.losses.log_losses(cx, &self.groups, &self.peers);
        }
    }

    /// Registers this server's disk with the metadata agent. Starts the agents once the local table
    /// is at least as new as the version in the reply.
    fn confirm(&mut self, cx: &mut Cx<'_>) {
        let (version, disk) = (
            self.groups.directory.table.version,
            self.groups.disk.durable_id(),
        );
        if self.groups.disk.history.is_registered || version == 0 || disk == 0 {
            return;
        }
        match self.versions.latest {
            Some(latest) if (1..=version).contains(&latest) => {
                let was_confirmed = core::mem::replace(&mut self.groups.disk.is_confirmed, true);
                self.groups.disk.history.is_registered = true;
                self.groups.disk.history.first_version = version;
                self.store_own(cx, DISK);
                if !was_confirmed {
                    self.reconcile_replicas(cx);
                }
            }
            None if self.versions.registration.is_none() => {
                let message = register_disk(self.setup.id, disk);
                self.versions.registration = self.clients().ask_table(cx, None, [message].into());
            }
            Some(_) | None => {}
        }
    }

    /// Proposes the next table version, if this server leads the metadata agent and one is due: the
    /// first table, the next stage of a reconfiguration, a chain repair, a reconfiguration that
    /// goes on without a server, or other voters for the metadata agent.
    fn advance(&mut self, cx: &mut Cx<'_>) {
        let (table, group) = (
            &self.groups.directory.table,
            self.groups.directory.register_group(),
        );
        if self.versions.request.is_some()
            || group.and_then(|group| self.groups.leader(&self.peers, group)) != Some(self.setup.id)
        {
            return;
        }
        let next = if table.version == 0 {
            let mut goal = self.setup.file.clone();
            let servers = table.zones.len();
            goal.zones.resize(servers, String::new());
            self.add_zones(&mut goal.zones);
            // A peer that has not connected yet may have a table that all metadata replicas have
            // lost.
            let dialling = self.setup.times.dial + self.setup.times.backoff_max;
            let is_early = !self.setup.is_ephemeral && cx.now().since(self.started) < dialling;
            // Zones that come from the environment are known only for connected servers.
            if (is_early || !self.setup.file.own_zone.is_empty())
                && table
                    .servers()
                    .any(|id| id != self.setup.id && self.peers[id].hello.is_none())
            {
                return;
            }
            if let Some(mistake) = goal.mistakes(servers as u32).first() {
                self.refusal.refuse(mistake.to_string());
                return cx.crash();
            }
            table.first(goal.zones)
        } else if !table.is_settled() && self.unfinished().next().is_none() {
            table.advance()
        } else if !self.setup.is_ephemeral
            && let Some(repaired) = table.repair_chains(&self.members())
        {
            repaired
        } else if let Some(excused) = self.excuse_absent_servers(cx.now()) {
            excused
        } else if let Some(improved) = self.improve_table_voters() {
            improved
        } else {
            return;
        };
        let messages = put(self.setup.id, &next.to_bytes());
        self.versions.request = self.clients().ask_table(cx, None, messages);
    }

    /// Fills the empty entries of `zones` with the zone that each server reports, or last reported.
    pub(super) fn add_zones(&self, zones: &mut [String]) {
        for (id, zone) in zones
            .iter_mut()
            .enumerate()
            .filter(|(_, zone)| zone.is_empty())
        {
            let reported = if id == self.setup.id as usize {
                Some(&self.setup.file.own_zone)
            } else {
                self.peers
                    .get(id as u32)
                    .and_then(|peer| Some(&peer.hello.as_ref()?.zone))
            };
            let last = self
                .groups
                .directory
                .table
                .zones
                .get(id)
                .filter(|zone| *zone != REMOVED && !self.setup.file.own_zone.is_empty());
            *zone = reported.or(last).cloned().unwrap_or_default();
        }
    }
}
