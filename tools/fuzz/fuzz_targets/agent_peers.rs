#![no_main]
//! See `bodies/agent_peers.rs`.

#[path = "../bodies/agent_peers.rs"]
mod body;
#[path = "../bodies/grid.rs"]
mod grid;
#[path = "../bodies/script.rs"]
mod script;

libfuzzer_sys::fuzz_target!(|data: &[u8]| body::agent_peers(data));
