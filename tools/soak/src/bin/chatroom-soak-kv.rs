//! `chatroom-soak-kv`: the command line of a soak of the replicated key-value store.

use chatroom_soak::duration;
use chatroom_soak::store::{Settings, run, run_agents};
use clap::Parser;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Run a replicated key-value store under kills, stops, cuts of links and rolling restarts. Check
/// that the history of its clients is linearizable, and that watchers see each write once.
#[derive(Debug, Parser)]
#[command(
    version,
    after_long_help = "\
EXAMPLE
    chatroom-soak-kv --time 10m --runtime smol

EXIT STATUS
    0  no violation
    1  a violation, or a process could not be started
    2  the command line is wrong"
)]
struct Arguments {
    /// The program whose `up` command runs the store.
    #[arg(long, default_value = "target/release/chatroom")]
    binary: PathBuf,
    /// Test a sample application of agents instead, while reconfiguring it continuously. The
    /// simulator's checker verifies its events. Clients also check by the wall clock that locks and
    /// leases never have two holders, and expire soon after their TTL.
    #[arg(long)]
    agents: bool,
    /// The number of servers.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=9))]
    servers: u16,
    /// The number of concurrent clients. They are a mix of the Rust, blocking Python and asyncio
    /// libraries, and raw TCP connections.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=64))]
    clients: u16,
    /// The pause of each client between two operations, in milliseconds.
    #[arg(long, default_value_t = 0)]
    pause: u16,
    /// The program that runs the clients in Python.
    #[arg(long, default_value = "python3")]
    python: PathBuf,
    /// The duration, such as 90s, 60m or 8h.
    #[arg(long, default_value = "10m", value_parser = duration)]
    time: Duration,
    /// The runtime of the servers.
    #[arg(long, default_value = "std", value_parser = ["std", "smol"])]
    runtime: String,
    /// The seed of all random actions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let settings = Settings {
        binary: arguments.binary,
        servers: arguments.servers.into(),
        runtime: arguments.runtime,
        clients: arguments.clients.into(),
        pause: Duration::from_millis(arguments.pause.into()),
        python: arguments.python,
        time: arguments.time,
        seed: arguments.seed,
    };
    let run = if arguments.agents { run_agents } else { run };
    match run(&settings) {
        Ok(report) => {
            print!("{report}");
            ExitCode::from(u8::from(!report.violations.is_empty()))
        }
        Err(error) => {
            let binary = settings.binary.display();
            eprintln!("error: {error}\nhint: is {binary} built (./build)?");
            ExitCode::FAILURE
        }
    }
}
