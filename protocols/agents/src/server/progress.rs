//! Describes how far a reconfiguration has come, for `@grid show`.

use super::Agents;
use super::operator::MAX_NAMED;
use crate::agent::BucketAddress;
use crate::table::{TableEntry, amount, servers};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

impl Agents {
    /// Returns the version of the cluster metadata, and what a running reconfiguration has done and
    /// waits for.
    pub(super) fn show(&self) -> String {
        let table = &self.groups.directory.table;
        let mut parts = Vec::from([format!("table {} {}", table.version, table.settled)]);
        let moves = table
            .agents
            .iter()
            .filter_map(|agent| self.describe_moves(agent));
        parts.extend(moves.take(MAX_NAMED));
        let mut unfinished = self.unfinished();
        for (id, missing) in unfinished.by_ref().take(MAX_NAMED) {
            let group = self.groups.directory.find_group(id);
            parts.extend(group.map(|group| self.describe_wait(group, &missing)));
        }
        if let more @ 1.. = unfinished.count() {
            parts.push(format!("{more} more groups wait"));
        }
        parts.join("\t")
    }

    /// Says how many of an agent's key buckets have reached their new shard, if any must move.
    fn describe_moves(&self, entry: &TableEntry) -> Option<String> {
        let (agent, mut arrived, mut total) = (entry.id, 0, 0);
        for (bucket, (home, owner)) in (0..).zip(entry.homes.iter().zip(&entry.owners)) {
            let holder = self.groups.holders.get(&BucketAddress { agent, bucket });
            let destination = entry.groups[usize::from(*owner)].id;
            total += u32::from(home != owner || holder.is_some());
            arrived += u32::from(holder.is_some_and(|(_, group)| *group == destination));
        }
        (total > 0).then(|| format!("{} has moved {arrived} of {total} buckets", entry.spec.name))
    }

    /// Says what a replica group waits for. `missing` lists its voters that have not completed the
    /// current stage of the reconfiguration.
    fn describe_wait(&self, index: usize, missing: &[u32]) -> String {
        if let Some(loss) = self.losses.loss_of(&self.groups, &self.peers, index) {
            return loss;
        }
        let (name, group) = (
            self.groups.directory.name_of(index),
            self.groups.directory.group(index),
        );
        let is_down = |id: &u32| *id != self.setup.id && !self.peers[*id].is_up;
        let mut text = if group.hosts().any(|id| is_down(&id)) {
            let down = servers(group.hosts().filter(is_down));
            format!("{name} waits, without a link to {down}")
        } else {
            format!("{name} waits for {}", servers(missing.iter().copied()))
        };
        let mut joining = missing.to_vec();
        joining.retain(|id| !is_down(id) && !group.steady.contains(id));
        if let Some(size) = self
            .groups
            .sizes
            .get(&group.id)
            .filter(|_| !joining.is_empty())
        {
            text += &format!("; copies {} to {}", amount(*size), servers(joining));
        }
        text
    }
}
