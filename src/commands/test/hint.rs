//! The command that replays a failure, as it can be pasted into a shell.

use super::old::Old;
use super::{HANG_AFTER, Test, is_under_simulate};
use chatroom_host::output::{shell_path, shell_word};
use chatroom_test::Counterexample;
use std::path::{self, Path};
use std::time::Duration;
use std::{env, fs};

/// Python's `simulate` sets this variable to the folders that only the test runner has on its path.
const SEARCH_PATH: &str = "_ENTITY_TEST_SEARCH_PATH";

/// Returns the command with each option that the plan does not replace.
pub(super) fn replay(
    test: &Test,
    old: Option<&Old>,
    found: &Counterexample,
    plan: &Path,
) -> String {
    let mut words = Vec::new();
    if let Some(folders) = env::var_os(SEARCH_PATH).filter(|folders| !folders.is_empty()) {
        words.push(format!("PYTHONPATH={}", shell_word(folders)));
    }
    words.push(format!("chatroom test {}", file(&test.application)));
    let mut add = |option: &str, value: String| words.push(format!("--{option} {value}"));
    match old {
        Some(Old::File(old)) => add("old", file(old)),
        Some(Old::Revision(_, pinned)) => add("old", shell_word(pinned)),
        None => {}
    }
    if let Some(backup) = test.from.as_ref().filter(|_| found.needs_backup()) {
        add("from", file(backup));
    }
    for tests in &test.tests {
        add("tests", file(tests));
    }
    if let Some(grid) = &test.grid {
        add("grid", file(grid));
    }
    if time(test.hang_after) != HANG_AFTER {
        add("hang-after", time(test.hang_after));
    }
    if let Some(timeout) = test.call_timeout {
        add("call-timeout", time(timeout));
    }
    for folder in &test.confinement.share {
        add("share", file(folder));
    }
    add("replay", file(plan));
    if test.confinement.allow_unconfined {
        words.push("--allow-unconfined".into());
    }
    words.join(" ")
}

fn file(path: &Path) -> String {
    match path::absolute(path) {
        Ok(absolute) if has_left_the_shells_folder() => shell_path(absolute),
        Ok(_) | Err(_) => shell_path(path),
    }
}

/// Returns whether a Python test has changed its folder, which leaves the shell's `PWD` as it is.
fn has_left_the_shells_folder() -> bool {
    let shells = env::var_os("PWD").and_then(|folder| fs::canonicalize(folder).ok());
    is_under_simulate() && shells != fs::canonicalize(".").ok()
}

fn time(time: Duration) -> String {
    match time.subsec_millis() {
        0 => format!("{}s", time.as_secs()),
        _ => format!("{}ms", time.as_millis()),
    }
}
