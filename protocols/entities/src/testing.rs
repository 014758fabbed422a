//! The further messages of a worker under `chatroom test`. Only the worker's side is here: the
//! simulator has its own parser, so that it checks this one.

use crate::fields::Fields;
use core::fmt;

/// Returns whether a value, as compact JSON, would be missed if a renamed field lost it.
#[must_use]
pub fn has_data(json: &str) -> bool {
    !["null", "false", "0", "0.0", "\"\"", "[]", "{}"].contains(&json)
}

/// What the simulator asks beside a [`ToWorker`](crate::ToWorker).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question<'a> {
    /// A run begins, so reset the mocks.
    Reset {
        /// Seeds their randomness.
        seed: &'a str,
    },
    /// Generate calls.
    Workload {
        /// Seeds the generator.
        seed: &'a str,
        /// About how many.
        count: usize,
    },
    /// Check the invariants of one entity.
    Check {
        /// Its type.
        entity_type: &'a str,
        /// Its key.
        key: &'a str,
        /// Its state.
        state: &'a str,
    },
    /// Check the invariants over all entities, of which none has a pending call.
    Rest {
        /// A JSON object with their states, events and calls.
        world: &'a str,
    },
}

impl<'a> Question<'a> {
    /// Returns `None` for any other message.
    #[must_use]
    pub fn parse(message: &'a str) -> Option<Self> {
        let mut fields = Fields::new(message);
        Some(match fields.text() {
            "reset" => Self::Reset {
                seed: fields.text(),
            },
            "workload" => Self::Workload {
                seed: fields.text(),
                count: fields.text().parse().ok()?,
            },
            "check" => Self::Check {
                entity_type: fields.text(),
                key: fields.text(),
                state: fields.text(),
            },
            "rest" => Self::Rest {
                world: fields.text(),
            },
            _ => return None,
        })
    }
}

/// A worker's answer to a [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// The mocks are reset.
    Ready,
    /// The workload, as a JSON array.
    Calls(&'a str),
    /// The invariants hold. At rest, a JSON object may say how often each was evaluated.
    Holds(Option<&'a str>),
    /// An invariant is violated.
    Violated {
        /// Its name.
        name: &'a str,
        /// How, for people.
        reason: &'a str,
    },
}

impl fmt::Display for Answer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => f.write_str("ready"),
            Self::Calls(calls) => write!(f, "calls\t{calls}"),
            Self::Holds(None) => f.write_str("holds"),
            Self::Holds(Some(coverage)) => write!(f, "holds\t{coverage}"),
            Self::Violated { name, reason } => write!(f, "violated\t{name}\t{reason}"),
        }
    }
}
