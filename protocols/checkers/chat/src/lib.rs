//! Simulation tests of the chat for [`chatroom_sim`]. They build without the other protocols, whose
//! tests share the modules [`advice`] and [`explored`].
//!
//! This example runs the chat with the crashes that seed 7 generates:
//!
//! ```
//! use chatroom_sim::engine::run;
//! use chatroom_sim::generate::Profile;
//! use chatroom_sim::trace::Recorder;
//! use chatroom_chat_world::chat::{Grid, Setup, generate, server};
//!
//! let plan = generate(7, Profile::Crash).plan;
//! let grid = Grid::new(Setup::of(&plan)?, server);
//! let outcome = run(&grid, &plan, Recorder::default());
//! assert!(outcome.violation.is_none());
//! assert_eq!(outcome.hash, run(&grid, &plan, Recorder::default()).hash);
//! # Ok::<(), chatroom_sim::plan::PlanError>(())
//! ```
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

pub mod advice;
pub mod chat;
pub mod explored;
