//! Warnings for the author of a protocol. This is not a stable interface.

use chatroom_core::{Config, Node, Protocol};
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{self, Cause, Waiver};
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
}

/// Returns why a run of `plan` without a violation is no pass, if it has not checked the property
/// that the plan was saved for.
#[must_use]
pub fn skipped_purpose(plan: &Plan, run: &Sometimes) -> Option<String> {
    let property = plan.saved_for()?;
    let skips = |waiver: &Waiver| waiver.skips(property) || waiver.property == SAVED_PROPERTY;
    // Where broken servers gave a wrong reply, correct ones may give none. A reply that answers no
    // request needs no operation either.
    let mut waivers = run
        .waivers()
        .filter(|waiver| ![Cause::NO_OUTPUT, Cause::NO_OPERATION].contains(&waiver.cause));
    let Waiver { cause, at, .. } = waivers.find(skips)?;
    Some(format!(
        "the plan was saved for {property}, which this run did not check from {at} on, because \
         {cause}\n\
         hint: raise the plan's `end`, remove the fault, or correct the name in its note saved-for. \
         Then make sure that it still fails with the bug"
    ))
}

pub(crate) fn warn(text: impl Display) {
    print_error(&format!("warning: {text}\n"));
}

/// Unlike `eprint!`, this is visible in a passing test.
pub(crate) fn print_error(text: &str) {
    _ = io::stderr().write_all(text.as_bytes());
}
