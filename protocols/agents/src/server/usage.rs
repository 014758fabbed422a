//! Reports how much of their quotas the local replicas use, in `status`, metrics and the log.

use super::groups::Groups;
use crate::state::Scope;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{NamedGauge, Warning};
use chatroom_replica::usage::{QUOTA_METRIC, USED_METRIC, Usage};

/// Returns the group's name and usage for each local replica that has a quota.
fn usages(groups: &Groups) -> impl Iterator<Item = (String, Usage)> {
    groups
        .replicas
        .iter()
        .enumerate()
        .filter_map(|(group, replica)| {
            let usage = replica
                .as_ref()?
                .state
                .usage(Scope::new(&groups.directory, group))?;
            Some((groups.directory.name_of(group), usage))
        })
}

/// Returns ` quota=[GROUP:LEVEL,…]` for up to `most` groups that are running out of room, or
/// nothing if none is. `GROUP` is a replica group's name, and `LEVEL` a word that says how full
/// it is.
pub(super) fn describe_usage(groups: &Groups, most: usize) -> String {
    let levels =
        usages(groups).filter_map(|(name, usage)| Some(format!("{name}:{}", usage.level()?)));
    let levels = Vec::from_iter(levels.take(most));
    if levels.is_empty() {
        String::new()
    } else {
        format!(" quota=[{}]", levels.join(","))
    }
}

pub(super) fn usage_warnings(groups: &Groups) -> Vec<Warning> {
    usages(groups)
        .filter_map(|(name, usage)| usage.warning(&name))
        .collect()
}

pub(super) fn usage_gauges(groups: &Groups) -> [NamedGauge; 2] {
    let gauge = |(name, help), bytes: fn(Usage) -> usize| NamedGauge {
        name,
        help,
        label: "agent",
        values: usages(groups)
            .map(|(group, usage)| (group, bytes(usage) as u64))
            .collect(),
    };
    [
        gauge(USED_METRIC, |usage| usage.used),
        gauge(QUOTA_METRIC, |usage| usage.quota),
    ]
}
