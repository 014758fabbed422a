//! What a server is configured with. None of it changes while the server runs.

use crate::agent::MAX_MESSAGE;
use crate::composition::Composition;
use chatroom_core::{Config, Times};
use chatroom_machine::{Duration, VolumeId};

/// The server's only storage volume, which holds the journal.
pub(super) const LOG: VolumeId = VolumeId(0);
/// The interval between ticks, which run only while work is pending.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// The value is scaled up if the failure detector's timeout is above its default.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);
/// How many times [`REQUEST_TIMEOUT`], or how many slower writes, the long timeout allows for.
const LONG_TIMEOUT_STEPS: u64 = 16;

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) id: u32,
    pub(super) incarnation: u64,
    pub(super) is_ephemeral: bool,
    pub(super) times: Times,
    /// [`Limits::lag`](chatroom_core::Limits::lag), the limit in bytes on a link's send queue, from
    /// which the bounds of flow control derive.
    pub(super) lag: usize,
    /// The maximum size in bytes of a message in a client's frame. It does not
    /// apply to key-value stores.
    pub(super) max_message: usize,
    /// [`Limits::high_water`](chatroom_core::Limits::high_water) in bytes, which scales the bounds
    /// on outboxes, timers and snapshot chunks.
    pub(super) high_water: usize,
    /// The agents in this server's configuration file. A committed table overrides them.
    pub(super) file: Composition,
}

impl Setup {
    pub(super) fn new(config: &Config<Composition>) -> Self {
        Self {
            id: config.id,
            incarnation: config.incarnation,
            is_ephemeral: config.ephemeral,
            times: config.times.clone(),
            lag: config.limits.lag,
            max_message: config.limits.text.max(MAX_MESSAGE),
            high_water: config.limits.high_water,
            file: config.protocol.clone().with_implicit_routes(),
        }
    }

    /// Returns how many bytes may be in a link's queue, and how many bytes that an agent has sent
    /// to one receiver may be unacknowledged.
    pub(super) const fn window(&self) -> usize {
        self.lag / 32
    }

    /// Returns the timeout of a client's request while its agent has neither a leader nor an
    /// election.
    pub(super) fn request_timeout(&self) -> Duration {
        self.times.patience(REQUEST_TIMEOUT)
    }

    /// Returns the timeout while the agent has a leader or is electing one, so that a delay means
    /// only that disks or links are slow. The first request to a new grid waits for a dozen writes.
    /// A disk that hangs can at most double the timeout.
    pub(super) fn long_request_timeout(&self, storing_time: Duration) -> Duration {
        let short = self.request_timeout();
        let step = storing_time.clamp(short, short.times(2));
        step.times(LONG_TIMEOUT_STEPS)
    }
}
