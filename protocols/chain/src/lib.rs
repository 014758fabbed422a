//! Chain replication, after Robbert van Renesse and Fred Schneider, "Chain Replication for
//! Supporting High Throughput and Availability" (OSDI 2004).
//!
//! Replicas form a line. An update enters at the head, passes through every replica, and is stable
//! once the tail has it. Acknowledgements travel back the same way, and the tail answers queries.
//!
//! - [`Replica`] implements replication and chain repair for updates of any type. It does not
//!   handle clients or detect failures: a configuration manager, which the paper calls the master,
//!   gives it each [`Configuration`].
//! - [`Chain`] is the protocol of the course's lab: an in-memory playlist on such replicas, in
//!   which the tail also acts as the configuration manager.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod command;
mod event;
mod membership;
mod playlist;
mod replica;
mod rules;
mod server;
mod wire;

pub use command::{Command, CrashPoint};
pub use event::ChainEvent;
pub use membership::GRACE;
pub use playlist::Update;
pub use replica::{Body, Configuration, Message, OutOfOrder, Replica};
pub use rules::{Broken, Defect, Rules, Sound};
pub use server::{Chain, Options};
