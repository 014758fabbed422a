//! Runs any one [protocol](chatroom_core::Protocol) as a server process, with its options, grid
//! file, log, metrics and TLS. A *grid* is a cluster whose servers are all connected to each other.
//!
//! For a protocol `Counter` whose options are `()`, the program's whole `main` is
//! `chatroom_host::main::<Counter>("counter", ())`.
//!
//! This crate depends on no protocol and not on the simulator. It reaches a protocol through a
//! `dyn` trait, so it is compiled once. Without the default feature `tls`, servers have no TLS.
#![deny(unsafe_code)]
#![deny(missing_docs)]
// These macros panic if the stream is closed. Use `output` to print.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod addresses;
#[cfg(feature = "tls")]
mod changes;
mod client_addresses;
mod command_line;
mod config;
mod descriptors;
mod environment;
pub mod failure;
mod file_version;
mod grid;
mod grid_file;
mod heap;
mod hints;
pub mod input;
mod journal;
mod launch;
mod liveness;
pub mod logging;
pub mod metrics;
mod observer;
mod options;
pub mod output;
pub mod own;
#[doc(hidden)]
pub mod parts;
pub mod process;
mod reload;
mod replay;
mod reserved;
mod runtimes;
mod serve;
mod server;
mod service;
mod settings;
mod shell;
pub mod signals;
mod site;
mod source;
mod state;
mod stderr;
mod stored_names;
mod subcommand;
pub mod switch;
mod tapped;
mod threads;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod watchdog;
mod window_counter;

pub use own::main;
pub use runtimes::set_runtime;
