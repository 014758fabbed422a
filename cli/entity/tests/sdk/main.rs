//! Tests of the SDK through its public interface and the worker protocol.
#![cfg(unix)]

mod fixture;
mod harness;
mod serving;
mod simulation;
mod states;
mod values;
