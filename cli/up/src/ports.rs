//! Finds free ports for a grid whose links go through relays.
//!
//! A server dials its peers at its base port plus their id. Each server has a different base port,
//! and relays listen there in place of the peers that it dials.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpListener};

/// The range of ports to search. It lies below the ports that systems assign to outgoing
/// connections, which could otherwise take a dead server's port.
const FIRST: u16 = 10_100;
const END: u16 = 32_000;

/// The ports of one server.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The port for clients.
    pub(crate) client: u16,
    /// The base port. The server accepts links at this port plus its own id.
    pub(crate) base: u16,
    /// The relays that it dials, by the peer's id: one for each lower id.
    pub(crate) relays: Vec<TcpListener>,
}

/// Finds ports for `servers` servers. For grids of the same size, searches with consecutive seeds
/// begin in separate ranges, so grids that start at the same time rarely compete for ports. The id
/// of the process is a good seed.
///
/// # Errors
/// There are too few free ports or descriptors.
pub(crate) fn find(servers: u16, seed: u32) -> io::Result<Vec<Ports>> {
    let needed = u32::from(servers) * (u32::from(servers) + 5) / 2;
    let room = u32::from(END - FIRST).saturating_sub(2 * needed).max(1);
    let mut next = FIRST + (seed.wrapping_mul(needed) % room) as u16;
    let client_ports = find_client_ports(servers, &mut next)?;
    let mut all = Vec::new();
    for (id, (client, _)) in (0..servers).zip(client_ports) {
        let (base, relays) = loop {
            let base = next;
            let mut listeners = Vec::new();
            while listeners.len() <= usize::from(id) {
                next = after(next)?;
                match listen(next - 1)? {
                    Some(listener) => listeners.push(listener),
                    None => break,
                }
            }
            // The last listener only checked that the server's own port is free.
            if listeners.len() > usize::from(id) {
                listeners.pop();
                break (base, listeners);
            }
        };
        all.push(Ports {
            client,
            base,
            relays,
        });
    }
    Ok(all)
}

/// Finds a port for the clients of each server, and listens there.
fn find_client_ports(servers: u16, next: &mut u16) -> io::Result<Vec<(u16, TcpListener)>> {
    let mut client_ports = Vec::new();
    while client_ports.len() < usize::from(servers) {
        if let Some(listener) = listen(*next)? {
            client_ports.push((*next, listener));
        }
        *next = after(*next)?;
    }
    Ok(client_ports)
}

/// Like [`find`], but finds only a client port for each server, and listens on it.
pub(crate) fn client_ports(servers: u16, seed: u32) -> io::Result<Vec<(u16, TcpListener)>> {
    let room = u32::from(END - FIRST) / 2;
    let mut next = FIRST + (seed.wrapping_mul(servers.into()) % room) as u16;
    find_client_ports(servers, &mut next)
}

/// Listens on a port. Returns `None` if it is taken.
fn listen(port: u16) -> io::Result<Option<TcpListener>> {
    match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
        Err(error) => Err(error),
    }
}

fn after(port: u16) -> io::Result<u16> {
    let next = port + 1;
    if next < END {
        return Ok(next);
    }
    let text = format!("too few free ports between {FIRST} and {END}");
    Err(io::Error::new(ErrorKind::AddrInUse, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ports_are_unique_and_free() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(
            listen(taken.local_addr().unwrap().port())
                .unwrap()
                .is_none()
        );
        let found = find(9, 77).unwrap();
        let mut ports = BTreeSet::new();
        for (id, server) in (0..).zip(&found) {
            assert!(ports.insert(server.client));
            assert_eq!(server.relays.len(), usize::from(id));
            for (peer, relay) in (0..).zip(&server.relays) {
                assert_eq!(relay.local_addr().unwrap().port(), server.base + peer);
            }
            assert!((0..=id).all(|peer| ports.insert(server.base + peer)));
        }
        // A second grid finds free ports beside the first.
        assert!(find(9, 77).is_ok());
        drop(found);
        for server in find(9, 78).unwrap() {
            assert!(!ports.contains(&server.client) && !ports.contains(&server.base));
        }
    }
}
