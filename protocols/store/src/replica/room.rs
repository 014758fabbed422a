//! Whether a copy of some state fits on the disk. A full disk hangs, and replicas
//! usually have the same data on equal disks, so a copy that fills one disk would stop them all.

/// The reserve for other writes is as large as the copy, up to this many [units](Room::unit). A
/// fixed reserve would keep a small state from compacting its log on a small disk.
const MAX_RESERVE: u64 = 16;
/// The log of even the smallest state needs this many units for a burst of writes.
const MIN_MARGIN: u64 = 4;

/// The space on a disk. The default has room for everything.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    /// The free bytes, or `None` if they are unknown.
    pub free: Option<u64>,
    /// The scale of the server's writes in bytes, which is 1 MiB with its default limits.
    pub unit: u64,
}

impl Room {
    fn reserve(self, size: u64) -> u64 {
        size.min(MAX_RESERVE * self.unit)
    }

    /// Returns how many bytes a server should keep free beside the copy of a state of `size` bytes.
    #[must_use]
    pub(crate) fn margin(self, size: u64) -> u64 {
        self.reserve(size.max(MIN_MARGIN * self.unit))
    }

    /// Returns how many more bytes must be free before a copy of `size` bytes may begin.
    #[must_use]
    pub fn missing(self, size: u64) -> u64 {
        // The log grows by up to an eighth of the copy meanwhile, and new files are preallocated.
        let needed = size.saturating_add(size / 8 + self.reserve(size) + self.unit / 4);
        self.free.map_or(0, |free| needed.saturating_sub(free))
    }

    /// Returns whether a copy of `size` bytes may begin.
    #[must_use]
    pub fn fits(self, size: u64) -> bool {
        self.missing(size) == 0
    }

    /// Like [`missing`](Self::missing), for a checkpoint that shortens the log. Waiting only makes
    /// that harder, so it needs less: the log [runs out of credit](crate::replica::budget::Review::credit) instead.
    #[must_use]
    pub fn missing_to_compact(self, size: u64) -> u64 {
        let needed = size.saturating_add(self.reserve(size) / 8 + self.unit / 4);
        self.free.map_or(0, |free| needed.saturating_sub(free))
    }

    /// Returns whether a copy of `size` bytes may go on with its last `left` bytes. This asks for
    /// less than [`fits`](Self::fits), so that a few other writes do not end the copy.
    #[must_use]
    pub fn can_finish(self, size: u64, left: u64) -> bool {
        let needed = left.saturating_add(self.reserve(size) / 16);
        self.free.is_none_or(|free| needed <= free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_just_fits_can_finish_beside_a_growing_log() {
        for size in (0..40).map(|bits| 1 << bits) {
            let room = |free| Room {
                free: Some(free),
                unit: 1 << 20,
            };
            let free = room(0).missing(size);
            assert!(room(free).fits(size) && !room(free - 1).fits(size));
            for written in [0, size / 2, size] {
                let room = room(free - written - written / 8);
                assert!(room.can_finish(size, size - written), "{written} of {size}");
            }
            assert!(!room(size - 1).can_finish(size, size));
        }
        assert!(Room::default().fits(u64::MAX));
    }
}
