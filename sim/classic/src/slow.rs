//! Links and disks that stay slow for a whole run. They do not count as faults: a group must make
//! progress with them, and only its deadlines are extended.

use chatroom_core::Times;
use chatroom_machine::Duration;
use chatroom_sim::generate::{MS, Profile};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::recovery::Recovery;

/// The key of the plan note that selects the timeouts.
pub const NOTE: &str = "times";
/// That key, with its values.
pub const KNOWN_TIMES: (&str, &[&str]) = (NOTE, &["lan", "wan"]);
/// The note for wide-area networks.
const TIMES: (&str, &str) = (NOTE, "wan");
/// The highest latency of plans without slow links, in microseconds.
const ORDINARY: u64 = 5 * MS;

/// In one plan in four, makes the links, the disks or both slow for the whole run, and extends the
/// run. Does nothing with the fault profile `bytes`, which damages bytes in transit.
pub fn draw(plan: &mut Plan, profile: Profile, choice: Choice) {
    let choice = choice.on("slow");
    let what = choice.on("what").below(16);
    if profile == Profile::Bytes || what > 3 {
        return;
    }
    if what != 2 {
        let far = choice.on("far").chance(600);
        // The default timeouts suit links within a continent.
        let most = if far { 300 } else { 120 };
        plan.net.latency = Duration::from_micros(choice.on("latency").between(50, most) * MS);
        // Only one buffer is under way at a time.
        plan.net.buffer = plan.net.buffer.max(65_536);
        if far {
            plan.notes.insert(TIMES.0.into(), TIMES.1.into());
        }
    }
    if what >= 2 {
        let by = Duration::from_micros(choice.on("by").between(200, 3_000) * MS);
        let all = choice.on("all").chance(500);
        let one = choice.on("one").below(plan.hosts.into());
        for host in (0..plan.hosts).filter(|host| all || u64::from(*host) == one) {
            // Healing resets slow disks, so the fault is applied again afterwards.
            let slow = Change::Disk(Host(host), DiskFault::Slow(by));
            plan.push(chatroom_machine::Instant::ZERO, slow.clone());
            plan.push(plan.phases.heal, slow);
        }
    }
    plan.phases.end = plan.phases.end + allowance(plan).times(2);
}

/// Returns the timeouts that the servers of a plan are configured with.
#[must_use]
pub fn times(plan: &Plan) -> Times {
    if plan.notes.get(TIMES.0).is_some_and(|note| note == TIMES.1) {
        Times::wan()
    } else {
        Times::default()
    }
}

/// Returns the time that permanently slow links and disks add to the deadlines for recovery and for
/// replies: twenty message delays, ten syncs, and twice the increase of the suspicion timeout over
/// its default.
#[must_use]
pub fn allowance(plan: &Plan) -> Duration {
    let latency = plan.net.latency.as_micros();
    let latency = if latency > ORDINARY { latency } else { 0 };
    let sync = slow_disks(plan).map(|(_, by)| by.as_micros()).max();
    let suspicion = times(plan).suspicion.as_micros() - Times::default().suspicion.as_micros();
    Duration::from_micros(20 * latency + 10 * sync.unwrap_or(0) + 2 * suspicion)
}

/// Returns the disks that stay slow, each with its delay.
pub fn slow_disks(plan: &Plan) -> impl Iterator<Item = (Host, Duration)> {
    plan.events.iter().filter_map(|event| match event.change {
        Change::Disk(host, DiskFault::Slow(by)) if event.at >= plan.phases.heal => Some((host, by)),
        _ => None,
    })
}

/// Returns the observer for servers that need these times with fast links and disks.
#[must_use]
pub fn recovery(plan: &Plan, recovery_time: Duration, answer_time: Duration) -> Recovery {
    let slow = allowance(plan);
    let disks = slow_disks(plan).map(|(host, by)| Change::Disk(host, DiskFault::Slow(by)));
    Recovery::new(plan, recovery_time + slow)
        .answering_within(answer_time + slow)
        .tolerating(disks.collect())
}
