//! Checks that replies are linearizable: that each operation appears to take effect at one moment
//! between its request and its reply.
//!
//! Write a [`Model`], which executes one operation at a time. [`Linearizability`] compares it with
//! the lines that clients send and receive in a run. [`History`] checks operations that were
//! recorded in any other way.
//!
//! ```
//! use chatroom_sim::linearizability::{Linearizability, Model, Reply, Request};
//!
//! /// The value of one key.
//! #[derive(Clone, PartialEq, Eq, Hash)]
//! struct Register(Option<String>);
//!
//! impl Model for Register {
//!     /// The value to write, or `None` to read.
//!     type Operation = Option<String>;
//!     type Output = String;
//!
//!     fn apply(&mut self, write: &Option<String>) -> String {
//!         match (write, &self.0) {
//!             (None, None) => "none".into(),
//!             (None, Some(value)) => format!("value {value}"),
//!             (Some(_), _) => {
//!                 self.0.clone_from(write);
//!                 "ok".into()
//!             }
//!         }
//!     }
//! }
//!
//! let request = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
//!     ["get", key] => Request::Operation(key.into(), None),
//!     ["set", key, value] => Request::Operation(key.into(), Some(value.into())),
//!     _ => Request::Other,
//! };
//! let reply = |line: &str| match line.split(' ').next() {
//!     Some("ok" | "none" | "value") => Reply::Output(line.into()),
//!     Some("not-leader" | "busy") => Reply::Refused,
//!     Some("unknown") => Reply::Unknown,
//!     _ => Reply::Unreadable,
//! };
//! // Each request begins with an id, which its reply repeats.
//! let checker =
//!     Linearizability::new(Register(None), request, reply).with_ids(|line| line.split_once(' '));
//! ```
//!
//! # Undecided histories
//!
//! Checking linearizability is NP-complete, so the search has a budget. The budget counts steps
//! instead of time, which makes the verdict the same on every computer. A history that exceeds the
//! budget is *undecided*: it is counted as [`UNDECIDED`], and a sweep with many of those fails.
//!
//! Registers are fast to check, especially if every write has a unique value. The checker runs the
//! model to find out which operations are reads and which overwrite the state. Replies may carry
//! a version or a count, even if many writes go unanswered. For models such as queues, the cost can
//! double with each concurrent or unanswered operation. If many histories are undecided, use more
//! keys or shorter bursts of requests.

mod accesses;
mod history;
mod observer;
mod pool;
mod pruning;
mod search;
mod transitions;

pub use history::{History, Verdict};
pub use observer::{Linearizability, Reply, Request};

use std::hash::Hash;

/// The name of the [counter](crate::sometimes::Sometimes) of undecided histories.
pub const UNDECIDED: &str = "undecided: the search for a linearization exceeded its budget";
/// The coverage counter of the operations whose output was checked.
pub(crate) const COMPLETED: &str = "operation completed";

/// A sequential specification: the state of one object, and what each operation does to it.
///
/// Model a single key instead of a whole store. A history is linearizable if the history of each
/// key is (Herlihy and Wing 1990, theorem 1), and short histories are much faster to check.
pub trait Model: Clone + Eq + Hash + Send + Sync {
    /// An operation that a client requests.
    type Operation: Clone + Eq + Hash + Send + Sync;
    /// The result that the client receives.
    type Output: Clone + Eq + Hash + Send + Sync;

    /// Executes an operation. The result must depend only on the state and the operation.
    ///
    /// The checker also tries orders that never happened, and may apply an operation repeatedly, so
    /// this must not panic in any state.
    fn apply(&mut self, operation: &Self::Operation) -> Self::Output;
}
