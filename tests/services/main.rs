//! The replicated services and their error codes, on real servers.

#[path = "../support/server/mod.rs"]
mod server;

mod chain;
mod error_codes;
mod replicated;
