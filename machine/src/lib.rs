//! The contract between a protocol and its driver: a runtime on real sockets, a recorder or a
//! simulator. `no_std`, without dependencies; this crate knows nothing about peers or chat.
//!
//! A protocol implements [`Machine`]. A driver owns sockets and a clock, reports events with
//! `handle_*`, performs each [`Action`] that [`Machine::poll`] returns, and waits until the moment
//! that [`Machine::poll_timeout`] returns.
//!
//! A driver calls the machine, then performs its actions. Here the transport takes everything at
//! once:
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
mod time;

pub use checked::{Breach, Checked, Checks, Rule, Side};
pub use contract::*;
pub use mapped::Mapped;
pub use memory::{Memory, PAGES_SIZE, Pages};
pub use rights::{Rights, Role};
pub use storage::{Abandoned, LOG_BARRIER, RECORD_MAX, Volume, VolumeId, VolumeKind};
pub use time::{Duration, Instant};
