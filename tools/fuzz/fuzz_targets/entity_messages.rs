#![no_main]
//! See `bodies/entity_messages.rs`.

#[path = "../bodies/entity_messages.rs"]
mod body;
#[path = "../bodies/grid.rs"]
mod grid;
#[path = "../bodies/script.rs"]
mod script;

libfuzzer_sys::fuzz_target!(|data: &[u8]| body::entity_messages(data));
