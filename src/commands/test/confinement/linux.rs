//! The two levels of confinement on Linux.
//!
//! Namespaces give a worker its own files and network. Where they are forbidden, Landlock denies
//! writes. At both levels, a seccomp filter denies what is left.

mod changes;
mod descriptors;
mod filter;
mod namespaces;
mod view;

use chatroom_test::ApplicationTest;
use filter::Filter;
use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError,
    Scope, path_beneath_rules,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

/// The devices that have no effect.
const DEVICES: [&str; 5] = [
    "/dev/null",
    "/dev/zero",
    "/dev/full",
    "/dev/random",
    "/dev/urandom",
];

/// Gives this process a private copy of all files but the `shared` folders, and a network of its
/// own. `scratch` must be an empty folder, and stays so for other processes.
pub(super) fn enter_copy(scratch: &Path, shared: &[PathBuf]) -> io::Result<()> {
    namespaces::enter()?;
    let read_only = view::enter(scratch, shared)?;
    let mut filter = Filter::default();
    // A read-only mount protects neither its sockets nor its named pipes.
    if !read_only.is_empty() {
        filter.deny_unix_sockets();
    }
    let private = all_but(Path::new("/"), &read_only);
    restrict([&private, shared].concat(), filter)
}

/// Has a test undo what a run changes in the copy of its worker.
pub(super) fn watch_copies(test: &mut ApplicationTest) {
    test.watch_private_files(changes::watch);
}

/// Lets this process write only in `scratch` and the `shared` folders, and connect to nothing.
pub(super) fn enter_read_only(scratch: &Path, shared: &[PathBuf]) -> io::Result<()> {
    if strict().handle_access(AccessFs::WriteFile).is_err() {
        return Err(io::Error::other("the kernel offers no Landlock"));
    }
    let mut filter = Filter::default();
    filter.deny_communication();
    filter.ignore_changes_of_metadata();
    if strict().handle_access(AccessFs::Truncate).is_err() {
        filter.deny_truncation();
    }
    restrict([&[scratch.into()], shared].concat(), filter)
}

/// Returns a ruleset that refuses whatever this kernel lacks.
fn strict() -> Ruleset {
    Ruleset::default().set_compatibility(CompatLevel::HardRequirement)
}

/// Returns the largest parts of `path` that contain none of the `excluded` folders.
fn all_but(path: &Path, excluded: &[PathBuf]) -> Vec<PathBuf> {
    if excluded.iter().any(|folder| folder == path) || path.is_symlink() {
        Vec::new()
    } else if excluded.iter().any(|folder| folder.starts_with(path)) {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        entries
            .flat_map(|entry| all_but(&entry.path(), excluded))
            .collect()
    } else {
        vec![path.into()]
    }
}

fn restrict(mut writable: Vec<PathBuf>, mut filter: Filter) -> io::Result<()> {
    close_inherited().map_err(failed("/proc/self/fd"))?;
    drop_capabilities().map_err(failed("capabilities"))?;
    if strict().scope(Scope::Signal).is_err() {
        filter.deny_signals();
    }
    let streams = ["/proc/self/fd/1", "/proc/self/fd/2"].map(PathBuf::from);
    // Landlock ignores pipes, and takes no rule for one.
    writable.extend(streams.into_iter().filter(|stream| stream.is_file()));
    writable.extend(DEVICES.map(PathBuf::from));
    apply_landlock(&writable).map_err(failed("Landlock"))?;
    filter.apply().map_err(failed("seccomp"))
}

/// Denies other writes, and signals to other processes, as far as this kernel can.
fn apply_landlock(writable: &[PathBuf]) -> Result<(), RulesetError> {
    let writes = AccessFs::from_write(ABI::V5);
    Ruleset::default()
        .handle_access(writes)?
        .scope(Scope::Signal)?
        .create()?
        .add_rules(path_beneath_rules(writable, writes))?
        .restrict_self()
        .map(drop)
}

/// Closes what the user's shell has left open, since no confinement covers an open file.
fn close_inherited() -> io::Result<()> {
    let names = fs::read_dir("/proc/self/fd")?.flatten();
    let open: Vec<RawFd> = names
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        // One of them was the listing's own.
        let _ = nix::unistd::close(descriptor);
    }
    Ok(())
}

/// Leaves root its power over files and users, but not over mounts, clocks or the kernel. The
/// filter keeps a later program from regaining any.
fn drop_capabilities() -> rustix::io::Result<()> {
    let kept = CapabilitySet::CHOWN
        | CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::DAC_READ_SEARCH
        | CapabilitySet::FOWNER
        | CapabilitySet::FSETID
        | CapabilitySet::SETGID
        | CapabilitySet::SETUID
        | CapabilitySet::NET_BIND_SERVICE;
    let mut sets = capabilities(None)?;
    sets.effective &= kept;
    sets.permitted &= kept;
    sets.inheritable &= kept;
    set_capabilities(None, sets)
}

/// Returns a function that names the step at which an error has happened.
fn failed<E: fmt::Display>(step: impl fmt::Display) -> impl FnOnce(E) -> io::Error {
    move |error| io::Error::other(format!("{step}: {error}"))
}
