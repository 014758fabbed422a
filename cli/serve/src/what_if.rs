//! The options of `grid what-if`, which a program with a simulator carries out.

use chatroom_agents::Composition;
use chatroom_host::failure::Failure;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;

/// Replay recorded client requests against the agents in FILE, and list the replies that differ
/// from the recorded ones.
///
/// A simulated grid with the agents from FILE starts empty, and receives all requests in their
/// recorded order: once without faults, and once for each fault. A fault begins halfway through the
/// requests and lasts three seconds. Clients of a server that is down fail over to the next server.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom serve 0 --grid shop.toml --record recordings
    chatroom grid what-if new.toml recordings/*

EXIT STATUS
    0  every reply matches the recording
    1  a reply differs, or a file is not a recording of a server with agents
    2  the file or the command line is wrong")]
#[non_exhaustive]
pub struct WhatIf {
    /// The grid file that defines the agents to try.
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
    /// The maximum number of differing replies to list for each run.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub show: usize,
}

/// A kind of fault that `grid what-if` injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultKind {
    /// Inject no fault.
    None,
    /// Kill one server. There is one run for each server.
    Crash,
    /// Partition one server from the others. There is one run for each server.
    Cut,
    /// All servers lose power simultaneously.
    Power,
}

/// The function behind `grid what-if`. Its arguments are the command's options, and the agents of
/// the grid's file with the number of servers.
pub type Replayer = fn(&WhatIf, (Composition, u32)) -> Result<ExitCode, Failure>;
