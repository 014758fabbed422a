//! Detects durable replica groups that have lost their state with their disks. Such a group must
//! not silently restart empty, and every server reports it.
//!
//! Bootstrapping a log needs promises from all initial voters, so a voter with its original disk
//! knows whether the group has run before. A server on a *replacement* disk can't know, and
//! therefore never leads the empty log of a group that is older than that disk. Before it runs any
//! agent, a server registers its disk with the metadata agent. That agent replies whether the disk
//! is a replacement. Earlier releases registered no disks, so for theirs the server relies on its
//! peers' rollback detection.
//!
//! A replica is *stranded* if too few of the voters that it knows still have their disks. One
//! stranded replica may just have an outdated voter set. But if all replicas of a group are
//! stranded, so is the most up-to-date one, and the group is *lost*.

use super::groups::Groups;
use super::peers::Peers;
use crate::agent::BucketAddress;
use crate::event::{AgentsEvent, Cx};
use crate::frame::{Hello, Item};
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::table::{TABLE, servers};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// What a server knows of lost groups. Bounded by the size of the table.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The replicas whose known voters have lost too many disks to form a quorum, as (server,
    /// group). Valid for the current version of the table.
    stranded: BTreeSet<(u32, GroupId)>,
    /// The groups whose loss has been logged.
    logged: BTreeSet<GroupId>,
    /// Whether a peer's rollback detection has already reported that this server lost its files.
    was_reminded: bool,
}

impl Losses {
    /// Handles a peer's first hello, the handshake after it connects. If the peer remembers an
    /// earlier disk of this server, marks the current disk as a replacement, or warns if it is too
    /// late for that. Returns whether the disk's record has changed.
    pub(super) fn recall_earlier_disk(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        peer: u32,
        hello: &Hello,
    ) -> bool {
        self.stranded.retain(|(server, _)| *server != peer);
        let was_reminded = core::mem::replace(&mut self.was_reminded, cx.has_lost_files());
        // Before the first version of the table no agent had a state.
        if !cx.has_lost_files() || hello.version == 0 || groups.disk.history.is_replacement {
            return false;
        }
        if !groups.runs_agents() && (groups.directory.table.version == 0 || !was_reminded) {
            groups.disk.history.is_replacement = true;
            return true;
        }
        if !was_reminded {
            let text = format!(
                "server {peer} remembers a disk of this server that the table does not know: if all \
                 servers of the table lost their disks, their agents have begun again, empty"
            );
            let agent = TABLE.into();
            cx.emit(AgentsEvent::Warning { agent, text });
        }
        false
    }

    /// Tells all peers when a group's local replica becomes stranded (too few of its voters still
    /// have their disks), or ceases to be. Returns whether that is news.
    pub(super) fn announce_stranded(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        group: usize,
        is_stranded: bool,
    ) -> bool {
        let id = groups.directory.group(group).id;
        if is_stranded == self.stranded.contains(&(groups.setup.id, id)) {
            return false;
        }
        self.note_stranded(
            groups,
            groups.setup.id,
            groups.directory.table.version,
            id,
            is_stranded,
        );
        for peer in peers.ids() {
            self.send_stranded(cx, groups, peers, peer, id, is_stranded);
        }
        true
    }

    /// Tells a peer about every local replica whose voters have lost too many disks to form a
    /// quorum.
    pub(super) fn announce_all_stranded(
        &self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        peer: u32,
    ) {
        let own = (groups.setup.id, 0)..=(groups.setup.id, GroupId::MAX);
        for &(_, group) in self.stranded.range(own) {
            self.send_stranded(cx, groups, peers, peer, group, true);
        }
    }

    fn send_stranded(
        &self,
        cx: &mut Cx<'_>,
        groups: &Groups,
        peers: &mut Peers,
        peer: u32,
        group: GroupId,
        is_stranded: bool,
    ) {
        if peers[peer].is_up {
            let version = groups.directory.table.version;
            peers.push(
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

    /// Returns `false` if the report is about another version of the table.
    pub(super) fn note_stranded(
        &mut self,
        groups: &Groups,
        server: u32,
        version: u64,
        group: GroupId,
        is_stranded: bool,
    ) -> bool {
        if version != groups.directory.table.version || groups.directory.find_group(group).is_none()
        {
            return false;
        }
        if is_stranded {
            self.stranded.insert((server, group));
        } else {
            self.stranded.remove(&(server, group));
        }
        true
    }

    /// Forgets the reports, because a new version of the table was installed.
    pub(super) fn forget_reports(&mut self) {
        self.stranded.clear();
    }

    /// Returns whether a group has lost so many disks that it can never commit again. A server that
    /// is down is assumed to still have its disk.
    pub(super) fn is_lost(&self, groups: &Groups, peers: &Peers, index: usize) -> bool {
        let group = groups.directory.group(index);
        let has_same_table = |server: u32| {
            let hello = peers[server].hello.as_ref();
            server == groups.setup.id
                || hello.is_some_and(|hello| hello.version == groups.directory.table.version)
        };
        // Without the table, a server with a new disk never gets the replicas that could report.
        let waits_for_table = |server: u32| match &peers[server].hello {
            Some(hello) => !hello.runs_agents,
            None => server == groups.setup.id && !groups.runs_agents(),
        };
        if group.hosts().all(waits_for_table)
            && groups.directory.register_group() != Some(index)
            && groups.directory.agent_of(index).durable
        {
            return self.is_table_lost(groups, peers);
        }
        if let Some(chain) = &group.chain {
            let mut complete = chain.members.iter().filter(|member| member.is_complete);
            return !chain.members.is_empty()
                && complete.all(|member| {
                    groups
                        .disk_of(peers, member.server)
                        .is_some_and(|disk| disk != member.disk)
                        && has_same_table(member.server)
                });
        }
        let stranded = &self.stranded;
        group
            .hosts()
            .all(|server| stranded.contains(&(server, group.id)) && has_same_table(server))
    }

    fn is_table_lost(&self, groups: &Groups, peers: &Peers) -> bool {
        groups
            .directory
            .register_group()
            .is_some_and(|group| self.is_lost(groups, peers, group))
    }

    pub(super) fn lost_groups(
        &self,
        groups: &Groups,
        peers: &Peers,
    ) -> impl Iterator<Item = usize> {
        (0..groups.directory.groups.len()).filter(|group| self.is_lost(groups, peers, *group))
    }

    /// Returns what to tell clients and operators about a group, if it is lost.
    pub(super) fn loss_of(&self, groups: &Groups, peers: &Peers, group: usize) -> Option<String> {
        self.is_lost(groups, peers, group)
            .then(|| self.describe_loss(groups, peers, group))
    }

    /// Returns the error text for requests to a key bucket, if its group has lost its state.
    pub(super) fn loss_at(
        &self,
        groups: &Groups,
        peers: &Peers,
        address: BucketAddress,
    ) -> Option<String> {
        // Spares each request the lookup while nothing is lost.
        if self.logged.is_empty() {
            return None;
        }
        self.loss_of(groups, peers, groups.group_of(Endpoint::Agent(address))?)
    }

    pub(super) fn describe_loss(&self, groups: &Groups, peers: &Peers, group: usize) -> String {
        let directory = &groups.directory;
        let table_entry = groups.directory.table_entry(group);
        let agent = &table_entry.spec.name;
        let remedy = if self.is_table_lost(groups, peers) {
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
    pub(super) fn own_loss(&self, groups: &Groups, peers: &Peers) -> Option<String> {
        let group = self.lost_groups(groups, peers).find(|group| {
            let has_replica =
                groups.replicas[*group].is_some() && !groups.directory.group(*group).is_spare;
            has_replica
                || !groups.runs_agents() && groups.directory.register_group() == Some(*group)
        });
        self.loss_of(groups, peers, group?)
    }

    /// Warns once about each group that has lost its state.
    pub(super) fn log_losses(&mut self, cx: &mut Cx<'_>, groups: &Groups, peers: &Peers) {
        let directory = Arc::clone(&groups.directory);
        self.logged.retain(|id| directory.find_group(*id).is_some());
        for group in self.lost_groups(groups, peers).collect::<Vec<_>>() {
            if self.logged.insert(directory.group(group).id)
                && let Some(text) = self.loss_of(groups, peers, group)
            {
                let agent = Arc::clone(&directory.agent_of(group).name);
                cx.emit(AgentsEvent::Warning { agent, text });
            }
        }
    }
}
