//! Chooses a server's state directory, and keeps the server from starting empty when its data is
//! stored under another name.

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
/// DIR, HOST and BASE are the values of `--state`, `--host` and `--base-port`. The default for DIR
/// is `state` in the `target` directory in which cargo built the program.
///
/// # Errors
/// There is no DIR, or DIR is itself the folder of one server. Or the server would start empty
/// although another folder in DIR probably holds its data, from before a change of the grid's name,
/// the address or the port.
pub(crate) fn directory(
    state: Option<&Path>,
    site: &Site,
    protocol: &str,
) -> Result<PathBuf, Failure> {
    let name = |all: &Path| all.join(format!("{}-{protocol}-{}", site.state_prefix, site.id));
    let Some(all) = state else {
        // The default directory needs no checks: it is for the labs' scripts, which clean it up.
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
    match find_former_folder(all, site, protocol) {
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

/// Returns `target/state` if the program lies in a `target` directory.
#[must_use]
pub fn default_state_directory() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let target = program.ancestors().find(|path| path.ends_with("target"))?;
    Some(target.join("state"))
}

/// Searches two levels of the directory `all` for an unused folder that probably holds this
/// server's data.
fn find_former_folder(all: &Path, site: &Site, protocol: &str) -> Option<PathBuf> {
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

/// Parses the server id from a folder name that ends in `-PROTOCOL-ID`.
fn id_of(folder: &Path, protocol: &str) -> Option<u32> {
    let (name, id) = folder.file_name()?.to_str()?.rsplit_once('-')?;
    let named = name.strip_suffix(protocol)?.ends_with('-');
    id.parse().ok().filter(|_| named)
}

/// Returns the listening addresses of the server that last used `folder`. The list is empty if an
/// earlier release wrote the folder, since those did not store addresses.
fn addresses(folder: &Path) -> Vec<SocketAddr> {
    let text = fs::read_to_string(folder.join("addresses")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns whether `site` is probably the server that had this id and these addresses. Other
/// servers that share the directory differ in their id, or in both ports.
fn is_same(site: &Site, id: u32, before: &[SocketAddr]) -> bool {
    let before = |listener: ListenerId| before.get(usize::from(listener.0));
    let (Some(links), Some(clients)) = (before(LINKS), before(MASTERS)) else {
        return id == site.id;
    };
    let is_wildcard = |address: &SocketAddr| address.ip().is_unspecified();
    if id != site.id {
        // A wildcard address proves nothing, because servers in different containers share it.
        return *links == site.links && links.port() != 0 && !is_wildcard(links);
    }
    let port = |one: &SocketAddr, other: &SocketAddr| one.port() == other.port() && one.port() != 0;
    let host = |one: &SocketAddr, other: &SocketAddr| {
        one.ip() == other.ip() || is_wildcard(one) || is_wildcard(other)
    };
    match (port(links, &site.links), port(clients, &site.clients)) {
        // With the same id and ports, it is the same server even if its IP address has changed.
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
        // The folder may exist by now, if another server that is starting has just created it.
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
