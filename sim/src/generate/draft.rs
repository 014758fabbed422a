//! What the generator returns: the part of a plan that needs no servers, and the instructions for the
//! trial run that adds the rest.

use super::faults::Kind;
use super::majority::Majority;
use super::small::Material;
use crate::plan::{Plan, ScheduledChange};
use crate::random::Choice;
use std::fmt;

/// The plan of a seed before its [trial run](crate::generate), which
/// [`AnySubject::plan`](crate::subject::AnySubject::plan) makes. A draft that is
/// converted from a [`Plan`] has no trial run.
pub struct Draft<'a> {
    /// The settings, and the changes that are scheduled in advance. A subject may add to them. To
    /// exclude a kind of fault, leave it out of the [`FaultModel`](super::FaultModel): if it is only
    /// removed here, the trial run may inject it again.
    pub plan: Plan,
    pub(super) trial: Option<(Trial, Finish<'a>)>,
}

/// Adds the changes of a trial run to a plan, with the workload's reactions to them.
pub(super) type Finish<'a> = Box<dyn Fn(Plan, &[ScheduledChange]) -> Plan + 'a>;

impl Draft<'_> {
    /// Returns whether a trial run will add requests and faults to the plan.
    #[must_use]
    pub const fn has_trial_run(&self) -> bool {
        self.trial.is_some()
    }
}

impl From<Plan> for Draft<'_> {
    fn from(plan: Plan) -> Self {
        Self { plan, trial: None }
    }
}

impl fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("plan", &self.plan)
            .finish_non_exhaustive()
    }
}

/// The instructions for a trial run.
#[derive(Debug)]
pub(super) struct Trial {
    /// The generator's root choice.
    pub(super) choice: Choice,
    pub(super) tactic: Tactic,
    /// Whether messages may be lost, duplicated and delayed.
    pub(super) has_message_faults: bool,
    /// How many disks the trial run may take.
    pub(super) disk_losses: u64,
    /// The factor by which the period of faults is stretched.
    pub(super) scale: u64,
    /// Requests, each with the number of the client that may send it.
    pub(super) requests: Vec<(u8, Vec<u8>)>,
}

/// Which faults a trial run aims at state changes.
#[derive(Clone, Debug)]
pub(super) enum Tactic {
    /// Single faults of these kinds, of which there may be none.
    Strikes(Vec<Kind>),
    Majority(Majority),
    Interruptions(Majority),
    Small(Material),
}
