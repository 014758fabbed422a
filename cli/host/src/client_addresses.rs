//! Where clients reach the servers in a grid's file.

use crate::failure::Failure;
use crate::grid_file::GridFile;
use chatroom_driver::Remote;
use std::net::SocketAddr;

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
#[must_use]
pub fn client_address(clients: SocketAddr, remote: &Remote) -> Option<Remote> {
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
