//! The chat on the simulator: its plans, its checker, and the lab's scripts.

mod advice;
pub mod broken;
pub mod cases;
mod drift;
mod explored;
mod generate;
pub mod judge;
mod payload;
pub mod script;
mod setup;

pub use advice::unfinished_lines;
pub use explored::Explored;
pub use generate::generate;
pub use judge::Judge;
pub use setup::Setup;

use crate::advice::refused;
use broken::{Broken, Defect};

use chatroom_chat::{ChatEvent, ChatServer, Config, NodeEvent};
use chatroom_core::{Counters, Gauges, Limits, Node, Protocol};
use chatroom_machine::{Checked, Machine};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{self, Judged, Subject};
use chatroom_sim::trace::{Record, RecordKind};

/// A server that [`Judge`] can check: the chat itself, a changed one, or one with an injected bug.
pub trait Chat: Machine<Event = NodeEvent> + 'static {
    /// The current gauges.
    fn gauges(&self) -> Gauges;
    /// The counters since the server started.
    fn counters(&self) -> &Counters;
    /// The size of the log in bytes.
    fn log_bytes(&self) -> u64;
    /// Whether the server has this command. Asked only of lines that [`Judge`] does not know.
    #[must_use]
    fn is_command(limits: &Limits, line: &str) -> bool {
        chatroom_chat::Chat::parse(limits, line).is_ok()
    }
}

impl<P: Protocol<Event = ChatEvent> + 'static> Chat for Node<P> {
    fn gauges(&self) -> Gauges {
        Self::gauges(self)
    }

    fn counters(&self) -> &Counters {
        Self::counters(self)
    }

    fn log_bytes(&self) -> u64 {
        self.protocol().metrics().log_size.1
    }

    fn is_command(limits: &Limits, line: &str) -> bool {
        P::parse(limits, line).is_ok()
    }
}

impl<M: Chat> Chat for Checked<M> {
    fn gauges(&self) -> Gauges {
        self.machine().gauges()
    }

    fn counters(&self) -> &Counters {
        self.machine().counters()
    }

    fn log_bytes(&self) -> u64 {
        self.machine().log_bytes()
    }
}

/// A grid whose servers are created by a function from their configuration.
#[derive(Clone, Debug)]
pub struct Grid<F> {
    setup: Setup,
    make: F,
}

impl<M: Chat, F: Fn(Config) -> M> Grid<F> {
    /// Creates a grid in which every server has the limits of `setup`.
    pub const fn new(setup: Setup, make: F) -> Self {
        Self { setup, make }
    }
}

impl<M: Chat, F: Fn(Config) -> M> World for Grid<F> {
    type Machine = M;

    fn spawn(&self, spawn: &Spawn) -> M {
        (self.make)(self.setup.config(spawn))
    }
}

/// Creates the production chat server, without an injected bug.
///
/// # Panics
/// If the configuration is out of bounds, which [`Setup`] prevents.
#[must_use]
pub fn server(config: Config) -> ChatServer {
    match ChatServer::new(config) {
        Ok(server) => server,
        Err(error) => panic!("a checked setup is out of bounds: {error}"),
    }
}

/// Returns the entry that a record adds to its server's log, as sender and message, for the log
/// beside a diagram.
#[must_use]
pub fn delivery(record: &Record) -> Option<String> {
    if record.kind != RecordKind::Event {
        return None;
    }
    let (from, text) = record.text.strip_prefix("delivered ")?.split_once(": ")?;
    let sender = from.split(' ').next()?;
    Some(format!("{sender}: {text}"))
}

/// The system under test for the chat: servers that a function creates from their configuration.
#[derive(Clone, Debug)]
pub struct ChatServers<F> {
    /// Creates a server.
    pub make: F,
    /// The bug injected into the servers, if any.
    bug: Option<Defect>,
    skipped: Vec<&'static str>,
}

impl<F> ChatServers<F> {
    /// Creates a subject whose servers are created by `make`.
    pub const fn new(make: F) -> Self {
        Self {
            make,
            bug: None,
            skipped: Vec::new(),
        }
    }

    /// Leaves out some of the [optional checks](judge::OPTIONAL). Other names have no effect.
    #[must_use]
    pub fn without(mut self, checks: &[&'static str]) -> Self {
        self.skipped = checks.to_vec();
        self
    }
}

/// Returns chat servers with the injected bug `bug`.
#[must_use]
pub fn broken_servers(bug: Defect) -> ChatServers<impl Fn(Config) -> Broken + Copy + Sync> {
    ChatServers {
        make: move |config| Broken::new(config, bug),
        bug: Some(bug),
        skipped: Vec::new(),
    }
}

impl<M: Chat, F: Fn(Config) -> M + Clone> Subject for ChatServers<F> {
    type World = Grid<F>;
    type Judge = Judge;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        generate(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Grid<F>, Judge), PlanError> {
        let setup = Setup::of(plan)?;
        let checker = Judge::new(plan, setup.clone()).without(&self.skipped);
        Ok((Grid::new(setup, self.make.clone()), checker))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    fn options(&self) -> String {
        let bug = self.bug.iter().map(|bug| format!(" --broken {bug}"));
        let skipped = self.skipped.iter();
        bug.chain(skipped.map(|check| format!(" --skip-check {check}")))
            .collect()
    }

    fn advice(plan: &Plan) -> Vec<String> {
        let refused = refused::<chatroom_chat::Chat>(plan);
        unfinished_lines(plan).into_iter().chain(refused).collect()
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&setup::NOTES)
    }

    fn sometimes(checker: Judge) -> Sometimes {
        checker.into_sometimes()
    }

    fn log(record: &Record) -> Option<String> {
        delivery(record)
    }
}

/// Runs a plan on servers created by `make` and checks the run.
///
/// # Errors
/// If the plan is out of bounds or its notes are not a valid [`Setup`].
pub fn judge<M: Chat>(
    make: impl Fn(Config) -> M + Clone,
    plan: &Plan,
) -> Result<Judged, PlanError> {
    subject::judge(&ChatServers::new(make), plan)
}

/// Runs the plan of a seed on servers created by `make`, as a sweep does.
///
/// # Panics
/// If the generated plan is out of bounds.
pub fn run_seed<M: Chat>(
    make: impl Fn(Config) -> M + Clone,
    seed: u64,
    profile: Profile,
) -> Judged {
    subject::run_seed(&ChatServers::new(make), seed, profile)
}
