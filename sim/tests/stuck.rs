//! A sweep names the seed that hangs or ends the process. Each test runs itself as that process.

use chatroom_sim::sweep::{Sweep, Verdict};
use std::io::{BufRead, BufReader};
use std::process::{self, Command, Stdio};
use std::{env, thread};

const IS_CHILD: &str = "IS_STUCK_SWEEP";

/// Sweeps in a process in which seed 7 calls `fail`, and returns the first line that names a seed.
fn complaint(test: &str, fail: fn() -> !) -> String {
    if env::var_os(IS_CHILD).is_some() {
        let seeds = 5..9;
        let jobs = 1;
        let time = None;
        let run = |seed| {
            if seed == 7 {
                fail()
            } else {
                Verdict::default()
            }
        };
        let _ = Sweep { seeds, jobs, time }.run(run, &mut |_| {});
        unreachable!("seed 7 does not return");
    }
    let mut child = Command::new(env::current_exe().unwrap())
        .args([test, "--nocapture"])
        .env(IS_CHILD, "1")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let line = lines.find_map(|line| line.ok().filter(|line| line.contains("seed 7")));
    child.kill().unwrap();
    child.wait().unwrap();
    line.unwrap_or_default()
}

#[test]
fn a_seed_that_ends_the_process_is_named() {
    // Like an abort, this runs no destructor, but it leaves no core file.
    let line = complaint("a_seed_that_ends_the_process_is_named", || process::exit(3));
    assert_eq!(line, "error: the process ended while it ran seed 7");
}

#[test]
fn a_seed_that_panics_outside_the_engine_is_named() {
    let line = complaint("a_seed_that_panics_outside_the_engine_is_named", || {
        panic!("no plan")
    });
    assert_eq!(line, "error: seed 7 caused that panic");
}

#[test]
fn a_seed_that_hangs_is_named() {
    let line = complaint("a_seed_that_hangs_is_named", || {
        loop {
            thread::park();
        }
    });
    assert!(line.starts_with("warning: seed 7 has made no progress"));
}
