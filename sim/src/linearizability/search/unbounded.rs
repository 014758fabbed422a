//! The steps of the search for models that reach too many states for a table, such as counters and
//! registers with versions.

use super::super::pool::Pool;
use super::{Configuration, Outcome, Search};
use std::cmp::Reverse;

impl Search<'_, '_> {
    /// Like `successors`, for the answered calls. Applies rule 6.
    pub(super) fn answers(&mut self, current: &mut Configuration) -> Option<Vec<Configuration>> {
        let mut steps = Vec::new();
        let mut tried = Vec::new();
        for call in self.split(current).0.to_vec() {
            let Some(state) = self.apply(call, current.state) else {
                continue;
            };
            let operation = self.calls[call].operation;
            match current.optional.binary_search(&call) {
                Ok(_) if state == current.state => {}
                Ok(_) => steps.push((call, state)),
                Err(position) if state == current.state => current.optional.insert(position, call),
                Err(_) if tried.contains(&operation) => {}
                Err(_) => {
                    tried.push(operation);
                    steps.push((call, state));
                }
            }
        }
        // Only the first call holds back calls that are not ready yet.
        if current.optional.first() == current.ready.first() {
            steps.insert(0, (current.ready[0], current.state));
        }
        let successors = steps.into_iter().map(|(call, state)| {
            let (mut next, _) = self.after(current, call, state);
            next.advance();
            next
        });
        let successors = successors.collect();
        (self.transitions.steps <= self.limit).then_some(successors)
    }

    /// Like `successors`, for the unanswered calls.
    pub(super) fn guesses(&mut self, current: &Configuration) -> Option<Vec<Configuration>> {
        let mut successors = Vec::new();
        let (answered, _) = self.split(current);
        let needed = answered
            .iter()
            .filter(|call| !current.optional.contains(call));
        let (possible, blocked): (Vec<usize>, Vec<_>) =
            needed.partition(|call| self.apply(**call, current.state).is_some());
        let mut tried: Vec<_> = possible
            .iter()
            .map(|call| self.calls[*call].operation)
            .collect();
        // In a pool one call is likely to do as well as another, so any continues the series.
        let mut series = Some(if self.pool.is_some() { 0 } else { current.last });
        for call in self.candidates(current) {
            if self.transitions.steps > self.limit {
                return None;
            }
            let operation = self.calls[call].operation;
            if tried.contains(&operation) {
                continue;
            }
            tried.push(operation);
            let state = self.apply(call, current.state);
            let Some(state) = state.filter(|state| *state != current.state) else {
                continue;
            };
            let (mut next, _) = self.after(current, call, state);
            if next.repeated.len() > current.repeated.len() {
                // An order with a repetition costs another search, so it is the last resort.
                next.guesses += 2;
            } else if series.take_if(|last| *last < call).is_none() {
                next.guesses += 1;
            }
            let unblocked = blocked
                .iter()
                .filter(|call| self.apply(**call, state).is_some());
            let unblocked = unblocked.count();
            if unblocked > 0 {
                next.advance();
            }
            successors.push((next, unblocked));
        }
        successors.sort_by_key(|(_, unblocked)| Reverse(*unblocked));
        Some(successors.into_iter().map(|(next, _)| next).collect())
    }

    /// Returns the unanswered calls that may take effect next, in the order in which to try them.
    fn candidates(&mut self, current: &Configuration) -> Vec<usize> {
        let (_, unanswered) = self.split(current);
        let Some(pool) = &mut self.pool else {
            return unanswered.to_vec();
        };
        let operation = |call: &usize| self.calls[*call].operation;
        for operation in unanswered.iter().map(operation) {
            if self.transitions.apply(operation, current.state, None) != Some(current.state) {
                pool.add_write(operation);
            }
        }
        let mut candidates = unanswered.to_vec();
        candidates.retain(|call| pool.is_write(operation(call)));
        // Each repetition stands in for a call that is still ready.
        if candidates.len() <= current.repeated.len() {
            return Vec::new();
        }
        // A call that was withdrawn from the pool is probably needed elsewhere.
        candidates.sort_by_key(|call| !pool.contains(operation(call)));
        let admitted = self.by_request[..current.admitted].iter();
        let unanswered = admitted.filter(|call| self.calls[**call].reply.is_none());
        candidates.extend(unanswered.filter(|call| pool.contains(operation(call))));
        candidates
    }

    /// Refines a pool until its answer holds for the real history, or the budget is exceeded.
    pub(super) fn run_with_pool(&mut self) -> Option<bool> {
        self.pool = Some(Pool::default());
        loop {
            let outcome = self.run(usize::MAX)?;
            let pool = self.pool.as_mut()?;
            let has_grown = std::mem::take(&mut pool.has_grown);
            match outcome {
                Outcome::Order { repeated } if repeated.is_empty() => return Some(true),
                Outcome::Order { repeated } => pool.withdraw(repeated),
                Outcome::NoOrder if !has_grown => return Some(false),
                Outcome::NoOrder | Outcome::Crowded => {}
            }
        }
    }
}
