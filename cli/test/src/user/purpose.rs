//! A saved plan names the invariant that it has violated, so that its replay notices if the
//! application has lost that invariant. Built-in properties cannot be lost, and are not named.
//! A plan from a backup also says whether it has failed at rest, which its replay must then reach.

use super::ApplicationTest;
use super::warning::Name;
use super::worker::{NO_EXCEPTION, NO_IO, NO_NETWORK, SERVABLE};
use crate::directive::Directive;
use chatroom_sim::plan::Plan;

/// The built-in properties whose violations come from the worker, like those of invariants.
const BUILT_IN: [&str; 5] = [NO_EXCEPTION, NO_IO, NO_NETWORK, SERVABLE, "protocol"];
/// The note of a plan from a backup that has failed at rest.
const AT_REST: &str = "at-rest";

/// Records what the worker has reported as violated, if the violation came from the worker.
pub(super) fn set(plan: &mut Plan, violated: Option<&str>, is_at_rest: bool) {
    // The plan may be derived from one that failed in another way.
    plan.notes.remove("saved-for");
    plan.notes.remove(AT_REST);
    if is_at_rest {
        plan.notes.insert(AT_REST.into(), "1".into());
    }
    if let Some(name) = violated.filter(|name| !BUILT_IN.contains(name)) {
        plan.save_for(name);
    }
}

impl ApplicationTest {
    /// Holds a replay that has passed to what its plan was saved for. A declared invariant need not
    /// be evaluated, since the fix may be to refuse the plan's calls.
    pub(super) fn check_purpose(&mut self, plan: &Plan) {
        // Shrinking removes the entities and the work that an earlier failure does not need.
        if !plan.notes.contains_key(AT_REST) {
            self.worker.warnings.remove(Name::NotCheckedAtRest);
        }
        let (Some(name), Some(coverage)) = (plan.saved_for(), self.coverage()) else {
            return;
        };
        let is_invariant = coverage.invariants.iter().any(|(other, _)| other == name);
        let is_workload = Directive::all(plan)
            .any(|step| matches!(step, Directive::Session(session) if session.name == name));
        if !is_invariant && !is_workload {
            let text = format!(
                "the plan was saved for the invariant {name}, which the tests do not declare: restore it, or correct the plan's note saved-for"
            );
            self.worker.warn(Name::InvariantNotEvaluated, name, text);
        }
    }
}
