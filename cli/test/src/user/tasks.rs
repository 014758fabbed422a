//! Decides whether a task that has failed in the new code is broken.
//!
//! Tasks have attempts because outside services fail, and a task may raise any exception on
//! purpose. So a failure alone says nothing. After a run that passes, each task that has failed is
//! tried again by itself. It is *broken* if it never gets through, although the old code gets it
//! through. The plan then runs again, and that task's exception or timeout is a violation. Any
//! other failure gets a warning, unless a mock accounts for it, or the old code has it too and the
//! task can get through.

use super::ApplicationTest;
use super::warning::{Name, Warning};
use super::worker::{CHECK_NOTHING, INVARIANT, NO_EXCEPTION, Worker};
use crate::effect::{Effect, RequestKind};
use crate::history::{Attempt, History};
use crate::message::{Reply, Task, fields};
use crate::read::Read;
use crate::rollout::Code;
use crate::{Checked, MS, violated};
use chatroom_sim::plan::Plan;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

/// How often a task is tried by itself, so that one which only has bad luck gets through.
const TRIES: usize = 30;

/// What identifies a task in another run of its plan, where it may have another id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskCall {
    function: String,
    owner: String,
    arguments: String,
}

impl TaskCall {
    fn of(attempt: &Attempt) -> Self {
        Self {
            function: attempt.task.call.target.handler.clone(),
            owner: attempt.offer.owner.clone(),
            arguments: attempt.task.call.arguments.clone(),
        }
    }
}

/// What has ended an attempt, the most telling first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// An exception or a wrong result, although no mock has failed.
    Exception,
    /// The timeout, likewise. It says less, since a mock may be slow on purpose.
    Timeout,
    /// A mock has raised an exception, or the worker does not tell.
    Mock,
}

/// A worker's account of an attempt that has failed.
#[derive(Clone)]
pub(super) struct Cause {
    kind: Kind,
    pub(super) exception: String,
    place: String,
}

impl Cause {
    /// Reads the answer to the `check` after an attempt.
    pub(super) fn parse(answer: &str, reply: &Reply) -> Self {
        let [_, report] = fields(answer);
        let report: Value = serde_json::from_str(report).unwrap_or_default();
        let kind = match (report["mocks"].as_str(), &*reply.code) {
            (Some("ok"), _) if has_raised(reply) => Kind::Exception,
            (Some("ok"), "timeout") => Kind::Timeout,
            _ => Kind::Mock,
        };
        let place = report["place"].as_str().unwrap_or_default();
        Self {
            kind,
            exception: match place {
                "" => reply.value.clone(),
                place => format!("{} ({place})", reply.value),
            },
            place: place.into(),
        }
    }

    /// Returns whether the task has failed although no mock has.
    pub(super) fn is_own(&self) -> bool {
        self.kind != Kind::Mock
    }

    /// Returns whether the failure deserves a look even if another attempt gets through.
    fn is_exception(&self) -> bool {
        self.kind == Kind::Exception
    }
}

#[derive(Clone)]
pub(super) struct FailedAttempt {
    task: Task,
    number: u64,
    date: u64,
    reply: Reply,
    cause: Cause,
    /// Whether the same version gets it through at a later attempt.
    has_recovered: bool,
    /// Whether the new version had not run yet.
    is_before_deploy: bool,
}

/// How a task has ended when it was tried by itself.
#[derive(Default)]
struct Tries {
    has_passed: bool,
    /// The exceptions that no mock has caused.
    failures: BTreeSet<String>,
}

fn has_passed(reply: &Reply) -> bool {
    reply.is_ok() || reply.code == "refused"
}

/// Returns whether an attempt has ended in an exception, or with a wrong result.
pub(super) fn has_raised(reply: &Reply) -> bool {
    ["failed", "invalid"].contains(&&*reply.code)
}

pub(super) fn has_failed(reply: &Reply) -> bool {
    has_raised(reply) || reply.code == "timeout"
}

impl Worker {
    /// Notes an attempt that has failed. Fails if its task is known to be broken.
    pub(super) fn note_attempt(&mut self, attempt: &Attempt, date: u64) -> Checked {
        let Some(reply) = &attempt.answer else {
            return Ok(());
        };
        let code = self.run.running;
        let call = TaskCall::of(attempt);
        if let Some(failed) = self.run.failed_attempts.get_mut(&(code, call.clone())) {
            failed.has_recovered |= reply.is_ok();
        }
        if !has_failed(reply) || self.run.is_control {
            return Ok(());
        }
        let is_before_deploy = !self.run.have_run.contains(&Code::New);
        let cause = match self.ask_for_cause(code, reply) {
            // An executable repeats the verdict of which `note_failure` has already warned.
            Err(_) if is_before_deploy => return Ok(()),
            cause => cause?,
        };
        let usual = self.broken_tasks.get(&call).filter(|_| code == Code::New);
        if cause.is_own() && usual.is_some_and(|usual| !usual.contains(&reply.value)) {
            let TaskCall {
                function, owner, ..
            } = call;
            let exception = cause.exception;
            return violated(
                NO_EXCEPTION,
                format!(
                    "the task {function} of {owner:?} always fails, but not in the old code: {exception}"
                ),
            );
        }
        let failed = &mut self.run.failed_attempts;
        let key = (code, call);
        if failed
            .get(&key)
            .is_none_or(|known| cause.kind <= known.cause.kind && cause.is_own())
        {
            let attempt = FailedAttempt {
                task: attempt.task.clone(),
                number: attempt.offer.number,
                date,
                reply: reply.clone(),
                cause,
                has_recovered: false,
                is_before_deploy,
            };
            failed.insert(key, attempt);
        }
        Ok(())
    }

    /// Asks a version why its last attempt has failed.
    fn ask_for_cause(&mut self, code: Code, reply: &Reply) -> Checked<Cause> {
        let timeout = self.timeout;
        let process = self.process(code);
        let answer = process.exchange(CHECK_NOTHING, timeout, "explaining a task's failure")?;
        match fields(&answer) {
            ["violated", name, reason] => violated(INVARIANT, format!("{name}\t{reason}")),
            _ => Ok(Cause::parse(&answer, reply)),
        }
    }

    /// Repeats an attempt with new mocks. Both versions have the same luck in this.
    fn try_alone(&mut self, code: Code, failed: &FailedAttempt, seed: u64) -> io::Result<Tries> {
        self.reset(seed)?;
        let mut tries = Tries::default();
        let no_data = |read: &Read| read.data(&Rc::default(), &[]);
        for _ in 0..TRIES {
            // Of the new code it matters only whether it gets through.
            if code == Code::New && tries.has_passed {
                break;
            }
            let Ok((_, answer)) = self.converse(code, &failed.task, failed.date, &no_data) else {
                break;
            };
            let [Effect::Return(reply)] = answer.effects() else {
                continue;
            };
            if has_passed(reply) {
                tries.has_passed = true;
            } else if self
                .ask_for_cause(code, reply)
                .is_ok_and(|cause| cause.is_exception())
            {
                tries.failures.insert(reply.value.clone());
            }
        }
        Ok(tries)
    }
}

impl ApplicationTest {
    /// Checks the tasks that have failed in the last run, which has come to its end. Returns
    /// whether it has found a further one broken.
    pub(super) fn check_tasks(&mut self, plan: &Plan, history: &History) -> io::Result<bool> {
        let mut failed = std::mem::take(&mut self.worker.run.failed_attempts);
        for ((_, call), failed) in &failed {
            if failed.is_before_deploy
                && failed.cause.is_own()
                && !failed.has_recovered
                && !self.gets_through(Code::Old, failed, history, plan.seed)?
            {
                let text = format!(
                    "the task {} never gets through in the old code, so what follows from its result was not rehearsed: {}",
                    call.function, failed.cause.exception
                );
                self.worker.warn(Name::OldCodeFails, &call.function, text);
            }
        }
        failed.retain(|(code, call), failed| {
            let attempts = history.attempts_with(&failed.task.id);
            let mut answers = attempts.filter_map(|attempt| attempt.answer.as_ref());
            let is_doubtful = match failed.cause.kind {
                Kind::Exception => true,
                Kind::Timeout => {
                    (self.worker.has_old() || history.past.is_from_backup())
                        && !answers.any(has_passed)
                }
                // Only the old code can show that a mock need not fail.
                Kind::Mock => self.worker.has_old() && !answers.any(has_passed),
            };
            is_doubtful
                && !failed.is_before_deploy
                && (*code == Code::New || self.rolls_back)
                && !self.worker.broken_tasks.contains_key(call)
        });
        let mut control = Vec::new();
        if self.worker.has_old() && failed.values().any(|failed| failed.cause.is_own()) {
            control = self.run_as(plan, true)?.history.attempts;
        }
        for ((code, call), mut failed) in failed {
            let usual_failures = if code == Code::Old {
                self.compare_with_new(&call, &failed, &control, plan.seed)?;
                None
            } else if self.worker.has_old() {
                failed.has_recovered =
                    failed.has_recovered || self.passes_later(code, &failed, history, plan.seed)?;
                self.compare_with_old(&call, &failed, &control, plan.seed)?
            } else {
                // Nothing tells whether it has ever worked, or can work on this computer.
                if history.past.is_from_backup()
                    && !failed.has_recovered
                    && !self.gets_through(code, &failed, history, plan.seed)?
                {
                    self.warn_of_hopeless_task(&call, &failed.cause, "");
                } else if failed.cause.is_exception() {
                    self.warn_of_task(&call, &failed.cause);
                }
                None
            };
            if let Some(usual_failures) = usual_failures {
                self.worker.broken_tasks.insert(call, usual_failures);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn gets_through(
        &mut self,
        code: Code,
        failed: &FailedAttempt,
        history: &History,
        seed: u64,
    ) -> io::Result<bool> {
        Ok(self.worker.try_alone(code, failed, seed)?.has_passed
            || self.passes_later(code, failed, history, seed)?)
    }

    /// Returns whether a later attempt would get through, which the task has not had in the run, as
    /// when it was cancelled.
    fn passes_later(
        &mut self,
        code: Code,
        failed: &FailedAttempt,
        history: &History,
        seed: u64,
    ) -> io::Result<bool> {
        let background_task = history
            .pending_requests
            .iter()
            .find(|begun| begun.id == failed.task.id);
        let Some(RequestKind::BackgroundTask(policy)) =
            background_task.map(|begun| &begun.pending_request.kind)
        else {
            return Ok(false);
        };
        let last = policy.attempts.min(failed.number + TRIES as u64);
        let mut later = failed.clone();
        later.task.show(Task::ATTEMPT, &last.to_string());
        Ok(last > failed.number && self.worker.try_alone(code, &later, seed)?.has_passed)
    }

    /// Returns the old code's failures if the new code has broken a task, or else warns if it may
    /// have. `control` has the attempts of the same plan without the deploy.
    fn compare_with_old(
        &mut self,
        call: &TaskCall,
        failed: &FailedAttempt,
        control: &[Attempt],
        seed: u64,
    ) -> io::Result<Option<BTreeSet<String>>> {
        let is_same_call = |attempt: &Attempt| TaskCall::of(attempt) == *call;
        let fails_alike = |attempt: &Attempt| {
            attempt.task.call.target.handler == call.function
                && attempt.answer.as_ref() == Some(&failed.reply)
        };
        let never_passes =
            !failed.has_recovered && !self.worker.try_alone(Code::New, failed, seed)?.has_passed;
        // All timeouts look alike, so one of the old code excuses none.
        if failed.cause.kind != Kind::Timeout
            && control
                .iter()
                .any(|attempt| is_same_call(attempt) && fails_alike(attempt))
        {
            if never_passes {
                self.warn_of_hidden_code(call, &failed.cause);
            }
            return Ok(None);
        }
        if !never_passes && !failed.cause.is_exception() {
            return Ok(None);
        }
        // The deploy may have shortened the timeout.
        let mut as_before = failed.clone();
        if let Some(attempt) = control.iter().find(|attempt| is_same_call(attempt)) {
            let millis = attempt.offer.timeout / MS;
            as_before.task.show(Task::TIMEOUT, &millis.to_string());
        }
        let old = self.worker.try_alone(Code::Old, &as_before, seed)?;
        let is_worse = old.has_passed && never_passes;
        let is_usual = old.failures.contains(&failed.reply.value);
        // New mocks may lack what the run has put there, so that neither version passes by itself.
        let has_passed_before = control.iter().any(|attempt| {
            is_same_call(attempt) && attempt.answer.as_ref().is_some_and(has_passed)
        });
        let may_be_usual = !(old.failures.is_empty() || never_passes && has_passed_before);
        // The old code may fail on the same arguments, and yet never start the task with them.
        let is_as_before = control.iter().any(fails_alike)
            || (is_usual || may_be_usual) && control.iter().any(is_same_call);
        let is_new = match failed.cause.kind {
            Kind::Exception => !is_as_before,
            // With new mocks, a task may wait in vain in both versions.
            Kind::Timeout => {
                !control.iter().any(fails_alike)
                    && (has_passed_before || !control.iter().any(is_same_call))
            }
            Kind::Mock => false,
        };
        if is_worse || is_new && never_passes {
            self.warn_of_hopeless_task(call, &failed.cause, ", unlike in the old code");
        } else if is_new {
            self.warn_of_task(call, &failed.cause);
        } else if never_passes {
            self.warn_of_hidden_code(call, &failed.cause);
        }
        Ok((is_worse && failed.cause.is_own() && !is_usual).then_some(old.failures))
    }

    /// Warns of a task that the new code starts and gets through, and that the old code does not.
    fn compare_with_new(
        &mut self,
        TaskCall { function, .. }: &TaskCall,
        failed: &FailedAttempt,
        control: &[Attempt],
        seed: u64,
    ) -> io::Result<()> {
        // The deploy may mend a task that has failed before it.
        let fails_too = |attempt: &Attempt| {
            attempt.task.call.target.handler == *function
                && attempt
                    .answer
                    .as_ref()
                    .is_some_and(|reply| reply.code == failed.reply.code)
        };
        if failed.cause.is_own()
            && !failed.has_recovered
            && !control.iter().any(fails_too)
            && self.worker.try_alone(Code::New, failed, seed)?.has_passed
            && !self.worker.try_alone(Code::Old, failed, seed)?.has_passed
        {
            let cause = &failed.cause;
            let text = format!("a rollback breaks the task {function}: {}", cause.exception);
            self.warn_at(
                cause,
                Warning::new(Name::RollbackBreaksTask, function, text),
            );
        }
        Ok(())
    }

    fn warn_of_task(&mut self, TaskCall { function, .. }: &TaskCall, cause: &Cause) {
        let text = format!(
            "the task {function} failed although no mock did: {}; if that is meant, let it refuse or ask for a retry",
            cause.exception
        );
        self.warn_at(cause, Warning::new(Name::TaskFails, function, text));
    }

    /// Warns of a task that fails in both versions. Its failure may hide one that the deploy adds.
    fn warn_of_hidden_code(&mut self, call: &TaskCall, cause: &Cause) {
        if cause.is_own() {
            self.warn_of_hopeless_task(call, cause, ", and fails in the old code too");
        }
    }

    /// Warns of a task of which no attempt with these arguments gets through.
    fn warn_of_hopeless_task(&mut self, call: &TaskCall, cause: &Cause, comparison: &str) {
        let function = &call.function;
        let text = format!(
            "the task {function} never gets through{comparison}: {}",
            cause.exception
        );
        self.warn_at(cause, Warning::new(Name::TaskNeverSucceeds, function, text));
    }

    /// Keeps one warning for each place at which a task has failed.
    fn warn_at(&mut self, cause: &Cause, warning: Warning) {
        self.summary
            .warnings
            .add_example(cause.place.clone(), warning);
    }
}
