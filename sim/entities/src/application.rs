//! What the simulation needs from the application whose entities it runs.

use crate::Checked;
use crate::directive::Directive;
use crate::history::History;
use crate::message::{Address, Answer, Task};
use chatroom_sim::observer::Violation;

/// The handlers and invariants of an application.
pub(crate) trait Application {
    /// Returns whether a committed state tells which run of a handler produced it. Only then can
    /// different results of one call race, and can the servers be checked in full.
    fn is_traceable(&self) -> bool;

    /// Runs a handler. `attempt` counts the earlier runs for the same call.
    fn run(&mut self, task: &Task, attempt: usize) -> Checked<Answer>;

    /// Returns the application's own account of the exception that a handler has just raised.
    fn explain_exception(&mut self) -> Option<Violation> {
        None
    }

    /// Learns that the simulation follows a directive now.
    fn observe(&mut self, _directive: &Directive) {}

    /// Returns whether what the entities store may fill a shard, so that they need a larger quota.
    fn needs_more_room(&self, _history: &History) -> bool {
        true
    }

    /// Checks a committed state of one entity.
    fn check_state(&mut self, _entity: &Address, _state: &str) -> Checked {
        Ok(())
    }

    /// Records that the current call of `entity` has left `state`, and checks a new state.
    fn settle(&mut self, history: &mut History, entity: &Address, state: &str) -> Checked {
        if history.settle(entity, state)? && !state.is_empty() {
            self.check_state(entity, state)?;
        }
        Ok(())
    }

    /// Checks all entities, once no call or timer is pending.
    fn check_at_rest(&mut self, history: &History) -> Checked;
}
