//! Epochs, which tell the histories of a group apart, and the ids that each history hands out.
//!
//! Clients can outlive a history, with its lock tokens, leases and revisions. A grid on empty disks can't tell
//! whether it had a predecessor, so every history gets a tagged epoch, and counts its ids from the number in that.
//! The number is the time of day, because a resource that checks fencing tokens needs later ones to be higher.

use crate::keys::mix;
use crate::replica::ReplicaEnv;

/// The top byte of an epoch whose other bytes are a first id. Untagged epochs are nanoseconds since 1970.
const TAG: u64 = 0xfe << 56;
/// Ids stay exact for clients that parse numbers as doubles.
const ID_MASK: u64 = (1 << 53) - 1;
/// A bucket would have to average 2 million ids a second to catch up with the clock. Lasts until 2116.
const NANOS_PER_ID: u64 = 512;
/// Incarnations below this (the year 2006) are counters, not times.
const EARLIEST_TIME: u64 = 1 << 60;

/// Returns the epoch that a leader proposes if its group has none.
pub(crate) fn new_epoch(env: &ReplicaEnv<'_>) -> u64 {
    // It differs between groups too: a bucket whose state was lost may begin again in another one.
    let unique = env.incarnation + env.generation + (env.scope.group.id >> 40);
    if !env.replicas_are_current || env.scope.agent.kind.counts_ids_from_zero {
        return unique;
    }
    let uptime = env.now.as_micros().wrapping_mul(1_000);
    let first_id = if env.incarnation >= EARLIEST_TIME {
        // Only a millisecond's worth of the group's id, since the next history may be that of another group.
        env.incarnation.wrapping_add(uptime) / NANOS_PER_ID + (env.scope.group.id >> 53)
    } else {
        mix(unique, uptime)
    };
    TAG | first_id & ID_MASK
}

/// Returns the number from which the ids of a history count.
pub(crate) const fn first_id(epoch: u64) -> u64 {
    if epoch & !ID_MASK == TAG {
        epoch & ID_MASK
    } else {
        0
    }
}
