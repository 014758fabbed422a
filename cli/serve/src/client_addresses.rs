//! What a client needs from a grid's file: the protocol, and where each server accepts commands.

use crate::choice::Choice;
use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::protocol_options::Frame;
use crate::serve::Serve;
use chatroom_driver::Remote;
use chatroom_tls::{Files, NodeNames};
use std::net::SocketAddr;
use std::path::Path;

/// A grid as its clients see it.
#[derive(Clone, Debug)]
pub struct ClientAddresses {
    /// The grid's name.
    pub name: String,
    /// The protocol of its servers.
    pub protocol: Choice,
    /// The client address of each server, by id. `Err` holds the loopback address of a remote
    /// server, which only clients on that server's machine can use.
    pub servers: Vec<Result<Remote, SocketAddr>>,
    /// The TLS files of server 0, if the grid uses TLS.
    pub tls: Option<Files>,
    /// Maps DNS names in certificates to server ids.
    pub node_names: NodeNames,
    file: GridFile,
}

impl ClientAddresses {
    /// Reads the file of a grid.
    ///
    /// # Errors
    /// The file is unreadable or invalid, a server has no `clients` address, or the file sets
    /// `framing = "length"`, which the clients do not support.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let file = GridFile::read(path)?;
        let remotes = file.remotes()?;
        let mut servers = Vec::new();
        for (id, remote) in (0..).zip(&remotes) {
            let clients = file.clients(id).ok_or_else(|| {
                Failure::usage(
                    format!("{}: server {id} has no `clients`", file.location(id)),
                    "set the address and port on which it accepts clients",
                )
            })?;
            servers.push(client_address(clients, remote).ok_or(clients));
        }
        let (serve, _) = Serve::from_file(&file, 0)?;
        if serve.options.framing == Frame::Length {
            return Err(Failure::usage(
                format!(
                    "{}: `framing = \"length\"` is not supported by this client",
                    file.location(0)
                ),
                "remove `framing`, so that replies are lines",
            ));
        }
        Ok(Self {
            name: file.name().to_owned(),
            protocol: serve.options.protocol.in_order(serve.options.order),
            servers,
            tls: serve.options.tls.files()?,
            node_names: file.node_names(),
            file,
        })
    }

    /// Returns the addresses of all servers, by id.
    ///
    /// # Errors
    /// A server is on a network but accepts commands only on a loopback address.
    pub fn remotes(&self) -> Result<Vec<Remote>, Failure> {
        let remotes = (0..).zip(&self.servers).map(|(id, server)| {
            server.clone().map_err(|clients| {
                Failure::usage(
                    format!("{}: server {id} accepts clients on {clients}, which only its own machine can reach", self.file.location(id)),
                    "set `clients` to a network address; or, in a copy of the file, to one that leads there, such as the local end of an SSH tunnel, and remove `address`",
                )
            })
        });
        remotes.collect()
    }
}

/// Returns where clients reach each server in a file, by id and separated by commas: `-` for a
/// server without `clients`, or a remote one that accepts clients only on a loopback address.
///
/// # Errors
/// A server has no address that can be dialled.
pub(crate) fn list(file: &GridFile) -> Result<String, Failure> {
    let reached = (0..).zip(file.remotes()?).map(|(id, remote)| {
        let address = client_address(file.clients(id)?, &remote)?;
        Some(address.to_string())
    });
    let shown = reached.map(|address| address.unwrap_or_else(|| "-".to_owned()));
    Ok(shown.collect::<Vec<_>>().join(","))
}

/// Returns the address at which clients reach a server that listens for them on `clients` and that
/// its peers dial at `remote`. Returns `None` if a remote server listens only on a loopback
/// address.
fn client_address(clients: SocketAddr, remote: &Remote) -> Option<Remote> {
    let port = clients.port();
    let is_here = match remote {
        Remote::Address(address) => address.ip().is_loopback(),
        Remote::Name { host, .. } => host == "localhost",
    };
    match clients.ip() {
        ip if ip.is_unspecified() => Some(match remote {
            Remote::Address(address) => SocketAddr::new(address.ip(), port).into(),
            Remote::Name { host, .. } => Remote::Name {
                host: host.clone(),
                port,
            },
        }),
        ip if ip.is_loopback() && !is_here => None,
        _ => Some(clients.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_uses_the_host_of_the_link() {
        for (clients, remote, found) in [
            ("127.0.0.1:10000", "127.0.0.1:3000", Some("127.0.0.1:10000")),
            ("127.0.0.2:10000", "localhost:3000", Some("127.0.0.2:10000")),
            (
                "0.0.0.0:10000",
                "a.example.org:3000",
                Some("a.example.org:10000"),
            ),
            (
                "[::]:10000",
                "[2001:db8::1]:3000",
                Some("[2001:db8::1]:10000"),
            ),
            (
                "192.0.2.7:10000",
                "a.example.org:3000",
                Some("192.0.2.7:10000"),
            ),
            ("127.0.0.1:10000", "a.example.org:3000", None),
            ("[::1]:10000", "192.0.2.7:3000", None),
        ] {
            let address = client_address(clients.parse().unwrap(), &remote.parse().unwrap());
            let address = address.map(|address| address.to_string());
            assert_eq!(address.as_deref(), found, "{clients} {remote}");
        }
    }
}
