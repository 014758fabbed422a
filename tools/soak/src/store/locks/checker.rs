//! Checks two properties of a lock against the wall clock.
//!
//! - Mutual exclusion: no rival gets the lock before its time to live (TTL) has passed since the
//!   holder *sent* its request. No fault excuses a violation.
//! - Expiry: the lock is free within [`GRACE`] after its TTL. The replicated log's clock stands
//!   still in an outage, so only time without faults counts, and none in which the client waited
//!   for a reply.

use std::time::{Duration, Instant};

/// The TTL that a rival asks for. Short, since the rival waits for its own lock if a reply is lost.
pub(super) const RIVAL_TTL: Duration = Duration::from_millis(100);
/// All processes read the same clock, but servers round it.
const ROUNDING: Duration = Duration::from_millis(2);
/// How late a lock may expire. This allows for leader changes and resharding, which continue while
/// there are no faults.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Granted,
    /// Somebody else has the lock.
    Refused,
    /// The request may have been granted.
    Uncertain,
    NoEffect,
}

/// An attempt to get or to renew a lock.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) sent: Instant,
    pub(super) received: Instant,
    /// The time without faults from the start of the soak until `sent`.
    pub(super) calm: Duration,
    pub(super) outcome: Outcome,
}

/// A lock that was granted.
#[derive(Debug)]
pub(super) struct Hold {
    ttl: Duration,
    /// When the holder sent its last request that was granted.
    asked: Instant,
    /// When the lock would expire at the latest, if no clock ever stood still.
    ends: Instant,
    /// The fault-free time (see [`Call::calm`]) at which the lock is due to expire. It may be
    /// [`GRACE`] late.
    due: Duration,
}

impl Hold {
    pub(super) fn new(ttl: Duration, granted: &Call) -> Self {
        let mut hold = Self {
            ttl,
            asked: granted.sent,
            ends: granted.sent,
            due: Duration::ZERO,
        };
        hold.extend(granted, ttl);
        hold
    }

    pub(super) fn renew(&mut self, call: &Call) {
        if call.outcome == Outcome::Granted {
            self.asked = call.sent;
        }
        self.extend(call, self.ttl);
    }

    /// Postpones the deadline for expiry by the duration of `call`, and to a new `ttl` if the call
    /// may have acquired the lock.
    fn extend(&mut self, call: &Call, ttl: Duration) {
        if matches!(call.outcome, Outcome::Granted | Outcome::Uncertain) {
            self.ends = self.ends.max(call.received + ttl);
            self.due = self.due.max(call.calm + ttl);
        }
        self.due += call.received - call.sent;
    }

    /// Checks a rival's attempt to take the lock. Returns how long past its expiry the lock was
    /// found held (zero if it was not), or the violation.
    pub(super) fn check(&mut self, rival: &Call) -> Result<Duration, String> {
        self.extend(rival, RIVAL_TTL);
        let ttl = self.ttl;
        let age = rival.received - self.asked;
        match rival.outcome {
            Outcome::Granted if age + ROUNDING < ttl => Err(format!(
                "two holders: the first got it for {ttl:?}, and the second had it {age:.3?} after the first asked"
            )),
            Outcome::Refused if rival.calm > self.due + GRACE => Err(format!(
                "still held after {age:.3?}: expected it free after {ttl:?} and {GRACE:?} more without faults"
            )),
            Outcome::Refused => Ok(rival.sent.saturating_duration_since(self.ends)),
            Outcome::Granted | Outcome::Uncertain | Outcome::NoEffect => Ok(Duration::ZERO),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Granted, Refused, Uncertain};
    use super::*;
    use std::ops::Range;
    use std::sync::LazyLock;

    /// Returns a call during these milliseconds of a soak without faults.
    fn call(millis: Range<u64>, outcome: Outcome) -> Call {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        let [sent, received] = [millis.start, millis.end].map(Duration::from_millis);
        Call {
            sent: *START + sent,
            received: *START + received,
            calm: sent,
            outcome,
        }
    }

    fn under_faults(call: Call) -> Call {
        Call {
            calm: Duration::ZERO,
            ..call
        }
    }

    fn held_for_a_second() -> Hold {
        Hold::new(Duration::from_secs(1), &call(0..300, Granted))
    }

    #[test]
    fn an_overlap_is_caught_under_faults_too() {
        for rival in [
            call(900..990, Granted),
            under_faults(call(900..990, Granted)),
        ] {
            let violation = held_for_a_second().check(&rival).unwrap_err();
            assert!(violation.starts_with("two holders"), "{violation}");
        }
    }

    #[test]
    fn time_counts_from_the_first_request_to_the_second_reply() {
        assert!(
            held_for_a_second()
                .check(&call(400..1_000, Granted))
                .is_ok()
        );
    }

    #[test]
    fn only_an_acknowledged_renewal_keeps_rivals_out() {
        for (renewal, is_overlap) in [(Granted, true), (Uncertain, false)] {
            let mut hold = held_for_a_second();
            hold.renew(&call(800..810, renewal));
            assert_eq!(
                hold.check(&call(1_500..1_510, Granted)).is_err(),
                is_overlap
            );
        }
    }

    #[test]
    fn a_late_end_is_caught_unless_faults_explain_it() {
        let mut hold = held_for_a_second();
        assert_eq!(hold.check(&call(3_300..3_301, Refused)), Ok(GRACE));
        assert!(
            hold.check(&under_faults(call(3_400..3_401, Refused)))
                .is_ok()
        );
        let violation = hold.check(&call(3_500..3_501, Refused)).unwrap_err();
        assert!(violation.starts_with("still held"), "{violation}");
    }

    #[test]
    fn a_rival_without_a_reply_may_hold_the_lock_for_its_own_time() {
        let mut hold = held_for_a_second();
        assert!(hold.check(&call(3_400..3_401, Uncertain)).is_ok());
        assert!(hold.check(&call(3_500..3_501, Refused)).is_ok());
        assert!(hold.check(&call(5_600..5_601, Refused)).is_err());
    }
}
