//! Makes all parts of the server follow the table: the stored version at startup, and then each
//! committed version.

use super::Agents;
use super::groups::{OwnDisk, owner};
use super::preload::Preload;
use super::storage::{DISK, TABLE_RECORD};
use super::versions::{next_table, record_done};
use crate::codec::Read;
use crate::directory::Directory;
use crate::event::{AgentsEvent, Cx};
use crate::journal::{Owner, Recovered};
use crate::keys::hash;
use crate::replica::{Outputs, ReplicaEnv};
use crate::state::Stop;
use crate::table::{Table, put, register_disk};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_store::replica::room::Room;

impl Agents {
    /// Restores the disk id, the table and the replicas from the journal at startup.
    pub(super) fn recover(&mut self, cx: &mut Cx<'_>) {
        let recovery = core::mem::take(&mut self.preload.recovery);
        self.storage.journal.end_recovery();
        let mut recovered = recovery.groups;
        recovered.retain(|_, stored| stored.is_whole);
        recovered
            .values_mut()
            .for_each(Recovered::abandon_checkpoint);
        if let Some(disk) = recovered.remove(&DISK) {
            self.groups.disk = OwnDisk::read(&disk.chunks.concat());
            self.storage.journal.keep(DISK, &disk);
        }
        if let Some(stored) = recovered.remove(&TABLE_RECORD) {
            self.storage.journal.keep(TABLE_RECORD, &stored);
            let Some(table) = Table::read(&stored.chunks.concat()) else {
                let why =
                    "the stored table of agents can't be read: start the program that wrote it";
                return self.refusal.refuse(why);
            };
            if table.differs_from(&self.setup.file) {
                cx.emit(AgentsEvent::Outdated);
            }
            self.set_table(cx, table);
        } else if self.setup.file.has_table
            && let Err(why) = self.setup.file.check_shard_count()
        {
            return self.refusal.refuse(why);
        } else {
            self.versions.checksum = hash(&self.groups.directory.table.to_bytes());
        }
        if !self.setup.is_ephemeral && self.groups.disk.id == 0 {
            self.groups.disk.id = self.setup.incarnation;
            self.groups.disk.storing = Some(self.storage.store_disk(cx, &self.groups.disk));
        } else if !self.setup.is_ephemeral && !recovery.has_current_format {
            // The release that wrote the journal must refuse it before it has any newer record.
            self.storage.store_disk(cx, &self.groups.disk);
        }
        self.create_replicas(cx, &mut recovered);
        self.preload = Preload::default();
        // With a committed table, leftover records are harmless: they belong to deleted replicas.
        if !recovered.is_empty() && self.groups.directory.table.version == 0 {
            let count = recovered.len();
            self.refusal.refuse(format!(
                "{count} replicas are stored here that the grid's file does not have, or not on these \
                 servers: undo that change of the file"
            ));
        }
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
            let env = self.groups.env(cx, &self.peers, &directory, group);
            let is_stored = self.groups.is_stored(group);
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
                self.storage.journal.keep(owner, found);
            }
            let is_valid = match &mut found {
                _ if env.scope.agent.is_suspended => Err(Stop::Suspended),
                Some(found) => self.preload.recover_replica(
                    env,
                    owner,
                    &mut replica,
                    found,
                    &mut self.groups.outputs,
                ),
                None => Ok(true),
            };
            match is_valid {
                Ok(true) => {}
                Ok(false) => {
                    let name = &env.scope.agent.name;
                    let kind = env.scope.agent.kind.name;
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
                let env = ReplicaEnv {
                    chunk_size: usize::MAX,
                    room: Room::default(),
                    ..env
                };
                let mut outputs = Outputs::default();
                replica.checkpoint(env, &mut outputs);
                for (_, what) in outputs.records {
                    self.storage.store(cx, &mut self.groups, group, what);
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
        let before = Arc::clone(&self.groups.directory.table);
        self.peers.directory = Arc::clone(&directory);
        let deleted = self.groups.set_directory(cx, &self.peers, directory);
        self.versions.set_table(&table);
        self.losses.forget_reports();

        self.peers.iter_mut().for_each(|peer| peer.done.clear());
        // Elections that are still running will be announced again.
        self.peers[self.setup.id].electing.clear();
        crate::trace::emit(cx, AgentsEvent::Table(Arc::clone(&table)));
        self.membership.follow_table(cx, &table, &before);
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
            self.storage.store_table(cx, &self.versions.bytes);
            deleted
                .into_iter()
                .for_each(|owner| self.storage.journal.delete(owner));
        }
        let replies = self.tracker.forget(&self.groups.directory.table.removed);
        self.clients().reply(cx, replies);
        self.tracker.mark_replies_maybe_missed();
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
            self.versions
                .send_table(cx, &self.groups, &mut self.peers, peer);
            self.versions
                .resend_hello(cx, &mut self.groups, &mut self.peers, peer);
            self.groups.pair_all(&self.peers, peer);
        }
        self.send_again(cx.now(), |_, _| true);
    }

    /// Finds the local replicas that have completed this table version's step, and makes their
    /// progress durable so that it can be reported. Called on every tick during a reconfiguration.
    pub(super) fn look_for_done(&mut self, cx: &mut Cx<'_>) {
        if self.versions.storing.is_some() {
            return;
        }
        let done = record_done(cx, &mut self.groups, &self.peers);
        if !done.is_empty() {
            self.dispatch(cx);
            self.versions.storing = Some((self.storage.journal.end(), done));
            self.versions
                .report_stored(cx, &self.groups, &mut self.peers, &self.storage.journal);
        }
    }

    /// Installs a table that the local metadata replica has committed, handles the metadata agent's
    /// replies, and proposes the next version if it is due.
    pub(super) fn maintain_table(&mut self, cx: &mut Cx<'_>) {
        if self.groups.directory.register.is_none() {
            return;
        }
        if let Some(register) = self.versions.changed_register(&self.groups) {
            self.membership.disks = register.disks();
            // The register is empty until the first version is committed.
            self.install(cx, &register.table);
        }
        for (request, reply) in core::mem::take(&mut self.tracker.own) {
            self.versions
                .handle_reply(&mut self.groups.disk, request, reply);
        }
        if core::mem::take(&mut self.versions.has_news) {
            self.confirm(cx);
            self.advance(cx);
            // Look the group up again: a new table may have changed its index.
            if let Some(group) = self.groups.directory.register_group() {
                self.versions.announce_stranded(
                    cx,
                    &self.groups,
                    &mut self.peers,
                    &mut self.losses,
                    group,
                );
            }
            self.losses.log_losses(cx, &self.groups, &self.peers);
        }
    }

    /// Registers this server's disk with the metadata agent. Starts the agents once the local table
    /// is at least as new as the version in the reply.
    fn confirm(&mut self, cx: &mut Cx<'_>) {
        let version = self.groups.directory.table.version;
        let disk = self.groups.disk.durable_id();
        if self.groups.disk.history.is_registered || version == 0 || disk == 0 {
            return;
        }
        match self.versions.latest {
            Some(latest) if (1..=version).contains(&latest) => {
                let was_confirmed = core::mem::replace(&mut self.groups.disk.is_confirmed, true);
                self.groups.disk.history.is_registered = true;
                self.groups.disk.history.first_version = version;
                self.storage.store_disk(cx, &self.groups.disk);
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

    /// Proposes the next table version, if this server leads the metadata agent and one is due.
    fn advance(&mut self, cx: &mut Cx<'_>) {
        let group = self.groups.directory.register_group();
        let leader = group.and_then(|group| self.groups.leader(&self.peers, group));
        if self.versions.request.is_some() || leader != Some(self.setup.id) {
            return;
        }
        match next_table(
            &self.groups,
            &self.peers,
            &self.membership,
            self.started,
            cx.now(),
        ) {
            Ok(Some(next)) => {
                let messages = put(self.setup.id, &next.to_bytes());
                self.versions.request = self.clients().ask_table(cx, None, messages);
            }
            Ok(None) => {}
            Err(mistake) => {
                self.refusal.refuse(mistake.to_string());
                cx.crash();
            }
        }
    }
}
