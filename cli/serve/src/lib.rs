//! `chatroom serve`: the catalogue of Chatroom's protocols, on the host that runs each of them as a
//! process. A program with custom [agents](chatroom_agents::Agent) calls [`agents::main`].
//!
//! A program for a protocol of your own needs only [`chatroom_host`], which builds much faster.
#![forbid(unsafe_code)]
#![deny(missing_docs)]
// These macros panic if the stream is closed. Use `output` to print.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod choice;
mod replay;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
pub mod settings;

#[cfg(unix)]
mod agent_tables;
#[cfg(unix)]
mod agent_types;
#[cfg(unix)]
pub mod agents;
#[cfg(unix)]
mod client_addresses;
#[cfg(unix)]
mod grid_command;
#[cfg(unix)]
mod grid_file;
#[cfg(unix)]
mod protocol_options;
#[cfg(unix)]
mod protocols;
#[cfg(unix)]
mod serve;
#[cfg(unix)]
mod service;
#[cfg(unix)]
mod state;
#[cfg(unix)]
mod supervisor;
#[cfg(unix)]
mod what_if;

pub use chatroom_agents::DEFAULT_VOTERS;
pub use chatroom_host::main;
pub use choice::Choice;
pub use replay::replay;

#[cfg(unix)]
pub use client_addresses::ClientAddresses;
#[cfg(unix)]
pub use grid_command::{GridCommand, Simulator};
#[cfg(unix)]
pub use grid_file::GridFile;
#[cfg(unix)]
pub use protocols::run;
#[cfg(unix)]
pub use serve::Serve;
#[cfg(unix)]
pub use what_if::{FaultKind, Replayer, WhatIf};
