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

pub mod commit_by;
pub mod failure;
pub mod input;
pub mod logging;
pub mod order;
pub mod output;
pub mod own;
#[doc(hidden)]
pub mod parts;
mod replay;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
mod reserved;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
mod settings;
mod shell;
mod stderr;
#[cfg_attr(not(unix), allow(dead_code, reason = "only a server is set up"))]
mod stored_names;
mod subcommand;
pub mod switch;

#[cfg(unix)]
mod addresses;
#[cfg(all(unix, feature = "tls"))]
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
mod file_version;
#[cfg(unix)]
mod grid;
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
mod reload;
#[cfg(unix)]
mod serve;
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
mod tapped;
#[cfg(unix)]
mod threads;
#[cfg(unix)]
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
#[cfg(unix)]
mod watchdog;
#[cfg(unix)]
mod window_counter;

pub use own::main;
