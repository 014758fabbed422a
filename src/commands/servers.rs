//! The servers that a client can use.

use super::connection::{Dialler, Stream, Tls};
use chatroom_serve::failure::Failure;
use clap::Args;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};

/// The servers to connect to.
#[derive(Clone, Debug, Args)]
pub(crate) struct Servers {
    /// The client ports of the servers, as HOST:PORT, or PORT on this machine.
    #[arg(
        value_name = "ADDRESS",
        env = "CHATROOM_SERVERS",
        value_delimiter = ',',
        default_value = "127.0.0.1:10000",
        value_parser = address
    )]
    pub(crate) servers: Vec<SocketAddr>,
    #[command(flatten)]
    pub(crate) tls: Tls,
}

/// Parses HOST:PORT, or a port on this machine.
pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    if let Ok(port) = text.parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let found = text.to_socket_addrs().map(|mut found| found.next());
    match found {
        Ok(Some(address)) => Ok(address),
        Ok(None) => Err("the host has no address".to_owned()),
        Err(e) if e.kind() == ErrorKind::InvalidInput => {
            Err("expected HOST:PORT, or a port of this machine".to_owned())
        }
        Err(e) => Err(format!(
            "expected HOST:PORT, or a port of this machine: {e}"
        )),
    }
}

/// Connects to the first of `servers` that responds. Returns its address, too.
pub(crate) fn connect(servers: &[SocketAddr], tls: &Tls) -> Result<(Stream, SocketAddr), Failure> {
    connect_by(&tls.dialler()?, servers)
}

/// Connects to the first of `servers` that responds, with the dialler's credentials.
pub(crate) fn connect_by(
    dialler: &Dialler,
    servers: &[SocketAddr],
) -> Result<(Stream, SocketAddr), Failure> {
    Stream::connect_any(servers, dialler.0.as_ref()).map_err(|error| {
        Failure::denied(
            error.message,
            "use the client port of a server: for `chatroom serve 0 1 10000`, it is 127.0.0.1:10000",
        )
    })
}
