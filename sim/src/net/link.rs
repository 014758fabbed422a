//! A connection between two endpoints, as both kernels and the network see it.

use super::pipe::Pipe;
use crate::names::{Host, Incarnation, Peer};
use crate::observer::Cause;
use crate::random::Choice;
use chatroom_machine::{Conn, ListenerId};

/// The connection state of one side of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Side 0 until its machine learns the outcome of the dial; side 1 until the dialler is
    /// connected.
    Waiting,
    /// Side 1, while the last packet of the handshake is in flight.
    SynReceived,
    /// Side 1 in the listener's queue.
    Queued,
    /// A machine or a client has the socket open.
    Live,
    /// The socket is closed: the kernel answers with a reset.
    Gone,
    /// Its host went silent and answers nothing.
    Silent,
}

/// One side of a link. Side 0 dialled.
#[derive(Debug)]
pub(crate) struct Side {
    pub(crate) peer: Peer,
    pub(crate) conn: Conn,
    pub(crate) state: State,
    /// Whether the machine reads.
    pub(crate) reading: bool,
    /// The link is broken, but the machine has not been told yet.
    pub(crate) broken: bool,
    /// Whether the dial succeeded, once the dialler's kernel knows it.
    pub(crate) dialled: Option<bool>,
    /// The cause to report when the link ends.
    pub(crate) cause: Cause,
}

#[derive(Debug)]
pub(crate) struct Link {
    /// Incremented whenever the entry is released, so that events for an earlier link are ignored.
    pub(crate) generation: u32,
    pub(crate) used: bool,
    pub(crate) serial: u64,
    pub(crate) listener: ListenerId,
    pub(crate) sides: [Side; 2],
    /// `pipes[s]` carries the bytes that side `s` sends.
    pub(crate) pipes: [Pipe; 2],
    /// The number of handshake retries.
    pub(crate) tries: u32,
    /// `resets[s]`: whether a reset is in flight to side `s`.
    pub(crate) resets: [bool; 2],
}

impl Side {
    fn new(peer: Peer) -> Self {
        Self {
            peer,
            conn: Conn::new(0, 0),
            state: State::Waiting,
            reading: true,
            broken: false,
            dialled: None,
            cause: Cause::Closed,
        }
    }
}

impl Link {
    pub(crate) fn new() -> Self {
        let nobody = Peer::Host(Incarnation {
            host: Host(0),
            number: 0,
        });
        Self {
            generation: 0,
            used: false,
            serial: 0,
            listener: ListenerId(0),
            sides: [Side::new(nobody), Side::new(nobody)],
            pipes: [Pipe::new(), Pipe::new()],
            tries: 0,
            resets: [false; 2],
        }
    }

    /// Starts a new link in this entry.
    pub(crate) fn begin(
        &mut self,
        serial: u64,
        peers: [Peer; 2],
        listener: ListenerId,
        capacities: [usize; 2],
        choice: Choice,
    ) {
        self.used = true;
        self.serial = serial;
        self.listener = listener;
        self.sides = peers.map(Side::new);
        for (side, pipe) in self.pipes.iter_mut().enumerate() {
            pipe.reset(capacities[side], choice.at(side as u64));
        }
        self.tries = 0;
        self.resets = [false; 2];
    }

    /// Returns whether anything can still be reported to a machine or a client through this link.
    pub(crate) fn matters(&self) -> bool {
        let [dialler, other] = &self.sides;
        matches!(dialler.state, State::Waiting | State::Live)
            || matches!(
                other.state,
                State::SynReceived | State::Queued | State::Live
            )
    }

    /// Returns the host of a side, or `None` for a client.
    pub(crate) fn host(&self, side: usize) -> Option<Host> {
        match self.sides[side].peer {
            Peer::Host(who) => Some(who.host),
            Peer::Client(_) => None,
        }
    }
}
