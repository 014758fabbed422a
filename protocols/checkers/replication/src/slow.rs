//! The slow links and disks that our protocols tolerate, and the timeouts that they have then.

use chatroom_core::Times;
use chatroom_machine::Duration;
use chatroom_sim::generate::{MS, Profile};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::recovery::Recovery;

/// The key of the plan note that selects the timeouts.
pub const NOTE: &str = "times";
/// That key, with its values.
pub const KNOWN_TIMES: (&str, &[&str]) = (NOTE, &["lan", "wan"]);
/// The note for wide-area networks.
const TIMES: (&str, &str) = (NOTE, "wan");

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
        let latency = choice.on("latency").between(50, most) * MS;
        plan.slow_down_links(Duration::from_micros(latency));
        if far {
            plan.notes.insert(TIMES.0.into(), TIMES.1.into());
        }
    }
    if what >= 2 {
        let by = Duration::from_micros(choice.on("by").between(200, 3_000) * MS);
        plan.slow_down_disks(by, choice);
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

/// Returns [`Plan::slow_allowance`], plus twice the increase of the suspicion timeout over its
/// default.
#[must_use]
pub fn allowance(plan: &Plan) -> Duration {
    let suspicion = times(plan).suspicion.as_micros() - Times::default().suspicion.as_micros();
    plan.slow_allowance() + Duration::from_micros(2 * suspicion)
}

/// Returns the observer for servers that need these times with fast links and disks.
#[must_use]
pub fn recovery(plan: &Plan, recovery_time: Duration, answer_time: Duration) -> Recovery {
    let slow = allowance(plan);
    let disks = plan
        .slow_disks()
        .map(|(host, by)| Change::Disk(host, DiskFault::Slow(by)));
    Recovery::new(plan, recovery_time + slow)
        .answering_within(answer_time + slow)
        .opening_within(times(plan).dial)
        .tolerating(disks.collect())
}
