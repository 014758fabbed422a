//! What applying a group's log needs to know beside the group's state.

use super::stop::Stop;
use crate::agent::BucketAddress;
use crate::agent_type::AgentType;
use crate::directory::{Agent, Directory};
use crate::log_rules::LogRules;
use crate::settings::Target;
use crate::table::{Group, TableEntry};

/// A group's entries in the table of agents, and the agent types needed to apply its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) agent: &'a Agent,
    pub(crate) table_entry: &'a TableEntry,
    pub(crate) group: &'a Group,
    pub(crate) shard: u32,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(directory: &'a Directory, group: usize) -> Self {
        Self {
            directory,
            agent: directory.agent_of(group),
            table_entry: directory.table_entry(group),
            group: directory.group(group),
            shard: directory.groups[group].1 as u32,
        }
    }

    /// Runs `code`, which calls `function` of the agent. Returns `None` if it panicked.
    pub(crate) fn call<T>(self, function: &'static str, code: impl FnOnce() -> T) -> Option<T> {
        self.agent.kind.call(&self.agent.name, function, code)
    }

    /// Like [`call`](Self::call), but turns a panic into an error that stops the replica.
    pub(crate) fn require<T>(
        self,
        function: &'static str,
        code: impl FnOnce() -> T,
    ) -> Result<T, Stop> {
        self.call(function, code).ok_or(Stop::Panicked { function })
    }

    /// Returns the bucket of `target` that receives a message. This may run the receiver's `key`
    /// function. A hang there is attributed to the sender, because replaying the sender's log would
    /// repeat it.
    pub(crate) fn receiver(
        self,
        rules: LogRules,
        target: &Target,
        message: &[u8],
    ) -> Option<BucketAddress> {
        self.call("send", || self.directory.target_in(rules, target, message))?
    }

    /// Returns the agent type called `name` or, if this program has no such type, the agent's
    /// currently configured type.
    pub(super) fn kind(self, name: &str) -> &'a AgentType {
        self.directory.kind(name).unwrap_or(&self.agent.kind)
    }
}

/// Returns the address of a bucket of this group's agent.
pub(crate) const fn bucket_address(scope: Scope<'_>, bucket: u16) -> BucketAddress {
    BucketAddress {
        agent: scope.agent.id,
        bucket,
    }
}
