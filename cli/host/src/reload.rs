//! Reloads the grid's file on SIGHUP and, with `--watch-grid`, whenever it changes.

use crate::failure::Failure;
use crate::file_version::{Version, version};
use crate::grid_file::GridFile;
use crate::serve::Serve;
use crate::site::{Route, Site, apply_routes};
use crate::tls::ServerTls;
use chatroom_driver::{Remote, Remotes};
use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

/// The stack size of the thread that reads the file, in bytes. In an unoptimised build,
/// constructing the command-line parser takes more than half a megabyte.
const STACK: usize = 2 << 20;

/// The interval between checks of the file with `--watch-grid`.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the grid's file, and returns it with a warning about edits that a reload does not apply.
pub(crate) type Reread =
    Box<dyn Fn(&Path) -> Result<(GridFile, Option<&'static str>), Failure> + Send>;

/// The grid as this server currently knows it.
struct GridState {
    path: PathBuf,
    id: u32,
    grid: String,
    /// The routes from the command line or the environment, which override those of the file.
    routes: Option<Vec<Route>>,
    remotes: Vec<Remote>,
    credentials: Option<ServerTls>,
    reread: Reread,
}

/// Waits for a reason to reload: a byte from `hangups` (a SIGHUP), or a version of the file other
/// than `known`, which is checked whenever the read from `hangups` times out. Returns `false` if
/// `hangups` was closed or has failed.
fn wait(mut hangups: &UnixStream, path: &Path, known: &mut Version) -> bool {
    loop {
        // Signals that arrive together cause one reload.
        let read: io::Result<usize> = hangups.read(&mut [0; 64]);
        let found = version(path);
        let changed = found.is_some() && found != *known;
        let signalled = match read {
            Ok(count) => count > 0,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                if !changed {
                    continue;
                }
                true
            }
            Err(_) => false,
        };
        *known = found;
        return signalled;
    }
}

/// Starts a thread that reloads the grid's file and updates `remotes` and `credentials` at each
/// SIGHUP, for which it reads a byte from `hangups`, and with `--watch-grid` at each change of the
/// file. `fixed` is the reason why the number of servers cannot change, if there is one.
pub(crate) fn follow(
    serve: &Serve,
    site: &Site,
    remotes: Remotes,
    credentials: Option<ServerTls>,
    hangups: UnixStream,
    fixed: Option<&'static str>,
    reread: Option<Reread>,
) -> Result<(), Failure> {
    let (Some(path), Some(grid)) = (serve.options.grid.clone(), site.grid.clone()) else {
        return Ok(());
    };
    let mut state = GridState {
        path,
        id: site.id,
        grid,
        routes: serve.has_own_routes.then(|| serve.options.route.clone()),
        remotes: site.remotes.clone(),
        credentials,
        reread: reread.unwrap_or_else(|| Box::new(|path| Ok((GridFile::read(path)?, None)))),
    };
    // This fails only for a timeout of zero.
    let _ = hangups.set_read_timeout(serve.options.watch_grid.then_some(CHECK_INTERVAL));
    let mut known = version(&state.path);
    let reads = move || {
        while wait(&hangups, &state.path, &mut known) {
            let server = state.id;
            match state.reload(fixed) {
                Ok(Reloaded::Unchanged(reason)) => {
                    tracing::warn!(server, "{reason}: the grid is unchanged")
                }
                Ok(Reloaded::Changed { summary, warning }) => {
                    remotes.replace(state.remotes.iter().cloned());
                    tracing::info!(server, "{summary}");
                    if let Some(warning) = warning {
                        tracing::warn!(server, "{warning}");
                    }
                }
                Err(failure) => {
                    let sentence = failure.message();
                    tracing::error!(server, "{sentence}: the grid is unchanged");
                }
            }
        }
    };
    let thread = thread::Builder::new().name("grid file".to_owned());
    thread.stack_size(STACK).spawn(reads).map_err(|error| {
        Failure::denied(
            format!("cannot start the thread that reads the grid's file: {error}"),
            crate::process::LIMITS,
        )
    })?;
    Ok(())
}

/// The result of reloading a valid file.
enum Reloaded {
    /// The grid stays unchanged, for this reason.
    Unchanged(String),
    /// The server has adopted the file's peer addresses, as `summary` describes.
    Changed {
        summary: String,
        warning: Option<&'static str>,
    },
}

impl GridState {
    /// Reloads the file and adopts its peer addresses and DNS names. `fixed` is the reason why the
    /// number of servers cannot change, if there is one.
    fn reload(&mut self, fixed: Option<&str>) -> Result<Reloaded, Failure> {
        let path = self.path.display();
        let id = self.id;
        let (file, warning) = (self.reread)(&self.path)?;
        if file.name() != self.grid {
            let text = format!(
                "{path} describes the grid {}, but this server belongs to {}",
                file.name(),
                self.grid
            );
            return Err(Failure::usage(
                text,
                "restart the server to move it to another grid",
            ));
        }
        if id >= file.servers() {
            let text = format!("{path} no longer contains this server, {id}");
            return Err(Failure::usage(text, "stop this server"));
        }
        let mut remotes = file.remotes()?;
        let routes = self.routes.clone().unwrap_or_else(|| file.routes(id));
        apply_routes(&mut remotes, &routes)?;
        let before = self.remotes.len();
        let now = remotes.len();
        if let Some(reason) = fixed.filter(|_| before != now) {
            let text = format!("{path} now has {now} servers instead of {before}, but {reason}");
            return Ok(Reloaded::Unchanged(text));
        }
        let moved = (0..).zip(self.remotes.iter().zip(&remotes));
        let moved = moved.filter(|(peer, (was, is))| *peer != id && was != is);
        let moved = moved.map(|(peer, (_, is))| format!(", server {peer} at {is}"));
        let summary = format!(
            "reloaded {path}: {now} servers{}",
            moved.collect::<String>()
        );
        self.remotes = remotes;
        if let Some(credentials) = &self.credentials {
            credentials.set_nodes(&file);
        }
        Ok(Reloaded::Changed { summary, warning })
    }
}
