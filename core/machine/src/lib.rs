//! The contract between a protocol and its driver: a runtime on real sockets, a recorder or a
//! simulator. This crate is `no_std`, has no dependencies, and knows nothing about peers or chat.
//!
//! A protocol implements [`Machine`], which holds a server's logic without any I/O. A driver owns
//! sockets and a clock, reports events with `handle_*`, performs each [`Action`] that
//! [`Machine::poll`] returns, and waits until the deadline that [`Machine::poll_timeout`] returns.
//!
//! To *drain* a machine is to poll it until it has no more actions. *Pending* bytes are output that
//! is queued for a connection but has not been sent yet. A connection's *slot* is its index in the
//! machine's connection table, and is reused after the connection has ended. A *volume* is a log or
//! snapshot on disk, and a record is *unsaved* until the driver reports it as durable.
//!
//! In this example, a driver runs a machine over a transport that accepts all bytes immediately:
//!
//! ```
//! use chatroom_machine::{Action, ApiMisuse, Conn, Instant, Machine, gather};
//!
//! /// Returns what a machine sends on `conn` in reply to some bytes.
//! fn ask<M: Machine>(
//!     machine: &mut M,
//!     now: Instant,
//!     conn: Conn,
//!     bytes: &[u8],
//! ) -> Result<Vec<u8>, ApiMisuse> {
//!     machine.handle_bytes(now, conn, bytes)?;
//!     let mut reply = Vec::new();
//!     while let Some(action) = machine.poll() {
//!         if matches!(action, Action::Send(to) if to == conn) {
//!             let sent = gather(machine, conn, usize::MAX).into_owned();
//!             machine.handle_sent(now, conn, sent.len())?;
//!             reply.extend(sent);
//!         }
//!     }
//!     Ok(reply)
//! }
//! ```
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod boxed;
mod checked;
mod contract;
mod forward;
mod mapped;
mod memory;
mod rights;
mod storage;
mod text_event;
mod time;

pub use checked::{Breach, Checked, Checks, Rule, Side};
pub use contract::*;
#[doc(hidden)]
pub use contract::{Dropped, LinkNews};
pub use mapped::Mapped;
pub use memory::{Memory, PAGES_SIZE, Pages};
pub use rights::{Rights, Role};
pub use storage::{Abandoned, LOG_BARRIER, RECORD_MAX, Volume, VolumeId, VolumeKind};
pub use time::{Duration, Instant};
