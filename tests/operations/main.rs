//! What operators rely on: grid files, TLS, logs, metrics and readiness.

#[path = "../support/server/mod.rs"]
mod server;

mod grid;
mod logging;
mod metrics;
mod readiness;
mod tls;
