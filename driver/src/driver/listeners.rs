//! The listeners of a machine (a server's logic without I/O), and the admission of new connections.

use super::batches::MAX_BUSY;
use super::connections::{Connection, Stage};
use super::urgent::Priority;
use super::{Change, Driver, Observer, Progress, get};
use crate::{Accept, System};
use chatroom_machine::{Conn, Incoming, ListenerId, Machine};
use chatroom_machine::{Duration, Instant};
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The number of recently accepted connections that are read before the next one is admitted.
const MAX_RECENT: usize = 16;
/// The maximum number of connections accepted in one call.
const MAX_ACCEPTS: usize = 32;
/// How long a listener stops accepting after `accept` failed, even if the machine has not paused
/// it. Pending connections keep the listener readable, so without this pause a runtime would retry
/// in a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What is read from a connection as soon as it is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstRead {
    All,
    Urgent,
}

#[derive(Debug)]
pub(super) struct Listener<S: System> {
    pub(super) socket: Arc<S::Listener>,
    pub(super) address: SocketAddr,
    /// Whether the machine wants to accept connections.
    open: bool,
    /// The end of the pause after `accept` failed.
    paused_until: Option<Instant>,
    /// A connection that was accepted just before the machine paused the listener. It waits here,
    /// as it would have in the system's backlog.
    waiting: Option<(S::Stream, IpAddr)>,
    /// The connections accepted last, whose new input is read before another is admitted, latest
    /// first: at most [`MAX_RECENT`].
    recent: VecDeque<Conn>,
}

impl<S: System> Listener<S> {
    pub(super) fn new(socket: S::Listener, address: SocketAddr) -> Self {
        Self {
            socket: Arc::new(socket),
            address,
            open: true,
            paused_until: None,
            waiting: None,
            recent: VecDeque::new(),
        }
    }

    fn accepts(&self) -> bool {
        self.open && self.paused_until.is_none()
    }

    /// Returns when the listener needs attention although its socket is not readable.
    fn due_at(&self) -> Option<Instant> {
        let can_admit = self.open && self.waiting.is_some();
        self.paused_until.or(can_admit.then_some(Instant::ZERO))
    }
}

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    pub(super) fn accept_some(&mut self, id: ListenerId, first: FirstRead) -> Progress {
        let until = self.now + MAX_BUSY;
        for _ in 0..MAX_ACCEPTS {
            let Some(listener) = self.listeners.get_mut(usize::from(id.0)) else {
                return Progress::Over;
            };
            if !listener.accepts() || self.outcome.is_some() {
                return Progress::Idle;
            }
            let accepted = match listener.waiting.take() {
                Some((socket, from)) => Accept::Done(socket, from),
                None => self.system.accept(&listener.socket),
            };
            match accepted {
                Accept::Done(socket, from) => {
                    self.read_recent(id);
                    // Input from a recently accepted connection may have paused the listener, or
                    // ended the run.
                    let listener = &mut self.listeners[usize::from(id.0)];
                    if !listener.accepts() || self.outcome.is_some() {
                        listener.waiting = Some((socket, from));
                        return Progress::Idle;
                    }
                    self.admit(id, socket, from, first);
                }
                Accept::Blocked => return Progress::Wait,
                Accept::Aborted => {}
                // Prefer accepting a new connection over keeping a lingering one open.
                Accept::NoDescriptor if self.lingering.close_oldest(&mut self.system) => {}
                Accept::NoDescriptor | Accept::Failed => {
                    self.accept_failed(id);
                    return Progress::Idle;
                }
            }
            // The machine may pause the listener after any connection.
            self.drain();
            // A pause of the process must not let a link overtake the remaining clients.
            if self.now >= until && first == FirstRead::All {
                break;
            }
        }
        Progress::More
    }

    /// Admits a connection and handles the bytes that were received before it was accepted: one
    /// read, and the end of the stream after it. Nothing else is needed for a client that has
    /// already left.
    fn admit(&mut self, id: ListenerId, socket: S::Stream, from: IpAddr, first: FirstRead) {
        let source = match from {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        let remote = Incoming {
            source: source.to_bits(),
            gone: self.system.is_gone(&socket),
        };
        self.read_clock();
        let Ok(conn) = self.machine.handle_accepted(self.now, id, remote) else {
            return;
        };
        let mut connection = Connection::new(conn, socket, Stage::Open);
        if self.client_listener == Some(id) {
            connection.priority = Priority::Client { is_watched: false };
        }
        self.insert(connection);
        self.watch_client(conn, true);
        self.changes.push(Change::Opened(conn));
        self.drain();
        if first == FirstRead::Urgent {
            self.read_urgent(conn);
        } else {
            let progress = self.read(conn);
            self.drain();
            if progress != Progress::Wait {
                return;
            }
            if remote.gone {
                let _ = self.read(conn);
                return self.drain();
            }
        }
        let recent = &mut self.listeners[usize::from(id.0)].recent;
        recent.truncate(MAX_RECENT - 1);
        recent.push_front(conn);
    }

    /// Reads from recently accepted connections before the next one is admitted. This preserves the
    /// order of events when a client closes one connection and then opens another.
    fn read_recent(&mut self, id: ListenerId) {
        let mut recent = std::mem::take(&mut self.listeners[usize::from(id.0)].recent);
        if recent.is_empty() {
            return;
        }
        recent.retain(|&conn| self.connection(conn).is_some_and(Connection::is_read));
        let connections = recent
            .iter()
            .filter_map(|&conn| get(&self.connections, conn));
        let sockets: Vec<_> = connections.map(|connection| &*connection.socket).collect();
        // The oldest connection is last.
        for i in self.system.wait(&sockets, Duration::ZERO).into_iter().rev() {
            if let Some(conn) = recent.remove(i) {
                let _ = self.read(conn);
                self.drain();
            }
        }
        self.listeners[usize::from(id.0)].recent = recent;
    }

    /// Pauses a listener and tells the machine that it lacks a resource to accept connections
    /// there.
    pub(super) fn accept_failed(&mut self, id: ListenerId) {
        let until = self.now + ACCEPT_PAUSE;
        self.set_listener(id, |listener| listener.paused_until = Some(until));
        self.machine.handle_accept_failed(self.now, id);
        self.drain();
    }

    /// Returns when [`Self::resume_listeners`] has something to do.
    pub(super) fn resumes_at(&self) -> Option<Instant> {
        self.listeners.iter().filter_map(Listener::due_at).min()
    }

    /// Resumes every listener whose pause is over, and admits the connection that waited there.
    pub(super) fn resume_listeners(&mut self) {
        let now = self.now;
        if self.resumes_at().is_none_or(|at| now < at) {
            return;
        }
        for id in self.listener_ids() {
            self.set_listener(id, |listener| {
                listener.paused_until = listener.paused_until.filter(|&until| now < until);
            });
            if self.listeners[usize::from(id.0)].waiting.is_some() {
                // The runtime finds out whether there are more.
                let _ = self.accept(id);
            }
        }
    }

    pub(super) fn listener_ids(&self) -> impl Iterator<Item = ListenerId> + use<M, O, S> {
        (0..).map(ListenerId).take(self.listeners.len())
    }

    pub(super) fn set_open(&mut self, id: ListenerId, open: bool) {
        self.set_listener(id, |listener| listener.open = open);
    }

    fn set_listener(&mut self, id: ListenerId, set: impl FnOnce(&mut Listener<S>)) {
        let Some(listener) = self.listeners.get_mut(usize::from(id.0)) else {
            return;
        };
        let before = listener.accepts();
        set(listener);
        let accepts = listener.accepts();
        match (before, accepts) {
            (true, false) => self.changes.push(Change::PauseAccept(id)),
            (false, true) => self.changes.push(Change::ResumeAccept(id)),
            _ => return,
        }
        if self.client_listener == Some(id) {
            self.watch_client_listener(accepts);
        }
    }
}
