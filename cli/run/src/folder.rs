//! The state folder of local servers, and the grid file in it.
//!
//! The file belongs to the user once it exists. Only new types are appended to it, and addresses
//! replaced if the command line asks for others.

mod edits;

use crate::options::LocalOptions;
use crate::python::top_package;
use crate::site::address;
use chatroom_host::failure::Failure;
use chatroom_host::input;
use chatroom_serve::GridFile;
use edits::{add_types, move_addresses, new_document};
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{self, Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};
use toml_edit::DocumentMut;
use tracing::warn;

/// How long the processes of a previous run, which may just have been killed, get to release their
/// lock and ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const HINT: &str = "--state chooses another folder";

#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    /// The `listen` and `clients` addresses of each server.
    servers: Vec<[SocketAddr; 2]>,
    /// The same, as in the grid file. Empty for a new folder.
    stored: Vec<[SocketAddr; 2]>,
    lock: Option<File>,
}

impl Folder {
    /// Combines the options with the folder's grid file, if there is one. Changes nothing.
    pub(crate) fn read(application: &Path, options: &LocalOptions) -> Result<Self, Failure> {
        let path = options
            .state
            .clone()
            .unwrap_or_else(|| default_path(application));
        let grid = path.join("grid.toml");
        let mut stored = Vec::new();
        if grid.exists() {
            let file = GridFile::read(&grid)?;
            for id in 0..file.servers() {
                let get =
                    |name| address(&file, id, name).map_err(|failure| failure.at(grid.display()));
                stored.push([get("listen")?, get("clients")?]);
            }
        }
        let mut servers = stored.clone();
        if stored.is_empty() {
            let addresses = |id| [3000, 10000].map(|base| (Ipv4Addr::LOCALHOST, base + id).into());
            servers = (0..options.servers.unwrap_or(1)).map(addresses).collect();
        } else if let Some(count) = options
            .servers
            .filter(|count| usize::from(*count) != stored.len())
        {
            return Err(Failure::usage(
                format!(
                    "--servers {count}: expected {}, as in {}",
                    stored.len(),
                    grid.display()
                ),
                "--state chooses another folder; `chatroom backup` and `restore` move the data there",
            ));
        }
        for (id, addresses) in (0..).zip(&mut servers) {
            for (address, base) in addresses.iter_mut().zip([options.base_port, options.port]) {
                address.set_ip(options.host.unwrap_or(address.ip()));
                address.set_port(base.map_or(address.port(), |base| base.saturating_add(id)));
            }
        }
        Ok(Self {
            path,
            servers,
            stored,
            lock: None,
        })
    }

    pub(crate) fn grid(&self) -> PathBuf {
        self.path.join("grid.toml")
    }

    pub(crate) fn client_addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|[_, clients]| *clients).collect()
    }

    /// Locks the folder, and creates or updates its grid file.
    pub(crate) fn prepare(&mut self, types: &[String]) -> Result<(), Failure> {
        let lock =
            fs::create_dir_all(&self.path).and_then(|()| File::create(self.path.join("lock")));
        let lock = lock.map_err(failed(&self.path))?;
        until_released(|| lock.try_lock()).map_err(|error| match error {
            fs::TryLockError::WouldBlock => {
                Failure::denied("another `chatroom run` uses this folder", HINT)
                    .at(self.path.display())
            }
            fs::TryLockError::Error(error) => failed(&self.path)(error),
        })?;
        self.lock = Some(lock);
        // Otherwise the workers could get the tasks of another application that has these ports.
        let listeners = self
            .servers
            .iter()
            .flat_map(|addresses| addresses.iter().rev())
            .map(|address| {
                until_released(|| TcpListener::bind(address)).map_err(|error| {
                    Failure::denied(
                        format!("cannot listen on {address}: {error}"),
                        "choose other ports, as with --port 10100 --base-port 3100",
                    )
                })
            });
        listeners.collect::<Result<Vec<_>, _>>()?;

        let grid = self.grid();
        if self.stored.is_empty() {
            let mut document = new_document(&self.servers);
            add_types(&mut document, types, self.servers.len());
            replace(&grid, &document.to_string())?;
        } else if self.stored != self.servers {
            let moves = self.stored.as_flattened().iter().copied();
            let moves = moves.zip(self.servers.as_flattened().iter().copied());
            edit(&grid, |document| {
                move_addresses(document, moves.collect());
                true
            })?;
        }
        Ok(())
    }
}

/// Returns `bank.state` for `bank.py`, and `shop.main.state` for `main.py` in the package `shop`.
fn default_path(application: &Path) -> PathBuf {
    let plain = Path::new(application.file_name().unwrap_or_default()).with_extension("state");
    let Some(qualified) = module_name(application).map(|name| PathBuf::from(name + ".state"))
    else {
        return plain;
    };
    // Version 0.1.0 knew no packages, and its data must not seem lost.
    if plain.exists() && !qualified.exists() {
        let old = plain.display();
        let new = qualified.display();
        warn!("using {old}; rename it to {new}, or pass --state if it is another application's");
        return plain;
    }
    qualified
}

/// Returns the dotted name of a Python file in a package.
fn module_name(file: &Path) -> Option<String> {
    file.extension().filter(|extension| *extension == "py")?;
    // The folder's real name counts, also if the path has `..`.
    let folder = fs::canonicalize(path::absolute(file).ok()?.parent()?).ok()?;
    let module = folder.join(file.file_stem()?);
    let name = module.strip_prefix(top_package(&module)?.parent()?).ok()?;
    Some(name.to_str()?.replace('/', "."))
}

/// Appends a table to the grid file for each of `types` that has none.
pub(crate) fn append_types(grid: &Path, types: &[String]) -> Result<(), Failure> {
    let servers = GridFile::read(grid)?.servers() as usize;
    edit(grid, |document| add_types(document, types, servers))
}

/// Edits a grid file in any encoding that the servers accept, and saves it if `change` returns true.
fn edit(grid: &Path, change: impl FnOnce(&mut DocumentMut) -> bool) -> Result<(), Failure> {
    let old = fs::read(grid).and_then(input::text).map_err(failed(grid))?;
    let parsed = old.parse().map_err(io::Error::other);
    let mut document = parsed.map_err(failed(grid))?;
    if !change(&mut document) {
        return Ok(());
    }
    let mut new = document.to_string();
    if old.contains("\r\n") {
        new = new.lines().flat_map(|line| [line, "\r\n"]).collect();
    }
    // If the file is a link, it stays one.
    replace(&fs::canonicalize(grid).map_err(failed(grid))?, &new)
}

/// Replaces a grid file atomically and durably, unless the servers could not read the new text.
fn replace(grid: &Path, text: &str) -> Result<(), Failure> {
    let draft = grid.with_extension("partial");
    let write = || {
        let mut file = File::create(&draft)?;
        if let Ok(old) = fs::metadata(grid) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(failed(grid))?;
    GridFile::read(&draft)?;
    fs::rename(&draft, grid)
        .and_then(|()| File::open(grid.with_file_name("."))?.sync_all())
        .map_err(failed(grid))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::denied(error, HINT).at(path.display())
}

fn until_released<T, E>(attempt: impl Fn() -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => sleep(RELEASE_TIMEOUT / 300),
            result => return result,
        }
    }
}

#[test]
fn an_edit_keeps_links_permissions_and_line_ends() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let folder = tempfile::tempdir().unwrap();
    let real = folder.path().join("real.toml");
    let link = folder.path().join("grid.toml");
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let old = new_document(&[[3000, 10000].map(address)]).to_string();
    fs::write(&real, old.replace('\n', "\r\n")).unwrap();
    fs::set_permissions(&real, PermissionsExt::from_mode(0o600)).unwrap();
    symlink(&real, &link).unwrap();

    append_types(&link, &["Cart".into()]).unwrap();
    let new = fs::read_to_string(&real).unwrap();
    let mode = fs::metadata(&real).unwrap().permissions().mode();
    assert!(new.contains("[agent.Cart]\r\n"), "{new}");
    assert_eq!(new.matches('\n').count(), new.matches("\r\n").count());
    assert_eq!(mode & 0o777, 0o600);
}
