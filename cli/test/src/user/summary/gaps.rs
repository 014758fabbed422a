//! What the seeds of a test have not reached: invariants, handlers, tasks, a deploy, and shapes of
//! stored data.
//!
//! Each such *gap* is an error. It may be due to bad luck, so further seeds run until it is closed.
//! A test of any few seeds thus has a gap only if the first [`SEEDS`] seeds have it too.

use super::{Ending, Summary};
use crate::user::ApplicationTest;
use crate::user::warning::{Name, Warning};
use std::ops::Range;

const SEEDS: u64 = 300;

impl ApplicationTest {
    /// Goes on from `summary`, which must include this test's own runs.
    pub fn continue_from(&mut self, summary: Summary) {
        self.summary = summary;
    }

    /// Returns the next seed to [`find`](Self::find) after `seeds`, as long as the runs leave a gap
    /// that the user has not accepted.
    pub fn further_seed(&mut self, seeds: &Range<u64>) -> Option<u64> {
        let mut others = (0..SEEDS).filter(|seed| !seeds.contains(seed));
        let seed = others.nth(self.summary.further_seeds)?;
        let summary = self.summary();
        if summary.gaps().iter().all(|gap| summary.accepts(gap)) {
            return None;
        }
        self.summary.further_seeds += 1;
        Some(seed)
    }
}

impl Summary {
    /// A replay has none, since one plan is not meant to reach all the code.
    pub(super) fn gaps(&self) -> Vec<Warning> {
        let mut gaps = Vec::new();
        if !self.has_seeds {
            return gaps;
        }
        for name in self.idle_invariants() {
            let text = format!(
                "the invariant {name} was never evaluated: add a workload that stores the states that it checks"
            );
            gaps.push(Warning::new(Name::InvariantNotEvaluated, name, text));
        }
        if self.has_rested == Some(false) {
            let text = format!(
                "no run was checked at rest{}, so no invariant over all entities was evaluated: mend what ends the runs early",
                self.place()
            );
            gaps.push(Warning::new(Name::InvariantNotEvaluated, "at_rest", text));
        }
        // With a backup, the new code has data to take over in any run.
        if self.old_runs.is_some() && self.backup.is_none() && !self.has_taken_over {
            let text = "in no seed did the new code run after the old code";
            gaps.push(Warning::new(Name::NewCodeNotRun, "", text));
        }
        gaps.extend(self.handlers().filter_map(|name| self.unjudged(name)));
        if let Some((backup, _)) = &self.backup {
            let text = backup.shortfall(&self.sampled);
            gaps.extend(text.map(|text| Warning::new(Name::ShapesLeftOut, "", text)));
        }
        gaps
    }

    pub(super) fn idle_invariants(&self) -> impl Iterator<Item = &str> {
        let all = self.coverage.iter().flat_map(|own| &own.invariants);
        all.filter(|(_, count)| *count == 0)
            .map(|(name, _)| &**name)
    }

    /// Returns the gap of a handler or task that has never succeeded.
    fn unjudged(&self, name: &str) -> Option<Warning> {
        let outcome = match self.endings.get(name) {
            Some(endings) if endings.contains(&Ending::Success) => return None,
            Some(endings) if endings.contains(&Ending::Failure) => "never succeeded",
            Some(_) => "was refused every time",
            None => "never ran",
        };
        let text = format!("{name} {outcome}{}", self.place());
        let Some(task) = name.strip_prefix("task ") else {
            return Some(Warning::new(Name::HandlerNeverSucceeds, name, text));
        };
        let gap = Warning::new(Name::TaskNeverSucceeds, task, format!("the {text}"));
        // A run may have said the same, and have quoted the task's exception.
        let is_known = self.warnings.iter().any(|known| known.id == gap.id);
        (!is_known).then_some(gap)
    }
}
