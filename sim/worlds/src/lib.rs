//! Simulation tests of Chatroom's protocols for [`chatroom_sim`], which itself knows no protocol.
//!
//! **This crate is internal.** What it gains from version 0.1.5 on is not offered to users, and may
//! change in any release. What earlier releases have offered stays.
//!
//! Each protocol has a *world*, which creates its servers; a generator of *plans*, which are
//! schedules of faults and client requests; and a checker of its properties, named `Judge`. Types
//! named `Defect` or `Flaw` select an injected bug, which shows that the checker can fail.
//!
//! This example runs the chat with the crashes that seed 7 generates:
//!
//! ```
//! use chatroom_sim::engine::run;
//! use chatroom_sim::generate::Profile;
//! use chatroom_sim::trace::Recorder;
//! use chatroom_worlds::chat::{Grid, Setup, generate, server};
//!
//! let plan = generate(7, Profile::Crash).plan;
//! let grid = Grid::new(Setup::of(&plan)?, server);
//! let outcome = run(&grid, &plan, Recorder::default());
//! assert!(outcome.violation.is_none());
//! assert_eq!(outcome.hash, run(&grid, &plan, Recorder::default()).hash);
//! # Ok::<(), chatroom_sim::plan::PlanError>(())
//! ```
//!
//! # Terms
//! - A *host* is a simulated computer, and an *incarnation* is one run of its server.
//! - A plan's *notes* are key-value settings. *Steps* number the events of a simulated run.
//! - The *explorer* is the model checker. It never fires a timer that is due at or after the
//!   *horizon*.
//! - A *session* between two servers lasts as long as one connection between them. In a client's
//!   session, requests are numbered so that retries can be deduplicated.
//! - The *lag limit* bounds the bytes that are queued for a peer.
//! - *Agents* are named, replicated state machines that exchange messages.
//! - A *playlist*, the replicated state of the commit and chain protocols, maps songs to URLs.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

pub mod agents;

#[doc(inline)]
pub use chatroom_classic_worlds::{chain, chat, commit, kv, paxos, services};
