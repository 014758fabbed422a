//! Soak tests on a real grid, for minutes or hours: random kills, crashes, stops, restarts and
//! bursts, clients that do not read, and hostile clients that break every rule. The log of every
//! incarnation (one run of a server) is checked entry by entry against the chat's guarantees
//! (docs/reference/guarantees.md), and memory, descriptors and processor time are sampled.
//!
//! A *session* between two servers lasts as long as one connection between them.
//!
//! The checks on the logs are exact, since every message identifies its broadcast. Whatever depends
//! on the machine, such as how fast a death was noticed or whether a live server was suspected, is
//! measured, and is a violation only with [`Settings::strict`]. The harness uses bounded memory: it
//! checks logs while it reads them, and never keeps them.
//!
//! At checkpoints the faults pause. All servers must then connect, new messages must reach all of
//! them, and every `get` must equal what was watched. Servers that lived throughout must have no
//! more descriptors than at the first checkpoint, and at most 32 MiB more memory, besides their
//! log.

mod adversary;
mod checker;
mod grid;
mod incarnation;
mod ledger;
mod payload;
mod report;
mod sample;
pub mod store;

pub use ledger::{Histogram, Ledger};
pub use report::{Report, Series};
pub use sample::Usage;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The runtimes of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtimes {
    /// The std runtime for all.
    Std,
    /// The smol runtime for all.
    Smol,
    /// A random runtime for each incarnation.
    Mixed,
}

/// The settings of a soak.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program to run as `BINARY serve ...`.
    pub binary: PathBuf,
    /// The number of servers, at least 2.
    pub servers: usize,
    /// The duration, not counting the checks at the end.
    pub time: Duration,
    /// The time between two checkpoints, at which the grid must become fully connected and each
    /// server's log is compared with the deliveries that it reported.
    pub checkpoint: Duration,
    /// The runtimes of the servers.
    pub runtimes: Runtimes,
    /// The seed of all random actions. It does not determine their outcome.
    pub seed: u64,
    /// Whether failures detected after more than 1 s, and suspicions without a cause, are
    /// violations. Meant for a machine without other load.
    pub strict: bool,
}

/// Runs a soak.
///
/// # Errors
/// If processes cannot be started or inspected. Violations are in the report.
pub fn run(settings: &Settings) -> io::Result<Report> {
    grid::Soak::new(settings).run()
}

/// Parses a duration such as 90s, 60m or 8h, of a week at most.
///
/// # Errors
/// If the text is not such a duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = chatroom_cli::sim::duration(text)?;
    if !(1..=7 * 24 * 3600).contains(&duration.as_secs()) {
        return Err(format!("{text}: expected 1 s to a week"));
    }
    Ok(duration)
}
