//! Checks the revisions of one key, which clients write with unique values and never delete.

use super::checker::{Exchange, Finding};
use chatroom_machine::Instant;
use chatroom_sim::sometimes::Sometimes;

/// Property: each write of a key has its own revision, which `commit` and `stat` agree on.
/// Revisions never decrease in the simulator's true time, and a write that is conditional on a
/// revision directly follows the write with that revision.
pub const FENCING: &str = "fencing";

/// A version of the key, as one reply showed it.
#[derive(Clone, Debug)]
struct Observation {
    sent: Instant,
    received: Instant,
    /// 0 if the key was absent.
    revision: u64,
    value: String,
    /// The revision on which the write was conditional.
    expected: Option<u64>,
}

impl Observation {
    fn of(exchange: &Exchange<'_>) -> Option<Self> {
        let [request, reply] =
            [exchange.request, exchange.reply].map(|line| line.split(' ').collect::<Vec<_>>());
        let (revision, value, expected) = match (&*request, &*reply) {
            (["stat", "fence"], ["none"]) => ("0", "", None),
            (["stat", "fence"], &["stat", revision, value])
            | (&["commit", "put", "fence", value], &["revision", revision]) => {
                (revision, value, None)
            }
            (
                &["commit", "rev", "fence", expected, "put", "fence", value],
                &["revision", revision],
            ) => (revision, value, expected.parse().ok()),
            _ => return None,
        };
        Some(Self {
            sent: exchange.sent,
            received: exchange.received,
            revision: revision.parse().ok()?,
            value: value.into(),
            expected,
        })
    }

    fn contradiction(&self, other: &Self) -> Option<&'static str> {
        if (self.revision == other.revision) != (self.value == other.value) {
            Some("writes and revisions do not match one to one")
        } else if self.received < other.sent && self.revision > other.revision {
            Some("the revision fell")
        } else if (self.expected? + 1..self.revision).contains(&other.revision) {
            Some("a write with a stale revision succeeded")
        } else {
            None
        }
    }
}

/// What the clients of one history have seen of the key `fence`. A history lasts until all servers
/// have lost their state.
#[derive(Clone, Debug, Default)]
pub(super) struct Fencing(Vec<Observation>);

impl Fencing {
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        if exchange.request.starts_with("commit rev ") && exchange.reply == "differs" {
            sometimes.hit("refused a stale revision");
        }
        let Some(new) = Observation::of(exchange) else {
            return Ok(());
        };
        if new.expected.is_some() {
            sometimes.hit("wrote at a known revision");
        }
        for old in &self.0 {
            if let Some(why) = old.contradiction(&new).or_else(|| new.contradiction(old)) {
                return Err(Finding::new(
                    FENCING,
                    format!("{why}: {old:?}, then {new:?}"),
                ));
            }
        }
        self.0.push(new);
        Ok(())
    }
}
