//! A deterministic simulator of networks, hosts and disks for sans-IO protocols.
//!
//! **To test a protocol, start with the crate `chatroom-simulation`.** It supplies the servers,
//! clients and faults, so you write only the requests and the properties. This crate is the engine
//! below it, which you need for other kinds of servers, clients or faults.
//!
//! A [`Plan`](plan::Plan) lists what happens to a *grid*, or cluster, of hosts (starts, crashes,
//! pauses, clock errors, partitions, delays, resets, slow readers) and what external clients send.
//! The [`Engine`](engine::Engine) executes the plan with the machines of a
//! [`World`](engine::World), and an [`Observer`](observer::Observer) checks every
//! [`Event`](observer::Event).
//!
//! A run depends only on its plan. It uses integer arithmetic, and no real clock, threads or
//! entropy. Every random choice that the plan leaves open is a hash of the seed and the purpose of
//! the choice ([`random`]). A failing seed can therefore be replayed, [shrunk](shrink) and
//! [drawn](trace). A [`sweep`] runs many seeds.
//!
//! # Example
//!
//! A server counts the bytes that it receives, and an observer checks the count.
//!
//! ```
//! use chatroom_machine::*;
//! use chatroom_machine::{Duration, Instant};
//! use chatroom_sim::engine::{Spawn, World, run};
//! use chatroom_sim::names::{Client, Host};
//! use chatroom_sim::observer::{Event, Observer, Context, Violation};
//! use chatroom_sim::plan::{Change, Plan};
//!
//! /// Counts the bytes that come in, on one connection, and says so.
//! #[derive(Default)]
//! struct Counter {
//!     count: usize,
//!     actions: Vec<Action<Count>>,
//!     opens: Option<(ListenerId, Instant)>,
//! }
//!
//! #[derive(Debug)]
//! struct Count(usize);
//! impl std::fmt::Display for Count {
//!     fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
//!         write!(f, "{} bytes", self.0)
//!     }
//! }
//! impl chatroom_machine::Event for Count {
//!     fn level(&self) -> Level {
//!         Level::Debug
//!     }
//! }
//!
//! impl Machine for Counter {
//!     type Event = Count;
//!     fn handle_start(&mut self, _: Instant) {}
//!     fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> {
//!         Ok(Conn::new(0, 0))
//!     }
//!     fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
//!         // A driver that waits for readiness would ask again at once.
//!         self.actions.push(Action::PauseAccept(listener));
//!         self.opens = Some((listener, now + Duration::from_millis(100)));
//!     }
//!     fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
//!         Err(ApiMisuse::WrongState)
//!     }
//!     fn handle_bytes(&mut self, _: Instant, _: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
//!         self.count += bytes.len();
//!         self.actions.push(Action::Event(Count(self.count)));
//!         Ok(())
//!     }
//!     fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> {
//!         Err(ApiMisuse::TooMuch)
//!     }
//!     fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> {
//!         Ok(())
//!     }
//!     fn handle_timeout(&mut self, now: Instant) {
//!         if let Some((listener, _)) = self.opens.take_if(|(_, at)| *at <= now) {
//!             self.actions.push(Action::ResumeAccept(listener));
//!         }
//!     }
//!     fn handle_shutdown(&mut self, _: Instant) {
//!         self.actions.push(Action::Halt(Halt::Done));
//!     }
//!     fn poll(&mut self) -> Option<Action<Count>> {
//!         self.actions.pop()
//!     }
//!     fn pending(&self, _: Conn, _: usize) -> &[u8] {
//!         &[]
//!     }
//!     fn poll_timeout(&self) -> Option<Timeout> {
//!         let (_, at) = self.opens?;
//!         Some(Timeout { at, reason: "open", suspects_at: None })
//!     }
//! }
//!
//! struct Counters;
//! impl World for Counters {
//!     type Machine = Counter;
//!     fn spawn(&self, _: &Spawn) -> Counter {
//!         Counter::default()
//!     }
//! }
//!
//! /// Fails the run if more than five bytes are counted.
//! struct AtMostFive;
//! impl Observer<Counter> for AtMostFive {
//!     fn observe(
//!         &mut self,
//!         context: &Context<'_, Counter>,
//!         event: &Event<'_, Count>,
//!     ) -> Result<(), Violation> {
//!         match event {
//!             Event::Emitted { who, event, .. } if event.0 > 5 => Err(Violation {
//!                 property: "at-most-five",
//!                 text: format!("{who} counted {event}"),
//!                 events: vec![context.step],
//!             }),
//!             _ => Ok(()),
//!         }
//!     }
//! }
//!
//! let client = Client { host: Host(0), number: 0 };
//! let mut plan = Plan::new(7, 1, Instant::from_micros(1_000_000));
//! plan.push(Instant::ZERO, Change::Start(Host(0)));
//! plan.push(Instant::ZERO + Duration::from_millis(1), Change::Open(client, ListenerId(0)));
//! plan.push(Instant::ZERO + Duration::from_millis(2), Change::Say(client, b"hello".to_vec()));
//! assert_eq!(run(&Counters, &plan, AtMostFive).violation, None);
//!
//! plan.push(Instant::ZERO + Duration::from_millis(3), Change::Say(client, b"!".to_vec()));
//! let violation = run(&Counters, &plan, AtMostFive).violation.expect("six bytes");
//! assert_eq!(violation.property, "at-most-five");
//! # // A plan is text as well.
//! # assert_eq!(Plan::parse(plan.to_string().as_bytes()), Ok(plan));
//! ```
//!
//! # Putting a protocol on the simulator
//!
//! 1. Implement [`Machine`](chatroom_machine::Machine) for the protocol's state machine. The
//!    runtimes use the same trait.
//! 2. Implement [`World`](engine::World): it creates the machine of each incarnation of a host, and
//!    maps dialled addresses to hosts. Listeners are defined by the machine; clients name the one
//!    they connect to.
//! 3. Write an [`Observer`](observer::Observer) for each property. It sees all connections, the
//!    events of every machine, every byte, and why each connection ended. It can inspect the
//!    machines, and ends the run with a [`Violation`](observer::Violation). A pair of observers is
//!    an observer. Use [`Sometimes`](sometimes::Sometimes) to count the cases that a check depends
//!    on. [`linearizability`] has a ready-made observer, which needs only a sequential model.
//!    Before you demand progress, ask [`recovery`] whether the servers must have recovered.
//! 4. Write a generator that maps seeds to plans, drawing from [`Choice`](random::Choice). Any list
//!    of changes is a valid plan, so the generator need not keep track of the grid's state.
//!
//! # Terms
//!
//! - A *host* is a simulated computer, and a *link* is a simulated TCP connection.
//! - An *incarnation* is one server process on a host, from its start to its exit.
//! - A *machine* is a server's sans-IO state machine. The *world* creates a machine for each
//!   incarnation, and the simulator acts as its *driver*, performing all of its I/O.
//! - A *volume* is one of a machine's logs or snapshots on disk. A *commit* writes and syncs a
//!   batch of records.
//! - A *change* is one scheduled fault, repair or client action in a plan. A *note* is a key-value
//!   setting in a plan. The *heal* is the time at which all faults end.
//! - A *subject* is the system under test: a world, a plan generator and a checker. Items named
//!   `Judge` or `judge` are checkers, or run one.
//! - The *shrinker* minimises a failing plan, and the *explorer* is a model checker that tries all
//!   orders of events.
//!
//! # What the network does
//!
//! A link consists of two byte streams between two incarnations. A write is accepted as far as the
//! buffer has room. The data travels whole or in chunks. Each chunk has its own latency, but chunks
//! arrive in order, and reads may split the data differently. Kernels are simulated as far as other
//! hosts can observe them: they complete handshakes while the server process is paused, retransmit
//! what was lost in a partition, answer data for an unknown connection with a reset, and close the
//! connections of a dead process.
//!
//! The driver follows the rules of [`Machine`](chatroom_machine::Machine). It drains the machine's
//! actions after every call. Before firing a timeout that could make the machine suspect a peer, it
//! delivers all input that has arrived. The driver also checks the machine's side of the contract:
//! see [`Engine`](engine::Engine).
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

pub mod activity;
pub mod disk;
pub mod engine;
pub mod explore;
pub mod failure;
mod framing;
pub mod generate;
pub mod linearizability;
pub mod lines;
pub mod names;
mod net;
pub mod observer;
pub mod plan;
pub mod random;
pub mod recovery;
pub mod shrink;
pub mod sometimes;
// Unit tests include it, so that no other crate of a test build gets the feature.
#[cfg(any(test, feature = "proptest"))]
pub mod strategy;
pub mod subject;
pub mod sweep;
pub mod trace;
pub mod view;
pub mod waiver;
#[doc(hidden)]
pub mod wire;
