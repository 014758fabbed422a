//! The sans-I/O core: a server is a [`Machine`] that maps inputs to outputs.
//!
//! A machine does no I/O, and uses no clock, threads or entropy. A *driver*, which is a runtime or
//! a simulator, passes it each input together with the time, and then performs the [`Action`]s that
//! [`poll`](Machine::poll) returns.
//!
//! | Subject | Inputs | Outputs |
//! | --- | --- | --- |
//! | Connections | [`handle_accepted`](Machine::handle_accepted), [`handle_dialled`](Machine::handle_dialled), [`handle_disconnected`](Machine::handle_disconnected) | [`Action::Dial`], [`Action::Close`] |
//! | Bytes | [`handle_bytes`](Machine::handle_bytes), [`handle_sent`](Machine::handle_sent) | [`Action::Send`], [`Action::Pause`], [`Action::Resume`] |
//! | Storage | [`handle_recovered`](Machine::handle_recovered), [`handle_stored`](Machine::handle_stored) | [`Action::Store`], [`Action::Discard`] |
//! | Time | [`handle_timeout`](Machine::handle_timeout) | [`poll_timeout`](Machine::poll_timeout) |
//! | Lifecycle | [`handle_start`](Machine::handle_start), [`handle_shutdown`](Machine::handle_shutdown) | [`Action::Event`], [`Action::Halt`] |
//!
//! This function is a very small driver. It passes a client's bytes to any machine, and returns
//! the reply:
//!
//! ```
//! use chatroom_core::{Action, ApiMisuse, Conn, Instant, Machine, gather};
//!
//! fn ask(
//!     machine: &mut impl Machine,
//!     now: Instant,
//!     client: Conn,
//!     request: &[u8],
//! ) -> Result<Vec<u8>, ApiMisuse> {
//!     machine.handle_bytes(now, client, request)?;
//!     let mut reply = Vec::new();
//!     while let Some(action) = machine.poll() {
//!         if matches!(action, Action::Send(to) if to == client) {
//!             let bytes = gather(machine, client, usize::MAX).into_owned();
//!             machine.handle_sent(now, client, bytes.len())?;
//!             reply.extend(bytes);
//!         }
//!     }
//!     Ok(reply)
//! }
//! ```
//!
//! [`Machine`] states the whole contract, and [`Checked`] verifies that both sides keep it. They
//! and their types are re-exported from `chatroom-machine`, so a runtime needs only this crate for
//! the interface.
//!
//! # Protocols
//! A [`Node`] is the machine on which every protocol runs. It manages listeners, a full mesh of
//! links, failure detection, clients and their replies, limits and shutdown, so that a [`Protocol`]
//! only has to implement its own rules. Its driver listens for peers on [`LINKS`] and for clients on
//! [`MASTERS`], and dials the [`RemoteId`] `i` at the listener for peers of server `i`. It sets
//! [`Config::incarnation`] to a new number above 0 at each start.
//!
//! **To write and test a protocol, start with the crate `chatroom-simulation`.** It re-exports what
//! you need from this crate, and its front page has a whole protocol with a test.
//!
//! This example implements a counter. A client's `add` increments it on every server that is up,
//! and `get` returns the total.
//!
//! ```
//! use chatroom_core::{
//!     CloseReason, Config, ConfigError, Conn, Context, Incoming, Instant, Limits, MASTERS, Machine,
//!     NoEvent, Node, Protocol, Receipt,
//! };
//!
//! #[derive(Clone, Debug, Hash)]
//! struct Counter(u64);
//!
//! enum Command {
//!     Add,
//!     Get,
//! }
//!
//! impl Protocol for Counter {
//!     const WORD: &'static str = "count";
//!     type Event = NoEvent;
//!     type Options = ();
//!     type Command<'a> = Command;
//!
//!     fn new(_: &Config) -> Self {
//!         Self(0)
//!     }
//!
//!     fn parse(_: &Limits, line: &str) -> Result<Command, String> {
//!         match line {
//!             "add" => Ok(Command::Add),
//!             "get" => Ok(Command::Get),
//!             _ => Err(format!("unknown command {line:?}: expected add or get")),
//!         }
//!     }
//!
//!     fn message(
//!         &mut self,
//!         _: &mut Context<'_, NoEvent>,
//!         _peer: u32,
//!         _conn: Conn,
//!         body: &[u8],
//!     ) -> Result<Receipt, CloseReason> {
//!         if body != b"add" {
//!             return Err(CloseReason::Malformed);
//!         }
//!         self.0 += 1;
//!         Ok(Receipt::Kept)
//!     }
//!
//!     fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, command: Command) {
//!         match command {
//!             Command::Add => {
//!                 self.0 += 1;
//!                 cx.broadcast(b"add");
//!             }
//!             Command::Get => cx.reply(client, format!("sum {}\n", self.0).as_bytes()),
//!         }
//!     }
//! }
//!
//! let now = Instant::ZERO;
//! let mut server = Node::<Counter>::new(Config::new(0, 3))?;
//! server.handle_start(now);
//! let client = server.handle_accepted(now, MASTERS, Incoming::default()).expect("there is room");
//! server.handle_bytes(now, client, b"add\nadd\nget\n").expect("it is open");
//! assert_eq!(server.pending(client, 0), b"sum 2\n");
//! # Ok::<(), ConfigError>(())
//! ```
//!
//! # Terms
//! A *grid* is a cluster of servers. A *link* is the connection between two of them, and a
//! *session* lasts from the moment a link identifies its peer until the link closes. An
//! *incarnation* is one run of a server, from a start to its exit.
//!
//! A *volume* is a log or snapshot on disk, to which a protocol writes numbered records. A *frame*
//! is a message that is prefixed with its length instead of ending in a newline. A client needs one
//! of a limited number of *connection slots* to be served. In public names, *master* means client
//! and *text* means message. The *labs* are the course assignments from which Chatroom grew.
//!
//! # Time
//! An [`Instant`] is a number of microseconds since an origin that the driver chooses. The driver
//! first delivers all available input, reading its clock after each input, and only then calls
//! [`handle_timeout`](Machine::handle_timeout). This order ensures that no peer is suspected while
//! its bytes are waiting in a socket. [`Timeout::suspects_at`] is the earliest time at which a
//! timeout can cause such a suspicion.
//!
//! # Bytes
//! The server keeps the bytes queued for each connection. The driver writes chunks of
//! [`pending`](Machine::pending), reports with [`handle_sent`](Machine::handle_sent) how much the
//! transport accepted, and stops when the socket would block. The server can therefore detect slow
//! readers, limit what it buffers for them, and prevent them from blocking others. A broadcast is
//! encoded once, whatever the number of links. To slow down a client that sends faster than the
//! grid can handle, the server uses [`Action::Pause`].
//!
//! # Connections
//! A [`Conn`] identifies one connection while it is open and is never reused. A call with a dead
//! handle returns [`ApiMisuse::Stale`].
//!
//! Errors are handled according to who caused them. An invalid client command just gets an error
//! reply. Any other fault on the remote side closes the connection, with a [`CloseReason`] that is
//! reported as a [`NodeEvent`]. An invalid call by the driver returns an [`ApiMisuse`] and changes
//! nothing. A bug in the server causes a panic. No input should be able to cause a panic.
//!
//! # Names, times, limits
//! [`Config`] documents every setting, and what happens when a limit is reached. [`Node::counters`]
//! and [`Node::gauges`] report what the server has done and its current state.
//!
//! # Layers
//! From the bottom up, the frame layer splits bytes into lines, the wire layer parses lines into
//! messages, each link manages one connection, and the mesh tracks which peers are linked, being
//! dialled or suspected. The client layer sits beside the mesh. On each link, broadcasts and direct
//! messages are delivered in the order in which they were sent.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod batch;
mod clients;
mod config;
mod context;
mod counters;
mod direct;
mod error_code;
mod event;
mod events;
mod features;
mod foreign;
mod frame;
mod gate;
mod injected_bugs;
mod link;
mod mesh;
mod node;
mod outbox;
mod outputs;
mod protocol;
mod refusal;
mod rng;
mod rollback;
mod send_log;
mod service_event;
mod services;
mod slots;
mod timers;
pub mod units;
mod volumes;
mod warning;
mod wire;

pub use batch::Batch;
pub use chatroom_machine::*;
pub use config::*;
pub use context::Context;
pub use counters::{
    ClientUsage, Counters, Gauges, NamedGauge, ProtocolGauge, ProtocolMetrics, Session,
};
pub use error_code::{Cause, ErrorCode};
pub use event::{CloseReason, NoEvent, NodeEvent};
pub use features::{FailStop, FastPaths, Frames, Greets, Resumes};
pub use node::{LINKS, MASTERS, Node};
pub use protocol::{Protocol, Receipt, lacks_majority};
pub use refusal::Refusal;
pub use service_event::ServiceEvent;
pub use services::{ServiceList, Services};
pub use warning::Warning;
pub use wire::push_id;
