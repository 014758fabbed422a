//! What a protocol provides to the explorer, and what its checks may ask about a state.

use super::state::{End, State};
use super::step::{Step, Wire};
use super::{Bounds, Found, Limit, Reduction, Report, Walked, explore, walk};
use crate::observer::Violation;
use crate::trace::Record;
use chatroom_machine::{Action, Conn, Instant, ListenerId, Machine, gather};
use std::hash::Hash;

/// The property reported for a server that does something the explorer does not support.
pub const UNSUPPORTED: &str = "unsupported-by-explorer";

pub(super) fn unsupported<T>(text: impl Into<String>) -> Result<T, Violation> {
    Err(Violation {
        property: UNSUPPORTED,
        text: text.into(),
        events: Vec::new(),
    })
}

/// The kind of input that a server just received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// A command from the server's client.
    Command,
    /// A line that arrived on a side of a connection.
    Line(Wire, usize),
    /// Any other input.
    Other,
}

/// Describes a protocol to the explorer: its servers, what clients send to them, and what must
/// hold.
///
/// The data that a model keeps in [`Memory`](Model::Memory), [`End`](Model::End) and
/// [`History`](Model::History) is part of the state: states that differ only in this data are
/// explored separately.
pub trait Model: Sized {
    /// A server. It can be cloned; equal servers behave alike and have the same [`Hash`].
    type Server: Machine + Clone + Hash;
    /// What the model's checks remember about a running server. It is lost when the server crashes.
    type Memory: Clone + Hash + Default;
    /// What the model's checks remember about one side of a connection.
    type End: Clone + Hash + Default;
    /// What the model's checks remember about the whole run, across crashes.
    type History: Clone + Hash + Default;

    /// The listener for other servers.
    const LINKS: ListenerId;
    /// The listener for clients. Each server has one client, which is connected as soon as the
    /// server starts.
    const CLIENTS: ListenerId;
    /// Deadlines at or after this moment of a server's clock are never reached.
    const HORIZON: Instant;

    /// Creates a server. Its heartbeats and suspicion timeouts must lie beyond
    /// [`HORIZON`](Self::HORIZON), as they recur forever.
    fn spawn(&self, host: u8, incarnation: u8, servers: u8) -> Self::Server;

    /// Returns a line, including its newline, that a client sends to an incarnation of a server.
    /// Lines are numbered from 0.
    fn command(&self, host: u8, incarnation: u8, number: u8) -> Vec<u8>;

    /// Returns whether `server`, in its current state, may be sent a client command.
    fn takes_command(server: &Self::Server) -> bool {
        let _ = server;
        true
    }

    /// Updates the model's data after a server emitted an event.
    fn emitted(&self, state: &mut State<Self>, host: u8, event: &<Self::Server as Machine>::Event) {
        let _ = (state, host, event);
    }

    /// Checks a running server after each input, for properties that must always hold.
    ///
    /// # Errors
    /// The violated property.
    fn check(&self, state: &mut State<Self>, host: u8, cause: Cause) -> Result<(), Violation>;

    /// Checks the properties that must hold eventually. Called for states in which only optional
    /// steps, such as commands and crashes, remain.
    ///
    /// # Errors
    /// The violated property.
    fn check_quiescent(&self, state: &State<Self>) -> Result<(), Violation>;

    /// Returns whether a trace record of a path's last step shows a violation of `property`. Such
    /// records are marked in diagrams.
    fn shows_violation(&self, property: &str, record: &Record) -> bool {
        let _ = (property, record);
        false
    }
}

/// A type-erased [`Model`], for use by a command line.
pub trait AnyModel {
    /// See [`explore()`].
    fn explore(
        &self,
        bounds: &Bounds,
        reduction: Reduction,
        limit: Limit,
        progress: &mut dyn FnMut(&Report),
    ) -> (Report, Option<Found>);

    /// See [`walk`].
    fn walk(&self, bounds: &Bounds, steps: &[Step]) -> Walked;
}

impl<M: Model> AnyModel for M {
    fn explore(
        &self,
        bounds: &Bounds,
        reduction: Reduction,
        limit: Limit,
        progress: &mut dyn FnMut(&Report),
    ) -> (Report, Option<Found>) {
        explore(self, bounds, reduction, limit, progress)
    }

    fn walk(&self, bounds: &Bounds, steps: &[Step]) -> Walked {
        walk(self, bounds, steps)
    }
}

impl<M: Model> State<M> {
    /// Returns the model's [`History`](Model::History) in this state.
    #[must_use]
    pub const fn history(&self) -> &M::History {
        &self.history
    }

    /// Returns a mutable reference to the history, which all servers share. Data added for one
    /// server must not depend on how that server's steps were interleaved with those of other
    /// servers.
    pub const fn history_mut(&mut self) -> &mut M::History {
        &mut self.history
    }

    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> u8 {
        self.nodes.len() as u8
    }

    /// Returns a server, or `None` while it is down.
    #[must_use]
    pub fn server(&self, host: u8) -> Option<&M::Server> {
        Some(self.live(host)?.machine.machine())
    }

    /// Returns the current incarnation of a server, or the last one if it is down.
    #[must_use]
    pub fn incarnation(&self, host: u8) -> u8 {
        self.nodes[usize::from(host)].incarnation()
    }

    /// Returns how many lines clients sent to an incarnation of a server; 0 if it never existed.
    #[must_use]
    pub fn commands_sent(&self, host: u8, incarnation: u8) -> u8 {
        let node = self.nodes.get(usize::from(host));
        let count = node.and_then(|node| node.commands.get(usize::from(incarnation)));
        count.copied().unwrap_or(0)
    }

    /// Returns the model's [`Memory`](Model::Memory) of a server, or `None` while the server is
    /// down.
    #[must_use]
    pub fn memory(&self, host: u8) -> Option<&M::Memory> {
        Some(&self.live(host)?.memory)
    }

    /// Returns a mutable reference to the model's data about a running server.
    ///
    /// # Panics
    /// If the server is down.
    pub fn memory_mut(&mut self, host: u8) -> &mut M::Memory {
        &mut self.live_mut(host).memory
    }

    /// Looks up a running server's handle, and returns the connection and the server's side of it.
    #[must_use]
    pub fn wire(&self, host: u8, conn: Conn) -> Option<(Wire, usize)> {
        let (wire, side) = self.live(host)?.conns.get(&conn)?;
        Some((*wire, usize::from(*side)))
    }

    /// Returns the connections that at least one server holds, with both sides; the dialler's is
    /// first.
    pub fn links(&self) -> impl Iterator<Item = (Wire, &[End<M::End>; 2])> {
        self.links.iter().map(|link| (link.wire, &link.ends))
    }

    /// Returns both sides of a connection.
    ///
    /// # Panics
    /// If nobody holds the connection.
    pub fn ends_mut(&mut self, wire: Wire) -> &mut [End<M::End>; 2] {
        &mut self.link(wire).ends
    }

    /// Returns the reply that a server would give its client now, by running a copy of the server.
    /// The reply is empty if the server is down.
    #[must_use]
    pub fn reply_to(&self, host: u8, line: &[u8]) -> Vec<u8> {
        let mut reply = Vec::new();
        let Some(live) = self.live(host) else {
            return reply;
        };
        let mut server = live.machine.machine().clone();
        if server.handle_bytes(live.now, live.client, line).is_err() {
            return reply;
        }
        while let Some(action) = server.poll() {
            if !matches!(action, Action::Send(conn) if conn == live.client) {
                continue;
            }
            let chunk = gather(&server, live.client, usize::MAX).into_owned();
            let sent = server.handle_sent(live.now, live.client, chunk.len());
            if sent.is_ok() {
                reply.extend(chunk);
            }
        }
        reply
    }

    /// Returns the next line that a client would send to a server.
    pub(super) fn next_command(&self, model: &M, host: u8) -> Vec<u8> {
        let incarnation = self.incarnation(host);
        model.command(host, incarnation, self.commands_sent(host, incarnation))
    }

    /// Returns whether only optional steps are left, in which case the model checks the state.
    pub(super) fn check_if_quiescent(&self, model: &M, steps: &[Step]) -> Result<bool, Violation> {
        let quiescent = steps.iter().all(|step| step.is_optional());
        if quiescent {
            model.check_quiescent(self)?;
        }
        Ok(quiescent)
    }
}
