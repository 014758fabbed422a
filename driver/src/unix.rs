//! The implementation for every Unix: `poll(2)` instead of epoll, and a pair of sockets to wake a
//! thread. Used by macOS, and by Linux with the feature `portable`. Has the same interface as
//! `linux`.
//!
//! This implementation cannot tell what the peer's host has acknowledged, so a shutdown relies on
//! timeouts alone ([`Unacknowledged`]). It does not limit the amount of unsent data in the system.
//!
//! Each wait checks every socket, and a client's departure may be noticed only after its input is
//! read. The crate `polling` is not used because its `add` is `unsafe`, as is rustix's `kevent`.

use crate::poller::{AT_ONCE, DAY, Interest, PollMode, Readiness, Source};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Whether a connection may be in blocking mode. On macOS, `MSG_DONTWAIT` does not keep a send on
/// such a socket from blocking. No send here has that flag, so tests on Linux behave alike.
pub(crate) const MAY_BLOCK: bool = false;
/// Sends never raise SIGPIPE.
#[cfg(not(target_vendor = "apple"))]
pub(crate) const SEND: SendFlags = SendFlags::NOSIGNAL;
/// SIGPIPE is prevented by a socket option, which socket2 sets.
#[cfg(target_vendor = "apple")]
pub(crate) const SEND: SendFlags = SendFlags::empty();
/// Whether [`gone`] detects a peer that has finished while data from it is still unread. Not every
/// system does.
#[cfg(feature = "testing")]
pub(crate) const DETECTS_CLOSED_PEERS: bool = false;
/// Whether [`Unacknowledged`] can tell whether the peer's host has acknowledged all sent data.
#[cfg(feature = "testing")]
pub(crate) const REPORTS_ACKNOWLEDGED: bool = false;

/// Creates a non-blocking TCP socket.
pub(crate) fn socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Sets the options of a connection that only this system has: none.
pub(crate) fn configure(_socket: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}

/// Accepts the next pending connection, in blocking mode or not, and sets the options of a
/// connection.
pub(crate) fn accept(
    listener: &TcpListener,
    blocks: bool,
) -> Result<(TcpStream, Option<SocketAddr>), Errno> {
    let (socket, from) = SockRef::from(listener).accept().map_err(|error| {
        // The system's error number, if there is one.
        Errno::from_io_error(&error).unwrap_or(Errno::CONNABORTED)
    })?;
    // Some systems pass on the listener's mode and options, others do not.
    socket
        .set_nonblocking(!blocks)
        .and_then(|()| crate::socket::configure(&socket))
        .map_err(|_| Errno::CONNABORTED)?;
    Ok((socket.into(), from.as_socket()))
}

/// Returns whether the peer has already finished or reset the connection. Some systems do not tell
/// while data from the peer is still unread.
pub(crate) fn gone(socket: &TcpStream) -> bool {
    match recv(socket, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((0, _)) => true,
        Ok(_) => {
            let ends = PollFlags::HUP | PollFlags::ERR;
            let mut polled = [PollFd::new(socket, ends)];
            matches!(poll(&mut polled, Some(&AT_ONCE)), Ok(1..))
                && polled[0].revents().intersects(ends)
        }
        Err(error) => !matches!(error, Errno::AGAIN | Errno::INTR),
    }
}

/// Waits for many sources at once, each identified by a key that its owner chooses. Any thread may
/// add, modify and delete sources while another one waits. Each wait examines every source once.
#[derive(Debug)]
pub struct Poller {
    shared: Arc<Shared>,
    woken: UnixStream,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    wakes: UnixStream,
}

#[derive(Debug, Default)]
struct State {
    sources: BTreeMap<u64, WatchedSource>,
    /// Increases with every change of a source.
    changes: u64,
    timer: Option<TimerState>,
    /// A thread is waiting for the sources as they were when it began.
    waiting: bool,
}

#[derive(Clone)]
struct WatchedSource {
    source: Arc<dyn Source>,
    interest: Interest,
    mode: PollMode,
    /// The value of `State::changes` when this source was last modified.
    change: u64,
}

impl fmt::Debug for WatchedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchedSource")
            .field("source", &self.source.as_fd())
            .field("interest", &self.interest)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct TimerState {
    key: u64,
    at: Option<Instant>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If a thread is waiting, makes it examine the state again.
    fn wake(&self, state: &State) {
        if state.waiting {
            // If the buffer is full, there is a wake-up in it already.
            let _ = (&self.wakes).write(&[1]);
        }
    }
}

impl Poller {
    /// Creates a poller without sources.
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn new() -> io::Result<Self> {
        let (wakes, woken) = UnixStream::pair()?;
        wakes.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let shared = Shared {
            state: Mutex::default(),
            wakes,
        };
        Ok(Self {
            shared: Arc::new(shared),
            woken,
        })
    }

    /// Starts to wait for `interest` on `source`.
    ///
    /// # Errors
    /// `AlreadyExists` if it was added before.
    pub fn add<S: Source>(
        &self,
        source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        let mut state = self.shared.state();
        if state.sources.contains_key(&key) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        state.changes += 1;
        let waited = WatchedSource {
            source: Arc::clone(source) as Arc<dyn Source>,
            interest,
            mode,
            change: state.changes,
        };
        state.sources.insert(key, waited);
        self.shared.wake(&state);
        Ok(())
    }

    /// Changes what to wait for on `source`.
    ///
    /// # Errors
    /// `NotFound` if it was not added or has been deleted.
    pub fn modify<S: Source>(
        &self,
        _source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        let mut state = self.shared.state();
        state.changes += 1;
        let change = state.changes;
        let waited = state.sources.get_mut(&key).ok_or(ErrorKind::NotFound)?;
        waited.interest = interest;
        waited.mode = mode;
        waited.change = change;
        self.shared.wake(&state);
        Ok(())
    }

    /// Stops waiting for `source`, which was added with `key`.
    ///
    /// # Errors
    /// `NotFound` if it was not added or has been deleted.
    pub fn delete<S: Source>(&self, _source: &Arc<S>, key: u64) -> io::Result<()> {
        let mut state = self.shared.state();
        let removed = state.sources.remove(&key).map(drop);
        // A waiting thread still holds the socket.
        self.shared.wake(&state);
        removed.ok_or(ErrorKind::NotFound.into())
    }

    /// Drops the source that was added with `key`, if there is one. Call this when closing a source
    /// that may not have been deleted.
    pub fn forget(&self, key: u64) {
        let mut state = self.shared.state();
        if state.sources.remove(&key).is_some() {
            self.shared.wake(&state);
        }
    }

    /// Creates the timer of this poller, whose events have `key`. There is at most one per poller.
    ///
    /// # Errors
    /// `AlreadyExists` if there was one before.
    pub fn timer(&self, key: u64) -> io::Result<Timer> {
        let mut state = self.shared.state();
        if state.timer.is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        state.timer = Some(TimerState { key, at: None });
        Ok(Timer {
            shared: Arc::clone(&self.shared),
        })
    }

    /// Waits until a source is ready, for at most `timeout` if given, and replaces the contents of
    /// `events`, in the order of their keys. May return early without any events.
    ///
    /// # Errors
    /// The system's error. Nothing that happens on a connection is an error.
    pub fn wait(&self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        events.list.clear();
        let mut state = self.shared.state();
        let waited: Vec<_> = state
            .sources
            .iter()
            .filter(|(_, waited)| !waited.interest.is_none())
            .map(|(&key, waited)| (key, waited.clone()))
            .collect();
        let until_timer = state.timer.as_ref().and_then(|timer| timer.at);
        let until_timer = until_timer.map(|at| at.saturating_duration_since(Instant::now()));
        let timeout = [until_timer, timeout].into_iter().flatten().min();
        state.waiting = true;
        drop(state);

        let mut polled = Vec::with_capacity(1 + waited.len());
        polled.push(PollFd::new(&self.woken, PollFlags::IN));
        polled.extend(waited.iter().map(|(_, waited)| {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::IN, waited.interest.read);
            flags.set(PollFlags::OUT, waited.interest.write);
            PollFd::from_borrowed_fd(waited.source.as_fd(), flags)
        }));
        let timeout = timeout.map(|timeout| Timespec::try_from(timeout).unwrap_or(DAY));
        let found = poll(&mut polled, timeout.as_ref());

        let mut state = self.shared.state();
        state.waiting = false;
        match found {
            Ok(_) => {}
            Err(Errno::INTR | Errno::AGAIN) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let mut found = polled.iter().map(PollFd::revents);
        if found.next().is_some_and(|flags| !flags.is_empty()) {
            // This handles all pending wake-ups together.
            while let Ok(1..) = (&self.woken).read(&mut [0; 64]) {}
        }
        for ((key, waited), flags) in waited.iter().zip(found) {
            if flags.is_empty() {
                continue;
            }
            // If the source was changed in the meantime, this event may be out of date.
            let known = state.sources.get_mut(key);
            let Some(known) = known.filter(|known| known.change == waited.change) else {
                continue;
            };
            if known.mode == PollMode::Oneshot {
                known.interest = Interest::NONE;
            }
            events.list.push(Readiness {
                key: *key,
                ready: Interest {
                    read: flags.contains(PollFlags::IN),
                    write: flags.contains(PollFlags::OUT),
                },
                broken: flags.intersects(PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL),
            });
        }
        if let Some(timer) = &mut state.timer
            && let Some(_) = timer.at.take_if(|at| *at <= Instant::now())
        {
            events.list.push(Readiness {
                key: timer.key,
                ready: Interest::READ,
                broken: false,
            });
        }
        Ok(())
    }
}

/// Wakes a [`Poller`] at a given time.
#[derive(Debug)]
pub struct Timer {
    shared: Arc<Shared>,
}

impl Timer {
    /// Sets the timer to fire once, `after` from now, but at most a day. Replaces the previous
    /// time.
    ///
    /// # Errors
    /// None on this system.
    pub fn set(&self, after: Duration) -> io::Result<()> {
        let day = Duration::from_secs(DAY.tv_sec.unsigned_abs());
        let at = Instant::now() + after.min(day);
        let mut state = self.shared.state();
        let before = state.timer.as_mut().and_then(|timer| timer.at.replace(at));
        if before.is_none_or(|before| at < before) {
            self.shared.wake(&state);
        }
        Ok(())
    }
}

/// The events found by [`Poller::wait`].
#[derive(Debug)]
pub struct Events {
    list: Vec<Readiness>,
}

impl Events {
    /// Creates space for the events of one wait, initially for `capacity`.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        let list = Vec::with_capacity(capacity);
        Self { list }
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
        self.list.iter().copied()
    }
}

/// On Linux, queries the kernel whether the peer's host has acknowledged everything that was sent
/// on a socket. This system cannot tell, so the caller has to wait.
#[derive(Debug)]
pub(crate) struct Unacknowledged;

impl Unacknowledged {
    pub(crate) fn new() -> Self {
        Self
    }

    /// Returns `None`: the system does not tell.
    pub(crate) fn is_empty(&self, _socket: &TcpStream) -> Option<bool> {
        None
    }
}
