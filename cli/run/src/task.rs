//! A task: a call of an entity on one state, which a worker has to run.

use crate::pool::Claim;
use chatroom_entity_protocol::{self as protocol, Fields, OriginKind};
use chatroom_host::output::shell_word;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

/// A hash of a task's type, origin and handler, and of a query's client. The tasks of a burst share
/// it, and cost about the same.
pub(crate) type Flow = u64;
/// The flow of the questions to the gateway's hook.
pub(crate) const HOOK_FLOW: Flow = 0;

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
    pub(crate) origin: OriginKind,
    pub(crate) flow: Flow,
    /// Whether its call is not in the log yet.
    pub(crate) is_early: bool,
    /// Whether it is early or has several calls. If it fails, its server sends its calls one by one.
    pub(crate) is_tentative: bool,
    /// How often the call has been reported as `crashed`.
    pub(crate) crashes: u64,
    /// What became of its last run, if that did not end in time.
    pub(crate) overrun: Option<Overrun>,
    /// The claim under which its present run has read data.
    pub(crate) reader: Option<Claim>,
}

impl Task {
    pub(crate) fn parse(fields: &str) -> Option<Self> {
        let batch = protocol::Batch::parse(fields).ok()?;
        let first = &batch.first;
        let origin = first.origin.kind();
        let client = first
            .id
            .split('-')
            .next()
            .filter(|_| origin == OriginKind::Query);
        let flow = (
            first.entity_type,
            origin as u8,
            first.invocation.handler,
            client,
        );
        let flow = if origin == OriginKind::Authorize {
            HOOK_FLOW
        } else {
            BuildHasherDefault::<DefaultHasher>::default().hash_one(flow)
        };
        Some(Self {
            fields: fields.into(),
            origin,
            flow,
            is_early: batch.is_early,
            is_tentative: batch.is_tentative(),
            crashes: first.crashes,
            overrun: None,
            reader: None,
        })
    }

    /// Returns whether it never comes again.
    pub(crate) const fn is_transient(&self) -> bool {
        self.is_tentative || matches!(self.origin, OriginKind::Query | OriginKind::Authorize)
    }

    pub(crate) fn entity_type(&self) -> &str {
        Fields::new(&self.fields).text()
    }

    /// Returns the entity's type, its key, and the handler.
    pub(crate) fn names(&self) -> [&str; 3] {
        let task = protocol::Task::parse(&self.fields).expect("it was parsed when it arrived");
        [task.entity_type, task.key, task.invocation.handler]
    }

    /// Says where it runs, for the log.
    pub(crate) fn place(&self) -> String {
        if self.origin == OriginKind::Authorize {
            return "in the gateway's hook".into();
        }
        let [kind, key, handler] = self.names();
        let key = shell_word(key);
        match protocol::Batch::parse(&self.fields).map_or(0, |batch| batch.further.len()) {
            0 => format!("{kind} {key}: in {handler}"),
            further => format!("{kind} {key}: in a batch of {} calls", 1 + further),
        }
    }
}
