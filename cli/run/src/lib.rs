//! Supervises the worker processes of durable entities.
#![cfg(unix)]

mod program;
mod python;

pub use program::{Mode, Program};
