//! Simulates the agents of a grid's file.
//!
//! *Agents* are the replicated state machines that a grid's configuration file declares. A *plan* lists
//! the requests and faults of one simulated run.

use crate::program;
use chatroom_agents::Composition;
use chatroom_agents_checker::agents::AgentServers;
use chatroom_cli::output_format::OutputFormat;
use chatroom_cli::sim::{read_plan, report_failure};
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use chatroom_serve::{GridFile, agents};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::MAX_HOSTS;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_sim::sweep::{Sweep, SweepReport};
use chatroom_sim::view::Page;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// The fault profiles, which consecutive seeds cycle through.
const PROFILES: [Profile; 4] = [
    Profile::Crash,
    Profile::Chaos,
    Profile::Swarm,
    Profile::Calm,
];

/// Reads the agents of a grid's file, as servers that can be simulated.
pub(crate) fn read(path: &Path) -> Result<AgentServers, Failure> {
    let file = GridFile::read(path)?;
    servers(path, file.agents(&agents::types())?, file.servers())
}

/// Returns the number of hosts for the servers of a grid's file, if it can be simulated.
pub(crate) fn hosts(path: &Path, agents: &Composition, servers: u32) -> Result<u16, Failure> {
    let path = path.display();
    let hosts = u16::try_from(servers)
        .ok()
        .filter(|count| *count <= MAX_HOSTS);
    let hosts = hosts.ok_or_else(|| {
        Failure::usage(
            format!("{path}: a grid of {servers} can't be simulated: expected at most {MAX_HOSTS}"),
            "simulate the same agents in a smaller grid",
        )
    })?;
    if agents.agents.is_empty() {
        return Err(Failure::usage(
            format!("{path} has no agents to simulate"),
            "docs/services/agents.md in Chatroom's source describes them",
        ));
    }
    Ok(hosts)
}

fn servers(path: &Path, agents: Composition, servers: u32) -> Result<AgentServers, Failure> {
    let hosts = hosts(path, &agents, servers)?;
    let path = path.display();
    Ok(AgentServers::new(agents, hosts, format!(" --grid {path}")))
}

/// Simulates the agents of the grid file at `path` for `time`, while servers, disks and links fail.
/// Everything that clients and agents receive is compared with a reference execution of the agents'
/// code.
///
/// Prints a summary on success. On a violation, saves a shrunk plan that reproduces it and an HTML
/// diagram in `sim-failures`.
///
/// # Errors
/// The grid is too large or has no agents, or the result can't be written.
pub fn simulate(
    path: &Path,
    (agents, size): (Composition, u32),
    time: Duration,
) -> Result<ExitCode, Failure> {
    let subject = servers(path, agents, size)?;
    sweep(path, &subject, time, Path::new("sim-failures"))
}

/// Does what [`simulate`] says, and saves a failure in a folder.
fn sweep(
    path: &Path,
    subject: &AgentServers,
    time: Duration,
    folder: &Path,
) -> Result<ExitCode, Failure> {
    let profile = |seed: u64| PROFILES[(seed % PROFILES.len() as u64) as usize];
    let sweep = Sweep {
        seeds: 0..u64::MAX,
        jobs: std::thread::available_parallelism().map_or(1, usize::from),
        time: Some(time),
    };
    let run = |seed| sweep_seed(subject, seed, profile(seed));
    let report = sweep.run(run, &mut |_: &SweepReport| {});
    if let Some((seed, violation)) = report.first {
        let status = report_failure(subject, program(), seed, profile(seed), folder)?;
        draw(
            subject,
            &folder.join(format!("{}-seed-{seed}.plan", violation.property)),
        )?;
        return Ok(status);
    }
    print_line(format_args!(
        "{}: the agents did what their code says in {} simulated grids, for {} s of their time in all",
        path.display(),
        report.seeds,
        report.simulated / 1_000_000
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Writes an HTML diagram of a plan's run beside the plan.
fn draw(subject: &dyn AnySubject, path: &Path) -> Result<(), Failure> {
    let plan = read_plan(subject, path, program())?;
    let (recorder, violation) = subject.record(&plan).expect("the plan has run before");
    let page = Page {
        title: &format!("A run of {}", path.display()),
        plan: Some(&plan),
        recorder: &recorder,
        violation: violation.as_ref(),
        log: &|record| subject.log(record),
        notes: &[],
    };
    let path = path.with_extension("html");
    fs::write(&path, OutputFormat::Html.write(&page)).map_err(|error| {
        Failure::denied(
            format!("cannot write {}: {error}", path.display()),
            "run it in another folder",
        )
    })?;
    print_line(format_args!("page: {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::{Agent, AgentType, Turn};

    /// A counter with an injected bug: its snapshots omit the count.
    #[derive(Clone, Debug, Default, Hash)]
    struct Forgetful(u64);

    impl Agent for Forgetful {
        const MESSAGES: &'static [&'static str] = &["count"];

        fn handle(&mut self, turn: &mut Turn<'_>, _: &[u8]) {
            self.0 += 1;
            turn.reply(self.0.to_string());
        }

        fn snapshot(&self, _: &mut Vec<u8>) {}

        fn restore(_: &[u8]) -> Option<Self> {
            Some(Self(0))
        }
    }

    #[test]
    fn a_wrong_agent_leaves_a_plan_and_a_page() {
        let agents = Composition {
            types: vec![AgentType::of::<Forgetful>("counter")],
            agents: vec!["a type=counter voters=3".parse().unwrap()],
            ..Composition::default()
        };
        let path = Path::new("grid.toml");
        let subject = servers(path, agents, 3).unwrap();
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("failures");
        let status = sweep(path, &subject, Duration::from_secs(60), &folder).unwrap();
        assert_ne!(status, ExitCode::SUCCESS);
        let file = fs::read_dir(&folder)
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        let plan = read_plan(&subject, &file.with_extension("plan"), program()).unwrap();
        let page = fs::read_to_string(file.with_extension("html")).unwrap();
        let violation = subject.record(&plan).unwrap().1.expect("the plan shows it");
        assert!(page.contains(violation.property));
        assert!(!violation.text.contains("Iter"), "{}", violation.text);
    }
}
