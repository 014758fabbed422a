//! Runs applications of durable entities under simulated faults.
//!
//! An *entity* is a small replicated state with a type and a key. Servers queue its calls, and hand
//! each as a *task* to a *supervisor*, which has the application's handler run and returns its
//! effects. Here the servers' real code runs on `chatroom-sim`, with simulated supervisors and
//! clients. A *plan* lists the calls and faults of one run.
//!
//! The same simulation serves two purposes:
//! - `ApplicationTest` checks a user's application, which runs in its own worker process.
//! - [`EntityServers`] checks the servers, with a built-in application that uses every effect.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]

mod application;
mod backlog;
mod burst;
mod calendar;
mod clients;
mod directive;
mod effect;
mod endless;
#[cfg(test)]
mod erasure;
#[cfg(test)]
mod fan_out;
mod faults;
mod feed;
mod generate;
mod grid;
mod history;
mod message;
mod narration;
mod network;
mod operator;
mod past;
mod read;
mod rollout;
mod runner;
#[cfg(test)]
mod scenarios;
mod script;
mod search;
mod servers;
mod simulation;
mod starvation;
mod supervisors;
mod tight_disks;
mod user;
mod waits;

pub use servers::EntityServers;
pub use user::{
    Acceptance, ApplicationTest, Backup, Counterexample, Finding, Limit, PrivateFiles, Summary,
};

use chatroom_sim::observer::Violation;

// All times in this crate are in microseconds.
const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;
const HOUR: u64 = 3_600 * SECOND;
const DAY: u64 = 24 * HOUR;

/// The result of a step that may find a violation, which ends the run.
type Checked<T = ()> = Result<T, Violation>;

fn violated<T>(property: &'static str, text: String) -> Checked<T> {
    Err(Violation {
        property,
        text,
        events: Vec::new(),
    })
}
