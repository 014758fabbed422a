//! Chain replication (van Renesse and Schneider, OSDI 2004), with the table as its master.
//!
//! The head of a chain proposes values, each replica passes them on to the next, and a value is decided once
//! all members have stored it. So any one member has everything, and the table may drop all others when they
//! fail: f + 1 replicas survive f failures, as long as the table's own majority does.
//!
//! Replicas only talk to those that know the same members, and a new head first gets a promise from each. One
//! of them was a member before, which stops the earlier chain, and reports all that this may have decided
//! (Lamport, Malkhi and Zhou, "Vertical Paxos and Primary-Backup Replication", 2009).
//!
//! A chain begins with all its voters. Later a replica joins in three steps: it catches up, it is needed for
//! each decision, and once it has stored one of these with all before, it is complete.

use super::{Group, Table};
use crate::codec::{Read, Write};
use alloc::vec::Vec;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Chain {
    /// The version of the table in which the members last changed.
    pub(crate) version: u64,
    /// Empty at first. From then on at least one is complete.
    pub(crate) members: Vec<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) server: u32,
    /// The identity of the server's disk.
    pub(crate) disk: u64,
    /// Whether it has everything that was ever decided.
    pub(crate) is_complete: bool,
}

/// What the master knows of the servers.
pub(crate) trait Servers {
    /// Returns the identity of a server's disk, if it is up.
    fn disk(&self, server: u32) -> Option<u64>;

    /// Returns whether a server's replica of a group has reported that it can take its next step.
    fn has_caught_up(&self, server: u32, group: &Group) -> bool;
}

impl Chain {
    pub(crate) fn member(&self, server: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.server == server)
    }

    /// Returns the server that proposes. Complete members come before the others.
    pub(crate) fn head(&self) -> Option<u32> {
        self.members.first().map(|member| member.server)
    }

    pub(crate) fn is_complete_at(&self, server: u32) -> bool {
        self.member(server).is_some_and(|member| member.is_complete)
    }

    /// Returns whether it has members, and only these servers among them.
    pub(crate) fn is_within(&self, servers: &[u32]) -> bool {
        !self.members.is_empty()
            && self
                .members
                .iter()
                .all(|member| servers.contains(&member.server))
    }

    /// Returns the members that it should have next.
    fn repaired(&self, group: &Group, servers: &impl Servers) -> Vec<Member> {
        let member = |server: &u32, is_complete| {
            let (server, disk) = (*server, servers.disk(*server)?);
            Some(Member {
                server,
                disk,
                is_complete,
            })
        };
        if self.members.is_empty() {
            // Nothing was decided yet, so all are complete. With fewer, the first values would be on fewer
            // disks than the operator asked for.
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
        // Those that should leave stay until most of the others can replace them, and until they have applied
        // the orders by which their clients' answers are sent to them.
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
    /// Returns what a server reports when its replica has caught up with the chain, in the place of the id,
    /// which says that it is done with a change.
    pub(crate) const fn chain_report(&self) -> u64 {
        !self.id
    }

    /// Returns whether it is a chain in which a server, with its current disk, is no complete member.
    pub(crate) fn is_missing_from_chain(&self, server: u32, servers: &impl Servers) -> bool {
        let has_all =
            |member: &Member| member.is_complete && servers.disk(server) == Some(member.disk);
        self.chain
            .as_ref()
            .is_some_and(|chain| !chain.member(server).is_some_and(has_all))
    }

    /// Returns whether it is a chain whose complete members are not its voters.
    pub(crate) fn has_open_chain(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| {
            !chain.is_within(&self.voters)
                || !self.voters.iter().all(|voter| chain.is_complete_at(*voter))
        })
    }
}

impl Table {
    /// Returns the next version, if any chain should have other members. It is in the same stage.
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
                    let (group, mut version) =
                        (&mut next.agents[agent].groups[shard], chain.version);
                    // Members that become complete decide as before.
                    if !members
                        .iter()
                        .map(|member| member.server)
                        .eq(chain.members.iter().map(|member| member.server))
                    {
                        (group.version, version) = (next.version, next.version);
                    }
                    group.chain = Some(Chain { version, members });
                    // No group takes a bucket from one with later orders.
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
