//! The slow links and disks that a protocol claims to tolerate.

use chatroom_core::Times;
use chatroom_machine::Duration;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::random::Choice;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slowness {
    /// The longest time that a message travels.
    pub(crate) links: Option<Duration>,
    /// How much longer a commit may take.
    pub(crate) disks: Option<Duration>,
}

impl Slowness {
    /// Makes the links of one plan in five that slow, and independently its disks.
    pub(crate) fn draw(self, plan: &mut Plan, profile: Profile, choice: Choice) {
        let is_drawn = |what| profile != Profile::Bytes && choice.on(what).chance(200);
        if let Some(most) = self.links.filter(|_| is_drawn("links")) {
            let jitter = plan.net.jitter.as_micros().min(most.as_micros() / 10);
            plan.net.jitter = Duration::from_micros(jitter);
            let latency = (most.as_micros() - jitter).max(1);
            plan.slow_down_links(Duration::from_micros(latency));
        }
        if let Some(by) = self.disks.filter(|_| is_drawn("disks")) {
            plan.slow_down_disks(by, choice);
        }
    }

    /// Returns how much longer the servers may take to recover and to answer.
    pub(crate) fn allowance(self, plan: &Plan) -> Duration {
        let declared = self.links.or(self.disks);
        declared.map_or(Duration::ZERO, |_| plan.slow_allowance())
    }

    /// Returns the lasting changes of a plan that are no faults.
    pub(crate) fn tolerated(self, plan: &Plan) -> Vec<Change> {
        let disks = plan.slow_disks().filter(|(_, by)| Some(*by) <= self.disks);
        let changes = disks.map(|(host, by)| Change::Disk(host, DiskFault::Slow(by)));
        changes.collect()
    }

    /// Returns the core's timeouts, which grow by a round trip, as an operator would set them.
    pub(crate) fn times(self, plan: &Plan) -> Times {
        let mut times = Times::default();
        if self.links.is_some() {
            for timeout in [&mut times.dial, &mut times.greeting, &mut times.suspicion] {
                *timeout = *timeout + plan.slow_latency().times(2);
            }
        }
        times
    }
}
