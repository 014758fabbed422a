//! Chooses the [epoch](crate::epoch) with which a group begins.

use super::ReplicaEnv;
use crate::epoch::{epoch_from, id_at, succeeding, tagged};
use crate::keys::mix;

/// Incarnations below this (the year 2006) are counters, not times.
const EARLIEST_TIME: u64 = 1 << 60;

/// Returns the epoch that a leader proposes if its group has none.
pub(super) fn new_epoch(env: &ReplicaEnv<'_>) -> u64 {
    // The epoch differs between groups too: a bucket whose state was lost may begin again in
    // another one.
    let unique = env.incarnation + env.generation + (env.scope.group.id >> 40);
    if env.scope.agent.kind.counts_ids_from_zero {
        return unique;
    }
    let uptime = env.now.as_micros().wrapping_mul(1_000);
    let epoch = if env.incarnation >= EARLIEST_TIME {
        epoch_from(id_at(env.incarnation, env.now), env.scope.group.id)
    } else {
        tagged(mix(unique, uptime))
    };
    // Event numbers derive from the epoch, which must show whether a state replaces an earlier one.
    if env.scope.agent.kind.is_entity_type() && may_replace_state(env) {
        succeeding(epoch)
    } else {
        epoch
    }
}

/// Returns whether a group that begins may stand in for state that was lost or removed.
fn may_replace_state(env: &ReplicaEnv<'_>) -> bool {
    let scope = env.scope;
    env.generation > 0
        || !scope.agent.durable
        || scope.directory.table.has_reset(scope.group)
        || scope.directory.table.had_namesake(scope.table_entry)
}
