//! Shrinks a plan under proptest's control.

use super::search::{BUDGET, Search};
use super::{Case, Kind, Plans, order, report};
use crate::plan::{Plan, PlanError};
use crate::subject::{AnySubject, Subject, shrink_plan};
use proptest::strategy::ValueTree;
use std::path::PathBuf;
use std::sync::Arc;

/// Proptest calls `simplify` if the current plan has failed, and `complicate` if it has passed.
pub(super) struct Tree<S> {
    subject: Arc<S>,
    kind: Kind,
    folder: PathBuf,
    /// The generated plan, and later the smallest one that has failed.
    best: Plan,
    /// The smaller plan that proptest is testing.
    candidate: Option<Plan>,
    /// The property that the generated plan violates, once it has failed.
    property: Option<&'static str>,
    /// How many smaller plans were tried.
    runs: u64,
    stage: Stage,
}

enum Stage {
    Generated,
    /// The candidate was shrunk for the checker alone. That takes only one of proptest's iterations.
    Shortcut,
    /// The test decides about each candidate.
    Searching(Search),
    /// The best plan is saved, and this is its report.
    Reported(String),
}

impl<S: Subject> Tree<S> {
    pub(super) fn new(strategy: &Plans<S>, plan: Plan) -> Self {
        Self {
            subject: Arc::clone(&strategy.subject),
            kind: strategy.kind,
            folder: strategy.folder.clone(),
            best: plan,
            candidate: None,
            property: None,
            runs: 0,
            stage: Stage::Generated,
        }
    }

    fn violated_by(&self, plan: &Plan) -> Result<Option<&'static str>, PlanError> {
        let violation = self.subject.verdict(plan)?.violation;
        Ok(violation.map(|violation| violation.property))
    }

    /// Takes the test's result for the current plan, and moves on to the next plan. Returns whether
    /// that is a different one.
    fn advance(&mut self, has_failed: bool) -> bool {
        if let Some(candidate) = self.candidate.take()
            && has_failed
        {
            self.best = candidate;
        }
        self.candidate = match &self.stage {
            Stage::Reported(_) => return false,
            Stage::Generated if !has_failed => return false,
            Stage::Generated => self.take_shortcut().or_else(|| self.start_search()),
            Stage::Shortcut if has_failed => None,
            // The test tolerates the violation, and has failed for a reason of its own.
            Stage::Shortcut => self.start_search(),
            Stage::Searching(search) => {
                search.answer(has_failed);
                self.next_candidate()
            }
        };
        if self.candidate.is_some() {
            return true;
        }
        let report = report::save(&*self.subject, &mut self.best, self.runs, &self.folder);
        self.stage = Stage::Reported(report);
        !has_failed
    }

    fn take_shortcut(&mut self) -> Option<Plan> {
        self.property = self.violated_by(&self.best).ok()?;
        let shrunk = shrink_plan(&*self.subject, &self.best, self.property?, BUDGET);
        self.runs = shrunk.runs;
        self.stage = Stage::Shortcut;
        Some(shrunk.plan)
    }

    fn start_search(&mut self) -> Option<Plan> {
        self.stage = Stage::Searching(Search::start(self.best.clone()));
        self.next_candidate()
    }

    fn next_candidate(&mut self) -> Option<Plan> {
        let Stage::Searching(search) = &self.stage else {
            return None;
        };
        loop {
            let candidate = search.candidate()?;
            if self.is_fair(&candidate) {
                self.runs += 1;
                return Some(candidate);
            }
            search.answer(false);
        }
    }

    /// Returns `false` for a candidate that could fail the test for a new reason, and so hide the
    /// original one. Unlike a checker, an assertion is not written to hold for every possible plan.
    fn is_fair(&self, candidate: &Plan) -> bool {
        let ends_early = candidate.phases != self.best.phases;
        let adds_outage = matches!(self.kind, Kind::Orders)
            && order::outages(candidate) > order::outages(&self.best);
        !ends_early
            && !adds_outage
            && self
                .violated_by(candidate)
                .is_ok_and(|violated| violated.is_none() || violated == self.property)
    }
}

impl<S: Subject> ValueTree for Tree<S> {
    type Value = Case;

    fn current(&self) -> Case {
        Case {
            plan: self.candidate.as_ref().unwrap_or(&self.best).clone(),
            report: match &self.stage {
                Stage::Reported(report) => Some(report.clone()),
                Stage::Generated | Stage::Shortcut | Stage::Searching(_) => None,
            },
        }
    }

    fn simplify(&mut self) -> bool {
        self.advance(true)
    }

    fn complicate(&mut self) -> bool {
        self.advance(false)
    }
}
