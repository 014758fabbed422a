//! CRC-32C. With `std`, the CPU's instruction is used if it is detected at run time. Without `std`,
//! lookup tables are used.

#[cfg(not(feature = "std"))]
pub(crate) use by_tables as crc32c;
// A feature cannot remove a dependency, and Cargo would report this one as unused.
#[cfg(feature = "std")]
use crc as _;
#[cfg(feature = "std")]
pub(crate) use crc32c::crc32c_append as crc32c;

/// Extends the checksum `before` with `bytes`. Pass 0 to start a new checksum.
#[cfg(any(test, not(feature = "std")))]
pub(crate) fn by_tables(before: u32, bytes: &[u8]) -> u32 {
    use crc::{CRC_32_ISCSI, Crc, Table};
    static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);
    // Undoes the last step of the algorithm, and the reflection of the initial value.
    let mut digest = CRC.digest_with_initial((!before).reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn both_ways_give_the_same_checksums_in_any_chunks() {
        let long: Vec<u8> = (0..40_000_u32).map(|at| (at % 251) as u8).collect();
        for sum in [crc32c, by_tables] {
            assert_eq!(sum(0, b"123456789"), 0xe306_9283);
            for cut in [0, 1, 7, 800, 39_999] {
                let (first, second) = long.split_at(cut);
                assert_eq!(sum(sum(0, first), second), by_tables(0, &long));
            }
        }
    }
}
