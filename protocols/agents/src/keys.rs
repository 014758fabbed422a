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

/// The id of a replica group. Ids are never reused.
pub(crate) type GroupId = u64;

/// Hashes two numbers into an id. Never returns 0, 1 or `u64::MAX`, which are reserved.
pub(crate) fn mix(a: u64, b: u64) -> u64 {
    hash([a, b].map(u64::to_le_bytes).as_flattened()).clamp(2, u64::MAX - 1)
}
