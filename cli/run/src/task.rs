//! A task: a call of an entity on one state, which a worker has to run.

use std::rc::Rc;

/// Splits a message after its first field.
pub(crate) fn first_field(message: &str) -> (&str, &str) {
    message.split_once('\t').unwrap_or((message, ""))
}

/// How a run has exceeded its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overrun {
    /// Its worker could still run other tasks.
    Waited,
    /// Its worker no longer answered.
    Blocked,
}

#[derive(Debug)]
pub(crate) struct Task {
    /// `TYPE KEY ID TIME CRASHES ORIGIN HANDLER ARGUMENTS STATE RESULT`. These are all that a
    /// handler is told, so tasks with equal fields can share a run.
    pub(crate) fields: Rc<str>,
    /// How often the call has been reported as `crashed`.
    pub(crate) crashes: u32,
    /// What became of its last run, if that did not end in time.
    pub(crate) overrun: Option<Overrun>,
}

impl Task {
    /// Parses the fields that follow the word `task`, and returns the server's number with the task.
    pub(crate) fn parse(message: &str) -> Option<(u64, Self)> {
        let (number, fields) = first_field(message);
        let task = Self {
            crashes: fields.split('\t').nth(4)?.parse().ok()?,
            fields: fields.into(),
            overrun: None,
        };
        Some((number.parse().ok()?, task))
    }

    /// Returns the entity's type, its key, and the handler.
    pub(crate) fn names(&self) -> [&str; 3] {
        [0, 1, 6].map(|index| self.fields.split('\t').nth(index).unwrap_or_default())
    }
}
