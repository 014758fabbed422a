//! [Proptest](https://docs.rs/proptest) strategies that generate plans for any [`Subject`]. They
//! need the feature `proptest`.
//!
//! [`plans`] generates the faults of a profile, and [`orders`] varies only the order in which
//! messages and requests arrive. A test passes each plan to [`check`], and may add its own
//! assertions:
//!
//! ```
//! use chatroom_sim::generate::Profile;
//! use chatroom_sim::strategy;
//! use proptest::prelude::*;
//! # fn tests<S: chatroom_sim::subject::Subject + 'static>(simulation: fn() -> S) {
//!
//! proptest!(|(plan in strategy::plans(simulation(), Profile::Swarm))| {
//!     strategy::check(&simulation(), &plan)?;
//! });
//!
//! proptest!(|(plan in strategy::orders(simulation()))| {
//!     let activity = strategy::check(&simulation(), &plan)?.sometimes.activity;
//!     prop_assert_eq!(activity.answered, activity.sent);
//! });
//! # }
//! ```
//!
//! To make assertions about a run's events, get them from [`record`](crate::subject::record).
//!
//! # Failures
//!
//! The smallest failing plan is saved in `sim-failures/`. Proptest shows it as the minimal failing
//! input, followed by the same [report](crate::failure::Failure) as a sweep's.
//!
//! A plan that violates a property of the checker shrinks as in a sweep, and needs only one of
//! proptest's shrink iterations. If the test's own assertion fails, each smaller plan takes one
//! iteration. Proptest allows four iterations per case, so set `max_shrink_iters` to about 1,000 if
//! you reduce `cases`. If `max_shrink_iters` is 0, nothing is shrunk or saved.
//!
//! When the test's own assertion fails, shrinking removes requests, faults and servers, but keeps
//! the time that the run has for recovery. With [`orders`], all remaining servers still start, and
//! each held link is still released.

mod order;
mod report;
mod search;
#[cfg(test)]
mod tests;
mod tree;

use crate::generate::Profile;
use crate::plan::Plan;
use crate::subject::{AnySubject, Subject};
use crate::sweep::Verdict;
use crate::waiver::{self, Cause};
use proptest::strategy::{NewTree, Strategy, ValueTree};
use proptest::test_runner::{TestCaseError, TestRunner};
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tree::Tree;

/// Returns a strategy for the plans that a sweep of `profile` runs.
pub fn plans<S: Subject>(subject: S, profile: Profile) -> Plans<S> {
    Plans::new(subject, Kind::Faults(profile))
}

/// Returns a strategy for plans in which nothing crashes and nothing is lost, but messages and
/// requests arrive in varying orders.
///
/// Each plan is one of the subject's [calm](Profile::Calm) plans, with the requests moved close
/// together so that they are concurrent. Meanwhile, links are held and released, or given extra
/// latency. As with TCP, data stays in order on each link and for each client. No message is
/// delayed by more than 400 ms, so a server with the default timeouts never suspects a peer.
///
/// The reordering happens between the calm plan's `phases.warm_up` and `phases.trouble`. The test
/// is aborted if that period is empty.
pub fn orders<S: Subject>(subject: S) -> Plans<S> {
    Plans::new(subject, Kind::Orders)
}

/// Runs a plan under the subject's checker, and returns the statistics of the run.
///
/// A [waiver](crate::waiver), such as for an undecided history, is not an error. The verdict has it,
/// and a process prints it to standard error the first time that it occurs.
///
/// # Errors
/// The run violates a property, or the plan is out of bounds or unsuitable for the subject.
pub fn check(subject: &dyn AnySubject, plan: &Plan) -> Result<Verdict, TestCaseError> {
    let verdict = subject.verdict(plan)?;
    match &verdict.violation {
        None => {
            report_new_waivers(&verdict);
            Ok(verdict)
        }
        // A checker may quote a whole history, and the report has more of it.
        Some(violation) => Err(TestCaseError::fail(format!(
            "the run violates {}: {:.200}",
            violation.property, violation.text
        ))),
    }
}

fn report_new_waivers(verdict: &Verdict) {
    static REPORTED: Mutex<BTreeSet<(&str, Cause, bool)>> = Mutex::new(BTreeSet::new());
    let mut reported = REPORTED.lock().expect("reporting does not panic");
    let waivers = verdict.sometimes.waivers();
    let new = waivers
        .filter(|waiver| reported.insert((waiver.property, waiver.cause, waiver.is_partial)));
    // Unlike `eprint!`, this is visible in a passing test.
    _ = io::stderr().write_all(waiver::describe(new).as_bytes());
}

/// The strategy that [`plans`] and [`orders`] return.
#[must_use = "a strategy does nothing unless a test uses it"]
pub struct Plans<S> {
    subject: Arc<S>,
    kind: Kind,
    folder: PathBuf,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Faults(Profile),
    Orders,
}

impl<S> Plans<S> {
    fn new(subject: S, kind: Kind) -> Self {
        Self {
            subject: Arc::new(subject),
            kind,
            folder: PathBuf::from("sim-failures"),
        }
    }

    /// Saves a failing plan in `folder` instead of `sim-failures`.
    pub fn save_in(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = folder.into();
        self
    }
}

impl<S: Subject + 'static> Strategy for Plans<S> {
    type Tree = Box<dyn ValueTree<Value = Case>>;
    type Value = Case;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        // People read the seed in reports and file names, so it is short.
        let seed = proptest::num::u32::ANY.new_tree(runner)?.current().into();
        let plan = |profile| AnySubject::plan(&*self.subject, seed, profile);
        let plan = match self.kind {
            Kind::Faults(profile) => plan(profile),
            Kind::Orders => order::vary(plan(Profile::Calm))?,
        };
        Ok(Box::new(Tree::new(self, plan)))
    }
}

impl<S> fmt::Debug for Plans<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plans")
            .field("kind", &self.kind)
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

/// A generated plan. It dereferences to [`Plan`], and its `Debug` output is the text of a plan file.
#[derive(Clone)]
pub struct Case {
    plan: Plan,
    /// The report, once this is known to be the smallest failing plan.
    report: Option<String>,
}

impl Deref for Case {
    type Target = Plan;

    fn deref(&self) -> &Plan {
        &self.plan
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.plan)?;
        match &self.report {
            // Proptest uses the alternate form for people, and the plain one in its regression files.
            Some(report) if f.alternate() => write!(f, "\n{report}"),
            Some(_) | None => Ok(()),
        }
    }
}
