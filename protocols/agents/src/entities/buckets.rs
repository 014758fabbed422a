//! Maps the keys of entities to buckets.

use crate::keys::{BUCKETS, bucket_of};

/// How many of the buckets a sharded entity type uses, and so its maximum number of shards. Each
/// pair of buckets that has exchanged a message keeps a sequence number for good, and entities
/// commonly send to arbitrary keys: with all buckets, two types would have a million such pairs.
pub(crate) const ENTITY_BUCKETS: u16 = 64;

/// Returns the bucket of an entity's key. The buckets in use are evenly spaced, because shards get
/// runs of consecutive buckets.
pub(crate) fn entity_bucket_of(key: &[u8]) -> u16 {
    bucket_of(key) % ENTITY_BUCKETS * (BUCKETS / ENTITY_BUCKETS)
}

/// Returns the buckets that an entity type uses.
pub(crate) fn entity_buckets(is_sharded: bool) -> impl Iterator<Item = u16> {
    let count = if is_sharded { ENTITY_BUCKETS } else { 1 };
    (0..count).map(|number| number * (BUCKETS / ENTITY_BUCKETS))
}
