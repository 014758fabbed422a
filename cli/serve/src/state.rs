//! Keeps a server from ignoring the log that another form of its protocol has written.

use crate::commit_by::CommitBy;
use chatroom_host::failure::Failure;
use std::fs;
use std::path::Path;

/// Rejects a state directory that was written with group agents (agents that are whole protocols)
/// if the grid now has none, and vice versa. The log's name and format differ between the two
/// cases, so the server would start without its data.
pub(crate) fn check_groups(folder: &Path, has_groups: bool) -> Result<(), Failure> {
    let (log, how) = if has_groups {
        (
            "agents-",
            "without group agents, and the grid's file has one",
        )
    } else {
        (
            "services-",
            "with group agents, and the grid's file has none",
        )
    };
    if has_file(folder, log) {
        Err(Failure::refused(
            format!("{} was written {how}", folder.display()),
            "undo that change of the file: whether a grid has group agents is fixed at its first start",
        ))
    } else {
        Ok(())
    }
}

/// Rejects a state directory that was written with another `--commit` algorithm, whose log the
/// server would ignore. A directory with both logs is accepted, because it comes from a release
/// without this check.
pub(crate) fn check_algorithm(folder: &Path, by: CommitBy) -> Result<(), Failure> {
    let [own, other, then] = match by {
        CommitBy::ThreePhases => ["dt-log-", "outcomes-", "paxos or 2pc"],
        CommitBy::TwoPhases | CommitBy::Paxos => ["outcomes-", "dt-log-", "3pc"],
    };
    if has_file(folder, other) && !has_file(folder, own) {
        Err(Failure::refused(
            format!("{} was written with --commit {then}", folder.display()),
            "start the server as before, or remove that folder to begin with an empty playlist",
        ))
    } else {
        Ok(())
    }
}

fn has_file(folder: &Path, prefix: &str) -> bool {
    let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with(prefix))
}
