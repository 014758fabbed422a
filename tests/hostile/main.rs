//! Servers under malformed input and floods of connections.

#[path = "../conformance/grid/mod.rs"]
#[allow(dead_code, reason = "the other suites use the rest of it")]
mod grid;

mod attack;
mod flood;
