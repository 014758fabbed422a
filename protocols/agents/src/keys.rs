//! Stable hashes, from which every server computes the same bucket for a key and id for a group.

/// The number of buckets of a sharded agent, and so the maximum number of shards. Each key hashes
/// to a bucket, and each bucket is assigned to a shard.
pub const BUCKETS: u16 = 1_024;

/// Hashes bytes with FNV-1a and a final mixing step.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
    hash ^= hash >> 32;
    hash = hash.wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ hash >> 32
}

pub(crate) fn bucket_of(key: &[u8]) -> u16 {
    (hash(key) % u64::from(BUCKETS)) as u16
}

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

/// The id of a replica group. Ids are never reused.
pub(crate) type GroupId = u64;

/// Hashes two numbers into an id. Never returns 0, 1 or `u64::MAX`, which are reserved.
pub(crate) fn mix(a: u64, b: u64) -> u64 {
    hash([a, b].map(u64::to_le_bytes).as_flattened()).clamp(2, u64::MAX - 1)
}
