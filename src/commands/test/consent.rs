//! The user's permission to run tests on a system that can't confine them.
//!
//! It is a file, which reaches pytest, `cargo test` and an editor's test runner alike: either
//! `.chatroom-allow-unconfined` in a project, or `chatroom/allow-unconfined` under `~/.config` for
//! one user or under `/etc/xdg` for all. It never turns off a sandbox that is available.

use super::confinement::MANUAL;
use chatroom_host::failure::Failure;
use chatroom_host::output::shell_path;
use rustix::process::geteuid;
use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path, PathBuf};

const PROJECT_FILE: &str = ".chatroom-allow-unconfined";
const SETTING: &str = "allow-unconfined";

/// Fails unless the user has given it, for all projects or for that of `application`.
pub(super) fn require(application: &Path, why: &str) -> Result<(), Failure> {
    let settings = settings_folder();
    let mut all_settings = settings.iter().cloned().chain(system_settings_folders());
    // An executable may be built outside its project.
    let places = [application, Path::new(".")].map(path::absolute);
    let mut folders = places.iter().flatten().flat_map(|place| place.ancestors());
    if all_settings.any(|folder| folder.join(SETTING).is_file()) || folders.any(has_project_file) {
        return Ok(());
    }
    let for_user = settings.map_or_else(String::new, |folder| {
        let file = shell_path(folder.join(SETTING));
        let folder = shell_path(folder);
        format!(", or `mkdir -p {folder} && touch {file}` for all your projects")
    });
    Err(Failure::usage(
        format!(
            "this system cannot confine a test ({why}), so a subprocess, a C library or an \
             executable could change real files and reach real services"
        ),
        format!(
            "if your tests mock those, run `touch {PROJECT_FILE}` in the project's root{for_user}, \
             or pass --allow-unconfined; {MANUAL}"
        ),
    ))
}

fn settings_folder() -> Option<PathBuf> {
    let chosen = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let usual = env::home_dir().map(|home| home.join(".config"));
    let mut folders = chosen.into_iter().chain(usual);
    Some(folders.find(|path| path.is_absolute())?.join("chatroom"))
}

fn system_settings_folders() -> Vec<PathBuf> {
    let chosen = env::var_os("XDG_CONFIG_DIRS").filter(|list| !list.is_empty());
    let list = chosen.unwrap_or_else(|| "/etc/xdg".into());
    let folders = env::split_paths(&list).filter(|path| path.is_absolute());
    folders.map(|folder| folder.join("chatroom")).collect()
}

fn has_project_file(folder: &Path) -> bool {
    const WRITABLE_BY_ALL: u32 = 0o002;
    let (Ok(file), Ok(folder)) = (folder.join(PROJECT_FILE).metadata(), folder.metadata()) else {
        return false;
    };
    // In a folder such as /tmp, another user's file says nothing about this user.
    file.uid() == geteuid().as_raw() || folder.mode() & WRITABLE_BY_ALL == 0
}
