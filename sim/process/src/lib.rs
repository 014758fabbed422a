//! Runs the production driver on the simulator.
//!
//! A *machine* is a server's logic without I/O, the *driver* is the production code that does its
//! I/O, and the *engine* is the simulator's event loop. A connection's *slot* is its index in a
//! table of connections.
//!
//! The [engine](chatroom_sim::engine) normally calls machines directly. Here a host runs a
//! [`Process`] instead: a [`Driver`](chatroom_driver::Driver), the same code that serves real
//! sockets, on a simulated kernel. This kernel has the properties of real ones that a state machine
//! never sees: bounded buffers on both sides of a socket, partial sends, sockets that become
//! writable only once a third of their buffer is free, resets because input was left unread, input
//! that waits while a process is not scheduled, and files that are full or fail to sync.
//!
//! [`Driven`] wraps any [`Subject`](chatroom_sim::subject::Subject). It uses the same plans and the
//! same checker, which sees what passes between the machine and its driver. The documentation of
//! the crate in `protocols/checkers/replication` has an example.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod disk;
mod event;
mod kernel;
mod observed;
mod observer;
#[cfg(test)]
mod preemption;
mod process;
mod subject;

pub use event::{DriverDiskEvent, DriverEvent};
pub use observer::MachineObserver;
pub use process::Process;
pub use subject::{Driven, Processes};
