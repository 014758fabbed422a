//! What a client needs from a grid's file: the protocol, and where each server accepts commands.

use crate::choice::Choice;
use crate::grid_file::GridFile;
use crate::protocol_options::Frame;
use crate::serve::Serve;
use chatroom_driver::Remote;
use chatroom_host::failure::Failure;
use chatroom_host::parts::client_address;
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
        let remotes = file.host.remotes()?;
        let mut servers = Vec::new();
        for (id, remote) in (0..).zip(&remotes) {
            let clients = file.host.clients(id).ok_or_else(|| {
                Failure::usage(
                    format!("{}: server {id} has no `clients`", file.host.location(id)),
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
                    file.host.location(0)
                ),
                "remove `framing`, so that replies are lines",
            ));
        }
        Ok(Self {
            name: file.host.name().to_owned(),
            protocol: serve.options.choice(),
            servers,
            tls: serve.host.tls_files()?,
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
                    format!("{}: server {id} accepts clients on {clients}, which only its own machine can reach", self.file.host.location(id)),
                    "set `clients` to a network address; or, in a copy of the file, to one that leads there, such as the local end of an SSH tunnel, and remove `address`",
                )
            })
        });
        remotes.collect()
    }
}
