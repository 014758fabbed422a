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

use super::losses::{DiskHistory, Losses};
use super::{Agents, Cx, DISK, LOG, TABLE_RECORD};
use crate::agent::{Agent, BucketAddress};
use crate::codec::{CHUNK_SIZE, Read, Write};
use crate::composition::REMOVED;
use crate::directory::Directory;
use crate::event::AgentsEvent;
use crate::frame::{Hello, Item};
use crate::journal::{Owner, Recovered, ToStore};
use crate::keys::{GroupId, hash, mix};
use crate::replica::{Outputs, ReplicaEnv};
use crate::reply::Reply;
use crate::state::Stop;
use crate::table::{REPLACEMENT, Register, Table, put, register_disk, reported_version};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Conn;

/// The maximum number of groups in one [`Item::Done`].
const MAX_GROUPS_PER_ITEM: usize = 1_024;

/// A server's progress in following the table of agents.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The encoded table, as it is stored and sent to peers.
    pub(super) bytes: Vec<u8>,
    checksum: u64,
    /// Whether this server has had the latest table at some time since its disk was empty. It runs
    /// no agents before that, because an old table could make it bootstrap a group that has since
    /// moved.
    is_confirmed: bool,
    pub(super) disk: DiskHistory,
    pub(super) losses: Losses,
    /// The request number of this server's open proposal to the metadata agent.
    request: Option<u64>,
    /// The request number of this server's open disk registration.
    registration: Option<u64>,
    /// The table version that the metadata agent reported when the disk was registered.
    latest: Option<u64>,
    /// The metadata agent's message count when its local replica was last checked for a new table.
    handled: u64,
    /// The groups whose local replicas have durably completed this table version's step.
    pub(super) done: BTreeSet<GroupId>,
    /// Groups that join `done` once the journal is durable below the given position.
    pub(super) storing: Option<(u64, Vec<GroupId>)>,
    /// Whether anything happened that may let the table advance.
    pub(super) has_news: bool,
}

/// Returns the journal id of a server's replica of a group, or `None` if it has no such replica.
pub(super) fn owner(directory: &Directory, group: usize, server: u32) -> Option<Owner> {
    let group = directory.group(group);
    Some(mix(group.id, group.since(server)?))
}

impl Agents {
    /// Returns whether this server may run all its replicas, rather than only the metadata agent's.
    pub(super) fn runs_agents(&self) -> bool {
        // Without a disk nothing can be changed, so no version is outdated.
        self.versions.is_confirmed || self.is_ephemeral || !self.file.has_table
    }

    /// Returns whether the metadata agent has restarted empty, although this server got a table
    /// from a peer.
    pub(super) fn has_empty_register(&self) -> bool {
        self.versions.latest == Some(0) && !self.runs_agents()
    }

    /// Restores the disk id, the table and the replicas from the journal at startup.
    pub(super) fn recover(&mut self, cx: &mut Cx<'_>) {
        (self.format, self.journal.format) = (self.recovery.format, self.recovery.format);
        let mut recovered = core::mem::take(&mut self.recovery).groups;
        recovered.retain(|_, stored| stored.is_whole);
        recovered
            .values_mut()
            .for_each(Recovered::abandon_checkpoint);
        if let Some(disk) = recovered.remove(&DISK) {
            let mut from = &*disk.chunks.concat();
            self.disk = from.number().unwrap_or_default();
            self.versions.is_confirmed = from.flag().unwrap_or_default();
            self.versions.disk = DiskHistory::read(&mut from).unwrap_or_default();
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
            self.versions.checksum = hash(&self.directory.table.to_bytes());
        }
        if !self.is_ephemeral && self.disk == 0 {
            self.disk = self.incarnation;
            self.disk_storing = Some(self.store_own(cx, DISK));
        }
        self.negotiate_format(cx);
        self.create_replicas(cx, &mut recovered);
        self.preload = super::Preload::default();
        // With a committed table, leftover records are harmless: they belong to deleted replicas.
        if !recovered.is_empty() && self.directory.table.version == 0 {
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
            bytes.number(self.disk);
            bytes.push(self.versions.is_confirmed.into());
            self.versions.disk.write(&mut bytes);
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
        let directory = Arc::clone(&self.directory);
        for group in 0..directory.groups.len() {
            let owner = owner(&directory, group, self.id);
            let Some(owner) = owner
                .filter(|owner| self.replicas[group].is_none() && !self.parked.contains_key(owner))
            else {
                continue;
            };
            let (env, is_stored) = (self.env(cx, &directory, group), self.is_stored(group));
            let mut found = recovered.remove(&owner).filter(|_| is_stored);
            // The metadata replica starts before the table is confirmed, since it is needed to
            // confirm it. The exception is an empty sole initial voter, which could bootstrap the
            // group a second time.
            let is_register = directory.register_group() == Some(group)
                && (found.is_some()
                    || directory.table.version == 0
                    || env.scope.group.initial_voters != 1);
            if !self.runs_agents() && !is_register {
                continue;
            }
            let mut replica = self.new_replica(env, is_stored);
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
                    self.park(cx, env.scope, owner, reason, found);
                    continue;
                }
            }
            self.owners.insert(owner, group);
            if is_stored && found.is_none() {
                // Recovery ignores records without a complete checkpoint, so write the first one in
                // one go.
                let (chunk_size, mut outputs) = (usize::MAX, Outputs::default());
                replica.checkpoint(ReplicaEnv { chunk_size, ..env }, &mut outputs);
                for (_, what) in outputs.records {
                    self.store(cx, group, what);
                }
            }
            if is_stored && self.versions.disk.may_have_lost(env.scope.group, self.id) {
                replica.forbid_bootstrap(env.now);
            }
            self.replicas[group] = Some(replica);
            if !is_stored || self.disk_storing.is_none() {
                self.start_replica(cx, group);
            }
        }
    }

    /// Switches to `table`, keeping the replicas that it still assigns to this server. Returns the
    /// journal ids of the dropped replicas.
    fn set_table(&mut self, cx: &mut Cx<'_>, table: Table) -> Vec<Owner> {
        self.add_peers(table.zones.len());
        let table = Arc::new(table);
        let directory = match Directory::new(Arc::clone(&table), &self.file.types) {
            Ok(directory) => Arc::new(directory),
            Err(why) => {
                self.refusal.refuse(why);
                cx.crash();
                return Vec::new();
            }
        };
        let before = core::mem::replace(&mut self.directory, Arc::clone(&directory));
        let count = directory.groups.len();
        let replicas = core::mem::replace(&mut self.replicas, (0..count).map(|_| None).collect());
        let routes = core::mem::replace(&mut self.routes, alloc::vec![None; count]);
        let mut deleted = self.delete_parked();
        self.owners.clear();
        for (was, (replica, route)) in replicas.into_iter().zip(routes).enumerate() {
            let group = directory.find_group(before.group(was).id);
            let known = owner(&before, was, self.id).filter(|_| replica.is_some());
            if let Some(group) = group {
                self.routes[group] = route.filter(|leader| *leader != self.id);
                if let Some(known) =
                    known.filter(|known| Some(*known) == owner(&directory, group, self.id))
                {
                    (self.replicas[group], self.routes[group]) = (replica, route);
                    self.owners.insert(known, group);
                    continue;
                }
            }
            deleted.extend(known);
            if let Some(replica) = replica {
                replica.discard(&mut self.garbage);
            }
        }
        self.dirty = self.owners.values().copied().collect();
        for &group in &self.dirty {
            let env = self.env(cx, &directory, group);
            if let Some(replica) = &mut self.replicas[group] {
                replica.follow_chain(env);
            }
        }
        self.ticking.clear();
        self.alarms.clear();
        self.alarm_of.clear();
        self.sizes
            .retain(|id, _| directory.find_group(*id).is_some());
        if table.settled != before.table.settled {
            self.holders.clear();
        }
        self.versions.bytes = table.to_bytes();
        self.versions.checksum = hash(&self.versions.bytes);
        self.versions.done.clear();
        self.versions.losses.stranded.clear();
        (self.versions.storing, self.versions.has_news) = (None, true);
        self.peers.iter_mut().for_each(|peer| peer.done.clear());
        // Elections that are still running will be announced again.
        self.peers[self.id as usize].electing.clear();
        crate::trace::emit(cx, AgentsEvent::Table(table));
        self.follow_table(cx, &before.table);
        self.schedule_balancing(cx.now());
        deleted
    }

    /// Installs and stores a committed table, if it is newer than the current one. Returns `None`
    /// if it is invalid.
    pub(super) fn install(&mut self, cx: &mut Cx<'_>, bytes: &[u8]) -> Option<()> {
        if (&mut &*bytes).number()? <= self.directory.table.version {
            return Some(());
        }
        let table = Table::read(bytes)?;
        // Pending outputs refer to groups by index, and the new table changes the indexes.
        while !self.outputs.is_empty() {
            self.dispatch(cx);
        }
        let deleted = self.set_table(cx, table);
        if self.refusal.reason().is_some() {
            return Some(());
        }
        if !self.is_ephemeral {
            self.store_own(cx, TABLE_RECORD);
            deleted
                .into_iter()
                .for_each(|owner| self.journal.delete(owner));
        }
        let replies = self.gateway.forget(&self.directory.table.removed);
        self.reply(cx, replies);
        self.gateway.mark_replies_maybe_missed();
        self.reconcile_replicas(cx);
        if !self.directory.open_chains.is_empty() {
            // Progress reports are valid for one table version only, so report again.
            self.look_for_done(cx);
        }
        Some(())
    }

    /// Creates the replicas that this server should have, and tells its peers.
    fn reconcile_replicas(&mut self, cx: &mut Cx<'_>) {
        self.create_replicas(cx, &mut BTreeMap::new());
        for peer in 0..self.peers.len() as u32 {
            self.send_table(cx, peer);
            self.resend_hello(cx, peer);
            self.pair_all(peer);
        }
        self.send_again(cx.now(), |_, _| true);
    }

    /// Sends a peer the table, if it has an older one.
    fn send_table(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let (session, version) = (&mut self.peers[peer as usize], self.directory.table.version);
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
            self.push(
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
        let hello = Item::Hello(Hello {
            version: self.directory.table.version,
            checksum: self.versions.checksum,
            runs_agents: self.runs_agents(),
            is_ephemeral: self.is_ephemeral,
            disk: self.durable_disk(),
            zone: self.file.own_zone.clone(),
            types: self
                .file
                .types
                .iter()
                .map(|kind| kind.name.into())
                .collect(),
        });
        if self.peers[peer as usize].is_up {
            hello.write(&mut self.peers[peer as usize].frame);
            self.send(cx, peer);
        }
    }

    /// Sends another hello within a session, and repeats the announcements that it makes the peer
    /// forget.
    pub(super) fn resend_hello(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.send_hello(cx, peer);
        self.announce_all(cx, peer);
    }

    /// Handles a peer's hello, and brings the peer up to date on the format, the table and the
    /// leaders.
    pub(super) fn handle_hello(&mut self, cx: &mut Cx<'_>, peer: u32, hello: Hello) {
        let version = self.directory.table.version;
        if hello.version == version && hello.checksum != self.versions.checksum {
            cx.emit(AgentsEvent::Differs { peer });
        }
        let is_first = self.peers[peer as usize].hello.is_none();
        if is_first {
            self.recall_earlier_disk(cx, peer, &hello);
        }
        self.peers[peer as usize].hello = Some(hello);
        self.announce_format(cx, peer);
        self.announce_file(cx, peer);
        if is_first {
            self.offer_relaying(cx, peer);
        }
        self.schedule_balancing(cx.now());
        // The peer repeats its announcements of leaders and elections after each hello.
        self.peers[peer as usize].leading.clear();
        self.peers[peer as usize].electing.clear();
        self.versions.has_news = true;
        self.send_table(cx, peer);
        self.pair_all(peer);
        self.announce_all(cx, peer);
        self.announce_all_stranded(cx, peer);
        self.introduce_supervisors(cx, peer);
        let done: Vec<_> = self.versions.done.iter().copied().collect();
        self.report(cx, peer, &done);
        self.send_again(cx.now(), |agents, endpoint| {
            agents.server_of(endpoint) == Some(peer)
        });
    }

    /// Starts or ends the session of each local replica with a peer, as [`pair`](Self::pair)
    /// decides.
    pub(super) fn pair_all(&mut self, peer: u32) {
        for group in 0..self.replicas.len() {
            self.pair(group, peer);
        }
    }

    /// Starts or ends the local replica's session with a peer. They have a session exactly when
    /// both servers' tables of agents contain both replicas (and a chain's current members), and
    /// the peer has said in a hello that it runs its replica.
    pub(super) fn pair(&mut self, group: usize, peer: u32) {
        let placed = self.directory.group(group);
        let (Some(replica), Some(replica_id)) =
            (&mut self.replicas[group], placed.replica_id(peer))
        else {
            return;
        };
        let is_register = self.directory.register_group() == Some(group);
        let hello = self.peers[peer as usize].hello.as_ref();
        let version = hello
            .filter(|hello| hello.runs_agents || is_register)
            .map(|hello| hello.version);
        // In a chain, the peer's table must also have the current members.
        let chain = placed.chain.as_ref().map_or(0, |chain| chain.version);
        let since = placed.since(peer).map(|since| since.max(chain));
        let since = since.filter(|since| version >= placed.since(self.id).max(Some(*since)));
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

    fn report(&mut self, cx: &mut Cx<'_>, peer: u32, done: &[GroupId]) {
        let version = self.directory.table.version;
        for groups in done.chunks(MAX_GROUPS_PER_ITEM) {
            self.push(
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
        let (directory, mut done) = (Arc::clone(&self.directory), Vec::new());
        let awaited = directory
            .table
            .awaited()
            .filter(|group| group.voters.contains(&self.id));
        for id in awaited
            .map(|group| group.id)
            .filter(|id| !self.versions.done.contains(id))
        {
            let Some(group) = directory.find_group(id) else {
                continue;
            };
            let env = self.env(cx, &directory, group);
            if let Some(replica) = self.replicas[group]
                .as_mut()
                .filter(|replica| replica.is_done(env))
            {
                replica.record(env, &mut self.outputs);
                done.push(id);
            }
        }
        for &group in &directory.open_chains {
            let env = self.env(cx, &directory, group);
            let report = env.scope.group.chain_report();
            if let Some(replica) = self.replicas[group]
                .as_mut()
                .filter(|replica| replica.has_caught_up(env))
                && !self.versions.done.contains(&report)
            {
                replica.record(env, &mut self.outputs);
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
            for peer in 0..self.peers.len() as u32 {
                self.report(cx, peer, &done);
            }
            self.versions.done.extend(done);
            self.versions.has_news = true;
        }
    }

    /// Returns the groups that `server` has reported as done with the current table version.
    pub(super) fn done_at(&self, server: u32) -> &BTreeSet<GroupId> {
        if server == self.id {
            &self.versions.done
        } else {
            &self.peers[server as usize].done
        }
    }

    /// Returns the groups that hold up the reconfiguration, each with the voters that have not
    /// completed the current stage.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (GroupId, Vec<u32>)> {
        self.directory.table.awaited().filter_map(|group| {
            let missing = group.voters.iter().copied().filter(|id| {
                !self.done_at(*id).contains(&group.id) || group.is_missing_from_chain(*id, self)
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
        let table = &self.directory.table;
        let repairs = !self.directory.open_chains.is_empty() && !self.is_ephemeral;
        self.file.has_table
            && (table.version == 0 || !table.is_settled() || !self.runs_agents() || repairs)
    }

    /// Installs a table that the local metadata replica has committed, handles the metadata agent's
    /// replies, and proposes the next version if it is due.
    pub(super) fn maintain_table(&mut self, cx: &mut Cx<'_>) {
        let Some(group) = self.directory.register_group() else {
            return;
        };
        if let Some(replica) = &self.replicas[group]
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
                    versions.disk.is_replacement |=
                        !versions.is_confirmed && text.starts_with(REPLACEMENT.as_bytes());
                }
            }
        }
        if core::mem::take(&mut self.versions.has_news) {
            self.confirm(cx);
            self.advance(cx);
            // Look the group up again: a new table may have changed its index.
            if let Some(group) = self.directory.register_group() {
                self.announce_stranded(cx, group);
            }
            self.log_losses(cx);
        }
    }

    /// Registers this server's disk with the metadata agent. Starts the agents once the local table
    /// is at least as new as the version in the reply.
    fn confirm(&mut self, cx: &mut Cx<'_>) {
        let (version, disk) = (self.directory.table.version, self.durable_disk());
        if self.versions.disk.is_registered || version == 0 || disk == 0 {
            return;
        }
        match self.versions.latest {
            Some(latest) if (1..=version).contains(&latest) => {
                let was_confirmed = core::mem::replace(&mut self.versions.is_confirmed, true);
                self.versions.disk.is_registered = true;
                self.versions.disk.first_version = version;
                self.store_own(cx, DISK);
                if !was_confirmed {
                    self.reconcile_replicas(cx);
                }
            }
            None if self.versions.registration.is_none() => {
                let message = register_disk(self.id, disk);
                self.versions.registration = self.ask_table(cx, None, [message].into());
            }
            Some(_) | None => {}
        }
    }

    /// Proposes the next table version, if this server leads the metadata agent and one is due: the
    /// first table, the next stage of a reconfiguration, a chain repair, a reconfiguration that
    /// goes on without a server, or other voters for the metadata agent.
    fn advance(&mut self, cx: &mut Cx<'_>) {
        let (table, group) = (&self.directory.table, self.directory.register_group());
        if self.versions.request.is_some()
            || group.and_then(|group| self.leader(group)) != Some(self.id)
        {
            return;
        }
        let next = if table.version == 0 {
            let mut goal = self.file.clone();
            let servers = table.zones.len();
            goal.zones.resize(servers, String::new());
            self.add_zones(&mut goal.zones);
            // A peer that has not connected yet may have a table that all metadata replicas have
            // lost.
            let dialling = self.times.dial + self.times.backoff_max;
            let is_early = !self.is_ephemeral && cx.now().since(self.started) < dialling;
            // Zones that come from the environment are known only for connected servers.
            if (is_early || !self.file.own_zone.is_empty())
                && table
                    .servers()
                    .any(|id| id != self.id && self.peers[id as usize].hello.is_none())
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
        } else if !self.is_ephemeral
            && let Some(repaired) = table.repair_chains(self)
        {
            repaired
        } else if let Some(excused) = self.excuse_absent_servers(cx.now()) {
            excused
        } else if let Some(improved) = self.improve_table_voters() {
            improved
        } else {
            return;
        };
        self.versions.request = self.ask_table(cx, None, put(self.id, &next.to_bytes()));
    }

    /// Returns the id and the latest hello of each connected peer.
    pub(super) fn hellos(&self) -> impl Iterator<Item = (u32, &Hello)> {
        let peers = (0..).zip(&self.peers);
        peers.filter_map(|(id, peer)| Some((id, peer.hello.as_ref()?)))
    }

    /// Fills the empty entries of `zones` with the zone that each server reports, or last reported.
    pub(super) fn add_zones(&self, zones: &mut [String]) {
        for (id, zone) in zones
            .iter_mut()
            .enumerate()
            .filter(|(_, zone)| zone.is_empty())
        {
            let reported = if id == self.id as usize {
                Some(&self.file.own_zone)
            } else {
                self.peers
                    .get(id)
                    .and_then(|peer| Some(&peer.hello.as_ref()?.zone))
            };
            let last = self
                .directory
                .table
                .zones
                .get(id)
                .filter(|zone| *zone != REMOVED && !self.file.own_zone.is_empty());
            *zone = reported.or(last).cloned().unwrap_or_default();
        }
    }

    /// Sends requests to the metadata agent, and returns the last one's request number. If `client`
    /// is given, it receives the last reply.
    pub(super) fn ask_table(
        &mut self,
        cx: &mut Cx<'_>,
        client: Option<Conn>,
        messages: Vec<Vec<u8>>,
    ) -> Option<u64> {
        let agent = self.directory.agents[self.directory.register?].id;
        let (address, mut request) = (BucketAddress { agent, bucket: 0 }, None);
        for (number, message) in (1..).zip(&messages) {
            let client = client.filter(|_| number == messages.len());
            request = Some(self.submit(cx, (client, message), address));
        }
        request
    }
}
