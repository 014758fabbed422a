//! How a server follows the table, and how the table advances.
//!
//! Servers pass each decided version on to all peers that lack it, and store it. So everything but changes
//! goes on while the table's own replicas are away.

use super::losses::{DiskHistory, Losses};
use super::{Agents, Cx, DISK, LOG, TABLE_RECORD};
use crate::agent::{Agent, BucketAddress};
use crate::codec::{CHUNK_SIZE, Read, Write};
use crate::directory::Directory;
use crate::event::AgentsEvent;
use crate::frame::{Hello, Item};
use crate::journal::{Owner, Recovered, ToStore};
use crate::keys::{GroupId, hash, mix};
use crate::replica::{Outputs, Replica, ReplicaEnv};
use crate::reply::Reply;
use crate::state::Stop;
use crate::table::{REPLACEMENT, Register, Table, put, register_disk};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::PAUSE;
use chatroom_machine::Conn;

/// How many groups one item names at most.
const MAX_GROUPS_PER_ITEM: usize = 1_024;

/// What a server knows of the table besides its contents.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The table as peers get it, and a sum of that.
    bytes: Vec<u8>,
    checksum: u64,
    /// Whether this server has had the latest version since its disk was empty. An older one could have it
    /// begin a group again that has moved on.
    is_confirmed: bool,
    pub(super) disk: DiskHistory,
    pub(super) losses: Losses,
    /// The server's proposal to the table's agent, until it is answered.
    request: Option<u64>,
    /// The request that registers its disk, until it is answered.
    registration: Option<u64>,
    /// The version that the answer to the registration named.
    latest: Option<u64>,
    /// How many messages the table's agent had handled when it was last looked at.
    handled: u64,
    /// The groups whose replicas here are done with this version.
    pub(super) done: BTreeSet<GroupId>,
    /// Those that will be once the log is durable below a position.
    pub(super) storing: Option<(u64, Vec<GroupId>)>,
    /// Whether anything happened that may let the table advance.
    pub(super) has_news: bool,
}

/// Returns what owns the records of a server's replica of a group, if it has one.
pub(super) fn owner(directory: &Directory, group: usize, server: u32) -> Option<Owner> {
    let group = directory.group(group);
    Some(mix(group.id, group.since(server)?))
}

impl Agents {
    /// Returns whether this server has the replicas of other agents than that of the table.
    pub(super) fn runs_agents(&self) -> bool {
        // Without a disk nothing can be changed, so no version is outdated.
        self.versions.is_confirmed || self.is_ephemeral || !self.file.has_table
    }

    /// Returns whether the table's agent has begun again without the table that this server was taught.
    pub(super) fn has_empty_register(&self) -> bool {
        self.versions.latest == Some(0) && !self.runs_agents()
    }

    /// Begins with what was recovered.
    pub(super) fn recover(&mut self, cx: &mut Cx<'_>) {
        (self.format, self.journal.format) = (self.recovery.format, self.recovery.format);
        let mut recovered = core::mem::take(&mut self.recovery).groups;
        recovered.retain(|_, stored| stored.is_whole);
        if let Some(disk) = recovered.remove(&DISK) {
            let mut from = &*disk.snapshot;
            self.disk = from.number().unwrap_or_default();
            self.versions.is_confirmed = from.flag().unwrap_or_default();
            self.versions.disk = DiskHistory::read(&mut from).unwrap_or_default();
            self.journal.keep(DISK, &disk);
        }
        if let Some(stored) = recovered.remove(&TABLE_RECORD) {
            self.journal.keep(TABLE_RECORD, &stored);
            let Some(table) = Table::read(&stored.snapshot) else {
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
        // With a table, these are what is left of replicas that it has deleted.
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

    /// Creates the replicas that this server lacks, from what was recovered of them.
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
            let found = recovered.remove(&owner).filter(|_| is_stored);
            // The table's own replicas say which version is the latest. Several can't begin again.
            let is_register = directory.register_group() == Some(group)
                && (found.is_some()
                    || directory.table.version == 0
                    || env.scope.group.initial_voters != 1);
            if !self.runs_agents() && !is_register {
                continue;
            }
            let mut replica = Replica::new(env, is_stored, self.times.patience(PAUSE));
            if let Some(found) = &found {
                self.journal.keep(owner, found);
            }
            let is_valid = match &found {
                _ if env.scope.agent.is_suspended => Err(Stop::Suspended),
                Some(found) => {
                    let records: Vec<_> =
                        found.records.iter().map(|(_, record)| &**record).collect();
                    replica.recover(env, &found.snapshot, &records, &mut self.outputs)
                }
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
                // Without its first checkpoint no record counts, so that can't wait.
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

    /// Makes a version the one of this server, and keeps the replicas that it still has there. Returns the
    /// others.
    fn set_table(&mut self, cx: &mut Cx<'_>, table: Table) -> Vec<Owner> {
        let (table, servers) = (Arc::new(table), self.peers.len());
        let directory = match table.zones.len() {
            needed if needed > servers => Err(format!(
                "the grid's table of agents is for {needed} servers, and this server's file has {servers}: \
                 give it the file that the others have"
            )),
            _ => Directory::new(Arc::clone(&table), &self.file.types),
        };
        let directory = match directory {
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
        // Those that go on are announced again.
        self.peers[self.id as usize].electing.clear();
        crate::trace::emit(cx, AgentsEvent::Table(table));
        deleted
    }

    /// Goes on with a version that was decided, if it is a later one. Returns `None` if it is invalid.
    pub(super) fn install(&mut self, cx: &mut Cx<'_>, bytes: &[u8]) -> Option<()> {
        if (&mut &*bytes).number()? <= self.directory.table.version {
            return Some(());
        }
        let table = Table::read(bytes)?;
        // Wishes name groups by their index.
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
            // What was reported counts for one version only.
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

    /// Tells a peer what this server is like.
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

    /// Sends another hello within a session, and repeats the announcements that it makes the peer forget.
    pub(super) fn resend_hello(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.send_hello(cx, peer);
        self.announce_all(cx, peer);
    }

    /// Handles what a peer says of itself.
    pub(super) fn handle_hello(&mut self, cx: &mut Cx<'_>, peer: u32, hello: Hello) {
        let version = self.directory.table.version;
        if hello.version == version && hello.checksum != self.versions.checksum {
            cx.emit(AgentsEvent::Differs { peer });
        }
        if self.peers[peer as usize].hello.is_none() {
            self.recall_earlier_disk(cx, peer, &hello);
        }
        self.peers[peer as usize].hello = Some(hello);
        self.announce_format(cx, peer);
        // The peer announces them again after each hello.
        self.peers[peer as usize].leading.clear();
        self.peers[peer as usize].electing.clear();
        self.versions.has_news = true;
        self.send_table(cx, peer);
        self.pair_all(peer);
        self.announce_all(cx, peer);
        self.announce_all_stranded(cx, peer);
        let done: Vec<_> = self.versions.done.iter().copied().collect();
        self.report(cx, peer, &done);
        self.send_again(cx.now(), |agents, endpoint| {
            agents.server_of(endpoint) == Some(peer)
        });
    }

    /// Begins and ends the sessions of all replicas with a peer.
    pub(super) fn pair_all(&mut self, peer: u32) {
        for group in 0..self.replicas.len() {
            self.pair(group, peer);
        }
    }

    /// Lets a replica have a session with a peer if, and only if, both know each other's replica.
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
        // The members of a chain must also know that they are.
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

    /// Stores that replicas are done with this version. Called every 100 ms while it is not settled.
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

    /// Tells everybody of the replicas that are done, once no crash can undo that.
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

    /// Returns what a server has reported for this version.
    pub(super) fn done_at(&self, server: u32) -> &BTreeSet<GroupId> {
        if server == self.id {
            &self.versions.done
        } else {
            &self.peers[server as usize].done
        }
    }

    /// Returns the groups for which the next version waits, each with its voters that are not done.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (GroupId, Vec<u32>)> {
        self.directory.table.awaited().filter_map(|group| {
            let missing = group.voters.iter().copied().filter(|id| {
                !self.done_at(*id).contains(&group.id) || group.is_missing_from_chain(*id, self)
            });
            let missing: Vec<_> = missing.collect();
            // Nothing moves to a new chain before it has all its disks.
            let needs_all = group.is_spare && group.chain.is_some();
            let tolerated = if needs_all {
                0
            } else {
                (group.voters.len() - 1) / 2
            };
            (missing.len() > tolerated).then_some((group.id, missing))
        })
    }

    /// Returns whether the server has something to do for the table now and then.
    pub(super) fn table_needs_ticks(&self) -> bool {
        let table = &self.directory.table;
        let repairs = !self.directory.open_chains.is_empty() && !self.is_ephemeral;
        self.file.has_table
            && (table.version == 0 || !table.is_settled() || !self.runs_agents() || repairs)
    }

    /// Does what follows from the state of the table's agent, its answers and the reports of peers.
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
            // Nothing is in it before the first version.
            Register::restore(&snapshot).and_then(|register| self.install(cx, &register.table));
        }
        for (request, reply) in core::mem::take(&mut self.gateway.own) {
            let versions = &mut self.versions;
            if versions.request.take_if(|own| *own == request).is_some() {
                // After `outdated`, the news is the version that came between.
                versions.has_news |=
                    !matches!(&reply, Reply::Text(Some(text)) if **text == *b"outdated");
            } else if versions
                .registration
                .take_if(|own| *own == request)
                .is_some()
            {
                versions.has_news = true;
                if let Reply::Text(Some(text)) = reply {
                    let text = String::from_utf8_lossy(&text);
                    versions.latest = text.rsplit(' ').next().and_then(|word| word.parse().ok());
                    versions.disk.is_replacement |=
                        !versions.is_confirmed && text.starts_with(REPLACEMENT);
                }
            }
        }
        if core::mem::take(&mut self.versions.has_news) {
            self.confirm(cx);
            self.advance(cx);
            // Its index may have changed with the table.
            if let Some(group) = self.directory.register_group() {
                self.announce_stranded(cx, group);
            }
            self.log_losses(cx);
        }
    }

    /// Registers this server's disk, and begins to run agents once it has the version that the answer names.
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

    /// Proposes the next version, if this server leads the table's agent and nothing is awaited.
    fn advance(&mut self, cx: &mut Cx<'_>) {
        let (table, group) = (&self.directory.table, self.directory.register_group());
        if self.versions.request.is_some()
            || group.and_then(|group| self.leader(group)) != Some(self.id)
        {
            return;
        }
        let next = if table.version == 0 {
            let mut goal = self.file.clone();
            self.add_zones(&mut goal.zones);
            // A peer that has yet to dial may have a table that all its voters have lost.
            let dialling = self.times.dial + self.times.backoff_max;
            let is_early = !self.is_ephemeral && cx.now().since(self.started) < dialling;
            // Zones that the surroundings report are only known of servers that are up.
            if (is_early || !self.file.own_zone.is_empty())
                && self.hellos().count() + 1 < self.peers.len()
            {
                return;
            }
            if let Some(mistake) = goal.mistakes(self.peers.len() as u32).first() {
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
        } else {
            return;
        };
        self.versions.request = self.ask_table(cx, None, put(self.id, &next.to_bytes()));
    }

    /// Returns what the peers that are up have said of themselves.
    pub(super) fn hellos(&self) -> impl Iterator<Item = (u32, &Hello)> {
        let peers = (0..).zip(&self.peers);
        peers.filter_map(|(id, peer)| Some((id, peer.hello.as_ref()?)))
    }

    /// Completes the zones of a file by those that servers report, or last reported.
    pub(super) fn add_zones(&self, zones: &mut Vec<String>) {
        zones.resize(self.peers.len(), String::new());
        for (id, zone) in zones
            .iter_mut()
            .enumerate()
            .filter(|(_, zone)| zone.is_empty())
        {
            let reported = if id == self.id as usize {
                Some(&self.file.own_zone)
            } else {
                self.peers[id].hello.as_ref().map(|hello| &hello.zone)
            };
            let last = self
                .directory
                .table
                .zones
                .get(id)
                .filter(|_| !self.file.own_zone.is_empty());
            *zone = reported.or(last).cloned().unwrap_or_default();
        }
    }

    /// Sends messages to the table's agent. A client gets the answer to the last one, whose number is
    /// returned.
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
