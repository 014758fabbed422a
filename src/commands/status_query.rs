//! Collects the status of all servers through their client ports, for `status` and `top`.

use super::connection::Dialler;
use super::group::{Group, Member};
use super::servers::Servers;
use chatroom_host::failure::Failure;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// The timeout for a reply. A server replies at once, because the connection has no earlier
/// requests.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum length of the reply, in bytes.
const MAX_REPLY: usize = 1 << 20;

/// The address of a server, as `HOST:PORT`, and its id if that is known.
type Address = (Option<u32>, String);

/// Queries the status of all servers, and remembers the addresses that it discovers.
pub(crate) struct StatusPoller {
    dialler: Dialler,
    /// The servers that the user named, and those discovered from their replies.
    servers: Vec<Address>,
    /// Machine-local addresses in the grid file. They reach whichever server runs on this machine,
    /// if any.
    local: BTreeSet<SocketAddr>,
}

impl StatusPoller {
    /// Reads the grid's file and the certificates.
    pub(crate) fn new(given: &Servers) -> Result<Self, Failure> {
        let grid = given.grid()?;
        let dialler = given.dialler(grid.as_ref())?;
        let mut local = BTreeSet::new();
        let mut servers: Vec<Address> = Vec::new();
        for (id, server) in (0..).zip(grid.iter().flat_map(|grid| &grid.servers)) {
            match server {
                Ok(at) => servers.push((Some(id), at.to_string())),
                Err(at) => _ = local.insert(*at),
            }
        }
        if grid.is_none() {
            servers.extend(
                given
                    .addresses(None)?
                    .iter()
                    .map(|at| (None, at.to_string())),
            );
        }
        Ok(Self {
            dialler,
            servers,
            local,
        })
    }

    /// Asks the given servers, then those whose addresses they know.
    pub(crate) fn ask(&mut self) -> Result<Group, Failure> {
        let mut servers = self.servers.clone();
        for at in self.local.iter().map(ToString::to_string) {
            if servers.iter().all(|(_, known)| *known != at) {
                servers.push((None, at));
            }
        }
        let mut members = ask(&self.dialler, &servers);
        let answered = members.iter().filter(|member| member.field("id").is_some());
        let Some(first) = answered.max_by_key(|member| member.list("clients").len()) else {
            let errors = members.iter().filter_map(|member| {
                let error = member.answer.as_ref()?.as_ref().err()?;
                Some(format!("{}: {error}", member.address.as_ref()?))
            });
            return Err(Failure::denied(
                format!("no status from {}", errors.collect::<Vec<_>>().join("; ")),
                "use the address and client port of a running server, as in 127.0.0.1:10000; with \
                 TLS, also set --tls-cert",
            ));
        };
        // A server keeps the list that it started with, even if the grid has shrunk since.
        let size = first.field("servers").and_then(|size| size.parse().ok());
        let known = first.list("clients").into_iter().map(str::to_owned);
        let known = (0..size.unwrap_or(u32::MAX)).zip(known);
        let known: Vec<(u32, String)> = known.filter(|(_, at)| at != "-").collect();
        for member in members.iter_mut().filter(|member| member.id.is_none()) {
            let same = known
                .iter()
                .find(|(_, at)| Some(at) == member.address.as_ref());
            member.id = same.map(|(id, _)| *id);
        }
        // Without a server on this machine, a local address is not one of the group.
        members.retain(|member| {
            let at = member.address.as_ref().and_then(|at| at.parse().ok());
            member.id.is_some() || at.is_none_or(|at| !self.local.contains(&at))
        });
        let is_new = |id: &u32| members.iter().all(|member| member.id != Some(*id));
        let others = known.into_iter().filter(|(id, _)| is_new(id));
        let others: Vec<Address> = others.map(|(id, at)| (Some(id), at)).collect();
        members.extend(ask(&self.dialler, &others));
        let sizes = members
            .iter()
            .filter_map(|member| member.field("servers")?.parse().ok());
        let size = sizes.max().unwrap_or(0);
        let is_missing = |id: &u32| members.iter().all(|member| member.id != Some(*id));
        let missing: Vec<u32> = (0..size).filter(is_missing).collect();
        let mut unknown: Vec<_> = members
            .iter_mut()
            .filter(|member| member.id.is_none())
            .collect();
        if let ([id], [member]) = (&*missing, &mut *unknown) {
            // All given addresses belong to the group, so the only unknown one is that of the only
            // missing server.
            member.id = Some(*id);
        } else {
            members.extend(missing.into_iter().map(|id| Member {
                id: Some(id),
                address: None,
                answer: None,
            }));
        }
        members.sort_by_key(|member| (member.id.is_none(), member.id));
        // Several addresses may lead to one server.
        members.dedup_by(|next, member| member.id.is_some() && next.id == member.id);
        // The others can still be asked when the given ones are down.
        let reached = members.iter().filter_map(|member| {
            let at = member.address.clone()?;
            Some((member.id, at))
        });
        self.servers = reached.collect();
        Ok(Group::new(members))
    }
}

/// Asks all of these servers at once, and waits at most [`TIMEOUT`] for their answers.
fn ask(dialler: &Dialler, servers: &[Address]) -> Vec<Member> {
    let (answers, arrived) = mpsc::channel();
    for (index, (_, address)) in servers.iter().enumerate() {
        let dialler = dialler.clone();
        let address = address.clone();
        let answers = answers.clone();
        // After the timeout nobody receives the answer.
        thread::spawn(move || answers.send((index, request(&dialler, &address))));
    }
    drop(answers);
    let members = servers.iter().map(|(id, address)| Member {
        id: *id,
        address: Some(address.clone()),
        answer: Some(Err("timed out".to_owned())),
    });
    let mut members: Vec<_> = members.collect();
    let by = Instant::now() + TIMEOUT;
    while let Ok((index, answer)) =
        arrived.recv_timeout(by.saturating_duration_since(Instant::now()))
    {
        let member = &mut members[index];
        member.answer = Some(answer.map_err(|error| error.to_string()));
        let id = member.field("id").and_then(|id| id.parse().ok());
        match (member.id, id) {
            (Some(expected), Some(id)) if id != expected => {
                member.answer = Some(Err(format!("the server at this address is server {id}")));
            }
            _ => member.id = member.id.or(id),
        }
    }
    members
}

fn resolve(at: &str) -> io::Result<SocketAddr> {
    let address = at.to_socket_addrs()?.next();
    address.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no such host"))
}

/// Requests a server's status. Returns the reply without the word `status`. With TLS, checks the
/// server's id against its certificate, and appends the certificate's expiry date.
fn request(dialler: &Dialler, address: &str) -> io::Result<String> {
    let mut server = dialler.connect(resolve(address)?, TIMEOUT)?;
    server.write_all(b"status\n")?;
    let by = Instant::now() + TIMEOUT;
    let mut read = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        if let Some(reply) = first_reply(&read) {
            let reply = String::from_utf8_lossy(reply);
            let Some(fields) = reply.strip_prefix("status ") else {
                return Err(io::Error::other(format!("unexpected reply {reply:?}")));
            };
            return match (server.node(), server.certificate_until()) {
                (Some(node), _) if !fields.starts_with(&format!("id={node} ")) => Err(
                    io::Error::other(format!("it has the certificate of server {node}")),
                ),
                (_, Some(day)) => Ok(format!("{fields} certificate-until={day}")),
                (_, None) => Ok(fields.to_owned()),
            };
        }
        let left = by.saturating_duration_since(Instant::now());
        if left.is_zero() || read.len() > MAX_REPLY {
            return Err(ErrorKind::TimedOut.into());
        }
        server.socket().set_read_timeout(Some(left))?;
        match server.read(&mut chunk) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => read.extend_from_slice(&chunk[..count]),
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Err(ErrorKind::TimedOut.into()),
            Err(e) => return Err(e),
        }
    }
}

/// Returns the first reply if it is complete: a line, or a length, a hyphen and that many bytes.
fn first_reply(read: &[u8]) -> Option<&[u8]> {
    if read.first()?.is_ascii_digit() {
        let hyphen = read.iter().position(|byte| *byte == b'-')?;
        let length: usize = str::from_utf8(&read[..hyphen]).ok()?.parse().ok()?;
        return read.get(hyphen + 1..)?.get(..length);
    }
    read.split(|byte| *byte == b'\n')
        .next()
        .filter(|line| line.len() < read.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_in_both_framings() {
        assert_eq!(first_reply(b"status id=0\nx"), Some(&b"status id=0"[..]));
        assert_eq!(first_reply(b"11-status id=0"), Some(&b"status id=0"[..]));
        for part in [&b""[..], b"status", b"11", b"11-status id="] {
            assert_eq!(first_reply(part), None);
        }
    }
}
