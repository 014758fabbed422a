//! Explores every order in which events can happen to a small grid of servers.
//!
//! While the [engine](crate::engine) executes one plan, the explorer tries all orders of events
//! within [`Bounds`], in an explicit-state breadth-first search. A protocol provides a [`Model`]:
//! how its servers are created, what clients send to them, and what must hold.
//!
//! - Servers are the real machines, cloned at every branch and identified by their [`Hash`].
//! - A link consists of two reliable FIFO streams of whole lines. Dials and accepts are separate
//!   steps.
//! - A server may be killed at any moment. Its peers receive a prefix of the data that it had in
//!   flight, possibly ending in the middle of a line, followed by the end of the stream. Data in
//!   flight to the server is lost. The server may restart before or after its peers notice.
//! - Stored records become durable one at a time, at any later step, and the server is notified of
//!   each. Killing the server loses the records that are not yet durable, and restarting it
//!   recovers the rest.
//! - A link between two live servers may break, which truncates the data in flight in both
//!   directions.
//! - A client sends its next line to any server that accepts commands, at any moment.
//! - Each server has its own clock, which jumps to the next deadline before [`Model::HORIZON`];
//!   later deadlines are never reached. The first attempt to connect to a server that is down is
//!   refused, and further attempts get no answer until that server is up again. Endless retries
//!   would keep the search from terminating.
//!
//! Equal states are merged by a 64-bit hash ("hash compaction": Wolper and Leroy, "Reliable hashing
//! without collision detection", 1993). Among `n` states, the probability of a collision is about
//! `n² / 2^65`.
//!
//! [`Reduction::SleepSets`] skips redundant orderings of steps that commute, using sleep sets with
//! state matching (Godefroid, "Partial-order methods for the verification of concurrent systems",
//! 1996, chapters 5 and 6). Sleep sets omit transitions but no states, so the reduced and the full
//! search must find the same states. [`Report::digest`] shows whether they do.

mod act;
mod commute;
mod disk;
mod model;
mod path;
mod search;
mod state;
mod step;

pub use commute::independent_steps_commute;
pub use model::{AnyModel, Cause, Model, UNSUPPORTED};
pub use path::{Found, Path, Walked, walk};
pub use state::{End, State};
pub use step::{Step, Wire};

use crate::observer::{Context, Event, Observer, Violation};
use crate::plan::{PlanError, excerpt, fault};
use crate::trace::Recorder;
use chatroom_machine::{Instant, Machine};
use model::unsupported;
use std::fmt;
use std::time::Duration as StdDuration;

/// The maximum number of servers.
pub const MAX_SERVERS: u8 = 8;
/// The maximum for each of `messages`, `crashes`, `restarts` and `losses` in [`Bounds`].
pub const MAX_EVENTS: u8 = 16;

/// How many events of each kind may happen on one path of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The number of servers: 1 to [`MAX_SERVERS`].
    pub servers: u8,
    /// The total number of lines that clients send to all servers. This count and the ones below
    /// may each be at most [`MAX_EVENTS`].
    pub messages: u8,
    /// The total number of crashes.
    pub crashes: u8,
    /// The number of restarts of killed servers.
    pub restarts: u8,
    /// The number of link failures between live servers.
    pub losses: u8,
    /// The initial state.
    pub start: Start,
}

/// The initial state of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// All servers are up and linked. New links are made only after crashes and link failures.
    Linked,
    /// No server has been started: every order of starts and of dials is explored too.
    Down,
}

/// Formatted as in a plan, without the servers, which are the plan's hosts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            messages,
            crashes,
            restarts,
            losses,
            ..
        } = self;
        let start = match self.start {
            Start::Linked => "linked",
            Start::Down => "down",
        };
        write!(
            f,
            "messages {messages}, crashes {crashes}, restarts {restarts}, losses {losses}, from {start}"
        )
    }
}

impl Bounds {
    fn read(hosts: u16, text: &str) -> Result<Self, PlanError> {
        let number = |word| {
            let value = text
                .split(", ")
                .find_map(|part| part.strip_prefix(word)?.strip_prefix(' '));
            value.and_then(|value| value.parse().ok()).unwrap_or(0)
        };
        let bounds = Self {
            servers: hosts.try_into().unwrap_or(u8::MAX),
            messages: number("messages"),
            crashes: number("crashes"),
            restarts: number("restarts"),
            losses: number("losses"),
            start: if text.ends_with("from down") {
                Start::Down
            } else {
                Start::Linked
            },
        };
        if bounds.to_string() != text {
            return fault(
                0,
                format!(
                    "the note explore is {:?}, expected {:?} or the like",
                    excerpt(text),
                    bounds.to_string()
                ),
            );
        }
        bounds.check()?;
        Ok(bounds)
    }

    fn check(&self) -> Result<(), PlanError> {
        for (name, value, least, most) in [
            ("servers", self.servers, 1, MAX_SERVERS),
            ("messages", self.messages, 0, MAX_EVENTS),
            ("crashes", self.crashes, 0, MAX_EVENTS),
            ("restarts", self.restarts, 0, MAX_EVENTS),
            ("losses", self.losses, 0, MAX_EVENTS),
        ] {
            if !(least..=most).contains(&value) {
                let text = format!("{name} is {value}, expected {least} to {most} to explore");
                return fault(0, text);
            }
        }
        Ok(())
    }
}

/// The partial-order reduction, which determines the orders of steps that the search tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reduction {
    /// All orders.
    None,
    /// One representative of all orders that differ only in the order of independent steps.
    SleepSets,
}

/// The limits at which a search gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The maximum number of states.
    pub states: usize,
    /// The maximum duration.
    pub time: Option<StdDuration>,
}

/// The statistics of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Distinct states.
    pub states: u64,
    /// Steps that were tried, from all states.
    pub transitions: u64,
    /// The greatest distance of a state from the initial one, in steps.
    pub depth: u64,
    /// States in which no delivery, dial, timer or disk write is enabled. Only commands, starts,
    /// crashes and link failures may still be possible.
    pub quiescent: u64,
    /// States in which no step is possible.
    pub finals: u64,
    /// The sum of the hashes of all states, which is equal for two searches that found the same
    /// states.
    pub digest: u64,
    /// The sum of the hashes of all final states.
    pub finals_digest: u64,
    /// The elapsed time.
    pub took: StdDuration,
    /// Whether the search explored the whole state space.
    pub exhausted: bool,
}

/// Explores all states of a model within `bounds`, and stops if a property is violated. Calls
/// `progress` after each level of the search.
///
/// # Panics
/// If `bounds` are invalid, or a server panics.
pub fn explore<M: Model>(
    model: &M,
    bounds: &Bounds,
    reduction: Reduction,
    limit: Limit,
    progress: &mut dyn FnMut(&Report),
) -> (Report, Option<Found>) {
    let search = search::Search::new(model, reduction, limit);
    let (report, counterexample) = search.run(bounds, progress);
    let found = counterexample.map(|counterexample| Found {
        steps: counterexample.path,
        violation: counterexample.violation,
    });
    (report, found)
}

/// Passes events to an observer, with the times and numbers of a run.
struct EventReporter<'a, M> {
    model: &'a M,
    /// `None` during a search, which only needs the events of a path that it reports.
    recorder: Option<Recorder>,
    now: Instant,
    step: u64,
}

impl<'a, M: Model> EventReporter<'a, M> {
    const fn new(model: &'a M, recorder: Option<Recorder>) -> Self {
        Self {
            model,
            recorder,
            now: Instant::ZERO,
            step: 0,
        }
    }

    fn report(
        &mut self,
        event: &Event<'_, <M::Server as Machine>::Event>,
    ) -> Result<(), Violation> {
        let context = Context::<M::Server>::without_machines(self.now, self.step);
        self.step += 1;
        self.recorder.observe(&context, event)
    }
}
