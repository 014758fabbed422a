//! Warnings for the author of a protocol.

use crate::output::print_error;
use chatroom_core::{Config, Node, Protocol};
use chatroom_sim::observer::Violation;
use std::fmt::Display;

/// Prints [`Node::advice`].
pub(crate) fn warn_of_mistakes<P: Protocol>(config: &Config<P::Options>) {
    // Unlike `catch_unwind`, this keeps the panic's message off standard error.
    let catch = |call: &mut dyn FnMut()| _ = Violation::unless_panics("advice", [], call);
    // The check may call a method that panics.
    if cfg!(panic = "unwind") {
        Node::<P>::advice(config, &catch).into_iter().for_each(warn);
    }
}

/// Prints a warning. Unlike `eprintln!`, this is visible in a passing test.
pub(crate) fn warn(text: impl Display) {
    print_error(format!("warning: {text}\n").as_bytes());
}
