//! Lets the event loop's thread make a call that usually returns at once, but may hang: another
//! thread then serves in its place. The event loop's thread is the *owner*, and the other one the
//! *deputy*.
//!
//! The call is the sync of a small batch. Passing each one to the storage thread instead makes a
//! single client's durable put 10 to 25 % slower (`chatroom-bench --only replicated`).

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often the deputy checks on the owner. It takes over if two checks find the same call
/// running.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Hands the event loop's state, an `S`, to the deputy while the owner is blocked in a call.
pub(crate) struct Deputy<S> {
    state: Mutex<State<S>>,
    changed: Condvar,
}

struct State<S> {
    /// The event loop's state, while neither thread holds it.
    left: Option<S>,
    /// The number of calls that the owner has begun.
    absences: u64,
    /// Whether the deputy makes its periodic checks. They pause while the owner makes no calls, so
    /// that an idle server is not woken.
    watches: bool,
    is_back: bool,
    is_dismissed: bool,
}

/// Ends [`Deputy::watch`], or a wait for it, when it is dropped: even after a panic.
pub(crate) struct Dismissal<'a, S>(pub(crate) &'a Deputy<S>);

impl<S> Drop for Dismissal<'_, S> {
    fn drop(&mut self) {
        self.0.lock().is_dismissed = true;
        self.0.changed.notify_all();
    }
}

impl<S> Deputy<S> {
    pub(crate) const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                left: None,
                absences: 0,
                watches: false,
                is_back: false,
                is_dismissed: false,
            }),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a condition holds, or the deputy is dismissed.
    fn until(&self, holds: impl Fn(&State<S>) -> bool) -> MutexGuard<'_, State<S>> {
        let waits = |state: &mut State<S>| !holds(state) && !state.is_dismissed;
        let waited = self.changed.wait_while(self.lock(), waits);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a call, during which the deputy may take over `charge`, the event loop's state.
    ///
    /// # Panics
    /// If the deputy has panicked.
    pub(crate) fn during<R>(&self, charge: S, call: impl FnOnce() -> R) -> (S, R) {
        let mut state = self.lock();
        state.left = Some(charge);
        state.is_back = false;
        state.absences += 1;
        let watched = std::mem::replace(&mut state.watches, true);
        drop(state);
        if !watched {
            self.changed.notify_all();
        }
        let result = call();
        self.lock().is_back = true;
        let charge = self.until(|state| state.left.is_some()).left.take();
        (charge.expect("the deputy has panicked"), result)
    }

    /// Runs the deputy's thread. Once it has taken over, it calls `serve`, which must return soon,
    /// until the owner's call ends or `serve` returns `false`.
    pub(crate) fn watch(&self, serve: impl Fn(&mut S) -> bool) {
        let _dismissal = Dismissal(self);
        loop {
            let state = self.until(|state| state.watches);
            let absences = state.absences;
            let stays = |state: &mut State<S>| !state.is_dismissed;
            let waited = self
                .changed
                .wait_timeout_while(state, CHECK_INTERVAL, stays);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if state.is_dismissed {
                return;
            }
            state.watches = state.absences != absences;
            if !state.watches
                && let Some(mut charge) = state.left.take()
            {
                drop(state);
                let is_needed =
                    |state: MutexGuard<'_, State<S>>| !state.is_back && !state.is_dismissed;
                while is_needed(self.lock()) && serve(&mut charge) {}
                self.lock().left = Some(charge);
                self.changed.notify_all();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::sync_channel;
    use std::thread;

    #[test]
    fn it_serves_during_each_call_that_hangs() {
        let deputy = Deputy::new();
        let (served, serves) = sync_channel(0);
        thread::scope(|scope| {
            let _dismissal = Dismissal(&deputy);
            scope.spawn(|| {
                deputy.watch(|count| {
                    *count += u32::from(served.try_send(()).is_ok());
                    true
                });
            });
            let mut count = 0;
            for hung in 1..=3 {
                (count, ()) = deputy.during(count, || {});
                (count, ()) = deputy.during(count, || serves.recv().unwrap());
                assert_eq!(count, hung);
            }
        });
    }

    #[test]
    #[should_panic = "the deputy has panicked"]
    fn its_panic_reaches_the_owner() {
        let deputy = Deputy::new();
        thread::scope(|scope| {
            let watch = scope.spawn(|| deputy.watch(|()| panic!("a bug")));
            deputy.during((), || watch.join().unwrap_err());
        });
    }
}
