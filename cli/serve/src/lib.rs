//! Runs one server of a grid (a cluster whose servers are all connected to each other) as a
//! process, with its options, configuration file, log and metrics.
//!
//! This crate implements `chatroom serve`, and runs a custom [protocol](chatroom_core::Protocol) in
//! the same way. For a protocol `Counter` whose options are `()`, the program's whole `main` is
//! `chatroom_serve::main::<Counter>("counter", ())`. A program with custom
//! [agents](chatroom_agents::Agent) calls [`agents::main`] instead.
//!
//! This crate does not depend on the simulator. It reaches protocols through a `dyn` trait, so it
//! is compiled once.
#![deny(unsafe_code)]
#![deny(missing_docs)]
// These macros panic if the stream is closed. Use `output` to print.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[cfg(unix)]
pub mod agents;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
mod aliases;
mod choice;
pub mod commit_by;
pub mod failure;
pub mod input;
pub mod logging;
pub mod order;
pub mod output;
pub mod own;
mod replay;
#[cfg(unix)]
mod serve;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
pub mod settings;
mod shell;
mod stderr;
pub mod switch;

#[cfg(unix)]
mod addresses;
#[cfg(unix)]
mod agent_tables;
#[cfg(unix)]
mod agent_types;
#[cfg(unix)]
mod changes;
#[cfg(unix)]
mod client_addresses;
#[cfg(unix)]
mod command_line;
#[cfg(unix)]
mod config;
#[cfg(unix)]
mod descriptors;
#[cfg(unix)]
mod environment;
#[cfg(unix)]
mod grid;
#[cfg(unix)]
mod grid_command;
#[cfg(unix)]
mod grid_file;
#[cfg(unix)]
mod heap;
#[cfg(unix)]
mod hints;
#[cfg(unix)]
mod journal;
#[cfg(unix)]
mod launch;
#[cfg(unix)]
mod liveness;
#[cfg(unix)]
pub mod metrics;
#[cfg(unix)]
mod observer;
#[cfg(unix)]
mod options;
#[cfg(unix)]
pub mod process;
#[cfg(unix)]
mod protocol_options;
#[cfg(unix)]
mod protocols;
#[cfg(unix)]
mod reload;
#[cfg(unix)]
mod server;
#[cfg(unix)]
mod service;
#[cfg(unix)]
pub mod signals;
#[cfg(unix)]
mod site;
#[cfg(unix)]
mod source;
#[cfg(unix)]
mod state;
#[cfg(unix)]
mod supervisor;
#[cfg(unix)]
mod tapped;
#[cfg(unix)]
mod threads;
#[cfg(unix)]
mod tls;
#[cfg(unix)]
mod watchdog;
#[cfg(unix)]
mod what_if;
#[cfg(unix)]
mod window_counter;

pub use choice::Choice;
#[cfg(unix)]
pub use client_addresses::ClientAddresses;
#[cfg(unix)]
pub use command_line::{run, without_empty_variables};
#[cfg(unix)]
pub use environment::check_environment;
#[cfg(unix)]
pub use grid::format_ids;
#[cfg(unix)]
pub use grid_command::{GridCommand, GridCommand as Grid, Simulator};
#[cfg(unix)]
pub use grid_file::{GridFile, parse_grid_name};
pub use own::main;
#[cfg(unix)]
pub use protocols::check_options;
pub use replay::replay;
#[cfg(unix)]
pub use serve::Serve;
#[cfg(unix)]
pub use state::default_state_directory;
#[cfg(unix)]
pub use tls::{SupervisorCertificate, overdue_list, watch_credentials};
#[cfg(unix)]
pub use what_if::{FaultKind, Replayer, WhatIf};
