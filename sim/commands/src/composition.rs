//! Simulates the agents of a grid's file.

use crate::PROGRAM;
use chatroom_agents::{AgentType, Composition};
use chatroom_cli::failure::Failure;
use chatroom_cli::output::print_line;
use chatroom_cli::sim::report_failure;
use chatroom_serve::GridFile;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::MAX_HOSTS;
use chatroom_sim::subject::sweep_seed;
use chatroom_sim::sweep::{Sweep, SweepReport};
use chatroom_worlds::agents::AgentServers;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// What may go wrong in the simulated grids, in turn.
const PROFILES: [Profile; 4] = [
    Profile::Crash,
    Profile::Chaos,
    Profile::Swarm,
    Profile::Calm,
];

/// Reads the agents of a grid's file, as servers that can be simulated.
pub(crate) fn read(path: &Path, types: &[AgentType]) -> Result<AgentServers, Failure> {
    let file = GridFile::read(path)?;
    servers(path, file.agents(types)?, file.servers())
}

/// Runs the whole command line of a program that knows these types of agents, as
/// [`chatroom_serve::agents::main`] does, with a simulator for `grid check --simulate` and `grid what-if`.
#[must_use]
pub fn main(program: &'static str, types: impl IntoIterator<Item = AgentType>) -> ExitCode {
    chatroom_serve::agents::main_with(program, types, |grid| {
        grid.with_simulator(simulate, crate::what_if)
    })
}

/// Returns the number of hosts for the servers of a grid's file, if it can be simulated.
pub(crate) fn hosts(path: &Path, agents: &Composition, servers: u32) -> Result<u16, Failure> {
    let path = path.display();
    let hosts = u16::try_from(servers).ok().filter(|it| *it <= MAX_HOSTS);
    let hosts = hosts.ok_or_else(|| {
        Failure::usage(
            format!("{path}: a grid of {servers} can't be simulated: expected at most {MAX_HOSTS}"),
            "simulate the same agents in a smaller grid",
        )
    })?;
    if agents.agents.is_empty() {
        return Err(Failure::usage(
            format!("{path} has no agents to simulate"),
            "docs/COMPOSING.md describes them",
        ));
    }
    Ok(hosts)
}

fn servers(path: &Path, mut agents: Composition, servers: u32) -> Result<AgentServers, Failure> {
    let (hosts, path) = (hosts(path, &agents, servers)?, path.display());
    // Only the log tells the judge which state an answer should show.
    for agent in &mut agents.agents {
        agent.local_reads = false;
    }
    Ok(AgentServers::new(agents, hosts, format!(" --grid {path}")))
}

/// Simulates the agents of a grid's file for some time, while servers, disks and links fail, and compares
/// everything that clients and agents receive with what the agents' code says. Prints that this holds, or a
/// small plan that shows what does not, with the commands that repeat and draw it.
///
/// # Errors
/// The grid is too large, or the result can't be written.
pub fn simulate(
    path: &Path,
    (agents, size): (Composition, u32),
    time: Duration,
) -> Result<ExitCode, Failure> {
    let subject = servers(path, agents, size)?;
    let profile = |seed: u64| PROFILES[(seed % PROFILES.len() as u64) as usize];
    let sweep = Sweep {
        seeds: 0..u64::MAX,
        jobs: std::thread::available_parallelism().map_or(1, usize::from),
        time: Some(time),
    };
    let run = |seed| sweep_seed(&subject, seed, profile(seed));
    let report = sweep.run(run, &mut |_: &SweepReport| {});
    if let Some((seed, _)) = report.first {
        let folder = Path::new("sim-failures");
        return report_failure(&subject, PROGRAM, seed, profile(seed), folder);
    }
    print_line(format_args!(
        "{}: the agents did what their code says in {} simulated grids, for {} s of their time in all",
        path.display(),
        report.seeds,
        report.simulated / 1_000_000
    ))?;
    Ok(ExitCode::SUCCESS)
}
