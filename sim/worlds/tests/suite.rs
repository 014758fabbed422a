//! All tests of the agents' world, in one program, so that the agents and the simulator are
//! compiled into it once.

mod agents;
mod agents_checkers;
#[cfg(unix)]
mod driven;
mod faulty_agents;
mod lost_disks;
mod monitors;
mod operated;
