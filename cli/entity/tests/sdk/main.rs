//! Tests of the SDK through its public interface and the worker protocol.

mod batches;
mod cases;
#[cfg(feature = "client")]
mod fixture;
mod harness;
mod manifest;
mod maps;
mod programs;
mod puppet;
mod rehearsal;
mod round_trips;
mod server;
mod serving;
mod sessions;
mod simulation;
mod states;
mod tasks;
mod unknown;
mod unknown_lists;
mod values;
