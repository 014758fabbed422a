//! Implements `chatroom run`, the supervisor of an application of entities.
//!
//! An *entity* is a small durable state with a type and a key. Servers store entities and their
//! pending calls, while the application's code runs in *worker* processes. The supervisor starts the
//! workers, relays calls between them and the servers, and keeps a faulty call from harming others.

mod background_tasks;
mod buffer;
mod children;
mod connection;
mod folder;
mod hook;
pub mod http;
mod inbox;
mod init;
mod options;
mod pool;
mod program;
mod python;
mod relay;
mod servers;
mod site;
mod supervisor;
mod task;
mod types;
mod upgrades;
mod watch;
mod workers;

pub use program::{Mode, Program};
// These work only in the program `chatroom`, whose other subcommands they start.
pub use {
    children::{IN_SESSION, exec_in_session},
    options::Options,
    supervisor::run,
};
