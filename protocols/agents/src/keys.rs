//! Buckets of keys, and identities of groups: numbers that all servers compute alike.

/// The maximum number of shards of an agent, and the number of its buckets if it has any: each key
/// belongs to a bucket, and each bucket to a shard.
pub const BUCKETS: u16 = 1_024;

/// Returns a number that depends on all bytes (FNV-1a, with a final mix).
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

/// The identity of a group, which no earlier or later one has.
pub(crate) type GroupId = u64;

/// Returns a number that depends on both, and is none of those that have a meaning of their own.
pub(crate) fn mix(a: u64, b: u64) -> u64 {
    hash([a, b].map(u64::to_le_bytes).as_flattened()).clamp(2, u64::MAX - 1)
}
