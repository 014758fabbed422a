//! Lets a reconfiguration go on while a minority of a group's voters is down.
//!
//! A vote belongs to a disk, and a group normally learns a new voter's disk id from that voter. For
//! a server that is down, the table supplies the id of the disk that the server last reported as
//! its own. If the server returns with that disk it votes at once, and otherwise it is repaired
//! like any lost disk.
//!
//! Bootstrapping a log needs all initial voters. So a new group, which has no data yet, is replaced
//! by one that starts with the voters that are up, and adds the others before it gets data.

use super::{Group, GroupId, Stage, Table};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

impl Table {
    /// Returns the next table version, if any of the `unfinished` groups waits for servers that it
    /// can do without. In that version the group no longer waits for them. `down` has the
    /// registered disk id of each server that is down.
    pub(crate) fn excuse(
        &self,
        unfinished: &BTreeSet<GroupId>,
        down: &BTreeMap<u32, u64>,
    ) -> Option<Self> {
        let mut next = None;
        let version = self.version + 1;
        for (index, agent) in self.agents.iter().enumerate() {
            // A chain promises to store its first values on all its voters, and a group without
            // disks bootstraps again after each loss.
            if agent.spec.by_chain || !agent.spec.durable {
                continue;
            }
            let groups = agent.groups.iter().enumerate();
            for (shard, group) in groups.filter(|(_, group)| unfinished.contains(&group.id)) {
                let (absent, present): (Vec<u32>, Vec<u32>) =
                    group.voters.iter().partition(|id| down.contains_key(id));
                let is_awaited = |server: &u32| match self.stage {
                    Stage::Preparing => {
                        group.is_spare && group.replica_id(*server) < Some(group.initial_voters)
                    }
                    Stage::Moving | Stage::Settled => {
                        !group.steady.contains(server) && !self.absent.contains_key(server)
                    }
                };
                if absent.len() >= present.len() || !absent.iter().any(is_awaited) {
                    continue;
                }
                let next = next.get_or_insert_with(|| self.clone());
                next.version = version;
                next.absent.extend(absent.iter().map(|id| (*id, down[id])));
                if group.is_spare {
                    let initial_voters = present.len() as u32;
                    let voters = [present, absent].concat();
                    let buckets = group.buckets.clone();
                    next.agents[index].groups[shard] = Group {
                        initial_voters,
                        ..Group::new((agent.id, &agent.spec), shard, voters, buckets, version)
                    };
                }
            }
        }
        next
    }
}
