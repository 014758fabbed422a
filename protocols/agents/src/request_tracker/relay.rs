//! Tracks the agents whose replies this server must get from their leader. Normally a server takes
//! replies from its own replica, but a replica that has *diverged*, by computing other results than
//! its leader, can't supply them. The leader then *relays* its own replies.

use super::RequestTracker;
use alloc::collections::BTreeMap;
use chatroom_machine::{Duration, Instant};

/// How long replies are still relayed after a peer's snapshot has repaired the local replica. The
/// replica may diverge again, and the replies expected from it would then be lost.
const PROBATION: Duration = Duration::from_millis(60_000);

/// The agents whose replies are currently relayed from the leader, by agent id.
#[derive(Debug, Default)]
pub(crate) struct Relays(BTreeMap<u64, Relay>);

#[derive(Debug)]
struct Relay {
    after_request: u64,
    until: Instant,
}

impl Relays {
    pub(crate) fn contains(&self, agent: u64) -> bool {
        self.0.contains_key(&agent)
    }

    /// Returns whether `request` was submitted after relaying began, so that the leader sends its
    /// reply.
    pub(super) fn covers(&self, agent: u64, request: u64) -> bool {
        self.0
            .get(&agent)
            .is_some_and(|relay| request > relay.after_request)
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, relay| now < relay.until);
    }
}

impl RequestTracker {
    /// Starts or extends relaying for an agent. Called repeatedly while its local replica is
    /// diverged.
    pub(crate) fn relay(&mut self, now: Instant, agent: u64) {
        let after_request = self.last;
        let until = now + PROBATION;
        self.relays
            .0
            .entry(agent)
            .or_insert(Relay {
                after_request,
                until,
            })
            .until = until;
    }
}
