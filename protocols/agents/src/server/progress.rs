//! Finds out how far a reconfiguration has come, and describes that for `@grid show`.

use super::chains::Members;
use super::groups::Groups;
use super::losses::Losses;
use super::peers::Peers;
use crate::agent::BucketAddress;
use crate::keys::GroupId;
use crate::table::{TableEntry, amount, servers};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// How many mistakes or groups an answer names at most.
pub(super) const MAX_NAMED: usize = 20;

/// Returns the groups that hold up the reconfiguration, each with the voters that have not
/// completed the current stage.
pub(super) fn unfinished(
    groups: &Groups,
    peers: &Peers,
) -> impl Iterator<Item = (GroupId, Vec<u32>)> {
    groups.directory.table.awaited().filter_map(move |group| {
        let missing = group.voters.iter().copied().filter(|id| {
            !peers[*id].done.contains(&group.id)
                || group.is_missing_from_chain(*id, &Members { groups, peers })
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

/// Returns the version of the cluster metadata, and what a running reconfiguration has done and
/// waits for.
pub(super) fn show(groups: &Groups, peers: &Peers, losses: &Losses) -> String {
    let table = &groups.directory.table;
    let mut parts = Vec::from([format!("table {} {}", table.version, table.settled)]);
    let moves = table
        .agents
        .iter()
        .filter_map(|agent| describe_moves(groups, agent));
    parts.extend(moves.take(MAX_NAMED));
    let mut unfinished = unfinished(groups, peers);
    for (id, missing) in unfinished.by_ref().take(MAX_NAMED) {
        let group = groups.directory.find_group(id);
        parts.extend(group.map(|group| {
            let loss = losses.loss_of(groups, peers, group);
            loss.unwrap_or_else(|| describe_wait(groups, peers, group, &missing))
        }));
    }
    if let more @ 1.. = unfinished.count() {
        parts.push(format!("{more} more groups wait"));
    }
    parts.join("\t")
}

/// Says how many of an agent's key buckets have reached their new shard, if any must move.
fn describe_moves(groups: &Groups, entry: &TableEntry) -> Option<String> {
    let agent = entry.id;
    let mut arrived = 0;
    let mut total = 0;
    for (bucket, (home, owner)) in (0..).zip(entry.homes.iter().zip(&entry.owners)) {
        let holder = groups.holders.get(&BucketAddress { agent, bucket });
        let destination = entry.groups[usize::from(*owner)].id;
        total += u32::from(home != owner || holder.is_some());
        arrived += u32::from(holder.is_some_and(|(_, group)| *group == destination));
    }
    (total > 0).then(|| format!("{} has moved {arrived} of {total} buckets", entry.spec.name))
}

/// Says what a replica group waits for. `missing` lists its voters that have not completed the
/// current stage of the reconfiguration.
fn describe_wait(groups: &Groups, peers: &Peers, index: usize, missing: &[u32]) -> String {
    let name = groups.directory.name_of(index);
    let group = groups.directory.group(index);
    let is_down = |id: &u32| *id != groups.setup.id && !peers[*id].is_up;
    let mut text = if group.hosts().any(|id| is_down(&id)) {
        let down = servers(group.hosts().filter(is_down));
        format!("{name} waits, without a link to {down}")
    } else {
        format!("{name} waits for {}", servers(missing.iter().copied()))
    };
    let mut joining = missing.to_vec();
    joining.retain(|id| !is_down(id) && !group.steady.contains(id));
    if let Some(size) = groups.sizes.get(&group.id).filter(|_| !joining.is_empty()) {
        text += &format!("; copies {} to {}", amount(*size), servers(joining));
    }
    text
}
