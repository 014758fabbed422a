//! The calls in which threads wait: one for all events of the polling thread, and one for a single
//! socket.

use chatroom_driver::{Error, Events, Interest, PollMode, Poller, Stop, Timer, Token};
use chatroom_machine::{Conn, ListenerId};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::RecvFlags;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of events per wait.
pub(crate) const BATCH: usize = 256;

/// The poller of the polling thread. Any thread may add sources to it.
#[derive(Debug)]
pub(crate) struct Waiting {
    poller: Poller,
    timer: Timer,
}

impl Waiting {
    pub(crate) fn new(stop: &Stop) -> Result<Self, Error> {
        let poller = Poller::new().map_err(Error::system("create a poller"))?;
        let timer = poller
            .timer(Token::Timer.key())
            .map_err(Error::system("create a timer"))?;
        // The source stays readable, but one event is enough.
        let key = Token::Stop.key();
        let once = PollMode::Oneshot;
        poller
            .add(stop.source(), key, Interest::READ, once)
            .map_err(Error::system("wait for a stop"))?;
        Ok(Self { poller, timer })
    }

    pub(crate) fn add_listener(
        &self,
        listener: ListenerId,
        socket: &Arc<TcpListener>,
    ) -> Result<(), Error> {
        let key = Token::Listener(listener).key();
        let always = PollMode::Level;
        self.poller
            .add(socket, key, Interest::READ, always)
            .map_err(Error::system("wait for connections"))
    }

    pub(crate) fn set_listener(
        &self,
        listener: ListenerId,
        socket: &Arc<TcpListener>,
        open: bool,
    ) -> io::Result<()> {
        let interest = if open { Interest::READ } else { Interest::NONE };
        let key = Token::Listener(listener).key();
        let always = PollMode::Level;
        self.poller.modify(socket, key, interest, always)
    }

    /// Registers `interest` for `socket`, replacing any earlier one. The registration is one-shot
    /// unless [`is_level_triggered`] returns true.
    pub(crate) fn watch(
        &self,
        conn: Conn,
        socket: &Arc<TcpStream>,
        interest: Interest,
    ) -> io::Result<()> {
        let key = Token::Conn(conn).key();
        let mode = if is_level_triggered(interest) {
            PollMode::Level
        } else {
            PollMode::Oneshot
        };
        match self.poller.modify(socket, key, interest, mode) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.poller.add(socket, key, interest, mode)
            }
            done => done,
        }
    }

    /// Stops waiting for a connection. Its socket may linger, and would be reported again and
    /// again.
    pub(crate) fn unwatch(&self, conn: Conn, socket: &Arc<TcpStream>) {
        // This fails only if it was never watched.
        let _ = self.poller.delete(socket, Token::Conn(conn).key());
    }

    /// Stops waiting for a source that is closed, or is about to be.
    pub(crate) fn forget(&self, source: Token) {
        self.poller.forget(source.key());
    }

    pub(crate) fn set_timer(&self, after: Duration) -> Result<(), Error> {
        self.timer.set(after).map_err(Error::system("set a timer"))
    }

    pub(crate) fn wait(&self, events: &mut Events) -> Result<(), Error> {
        loop {
            self.poller
                .wait(events, None)
                .map_err(Error::system("wait"))?;
            if !events.is_empty() {
                return Ok(());
            }
        }
    }
}

/// Returns whether `interest` stays registered after an event. Read-only interest does, which saves
/// a system call to re-arm it after each heartbeat or occasional message.
pub(crate) fn is_level_triggered(interest: Interest) -> bool {
    interest == Interest::READ
}

/// Blocks until `socket` has input or has ended. Returns `false` if it is broken.
///
/// This only peeks. Reading here would save a system call, but would take bytes out of the socket
/// without the lock. A timeout could then miss them, so that a starved process would suspect live
/// peers.
pub(crate) fn until_readable(socket: &TcpStream) -> bool {
    let mut first = [0];
    loop {
        match rustix::net::recv(socket, &mut first, RecvFlags::PEEK) {
            Ok(_) => return true,
            Err(Errno::INTR) => {}
            // Only on Linux is the socket in blocking mode.
            Err(Errno::AGAIN) => match poll(&mut [PollFd::new(socket, PollFlags::IN)], None) {
                Ok(_) => return true,
                Err(Errno::INTR | Errno::AGAIN) => {}
                Err(_) => return false,
            },
            Err(_) => return false,
        }
    }
}
