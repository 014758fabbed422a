//! `chatroom-soak`: the command line of a soak.

use chatroom_soak::{Runtimes, Settings, duration, run};
use clap::{Parser, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Run a real grid under kills, stops, bursts and hostile clients, and check every log.
///
/// Prints a report in Markdown on standard output.
#[derive(Debug, Parser)]
#[command(
    version,
    after_long_help = "\
EXAMPLE
    chatroom-soak --time 60m --runtime mixed --report soak.md

EXIT STATUS
    0  no violation
    1  a violation, or a process could not be started
    2  the command line is wrong"
)]
struct Arguments {
    /// The program that runs a server.
    #[arg(long, default_value = "target/release/chatroom")]
    binary: PathBuf,
    /// The number of servers.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(2..=64))]
    servers: u16,
    /// The duration, such as 90s, 60m or 8h.
    #[arg(long, default_value = "60m", value_parser = duration)]
    time: Duration,
    /// The time between checkpoints, at which the grid must become fully connected and all logs are
    /// compared.
    #[arg(long, default_value = "30s", value_parser = duration)]
    checkpoint: Duration,
    /// The runtime of the servers.
    #[arg(long, value_enum, default_value = "mixed")]
    runtime: Runtime,
    /// The seed of all random actions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also treat deaths noticed after more than 1 s, and suspicions without a cause, as
    /// violations. For a machine without other load; CHATROOM_STRICT=1 has the same effect.
    #[arg(long, env = "CHATROOM_STRICT", value_parser = chatroom_cli::switch::Switch)]
    strict: bool,
    /// Also write the report to this file.
    #[arg(long)]
    report: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Runtime {
    Std,
    Smol,
    Mixed,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let settings = Settings {
        binary: arguments.binary,
        servers: usize::from(arguments.servers),
        time: arguments.time,
        checkpoint: arguments.checkpoint,
        runtimes: match arguments.runtime {
            Runtime::Std => Runtimes::Std,
            Runtime::Smol => Runtimes::Smol,
            Runtime::Mixed => Runtimes::Mixed,
        },
        seed: arguments.seed,
        strict: arguments.strict,
    };
    let report = match run(&settings) {
        Ok(report) => report,
        Err(error) => {
            let binary = settings.binary.display();
            eprintln!("error: {error}\nhint: is {binary} built (./build)?");
            return ExitCode::FAILURE;
        }
    };
    print!("{report}");
    if let Some(path) = arguments.report
        && let Err(error) = std::fs::write(&path, report.to_string())
    {
        let path = path.display();
        eprintln!("error: cannot write {path}: {error}\nhint: give another --report");
        return ExitCode::FAILURE;
    }
    match report.ledger.violations {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
