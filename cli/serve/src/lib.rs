//! `chatroom serve`: the catalogue of Chatroom's protocols, on the host that runs each of them as a
//! process. A program with custom [agents](chatroom_agents::Agent) calls [`agents::main`].
//!
//! A program for a protocol of your own needs only [`chatroom_host`], which builds much faster.
#![forbid(unsafe_code)]
#![deny(missing_docs)]
// These macros panic if the stream is closed. Use `output` to print.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod agent_tables;
mod agent_types;
pub mod agents;
mod choice;
mod client_addresses;
mod commit_by;
mod grid_command;
mod grid_file;
mod order;
mod protocol_options;
mod protocols;
mod replay;
mod serve;
mod service;
pub mod settings;
mod state;
mod supervisor;
mod what_if;

pub use chatroom_agents::DEFAULT_VOTERS;
pub use chatroom_host::main;
pub use choice::Choice;
pub use client_addresses::ClientAddresses;
pub use commit_by::CommitBy;
pub use grid_command::{GridCommand, Simulator};
pub use grid_file::GridFile;
pub use order::Order;
pub use protocols::run;
pub use replay::replay;
pub use serve::Serve;
pub use what_if::{FaultKind, Replayer, WhatIf};
