//! Detects durable replica groups that have lost their state with their disks. Such a group must
//! not silently restart empty, and every server reports it.
//!
//! Bootstrapping a log needs promises from all initial voters, so a voter with its original disk
//! knows whether the group has run before. A server on a *replacement* disk can't know, and
//! therefore never leads the empty log of a group that is older than that disk. Before it runs any
//! agent, a server registers its disk with the *metadata agent*, which replicates the *table* that
//! places all replicas. That agent replies whether the disk is a replacement. Earlier releases
//! registered no disks, so for theirs the server relies on its peers' rollback detection.
//!
//! A replica is *stranded* if too few of the voters that it knows still have their disks. One
//! stranded replica may just have an outdated voter set. But if all replicas of a group are
//! stranded, so is the most up-to-date one, and the group is *lost*.

use super::{Agents, Cx, DISK};
use crate::agent::BucketAddress;
use crate::codec::{Read, Write};
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::frame::{Hello, Item};
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::table::{Group, Servers, TABLE, servers};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How this server's disk relates to its earlier ones. Stored with the identity of the disk.
#[derive(Debug, Default)]
pub(super) struct DiskHistory {
    /// Whether the disk is registered with the metadata agent.
    pub(super) is_registered: bool,
    /// Whether the server may have run agents on another disk.
    pub(super) is_replacement: bool,
    /// The version of the table with which the server began to run agents on this disk.
    pub(super) first_version: u64,
}

impl DiskHistory {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.is_registered, self.is_replacement].map(u8::from));
        out.number(self.first_version);
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            is_registered: from.flag()?,
            is_replacement: from.flag()?,
            first_version: from.number()?,
        })
    }

    /// Returns whether an earlier disk of `server` may have had a state of the group.
    pub(super) fn may_have_lost(&self, group: &Group, server: u32) -> bool {
        self.is_replacement && !group.is_spare && group.since(server) <= Some(self.first_version)
    }
}

/// What a server knows of lost groups. Bounded by the size of the table.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The replicas whose known voters have lost too many disks to form a quorum, as (server,
    /// group). Valid for the current version of the table.
    pub(super) stranded: BTreeSet<(u32, GroupId)>,
    /// The groups whose loss has been logged.
    logged: BTreeSet<GroupId>,
    /// Whether a peer's rollback detection has already reported that this server lost its files.
    was_reminded: bool,
}

impl Agents {
    /// Handles a peer's first hello, the handshake after it connects. If the peer remembers an
    /// earlier disk of this server, marks the current disk as a replacement, or warns if it is too
    /// late for that.
    pub(super) fn recall_earlier_disk(&mut self, cx: &mut Cx<'_>, peer: u32, hello: &Hello) {
        let losses = &mut self.versions.losses;
        losses.stranded.retain(|(server, _)| *server != peer);
        let was_reminded = core::mem::replace(&mut losses.was_reminded, cx.has_lost_files());
        // Before the first version of the table no agent had a state.
        if !cx.has_lost_files() || hello.version == 0 || self.versions.disk.is_replacement {
            return;
        }
        if !self.runs_agents() && (self.directory.table.version == 0 || !was_reminded) {
            self.versions.disk.is_replacement = true;
            self.store_own(cx, DISK);
        } else if !was_reminded {
            let text = format!(
                "server {peer} remembers a disk of this server that the table does not know: if all \
                 servers of the table lost their disks, their agents have begun again, empty"
            );
            let agent = TABLE.into();
            cx.emit(AgentsEvent::Warning { agent, text });
        }
    }

    /// Tells all peers when a group's local replica becomes stranded (too few of its voters still
    /// have their disks), or ceases to be.
    pub(super) fn announce_stranded(&mut self, cx: &mut Cx<'_>, group: usize) {
        let replica = self.replicas[group].as_ref();
        let is_stranded = replica.is_some_and(|replica| replica.is_stranded())
            || self.has_empty_register() && self.directory.register_group() == Some(group);
        let (version, id) = (self.directory.table.version, self.directory.group(group).id);
        if is_stranded != self.versions.losses.stranded.contains(&(self.id, id)) {
            self.note_stranded(self.id, version, id, is_stranded);
            for peer in 0..self.peers.len() as u32 {
                self.send_stranded(cx, peer, id, is_stranded);
            }
        }
    }

    /// Tells a peer about every local replica whose voters have lost too many disks to form a
    /// quorum.
    pub(super) fn announce_all_stranded(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let own = (self.id, 0)..=(self.id, GroupId::MAX);
        let stranded: Vec<_> = self.versions.losses.stranded.range(own).copied().collect();
        for (_, group) in stranded {
            self.send_stranded(cx, peer, group, true);
        }
    }

    fn send_stranded(&mut self, cx: &mut Cx<'_>, peer: u32, group: GroupId, is_stranded: bool) {
        // The item is neither stored nor passed on, so only its receiver must support it.
        if self.peers[peer as usize].is_up && self.version_of(cx, peer) >= Format::V1 as u32 {
            let version = self.directory.table.version;
            self.push(
                cx,
                peer,
                &Item::Stranded {
                    version,
                    group,
                    is_stranded,
                },
            );
        }
    }

    pub(super) fn note_stranded(
        &mut self,
        server: u32,
        version: u64,
        group: GroupId,
        is_stranded: bool,
    ) {
        if version != self.directory.table.version || self.directory.find_group(group).is_none() {
            return;
        }
        if is_stranded {
            self.versions.losses.stranded.insert((server, group));
        } else {
            self.versions.losses.stranded.remove(&(server, group));
        }
        self.versions.has_news = true;
    }

    /// Returns whether a group has lost so many disks that it can never commit again. A server that
    /// is down is assumed to still have its disk.
    pub(super) fn is_lost(&self, index: usize) -> bool {
        let group = self.directory.group(index);
        let has_same_table = |server: u32| {
            let hello = self.peers[server as usize].hello.as_ref();
            server == self.id
                || hello.is_some_and(|hello| hello.version == self.directory.table.version)
        };
        // Without the table, a server with a new disk never gets the replicas that could report.
        let waits_for_table = |server: u32| match &self.peers[server as usize].hello {
            Some(hello) => !hello.runs_agents,
            None => server == self.id && !self.runs_agents(),
        };
        if group.hosts().all(waits_for_table)
            && self.directory.register_group() != Some(index)
            && self.directory.agent_of(index).durable
        {
            return self.is_table_lost();
        }
        if let Some(chain) = &group.chain {
            let mut complete = chain.members.iter().filter(|member| member.is_complete);
            return !chain.members.is_empty()
                && complete.all(|member| {
                    self.disk(member.server)
                        .is_some_and(|disk| disk != member.disk)
                        && has_same_table(member.server)
                });
        }
        let stranded = &self.versions.losses.stranded;
        group
            .hosts()
            .all(|server| stranded.contains(&(server, group.id)) && has_same_table(server))
    }

    fn is_table_lost(&self) -> bool {
        self.directory
            .register_group()
            .is_some_and(|group| self.is_lost(group))
    }

    pub(super) fn lost_groups(&self) -> impl Iterator<Item = usize> {
        (0..self.directory.groups.len()).filter(|group| self.is_lost(*group))
    }

    /// Returns what to tell clients and operators about a group, if it is lost.
    pub(super) fn loss_of(&self, group: usize) -> Option<String> {
        self.is_lost(group).then(|| self.describe_loss(group))
    }

    /// Returns the error text for requests to a key bucket, if its group has lost its state.
    pub(super) fn loss_at(&self, address: BucketAddress) -> Option<String> {
        // Spares each request the lookup while nothing is lost.
        if self.versions.losses.logged.is_empty() {
            return None;
        }
        self.loss_of(self.group_of(Endpoint::Agent(address))?)
    }

    pub(super) fn describe_loss(&self, group: usize) -> String {
        let (directory, table_entry) = (&self.directory, self.directory.table_entry(group));
        let agent = &table_entry.spec.name;
        let remedy = if self.is_table_lost() {
            "without the table, agents can't change, and servers with new disks can't join: copy the data to a new grid with `chatroom backup --alone` and `chatroom restore`".into()
        } else if directory.group(group).is_spare {
            "it had no data yet: run `chatroom grid apply FILE` again".into()
        } else if table_entry.owners.is_empty() {
            format!(
                "`chatroom grid apply --reset {agent} FILE` lets it begin again, empty; `chatroom backup --alone` first saves what survivors have"
            )
        } else {
            format!(
                "buckets were moving, so remove {agent} with `chatroom grid apply --delete`, and add it again"
            )
        };
        format!(
            "{} has lost its state with too many of its disks, on {}; {remedy}",
            directory.name_of(group),
            servers(directory.group(group).hosts())
        )
    }

    /// Describes the lost group that keeps this server from being ready, if there is one.
    pub(super) fn own_loss(&self) -> Option<String> {
        let mut groups = self.lost_groups();
        let group = groups.find(|group| {
            let has_replica =
                self.replicas[*group].is_some() && !self.directory.group(*group).is_spare;
            has_replica || !self.runs_agents() && self.directory.register_group() == Some(*group)
        });
        self.loss_of(group?)
    }

    /// Warns once about each group that has lost its state.
    pub(super) fn log_losses(&mut self, cx: &mut Cx<'_>) {
        let directory = Arc::clone(&self.directory);
        self.versions
            .losses
            .logged
            .retain(|id| directory.find_group(*id).is_some());
        for group in Vec::from_iter(self.lost_groups()) {
            if self
                .versions
                .losses
                .logged
                .insert(directory.group(group).id)
                && let Some(text) = self.loss_of(group)
            {
                let agent = Arc::clone(&directory.agent_of(group).name);
                cx.emit(AgentsEvent::Warning { agent, text });
            }
        }
    }
}
