//! Links and disks that stay slow for a whole run. They do not count as faults: servers must make
//! progress with them, and only their deadlines are extended.

use super::{Change, DiskFault, Plan};
use crate::names::Host;
use crate::random::Choice;
use chatroom_machine::{Duration, Instant};

/// The highest latency of generated plans without slow links.
const ORDINARY_LATENCY: Duration = Duration::from_millis(5);

impl Plan {
    /// Gives all links this latency.
    pub fn slow_down_links(&mut self, latency: Duration) {
        self.net.latency = latency;
        // Only one buffer is under way at a time.
        self.net.buffer = self.net.buffer.max(65_536);
    }

    /// Makes one disk, or all, take longer for each commit from start to end.
    pub fn slow_down_disks(&mut self, by: Duration, choice: Choice) {
        let all = choice.on("all").chance(500);
        let one = choice.on("one").below(self.hosts.into());
        for host in (0..self.hosts).filter(|host| all || u64::from(*host) == one) {
            // Healing resets slow disks, so the fault is applied again afterwards.
            let slow = Change::Disk(Host(host), DiskFault::Slow(by));
            self.push(Instant::ZERO, slow.clone());
            self.push(self.phases.heal, slow);
        }
    }

    /// Returns the latency if the links are slow, and otherwise zero.
    #[must_use]
    pub fn slow_latency(&self) -> Duration {
        if self.net.latency > ORDINARY_LATENCY {
            self.net.latency
        } else {
            Duration::ZERO
        }
    }

    /// Returns the disks that stay slow, each with its delay.
    pub fn slow_disks(&self) -> impl Iterator<Item = (Host, Duration)> {
        self.events.iter().filter_map(|event| match event.change {
            Change::Disk(host, DiskFault::Slow(by)) if event.at >= self.phases.heal => {
                Some((host, by))
            }
            _ => None,
        })
    }

    /// Returns the time that slow links and disks add to the deadlines for recovery and for replies:
    /// twenty message delays and ten syncs.
    #[must_use]
    pub fn slow_allowance(&self) -> Duration {
        let sync = self.slow_disks().map(|(_, by)| by).max();
        self.slow_latency().times(20) + sync.unwrap_or(Duration::ZERO).times(10)
    }
}
