//! When a replica replaces its log with a snapshot, and how much of the log it keeps for peers.
//! Both rules scale with the state, so that the cost of a write does not grow with it.

use chatroom_consensus::{Log, Value};

/// A snapshot is due once the log has one command for every this many bytes of the last snapshot. A
/// snapshot of a gigabyte is then followed by at most 3 million commands, which take seconds to
/// replay.
const BYTES_PER_COMMAND: usize = 384;
/// Up to this many commands never make a snapshot due, since they are replayed in a fraction of a
/// second.
const MIN_COMMANDS: usize = 100_000;
/// The log that is kept in memory is the state's size divided by this number.
const RETAINED_DIVISOR: usize = 16;
/// The maximum number of slots that are freed at a time, which bounds the pause.
const MAX_TRIMMED: usize = 1_024;

/// Decides when a snapshot is due.
#[derive(Clone, Copy, Debug, Default)]
pub struct Compaction {
    /// A log of fewer bytes than this never makes a snapshot due by its size.
    pub min_log: usize,
    /// How many bytes of log may follow each byte of a snapshot. A higher ratio writes less, but
    /// needs more space and lengthens a restart.
    pub ratio: usize,
}

impl Compaction {
    /// Returns whether `log` bytes after a snapshot of `snapshot` bytes take too much space.
    #[must_use]
    pub fn is_due(self, snapshot: usize, log: usize) -> bool {
        log >= self.min_log.max(snapshot.saturating_mul(self.ratio))
    }
}

/// Returns whether replaying `commands` would dominate a restart from `snapshot` bytes.
#[must_use]
pub fn is_slow_to_replay(snapshot: usize, commands: usize) -> bool {
    commands > MIN_COMMANDS.max(snapshot / BYTES_PER_COMMAND)
}

/// Decides which applied values stay in memory for peers that are behind.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// How many bytes are kept even for an empty state.
    pub min_log: usize,
    /// The size of the state in bytes.
    pub state: usize,
    /// The first slot that a peer needs after the snapshot that it is receiving, or `None` if no
    /// peer receives one.
    pub needed_from: Option<u64>,
}

impl Retention {
    /// Returns the slot below which `log` should be dropped now, if any.
    #[must_use]
    pub fn trim_below<V: Value>(self, log: &Log<V>) -> Option<u64> {
        let sizes = log
            .range(log.first())
            .map(|(slot, value)| (slot, value.size()));
        self.cut(log.bytes(), sizes)
    }

    fn cut(self, mut bytes: usize, sizes: impl Iterator<Item = (u64, usize)>) -> Option<u64> {
        let kept = self.min_log.max(self.state / RETAINED_DIVISOR);
        if bytes < kept + self.min_log {
            return None;
        }
        // Once the log is much larger than the state, sending that peer a second snapshot is
        // cheaper than keeping the log.
        let most = self.state + 64 * self.min_log;
        let dropped = sizes.take(MAX_TRIMMED).take_while(|(slot, size)| {
            bytes -= size;
            let is_needed = self.needed_from.is_some_and(|from| *slot >= from);
            bytes > if is_needed { most } else { kept }
        });
        dropped.last().map(|(slot, _)| slot + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_follows_the_state_and_waits_for_a_transfer() {
        let cut = |state, needed_from| {
            let retention = Retention {
                min_log: 10,
                state,
                needed_from,
            };
            retention.cut(10_000, (0..1_000).map(|slot| (slot, 10)))
        };
        assert_eq!(cut(0, None), Some(998));
        assert_eq!(cut(16_000, None), Some(899));
        assert_eq!(cut(160_000, None), None);
        assert_eq!(cut(16_000, Some(7)), Some(7));
        assert_eq!(cut(1_000, Some(7)), Some(835), "the peer is too slow");
    }
}
