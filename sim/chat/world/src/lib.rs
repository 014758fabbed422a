//! The chat's part of `chatroom-classic-worlds`, which builds without the other protocols. A
//! feature of that crate could not do this without taking modules away from some of its users.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]

#[path = "../../../classic/src/advice.rs"]
pub mod advice;
#[path = "../../../classic/src/chat/mod.rs"]
pub mod chat;
#[expect(dead_code, reason = "the other protocols use the rest")]
#[path = "../../../classic/src/explored.rs"]
mod explored;
