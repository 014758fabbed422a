//! The counters and gauges of a server.

use crate::event::CloseReason;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// Monotonic totals since the server started. [`CloseReason::label`] names the entries of `closes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Counters {
    /// Messages that the protocol broadcast.
    pub broadcasts: u64,
    /// Messages from peers that took effect.
    pub deliveries: u64,
    /// Messages from peers that were lost, or for which the protocol had no room.
    pub missed: u64,
    /// Bytes received on links and from clients.
    pub bytes_in: u64,
    /// Bytes sent to peers and clients.
    pub bytes_out: u64,
    /// Lines of unknown kinds from known peers.
    pub skipped: u64,
    /// Client requests that were answered with an error.
    pub errors: u64,
    /// Connections accepted, at both listeners.
    pub accepted: u64,
    /// Connections that the server refused after they were accepted.
    pub refused: u64,
    /// Accepts that failed because a resource was exhausted.
    pub accept_failed: u64,
    /// Clients that were closed to keep within the memory budget.
    pub shed: u64,
    /// Outgoing connection attempts.
    pub dials: u64,
    /// How often a peer came up.
    pub ups: u64,
    /// Connections closed, by [`CloseReason`] in the order of [`CloseReason::ALL`].
    pub closes: [u64; CloseReason::ALL.len()],
}

/// The current session with a peer that is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Session {
    /// The peer's id.
    pub peer: u32,
    /// When the session began.
    pub since: Instant,
    /// How long the peer took to answer this server's first line. `None` if the peer has not
    /// answered. A peer that dialled this server answers only if the protocol resumes sessions.
    pub round_trip: Option<Duration>,
    /// Bytes for the peer that are still unsent or, if sessions resume, unacknowledged.
    pub lag: u64,
}

/// What [`Protocol::metrics`](crate::Protocol::metrics) returns.
#[derive(Clone, Debug, Default)]
pub struct ProtocolMetrics {
    /// The number of messages in the protocol's log, and their size in bytes.
    pub log_size: (u64, u64),
    /// The protocol's own gauges.
    pub gauges: Vec<ProtocolGauge>,
    /// Its labelled gauges, for example with one sample per agent.
    pub named_gauges: Vec<NamedGauge>,
}

/// A protocol-specific gauge, exported with the server's metrics.
#[derive(Clone, Debug)]
pub struct ProtocolGauge {
    /// The gauge's name, without the prefix `chatroom_`.
    pub name: &'static str,
    /// The gauge's description.
    pub help: &'static str,
    /// The samples as `(peer id, value)`. A gauge that is not per peer has a single sample without
    /// an id.
    pub values: Vec<(Option<u32>, u64)>,
}

impl ProtocolGauge {
    /// Returns a gauge with a single sample, or with no sample if the value is unknown.
    pub fn new(name: &'static str, help: &'static str, value: impl Into<Option<u64>>) -> Self {
        Self {
            name,
            help,
            values: value
                .into()
                .map(|value| (None, value))
                .into_iter()
                .collect(),
        }
    }
}

/// A protocol-specific gauge with one label, for example with one sample per agent.
#[derive(Clone, Debug)]
pub struct NamedGauge {
    /// The gauge's name, without the prefix `chatroom_`.
    pub name: &'static str,
    /// The gauge's description.
    pub help: &'static str,
    /// The label's name, such as `agent`.
    pub label: &'static str,
    /// The samples as `(label value, gauge value)`.
    pub values: Vec<(String, u64)>,
}

/// A server's usage of connection slots and client memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientUsage {
    /// Connection slots in use, excluding those reserved for operators.
    pub slots: usize,
    /// The limit for `slots`.
    pub max_slots: usize,
    /// Bytes of buffered requests and unsent replies.
    pub memory: usize,
    /// The limit for `memory`.
    pub max_memory: usize,
}

/// The current values of a server's gauges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gauges {
    /// Peers that are up.
    pub peers: usize,
    /// Links that have not identified their peer.
    pub unidentified: usize,
    /// Connected clients, including those that have sent no valid command.
    pub masters: usize,
    /// Bytes of broadcasts retained for the peer that lags most.
    pub lag_bytes: u64,
    /// Bytes queued for all clients.
    pub queued_bytes: u64,
}
