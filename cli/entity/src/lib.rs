//! Durable entities in Rust.
//!
//! An *entity* is a small durable object with a type and a key, such as the account of `ann`.
//! Servers store and replicate its state, and hand the entity's calls, one at a time, to your
//! program. Implement [`Entity`] for each type, list the types in an [`App`], and start the
//! executable with `chatroom run`. The glossary in `docs/start/concepts.md` defines other terms.
//!
//! ```no_run
//! use chatroom_entity::{App, Context, Entity, Reply, Result, reply};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Counter {
//!     count: u64,
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(rename_all = "snake_case")]
//! enum Call {
//!     Add { amount: u64 },
//!     Get,
//! }
//!
//! impl Entity for Counter {
//!     const NAME: &str = "Counter";
//!     type Call = Call;
//!
//!     fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
//!         if let Call::Add { amount } = call {
//!             self.count += amount;
//!         }
//!         reply(self.count)
//!     }
//! }
//!
//! App::new().entity::<Counter>().run()
//! ```
//!
//! Use a [`Task`] for slow external work, and a [`LazyMap`] for a field with many items. The
//! [`testing`] module supports unit tests and simulations.
//!
//! | feature | adds |
//! | --- | --- |
//! | `client` (default) | the module `client`, through which other programs call entities |
//! | `cron` (default) | `Schedule::cron` |
//! | `schemars` | `App::schemas` |

mod aliases;
mod app;
mod background_task;
mod batch;
mod call;
mod carry;
#[cfg(feature = "client")]
pub mod client;
mod context;
mod defaults;
mod deletion;
mod effect;
mod entity;
mod error;
mod hook;
mod index;
mod json;
mod lazy_map;
mod manifest;
mod names;
mod panics;
mod pool;
mod reader;
mod schedule;
mod sent;
mod state;
mod task;
pub mod testing;
mod upgrade;
mod worker;

pub use app::App;
pub use background_task::{Task, TaskContext};
pub use context::{Context, Service};
pub use entity::{Entity, Reply, reply};
pub use error::{Error, ErrorKind, Result};
pub use hook::{Action, Request};
pub use index::Index;
pub use lazy_map::LazyMap;
pub use schedule::Schedule;
pub use sent::{Sent, Started};
pub use serde_json::{Map, Value, json};
