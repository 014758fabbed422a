//! Blocking clients for a grid, which is a cluster of Chatroom servers. There are clients for the
//! grid's key-value [`Store`], its [`Chat`], its [`Agent`]s (named, replicated services) and its
//! [`entities`]. The glossary in `docs/start/concepts.md` defines other terms.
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
//! A client connects on its first call, prefers the leader, and fails over to the next server. Give
//! each thread a clone of a [`Store`] or an [`Agent`]. Clones share one connection, and can send
//! requests over it concurrently.
//!
//! # Errors
//! Every call returns within its [timeout](Config::timeout), except that a watch also waits for
//! events. No call takes effect twice, and a call that returns an [`Error`] had no effect, unless
//! the code is [`ErrorCode::Uncertain`]. There are two exceptions: neither of these guarantees
//! covers a write sent with `Store::query`, and an agent may change its state before it replies
//! with an error.
//!
//! # Failover
//! A client uses only the servers in its configuration. Before a call, it repeats the leader lookup
//! if the last lookup was at least 5 s ago. The client fails over if its server fails, or if the
//! server takes more than a second to answer a request that is safe to retry. This per-attempt
//! limit is initially capped at a quarter of the timeout, and doubles each time it expires during a
//! call. An agent may be slow to answer, so when this limit expires, an [`Agent`] opens a new
//! connection to the same server. It keeps waiting for the reply if that handshake succeeds, and
//! fails over otherwise.
//!
//! A watch stays connected to any working server. If the server crashes, the watch fails over
//! immediately. If the host becomes unreachable, failover takes about 15 s. If the server process
//! hangs, the watch fails over one second after a reply was due. While nothing changes, the
//! interval between replies doubles up to 30 s or three times the timeout, whichever is less.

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
pub use lock::Lock;
pub use store::{Lease, Pair, Scan, Stat, Store};
pub use tls::Tls;
pub use txn::Txn;
pub use watch::{Change, Watch};

// For the subcommands of `chatroom` that speak the protocol themselves.
#[doc(hidden)]
pub use {connection::check_version, frames::Frames, stream::Stream};
