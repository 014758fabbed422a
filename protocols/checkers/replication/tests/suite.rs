//! All tests of this crate, in one program, so that the protocols and the simulator are compiled
//! into it once.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]

mod altered;
mod chain;
mod chat_checker;
mod commit;
mod committed;
mod contract;
mod driver;
mod explore;
mod explored;
mod fuzzed;
mod generator;
mod kv;
mod monitors;
mod mutants;
mod paxos;
mod services;
mod teaching;
mod versions;
mod view;
