//! Chain replication (van Renesse and Schneider, OSDI 2004), with the metadata agent as the
//! configuration manager.
//!
//! The head of a chain proposes values, each replica passes them on to the next, and a value is
//! decided once all members have stored it. So any one complete member (see below) has every
//! decided value, and the table may drop all others when they fail: f + 1 replicas survive f
//! failures, as long as a majority of the metadata replicas do.
//!
//! Replicas only talk to those that know the same members, and a new head first gets a promise from
//! each. At least one of them belonged to the previous chain. Its promise stops that chain, and
//! reports every value that it may have committed (Lamport, Malkhi and Zhou, "Vertical Paxos and
//! Primary-Backup Replication", 2009).
//!
//! A chain starts with all its voters. Later a replica joins in three steps. It catches up; it
//! becomes a member, whose vote every commit needs; and it is marked *complete* once it has stored
//! one such commit and all earlier ones.

use super::{Group, Table};
use crate::codec::{Read, Write};
use alloc::vec::Vec;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Chain {
    /// The version of the table in which the members last changed.
    pub(crate) version: u64,
    /// The members, head first. Empty until the chain starts; then at least one member is complete.
    pub(crate) members: Vec<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) server: u32,
    /// The identity of the server's disk.
    pub(crate) disk: u64,
    /// Whether the member has stored every committed value.
    pub(crate) is_complete: bool,
}

/// What the metadata agent's leader must know about the servers to repair chains.
pub(crate) trait Servers {
    /// Returns the identity of a server's disk, if the server is up, runs its agents, and has
    /// stored that identity.
    fn disk(&self, server: u32) -> Option<u64>;

    /// Returns whether a server's replica has reported that it is up to date with the group's
    /// current chain.
    fn has_caught_up(&self, server: u32, group: &Group) -> bool;
}

impl Chain {
    pub(crate) fn member(&self, server: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.server == server)
    }

    /// Returns the head of the chain, which proposes values. Up-to-date members come before joining
    /// ones.
    pub(crate) fn head(&self) -> Option<u32> {
        self.members.first().map(|member| member.server)
    }

    pub(crate) fn is_complete_at(&self, server: u32) -> bool {
        self.member(server).is_some_and(|member| member.is_complete)
    }

    /// Returns whether the chain has members, and all of them are in `servers`.
    pub(crate) fn is_within(&self, servers: &[u32]) -> bool {
        !self.members.is_empty()
            && self
                .members
                .iter()
                .all(|member| servers.contains(&member.server))
    }

    /// Returns the chain's next members: failed or replaced ones leave, and replicas that have
    /// caught up join. The last complete member is never dropped.
    fn repaired(&self, group: &Group, servers: &impl Servers) -> Vec<Member> {
        let member = |server: &u32, is_complete| {
            let server = *server;
            let disk = servers.disk(server)?;
            Some(Member {
                server,
                disk,
                is_complete,
            })
        };
        if self.members.is_empty() {
            // Nothing was decided yet, so all are complete. With fewer, the first values would be
            // on fewer disks than the operator asked for.
            let all: Option<_> = group
                .voters
                .iter()
                .map(|server| member(server, true))
                .collect();
            return all.unwrap_or_default();
        }
        let mut members = self.members.clone();
        members.retain(|member| servers.disk(member.server) == Some(member.disk));
        if !members.iter().any(|member| member.is_complete) {
            return self.members.clone();
        }
        // Replicas take each step together: every change of the members makes all report again.
        let has_caught_up = |server: u32| servers.has_caught_up(server, group);
        if members
            .iter()
            .all(|member| member.is_complete || has_caught_up(member.server))
        {
            members
                .iter_mut()
                .for_each(|member| member.is_complete = true);
        }
        let is_wanted = |member: &Member| group.voters.contains(&member.server);
        let wanted = members
            .iter()
            .filter(|member| member.is_complete && is_wanted(member));
        // Departing members stay until a majority of the new voters are complete. They must also
        // have applied the assignment under which the head sends them their clients' replies.
        let are_replaced = 2 * wanted.count() > group.voters.len()
            && members
                .iter()
                .all(|member| is_wanted(member) || has_caught_up(member.server));
        members.retain(|member| is_wanted(member) || !are_replaced);
        let outside = group.voters.iter().filter(|id| self.member(**id).is_none());
        let joining: Vec<_> = outside.filter_map(|id| member(id, false)).collect();
        if joining.iter().all(|member| has_caught_up(member.server)) {
            members.extend(joining);
        }
        members
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.number(self.version);
        out.list(&self.members, |out, member| {
            out.number(member.server.into());
            out.number(member.disk);
            out.push(member.is_complete.into());
        });
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let member = |from: &mut &[u8]| {
            Some(Member {
                server: from.small()?,
                disk: from.number()?,
                is_complete: from.flag()?,
            })
        };
        Some(Self {
            version: from.number()?,
            members: from.list(member)?,
        })
    }
}

impl Group {
    /// Returns the id that a server reports when its replica has caught up with the chain.
    /// Reporting the plain group id means instead that it has completed a reconfiguration step.
    pub(crate) const fn chain_report(&self) -> u64 {
        !self.id
    }

    /// Returns whether the group is a chain in which `server`, with its current disk, is not an
    /// up-to-date member.
    pub(crate) fn is_missing_from_chain(&self, server: u32, servers: &impl Servers) -> bool {
        let has_all =
            |member: &Member| member.is_complete && servers.disk(server) == Some(member.disk);
        self.chain
            .as_ref()
            .is_some_and(|chain| !chain.member(server).is_some_and(has_all))
    }

    /// Returns whether the group is a chain that needs repair: its up-to-date members differ from
    /// its configured voters.
    pub(crate) fn has_open_chain(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| {
            !chain.is_within(&self.voters)
                || !self.voters.iter().all(|voter| chain.is_complete_at(*voter))
        })
    }
}

impl Table {
    /// Returns the next table version if any chain needs different members. The stage of a running
    /// reconfiguration is unchanged.
    pub(crate) fn repair_chains(&self, servers: &impl Servers) -> Option<Self> {
        let mut next = None;
        for (agent, table_entry) in self.agents.iter().enumerate() {
            for (shard, group) in table_entry.groups.iter().enumerate() {
                if let Some(chain) = &group.chain
                    && let members = chain.repaired(group, servers)
                    && members != chain.members
                {
                    let next = next.get_or_insert_with(|| self.clone());
                    next.version = self.version + 1;
                    let group = &mut next.agents[agent].groups[shard];
                    let mut version = chain.version;
                    // Marking a member as complete does not change the quorum, so it needs no new
                    // chain version.
                    if !members
                        .iter()
                        .map(|member| member.server)
                        .eq(chain.members.iter().map(|member| member.server))
                    {
                        group.version = next.version;
                        version = next.version;
                    }
                    group.chain = Some(Chain { version, members });
                    // A group refuses buckets from a group with a newer assignment, so all shards
                    // advance together.
                    if version == next.version && !table_entry.owners.is_empty() {
                        next.agents[agent]
                            .groups
                            .iter_mut()
                            .for_each(|group| group.version = version);
                    }
                }
            }
        }
        next
    }
}
