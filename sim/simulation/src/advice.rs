//! Warnings for the author of a protocol. This is not a stable interface.

use chatroom_core::{Config, Node, Protocol};
use chatroom_sim::linearizability::UNDECIDED;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{self, Waiver};
use std::fmt::Display;
use std::io::{self, Write};

/// Stands in a waiver for the property that a plan was saved for.
pub(crate) const SAVED_PROPERTY: &str = "the property that the plan was saved for";

/// Prints [`Node::advice`].
pub fn warn_of_mistakes<P: Protocol>(config: &Config<P::Options>) {
    // Unlike `catch_unwind`, this keeps the panic's message off standard error.
    let catch = |call: &mut dyn FnMut()| _ = Violation::unless_panics("advice", [], call);
    // The check may call a method that panics.
    if cfg!(panic = "unwind") {
        Node::<P>::advice(config, &catch).into_iter().for_each(warn);
    }
}

/// Names a violation before it is shrunk, which may take minutes, or be interrupted.
pub fn announce_shrinking(seed: u64, violation: &Violation) {
    // A checker may quote a whole history, which the report abridges.
    let line = violation.text.lines().next().unwrap_or_default();
    let property = violation.property;
    print_error(&format!(
        "shrinking seed {seed}, which failed {property}: {line:.200}\n"
    ));
}

/// Prints what a run without a violation did not check.
pub fn report_waivers(run: &Sometimes) {
    print_error(&waiver::describe(run.waivers()));
    warn_of_undecided(run.get(UNDECIDED));
    warn_of_stalls(run.activity.stalled);
}

/// Returns why a run of `plan` without a violation is no pass, if it has not checked the property
/// that the plan was saved for.
#[must_use]
pub fn skipped_purpose(plan: &Plan, run: &Sometimes) -> Option<String> {
    let property = plan.saved_for()?;
    let skips = |waiver: &Waiver| waiver.skips(property) || waiver.property == SAVED_PROPERTY;
    let Waiver { cause, at, .. } = run.waivers().find(skips)?;
    Some(format!(
        "the plan was saved for {property}, which this run did not check from {at} on, because \
         {cause}\n\
         hint: raise the plan's `end`, remove the fault, or correct the name in its note saved-for. \
         Then make sure that it still fails with the bug"
    ))
}

/// Warns that a pass does not cover `count` histories, the value of the counter
/// [`UNDECIDED`]. The warning goes to standard error,
/// because users' scripts compare the standard output of passing runs.
pub fn warn_of_undecided(count: u64) {
    let histories = match count {
        0 => return,
        1 => "1 history was".to_owned(),
        _ => format!("{count} histories were"),
    };
    warn(format_args!(
        "{histories} not judged: the search for a linearization exceeded its budget\n\
         hint: use more keys or fewer concurrent requests, or raise the checker's budget"
    ));
}

/// Warns of the runs that [`Activity`](chatroom_sim::activity::Activity) counts as `refusing`.
pub fn warn_of_refusals(refusing: u64) {
    if refusing > 0 {
        warn(format_args!(
            "in {refusing} of the runs, the servers refused every request after they should have \
             recovered\n\
             hint: to get a report, assert in `eventually` that `replies_after_recovery` are not \
             all refusals"
        ));
    }
}

/// Warns of the runs that [`Activity`](chatroom_sim::activity::Activity) counts as `stalled`.
pub fn warn_of_stalls(count: u64) {
    if count > 0 {
        warn(format_args!(
            "in {count} of the runs, a property of `eventually` did not hold until the final requests \
             were sent\n\
             hint: to get a report, set `recovers_when_idle(true)`. If the protocol relies on \
             requests to recover, set it to false"
        ));
    }
}

pub(crate) fn warn(text: impl Display) {
    print_error(&format!("warning: {text}\n"));
}

/// Unlike `eprint!`, this is visible in a passing test.
pub(crate) fn print_error(text: &str) {
    _ = io::stderr().write_all(text.as_bytes());
}
