//! A task: a call of an entity on one state, which a worker has to run.

use chatroom_entity_protocol as protocol;
use std::rc::Rc;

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
    /// The encoded [`protocol::Task`], with any fields that a later server has added. These are all
    /// that a handler is told, so tasks with equal fields can share a run.
    pub(crate) fields: Rc<str>,
    /// How often the call has been reported as `crashed`.
    pub(crate) crashes: u64,
    /// What became of its last run, if that did not end in time.
    pub(crate) overrun: Option<Overrun>,
}

impl Task {
    pub(crate) fn parse(fields: &str) -> Option<Self> {
        Some(Self {
            crashes: protocol::Task::parse(fields).ok()?.crashes,
            fields: fields.into(),
            overrun: None,
        })
    }

    /// Returns the entity's type, its key, and the handler.
    pub(crate) fn names(&self) -> [&str; 3] {
        let task = protocol::Task::parse(&self.fields).expect("it was parsed when it arrived");
        [task.entity_type, task.key, task.invocation.handler]
    }
}
