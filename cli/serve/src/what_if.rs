//! The options of `grid what-if`, which a program with a simulator carries out.

use crate::failure::Failure;
use chatroom_agents::Composition;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;

/// Replay what clients sent in recordings to the agents of another file, and list the replies that differ.
///
/// A simulated grid with the agents of FILE begins without any state, and gets all messages in their
/// recorded order: once without faults, and once for each fault. That begins before the message in the
/// middle and lasts three seconds. Clients of a server that is down use the next one.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom serve 0 --grid shop.toml --record recordings
    chatroom grid what-if new.toml recordings/*

EXIT STATUS
    0  no reply differs
    1  a reply differs, or a file is no recording of a server with agents
    2  the file or the command line is wrong")]
#[non_exhaustive]
pub struct WhatIf {
    /// The grid's file, with the agents to try.
    pub file: PathBuf,
    /// The recordings of the servers, made by `serve --record`.
    #[arg(value_name = "RECORDING", required = true)]
    pub recordings: Vec<PathBuf>,
    /// The faults to try.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "crash,cut,power"
    )]
    pub faults: Vec<FaultKind>,
    /// How many replies to list for each run.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub show: usize,
}

/// What goes wrong in the runs of [`WhatIf`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultKind {
    /// Nothing.
    None,
    /// Each server is killed, in a run of its own.
    Crash,
    /// Each server is cut off from the others, in a run of its own.
    Cut,
    /// All servers lose power at once.
    Power,
}

/// Carries out [`WhatIf`] for the agents in its file, and the number of servers.
pub type Replayer = fn(&WhatIf, (Composition, u32)) -> Result<ExitCode, Failure>;
