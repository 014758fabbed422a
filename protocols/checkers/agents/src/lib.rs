//! Simulation tests of Chatroom's agents for [`chatroom_sim`], which itself knows no protocol.
//!
//! Each protocol has a *world*, which creates its servers; a generator of *plans*, which are
//! schedules of faults and client requests; and a checker of its properties, named `Judge`. Types
//! named `Defect` or `Flaw` select an injected bug, which shows that the checker can fail.
//!
//! The other protocols' worlds are in [`chatroom_chat_world`] and [`chatroom_replication_checker`].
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
