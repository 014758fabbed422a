//! The protocols as simulated by [`chatroom_sim`]: each has a world, a plan generator and a judge.
//! The simulator itself knows none of the protocols.
//!
//! The chat servers of one seed, with crashes:
//!
//! ```
//! use chatroom_sim::engine::run;
//! use chatroom_sim::generate::Profile;
//! use chatroom_sim::trace::Recorder;
//! use chatroom_worlds::chat::{Grid, Setup, generate, server};
//!
//! let plan = generate(7, Profile::Crash);
//! let grid = Grid::new(Setup::of(&plan)?, server);
//! let outcome = run(&grid, &plan, Recorder::default());
//! assert!(outcome.violation.is_none());
//! assert_eq!(outcome.hash, run(&grid, &plan, Recorder::default()).hash);
//! # Ok::<(), chatroom_sim::plan::PlanError>(())
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod advice;
pub mod agents;
pub mod chain;
pub mod chat;
pub mod commit;
mod explored;
pub mod kv;
pub mod paxos;
pub mod services;
mod slow;
