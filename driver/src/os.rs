//! The system interface that a driver requires, and its implementation with this system's sockets,
//! clock and files.

use crate::directory::Directory;
use crate::error::DiskError;
use crate::system::Unacknowledged;
use crate::{Clock, Events, Interest, PollMode, Poller, ReadMode, Source, Token};
use crate::{predecessor, socket, system};
use chatroom_machine::{Conn, Duration, Instant, ListenerId};
use chatroom_storage::Disk;
use rustix::net::RecvFlags;
use std::fmt;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration as StdDuration;

/// The system interface that a [`Driver`](crate::Driver) requires: TCP sockets, a monotonic clock,
/// and a disk.
///
/// [`Os`] is the real implementation. A simulated one lets the same driver run deterministically in
/// tests. Dropping a socket closes it. No call blocks, except [`wait`](System::wait), and `listen`
/// while it waits for a port that is in use.
pub trait System: fmt::Debug {
    /// A listening socket.
    type Listener: fmt::Debug;
    /// The socket of one connection.
    type Stream: fmt::Debug;
    /// The storage for a machine's volumes.
    type Disk: Disk<Error = DiskError>;

    /// A bug to inject into the driver, so that tests can show that the simulator detects it.
    #[doc(hidden)]
    const INJECTED_FAULT: Option<InjectedFault> = None;

    /// Returns the current time. Never decreases.
    fn now(&self) -> Instant;

    /// Listens on an address. Also returns the actual address, because port 0 lets the system
    /// choose a port.
    ///
    /// # Errors
    /// The system's error.
    fn listen(&mut self, address: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)>;

    /// Accepts the next pending connection at a listener.
    fn accept(&mut self, listener: &Self::Listener) -> Accept<Self::Stream>;

    /// Returns whether the peer has finished or reset a connection, even if there is unread input.
    fn is_gone(&mut self, socket: &Self::Stream) -> bool;

    /// Starts to connect. Also returns whether the connection is already established.
    ///
    /// # Errors
    /// The system's error. There will be no connection.
    fn dial(&mut self, address: SocketAddr) -> io::Result<(Self::Stream, bool)>;

    /// Returns the result of a dial, once the socket is writable.
    fn end_dial(&mut self, socket: &Self::Stream) -> Attempt<()>;

    /// Sends as much of `pieces`, in order, as the system accepts without blocking.
    fn send(&mut self, socket: &Self::Stream, pieces: &[IoSlice<'_>]) -> Attempt<usize>;

    /// Reads the available input. Zero bytes mean that the peer has finished.
    fn receive(&mut self, socket: &Self::Stream, buffer: &mut [u8]) -> Attempt<usize>;

    /// Shuts down the sending half. The peer reads the end of the stream after everything that was
    /// sent.
    fn shutdown_write(&mut self, socket: &Self::Stream);

    /// Shuts down both halves, which also wakes all threads that wait for the socket.
    fn shutdown(&mut self, socket: &Self::Stream);

    /// Waits at most `timeout` until one of `sockets` is readable. Returns the indices of those
    /// that are.
    fn wait(&mut self, sockets: &[&Self::Stream], timeout: Duration) -> Vec<usize>;

    /// Returns whether the peer's host has acknowledged everything that was sent on a socket that
    /// was [shut down for writing](System::shutdown_write); `None` if the system does not tell.
    fn is_acknowledged(&mut self, socket: &Self::Stream) -> Option<bool>;

    /// Returns the [watched](System::watch) sockets that are readable, without waiting. May stop
    /// after `most`. The cost should not depend on the number of idle sockets.
    ///
    /// This and the following methods let [urgent input](chatroom_machine::Machine::urgent_input) go
    /// first. With their defaults, none does.
    fn readable_watched(&mut self, most: usize) -> Vec<Token> {
        let _ = most;
        Vec::new()
    }

    /// Starts or stops watching a connection.
    fn watch(&mut self, socket: &Arc<Self::Stream>, conn: Conn, on: bool) {
        let _ = (socket, conn, on);
    }

    /// Starts or stops watching a listener.
    fn watch_listener(&mut self, listener: &Arc<Self::Listener>, id: ListenerId, on: bool) {
        let _ = (listener, id, on);
    }

    /// Like [`receive`](System::receive), but leaves the input in the socket.
    fn peek(&mut self, socket: &Self::Stream, buffer: &mut [u8]) -> Attempt<usize> {
        let _ = (socket, buffer);
        Attempt::Blocked
    }

    /// Like [`peek`](System::peek), but only counts the input.
    fn unread(&mut self, socket: &Self::Stream) -> Attempt<usize> {
        let _ = socket;
        Attempt::Done(usize::MAX)
    }
}

/// The result of a call on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt<T> {
    /// The call succeeded.
    Done(T),
    /// The call would have blocked.
    Blocked,
    /// The connection is broken.
    Broken,
}

/// The result of accepting a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept<T> {
    /// A connection, and its source address.
    Done(T, IpAddr),
    /// No connection is pending.
    Blocked,
    /// The pending connection no longer exists. The next one may succeed.
    Aborted,
    /// No file descriptor is available for a new connection.
    NoDescriptor,
    /// Accepting failed for another lasting reason, such as a lack of memory.
    Failed,
}

/// A bug that tests can inject into the driver: see [`System::INJECTED_FAULT`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The driver does not wait for a blocked socket to become writable.
    LostWakeUp,
    /// A connection is closed immediately, although the peer still sends.
    NoLinger,
    /// Timeouts are handled before pending input.
    SuspectsUnread,
}

/// The operating system.
#[derive(Debug)]
pub struct Os {
    clock: Clock,
    reads: ReadMode,
    /// Created on first use.
    unacknowledged: Option<Unacknowledged>,
    /// The watched sockets. Created on first use.
    watched: Option<Poller>,
}

impl Os {
    pub(crate) fn new(reads: ReadMode) -> Self {
        Self {
            clock: Clock::new(),
            reads,
            unacknowledged: None,
            watched: None,
        }
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// A socket that the system refuses to watch is still served, only not ahead of others.
    fn set_watched(&mut self, socket: &Arc<impl Source>, token: Token, on: bool) {
        self.watched = self.watched.take().or_else(|| Poller::new().ok());
        let _ = match &self.watched {
            Some(poller) if on => poller.add(socket, token.key(), Interest::READ, PollMode::Level),
            Some(poller) => poller.delete(socket, token.key()),
            None => Ok(()),
        };
    }
}

impl System for Os {
    type Listener = TcpListener;
    type Stream = TcpStream;
    type Disk = Directory;

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn listen(&mut self, address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let is_taken = |cause: &io::Error| cause.kind() == ErrorKind::AddrInUse;
        let socket = predecessor::retry(|| socket::listen(address), is_taken)?;
        let address = socket.local_addr()?;
        Ok((socket, address))
    }

    fn accept(&mut self, listener: &TcpListener) -> Accept<TcpStream> {
        socket::accept(listener, self.reads)
    }

    fn is_gone(&mut self, socket: &TcpStream) -> bool {
        system::gone(socket)
    }

    fn dial(&mut self, address: SocketAddr) -> io::Result<(TcpStream, bool)> {
        socket::dial(address)
    }

    fn end_dial(&mut self, socket: &TcpStream) -> Attempt<()> {
        let ended = socket::dialled(socket);
        if ended != Attempt::Done(()) {
            return ended;
        }
        let blocks = socket::blocks(self.reads);
        let ready =
            socket::configure(socket).is_ok() && (!blocks || socket.set_nonblocking(false).is_ok());
        if ready {
            Attempt::Done(())
        } else {
            Attempt::Broken
        }
    }

    fn send(&mut self, socket: &TcpStream, pieces: &[IoSlice<'_>]) -> Attempt<usize> {
        socket::send(socket, pieces)
    }

    fn receive(&mut self, socket: &TcpStream, buffer: &mut [u8]) -> Attempt<usize> {
        socket::receive(socket, buffer, RecvFlags::empty())
    }

    fn shutdown_write(&mut self, socket: &TcpStream) {
        socket::shutdown_write(socket);
    }

    fn shutdown(&mut self, socket: &TcpStream) {
        socket::shutdown(socket);
    }

    fn wait(&mut self, sockets: &[&TcpStream], timeout: Duration) -> Vec<usize> {
        socket::ready_within(sockets, StdDuration::from_micros(timeout.as_micros()))
    }

    fn is_acknowledged(&mut self, socket: &TcpStream) -> Option<bool> {
        let kernel = self.unacknowledged.get_or_insert_with(Unacknowledged::new);
        kernel.is_empty(socket)
    }

    fn readable_watched(&mut self, most: usize) -> Vec<Token> {
        let mut events = Events::with_capacity(most);
        if let Some(poller) = &self.watched {
            // If this fails, so does the runtime's own wait, which reports it.
            let _ = poller.wait(&mut events, Some(StdDuration::ZERO));
        }
        events.iter().map(|event| Token::of(event.key)).collect()
    }

    fn watch(&mut self, socket: &Arc<TcpStream>, conn: Conn, on: bool) {
        self.set_watched(socket, Token::Conn(conn), on);
    }

    fn watch_listener(&mut self, listener: &Arc<TcpListener>, id: ListenerId, on: bool) {
        self.set_watched(listener, Token::Listener(id), on);
    }

    fn peek(&mut self, socket: &TcpStream, buffer: &mut [u8]) -> Attempt<usize> {
        socket::receive(socket, buffer, RecvFlags::PEEK)
    }

    fn unread(&mut self, socket: &TcpStream) -> Attempt<usize> {
        match rustix::io::ioctl_fionread(socket).map(usize::try_from) {
            Ok(Ok(count @ 1..)) => Attempt::Done(count),
            // The count does not tell an idle connection from one that has ended.
            _ => self.peek(socket, &mut [0; 1024]),
        }
    }
}
