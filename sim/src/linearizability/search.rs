//! The depth-first search of Wing and Gong (1993), with the memoization of Lowe (2017).
//!
//! Six rules prune the search. A rule skips an order only if it keeps another that explains at
//! least the same replies.
//!
//! 1. A read takes effect as soon as it can.
//! 2. The search never leaves a state that some reply depends on, unless that state can be reached
//!    again in time.
//! 3. Among interchangeable calls, the one that is answered first takes effect first.
//! 4. If an overwrite and its reads leave a state that no remaining call can use, no other
//!    overwrite is tried in its place. This is safe because any order that begins with another
//!    overwrite can be preceded by this one.
//! 5. A configuration is skipped if an earlier one differs only in having more unanswered calls
//!    left.
//! 6. A call that has given its output without changing the state needs no place in the order. It
//!    may still take one until it is answered, since it could be a write of the same value.
//!
//! With rules 1, 2 and 4, the search of a register with unique values never backtracks by more than
//! one write. Those three rules need the model's transition table, whereas rules 3 and 5 apply to
//! every model. Rule 6 replaces rule 1 if there is no table, as for counters and versions.
//!
//! Where only an unanswered call can come next, the search is breadth-first until it explains another
//! reply. It would otherwise try all orders of the other unanswered calls after each wrong guess.
//! Calls that were sent one after the other count as one guess, since they tend to keep their order.
//! If too many sets of unanswered calls lead to one state, the search continues with a [`Pool`].

mod unbounded;

use super::pool::Pool;
use super::pruning::{Effect, Facts};
use super::transitions::{INITIAL, Transitions};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// A request that was not refused. The search refers to calls by index: first come the answered
/// calls in the order of their replies, then the unanswered ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) operation: usize,
    pub(super) sent: u64,
    /// The time and the output.
    pub(super) reply: Option<(u64, usize)>,
}

/// The result of a prefix of an order.
#[derive(Clone, Default)]
struct Configuration {
    state: usize,
    /// How many of [`Search::by_request`] have taken effect or are ready.
    admitted: usize,
    /// The calls that may take effect next, in ascending order.
    ready: Vec<usize>,
    /// The ready calls to which rule 6 applies, in ascending order.
    optional: Vec<usize>,
    /// How many times an unanswered call has taken effect.
    spent: usize,
    /// The operations that took effect more often than they were requested, once for each excess.
    repeated: Vec<usize>,
    /// Whether only the successors by unanswered calls are left to try.
    must_guess: bool,
    /// How many steps have explained a reply or made way for one.
    progress: usize,
    /// How many series of consecutive unanswered calls have followed the last of those steps.
    guesses: usize,
    /// The call that took effect last.
    last: usize,
}

impl Configuration {
    const fn advance(&mut self) {
        self.progress += 1;
        self.guesses = 0;
    }
}

/// Equal for calls that can swap places in any order, given that both are possible now.
#[derive(PartialEq)]
enum Interchangeable {
    Operation(usize),
    OverwriteWithClass(usize),
}

/// The parts of a configuration that must be equal for rule 5.
#[derive(PartialEq, Eq, Hash)]
struct Position {
    class: usize,
    admitted: usize,
    answered: Vec<usize>,
    optional: Vec<usize>,
    has_repeated: bool,
}

/// The unanswered calls that a configuration has left.
struct Reserve {
    spent: usize,
    /// Those outside the pool, in ascending order.
    calls: Vec<usize>,
}

impl Reserve {
    fn covers(&self, other: &Self) -> bool {
        self.spent <= other.spent && is_subset(&other.calls, &self.calls)
    }
}

enum Outcome {
    /// There is an order, which is real unless it has repeated operations.
    Order {
        repeated: Vec<usize>,
    },
    NoOrder,
    /// Too many sets of unanswered calls have led to one position.
    Crowded,
}

struct Search<'a, 'm> {
    calls: &'a [Call],
    /// The calls that matter, in the order of their requests.
    by_request: Vec<usize>,
    transitions: &'a mut Transitions<'m>,
    facts: Facts,
    pool: Option<Pool>,
    /// The reserves with which each position was reached.
    seen: HashMap<Position, Vec<Reserve>>,
    /// The largest number of reserves that a position has had.
    crowd: usize,
    limit: u64,
}

/// Returns whether some order of the calls explains all replies, or `None` if the search exceeds
/// the budget. If a search with a pool exceeds it, one without gets a budget of its own.
pub(super) fn has_order(
    calls: &[Call],
    transitions: &mut Transitions,
    budget: u64,
) -> Option<bool> {
    let precedes_request = |call: &Call| call.reply.is_some_and(|(at, _)| at < call.sent);
    if calls.iter().any(precedes_request) {
        return Some(false);
    }
    let limit = transitions.steps.saturating_add(budget);
    transitions.steps += calls.len() as u64;
    let facts = Facts::new(calls, transitions, limit)?;
    let mut by_request: Vec<_> = (0..calls.len())
        .filter(|call| calls[*call].reply.is_some() || facts.is_observable(*call))
        .collect();
    by_request.sort_by_key(|call| calls[*call].sent);
    let mut search = Search {
        calls,
        by_request,
        transitions,
        facts,
        pool: None,
        seen: HashMap::new(),
        crowd: 0,
        limit,
    };
    // A table tells which calls are interchangeable, and so leaves a pool nothing to gain.
    let has_table = search.transitions.table.is_some();
    let mut outcome = search.run(if has_table { usize::MAX } else { MAX_CROWD })?;
    if matches!(outcome, Outcome::Crowded) {
        if let Some(has_order) = search.run_with_pool() {
            return Some(has_order);
        }
        // Repeated calls lead some models, such as queues, to many more states.
        search.pool = None;
        search.limit = search.transitions.steps.saturating_add(budget);
        outcome = search.run(usize::MAX)?;
    }
    Some(matches!(outcome, Outcome::Order { .. }))
}

impl Search<'_, '_> {
    /// Returns `None` if the budget is exceeded.
    fn run(&mut self, max_crowd: usize) -> Option<Outcome> {
        self.seen.clear();
        let has_table = self.transitions.table.is_some();
        let penalty = if has_table { 0 } else { GUESS_PENALTY };
        let mut start = Configuration {
            state: INITIAL,
            ..Configuration::default()
        };
        self.settle(&mut start);
        let mut stacks = BTreeMap::from([((0, Reverse(0)), vec![start])]);
        while let Some(mut stack) = stacks.last_entry() {
            let Some(mut current) = stack.get_mut().pop() else {
                stack.remove();
                continue;
            };
            if self.deadline(&current).is_none() {
                let repeated = current.repeated;
                return Some(Outcome::Order { repeated });
            }
            if self.crowd > max_crowd {
                return Some(Outcome::Crowded);
            }
            let mut successors = if has_table {
                self.successors(&current)?
            } else if current.must_guess {
                self.guesses(&current)?
            } else {
                // Each guess computes a new state, and most configurations need none.
                let successors = self.answers(&mut current)?;
                current.must_guess = true;
                stack.get_mut().push(current);
                successors
            };
            // Of two successors that rule 5 finds equal, the more promising one must stay.
            successors.retain(|next| self.visit(next));
            for next in successors.into_iter().rev() {
                let progress = next.progress.saturating_sub(penalty * next.guesses);
                let rank = (progress, Reverse(next.guesses));
                stacks.entry(rank).or_default().push(next);
            }
        }
        Some(Outcome::NoOrder)
    }

    /// Returns the time of the first reply that is not explained yet. Calls that were sent later
    /// are not ready.
    fn deadline(&self, current: &Configuration) -> Option<u64> {
        let (at, _) = self.calls[*current.ready.first()?].reply?;
        Some(at)
    }

    /// Returns the state after a call, or `None` if the call would give another output.
    fn apply(&mut self, call: usize, state: usize) -> Option<usize> {
        let call = self.calls[call];
        let output = call.reply.map(|(_, output)| output);
        self.transitions.apply(call.operation, state, output)
    }

    /// Admits the calls that have become ready, and applies rule 1. Returns whether a read took
    /// effect.
    fn settle(&mut self, current: &mut Configuration) -> bool {
        let state = current.state;
        let mut has_read = false;
        let mut try_read = |search: &mut Self, call: usize| {
            let reads =
                search.facts.effects[call] == Effect::Read && search.apply(call, state).is_some();
            has_read |= reads;
            reads
        };
        current.ready.retain(|call| !try_read(self, *call));
        while let Some(&call) = self.by_request.get(current.admitted)
            && self.calls[call].sent <= self.deadline(current).unwrap_or(u64::MAX)
        {
            current.admitted += 1;
            if !try_read(self, call) {
                let position = current.ready.partition_point(|other| *other < call);
                current.ready.insert(position, call);
            }
        }
        self.transitions.steps += current.ready.len() as u64;
        has_read
    }

    /// Returns the configuration after a call that leads to `state`, and whether a read followed.
    fn after(
        &mut self,
        current: &Configuration,
        call: usize,
        state: usize,
    ) -> (Configuration, bool) {
        let mut next = current.clone();
        next.state = state;
        next.last = call;
        next.must_guess = false;
        next.spent += usize::from(self.calls[call].reply.is_none());
        next.optional.retain(|other| *other != call);
        match next.ready.binary_search(&call) {
            Ok(position) => _ = next.ready.remove(position),
            Err(_) => next.repeated.push(self.calls[call].operation),
        }
        let has_read = self.settle(&mut next);
        (next, has_read)
    }

    /// Returns the configurations to try next for a model with a table, the most promising first,
    /// or `None` if the budget is exceeded.
    fn successors(&mut self, current: &Configuration) -> Option<Vec<Configuration>> {
        let mut successors = Vec::new();
        let mut tried = Vec::new();
        let mut has_final_overwrite = false;
        let mut series = (current.guesses > 0).then_some(current.last);
        for &call in &current.ready {
            if self.transitions.steps > self.limit {
                return None;
            }
            let is_answered = self.calls[call].reply.is_some();
            let kind = match self.facts.effects[call] {
                Effect::Read => continue,
                Effect::Overwrite(_) if has_final_overwrite => continue,
                Effect::Overwrite(to) => Interchangeable::OverwriteWithClass(self.facts.class(to)),
                Effect::Update => Interchangeable::Operation(self.calls[call].operation),
            };
            let overwrites = matches!(kind, Interchangeable::OverwriteWithClass(_));
            if tried.contains(&kind) {
                continue;
            }
            let Some(state) = self.apply(call, current.state) else {
                continue;
            };
            tried.push(kind);
            let is_pointless = state == current.state && !is_answered;
            if is_pointless || state != current.state && self.must_stay(current, call) {
                continue;
            }
            let (mut next, has_read) = self.after(current, call, state);
            next.guesses += usize::from(series.take_if(|last| *last < call).is_none());
            if is_answered || has_read || self.can_explain(&next) {
                next.advance();
            }
            if overwrites && !self.has_users(&next) {
                if !is_answered && !has_read {
                    continue;
                }
                has_final_overwrite = true;
                successors.retain(|(_, overwrites)| !overwrites);
            }
            successors.push((next, overwrites));
        }
        // What was answered first has most likely taken effect first, unless a call changes nothing.
        successors.sort_by_key(|(next, overwrites)| *overwrites || next.state != current.state);
        Some(successors.into_iter().map(|(next, _)| next).collect())
    }

    /// Splits the ready calls into the answered and the unanswered ones.
    fn split<'c>(&self, current: &'c Configuration) -> (&'c [usize], &'c [usize]) {
        let is_answered = |call: &usize| self.calls[*call].reply.is_some();
        let ready = &current.ready;
        ready.split_at(ready.partition_point(is_answered))
    }

    /// Returns whether an answered call can take effect next.
    fn can_explain(&mut self, current: &Configuration) -> bool {
        let (answered, _) = self.split(current);
        answered
            .iter()
            .any(|call| self.apply(*call, current.state).is_some())
    }

    /// Returns the items whose calls have yet to take effect, from a list in the order of calls.
    fn remaining<T>(
        &self,
        current: &Configuration,
        items: &[T],
        call_of: impl Fn(&T) -> usize,
    ) -> impl Iterator<Item = usize> {
        let deadline = self.deadline(current).unwrap_or(u64::MAX);
        let first = current.ready.first().copied().unwrap_or(usize::MAX);
        let done = items.partition_point(|item| call_of(item) < first);
        items[done..].iter().map(call_of).filter(move |call| {
            self.calls[*call].sent > deadline || current.ready.binary_search(call).is_ok()
        })
    }

    /// Returns whether rule 2 forbids `leaving` to change the state.
    fn must_stay(&self, current: &Configuration, leaving: usize) -> bool {
        let Some(facts) = self.facts.states.get(current.state) else {
            return false;
        };
        let others = |calls| {
            self.remaining(current, calls, |call| *call)
                .filter(|call| *call != leaving)
        };
        let needed = others(&facts.dependents).find_map(|call| self.calls[call].reply);
        needed
            .is_some_and(|(by, _)| others(&facts.producers).all(|call| self.calls[call].sent > by))
    }

    /// Returns whether a remaining call other than an overwrite is possible in the current state.
    fn has_users(&self, current: &Configuration) -> bool {
        let users = &self.facts.states[current.state].users;
        let mut remaining = self.remaining(current, users, |(call, _)| *call);
        remaining.next().is_some()
    }

    /// Records a configuration. Returns false if rule 5 skips it.
    fn visit(&mut self, next: &Configuration) -> bool {
        let (answered, unanswered) = self.split(next);
        let position = Position {
            class: self.facts.class(next.state),
            admitted: next.admitted,
            answered: answered.to_vec(),
            optional: next.optional.clone(),
            has_repeated: !next.repeated.is_empty(),
        };
        let mut calls = unanswered.to_vec();
        if let Some(pool) = &self.pool {
            calls.retain(|call| pool.is_withdrawn(self.calls[*call].operation));
        }
        let spent = next.spent;
        let reserve = Reserve { spent, calls };
        let earlier = self.seen.entry(position).or_default();
        self.transitions.steps += VISIT_STEPS + earlier.len() as u64;
        if earlier.iter().any(|other| other.covers(&reserve)) {
            return false;
        }
        earlier.retain(|other| !reserve.covers(other));
        earlier.push(reserve);
        self.crowd = self.crowd.max(earlier.len());
        true
    }
}

/// How many steps the search takes back before it makes another guess. Without a table it cannot see
/// that a version has grown too large, and would try all guesses in a dead end.
const GUESS_PENALTY: usize = 8;
/// How many sets of unanswered calls may lead to one position before the search tries a pool.
const MAX_CROWD: usize = 8;
/// The steps charged for looking up and storing a configuration.
const VISIT_STEPS: u64 = 16;

/// Both lists must be in ascending order.
fn is_subset(part: &[usize], whole: &[usize]) -> bool {
    let mut rest = whole.iter();
    part.len() <= whole.len()
        && part
            .iter()
            .all(|item| rest.find(|other| *other >= item) == Some(item))
}
