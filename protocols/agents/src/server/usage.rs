//! Reports how much of their quotas the local replicas use, in `status`, metrics and the log,
//! and when they have freed much of it.

use super::groups::Groups;
use crate::event::{AgentsEvent, Cx};
use crate::keys::GroupId;
use crate::state::Scope;
use crate::table::Sizes;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{NamedGauge, Warning};
use chatroom_store::replica::usage::{QUOTA_METRIC, USED_METRIC, Usage};

/// The states have shrunk once they have lost an eighth of their peak, within these bounds in bytes.
/// Returning memory pauses the server, so it is done neither often nor for much at a time.
const MIN_SHRINKAGE: usize = 4 << 20;
const MAX_SHRINKAGE: usize = 64 << 20;

/// The most bytes that the local replicas have used together since they last shrank.
#[derive(Debug, Default)]
pub(super) struct Peak(usize);

impl Peak {
    /// Called at each tick. One follows each write to a durable replica.
    pub(super) fn review(&mut self, cx: &mut Cx<'_>, groups: &mut Groups) {
        let mut replicas = groups.replicas.iter().flatten();
        let used = replicas.clone().map(|replica| replica.state.used()).sum();
        self.0 = self.0.max(used);
        let freed = self.0 - used;
        if freed < (self.0 / 8).clamp(MIN_SHRINKAGE, MAX_SHRINKAGE) {
            return;
        }
        // An unfinished snapshot still has the records, and so has a state that is being dropped.
        if !groups.garbage.is_empty() || replicas.any(|replica| replica.has_work()) {
            return groups.timers.request_tick(cx.now());
        }
        self.0 = used;
        let bytes = freed as u64;
        cx.emit(AgentsEvent::Shrunk { bytes });
    }
}

impl Sizes for Groups {
    fn size(&self, group: GroupId) -> u64 {
        self.sizes.get(&group).copied().unwrap_or_default()
    }

    fn has_quota(&self, agent: &str) -> bool {
        let mut agents = self.directory.agents.iter();
        agents.any(|known| *known.name == *agent && known.kind.has_quota())
    }
}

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
    let levels: Vec<_> = levels.take(most).collect();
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
