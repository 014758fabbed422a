//! Blocking clients for a grid, which is a cluster of Chatroom servers: for its key-value
//! [`Store`], its [`Chat`], its [`Agent`]s (named, replicated services) and its [`entities`].
//!
//! ```no_run
//! use chatroom_client::{Config, Store};
//!
//! let mut store = Store::new(Config::new(["10000", "10001", "10002"])?);
//! store.put("greeting", "hello")?;
//! assert_eq!(store.get("greeting")?, Some(b"hello".to_vec()));
//! # Ok::<(), chatroom_client::Error>(())
//! ```
//!
//! A client connects at its first call, prefers the leader, and fails over to the next server.
//! Give each thread a clone of a [`Store`] or an [`Agent`]: clones share one connection, on which
//! their requests are in flight together.
//!
//! # Errors
//! Every call returns within its [timeout](Config::timeout), except that a watch also waits for
//! events. No call takes effect twice, and one that returns an [`Error`] had no effect, unless the
//! code is [`ErrorCode::Uncertain`]. Neither holds for a write that is sent with `Store::query`,
//! and an agent may change its state before it replies with an error.
//!
//! # Failover
//! A client uses only the servers that it was given, and looks for the leader among them again
//! before a call if 5 s have passed. It leaves a server that fails, or that takes over a second for
//! a request that is safe to retry. That limit is at most a quarter of the timeout at first, and
//! doubles each time that it expires during a call. An agent may take long to answer, so an
//! [`Agent`] moves on only if its server also fails to greet a new connection.
//!
//! A watch stays with any server that works. It moves at once if its server crashes, after about 15
//! s if the host becomes unreachable, and a second after a reply was due if the process hangs.
//! While nothing changes, the time between replies doubles up to 30 s or three times the timeout,
//! whichever is less.

mod agent;
mod chat;
mod config;
mod connection;
pub mod entities;
mod error;
mod frames;
mod link;
mod lock;
mod pipeline;
mod requests;
mod socket;
mod store;
mod stream;
mod tls;
mod txn;
mod watch;
mod words;

pub use agent::Agent;
pub use chat::{Chat, Event, Events};
pub use chatroom_core::ErrorCode;
pub use config::Config;
pub use error::Error;
#[doc(hidden)]
pub use frames::Frames;
pub use lock::Lock;
pub use store::{Lease, Pair, Scan, Stat, Store};
// For the subcommands of `chatroom` that speak the protocol themselves.
#[doc(hidden)]
pub use stream::Stream;
pub use tls::Tls;
pub use txn::Txn;
pub use watch::{Change, Watch};
