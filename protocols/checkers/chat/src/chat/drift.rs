//! The clock drift up to which failure detection can meet its deadlines. Beyond it a correct server
//! would be late, and the checker would blame it.

use super::judge::DETECTION_LIMIT;
use chatroom_core::{HEARTBEAT, SUSPICION};
use std::ops::RangeInclusive;

const MILLION: u64 = 1_000_000;

/// The drifts that a plan for a grid may have, in parts per million, if a chunk arrives at most
/// `late` microseconds after it was sent and a timer fires at most `timer` microseconds late.
///
/// - A slow clock delays the suspicion of a silent peer: bytes in flight when it fell silent may
///   take `late` to arrive, then [`SUSPICION`] passes on the slow clock, then the timer fires. All
///   of this must fit into [`DETECTION_LIMIT`].
/// - A fast clock makes suspicion early: it must not expire between two heartbeats of a peer with
///   the slowest allowed clock, even if the timer and the network are as late as they may be.
pub(super) fn bounds(late: u64, timer: u64) -> RangeInclusive<i64> {
    let notice = DETECTION_LIMIT.as_micros();
    let heartbeat = HEARTBEAT.as_micros();
    let suspicion = SUSPICION.as_micros();
    let room = notice.saturating_sub(late + timer).max(1);
    // Both are rounded towards the true rate.
    let slowest = (suspicion * MILLION).div_ceil(room).min(MILLION);
    let between = (heartbeat * MILLION).div_ceil(slowest) + late + timer;
    let fastest = (suspicion * MILLION / between).max(MILLION);
    let ppm = |rate: u64| rate.cast_signed() - MILLION.cast_signed();
    ppm(slowest)..=ppm(fastest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_follow_from_the_times() {
        // 900 ms take 1 s on the slowest clock and 500 ms on the fastest, which is the heartbeat
        // interval of the slowest.
        assert_eq!(bounds(0, 0), -100_000..=800_000);
        // Delays take 45 ms, so 900 ms must fit into 955 ms.
        assert_eq!(*bounds(25_000, 20_000).start(), -57_591);
        assert!(bounds(25_000, 20_000).end() < bounds(0, 0).end());
        // No time is left: only exact clocks are allowed.
        assert_eq!(bounds(500_000, 500_000), 0..=0);
    }
}
