//! A replica group's epoch identifies the group's history from an empty state until that state is
//! lost.
//!
//! Clients may still hold lock tokens, leases and revisions from a lost history, so a new one must
//! not reuse them. A grid on empty disks can't tell whether it had a predecessor. So every epoch
//! encodes a first id, from which these ids count. The first id is derived from the wall clock,
//! because a resource that checks fencing tokens needs later tokens to be higher.
//!
//! The events of entities count from 1 instead, except in a *successor*: a history that is known to
//! replace another, whose numbers subscribers may still hold.
//!
//! A server knows the wall clock from the id of its incarnation, which is normally its start time
//! in nanoseconds since 1970.

use crate::keys::GroupId;
use chatroom_machine::Instant;

/// The top byte that marks an epoch as encoding the first id to hand out. Untagged epochs are
/// nanoseconds since 1970.
const TAG: u64 = 0xfe << 56;
/// Takes the place of [`TAG`] in a successor.
const SUCCESSOR_TAG: u64 = 0xfd << 56;
/// Limits the first id to 53 bits, so that ids stay exact for clients that parse numbers as
/// doubles.
const ID_MASK: u64 = (1 << 53) - 1;
/// The first id grows by one per this many nanoseconds of wall-clock time. A bucket would have to
/// average 2 million ids a second to reach a later history's ids. 53 bits last until 2116.
const NANOS_PER_ID: u64 = 512;
/// The minimum number of ids that a restore from backup skips if it can't rely on the clock.
const RESTORE_GAP: u64 = 1 << 40;

/// Returns the epoch whose first id is the low bits of `id`.
pub(crate) const fn tagged(id: u64) -> u64 {
    TAG | id & ID_MASK
}

/// Marks a tagged epoch as that of a successor.
pub(crate) const fn succeeding(epoch: u64) -> u64 {
    SUCCESSOR_TAG | epoch & ID_MASK
}

pub(crate) const fn is_successor(epoch: u64) -> bool {
    epoch & !ID_MASK == SUCCESSOR_TAG
}

/// Returns the number from which the events of entities count in an epoch.
pub(crate) const fn event_base(epoch: u64) -> u64 {
    if is_successor(epoch) {
        epoch & ID_MASK
    } else {
        0
    }
}

/// Returns the first id of a history that begins `now`, by a server's wall clock.
pub(crate) const fn id_at(incarnation: u64, now: Instant) -> u64 {
    incarnation.wrapping_add(now.as_micros().wrapping_mul(1_000)) / NANOS_PER_ID
}

/// Returns the date of [`id_at`] in milliseconds since 1970.
#[cfg(feature = "simulation")]
pub(crate) const fn millis_of_id(id: u64) -> u64 {
    id.saturating_mul(NANOS_PER_ID) / 1_000_000
}

/// Returns the first id of a history that continues a backup whose ids count from at most `saved`.
/// `current` is the id for the present time.
pub(crate) const fn id_after(saved: u64, current: u64) -> u64 {
    if current > saved {
        current
    } else {
        // This clock is behind the old grid's, but still tells two restores of the backup apart.
        saved.saturating_add(RESTORE_GAP + current % RESTORE_GAP)
    }
}

pub(crate) const fn epoch_from(first_id: u64, group: GroupId) -> u64 {
    // The group id adds at most a millisecond's worth of ids, so that ids still increase if the
    // next history belongs to another group.
    tagged(first_id.wrapping_add(group >> 53))
}

/// Returns the number from which lock tokens, lease ids and revisions count in an epoch.
pub(crate) const fn first_id(epoch: u64) -> u64 {
    if epoch & !ID_MASK == TAG || is_successor(epoch) {
        epoch & ID_MASK
    } else {
        0
    }
}
