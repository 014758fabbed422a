//! The directory for a server's files, and the search for data that it stored under another name.

use crate::commit_by::CommitBy;
use crate::failure::Failure;
use crate::site::Site;
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::ListenerId;
use std::env;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Returns the directory for one server's files: `DIR/HOST/BASE-PROTOCOL-ID`, or
/// `DIR/GRID-PROTOCOL-ID` if the grid has a name, so that all servers on a machine can share DIR.
/// The default for DIR is `state` in the `target` directory in which cargo built the program.
///
/// # Errors
/// There is no DIR, or the server would start without data although DIR has some that is probably
/// its own: its grid, address or port had another name then.
pub(crate) fn directory(
    state: Option<&Path>,
    site: &Site,
    protocol: &str,
) -> Result<PathBuf, Failure> {
    let name = |all: &Path| all.join(format!("{}-{protocol}-{}", site.files, site.id));
    let Some(all) = state else {
        // The labs' scripts use that one, and remove what they left there.
        return default_state_directory()
            .map(|all| name(&all))
            .ok_or_else(|| {
                Failure::usage(
                    "this protocol needs a directory for persistent state",
                    "set --state DIR",
                )
            });
    };
    let own = name(all);
    if own.exists() {
        return Ok(own);
    }
    if has_log(all) {
        return Err(Failure::usage(
            format!(
                "--state {}: this is the folder of one server",
                all.display()
            ),
            "give the directory that contains the folders of all servers",
        ));
    }
    match stored_before(all, site, protocol) {
        None => Ok(own),
        Some(other) => Err(Failure::refused(
            format!(
                "server {} would start without data in {}, but {} has data of a server with the same \
                 id or address",
                site.id,
                own.display(),
                other.display()
            ),
            format!(
                "rename that folder to keep its data; if another server owns it, create the new one: \
                 mkdir -p {}",
                own.display()
            ),
        )),
    }
}

/// Checks that a server of agents has stored nothing with group agents if it has none now, or the other way
/// round: its log has another name and format then, and it would begin without its data.
pub(crate) fn check_groups(folder: &Path, has_groups: bool) -> Result<(), Failure> {
    let (log, how) = match has_groups {
        true => (
            "agents-",
            "without group agents, and the grid's file has one",
        ),
        false => (
            "services-",
            "with group agents, and the grid's file has none",
        ),
    };
    match has_file(folder, log) {
        false => Ok(()),
        true => Err(Failure::refused(
            format!("{} was written {how}", folder.display()),
            "undo that change of the file: a grid has group agents from its first start, or never",
        )),
    }
}

/// Checks that a server of atomic commit has stored nothing with the other algorithm, whose log it would not
/// read. A folder with both logs is from a release that did not check this.
pub(crate) fn check_algorithm(folder: &Path, by: CommitBy) -> Result<(), Failure> {
    let [own, other, then] = match by {
        CommitBy::ThreePhases => ["dt-log-", "outcomes-", "paxos or 2pc"],
        CommitBy::TwoPhases | CommitBy::Paxos => ["outcomes-", "dt-log-", "3pc"],
    };
    match has_file(folder, other) && !has_file(folder, own) {
        false => Ok(()),
        true => Err(Failure::refused(
            format!("{} was written with --commit {then}", folder.display()),
            "start the server as before, or remove that folder to begin with an empty playlist",
        )),
    }
}

fn has_file(folder: &Path, prefix: &str) -> bool {
    let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.any(|it| it.file_name().to_string_lossy().starts_with(prefix))
}

/// Returns `target/state` if the program lies in a `target` directory.
#[must_use]
pub fn default_state_directory() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let target = program.ancestors().find(|path| path.ends_with("target"))?;
    Some(target.join("state"))
}

/// Returns the folder in `all`, or in one of its folders, that probably has this server's data.
fn stored_before(all: &Path, site: &Site, protocol: &str) -> Option<PathBuf> {
    let folders = folders(all);
    let below = folders.iter().flat_map(|folder| self::folders(folder));
    let mut found: Vec<_> = folders.iter().cloned().chain(below).collect();
    found.retain(|folder| {
        let id = id_of(folder, protocol);
        id.is_some_and(|id| is_same(site, id, &addresses(folder)))
            && has_log(folder)
            && !is_in_use(folder)
    });
    found.into_iter().min()
}

fn folders(within: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(within).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

/// Returns the id of the server whose folder has this name.
fn id_of(folder: &Path, protocol: &str) -> Option<u32> {
    let (name, id) = folder.file_name()?.to_str()?.rsplit_once('-')?;
    let named = name.strip_suffix(protocol)?.ends_with('-');
    id.parse().ok().filter(|_| named)
}

/// Returns the addresses on which the server listened that used a folder last. Earlier releases did
/// not write them down.
fn addresses(folder: &Path) -> Vec<SocketAddr> {
    let text = fs::read_to_string(folder.join("addresses")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns whether `site` is probably the server that had this id and these addresses. Other servers
/// that share the directory differ in their id, or in both ports.
fn is_same(site: &Site, id: u32, before: &[SocketAddr]) -> bool {
    let before = |listener: ListenerId| before.get(usize::from(listener.0));
    let (Some(links), Some(clients)) = (before(LINKS), before(MASTERS)) else {
        return id == site.id;
    };
    let is_open = |address: &SocketAddr| address.ip().is_unspecified();
    if id != site.id {
        // Containers listen on the same open address.
        return *links == site.links && links.port() != 0 && !is_open(links);
    }
    let port = |one: &SocketAddr, other: &SocketAddr| one.port() == other.port() && one.port() != 0;
    let host = |one: &SocketAddr, other: &SocketAddr| {
        one.ip() == other.ip() || is_open(one) || is_open(other)
    };
    match (port(links, &site.links), port(clients, &site.clients)) {
        // Even at another host.
        (true, true) => true,
        (true, false) => host(links, &site.links),
        (false, true) => host(clients, &site.clients),
        (false, false) => false,
    }
}

/// Returns whether a folder has a log of records, or cannot be read.
fn has_log(folder: &Path) -> bool {
    let mut entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        // A server that starts at the same time may have created it since.
        Err(error) => return error.kind() != ErrorKind::NotFound && folder.exists(),
    };
    entries.any(|entry| {
        let name = entry.map(|entry| entry.file_name()).unwrap_or_default();
        let name = name.to_str().and_then(|name| name.strip_suffix(".log"));
        let number = name.and_then(|name| name.rsplit_once('-'));
        number.is_some_and(|(_, digits)| digits.len() == 20 && digits.parse::<u64>().is_ok())
    })
}

/// Returns whether a running server has locked the folder.
fn is_in_use(folder: &Path) -> bool {
    [folder.to_owned(), folder.join("lock")].iter().any(|path| {
        let file = File::open(path);
        file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    })
}
