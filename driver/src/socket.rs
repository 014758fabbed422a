//! System calls on a single socket. Sends never block, whatever the socket's mode.

use crate::{Accept, Attempt, ReadMode, system};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer};
use rustix::process::{Resource, getrlimit};
use socket2::{Domain, SockRef, Socket, TcpKeepalive};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::time::Duration;

/// The maximum number of pending connections. The system drops further attempts, which are repeated
/// after a second at the earliest. Linux limits this to `net.core.somaxconn`, 4,096 by default.
const BACKLOG: i32 = 4096;
/// How long a connection must be idle before the system probes whether the peer's host still
/// exists.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// The time between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of unanswered probes after which the connection is broken: 25 s after the last byte.
const KEEPALIVE_PROBES: u32 = 3;
/// How many attempts a dial makes if the socket keeps connecting to itself.
const MAX_DIALS: usize = 4;
/// How many file descriptors are kept free of accepted connections, capped at an eighth of the
/// process's limit. They are needed for dials and for data files, where a failure to open one is
/// fatal.
const RESERVED: u64 = 32;

const AT_ONCE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 0,
};

/// Creates a TCP socket with the options that both listening and dialling sockets need.
///
/// `SO_REUSEADDR` lets a restarted server listen although connections of its previous process are
/// in TIME_WAIT. It is also set on dialling sockets, because the system may assign them a source
/// port on which another process wants to listen later. With the option on both sockets, the later
/// `bind` succeeds as long as nobody listens there. This is safe: a connection is identified by
/// both its endpoints, and the system never assigns the same pair twice; segments of an established
/// connection never reach a listener; and two listeners on one address still exclude each other,
/// because the option does not apply to a port on which somebody listens.
///
/// `TCP_USER_TIMEOUT` is not set: on Linux it also ends a connection whose reader pauses for that
/// long, although its host answers every probe.
fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = system::socket(Domain::for_address(address))?;
    socket.set_reuse_address(true)?;
    Ok(socket)
}

/// Sets the options of a connection. A dialled socket gets them only once it is connected, so that
/// dialling an absent peer is cheap.
pub(crate) fn configure<'a>(socket: impl Into<SockRef<'a>>) -> io::Result<()> {
    let socket = socket.into();
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    system::configure(&socket)
}

/// Creates a socket that listens on `address` and accepts without blocking.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address)?;
    configure(&socket)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Returns whether connections are in blocking mode.
pub(crate) fn blocks(reads: ReadMode) -> bool {
    system::MAY_BLOCK && reads == ReadMode::Blocking
}

/// Accepts the next pending connection, and returns its source address.
pub(crate) fn accept(listener: &TcpListener, reads: ReadMode) -> Accept<TcpStream> {
    if !has_room(listener) {
        return Accept::NoDescriptor;
    }
    match system::accept(listener, blocks(reads)) {
        Ok((socket, from)) => {
            let from = from.map_or(Ipv4Addr::UNSPECIFIED.into(), |from| from.ip());
            Accept::Done(socket, from)
        }
        Err(Errno::AGAIN) => Accept::Blocked,
        Err(Errno::MFILE | Errno::NFILE) => Accept::NoDescriptor,
        Err(error) if concerns_one_connection(error) => Accept::Aborted,
        Err(_) => Accept::Failed,
    }
}

/// Returns whether there is a descriptor for another connection besides the [`RESERVED`] ones.
fn has_room(listener: &TcpListener) -> bool {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return true;
    };
    let most = limit - RESERVED.min(limit / 8);
    // The system assigns the lowest free number.
    let next = listener.try_clone().map(|next| next.as_raw_fd());
    next.is_ok_and(|next| u64::try_from(next).is_ok_and(|next| next < most))
}

/// Returns whether an error of `accept` concerns a single connection, so that the next one may
/// succeed. These are the errors that accept(2) lists. Any other, such as a lack of descriptors or
/// memory, persists for a while.
fn concerns_one_connection(error: Errno) -> bool {
    [
        Errno::INTR,
        Errno::CONNABORTED,
        Errno::CONNRESET,
        Errno::NETDOWN,
        Errno::PROTO,
        Errno::NOPROTOOPT,
        Errno::HOSTDOWN,
        Errno::HOSTUNREACH,
        Errno::OPNOTSUPP,
        Errno::NETUNREACH,
        Errno::TIMEDOUT,
        Errno::PERM,
    ]
    .contains(&error)
}

/// Starts to connect. Also returns whether the connection is already established.
///
/// While nobody listens on `address`, the system may choose its port as the source port, and TCP
/// then connects the socket to itself. Such a socket is discarded here, before the machine learns
/// of it. It is kept during further attempts, so that its port is not chosen again, and then
/// aborted, so that no TIME_WAIT is left on a port that belongs to another process. (Binding a
/// source port first would prevent self-connections. But the system then withholds that port from
/// all other dials, whatever their destination, and a host has only about 28,000.)
pub(crate) fn dial(address: SocketAddr) -> io::Result<(TcpStream, bool)> {
    let mut self_connected = Vec::new();
    while self_connected.len() < MAX_DIALS {
        let socket = socket(address)?;
        let connected = match socket.connect(&address.into()) {
            Ok(()) => true,
            Err(e) if e.raw_os_error() == Some(Errno::INPROGRESS.raw_os_error()) => {
                if let Some(error) = socket.take_error()? {
                    return Err(error);
                }
                false
            }
            Err(e) => return Err(e),
        };
        if socket.local_addr()?.as_socket() != Some(address) {
            return Ok((socket.into(), connected));
        }
        socket.set_linger(Some(Duration::ZERO))?;
        self_connected.push(socket);
    }
    Err(io::ErrorKind::AddrNotAvailable.into())
}

/// Connects a client to the first of the addresses that accepts it, and tries each for at most
/// `timeout`. The socket blocks and has `TCP_NODELAY`.
///
/// Clients that dial again while their server is down should use this instead of
/// [`TcpStream::connect`]: it never connects to itself, and its source port does not prevent a
/// server from listening there.
///
/// # Errors
/// If `to` cannot be resolved or has no addresses, or the last error if no address accepts.
pub fn connect(to: impl ToSocketAddrs, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for address in to.to_socket_addrs()? {
        match connect_to(address, timeout) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect_to(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let (socket, connected) = dial(address)?;
    if !connected {
        let mut polled = [PollFd::new(&socket, PollFlags::OUT)];
        let timeout = timeout.try_into().map_err(io::Error::other)?;
        let wait = || rustix::event::poll(&mut polled, Some(&timeout));
        if rustix::io::retry_on_intr(wait)? == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if let Some(error) = socket.take_error()? {
            return Err(error);
        }
    }
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Returns the result of a dial.
pub(crate) fn dialled(socket: &TcpStream) -> Attempt<()> {
    match socket.take_error() {
        Ok(None) => match rustix::net::getpeername(socket) {
            Ok(_) => Attempt::Done(()),
            Err(Errno::NOTCONN) => Attempt::Blocked,
            Err(_) => Attempt::Broken,
        },
        Ok(Some(_)) | Err(_) => Attempt::Broken,
    }
}

/// Sends as much of `pieces`, in order, as the system accepts without blocking.
pub(crate) fn send(socket: &TcpStream, pieces: &[IoSlice<'_>]) -> Attempt<usize> {
    let flags = system::SEND;
    loop {
        let sent = match pieces {
            [chunk] => rustix::net::send(socket, chunk, flags),
            _ => rustix::net::sendmsg(socket, pieces, &mut SendAncillaryBuffer::default(), flags),
        };
        match sent {
            Ok(0) => return Attempt::Blocked,
            Ok(count) => return Attempt::Done(count),
            Err(Errno::INTR) => {}
            // A lack of buffers is reported separately, but is as temporary as a full socket.
            Err(Errno::AGAIN | Errno::NOBUFS) => return Attempt::Blocked,
            Err(_) => return Attempt::Broken,
        }
    }
}

/// Reads the available input. Zero bytes mean that the peer has finished.
pub(crate) fn receive(socket: &TcpStream, buffer: &mut [u8], flags: RecvFlags) -> Attempt<usize> {
    loop {
        match rustix::net::recv(socket, &mut *buffer, flags | RecvFlags::DONTWAIT) {
            Ok((count, _)) => return Attempt::Done(count),
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => return Attempt::Blocked,
            Err(_) => return Attempt::Broken,
        }
    }
}

/// Shuts down the sending half.
pub(crate) fn shutdown_write(socket: &TcpStream) {
    // This fails only if the connection no longer exists.
    let _ = socket.shutdown(Shutdown::Write);
}

/// Shuts down both halves, which also wakes all threads that wait for the socket.
pub(crate) fn shutdown(socket: &TcpStream) {
    let _ = socket.shutdown(Shutdown::Both);
}

/// Waits at most `timeout` until one of `sockets` is readable. Returns the indices of those that
/// are.
pub(crate) fn ready_within(sockets: &[&TcpStream], timeout: Duration) -> Vec<usize> {
    let mut polled: Vec<_> = sockets
        .iter()
        .map(|socket| PollFd::new(*socket, PollFlags::IN))
        .collect();
    let timeout = timeout.try_into().unwrap_or(AT_ONCE);
    match rustix::event::poll(&mut polled, Some(&timeout)) {
        Ok(0) => Vec::new(),
        Ok(_) => (0..sockets.len())
            .filter(|&i| !polled[i].revents().is_empty())
            .collect(),
        // If the system cannot tell, it is safe to try each of them.
        Err(_) => (0..sockets.len()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn check_options(socket: &TcpStream) {
        let socket = SockRef::from(socket);
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), KEEPALIVE_PROBES);
    }

    #[test]
    fn options_are_set_on_both_sides() {
        for reads in [ReadMode::Blocking, ReadMode::Ready] {
            let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            let (dialled, _) = dial(listener.local_addr().unwrap()).unwrap();
            let begin = std::time::Instant::now();
            let (accepted, from) = loop {
                if let Accept::Done(accepted, from) = accept(&listener, reads) {
                    break (accepted, from);
                }
                assert!(begin.elapsed() < Duration::from_secs(30));
            };
            assert_eq!(from, Ipv4Addr::LOCALHOST);
            configure(&dialled).unwrap();
            check_options(&dialled);
            check_options(&accepted);
            let nonblocking = SockRef::from(&accepted).nonblocking().unwrap();
            assert_eq!(nonblocking, reads == ReadMode::Ready || !system::MAY_BLOCK);
            assert!(!system::gone(&accepted));
            drop(dialled);
            while !system::gone(&accepted) {
                assert!(begin.elapsed() < Duration::from_secs(30));
            }
        }
    }

    #[test]
    fn a_client_connects_within_its_timeout() {
        let listener = system::socket(Domain::IPV4).unwrap();
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        listener.bind(&any.into()).unwrap();
        let address = listener.local_addr().unwrap().as_socket().unwrap();
        let long = Duration::from_secs(30);
        let refused = connect(address, long).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);

        listener.listen(0).unwrap();
        let dead = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let client = connect(&[dead, address][..], long).unwrap();
        assert!(client.nodelay().unwrap() && !SockRef::from(&client).nonblocking().unwrap());
        // The queue of the listener has room for one connection, so the system drops further ones.
        let soon = Duration::from_millis(100);
        let late = (0..4).find_map(|_| connect(address, soon).err()).unwrap();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
    }

    /// The system assigns source ports in sequence, all of one parity. This many dials use every
    /// one of them, including the destination port.
    #[test]
    fn dial_never_connects_to_itself() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let drawn = || dial(listener.local_addr().unwrap()).unwrap().0;
        // A free port that the system assigns to dials.
        let port = drawn().local_addr().unwrap().port();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        for _ in 0..33_000 {
            assert!(dial(address).is_err(), "nobody listens there");
        }
        let ends = format!("0100007F:{port:04X} 0100007F:{port:04X}");
        let left = fs::read_to_string("/proc/self/net/tcp").unwrap();
        assert!(!left.contains(&ends), "something is left of it");
    }
}
