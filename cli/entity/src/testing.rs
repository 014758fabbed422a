//! Unit tests of handlers, and simulations of a whole application under faults.
//!
//! A [`Harness`] runs one entity without a server. [`simulate`] runs `chatroom test`, which checks
//! the invariants of an [`App`](crate::App) while servers crash and calls are repeated.

mod generator;
mod harness;
pub(crate) mod mocks;
mod random;
pub(crate) mod simulation;
mod workload;
mod world;

pub use harness::Harness;
pub use random::Random;
pub use workload::Workload;
pub use world::{Completed, World};

use std::env;
use std::path::Path;
use std::process::Command;

/// Runs `chatroom test` on an application's executable, with this number of seeds.
///
/// In a file under `tests/`, `env!("CARGO_BIN_EXE_name")` gives the executable. The program
/// `chatroom` is taken from the variable `CHATROOM_TEST_BINARY`, or else from `PATH`.
///
/// # Panics
/// Panics with the simulator's report if it finds a violation or can't run.
#[track_caller]
pub fn simulate(executable: impl AsRef<Path>, seeds: u64) {
    let program = env::var_os("CHATROOM_TEST_BINARY").filter(|path| !path.is_empty());
    let mut command = Command::new(program.unwrap_or_else(|| "chatroom".into()));
    command
        .arg("test")
        .arg(executable.as_ref())
        .args(["--seeds", &seeds.to_string()]);
    match command.output() {
        Ok(output) => assert!(
            output.status.success(),
            "{command:?} ended with {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        ),
        Err(error) => panic!(
            "can't run {command:?}: {error}; put `chatroom` on PATH, or its path in CHATROOM_TEST_BINARY"
        ),
    }
}
