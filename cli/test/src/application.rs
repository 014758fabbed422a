//! What the simulation needs from the application whose entities it runs.

use crate::directive::{Directive, Session};
use crate::effect::Answer;
use crate::history::{Attempt, History, Version};
use crate::message::{Address, Place, Reply, Target, Task};
use crate::read::Read;
use crate::{Checked, violated};
use chatroom_sim::observer::Violation;
use std::ops::Range;
use std::rc::Rc;

/// The calls, searches and sleeps that a session begins, each with its number.
pub(crate) type Steps = Vec<(u64, Directive)>;

/// The handlers and invariants of an application.
pub(crate) trait Application {
    /// Returns whether a committed state tells which run of a handler produced it. Only then can
    /// different results of one call race, and can the servers be checked in full.
    fn is_traceable(&self) -> bool;

    /// Returns its `declare` requests, each with the tag `declare`.
    fn declarations(&self) -> &[String];

    /// Returns whether it declares this handler as a query.
    fn is_query(&self, target: &Target) -> bool;

    /// Returns what a run reads from its server before [`run`](Self::run).
    fn reads(&self, _task: &Task) -> Vec<Read> {
        Vec::new()
    }

    /// Runs a handler. `attempt` counts the earlier runs for the same call.
    fn run(&mut self, task: &Task, attempt: usize, history: &History) -> Checked<Answer>;

    /// Returns whether the code whose turn it is declares the type of a task free of I/O.
    fn may_run_ahead(&self, task: &Task, history: &History) -> bool;

    /// Returns the answer for the next call of the batch whose first has just [`run`](Self::run), or
    /// `None` if the worker stops before it.
    fn run_further(&mut self, task: &Task, history: &History) -> Checked<Option<Answer>>;

    /// Returns whether the operator may purge this further call of a batch. The model can follow
    /// only if it would change the state.
    fn may_purge(&self, _task: &Task) -> bool {
        false
    }

    /// Runs the function of a background task. Returns its events, and the code and text for `end`.
    fn run_background_task(
        &mut self,
        attempt: &Attempt,
        history: &History,
    ) -> Checked<(Vec<String>, Reply)>;

    /// Learns that the function of a background task has answered at that date.
    fn attempted(&mut self, _attempt: &Attempt, _date: u64) -> Checked {
        Ok(())
    }

    /// Returns whether the background task that has just answered `again` with this reason will
    /// always do so, since the code lacks its function or can't read its arguments.
    fn is_unservable(&mut self, _reason: &str) -> Checked<bool> {
        Ok(false)
    }

    /// Learns that the servers have accepted these events of the attempt with that index.
    fn emitted(&mut self, _: &mut History, _attempt: usize, _events: Range<usize>) -> Checked {
        Ok(())
    }

    /// Returns the application's own account of the exception that a handler has just raised.
    fn explain_exception(&mut self) -> Option<Violation> {
        None
    }

    /// Returns whether the exception that a handler has just raised is no violation.
    fn may_fail(&self) -> bool {
        false
    }

    /// Learns that an overlap of two versions has begun or ended, and checks the stored states.
    fn roll_out(&mut self, _history: &History) -> Checked {
        Ok(())
    }

    /// Returns whether a run's backup is at hand, and lacks this entity.
    fn is_new(&self, _entity: &Address) -> bool {
        false
    }

    /// Learns that the simulation follows a directive now.
    fn observe(&mut self, _directive: &Directive) {}

    /// Returns what its clients do now, beyond the plan.
    fn improvise(&mut self, _history: &History, _is_at_rest: bool) -> Vec<Directive> {
        Vec::new()
    }

    /// Runs a session's workload until it waits.
    fn begin_session(&mut self, _session: &Session, _history: &History) -> Checked<Steps> {
        violated(
            "protocol",
            "the plan has a session: expected `chatroom test`".into(),
        )
    }

    /// Gives the session with that index the result of a step, and runs it until it waits again.
    fn resume_session(
        &mut self,
        _session: usize,
        _step: u64,
        _result: &Reply,
        _history: &History,
    ) -> Checked<Steps> {
        Ok(Steps::new())
    }

    /// Learns that a session has asked for more steps than the plan allows it.
    fn stop_session(&mut self, _session: &Session) {}

    /// Returns whether what the entities store may fill a shard, so that they need a larger quota.
    fn needs_more_room(&self, _history: &History) -> bool {
        true
    }

    /// Returns whether the servers' list lacks a dead letter that may still be on its way.
    fn awaits_dead_letter(&self, _history: &History) -> bool {
        false
    }

    /// Checks a committed version of one entity.
    fn check_state(&mut self, _entity: &Address, _version: &Version) -> Checked {
        Ok(())
    }

    /// Records that the current call of `entity` has left `state`, and checks a new version.
    fn settle(&mut self, history: &mut History, entity: &Address, state: &str) -> Checked {
        let maps = Rc::clone(&history.entity(entity).versions.latest().maps);
        let has_changed = history.settle(entity, state)?;
        let latest = history.entity(entity).versions.latest();
        if !state.is_empty() && (has_changed || maps != latest.maps) {
            self.check_state(entity, latest)?;
        }
        Ok(())
    }

    /// Settles all calls that lie behind an entity, now that it is seen with `state`: the current
    /// one, and those that have run ahead. `next` is the id of its oldest call, unless it is idle.
    fn catch_up(
        &mut self,
        history: &mut History,
        entity: &Address,
        state: &str,
        next: Option<&str>,
    ) -> Checked {
        let first = history
            .entities
            .get(entity)
            .and_then(|entity| entity.current);
        let mut last = first;
        let mut is_cut = false;
        for index in history.runs_behind(entity, state, next) {
            let task = history.ahead[index].task.clone();
            if is_cut && task.place == Place::Further {
                continue;
            }
            self.settle(history, entity, &task.state)?;
            is_cut = first.is_some_and(|first| history.has_cancelled(first, &task));
            if !is_cut {
                history.deliver_ahead(index)?;
                last = history.entities[entity].current;
            }
        }
        self.settle(history, entity, state)?;
        let last = last.map(|last| &history.deliveries[last]);
        if let Some((first, rest)) =
            first.zip(last.and_then(|delivery| delivery.runs[delivery.committed?].next))
        {
            history.counts.hit("cut a batch short");
            if history.has_cancelled(first, &history.ahead[rest].task) {
                history.counts.hit("cancelled a call of a batch");
            }
        }
        history.overtake_ahead(entity, next.is_some());
        let mut unplaced = std::mem::take(&mut history.unplaced).into_iter();
        unplaced.try_for_each(|(attempt, events)| self.emitted(history, attempt, events))
    }

    /// Checks all entities, once no call or timer is pending.
    fn check_at_rest(&mut self, history: &History) -> Checked;
}
