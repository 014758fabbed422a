//! `chatroom health`: reports whether a server is ready, as an exit status.

use chatroom_host::failure::Failure;
use chatroom_host::output;
use clap::Args;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

/// The timeout for the connection, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum length of the response, in bytes.
const MAX_RESPONSE: u64 = 4096;
const HINT: &str = "is the server running with --metrics at this address?";

/// Check the health of a server on this machine, for container probes without a shell.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Start a server with metrics, and wait until it is ready:

        chatroom serve 0 1 10000 --metrics 127.0.0.1:9100 &
        until chatroom health 127.0.0.1:9100; do sleep 0.2; done

LIVE
    A server is live unless its event loop, or one call into an agent, has been stuck for about 5 s.
    This threshold grows with --suspicion. There is no time limit on reading files at startup.

READY
    A rolling restart is safe if you wait for each server to become ready. To be ready, a server
    must be live, and its disk must not hang. The other conditions depend on the protocol:

    - Chat: the server is connected to a majority of the grid, counting itself.
    - Atomic commit: the server is connected to a majority (with paxos, a majority of the acceptors;
      with 2pc, to server 0 instead), knows the coordinator, and has the current data.
    - Replicated log: the server knows a leader, is at most 32 slots behind any connected peer, and
      can vote if it is a member.
    - Chain: the server is part of the chain, and the chain is not being repaired.
    - Agents: all replicas have started, can vote, know a leader and have caught up, except those
      that are being added or removed. The grid file lists every server that has a replica.
    - Entities: in addition, a supervisor is attached to the server.

EXIT STATUS
    0  the server is ready or, with --live, its event loop is running
    1  the check failed
    2  the command line is wrong")]
pub(crate) struct Health {
    /// The server's metrics address, or the address of a gateway without TLS.
    #[arg(env = "CHATROOM_METRICS", value_name = "ADDRESS:PORT")]
    metrics: SocketAddr,
    /// Check liveness only: succeed unless the server is hung, regardless of its peers.
    #[arg(long)]
    live: bool,
}

impl Health {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let target = if self.live { "/healthz" } else { "/readyz" };
        let answer = ask(local_address(self.metrics), target).map_err(|error| {
            Failure::denied(format!("no answer from {}: {error}", self.metrics), HINT)
        })?;
        let Some((head, body)) = answer.split_once("\r\n\r\n") else {
            return Err(Failure::denied(
                format!("{} does not serve metrics", self.metrics),
                HINT,
            ));
        };
        output::print(body.as_bytes())?;
        let is_ready = head.starts_with("HTTP/1.1 200 ");
        Ok(if is_ready {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}

/// Returns the address at which a listener on all addresses can be reached on this machine.
fn local_address(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    address
}

fn ask(address: SocketAddr, target: &str) -> io::Result<String> {
    let mut socket = chatroom_driver::connect(address, TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    write!(
        socket,
        "GET {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    match socket.take(MAX_RESPONSE).read_to_string(&mut answer) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        outcome => outcome.map(|_| answer),
    }
}
