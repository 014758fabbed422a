//! Unit tests of handlers, and simulations of a whole application under faults.
//!
//! A [`Harness`] runs one entity without a server. [`simulate`] runs `chatroom test`, which checks
//! the invariants of an [`App`](crate::App) while servers crash and calls are retried. A
//! [`Rehearsal`] runs the same simulation across a deploy, or from a backup.

mod generator;
mod harness;
pub(crate) mod mocks;
mod random;
pub(crate) mod renames;
mod session;
pub(crate) mod simulation;
mod workload;
mod world;

pub use harness::Harness;
pub use random::Random;
pub use session::Session;
pub use workload::Workload;
pub use world::{Completed, Snapshot, World};

use std::env;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Runs `chatroom test` on an application's executable, with this number of seeds. It prints
/// nothing; [`Rehearsal::run`] shows the summary.
///
/// In a file under `tests/`, `env!("CARGO_BIN_EXE_name")` gives the executable. The program
/// `chatroom` is taken from the environment variable `CHATROOM_TEST_BINARY`, or else from `PATH`.
///
/// # Panics
/// Panics with the simulator's report if it finds a violation, has an error that the application
/// does not [accept](crate::App::accept_warning), or can't run.
#[track_caller]
pub fn simulate(executable: impl AsRef<Path>, seeds: u64) {
    Rehearsal::new(executable).summary(seeds);
}

/// [`simulate`] with the options that rehearse a deploy.
///
/// ```no_run
/// # use chatroom_entity::testing::Rehearsal;
/// let rehearsal = Rehearsal::new("target/debug/shop").old("deployed/shop");
/// rehearsal.backup("shop.backup").run(100);
/// ```
///
/// The two executables run in separate processes, which limits the test:
///
/// - **Each version has its own mocks, with their own memory.** If the new code repeats a request
///   that the old code made, the new mock sees it for the first time, and may answer differently.
///   The test therefore can't detect that a deploy has changed an idempotency key. Where both
///   versions must get the same answer, compute it from the request alone.
/// - An `at_rest` invariant that fails after it has read `world.memory` is *set aside*: the summary
///   shows an error that you can accept, instead of a violation. Keep such checks in separate invariants.
/// - `world.calls` omits calls that the entity's `Call` enum can't deserialize. If such a call
///   succeeded on the other version, an invariant that has read that type's calls is also set
///   aside.
///
/// A rehearsal deserializes every stored state, but a `LazyMap` item only when a handler or an
/// invariant asks for it. If a map's value type has changed, add an invariant that iterates over
/// the map.
#[derive(Debug)]
#[must_use = "a rehearsal does nothing until `run` is called"]
pub struct Rehearsal(Command);

impl Rehearsal {
    /// Creates a rehearsal for the new version's executable.
    pub fn new(executable: impl AsRef<Path>) -> Self {
        let program = env::var_os("CHATROOM_TEST_BINARY").filter(|path| !path.is_empty());
        let command = Command::new(program.unwrap_or_else(|| "chatroom".into()));
        Self(command).with("test").with(executable.as_ref())
    }

    /// Starts each run with the currently deployed executable, as `--old` does.
    pub fn old(self, executable: impl AsRef<Path>) -> Self {
        self.with("--old").with(executable.as_ref())
    }

    /// Also rolls back to the old version, as `--rollback` does.
    pub fn rollback(self) -> Self {
        self.with("--rollback")
    }

    /// Starts each run with entities from a backup, as `--from` does.
    pub fn backup(self, file: impl AsRef<Path>) -> Self {
        self.with("--from").with(file.as_ref())
    }

    /// Lets the application change the real files in a directory, as `--share` does. The test's
    /// sandbox protects all others.
    pub fn share(self, folder: impl AsRef<Path>) -> Self {
        self.with("--share").with(folder.as_ref())
    }

    /// Sets how much time a run from a backup simulates, as `--horizon` does.
    pub fn horizon(self, time: Duration) -> Self {
        self.with("--horizon")
            .with(format!("{}ms", time.as_millis()))
    }

    /// Makes a warning fail the test too, as `--deny-warnings` does, unless the application
    /// [accepts](crate::App::accept_warning) it.
    pub fn deny_warnings(self) -> Self {
        self.with("--deny-warnings")
    }

    /// Runs this number of seeds, and prints the summary with its warnings.
    ///
    /// # Panics
    /// As for [`simulate`].
    #[track_caller]
    pub fn run(self, seeds: u64) {
        print!("{}", self.summary(seeds));
    }

    #[track_caller]
    fn summary(self, seeds: u64) -> String {
        let Self(mut command) = self.with("--seeds").with(seeds.to_string());
        let version = Command::new(command.get_program())
            .arg("--version")
            .output();
        assert!(
            !version.is_ok_and(|version| version.stdout.starts_with(b"chatroom 0.1.")),
            "{command:?} would run the application without a sandbox: expected version 0.2 or later"
        );
        let output = match command.output() {
            Ok(output) => output,
            Err(error) => panic!(
                "can't run {command:?}: {error}; put `chatroom` on PATH, or its path in CHATROOM_TEST_BINARY"
            ),
        };
        let status = output.status;
        let report = [output.stdout, output.stderr].concat();
        let report = String::from_utf8_lossy(&report);
        assert!(
            status.success(),
            "{command:?} ended with {status}\n{report}"
        );
        report.into_owned()
    }

    fn with(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.0.arg(argument);
        self
    }
}
