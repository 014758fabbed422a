//! The timers of a node: one deadline for each kind, and the earliest of them.
//!
//! A deadline is a lower bound. When data arrives from a peer, that peer's deadline moves but the
//! timer is not reset, so that the cost of a message does not grow with the number of links. When a
//! timer fires, all deadlines of that kind are checked and the timer is set again.

use chatroom_machine::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub(crate) enum Timer {
    /// A peer has been silent for too long.
    Silence,
    /// A new link has sent nothing valid for too long.
    Greeting,
    /// Clients no longer have to wait for a peer that reads nothing.
    Stall,
    /// An unidentified connection may be closed to make room for the next.
    Evict,
    /// A link that claims the id of a peer which is already up is to be accepted or closed.
    DuplicateLink,
    /// A client that waits for a connection slot, or that is being closed, has run out of time.
    ConnectionSlot,
    /// A link has waited long enough for a `hello` before broadcasts are sent on it.
    Hello,
    /// Heartbeats are to be sent.
    Heartbeat,
    /// The disk has stored nothing for too long.
    Disk,
    /// A dial takes too long.
    Dial,
    /// A peer is to be dialled again.
    Redial,
    /// A paused listener may resume.
    ResumeAccept,
    /// A shutdown, or the hand-over before it, has taken too long.
    Shutdown,
    /// A slow client has delayed others for too long while the memory budget for clients is running
    /// out.
    ClientMemory,
    /// More clients are to be sent the lines that were published to them.
    FanOut,
    /// The free space on the disk has changed, or is to be measured again.
    Space,
    /// The protocol has something to do.
    Protocol,
}

/// The first timer that does not act on a connection's inactivity. Before any earlier variant
/// fires, the driver must read the connections that it may close, and retry their blocked writes.
const FIRST_ROUTINE: Timer = Timer::Heartbeat;

impl Timer {
    pub(crate) const ALL: [Self; 17] = [
        Self::Silence,
        Self::Greeting,
        Self::Stall,
        Self::Evict,
        Self::DuplicateLink,
        Self::ConnectionSlot,
        Self::Hello,
        Self::Heartbeat,
        Self::Disk,
        Self::Dial,
        Self::Redial,
        Self::ResumeAccept,
        Self::Shutdown,
        Self::ClientMemory,
        Self::FanOut,
        Self::Space,
        Self::Protocol,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeat",
            Self::Disk => "disk",
            Self::Silence => "silence",
            Self::Greeting => "greeting",
            Self::Dial => "dial",
            Self::Redial => "redial",
            Self::ResumeAccept => "listener",
            Self::Stall => "stall",
            Self::Shutdown => "shutdown",
            Self::Evict => "evict",
            Self::DuplicateLink => "contest",
            Self::ConnectionSlot => "place",
            Self::Hello => "hello",
            Self::ClientMemory => "memory",
            Self::FanOut => "fan-out",
            Self::Space => "space",
            Self::Protocol => "protocol",
        }
    }
}

/// The number of low bits of a deadline that hold its timer's index.
const BITS: u32 = 5;
/// The deadline of a timer that is not set.
const UNSET: u64 = u64::MAX;
// The low bits of `UNSET` must not be the index of a timer.
const _: () = assert!(Timer::ALL.len() < 1 << BITS);

/// One deadline per timer, packed as microseconds in the high bits and the timer's index in the low
/// bits. Finding the next timer, which happens after every call, is then an integer minimum.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Timers([u64; Timer::ALL.len()]);

impl Default for Timers {
    fn default() -> Self {
        Self([UNSET; Timer::ALL.len()])
    }
}

impl Timers {
    pub(crate) fn set(&mut self, timer: Timer, at: Option<Instant>) {
        self.0[timer as usize] = at.map_or(UNSET, |at| deadline(timer, at));
    }

    /// Sets the timer to `at` unless it is due earlier.
    pub(crate) fn set_at_latest(&mut self, timer: Timer, at: Instant) {
        let slot = &mut self.0[timer as usize];
        *slot = deadline(timer, at).min(*slot);
    }

    pub(crate) const fn is_set(&self, timer: Timer) -> bool {
        self.0[timer as usize] != UNSET
    }

    /// Returns whether the timer should have fired more than `by` ago.
    pub(crate) fn is_late(&self, timer: Timer, now: Instant, by: Duration) -> bool {
        self.0[timer as usize] >> BITS < now.as_micros().saturating_sub(by.as_micros())
    }

    /// Returns whether the timer is due. A due timer is cleared.
    pub(crate) fn fired(&mut self, timer: Timer, now: Instant) -> bool {
        let due = self.0[timer as usize] >> BITS <= now.as_micros();
        if due {
            self.set(timer, None);
        }
        due
    }

    /// Returns the earliest deadline of all timers, and its timer.
    pub(crate) fn next(&self) -> Option<(Instant, Timer)> {
        self.next_and_suspicion().0
    }

    /// Returns the earliest deadline with its timer, and separately the earliest deadline among the
    /// timers that act on inactive connections.
    pub(crate) fn next_and_suspicion(&self) -> (Option<(Instant, Timer)>, Option<Instant>) {
        let (inactivity, routine) = self.0.split_at(FIRST_ROUTINE as usize);
        let earliest = |first, all: &[u64]| all.iter().fold(first, |first: u64, &at| first.min(at));
        let suspicion = earliest(UNSET, inactivity);
        let next = earliest(suspicion, routine);
        (parse(next), parse(suspicion).map(|(at, _)| at))
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

fn deadline(timer: Timer, at: Instant) -> u64 {
    let at = at.as_micros().checked_mul(1 << BITS);
    at.map_or(UNSET, |at| at | timer as u64)
}

/// Splits a deadline into its moment and its timer; returns `None` if it is not set.
fn parse(deadline: u64) -> Option<(Instant, Timer)> {
    let timer = Timer::ALL.get(deadline as usize % (1 << BITS))?;
    Some((Instant::from_micros(deadline >> BITS), *timer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_never_early() {
        let a = Instant::from_micros(5);
        let b = Instant::from_micros(7);
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        timers.set_at_latest(Timer::Dial, b);
        assert_eq!(timers.next_and_suspicion(), (Some((b, Timer::Dial)), None));
        timers.set_at_latest(Timer::Silence, a);
        timers.set_at_latest(Timer::Silence, b);
        assert_eq!(timers.next(), Some((a, Timer::Silence)));
        assert_eq!(timers.next_and_suspicion().1, Some(a));
        assert!(!timers.fired(Timer::Silence, Instant::from_micros(4)));
        assert!(timers.fired(Timer::Silence, a));
        assert_eq!(timers.next(), Some((b, Timer::Dial)));
        for (i, timer) in Timer::ALL.into_iter().enumerate() {
            assert_eq!(timer as usize, i);
            assert!(Timer::ALL[..i].iter().all(|t| t.name() != timer.name()));
        }
    }
}
