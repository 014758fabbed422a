//! `chatroom sim`: simulates grids of servers, for every protocol. It is a separate
//! crate, so that the simulators are compiled with optimizations, and only once for the program and
//! its tests.
#![forbid(unsafe_code)]
#![deny(missing_docs)]
// The print macros panic when nobody reads the output, so everything is printed through `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod checks;
mod composition;
mod explore;
mod findings;
mod script;
mod simulations;
#[cfg(test)]
mod tests;
mod what_if;

pub use crate::composition::simulate;
use crate::simulations::{Protocol, Simulation};
pub use crate::what_if::what_if;
use chatroom_agents_checker::agents;
use chatroom_chat_world::chat;
use chatroom_chat_world::chat::broken::Defect;
use chatroom_cli::sim::{CheckDeterminism, Replay, Run, Shrink, Trace, read_plan};
use chatroom_cli::sweep::{Merge, SweepSeeds};
use chatroom_host::failure::Failure;
use chatroom_host::input::{read, utf8};
use chatroom_host::output::print_line;
use chatroom_replication_checker::{chain, commit, paxos};
use chatroom_serve::{Choice, CommitBy, Order};
use chatroom_sim::explore::{self as explorer, AnyModel};
use chatroom_sim::plan::{MAX_TEXT, Plan};
use chatroom_sim::subject::AnySubject;
use chatroom_test::EntityServers;
use clap::{Args, Subcommand, ValueEnum};
use explore::Explore;
use findings::Finding;
use script::Script;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::OnceLock;

/// Simulate a grid from random seeds, a saved plan or a lab script.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Simulate ten thousand seeds, then replay and draw a failing one:

        chatroom sim sweep --seeds 0..10000
        chatroom sim replay sim-failures/3-fifo-seed-77.plan
        chatroom sim trace sim-failures/3-fifo-seed-77.plan

    Test three-phase commit under crashes, and Paxos Commit and the replicated log under all faults:

        chatroom sim sweep --protocol commit
        chatroom sim sweep --protocol commit --commit paxos --profile chaos
        chatroom sim sweep --protocol paxos --profile chaos
        chatroom sim sweep --order total --profile chaos

    The same servers on the production driver, with faulty sockets and files:

        chatroom sim sweep --driver real --seeds 0..1000

EXIT STATUS
    0  no violation
    1  a property was violated, or the plan or script could not be read
    2  the command line is wrong")]
pub struct Sim {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Simulate the faults and client requests that one seed generates, and check the run.
    #[command(after_long_help = "\
EXAMPLE
    Rerun a seed that a sweep found, and save its plan:

        chatroom sim run --seed 77 --profile chaos --output 77.plan

EXIT STATUS
    0  no violation
    1  a property was violated, or a file could not be written
    2  the command line is wrong")]
    Run(With<Run>),
    /// Simulate many seeds in parallel, and stop at the first violation.
    #[command(after_long_help = "\
EXAMPLE
    Run up to a million seeds on two threads, for at most ten minutes:

        chatroom sim sweep --seeds 0..1000000 --jobs 2 --time 10m

    Run one of sixteen shards of a billion seeds, with a report for `chatroom sim merge`:

        chatroom sim sweep --seeds 0..1000000000 --shard 3/16 --json > 3.json

EXIT STATUS
    0  no violation
    1  a property was violated or left unchecked in most runs, an expected case never occurred, or
       no seed was run
    2  the command line is wrong")]
    Sweep(With<SweepSeeds>),
    /// Combine the reports of a sweep's shards.
    #[command(after_long_help = "\
EXAMPLE
    Merge the reports from two machines:

        chatroom sim sweep --shard 0/2 --json > 0.json
        chatroom sim sweep --shard 1/2 --json > 1.json
        chatroom sim merge 0.json 1.json

EXIT STATUS
    0  all seeds were run, without a violation
    1  a property was violated, seeds are missing, or a report could not be read
    2  the command line is wrong")]
    Merge(Merge),
    /// Run a saved plan (a schedule of faults and client requests).
    #[command(after_long_help = "\
EXAMPLE
    chatroom sim replay sim-failures/3-fifo-seed-77.plan

EXIT STATUS
    0  no violation
    1  a property was violated, the one that the plan was saved for was not checked, or the plan
       could not be read
    2  the command line is wrong")]
    Replay(With<Replay>),
    /// Make a failing plan smaller.
    #[command(after_long_help = "\
EXAMPLE
    chatroom sim shrink sim-failures/3-fifo-seed-77.plan --output small.plan --time 60s

EXIT STATUS
    0  the plan that was written violates the same property
    1  the plan violates no property, or a file could not be read or written
    2  the command line is wrong")]
    Shrink(With<Shrink>),
    /// Run scripts for `chatroom master`, in simulated time.
    Script(Script),
    /// Run a plan and print every event.
    #[command(after_long_help = "\
EXAMPLE
    Draw a run as an HTML page:

        chatroom sim trace sim-failures/3-fifo-seed-77.plan --format html > 77.html

EXIT STATUS
    0  no violation
    1  a property was violated, or the plan could not be read
    2  the command line is wrong")]
    Trace(With<Trace>),
    /// Run each seed twice and check that both runs have the same events.
    #[command(after_long_help = "\
EXAMPLE
    chatroom sim check-determinism --seeds 0..1000 --profile chaos

EXIT STATUS
    0  both runs of every seed had the same events
    1  the two runs of a seed differed
    2  the command line is wrong")]
    CheckDeterminism(With<CheckDeterminism>),
    Explore(Explore),
    /// List the bugs that --broken can inject, and the property violations that a sweep reports for
    /// each.
    #[command(after_long_help = "\
EXAMPLE
    List the bugs, then inject one:

        chatroom sim broken
        chatroom sim sweep --broken twice

EXIT STATUS
    0  the bugs were listed
    1  standard output could not be written
    2  the command line is wrong")]
    Broken {
        /// The protocol of the servers.
        #[arg(long, value_enum, default_value = "chat")]
        protocol: Protocol,
    },
}

#[derive(Clone, Debug, Args)]
struct ServerOptions {
    /// The protocol to simulate. Defaults to the one that --broken or --commit implies, then to the
    /// one that the plan names, then to chat.
    #[arg(long, value_enum)]
    protocol: Option<Protocol>,
    /// The order of the messages of `--protocol chat`.
    #[arg(long, value_enum, conflicts_with = "commit")]
    order: Option<Order>,
    /// The algorithm of `--protocol commit`.
    #[arg(long, value_enum)]
    commit: Option<CommitBy>,
    /// Inject this bug into the servers. `chatroom sim broken` lists the names.
    #[arg(long, value_name = "NAME")]
    broken: Option<InjectedBug>,
    /// Simulate the agents defined in this grid file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["protocol", "order", "commit", "broken", "skip_check"])]
    grid: Option<PathBuf>,
    /// The I/O layer between each server and the simulated network.
    #[arg(long, value_enum, default_value = "engine", conflicts_with_all = ["broken", "commit"])]
    driver: Driver,
    #[command(flatten)]
    checks: checks::Checks,
}

/// The layer between the simulated network and a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Driver {
    /// The simulator calls each server's state machine directly.
    Engine,
    /// The production driver, on simulated sockets and files.
    Real,
}

/// A bug that `--broken` injects into the servers of one protocol.
#[derive(Clone, Copy, Debug)]
enum InjectedBug {
    Agents(agents::Flaw),
    Chain(chain::Defect),
    Chat(Defect),
    Commit(commit::Defect),
    Entities(EntityServers),
    Paxos(paxos::Defect),
}

impl FromStr for InjectedBug {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        if let Some(bug) = paxos::Defect::ALL.iter().find(|d| d.name() == name) {
            return Ok(Self::Paxos(*bug));
        }
        if let Some(bug) = agents::Flaw::ALL.iter().find(|bug| bug.name() == name) {
            return Ok(Self::Agents(*bug));
        }
        if let Some(bug) = chain::Defect::ALL.iter().find(|bug| bug.name() == name) {
            return Ok(Self::Chain(*bug));
        }
        if let Some(servers) = EntityServers::with_injected_bug(name) {
            return Ok(Self::Entities(servers));
        }
        match commit::Defect::ALL.iter().find(|d| d.name() == name) {
            Some(bug) => Ok(Self::Commit(*bug)),
            None => name.parse().map(Self::Chat),
        }
    }
}

impl InjectedBug {
    const fn protocol(self) -> Protocol {
        match self {
            Self::Agents(_) => Protocol::Served(Choice::Agents),
            Self::Chain(_) => Protocol::Served(Choice::Chain),
            Self::Chat(_) => Protocol::Served(Choice::Chat),
            Self::Commit(_) => Protocol::Served(Choice::Commit),
            Self::Entities(_) => Protocol::Entities,
            Self::Paxos(_) => Protocol::Served(Choice::Paxos),
        }
    }

    /// Returns the protocol that `--broken` selects by itself: one that can show the bug.
    fn default_protocol(self) -> Protocol {
        if let Self::Paxos(bug) = self
            && Finding::of(bug.name())
                .is_some_and(|finding| finding.options == ["--protocol", "kv"])
        {
            return Protocol::Served(Choice::Kv);
        }
        self.protocol()
    }
}

impl ServerOptions {
    /// Returns the model for the explorer, if it supports these servers.
    fn model(&self) -> Result<Option<Box<dyn AnyModel>>, Failure> {
        if self.grid.is_some() || self.driver == Driver::Real {
            return Ok(None);
        }
        Ok(self.simulation()?.model)
    }

    fn simulation(&self) -> Result<Simulation, Failure> {
        let skipped = self.checks.skipped();
        match self.protocol()? {
            protocol if skipped.is_empty() => {
                Ok(Simulation::new(protocol, self.broken, self.commit))
            }
            Protocol::Served(Choice::Chat) => Ok(simulations::chat_without(self.broken, &skipped)),
            Protocol::Served(_) | Protocol::Entities => Err(Failure::usage(
                "--skip-check is an option of the FIFO chat only",
                "leave it out",
            )),
        }
    }

    /// Returns these options if they select a protocol. Otherwise fills them in from the notes of
    /// the plan at `path`.
    fn or_of_plan(&self, path: &Path) -> Result<Self, Failure> {
        let mut options = self.clone();
        if self.grid.is_some() {
            return Ok(options);
        }
        let chosen = self.protocol.is_some() || self.order.is_some();
        // A bug of Paxos does not say on which of its services the plan ran.
        let implies_protocol = !matches!(self.broken, None | Some(InjectedBug::Paxos(_)));
        if chosen || self.commit.is_some() || implies_protocol {
            return Ok(options);
        }
        // An unreadable or invalid plan is reported later, by the command that runs it.
        let text = read(path, MAX_TEXT).map(utf8);
        let Some(plan) = text.ok().and_then(|text| Plan::parse(&text).ok()) else {
            return Ok(options);
        };
        let unknown = |name: &str, value: &str, expected: &str| {
            Failure::denied(
                format!(
                    "{}: note {name} {value:?}: expected {expected}",
                    path.display()
                ),
                "the note says for which servers the plan is",
            )
        };
        if let Some(name) = plan.notes.get("protocol") {
            match (Protocol::from_str(name, false), &**name) {
                (Ok(protocol), _) => options.protocol = Some(protocol),
                (Err(_), "order") => options.order = Some(Order::Total),
                (Err(_), _) => {
                    return Err(unknown(
                        "protocol",
                        name,
                        "agents, chain, chat, order, commit, entities, paxos or kv",
                    ));
                }
            }
        }
        if self.broken.is_some() {
            let is_service = options.protocol().is_ok();
            return Ok(if is_service { options } else { self.clone() });
        }
        if let Some(name) = plan.notes.get("broken") {
            let expected = "a name that `chatroom sim broken` lists";
            options.broken = Some(
                name.parse()
                    .map_err(|_| unknown("broken", name, expected))?,
            );
        }
        if let Some(how) = plan.notes.get("commit") {
            let by = CommitBy::from_str(how, false);
            options.commit = Some(by.map_err(|_| unknown("commit", how, "3pc, 2pc or paxos"))?);
        }
        Ok(options)
    }

    /// Returns the protocol to simulate.
    fn protocol(&self) -> Result<Protocol, Failure> {
        let broken = self.broken.map(InjectedBug::protocol);
        let protocol = self.protocol.or(broken);
        if self.commit.is_some()
            && protocol.is_some_and(|chosen| chosen != Protocol::Served(Choice::Commit))
        {
            return Err(Failure::usage(
                "--commit is an option of --protocol commit only",
                "leave it out",
            ));
        }
        if self.order.is_some()
            && self
                .protocol
                .is_some_and(|chosen| chosen != Protocol::Served(Choice::Chat))
        {
            return Err(Failure::usage(
                "--order is an option of --protocol chat only",
                "leave it out",
            ));
        }
        let implied = match (self.order, self.commit) {
            (Some(Order::Total), _) => Some(Protocol::Served(Choice::Ordered)),
            (Some(Order::Fifo), _) => Some(Protocol::Served(Choice::Chat)),
            (None, commit) => self
                .protocol
                .or(commit.map(|_| Protocol::Served(Choice::Commit))),
        };
        match (implied, broken) {
            // These services run on Paxos and have the same injected bugs.
            (
                Some(service @ Protocol::Served(Choice::Kv | Choice::Ordered)),
                Some(Protocol::Served(Choice::Paxos)),
            ) => Ok(service),
            (Some(chosen), Some(other)) if chosen != other => Err(Failure::usage(
                "--broken names a server of another protocol",
                "leave --protocol and --order out, or see `chatroom sim broken`",
            )),
            (Some(chosen), _) => Ok(chosen),
            (None, _) => Ok(self.broken.map_or(
                Protocol::Served(Choice::Chat),
                InjectedBug::default_protocol,
            )),
        }
    }
}

#[derive(Debug, Args)]
struct With<A: Args> {
    #[command(flatten)]
    command: A,
    #[command(flatten)]
    servers: ServerOptions,
}

impl ServerOptions {
    /// Returns the servers, under the chosen driver.
    fn subject(&self) -> Result<Box<dyn AnySubject + Sync>, Failure> {
        if let Some(path) = &self.grid {
            let servers = composition::read(path)?;
            if self.driver == Driver::Real {
                return Ok(Box::new(chatroom_process::Driven::new(servers)));
            }
            return Ok(Box::new(servers));
        }
        let simulation = self.simulation()?;
        if self.driver == Driver::Real {
            return simulation.driven.ok_or_else(|| {
                Failure::usage(
                    "--protocol entities does not support --driver real",
                    "--protocol agents runs the same servers on that driver",
                )
            });
        }
        Ok(simulation.servers)
    }
}

/// The result of [`program`] in a user's program with custom agents.
static OWN_PROGRAM: OnceLock<String> = OnceLock::new();

/// Sets the program name used in suggested commands, such as `NAME sim replay`. Only the first call
/// has an effect.
pub fn set_program(name: &str) {
    let _ = OWN_PROGRAM.set(format!("{name} sim"));
}

/// Returns the prefix of suggested commands, by default `chatroom sim`.
fn program() -> &'static str {
    OWN_PROGRAM.get().map_or("chatroom sim", String::as_str)
}

/// Reads a plan, and the path in it if the explorer made the plan.
fn explored(
    subject: &dyn AnySubject,
    path: &Path,
) -> Result<(Plan, Option<explorer::Path>), Failure> {
    let plan = read_plan(subject, path, program())?;
    let explored = explorer::Path::of(&plan).map_err(|e| {
        Failure::denied(
            format!("{}: {e}", path.display()),
            "`chatroom sim run --output FILE` saves a plan, and so does every failing run",
        )
    })?;
    Ok((plan, explored))
}

impl Sim {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason why the command failed.
    pub fn run(self) -> Result<ExitCode, Failure> {
        match self.command {
            Command::Run(with) => with.command.run(&*with.servers.subject()?, program()),
            Command::Sweep(with) => with.command.run(&*with.servers.subject()?, program()),
            Command::Merge(merge) => merge.run(),
            Command::Replay(replay) => replay.run(),
            Command::Shrink(shrink) => shrink.run(),
            Command::Script(script) => script.run("chatroom sim"),
            Command::Trace(trace) => trace.run(),
            Command::CheckDeterminism(with) => with.command.run(&*with.servers.subject()?),
            Command::Explore(explore) => explore.run(),
            Command::Broken { protocol } => {
                for line in findings::listing(&Simulation::new(protocol, None, None).bugs) {
                    print_line(line)?;
                }
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

impl With<Replay> {
    fn run(&self) -> Result<ExitCode, Failure> {
        let servers = self.servers.or_of_plan(&self.command.plan)?;
        let subject = servers.subject()?;
        let Some(model) = servers.model()? else {
            return self.command.run(&*subject, program());
        };
        match explored(&*subject, &self.command.plan)? {
            (plan, None) => self.command.run_plan(&*subject, program(), &plan),
            (_, Some(path)) => explore::replay(&*model, &path),
        }
    }
}

impl With<Shrink> {
    fn run(&self) -> Result<ExitCode, Failure> {
        let path = &self.command.plan;
        let servers = self.servers.or_of_plan(path)?;
        let subject = servers.subject()?;
        if servers.model()?.is_some() && explored(&*subject, path)?.1.is_some() {
            return Err(Failure::denied(
                format!("{} is a path of the explorer", path.display()),
                "it is one of the shortest already",
            ));
        }
        self.command.run(&*subject, program())
    }
}

impl With<Trace> {
    fn run(&self) -> Result<ExitCode, Failure> {
        let servers = self.servers.or_of_plan(&self.command.plan)?;
        let subject = servers.subject()?;
        let Some(model) = servers.model()? else {
            return self.command.run(&*subject, program());
        };
        let (plan, explored) = explored(&*subject, &self.command.plan)?;
        let Some(path) = explored else {
            return self.command.run_plan(&*subject, program(), &plan);
        };
        let walked = model.walk(&path.bounds, &path.steps);
        let lines = walked.lines.iter().enumerate();
        let steps: Vec<_> = lines
            .map(|(step, line)| format!("{step}. {line}"))
            .collect();
        let recorded = (walked.recorder, walked.violation);
        let notes = vec![("path", steps.join("; "))];
        self.command
            .print_run(&*subject, program(), &plan, recorded, notes)
    }
}
