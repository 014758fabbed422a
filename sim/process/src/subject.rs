//! Runs any protocol in processes, for sweeps and command lines.

use crate::observer::MachineObserver;
use crate::process::Process;
use chatroom_machine::{Conn, ListenerId, RemoteId};
use chatroom_sim::disk::SimDisk;
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use chatroom_sim::trace::Record;

/// A world (the creator of a simulated run's servers) whose servers run in [`Process`]es.
#[derive(Clone, Copy, Debug)]
pub struct Processes<W, const INJECTED_BUG: u8 = 0>(W);

impl<W: World, const INJECTED_BUG: u8> World for Processes<W, INJECTED_BUG> {
    type Machine = Process<W::Machine, INJECTED_BUG>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        self.spawn_on(args, &mut || SimDisk::new(Choice::seed(args.seed)))
    }

    fn spawn_on(&self, args: &Spawn, disk: &mut dyn FnMut() -> SimDisk) -> Self::Machine {
        Process::new(self.0.spawn(args), args, disk())
    }

    fn route(&self, from: Host, to: RemoteId) -> Option<(Host, ListenerId)> {
        self.0.route(from, to)
    }

    fn describe(&self, message: &[u8]) -> Option<String> {
        self.0.describe(message)
    }

    fn describe_settings(&self) -> Option<String> {
        self.0.describe_settings()
    }

    fn finished(&self, process: &mut Self::Machine) -> Option<Conn> {
        process.take_end()
    }

    fn resets(&self, process: &mut Self::Machine, socket: Conn) -> bool {
        process.take_reset(socket)
    }
}

/// A protocol that runs under the production driver, with its own plans and checker.
#[derive(Clone, Copy, Debug)]
pub struct Driven<S, const INJECTED_BUG: u8 = 0>(S);

impl<S: Subject> Driven<S> {
    /// Creates a subject (a system under test) that runs `subject` under the production driver.
    pub const fn new(subject: S) -> Self {
        Self(subject)
    }
}

impl<S: Subject, const INJECTED_BUG: u8> Driven<S, INJECTED_BUG> {
    /// Injects bug number `INJECTED_BUG` into the driver, to test that a sweep finds it: 1 loses a
    /// wake-up, 2 closes without lingering, 3 suspects a peer whose bytes are unread.
    #[doc(hidden)]
    pub const fn flawed(subject: S) -> Self {
        Self(subject)
    }
}

impl<S: Subject, const INJECTED_BUG: u8> Subject for Driven<S, INJECTED_BUG> {
    type World = Processes<S::World, INJECTED_BUG>;
    type Judge = MachineObserver<S::Judge>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        self.0.draft(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self::World, Self::Judge), PlanError> {
        let (world, checker) = self.0.prepare(plan)?;
        Ok((Processes(world), MachineObserver::new(checker)))
    }

    fn checks_trial_runs(&self) -> bool {
        self.0.checks_trial_runs()
    }

    fn default_profile(&self) -> Profile {
        self.0.default_profile()
    }

    fn options(&self) -> String {
        format!("{} --driver real", self.0.options())
    }

    fn advice(plan: &Plan) -> Vec<String> {
        S::advice(plan)
    }

    fn known_notes(&self) -> Option<&[&str]> {
        self.0.known_notes()
    }

    fn offers_quiet_start(&self) -> bool {
        self.0.offers_quiet_start()
    }

    fn sometimes(checker: Self::Judge) -> Sometimes {
        S::sometimes(checker.into_inner())
    }

    fn log(record: &Record) -> Option<String> {
        S::log(record)
    }
}
