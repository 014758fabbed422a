//! Which version of the application runs a call, while a deploy or a rollback replaces the code.

use crate::directive::Directive;
use crate::message::Call;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;

/// A version of the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Code {
    Old,
    #[default]
    New,
}

#[derive(Default)]
pub(crate) struct Rollout {
    seed: u64,
    /// Whether the run has more than one version.
    pub(crate) has_old: bool,
    /// The version that is in charge, or is taking over.
    pub(crate) target: Code,
    /// When the other version stops, by [`History::clock`](crate::history::History::clock).
    pub(crate) overlap_until: Option<u64>,
    /// The version of the run of a handler that is under way, or has been the last.
    pub(crate) running: Code,
    /// How often each query has run during an overlap.
    queries: BTreeMap<Call, usize>,
}

impl Rollout {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut targets = Directive::all(plan).filter_map(|directive| directive.rollout());
        let first = targets.next().map(|(target, _)| target);
        Self {
            seed: plan.seed,
            has_old: first.is_some(),
            target: if first == Some(Code::New) {
                Code::Old
            } else {
                Code::New
            },
            ..Self::default()
        }
    }

    /// Chooses the version for a query, whose attempts have nothing in common but their call.
    pub(crate) fn begin_query(&mut self, call: &Call) {
        let mut attempt = 0;
        if self.overlap_until.is_some() {
            let count = self.queries.entry(call.clone()).or_default();
            attempt = *count;
            *count += 1;
        }
        self.begin_run(call, attempt);
    }

    /// Chooses the version for a run of `call`. During an overlap the two take turns, so that each
    /// repeats what the other has run, or has left to it.
    pub(crate) fn begin_run(&mut self, call: &Call, attempt: usize) {
        self.running = if self.overlap_until.is_none() {
            self.target
        } else {
            let first = Choice::seed(self.seed).on("code").on(&call.encode());
            [Code::Old, Code::New][(first.below(2) as usize + attempt) % 2]
        };
    }
}
