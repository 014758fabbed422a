//! The implementation for Linux: epoll and timerfd, sockets that are non-blocking from the start,
//! `RDHUP`, `TCP_NOTSENT_LOWAT`, and the kernel's socket diagnostics. Has the same interface as
//! `unix`.

use crate::poller::{AT_ONCE, DAY, Interest, PollMode, Readiness, Source};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Whether a connection may be in blocking mode, because [`SEND`] overrides that.
pub(crate) const MAY_BLOCK: bool = true;
/// Sends never block and never raise SIGPIPE.
pub(crate) const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
/// The maximum number of unsent bytes in the kernel. The rest waits in the machine, which keeps
/// track of what it has queued for each peer. A socket is writable again once half of this is sent.
/// Without the limit, it would wait until a third of a send buffer of several megabytes is free.
const UNSENT: u32 = 128 * 1024;

/// Whether [`gone`] detects a peer that has finished while data from it is still unread.
#[cfg(feature = "testing")]
pub(crate) const DETECTS_CLOSED_PEERS: bool = true;
/// Whether [`Unacknowledged`] can tell whether the peer's host has acknowledged all sent data.
#[cfg(feature = "testing")]
pub(crate) const REPORTS_ACKNOWLEDGED: bool = true;

/// Creates a non-blocking TCP socket.
pub(crate) fn socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

/// Sets the options of a connection that only this system has.
pub(crate) fn configure(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(UNSENT)
}

/// Accepts the next pending connection, in blocking mode or not. It inherits all options of its
/// listener.
pub(crate) fn accept(
    listener: &TcpListener,
    blocks: bool,
) -> Result<(TcpStream, Option<SocketAddr>), Errno> {
    let mode = if blocks {
        SocketFlags::empty()
    } else {
        SocketFlags::NONBLOCK
    };
    let (socket, from) = rustix::net::acceptfrom_with(listener, SocketFlags::CLOEXEC | mode)?;
    let from = from.and_then(|from| SocketAddr::try_from(from).ok());
    Ok((TcpStream::from(socket), from))
}

/// Returns whether the peer has already finished or reset the connection.
pub(crate) fn gone(socket: &TcpStream) -> bool {
    let ends = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
    let mut polled = [PollFd::new(socket, ends)];
    matches!(poll(&mut polled, Some(&AT_ONCE)), Ok(1..))
}

/// Waits for many sources at once, each identified by a key that its owner chooses. Any thread may
/// add, modify and delete sources while another one waits.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
}

impl Poller {
    /// Creates a poller without sources.
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        Ok(Self { epoll })
    }

    /// Starts to wait for `interest` on `source`.
    ///
    /// # Errors
    /// `AlreadyExists` if it was added before, otherwise the system's error.
    pub fn add<S: Source>(
        &self,
        source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        let data = EventData::new_u64(key);
        let flags = flags(interest, mode);
        Ok(epoll::add(&self.epoll, source, data, flags)?)
    }

    /// Changes what to wait for on `source`.
    ///
    /// # Errors
    /// `NotFound` if it was not added or has been deleted, otherwise the system's error.
    pub fn modify<S: Source>(
        &self,
        source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        let data = EventData::new_u64(key);
        let flags = flags(interest, mode);
        Ok(epoll::modify(&self.epoll, source, data, flags)?)
    }

    /// Stops waiting for `source`, which was added with `key`.
    ///
    /// # Errors
    /// `NotFound` if it was not added or has been deleted, otherwise the system's error.
    pub fn delete<S: Source>(&self, source: &Arc<S>, key: u64) -> io::Result<()> {
        let _ = key;
        Ok(epoll::delete(&self.epoll, source)?)
    }

    /// Drops the source that was added with `key`, if there is one. Call this when closing a source
    /// that may not have been deleted.
    pub fn forget(&self, key: u64) {
        // Epoll drops closed sources by itself.
        let _ = key;
    }

    /// Creates the timer of this poller, whose events have `key`. There is at most one per poller.
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn timer(&self, key: u64) -> io::Result<Timer> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // A timer that has fired stays readable until it is set again or read. An edge-triggered
        // event is reported only once.
        let edge = EventFlags::IN | EventFlags::ET;
        epoll::add(&self.epoll, &timer, EventData::new_u64(key), edge)?;
        Ok(Timer { timer })
    }

    /// Waits until a source is ready, for at most `timeout` if given, and replaces the contents of
    /// `events`, in the order of their keys. May return early without any events.
    ///
    /// # Errors
    /// The system's error. Nothing that happens on a connection is an error.
    pub fn wait(&self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        let timeout = timeout.map(|timeout| Timespec::try_from(timeout).unwrap_or(DAY));
        events.list.clear();
        events.list.reserve(events.capacity);
        let room = rustix::buffer::spare_capacity(&mut events.list);
        match epoll::wait(&self.epoll, room, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        // Serve low keys first. They usually belong to the oldest connections, which are the links
        // to peers, so a reply to a query reflects what peers had already sent.
        events.list.sort_unstable_by_key(|event| event.data.u64());
        Ok(())
    }
}

/// Becomes readable when any of its sources is ready.
impl AsFd for Poller {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

fn flags(interest: Interest, mode: PollMode) -> EventFlags {
    let mut flags = EventFlags::empty();
    flags.set(EventFlags::IN, interest.read);
    flags.set(EventFlags::OUT, interest.write);
    flags.set(EventFlags::ONESHOT, mode == PollMode::Oneshot);
    flags
}

/// Wakes a [`Poller`] at a given time.
#[derive(Debug)]
pub struct Timer {
    timer: OwnedFd,
}

impl Timer {
    /// Sets the timer to fire once, `after` from now, but at most a day. Replaces the previous
    /// time.
    ///
    /// # Errors
    /// The system's error.
    pub fn set(&self, after: Duration) -> io::Result<()> {
        // Zero would disarm the timer.
        let after = after.clamp(Duration::from_nanos(1), Duration::from_secs(24 * 60 * 60));
        let once = Itimerspec {
            it_interval: AT_ONCE,
            it_value: after.try_into().unwrap_or(DAY),
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}

/// The events found by [`Poller::wait`].
pub struct Events {
    list: Vec<epoll::Event>,
    capacity: usize,
}

impl Events {
    /// Creates space for the events of one wait: about `capacity`. The next wait returns the
    /// others.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let list = Vec::with_capacity(capacity);
        Self { list, capacity }
    }

    /// Returns the number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns whether there are no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Iterates over the events.
    pub fn iter(&self) -> impl Iterator<Item = Readiness> {
        self.list.iter().map(|&event| {
            let key = event.data.u64();
            let flags = event.flags;
            Readiness {
                key,
                ready: Interest {
                    read: flags.contains(EventFlags::IN),
                    write: flags.contains(EventFlags::OUT),
                },
                broken: flags.intersects(EventFlags::ERR | EventFlags::HUP),
            }
        })
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// `SOCK_DIAG_BY_FAMILY`.
const BY_FAMILY: u16 = 20;
/// `NLMSG_ERROR`.
const ERROR: u16 = 2;
const REQUEST: u16 = 1;
/// The size of a netlink header and an `inet_diag_req_v2`.
const REQUEST_LEN: usize = 16 + 56;
const TCP: u8 = 6;
/// `-ENOENT`: no such connection.
const NONE: i32 = -2;
/// The kernel's states of a connection whose peer has acknowledged our FIN, and hence everything
/// before it.
const FIN_WAIT_2: u8 = 5;
const TIME_WAIT: u8 = 6;
const CLOSED: u8 = 7;

/// Queries the kernel whether the peer's host has acknowledged everything that was sent on a
/// socket.
///
/// Calls on the socket itself cannot tell without `unsafe`. The kernel's socket diagnostics can
/// (`sock_diag(7)`), at the cost of two calls per socket, however many sockets the system has.
#[derive(Debug)]
pub(crate) struct Unacknowledged {
    netlink: Option<OwnedFd>,
}

impl Unacknowledged {
    pub(crate) fn new() -> Self {
        let netlink = socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            Some(netlink::SOCK_DIAG),
        );
        Self {
            netlink: netlink.ok(),
        }
    }

    /// Returns whether everything sent on `socket`, which must be shut down for writing, was
    /// acknowledged, or the connection no longer exists. `None` if the kernel does not tell.
    pub(crate) fn is_empty(&self, socket: &TcpStream) -> Option<bool> {
        let netlink = self.netlink.as_ref()?;
        let (Ok(here), Ok(there)) = (socket.local_addr(), socket.peer_addr()) else {
            // No longer connected.
            return Some(true);
        };
        let request = diag_request(here, there);
        send(netlink, &request, SendFlags::DONTWAIT).ok()?;
        let mut answer = [0; 512];
        // The kernel answers before `send` returns.
        let (count, _) = recv(netlink, &mut answer[..], RecvFlags::DONTWAIT).ok()?;
        acknowledged(&answer[..count], || socket.peer_addr().is_err())
    }
}

fn diag_request(here: SocketAddr, there: SocketAddr) -> [u8; REQUEST_LEN] {
    let mut bytes = [0; REQUEST_LEN];
    let mut at = 0;
    let mut put = |chunk: &[u8]| {
        bytes[at..at + chunk.len()].copy_from_slice(chunk);
        at += chunk.len();
    };
    let family = match here {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    put(&(REQUEST_LEN as u32).to_ne_bytes());
    put(&BY_FAMILY.to_ne_bytes());
    put(&REQUEST.to_ne_bytes());
    // Sequence number and sender.
    put(&[0; 8]);
    put(&[family.as_raw() as u8, TCP, 0, 0]);
    // All states.
    put(&u32::MAX.to_ne_bytes());
    put(&here.port().to_be_bytes());
    put(&there.port().to_be_bytes());
    put(&octets(here.ip()));
    put(&octets(there.ip()));
    // Any interface, and no cookie.
    put(&0_u32.to_ne_bytes());
    put(&[0xff; 8]);
    bytes
}

fn octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&ip.octets());
            bytes
        }
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Parses the kernel's reply into whether all data was acknowledged. A kernel that cannot look up
/// connections also replies "no such connection", so `is_gone` must confirm that reply.
fn acknowledged(answer: &[u8], is_gone: impl FnOnce() -> bool) -> Option<bool> {
    let kind = u16::from_ne_bytes(answer.get(4..6)?.try_into().ok()?);
    match kind {
        // The state follows the family.
        BY_FAMILY => {
            let state = *answer.get(17)?;
            Some(matches!(state, FIN_WAIT_2 | TIME_WAIT | CLOSED))
        }
        ERROR => {
            let code = i32::from_ne_bytes(answer.get(16..20)?.try_into().ok()?);
            (code == NONE && is_gone()).then_some(true)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};
    use std::time::{Duration, Instant};

    fn wait_for(expected: Option<bool>, mut actual: impl FnMut() -> Option<bool>) {
        let begin = Instant::now();
        while actual() != expected {
            assert!(
                begin.elapsed() < Duration::from_secs(30),
                "never {expected:?}"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn check_one_connection(address: &str) {
        let kernel = Unacknowledged::new();
        let listener = TcpListener::bind(address).unwrap();
        let mut there = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut here, _) = listener.accept().unwrap();
        assert_eq!(kernel.is_empty(&here), Some(false), "it is not finished");
        // More than the peer's host takes while nobody reads.
        here.set_nonblocking(true).unwrap();
        let mut sent = 0;
        while let Ok(count) = here.write(&[7; 1 << 16]) {
            sent += count;
        }
        here.shutdown(Shutdown::Write).unwrap();
        assert_eq!(kernel.is_empty(&here), Some(false), "nobody reads");
        let mut bytes = vec![0; sent];
        there.read_exact(&mut bytes).unwrap();
        wait_for(Some(true), || kernel.is_empty(&here));
        drop(there);
        wait_for(Some(true), || kernel.is_empty(&here));
    }

    #[test]
    fn unsent_data_is_limited_on_both_sides() {
        let listener = crate::socket::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let here = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        crate::socket::configure(&here).unwrap();
        let begin = Instant::now();
        let (there, _) = loop {
            match accept(&listener, true) {
                Ok(accepted) => break accepted,
                Err(error) => assert_eq!(error, Errno::AGAIN),
            }
            assert!(begin.elapsed() < Duration::from_secs(30));
        };
        for socket in [&here, &there] {
            let bound = SockRef::from(socket).tcp_notsent_lowat().unwrap();
            assert_eq!(bound, UNSENT);
        }
    }

    #[test]
    fn kernel_reports_acknowledged_data() {
        check_one_connection("127.0.0.1:0");
        if TcpListener::bind("[::1]:0").is_ok() {
            check_one_connection("[::1]:0");
        }
    }

    #[test]
    fn reset_connection_counts_as_acknowledged() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let there = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut here, _) = listener.accept().unwrap();
        here.write_all(b"unread").unwrap();
        // With unread input, this resets the connection.
        drop(there);
        let kernel = Unacknowledged::new();
        wait_for(Some(true), || kernel.is_empty(&here));
    }

    #[test]
    fn truncated_answer_is_ignored() {
        for length in 0..16 {
            assert_eq!(acknowledged(&[0; 16][..length], || true), None);
        }
    }
}
