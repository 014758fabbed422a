//! What operators rely on: grid files, TLS, logs, metrics and readiness.
//!
//! A *grid* is a cluster of servers.

#[path = "../server/mod.rs"]
mod server;

mod grid;
mod logging;
mod metrics;
mod readiness;
mod tls;
