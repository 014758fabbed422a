//! The check of a user's application, for `chatroom test`.

mod backup;
mod columns;
mod console;
mod coverage;
mod deploy;
mod limits;
mod more_rounds;
mod overflow;
mod past;
mod process;
mod purpose;
mod samples;
mod shapes;
mod shrink;
mod story;
mod summary;
mod survey;
mod tasks;
mod warning;
mod worker;
mod workload;
mod world;

pub use backup::Backup;
pub use console::PrivateFiles;
pub(crate) use coverage::Coverage;
pub use limits::Limit;
pub use summary::Summary;
pub use warning::Acceptance;

use crate::directive::Fault;
use crate::endless::DROPPED_TIMER;
use crate::generate::{add_pauses, add_workload, sparse_faults};
use crate::grid::Grid;
use crate::message::Target;
use crate::rollout::{Code, Rollout};
use crate::simulation::{Detail, Outcome, simulate};
use chatroom_agents::{Composition, entity_type};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use limits::Limits;
use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::path::{self, Path};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use story::Story;
use worker::Worker;

/// The note that marks a plan as one for a user's application.
const PROTOCOL: (&str, &str) = ("protocol", "application");
const DEFAULT_HORIZON: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Runs an application's real handlers on simulated servers, and checks its invariants.
pub struct ApplicationTest {
    worker: Worker,
    agents: Composition,
    rolls_back: bool,
    horizon: Duration,
    backup: Option<Arc<Backup>>,
    limits: Vec<Limit>,
    summary: Summary,
    take_output: Option<Box<dyn Fn() -> String>>,
}

/// What the runs of a test have covered, not counting those for shrinking.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// The calls that clients made.
    pub calls: usize,
    /// The calls from clients that got an error, such as a refusal.
    pub errors: usize,
    /// The runs of handlers and tasks.
    pub runs: usize,
    /// The runs that repeated an earlier run for the same call or task.
    pub repeats: usize,
}

/// A run that violates a property. It is displayed as the violation, followed by the handler runs
/// and faults that led to it, in lines of 100 columns or of the format's width, as in `{:80}`.
/// With `{:#}`, the violation stays on one line. The run's output comes last, if it was captured.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The calls and faults of the run, for [`ApplicationTest::replay`].
    pub plan: Plan,
    /// The name of the application's invariant, or of a built-in property.
    pub property: String,
    reason: String,
    story: Story,
    /// Whether the run had timers left, which might have put things right.
    is_unfinished: bool,
}

/// A violation that has yet to be [shrunk](ApplicationTest::shrink).
#[derive(Clone, Debug)]
pub struct Finding {
    found: Counterexample,
    /// The faults of handlers and background tasks that were in force.
    handler_faults: BTreeSet<(Fault, Target)>,
}

impl Finding {
    /// Returns the run as it was found.
    #[must_use]
    pub const fn unshrunk(&self) -> &Counterexample {
        &self.found
    }
}

impl Counterexample {
    /// Returns whether only the survey of the backup shows it, so that its replay needs the backup.
    #[must_use]
    pub fn needs_backup(&self) -> bool {
        self.plan.notes.contains_key(past::SURVEYED)
    }

    /// Has it display every run and fault. Otherwise a long story is folded where it repeats itself.
    pub fn unfold(&mut self) {
        self.story.unfold();
    }

    fn of(plan: &Plan, outcome: &Outcome) -> Option<Self> {
        let violation = outcome.verdict.violation.as_ref()?;
        let (property, reason) = match violation.text.split_once('\t') {
            Some(named) if violation.property == worker::INVARIANT => named,
            _ => (violation.property, &*violation.text),
        };
        let mut story = Story::new(&outcome.history, reason);
        if outcome.history.counts.get(DROPPED_TIMER) > 0 {
            story.push(
                "note: timers that seemed endless were dropped, so that the run could end".into(),
            );
        }
        for note in Limits::new(plan).iter().flat_map(Limits::notes) {
            story.push(note);
        }
        past::add_extent(&mut story, plan);
        story.output.clone_from(&outcome.history.output);
        let mut plan = outcome.history.past.standalone(plan);
        let is_workers = violation.property == worker::INVARIANT;
        let is_at_rest = outcome.history.past.has_rested;
        purpose::set(&mut plan, is_workers.then_some(property), is_at_rest);
        Some(Self {
            plan,
            property: property.into(),
            reason: reason.into(),
            story,
            is_unfinished: more_rounds::fails_unfinished(outcome),
        })
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = f.width().unwrap_or(columns::DEFAULT_WIDTH);
        let label = format!("seed {} violates {}: ", self.plan.seed, self.property);
        let room = if f.alternate() { usize::MAX } else { width };
        f.write_str(&columns::wrap(&label, &self.reason, room))?;
        self.story.write(f, width)
    }
}

impl ApplicationTest {
    /// Starts the application's worker. `spawn` must start it in test mode, and is called again
    /// after a crash. `agents` has the agents that entities may ask, and the routes to them. A
    /// worker that gives no answer for `timeout` counts as hanging.
    ///
    /// # Errors
    /// The worker can't be started, or does not name its entity types.
    pub fn new(
        spawn: impl FnMut() -> io::Result<(Child, UnixStream)> + 'static,
        agents: Composition,
        timeout: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            worker: Worker::start(Box::new(spawn), timeout)?,
            agents,
            rolls_back: false,
            horizon: DEFAULT_HORIZON,
            backup: None,
            limits: Vec::new(),
            summary: Summary::default(),
            take_output: None,
        })
    }

    /// Has a Python worker load a further file of declarations. Call it before the first run.
    ///
    /// # Errors
    /// The path can't be sent to the worker, or the worker can't load the file.
    pub fn load_tests(&mut self, file: &Path) -> io::Result<()> {
        let path = path_field(file)?;
        self.worker
            .set_up(format!("load\t{path}"), format!("loading {path}"))
    }

    /// Makes each run a deploy over the Python application `file`, which the worker loads too. Call
    /// it before anything else.
    ///
    /// # Errors
    /// The path can't be sent to the worker, or the worker can't load the file.
    pub fn load_old(&mut self, file: &Path) -> io::Result<()> {
        self.worker.load_old(&path_field(file)?)
    }

    /// Makes each run a deploy over the application that `spawn` starts, in a process of its own.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn spawn_old(
        &mut self,
        spawn: impl FnMut() -> io::Result<(Child, UnixStream)> + 'static,
    ) -> io::Result<()> {
        self.worker.spawn_old(Box::new(spawn))
    }

    /// Sets whether the old version comes back after a deploy.
    pub const fn set_rollback(&mut self, rolls_back: bool) {
        self.rolls_back = rolls_back;
    }

    /// Sets how far a run from a backup looks ahead.
    pub const fn set_horizon(&mut self, horizon: Duration) {
        self.horizon = horizon;
    }

    /// Lowers a limit in the runs of all seeds.
    pub fn set_limit(&mut self, limit: Limit) {
        self.limits.push(limit);
    }

    /// Sets the simulated time after which a Python worker gives up a handler.
    ///
    /// # Errors
    /// The worker does not take that message.
    pub fn set_call_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        let message = format!("timeout\t{}", timeout.as_millis());
        self.worker
            .set_up(message, "setting its call timeout".into())
    }

    /// Runs the calls and faults that `seed` generates. It does not shrink a violation, so that of
    /// several seeds that fail at once only one need be shrunk.
    ///
    /// # Errors
    /// The worker provides no valid workload, or the agents are misconfigured.
    pub fn find(&mut self, seed: u64) -> io::Result<Option<Finding>> {
        self.summary.has_seeds = true;
        if let Some(plan) = self.undisturbed_sample(seed)
            && let Some(finding) = self.examine(plan)?
        {
            return Ok(Some(finding));
        }
        let mut plan = self.generate(seed)?;
        for limit in &self.limits {
            limit.add_to(&mut plan);
        }
        self.examine(plan)
    }

    /// Removes what a violation does not need. Returns `None` if that shows it to be none: the old
    /// version has it by itself, or the run only ended too early.
    ///
    /// # Errors
    /// The worker can't be started.
    pub fn shrink(&mut self, finding: Finding) -> io::Result<Option<Counterexample>> {
        // What only the survey of a backup has shown has no run to shrink.
        if finding.found.story.is_empty() {
            return Ok(Some(finding.found));
        }
        let first = finding.found.plan.clone();
        let found = shrink::shrink(self, finding)?;
        if let Some(rounds) = self.enough_rounds(&found)? {
            // The shrunk run has only ended too early, which says nothing about the whole one.
            return match self.examine(more_rounds::extended(&first, rounds))? {
                Some(finding) => self.shrink(finding),
                None => Ok(None),
            };
        }
        Ok((!self.is_old_fault(&found)?).then_some(found))
    }

    fn generate(&mut self, seed: u64) -> io::Result<Plan> {
        let count = Choice::seed(seed).on("calls").between(8, 30);
        let calls = self.worker.workload(Code::New, seed, count)?;
        let mut plan = sparse_faults(seed);
        plan.notes.insert(PROTOCOL.0.into(), PROTOCOL.1.into());
        add_workload(&mut plan, &self.worker.all_kinds(), calls);
        add_pauses(&mut plan);
        if self.worker.has_old() {
            let calls = self.worker.workload(Code::Old, seed, count)?;
            deploy::add_rollouts(&mut plan, self.rolls_back, &calls);
        }
        self.add_past(&mut plan);
        Ok(plan)
    }

    /// Runs a plan, and returns its violation unless that is the old version's own.
    fn examine(&mut self, first: Plan) -> io::Result<Option<Finding>> {
        self.worker.broken_tasks.clear();
        let (mut plan, mut outcome) = self.run_with_more_rounds(first.clone())?;
        self.count(&outcome);
        // A sample's violation at rest may be set aside below, and must not hide a broken task.
        while (outcome.verdict.violation.is_none() || outcome.history.past.has_rested)
            && self.check_tasks(&plan, &outcome.history)?
        {
            (plan, outcome) = self.run_with_more_rounds(first.clone())?;
        }
        self.summary.growth.note(plan.seed, &outcome.history);
        let Some(found) = Counterexample::of(&plan, &outcome) else {
            if let Some(longer) = self.fails_later(&plan, &outcome)? {
                return self.examine(longer);
            }
            self.warn_of_gaps(&outcome);
            // The rest of a sample can come to rest without an entity that has too much work.
            let rest = crate::past::without(&first, &outcome.history.past.oversized());
            return if rest == first {
                Ok(None)
            } else {
                self.examine(rest)
            };
        };
        if self.is_old_fault(&found)? {
            // Real entities may wait for a person, which neither version can help.
            if outcome.history.past.has_rested {
                return Ok(None);
            }
            // The new version may have the same fault.
            return self.examine(deploy::without_rollouts(plan));
        }
        Ok(Some(Finding {
            found,
            handler_faults: outcome.handler_faults,
        }))
    }

    /// Runs the plan of an earlier [`Counterexample`].
    ///
    /// # Errors
    /// The plan is not one for this application, or the worker can't be started.
    pub fn replay(&mut self, plan: &Plan) -> io::Result<Option<Counterexample>> {
        self.debug_next_run();
        let found = self.judge(plan)?;
        if found.is_none() {
            self.check_purpose(plan);
        }
        Ok(found)
    }

    fn judge(&mut self, plan: &Plan) -> io::Result<Option<Counterexample>> {
        if let Some(index) = plan.notes.get(limits::INDEX) {
            return self.replay_overflow(plan, index);
        }
        if let Some(found) = self.replay_survey(plan)? {
            return Ok(Some(found));
        }
        let Some(Finding { found, .. }) = self.examine(plan.clone())? else {
            return Ok(None);
        };
        match self.enough_rounds(&found)? {
            Some(rounds) => self.judge(&more_rounds::extended(&found.plan, rounds)),
            None => Ok(Some(found)),
        }
    }

    /// Returns which invariants the passing runs have evaluated, if the worker reports that.
    #[must_use]
    pub(crate) const fn coverage(&self) -> Option<&Coverage> {
        self.summary.coverage.as_ref()
    }

    fn run(&mut self, plan: &Plan) -> io::Result<Outcome> {
        self.run_as(plan, false)
    }

    /// Runs a plan. In a *control*, the old version runs throughout, with its own invariants.
    fn run_as(&mut self, plan: &Plan, is_control: bool) -> io::Result<Outcome> {
        let rollout = Rollout::new(plan);
        if rollout.has_old && !self.worker.has_old() {
            return Err(io::Error::other(
                "the plan has a deploy: expected --old with the version that it replaces",
            ));
        }
        let invalid = |error: PlanError| io::Error::other(error.to_string());
        let grid = Grid::new(plan, &self.agents, entity_type(), &self.worker.all_kinds())
            .map_err(invalid)?;
        self.worker.begin_run(plan.seed)?;
        self.take_output();
        self.worker.read_acceptances()?;
        self.worker.backup.clone_from(&self.backup);
        self.worker.limits = Limits::new(plan).map_err(invalid)?;
        let first = if is_control {
            Code::Old
        } else {
            rollout.target
        };
        self.worker.begin_with(first, is_control);
        let mut outcome = simulate(plan, &grid, &mut self.worker, Detail::None).map_err(invalid)?;
        self.worker.end_run()?;
        if outcome.verdict.violation.is_some() {
            outcome.history.output = self.take_output();
        }
        if outcome.verdict.simulated >= plan.phases.end.as_micros() {
            return Err(io::Error::other(format!(
                "the plan ends at {}, before the entities are at rest: expected a later `end`",
                plan.phases.end
            )));
        }
        if let Some(violation) = &outcome.verdict.violation
            && violation.property == workload::UNKNOWN_WORKLOAD
        {
            return Err(io::Error::other(violation.text.clone()));
        }
        if self.worker.has_old() {
            return Ok(outcome);
        }
        // Otherwise a misspelt workload, or the plan of another application, would pass.
        for request in &outcome.history.requests {
            if let Some(reply) = request
                .reply
                .as_ref()
                .filter(|reply| reply.code == "not-found")
                && !outcome.history.past.had_call(&request.made.call)
            {
                return Err(io::Error::other(format!(
                    "the test calls {}: {}",
                    request.made.call, reply.value
                )));
            }
        }
        Ok(outcome)
    }

    fn count(&mut self, Outcome { history, .. }: &Outcome) {
        self.summary.count(history, self.worker.coverage.take());
        self.summary.has_rested = self
            .summary
            .has_rested
            .max(Some(self.worker.run.has_rested));
    }
}

/// Returns a path as a field of a message.
fn path_field(file: &Path) -> io::Result<String> {
    let path = path::absolute(file)?;
    match path.to_str() {
        Some(path) if !path.contains(char::is_control) => Ok(path.into()),
        Some(_) | None => Err(io::Error::other(format!(
            "{path:?}: expected a path in UTF-8, without control characters"
        ))),
    }
}
