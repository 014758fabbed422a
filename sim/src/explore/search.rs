//! Breadth-first search through all states: the first violation found has one of the shortest
//! paths.
//!
//! The search uses sleep sets: a step is *asleep* in a state if it need not be tried there, because
//! another order of the same steps covers it.

use super::state::{Budget, Shared, State};
use super::step::Step;
use super::{Bounds, EventReporter, Limit, Model, Reduction, Report, Start};
use crate::observer::Violation;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::rc::Rc;
use std::time::Instant;

/// What is kept for a state that was reached.
struct Seen {
    parent: u64,
    step: Option<Step>,
    /// The steps that no visit has tried from this state.
    sleep: Box<[Step]>,
}

/// A state that waits to be expanded.
struct Waiting<M: Model> {
    state: State<M>,
    fingerprint: u64,
    sleep: Vec<Step>,
    /// The steps to try; `None` for all that are not asleep. On a later visit these are the steps
    /// that were asleep until then.
    only: Option<Vec<Step>>,
}

/// A violation and the path to it.
pub(super) struct Counterexample {
    pub(super) path: Vec<Step>,
    pub(super) violation: Violation,
}

/// Returns the initial state of a search.
///
/// # Errors
/// If a property is violated on the way to it.
///
/// # Panics
/// If `bounds` are invalid.
pub(super) fn root<M: Model>(
    bounds: &Bounds,
    reporter: &mut EventReporter<'_, M>,
) -> Result<State<M>, Violation> {
    if let Err(error) = bounds.check() {
        panic!("{error}");
    }
    let mut state = State::new(bounds);
    if bounds.start == Start::Linked {
        // Without a budget, the only steps left are those that start and connect the servers.
        let budget = std::mem::replace(
            &mut state.budget,
            Budget {
                messages: 0,
                crashes: 0,
                restarts: 0,
                losses: 0,
            },
        );
        while let Some(step) = state.enabled().last().copied() {
            state = state.apply(step, reporter)?;
        }
        state.budget = budget;
    }
    Ok(state)
}

pub(super) struct Search<'a, M: Model> {
    model: &'a M,
    reduction: Reduction,
    limit: Limit,
    seen: HashMap<u64, Seen>,
    next: Vec<Waiting<M>>,
    /// Every state of a single server found so far, by its hash. States of the grid share them.
    servers: HashMap<u64, Shared<M>>,
    report: Report,
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(model: &'a M, reduction: Reduction, limit: Limit) -> Self {
        Self {
            model,
            reduction,
            limit,
            seen: HashMap::new(),
            next: Vec::new(),
            servers: HashMap::new(),
            report: Report::default(),
        }
    }

    pub(super) fn run(
        mut self,
        bounds: &Bounds,
        progress: &mut dyn FnMut(&Report),
    ) -> (Report, Option<Counterexample>) {
        let began = Instant::now();
        let counterexample = self.levels(bounds, began, progress).err();
        self.report.took = began.elapsed();
        (self.report, counterexample)
    }

    fn levels(
        &mut self,
        bounds: &Bounds,
        began: Instant,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<(), Counterexample> {
        let found = |violation| Counterexample {
            path: Vec::new(),
            violation,
        };
        let state = root(bounds, &mut EventReporter::new(self.model, None)).map_err(found)?;
        self.reach(state, None, Vec::new())?;
        while !self.next.is_empty() {
            for waiting in std::mem::take(&mut self.next) {
                let late = self.limit.time.is_some_and(|time| began.elapsed() >= time);
                if late || self.seen.len() >= self.limit.states {
                    return Ok(());
                }
                self.expand(&waiting)?;
            }
            self.report.depth += u64::from(!self.next.is_empty());
            self.report.took = began.elapsed();
            progress(&self.report);
        }
        self.report.exhausted = true;
        Ok(())
    }

    fn expand(&mut self, waiting: &Waiting<M>) -> Result<(), Counterexample> {
        let Waiting {
            state,
            fingerprint,
            sleep,
            only,
        } = waiting;
        let enabled = only.clone().unwrap_or_else(|| state.enabled());
        let mut asleep = sleep.clone();
        for step in enabled {
            if asleep.contains(&step) {
                continue;
            }
            self.report.transitions += 1;
            let next = state.apply(step, &mut EventReporter::new(self.model, None));
            let next = next.map_err(|violation| Counterexample {
                path: self.path(Some((*fingerprint, step))),
                violation,
            })?;
            let independent = asleep.iter().filter(|other| !other.depends_on(step));
            let independent = independent.copied().collect();
            self.reach(next, Some((*fingerprint, step)), independent)?;
            if self.reduction == Reduction::SleepSets {
                asleep.push(step);
            }
        }
        Ok(())
    }

    /// Handles a state that was reached. The steps in `sleep` need not be tried from it.
    fn reach(
        &mut self,
        mut state: State<M>,
        by: Option<(u64, Step)>,
        sleep: Vec<Step>,
    ) -> Result<(), Counterexample> {
        let fingerprint = state.fingerprint();
        let (sleep, only) = match self.seen.entry(fingerprint) {
            Entry::Vacant(entry) => {
                entry.insert(Seen {
                    parent: by.map_or(0, |(parent, _)| parent),
                    step: by.map(|(_, step)| step),
                    sleep: sleep.clone().into(),
                });
                self.report.states += 1;
                self.report.digest = self.report.digest.wrapping_add(fingerprint);
                let enabled = state.enabled();
                let quiescent =
                    state
                        .check_if_quiescent(self.model, &enabled)
                        .map_err(|violation| Counterexample {
                            path: self.path(by),
                            violation,
                        })?;
                self.report.quiescent += u64::from(quiescent);
                if enabled.is_empty() {
                    self.report.finals += 1;
                    self.report.finals_digest = self.report.finals_digest.wrapping_add(fingerprint);
                }
                (sleep, None)
            }
            Entry::Occupied(mut entry) => {
                // `only` contains the steps that were asleep on all earlier visits and are not on
                // this one.
                let known = entry.get().sleep.iter();
                let (both, only): (Vec<Step>, Vec<Step>) =
                    known.partition(|step| sleep.contains(step));
                if only.is_empty() {
                    return Ok(());
                }
                entry.get_mut().sleep = both.clone().into();
                (both, Some(only))
            }
        };
        for live in state.nodes.iter_mut().filter_map(|n| n.live.as_mut()) {
            let shared = self.servers.entry(live.fingerprint);
            *live = Rc::clone(shared.or_insert_with(|| Rc::clone(live)));
        }
        self.next.push(Waiting {
            state,
            fingerprint,
            sleep,
            only,
        });
        Ok(())
    }

    /// Returns the steps from the initial state to another state.
    fn path(&self, mut by: Option<(u64, Step)>) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some((fingerprint, step)) = by {
            steps.push(step);
            let seen = self.seen.get(&fingerprint);
            by = seen.and_then(|seen| seen.step.map(|step| (seen.parent, step)));
        }
        steps.reverse();
        steps
    }
}
