//! `chatroom grid`: checks the file of a grid, or prints an example.
//!
//! A grid's TOML file lists the servers and the agents that they replicate.

use crate::choice::Choice;
use crate::grid_file::{self, GridFile};
use crate::protocols;
use crate::serve::Serve;
use crate::what_if::{Replayer, WhatIf};
use chatroom_agents::{AgentType, Composition};
use chatroom_core::MAX_SERVERS;
use chatroom_host::failure::Failure;
use chatroom_host::input::duration;
use chatroom_host::output;
use clap::{ArgMatches, Args, Subcommand};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Check a grid file, or print an example.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Create a grid of three on this machine, and run its second server in the foreground:

        chatroom grid example 3 > grid.toml
        chatroom grid check grid.toml
        chatroom serve --grid grid.toml --id 1

THE FILE
    Every host uses the same file. Server ids are consecutive, starting at 0. Peers dial a server at
    its `address`, which defaults to `listen`. Most options of `serve` can be set at the top level
    or in one server's entry, but the recovery options cannot. Sizes take the units KiB, MiB and
    GiB, and times take ms, s, m, h and d. The unit is optional only for sizes (bytes) and for a
    server's own timeouts (milliseconds).

    All servers need the same `commit` and `members`. Their `times`, `heartbeat` and `suspicion`
    may differ while you roll out a change. `check` warns of a difference in any of these.

    The name of a server's directory under `state` includes the grid's name, so rename both
    together. The directory has mode 700, and the server's files and recordings have mode 600.
    Parent directories follow the umask, so that several users can share them.

EXIT STATUS
    0  the file is valid, perhaps with warnings, or the requested output was printed
    1  the file or standard output could not be used
    2  the file or the command line is wrong")]
pub struct GridCommand {
    #[command(subcommand)]
    action: Action,
    /// The types of agents that the program knows.
    #[arg(skip = crate::agent_types::types())]
    pub(crate) types: Vec<AgentType>,
    /// What `check --simulate` and `what-if` call, if the program has a simulator.
    #[arg(skip)]
    simulator: Option<(Simulator, Replayer)>,
}

/// The function behind `grid check --simulate`. Its arguments are the path of the grid's file, the
/// agents with the number of servers, and how long to run.
pub type Simulator = fn(&Path, (Composition, u32), Duration) -> Result<ExitCode, Failure>;

#[derive(Debug, Subcommand)]
enum Action {
    /// Check a grid file, and report errors with their line numbers.
    Check {
        /// The grid file.
        file: PathBuf,
        /// Also simulate the file's agents for this long, such as 60s, while servers, disks and
        /// links fail. Everything that clients and agents receive is checked against a reference
        /// run of the agents' code.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        simulate: Option<Duration>,
    },
    /// Print a file for a grid of N servers on this machine.
    Example {
        /// The number of servers.
        #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SERVERS)))]
        servers: u32,
    },
    /// List the agent types and their messages.
    Types,
    WhatIf(WhatIf),
}

/// Options that all servers of a grid should have with the same value.
const SHARED: [&str; 5] = ["times", "heartbeat", "suspicion", "commit", "members"];

/// Warns about each [`SHARED`] option that differs between server `id` (`own`) and server 0
/// (`first`). This is not an error, because servers do start with such a file, and timeouts are
/// changed one server at a time.
fn warn_of_differences(file: &GridFile, id: u32, own: &ArgMatches, first: &ArgMatches) {
    for option in SHARED {
        let value = |matches: &ArgMatches| {
            let values = matches.get_raw(option).into_iter().flatten();
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            if values.is_empty() {
                format!("no --{option}")
            } else {
                format!("--{option} {}", values.join(","))
            }
        };
        let own = value(own);
        let first = value(first);
        if own != first {
            let failure = Failure::usage(
                format!("server {id} has {own}, but server 0 has {first}"),
                "a key below a [[server]] line is for that server alone: move it to the top of the \
                 file, for all servers",
            );
            let at = if file.sets(id, option) { id } else { 0 };
            file.host.add_location(at, failure).warn();
        }
    }
}

impl GridCommand {
    /// Lets `check --simulate` and `what-if` use this simulator.
    #[must_use]
    pub fn with_simulator(mut self, simulator: Simulator, replayer: Replayer) -> Self {
        self.simulator = Some((simulator, replayer));
        self
    }

    fn simulator(&self) -> Result<(Simulator, Replayer), Failure> {
        self.simulator.ok_or_else(|| {
            Failure::usage(
                "this program has no simulator",
                "a program with custom agents gets one by calling chatroom::main_with",
            )
        })
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The file cannot be read or is invalid, or standard output is closed.
    pub fn run(&self) -> Result<ExitCode, Failure> {
        match &self.action {
            Action::Check {
                file: path,
                simulate,
            } => {
                let file = GridFile::read(path)?;
                file.check_size(&self.types)?;
                let (first, first_options) = self.check(&file, 0)?;
                // Most servers differ only in their addresses, so one check covers them all.
                let mut checked = BTreeSet::from([file.host.check_key(0)]);
                for id in 1..file.servers() {
                    if !checked.insert(file.host.check_key(id)) {
                        continue;
                    }
                    let (chosen, options) = self.check(&file, id)?;
                    if chosen != first {
                        let first = first.name();
                        let chosen = chosen.name();
                        let failure = Failure::usage(
                            format!("server {id} runs {chosen}, but server 0 runs {first}"),
                            "set `protocol` and `order` at the top of the file, for all servers",
                        );
                        return Err(file.host.add_location(id, failure));
                    }
                    warn_of_differences(&file, id, &options, &first_options);
                }
                let name = file.host.name();
                let servers = file.servers();
                let agents = file.all_agents(&self.types)?;
                match agents.agents.len() {
                    0 => output::print_line(format_args!("{name}: a grid of {servers}"))?,
                    1 => output::print_line(format_args!(
                        "{name}: a grid of {servers} with 1 agent"
                    ))?,
                    agents => output::print_line(format_args!(
                        "{name}: a grid of {servers} with {agents} agents"
                    ))?,
                }
                if let Some(time) = simulate {
                    let (simulator, _) = self.simulator()?;
                    let others = agents.without_groups();
                    if others.agents.len() < agents.agents.len() {
                        let note = "its group agents are left out: each is a protocol of its own";
                        output::print_line(format_args!("{name}: {note}"))?;
                    }
                    return simulator(path, (others, servers), *time);
                }
            }
            Action::WhatIf(given) => {
                let (_, replayer) = self.simulator()?;
                let file = GridFile::read(&given.file)?;
                return replayer(given, (file.agents(&self.types)?, file.servers()));
            }
            Action::Example { servers } => output::print(grid_file::example(*servers).as_bytes())?,
            Action::Types => {
                for kind in &self.types {
                    output::print_line(describe(kind))?;
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Validates the options that the file sets for server `id`, without binding its ports or
    /// reading its state and certificates. Returns its protocol and these options.
    fn check(&self, file: &GridFile, id: u32) -> Result<(Choice, ArgMatches), Failure> {
        let (mut serve, matches) = Serve::from_file(file, id)?;
        serve.types.clone_from(&self.types);
        let chosen = serve.options.choice();
        protocols::check_options(&matches, |option| file.sets(id, option))
            .and_then(|()| chosen.run(&serve, true))
            .and_then(|_| serve.host.tls_files())
            .map_err(|failure| file.host.add_location(id, failure))?;
        Ok((chosen, matches))
    }
}

/// Describes an agent type for `grid types`: its routes, attributes and messages.
fn describe(kind: &AgentType) -> String {
    let parts = [
        ("routes", kind.routes),
        ("attrs", kind.attributes),
        ("messages", kind.messages),
    ];
    let parts = parts.iter().filter(|(_, names)| !names.is_empty());
    let lines = parts.map(|(what, names)| format!("\n    {what:<10}{}", names.join(", ")));
    let group = if kind.is_group() {
        "\n    a group agent"
    } else {
        ""
    };
    format!("{}{group}{}", kind.name, lines.collect::<String>())
}
