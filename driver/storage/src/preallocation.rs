//! Decides how many zeros are written ahead of a log's end.
//!
//! Overwriting zeros changes no file system metadata, which makes a sync faster. The gain is the same
//! for each sync, but the cost is that each byte is written twice, so zeros pay only for small
//! batches.

/// The sizes in bytes by which a segment is preallocated. The first size that holds four batches
/// like the current one is used.
const SIZES: [u64; 2] = [64 << 10, 1 << 20];
/// Nothing is preallocated while the mean batch has more bytes than this. Large batches alternate
/// with small ones, and would overwrite nearly all the zeros that those ask for.
const MAX_MEAN: u64 = 128 << 10;
/// The latest batch's weight in the mean is one in this many.
const SMOOTHING: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Preallocation {
    /// The moving average of the batches' sizes in bytes.
    mean: u64,
}

impl Preallocation {
    pub(crate) const fn note_batch(&mut self, bytes: u64) {
        self.mean = (self.mean * (SMOOTHING - 1) + bytes) / SMOOTHING;
    }

    /// Returns how many bytes to preallocate after a batch of this size, if any.
    pub(crate) fn size_for(&self, bytes: u64) -> Option<u64> {
        let size = SIZES.into_iter().find(|size| bytes <= size / 4);
        size.filter(|_| self.mean <= MAX_MEAN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_batches_amid_large_ones_get_no_zeros() {
        let mut preallocation = Preallocation::default();
        let mut size_after = |batches: [u64; 2]| {
            for kib in batches.repeat(20) {
                preallocation.note_batch(kib << 10);
            }
            preallocation.size_for(batches[1] << 10)
        };
        assert_eq!(size_after([1, 1]), Some(64 << 10));
        assert_eq!(size_after([20, 100]), Some(1 << 20));
        assert_eq!(size_after([600, 20]), None);
        assert_eq!(size_after([1, 1]), Some(64 << 10));
    }
}
