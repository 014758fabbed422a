//! Lets threads run numbered trials at once, with the outcome that one thread would have.
//!
//! A thread whose trial fails waits for its *turn*, which comes when all earlier trials have
//! passed. Only then does it shrink the failure, which ends the search unless it proves harmless.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard};

/// `T` is what a trial leaves to be shown in order.
pub(super) struct Turns<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

struct State<T> {
    /// The first trial that has not begun, and the first that has not passed.
    next: u64,
    turn: u64,
    /// The trials that have passed before their turn.
    early: BTreeMap<u64, T>,
    /// The trials that have failed. No other begins meanwhile, since it would probably be wasted.
    failed: Vec<u64>,
    is_over: bool,
}

impl<T> Turns<T> {
    pub(super) const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                next: 0,
                turn: 0,
                early: BTreeMap::new(),
                failed: Vec::new(),
                is_over: false,
            }),
            changed: Condvar::new(),
        }
    }

    /// Returns the next of `count` trials, if any is left.
    pub(super) fn begin(&self, count: u64) -> Option<u64> {
        let mut state = self.wait(|state| state.failed.is_empty())?;
        let trial = state.next;
        if trial == count {
            return None;
        }
        state.next += 1;
        Some(trial)
    }

    /// Records that a trial has passed, and has `show` called for each whose turn has now come.
    pub(super) fn pass(&self, trial: u64, left: T, show: impl Fn(u64, T)) {
        let state = &mut *self.state();
        state.failed.retain(|failed| *failed != trial);
        state.early.insert(trial, left);
        while let Some(left) = state.early.remove(&state.turn) {
            show(state.turn, left);
            state.turn += 1;
        }
        self.changed.notify_all();
    }

    /// Records that a trial has failed, and waits for its turn. Returns whether that has come.
    pub(super) fn fail(&self, trial: u64) -> bool {
        self.state().failed.push(trial);
        self.wait(|state| state.turn == trial).is_some()
    }

    pub(super) fn end(&self) {
        self.state().is_over = true;
        self.changed.notify_all();
    }

    /// Waits for a condition. Returns `None` if the search is ended.
    fn wait(&self, holds: impl Fn(&State<T>) -> bool) -> Option<MutexGuard<'_, State<T>>> {
        let waits = |state: &mut State<T>| !state.is_over && !holds(state);
        let state = self
            .changed
            .wait_while(self.state(), waits)
            .expect("no panic");
        (!state.is_over).then_some(state)
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("no panic")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::thread;

    #[test]
    fn trials_are_shown_in_order_up_to_the_first_that_fails() {
        let turns = Turns::new();
        assert_eq!([(); 5].map(|()| turns.begin(5)), [0, 1, 2, 3, 4].map(Some));
        let shown = RefCell::new(Vec::new());
        thread::scope(|scope| {
            let later = scope.spawn(|| turns.fail(4));
            for trial in [3, 1, 0] {
                turns.pass(trial, (), |trial, ()| shown.borrow_mut().push(trial));
            }
            assert!(turns.fail(2));
            turns.end();
            assert!(!later.join().unwrap());
        });
        assert_eq!(shown.into_inner(), [0, 1]);
    }

    #[test]
    fn the_search_goes_on_after_a_harmless_failure() {
        let turns = Turns::new();
        assert_eq!(turns.begin(2), Some(0));
        assert!(turns.fail(0));
        turns.pass(0, (), |_, ()| {});
        assert_eq!([turns.begin(2), turns.begin(2)], [Some(1), None]);
    }
}
