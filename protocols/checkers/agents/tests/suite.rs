//! All tests of the agents' world, in one program, so that the agents and the simulator are
//! compiled into it once.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]

mod agents;
mod agents_checkers;
#[cfg(unix)]
mod driven;
mod faulty_agents;
mod lost_disks;
mod monitors;
mod operated;
