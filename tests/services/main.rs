//! The replicated services and their error codes, on real servers.

#[path = "../server/mod.rs"]
mod server;

mod chain;
mod error_codes;
mod replicated;
