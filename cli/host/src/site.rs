//! The id and the addresses of a server and its peers.

use crate::failure::Failure;
use chatroom_driver::{ParseRemoteError, Remote};
use std::net::SocketAddr;
use std::str::FromStr;

/// The address at which this server dials another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    id: u32,
    remote: Remote,
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let route = text.split_once('=').and_then(|(id, remote)| {
            let remote = remote.parse().map_err(|ParseRemoteError| ()).ok()?;
            let id = id.parse().ok()?;
            Some(Self { id, remote })
        });
        route.ok_or_else(|| "expected ID=HOST:PORT, as in 0=192.0.2.1:3000".to_owned())
    }
}

/// Replaces the addresses of the servers in `routes`.
///
/// # Errors
/// A route names a server that does not exist.
pub(crate) fn apply_routes(remotes: &mut [Remote], routes: &[Route]) -> Result<(), Failure> {
    let servers = remotes.len();
    for Route { id, remote } in routes {
        let Some(known) = remotes.get_mut(*id as usize) else {
            return Err(Failure::usage(
                format!("there is no server {id} to dial at {remote}"),
                format!("the grid has the servers 0 to {}", servers - 1),
            ));
        };
        known.clone_from(remote);
    }
    Ok(())
}

/// One server's id and listening addresses, and the addresses of its peers.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) id: u32,
    /// The grid's name, if it has one.
    pub(crate) grid: Option<String>,
    /// The address at which each server is dialled, by id. This server's own entry is where its
    /// peers dial it.
    pub(crate) remotes: Vec<Remote>,
    /// The address on which this server accepts links.
    pub(crate) links: SocketAddr,
    /// The address on which this server accepts clients.
    pub(crate) clients: SocketAddr,
    /// The prefix of the name of this server's state directory: the grid's name or, without one,
    /// the values of `--host` and `--base-port` as `HOST/BASE`. It keeps the grids on one machine
    /// apart.
    pub(crate) state_prefix: String,
}

impl Site {
    pub(crate) fn servers(&self) -> u32 {
        self.remotes.len() as u32
    }
}
