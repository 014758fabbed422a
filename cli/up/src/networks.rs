//! A Linux network namespace for each third-party server.
//!
//! Such a server chooses its link ports itself, and finds its peers on 127.0.0.1. If every server
//! has a separate network, this program can listen there in place of the others, and relay all
//! links.

use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

/// How long a dial may take. It only takes long if the server accepts no connections.
const DIAL: Duration = Duration::from_secs(1);

/// A network namespace for each server. Available only on Linux.
#[derive(Clone, Debug)]
pub struct Networks(Arc<[Network]>);

impl Networks {
    /// Creates a namespace for each server. Unless the process runs as root, it must still be
    /// single-threaded.
    ///
    /// # Errors
    /// The system has no network namespaces, or does not let this user create them.
    pub fn new(servers: u16) -> io::Result<Self> {
        if !rustix::process::geteuid().is_root() {
            system::enter_user_namespace()?;
        }
        let networks = (0..servers).map(|_| Network::new());
        Ok(Self(networks.collect::<io::Result<_>>()?))
    }

    /// Returns the network of a server.
    pub(crate) fn of(&self, server: usize) -> &Network {
        &self.0[server]
    }
}

#[derive(Debug)]
pub(crate) struct Network {
    /// The handle of the network namespace.
    namespace: File,
    /// A netlink socket for listing the namespace's listening ports.
    sockets: OwnedFd,
}

impl Network {
    fn new() -> io::Result<Self> {
        on_thread(|| {
            let (namespace, sockets) = system::create_network()?;
            Ok(Self { namespace, sockets })
        })
    }

    /// Calls `work` in this network, to which its sockets and processes then belong.
    pub(crate) fn run<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        on_thread(|| {
            system::enter(&self.namespace)?;
            work()
        })
    }

    /// Connects to a port of the server in this network.
    pub(crate) fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        self.run(|| TcpStream::connect_timeout(&address, DIAL))
    }

    /// Listens on a port at all addresses, because `localhost` may mean either loopback address.
    pub(crate) fn listen(&self, port: u16) -> io::Result<TcpListener> {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let old = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        self.run(|| TcpListener::bind(&[both, old][..]))
    }

    /// Returns all ports that accept connections.
    pub(crate) fn listening_ports(&self) -> io::Result<Vec<u16>> {
        system::listening_ports(&self.sockets)
    }
}

/// Makes this process a subreaper, so that it notices when orphaned descendants exit. On systems
/// other than Linux, init reaps them.
pub(crate) fn adopt_orphans() {
    system::adopt_orphans();
}

/// Kills all remaining child processes, including the adopted ones. Some servers leave their
/// process group, and would run forever.
pub(crate) fn kill_orphans() {
    system::kill_orphans();
}

/// Runs `work` on a new thread, which can enter a namespace without affecting the rest of the
/// process.
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        let panicked = |_| Err(io::Error::other("a thread panicked"));
        thread.join().unwrap_or_else(panicked)
    })
}

#[cfg(target_os = "linux")]
mod system {
    use rustix::net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
        socket_with,
    };
    use rustix::process::{
        Pid, Signal, WaitOptions, getegid, geteuid, getpid, kill_process, set_child_subreaper,
        waitpid,
    };
    use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
    use std::fs::{self, File};
    use std::io;
    use std::os::fd::{AsFd, OwnedFd};

    // From the system headers netlink.h, rtnetlink.h, if.h, sock_diag.h, inet_diag.h, tcp_states.h
    // and socket.h.
    const REQUEST: u16 = 1;
    const ACKNOWLEDGE: u16 = 4;
    const ALL: u16 = 0x300;
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    const SET_LINK: u16 = 16;
    const SOCKETS_BY_FAMILY: u16 = 20;
    const UP: u32 = 1;
    const TCP: u8 = 6;
    const LISTENING: u32 = 1 << 10;
    const INET: u8 = 2;
    const INET6: u8 = 10;
    /// The first interface of a network is its loopback interface.
    const LOOPBACK: u32 = 1;
    /// The size of a netlink message's header, in bytes.
    const HEADER: usize = 16;

    #[expect(
        deprecated,
        reason = "it is only unsafe for descriptors, which stay shared"
    )]
    fn unshare(spaces: UnshareFlags) -> io::Result<()> {
        Ok(rustix::thread::unshare(spaces)?)
    }

    /// Enters a user namespace in which this process may create network namespaces. The user id
    /// stays the same.
    pub(super) fn enter_user_namespace() -> io::Result<()> {
        let user = geteuid().as_raw();
        let group = getegid().as_raw();
        unshare(UnshareFlags::NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("{group} {group} 1"))
    }

    /// Moves this thread into a new network namespace. Returns its handle, and a socket for
    /// [`listening_ports`].
    pub(super) fn create_network() -> io::Result<(File, OwnedFd)> {
        unshare(UnshareFlags::NEWNET)?;
        let routes = open(None)?;
        let up = [0, LOOPBACK, UP, UP].map(u32::to_ne_bytes).concat();
        ask(&routes, SET_LINK, REQUEST | ACKNOWLEDGE, &up, |_| {})?;
        let namespace = File::open("/proc/thread-self/ns/net")?;
        Ok((namespace, open(Some(netlink::SOCK_DIAG))?))
    }

    fn open(about: Option<rustix::net::Protocol>) -> io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, about);
        Ok(socket?)
    }

    pub(super) fn adopt_orphans() {
        let _ = set_child_subreaper(Some(getpid()));
    }

    pub(super) fn kill_orphans() {
        let list = format!("/proc/self/task/{}/children", getpid());
        // Each may leave children of its own.
        while let Ok(children) = fs::read_to_string(&list)
            && !children.is_empty()
        {
            let pids = children
                .split_whitespace()
                .filter_map(|pid| pid.parse().ok());
            for pid in pids.filter_map(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
        }
    }

    pub(super) fn enter(namespace: &File) -> io::Result<()> {
        let network = Some(LinkNameSpaceType::Network);
        Ok(move_into_link_name_space(namespace.as_fd(), network)?)
    }

    pub(super) fn listening_ports(sockets: &OwnedFd) -> io::Result<Vec<u16>> {
        let mut ports = Vec::new();
        for family in [INET, INET6] {
            let mut request = [0; 56];
            request[..2].copy_from_slice(&[family, TCP]);
            request[4..8].copy_from_slice(&LISTENING.to_ne_bytes());
            ask(
                sockets,
                SOCKETS_BY_FAMILY,
                REQUEST | ALL,
                &request,
                |socket| {
                    if let Some(port) = socket.get(4..6) {
                        ports.push(u16::from_be_bytes([port[0], port[1]]));
                    }
                },
            )?;
        }
        Ok(ports)
    }

    /// Sends a request to the kernel, and calls `each` with the body of every answer.
    fn ask(
        socket: &OwnedFd,
        kind: u16,
        flags: u16,
        body: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut request = Vec::from(((HEADER + body.len()) as u32).to_ne_bytes());
        request.extend([kind, flags].map(u16::to_ne_bytes).concat());
        request.extend([0; 8]);
        request.extend(body);
        send(socket, &request, SendFlags::empty())?;
        let mut buffer = vec![0; 32 << 10];
        loop {
            let (count, _) = recv(socket, &mut *buffer, RecvFlags::empty())?;
            let mut rest = &buffer[..count];
            while let Some(header) = rest.first_chunk::<HEADER>() {
                let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]);
                let length = (length as usize).clamp(HEADER, rest.len());
                let answer = &rest[HEADER..length];
                match u16::from_ne_bytes([header[4], header[5]]) {
                    DONE => return Ok(()),
                    ERROR => {
                        let code = answer
                            .first_chunk()
                            .map_or(0, |code| i32::from_ne_bytes(*code));
                        return match code {
                            0 => Ok(()),
                            code => Err(io::Error::from_raw_os_error(-code)),
                        };
                    }
                    _ => each(answer),
                }
                rest = &rest[length.next_multiple_of(4).min(rest.len())..];
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::io::{Error, ErrorKind, Result};
    use std::os::fd::OwnedFd;

    fn missing<T>() -> Result<T> {
        Err(Error::new(
            ErrorKind::Unsupported,
            "only Linux has network namespaces",
        ))
    }

    pub(super) fn enter_user_namespace() -> Result<()> {
        missing()
    }

    pub(super) fn create_network() -> Result<(File, OwnedFd)> {
        missing()
    }

    pub(super) fn adopt_orphans() {}

    pub(super) fn kill_orphans() {}

    pub(super) fn enter(_: &File) -> Result<()> {
        missing()
    }

    pub(super) fn listening_ports(_: &OwnedFd) -> Result<Vec<u16>> {
        missing()
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use chatroom_kit::skipped;
    use std::io::{Read, Write};

    #[test]
    fn networks_are_separate_and_reachable() {
        // Tests run on threads, so only root can create networks here.
        if !rustix::process::geteuid().is_root() {
            return skipped("separate networks: the test needs root");
        }
        let networks = match Networks::new(2) {
            Ok(networks) => networks,
            Err(error) => return skipped(&format!("separate networks: {error}")),
        };
        let one = networks.of(0);
        let two = networks.of(1);
        assert!(one.listening_ports().unwrap().is_empty());
        let listener = one.listen(3000).unwrap();
        assert_eq!(one.listening_ports().unwrap(), [3000]);
        assert!(two.listening_ports().unwrap().is_empty());
        assert!(two.connect(3000).is_err());
        one.connect(3000).unwrap().write_all(b"hello").unwrap();
        let mut read = String::new();
        let (mut accepted, _) = listener.accept().unwrap();
        accepted.read_to_string(&mut read).unwrap();
        assert_eq!(read, "hello");
    }
}
