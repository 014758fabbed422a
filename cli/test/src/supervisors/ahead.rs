//! How the simulated supervisors run batches and early tasks, for types without I/O.
//!
//! The protocol lets a worker end a batch after any call, and turn an early task down. They use that
//! wherever the [model](crate::history) could not tell afterwards which runs have committed.
//!
//! For a user's application, a batch therefore ends before a timer and before the callback of a
//! send or task that can be cancelled, an early run that leaves the state unchanged is discarded,
//! and under lowered limits each call runs alone. The summary counts discarded runs as repeats, and
//! a report leaves them out.

use super::{Queued, Supervisors};
use crate::application::Application;
use crate::directive::Fault;
use crate::effect::{Answer, Effect};
use crate::faults::SLOW_RUN;
use crate::history::{Ahead, History, Run};
use crate::message::{Origin, Task};
use crate::{Checked, MS};

/// How long a batch waits, so that the purge of one of its calls mostly comes first.
const PURGE_TIME: u64 = 60 * MS;

/// Returns those of the `further` calls that a worker gets with the delivery `first`.
pub(super) fn followers(
    mut further: Vec<Task>,
    first: usize,
    history: &History,
    is_traceable: bool,
) -> Vec<Task> {
    let is_current = history.unsettled().any(|current| current == first);
    let may_follow = |task: &&Task| {
        // Only a traceable state would show whether an earlier call of the batch has cancelled it.
        let may_be_cancelled = match task.origin {
            Origin::Timer { .. } => true,
            Origin::Callback(_) => task.pending_request.is_some(),
            Origin::Client | Origin::Entity | Origin::Query | Origin::BackgroundTask(_) => false,
        };
        is_current && !history.is_delivered(&task.id) && (is_traceable || !may_be_cancelled)
    };
    further.truncate(further.iter().take_while(may_follow).count());
    further
}

impl Supervisors<'_> {
    /// Runs the further calls of a task whose first has just run. Returns the message for the server.
    pub(super) fn run_batch(
        &self,
        task: &Task,
        first: usize,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked<String> {
        let runs = &history.deliveries[first].runs;
        let attempt = runs.len() - 1;
        // A deletion hides which runs have preceded it, so only one batch of a call may have it.
        let may_delete = runs
            .iter()
            .flat_map(|run| history.rest_of_batch(run))
            .all(|index| !history.ahead[index].run.answer.deletes());
        // Nor may a batch return to the empty state, which a full shard also leaves by refusing it.
        let may_delete = may_delete && !(history.may_be_full && task.state.is_empty());
        let mut message = runs[attempt].answer.encode(task);
        let mut batch = Vec::<usize>::new();
        for call in &task.further {
            let previous = match batch.last() {
                Some(last) => &history.ahead[*last].run,
                None => &history.deliveries[first].runs[attempt],
            };
            if !previous.may_commit() || previous.answer.deletes() {
                break;
            }
            let mut call = call.clone();
            call.state = previous.answer.state_after(&previous.state).into();
            let answer = match application.run_further(&call, history)? {
                None | Some(Answer::Again(_)) => break,
                Some(Answer::Crashed) => {
                    history.deliveries[first].runs[attempt].is_discarded = true;
                    for index in batch {
                        history.ahead[index].run.is_discarded = true;
                    }
                    history.counts.hit("crashed a worker in a batch");
                    return Ok(Answer::Crashed.encode(task));
                }
                Some(answer) if answer.deletes() && !may_delete => break,
                Some(answer) => answer,
            };
            let index = self.record_ahead(&call, answer, history, application)?;
            match batch.last() {
                Some(last) => history.ahead[*last].run.next = Some(index),
                None => history.deliveries[first].runs[attempt].next = Some(index),
            }
            batch.push(index);
            let effects = history.ahead[index].run.answer.encode_effects(&call.id);
            message += &format!("\tthen\t{}\t{effects}", call.id);
        }
        Ok(message)
    }

    fn record_ahead(
        &self,
        task: &Task,
        mut answer: Answer,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked<usize> {
        history.rounds.observe(&task.origin);
        let verdict = match &mut answer {
            Answer::Done(effects) => self.prepare(task, 0, effects, history, application),
            Answer::Again(_) | Answer::Crashed => Ok(()),
        };
        let index = history.add_ahead(task.clone(), Run::new(history.clock(), task, answer));
        verdict.map(|()| index)
    }

    /// Now and then has the operator purge a further call of a batch. Returns how long that waits.
    pub(super) fn plan_purge(
        &self,
        task: &Task,
        history: &mut History,
        application: &dyn Application,
    ) -> u64 {
        let choice = self.choice.on("purges").on(&task.id);
        let Some(call) = choice.pick(&task.further) else {
            return 0;
        };
        // A full shard renumbers the calls that are overtaken.
        let may_purge = application.may_purge(call) && !history.may_be_full;
        if !choice.on("chance").chance(250) || !may_purge {
            return 0;
        }
        history.purges.insert(call.id.clone(), call.call.clone());
        PURGE_TIME
    }

    /// Returns whether a purge or an early run may end a call that the model does not know. Its task
    /// may then come long after that, from a server that lags, and so tells nothing of the entity.
    pub(super) fn may_end_without_run(
        &mut self,
        task: &Task,
        history: &History,
        is_traceable: bool,
    ) -> bool {
        let early = || history.ahead.iter().filter(|ahead| ahead.may_end(task));
        let has_ended = is_traceable && early().any(|ahead| ahead.is_committed);
        if has_ended || history.purges.contains_key(&task.id) {
            return true;
        }
        // Only a traceable state shows which run has won a race. The others let the early one win.
        if early().all(|ahead| is_traceable && ahead.changes_state()) {
            return false;
        }
        // An `again` for a batch is not logged, so the call comes back at once.
        if task.further.is_empty() {
            self.put_off.insert(task.id.clone())
        } else {
            !self.put_off.contains(&task.id)
        }
    }

    /// Learns what an early task tells of its entity. Returns how long its run is put off.
    pub(super) fn admit_early(
        &mut self,
        task: &Task,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked<u64> {
        let entity = task.entity();
        // Any other state may be an old one, from a server that lags.
        if !history.has_had_state(entity, &task.state) {
            application.catch_up(history, entity, &task.state, None)?;
            history.end_held(entity)?;
        }
        let target = &task.call.target;
        self.faults.draw_for_handler(target);
        let is_slow = application.is_traceable() && self.faults.is_slow(target, history.now);
        Ok(if is_slow { SLOW_RUN } else { 0 })
    }

    /// Returns the answer to an early task.
    pub(super) fn run_early(
        &self,
        queued: &Queued,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked<Answer> {
        let task = &queued.task;
        history.rollout.begin_run(&task.call, 0);
        if !application.may_run_ahead(task, history) {
            history.counts.hit("turned an early task down");
            return Ok(Answer::Again("the type may do I/O".into()));
        }
        let is_traceable = application.is_traceable();
        let entity = history.entity(task.entity());
        // The model answers the reads of a user's handler, so it must know what that task has seen.
        let is_known = entity.current.is_none() && entity.state == task.state;
        let mut faults = [Fault::Slow, Fault::Repeat].into_iter();
        let has_fault = faults.any(|fault| self.faults.has(fault, &task.call.target));
        let put_off = Answer::Again("the call must join its mailbox".into());
        if !is_traceable && (!is_known || has_fault) {
            return Ok(put_off);
        }
        let answer = queued.answer(0, history, application).inspect_err(|_| {
            let run = Run::new(history.clock(), task, Answer::Crashed);
            history.add_ahead(task.clone(), run);
        })?;
        let index = self.record_ahead(task, answer, history, application)?;
        let ahead = &history.ahead[index];
        if ahead.run.may_commit() && is_telling(ahead, history, is_traceable)
            || ahead.run.answer == Answer::Crashed
        {
            return Ok(ahead.run.answer.clone());
        }
        history.ahead[index].run.is_discarded = true;
        Ok(put_off)
    }
}

/// Returns whether it will show if an early run commits: in the state, or else in its client's reply.
fn is_telling(ahead: &Ahead, history: &History, is_traceable: bool) -> bool {
    if !ahead.changes_state() {
        return is_traceable && matches!(ahead.run.answer.effects(), [Effect::Return(_)]);
    }
    // A run from the mailbox leaves the same state, so nothing else may depend on which commits.
    if is_traceable && ahead.run.answer.deletes() && ahead.run.answer.effects().len() > 2 {
        return false;
    }
    let alike = history
        .early_changes(ahead.task.entity())
        .filter(|(_, other)| {
            other.run.state == ahead.run.state && other.state_after() == ahead.state_after()
        });
    alike.count() == 1
}
