//! Simulates a [`Protocol`] whose clients send lines. You supply the requests and the properties.
//! [`Simulation`] supplies the servers, clients that reconnect, the faults and a liveness deadline.
//!
//! ```
//! use chatroom_simulation::{Profile, Simulation};
//! # use chatroom_simulation::{CloseReason, Config, Conn, Context, Limits, NoEvent, Protocol, Receipt};
//! # struct Maximum(u64);
//! # impl Maximum {
//! #     fn raise(&mut self, cx: &mut Context<'_, NoEvent>, number: u64) {
//! #         if number > self.0 {
//! #             self.0 = number;
//! #             cx.broadcast(number.to_string().as_bytes());
//! #         }
//! #     }
//! # }
//! # impl Protocol for Maximum {
//! #     const WORD: &'static str = "max";
//! #     type Event = NoEvent;
//! #     type Options = ();
//! #     type Command<'a> = u64;
//! #     fn new(_: &Config) -> Self { Self(0) }
//! #     fn longest_command(_: &Limits) -> usize { 32 }
//! #     fn parse(_: &Limits, line: &str) -> Result<u64, String> {
//! #         line.parse().map_err(|_| "expected a number".into())
//! #     }
//! #     fn command(&mut self, cx: &mut Context<'_, NoEvent>, _: Conn, number: u64) {
//! #         self.raise(cx, number);
//! #     }
//! #     fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
//! #         cx.send(peer, self.0.to_string().as_bytes());
//! #     }
//! #     fn message(&mut self, cx: &mut Context<'_, NoEvent>, _: u32, _: Conn, body: &[u8])
//! #         -> Result<Receipt, CloseReason> {
//! #         let number = String::from_utf8_lossy(body).parse();
//! #         self.raise(cx, number.map_err(|_| CloseReason::Malformed)?);
//! #         Ok(Receipt::Kept)
//! #     }
//! # }
//!
//! // Servers gossip the greatest number that any client has sent.
//! let simulation = Simulation::<Maximum>::new(|_, choice| choice.below(1000))
//!     .always("validity", |cluster| {
//!         assert!(cluster.servers().all(|(_, server)| server.0 < 1000));
//!     })
//!     .eventually("agreement", |cluster| {
//!         let maxima = || cluster.servers().map(|(_, server)| server.0);
//!         assert_eq!(maxima().min(), maxima().max());
//!     });
//! simulation.assert_passes(Profile::Swarm, 0..3);
//! ```
//!
//! This crate re-exports what a protocol needs, so a `#[test]` has no other dependency. It opens no
//! sockets, and a protocol need not be `Send`. `run_with` of chatroom-cli turns a simulation into
//! the `sim` commands of a program. For other kinds of clients or faults, implement
//! [`Subject`](chatroom_sim::subject::Subject) yourself.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod advice;
mod checker;
mod cluster;
mod liveness;
mod simulation;
mod testing;
#[cfg(test)]
mod tests;
mod workload;

pub use checker::Checker;
pub use cluster::Cluster;
pub use simulation::Simulation;

pub use chatroom_core::{CloseReason, Config, Context, Limits, NoEvent, Protocol, Receipt};
pub use chatroom_machine::{Conn, Duration, Event, Instant, Level, Volume, VolumeId, VolumeKind};
pub use chatroom_sim::generate::Profile;
pub use chatroom_sim::linearizability;
pub use chatroom_sim::random::Choice;
#[cfg(feature = "proptest")]
pub use chatroom_sim::strategy;
// For everything else.
pub use {chatroom_core, chatroom_machine, chatroom_sim};
