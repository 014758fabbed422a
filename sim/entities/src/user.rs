//! The check of a user's application, for `chatroom test`.

mod coverage;
mod shrink;
mod story;
mod worker;

pub use coverage::Coverage;

use crate::endless::DROPPED_TIMER;
use crate::generate::{add_workload, sparse_faults};
use crate::grid::Grid;
use crate::history::Entry;
use crate::simulation::{Detail, Outcome, simulate};
use chatroom_agents::{Composition, entity_type};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use std::os::unix::net::UnixStream;
use std::path::{self, Path};
use std::process::Child;
use std::time::Duration;
use std::{fmt, io};
use worker::Worker;

/// The note that marks a plan as one for a user's application.
const PROTOCOL: (&str, &str) = ("protocol", "application");

/// Runs an application's real handlers on simulated servers, and checks its invariants.
pub struct ApplicationTest {
    worker: Worker,
    agents: Composition,
    totals: Totals,
    coverage: Option<Coverage>,
}

/// What the runs of a test have covered, not counting those for shrinking.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Totals {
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
/// and faults that led to it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Counterexample {
    /// The calls and faults of the run, for [`ApplicationTest::replay`].
    pub plan: Plan,
    /// The name of the application's invariant, or of a built-in property.
    pub property: String,
    reason: String,
    story: Vec<String>,
}

impl Counterexample {
    fn of(plan: &Plan, outcome: &Outcome) -> Option<Self> {
        let violation = outcome.verdict.violation.as_ref()?;
        let (property, reason) = match violation.text.split_once('\t') {
            Some(named) if violation.property == worker::INVARIANT => named,
            _ => (violation.property, &*violation.text),
        };
        let mut story = story::tell(&outcome.history);
        if outcome.history.counts.get(DROPPED_TIMER) > 0 {
            story.push(
                "note: timers that seemed endless were dropped, so that the run could end".into(),
            );
        }
        Some(Self {
            plan: plan.clone(),
            property: property.into(),
            reason: reason.into(),
            story,
        })
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} violates {}: {}",
            self.plan.seed, self.property, self.reason
        )?;
        self.story
            .iter()
            .try_for_each(|line| write!(f, "\n  {line}"))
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
            totals: Totals::default(),
            coverage: None,
        })
    }

    /// Has a Python worker load a further file of declarations. Call it before the first run.
    ///
    /// # Errors
    /// The path can't be sent to the worker, or the worker can't load the file.
    pub fn load_tests(&mut self, file: &Path) -> io::Result<()> {
        let path = path::absolute(file)?;
        match path.to_str() {
            Some(path) if !path.contains(char::is_control) => self.worker.load(path),
            Some(_) | None => Err(io::Error::other(format!(
                "{path:?}: expected a path in UTF-8, without control characters"
            ))),
        }
    }

    /// Runs the calls and faults that `seed` generates. Returns a violation after shrinking it.
    ///
    /// # Errors
    /// The worker provides no valid workload, or the agents are misconfigured.
    pub fn run_seed(&mut self, seed: u64) -> io::Result<Option<Counterexample>> {
        let calls = self
            .worker
            .workload(seed, Choice::seed(seed).on("calls").between(8, 30))?;
        let mut plan = sparse_faults(seed);
        plan.notes.insert(PROTOCOL.0.into(), PROTOCOL.1.into());
        add_workload(&mut plan, &self.worker.all_kinds(), calls);
        let outcome = self.run(&plan)?;
        self.count(&outcome);
        Counterexample::of(&plan, &outcome)
            .map(|found| shrink::shrink(self, found, &outcome))
            .transpose()
    }

    /// Runs the plan of an earlier [`Counterexample`].
    ///
    /// # Errors
    /// The plan is not one for this application, or the worker can't be started.
    pub fn replay(&mut self, plan: &Plan) -> io::Result<Option<Counterexample>> {
        let outcome = self.run(plan)?;
        self.count(&outcome);
        Ok(Counterexample::of(plan, &outcome))
    }

    /// Returns what the runs so far have covered.
    #[must_use]
    pub const fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns which invariants the passing runs have evaluated, if the worker reports that.
    #[must_use]
    pub const fn coverage(&self) -> Option<&Coverage> {
        self.coverage.as_ref()
    }

    fn run(&mut self, plan: &Plan) -> io::Result<Outcome> {
        let invalid = |error: PlanError| io::Error::other(error.to_string());
        let grid = Grid::new(plan, &self.agents, entity_type(), &self.worker.all_kinds())
            .map_err(invalid)?;
        self.worker.reset(plan.seed)?;
        let outcome = simulate(plan, &grid, &mut self.worker, Detail::None).map_err(invalid)?;
        if outcome.verdict.simulated >= plan.phases.end.as_micros() {
            return Err(io::Error::other(format!(
                "the plan ends at {}, before the entities are at rest: expected a later `end`",
                plan.phases.end
            )));
        }
        // Otherwise a misspelt workload, or the plan of another application, would pass.
        for request in &outcome.history.requests {
            if let Some(reply) = request
                .reply
                .as_ref()
                .filter(|reply| reply.code == "not-found")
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
        if let Some(run) = self.worker.coverage.take() {
            self.coverage.get_or_insert_default().add(run);
        }
        for request in &history.requests {
            self.totals.calls += 1;
            self.totals.errors +=
                usize::from(request.reply.as_ref().is_some_and(|reply| !reply.is_ok()));
        }
        for (_, entry) in &history.timeline {
            let is_repeat = match entry {
                Entry::Run { run, .. } => *run > 0,
                Entry::Attempt(index) => history.attempts[*index].offer.number > 1,
                Entry::Query(..) => false,
                Entry::Cancelled(_) | Entry::Fault(_) => continue,
            };
            self.totals.runs += 1;
            self.totals.repeats += usize::from(is_repeat);
        }
    }
}
