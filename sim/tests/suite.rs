//! All integration tests of the simulator, in one program, so that they are linked once.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]

mod floods;
mod linearizability;
mod network;
mod panics;
mod reports;
mod storage;
mod stuck;
mod tools;
mod toy;
