//! Saves and describes the smallest plan that fails a property test.

use crate::failure::Failure;
use crate::generate::{Draft, Profile};
use crate::observer::{Context, Event, Observer, Violation};
use crate::plan::{Plan, PlanError};
use crate::shrink::Budget;
use crate::subject::Subject;
use chatroom_machine::Machine;
use std::path::Path;

/// Saves a failing plan that `runs` runs have shrunk, and returns the report. The plan gets the
/// notes that its file has.
pub(super) fn save(subject: &impl Subject, plan: &mut Plan, runs: u64, folder: &Path) -> String {
    let no_shrinking = Budget {
        runs: 0,
        ..Budget::default()
    };
    let mut failure = match Failure::of_plan(&Failing(subject), plan, no_shrinking, "") {
        Ok(Some(failure)) => failure,
        Ok(None) => unreachable!("every run of this subject fails"),
        Err(error) => return format!("the plan cannot be run: {error}"),
    };
    failure.runs = runs;
    let saved = failure
        .save(folder)
        .and_then(|()| failure.save_view(subject));
    plan.clone_from(&failure.plan);
    match saved {
        Ok(Some(view)) => format!("{failure}\nview: {}", view.display()),
        Ok(None) => failure.to_string(),
        Err(error) => format!("{failure}\ncannot write {}: {error}", folder.display()),
    }
}

/// A subject whose runs violate `assertion` unless they violate something else. A failure of the
/// test's own assertion thus gets a timeline too.
struct Failing<'a, S>(&'a S);

impl<S: Subject> Subject for Failing<'_, S> {
    type World = S::World;
    type Judge = (S::Judge, FailsAtTheEnd);

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        self.0.draft(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self::World, Self::Judge), PlanError> {
        let (world, checker) = self.0.prepare(plan)?;
        Ok((world, (checker, FailsAtTheEnd)))
    }

    fn offers_quiet_start(&self) -> bool {
        self.0.offers_quiet_start()
    }
}

struct FailsAtTheEnd;

impl<M: Machine> Observer<M> for FailsAtTheEnd {
    fn observe(
        &mut self,
        _: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        Violation::unless(!matches!(event, Event::Over), "assertion", [], || {
            "the test's own assertion fails; a replay runs only the checker, and so cannot judge it"
                .to_owned()
        })
    }
}
