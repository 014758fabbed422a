//! Checks the history of one object, and finds the replies that are to blame for a failure.

use super::Model;
use super::search::{Call, has_order};
use super::transitions::{Numbering, Precision, Transitions};
use std::fmt;
use std::ops::Range;

pub(super) const DEFAULT_BUDGET: u64 = 20_000_000;
/// The budget for leaving irrelevant replies out of a verdict. It is small because the shrinker
/// checks thousands of failing histories.
const MINIMISING_BUDGET: u64 = 300_000;

/// The requests to one object, and the replies to them.
///
/// Times are numbers from any clock that all clients share. One request precedes another if it was
/// answered strictly before the other was sent. A request without a reply may take effect at any
/// later time, or never.
///
/// ```
/// use chatroom_sim::linearizability::{History, Model, Verdict};
///
/// #[derive(Clone, PartialEq, Eq, Hash)]
/// struct Counter(u64);
///
/// impl Model for Counter {
///     type Operation = u64;
///     type Output = u64;
///
///     fn apply(&mut self, amount: &u64) -> u64 {
///         self.0 += amount;
///         self.0
///     }
/// }
///
/// let mut history = History::new(Counter(0));
/// history.request(1, 10); // never answered
/// let add = history.request(2, 5);
/// history.reply(3, add, 15);
/// assert_eq!(history.check(), Verdict::Linearizable);
///
/// let stale = history.request(4, 0);
/// history.reply(5, stale, 5);
/// assert!(matches!(history.check(), Verdict::NotLinearizable { request, .. } if request == stale));
/// ```
#[derive(Clone)]
pub struct History<S: Model> {
    initial: S,
    requests: Vec<Sent<S::Operation>>,
    replies: Vec<Received<S::Output>>,
}

impl<S: Model> fmt::Debug for History<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History")
            .field("requests", &self.requests.len())
            .field("replies", &self.replies.len())
            .finish_non_exhaustive()
    }
}

#[derive(Clone)]
struct Sent<O> {
    at: u64,
    operation: O,
    has_reply: bool,
}

#[derive(Clone)]
struct Received<T> {
    at: u64,
    request: usize,
    /// `None` for a refusal.
    output: Option<T>,
}

/// The result of checking a [`History`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some order of the operations explains every reply.
    Linearizable,
    /// No order of the operations explains every reply.
    #[non_exhaustive]
    NotLinearizable {
        /// The request whose reply or refusal is the first that cannot be explained.
        request: usize,
        /// Requests whose earlier replies together contradict the unexplained reply, in the order
        /// of those replies. As far as the budget allows, only the necessary ones are listed.
        conflicts: Vec<usize>,
    },
    /// The search exceeded its budget.
    Undecided,
}

impl<S: Model> History<S> {
    /// Creates an empty history of an object that starts in the state `initial`.
    pub const fn new(initial: S) -> Self {
        Self {
            initial,
            requests: Vec::new(),
            replies: Vec::new(),
        }
    }

    /// Adds a request, and returns its number. Requests are numbered from 0.
    pub fn request(&mut self, at: u64, operation: S::Operation) -> usize {
        self.requests.push(Sent {
            at,
            operation,
            has_reply: false,
        });
        self.requests.len() - 1
    }

    /// Adds the reply to a request that took effect.
    ///
    /// # Panics
    /// If there is no such request, or it already has a reply.
    pub fn reply(&mut self, at: u64, request: usize, output: S::Output) {
        self.receive(at, request, Some(output));
    }

    /// Adds a refusal: a reply stating that the request had no effect, and never will.
    ///
    /// # Panics
    /// If there is no such request, or it already has a reply.
    pub fn refuse(&mut self, at: u64, request: usize) {
        self.receive(at, request, None);
    }

    fn receive(&mut self, at: u64, request: usize, output: Option<S::Output>) {
        let count = self.requests.len();
        let Some(sent) = self.requests.get_mut(request) else {
            panic!("there is no request {request}: the history has {count}, numbered from 0");
        };
        assert!(!sent.has_reply, "request {request} already has a reply");
        sent.has_reply = true;
        self.replies.push(Received {
            at,
            request,
            output,
        });
    }

    pub(super) fn operation(&self, request: usize) -> &S::Operation {
        &self.requests[request].operation
    }

    /// Checks the history with a budget of 20 million steps, which take less than a second in an
    /// optimised build.
    #[must_use]
    pub fn check(&self) -> Verdict {
        self.check_within(DEFAULT_BUDGET)
    }

    /// Checks the history with a budget of `steps` for each search. If the history is not
    /// linearizable, further searches look for the first reply that cannot be explained. If one of
    /// these searches exceeds the budget, the verdict may name a later reply instead.
    #[must_use]
    pub fn check_within(&self, steps: u64) -> Verdict {
        self.check_and_count(steps).0
    }

    /// Also returns the number of steps taken.
    pub(super) fn check_and_count(&self, budget: u64) -> (Verdict, u64) {
        let mut replies: Vec<_> = self.replies.iter().collect();
        replies.sort_by_key(|reply| reply.at);
        if self.takes_effect_in_order(&replies) {
            return (Verdict::Linearizable, replies.len() as u64);
        }
        let mut checker = self.number(&replies);
        (checker.verdict(budget), checker.transitions.steps)
    }

    /// Returns whether the order of the replies explains them, which saves most searches.
    fn takes_effect_in_order(&self, replies: &[&Received<S::Output>]) -> bool {
        let mut state = self.initial.clone();
        replies.iter().all(|reply| {
            let sent = &self.requests[reply.request];
            let output = reply.output.as_ref();
            output
                .is_none_or(|output| sent.at <= reply.at && state.apply(&sent.operation) == *output)
        })
    }

    fn number(&self, replies: &[&Received<S::Output>]) -> Checker<'_> {
        let mut is_refused = vec![false; self.requests.len()];
        let mut outputs = Numbering::new();
        let replies = replies.iter().map(|reply| {
            is_refused[reply.request] = reply.output.is_none();
            Received {
                at: reply.at,
                request: reply.request,
                output: reply.output.clone().map(|output| outputs.number(output)),
            }
        });
        let replies = replies.collect();
        let mut operations = Numbering::new();
        for (sent, is_refused) in self.requests.iter().zip(is_refused) {
            if !is_refused {
                operations.number(&sent.operation);
            }
        }
        let accepted_operations = operations.len();
        let requests = self.requests.iter().map(|sent| Call {
            operation: operations.number(&sent.operation),
            sent: sent.at,
            reply: None,
        });
        Checker {
            requests: requests.collect(),
            replies,
            accepted_operations,
            operations: operations.len(),
            transitions: Transitions::new(self.initial.clone(), operations, outputs),
        }
    }
}

/// A history whose operations and outputs are numbered.
struct Checker<'a> {
    /// All requests, as if they were unanswered.
    requests: Vec<Call>,
    /// In the order of their times.
    replies: Vec<Received<usize>>,
    /// The operations of requests that were not refused have the lowest numbers.
    accepted_operations: usize,
    operations: usize,
    transitions: Transitions<'a>,
}

impl Checker<'_> {
    fn verdict(&mut self, budget: u64) -> Verdict {
        let all = 0..self.replies.len();
        // Each request to a register adds at most one state.
        let max_states = self.requests.len() + 1;
        for (operations, precision) in [
            (self.accepted_operations, Precision::Guessed),
            (self.operations, Precision::Exact),
        ] {
            self.transitions
                .tabulate(operations, max_states, precision, budget);
            let is_explained = self.explains(all.clone(), budget);
            let is_sound = !std::mem::take(&mut self.transitions.has_guessed_wrong);
            match is_explained {
                Some(true) if is_sound => return Verdict::Linearizable,
                None if is_sound => return Verdict::Undecided,
                _ => {}
            }
        }
        let first = bisect(0..all.end - 1, |last| {
            self.explains(0..=last, budget) == Some(false)
        });
        let conflicts = self.conflicts(first, budget.min(MINIMISING_BUDGET));
        Verdict::NotLinearizable {
            request: self.replies[first].request,
            conflicts: conflicts
                .into_iter()
                .map(|reply| self.replies[reply].request)
                .collect(),
        }
    }

    /// Returns whether the given replies, in ascending order, can be explained if all other requests
    /// count as unanswered. Returns `None` if the search exceeds the budget.
    fn explains(&mut self, replies: impl Iterator<Item = usize>, budget: u64) -> Option<bool> {
        let mut unanswered: Vec<_> = self.requests.iter().copied().map(Some).collect();
        let mut calls = Vec::new();
        let mut end = 0;
        for reply in replies.map(|reply| &self.replies[reply]) {
            end = reply.at;
            if let (Some(call), Some(output)) = (unanswered[reply.request].take(), reply.output) {
                let reply = Some((reply.at, output));
                calls.push(Call { reply, ..call });
            }
        }
        let unanswered = unanswered.into_iter().flatten();
        calls.extend(unanswered.filter(|call| call.sent <= end));
        has_order(&calls, &mut self.transitions, budget)
    }

    /// Returns a minimal set of earlier replies that rule out `blamed`, preferring recent ones.
    fn conflicts(&mut self, blamed: usize, budget: u64) -> Vec<usize> {
        let limit = self.transitions.steps.saturating_add(budget);
        // Invariant: `needed` and `start..=blamed` together cannot be explained.
        let mut needed = Vec::new();
        let mut start = 0;
        while start < blamed {
            let mut is_enough = |start| {
                let replies = needed.iter().copied().chain(start..=blamed);
                let budget = limit.checked_sub(self.transitions.steps);
                budget.is_some_and(|budget| self.explains(replies, budget) == Some(false))
            };
            if is_enough(blamed) {
                break;
            }
            start = bisect(start + 1..blamed, |start| !is_enough(start));
            needed.push(start - 1);
        }
        needed
    }
}

/// Returns the first number for which `holds` is true, or the end of the range.
fn bisect(mut range: Range<usize>, mut holds: impl FnMut(usize) -> bool) -> usize {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        if holds(middle) {
            range.end = middle;
        } else {
            range.start = middle + 1;
        }
    }
    range.end
}
