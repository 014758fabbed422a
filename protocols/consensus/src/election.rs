//! Election state and the backoff between attempts. The [crate documentation](crate) explains who
//! may campaign.

use crate::attempt::with_backoff;
use crate::ballot::Ballot;
use crate::output::Status;
use chatroom_machine::{Duration, Instant};

/// What a server remembers of its own attempts to lead and of those of others.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Election {
    /// The highest round seen in any message.
    max_round: u64,
    /// The number of pre-vote rounds that this server has started.
    pub(crate) pre_votes: u64,
    pub(crate) leaderless_since: Option<Instant>,
    /// The earliest time for this server's next election attempt.
    pub(crate) next_attempt: Instant,
    /// The candidate that was last promised a ballot, and when.
    pub(crate) supported: Option<(u32, Instant)>,
    /// How many ballots of this server have failed since it last learned a decision.
    pub(crate) failed_ballots: u32,
    /// The status last sent to the peers.
    pub(crate) announced: Status,
}

impl Election {
    /// Records a ballot seen in a message, so that this server's next ballot is higher.
    pub(crate) fn observe(&mut self, ballot: Ballot) {
        self.max_round = self.max_round.max(ballot.round);
    }

    /// Returns a ballot of this server above every one seen so far.
    pub(crate) fn next_ballot(&mut self, server: u32) -> Ballot {
        self.max_round = self.max_round.saturating_add(1);
        let round = self.max_round;
        Ballot { round, server }
    }

    /// Returns whether a candidate other than `server` got this server's promise less than `time`
    /// ago. That candidate may still be waiting for other acceptors' disks.
    pub(crate) fn supports_another(&self, now: Instant, server: u32, time: Duration) -> bool {
        let supports = |(candidate, at)| candidate != server && now.since(at) < time;
        self.supported.is_some_and(supports)
    }

    /// Caps the remaining backoff, which may have been computed while the disk was much slower.
    pub(crate) fn shorten_back_off(&mut self, now: Instant, pause: Duration) {
        let longest = with_backoff(pause, self.failed_ballots).times(4);
        self.next_attempt = self.next_attempt.min(now + longest);
    }

    /// Ends the backoff if more than `remembered` ballots have failed, and counts only that many.
    pub(crate) const fn forget_failures(&mut self, remembered: u32) {
        if self.failed_ballots > remembered {
            self.failed_ballots = remembered;
            self.next_attempt = Instant::ZERO;
        }
    }

    /// Schedules the next election attempt. The delay depends on the server's id, or two servers
    /// could keep deposing each other.
    pub(crate) fn back_off(&mut self, now: Instant, pause: Duration, id: u32, servers: usize) {
        let pause = with_backoff(pause, self.failed_ballots);
        let share = Duration::from_micros(pause.as_micros() / servers as u64);
        self.next_attempt = now + pause + share.times(id.into());
    }
}
