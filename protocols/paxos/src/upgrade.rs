//! Switches the state machine to version 1 of its *rules*, which define the effects of commands.
//! All replicas switch at the same position of the log, or they would diverge.
//!
//! Any value with the prefix `#NUMBER ` makes the switch, so a log whose first value has the prefix
//! to set its *first id* (the start of its session ids, lease ids and revisions) has the new rules
//! from the start. Earlier releases reject the prefix rather than diverge. A log that they began
//! stays readable for them until a command wants the new rules: the leader then adds the prefix
//! `#0 `, if it has seen every member and every connected peer run a release that supports it. So a
//! member that has been down since the leader started delays the switch.

use crate::rules::Rules;
use crate::value::{Batch, Entries};
use crate::{ErrorCode, Paxos};
use alloc::format;
use alloc::string::String;
use chatroom_replica::state_machine::{OLD_RULES, StateMachine};

/// The first protocol version that supports [`RULES`].
pub(crate) const VERSION: u32 = 4;
/// The version of the rules to which the prefix switches.
pub(crate) const RULES: u32 = 1;
/// The number in a prefix that sets no first id.
pub(crate) const NO_FIRST_ID: u64 = 0;

/// Returns whether a command of a batch wants the new rules.
pub(crate) fn is_wanted(machine: &impl StateMachine, batch: &Batch) -> bool {
    Entries::of(batch.bytes()).any(|entry| machine.wanted_rules_version(entry.command) >= RULES)
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    pub(crate) fn has_old_rules(&self) -> bool {
        self.state.machine.rules_version() < S::LATEST_RULES
    }

    /// Returns the id and the last known protocol version of each server that reads the log: the
    /// members, and the peers that are up.
    fn readers(&self) -> impl Iterator<Item = (u32, Option<u32>)> {
        let up = self.consensus.group().up().map(|(id, _)| id);
        let ids = self.state.memberships.latest().ids().chain(up);
        ids.map(|id| (id, self.versions[id as usize]))
    }

    pub(crate) fn may_upgrade(&self) -> bool {
        self.has_old_rules() && self.readers().all(|(_, version)| version >= Some(VERSION))
    }

    /// Refuses a command that needs the new rules while a server is known to lack them.
    pub(crate) fn check_rules(&self, command: &[u8]) -> Result<(), (ErrorCode, String)> {
        if self.has_old_rules()
            && S::required_rules_version(command) >= RULES
            && let Some((id, _)) = self
                .readers()
                .find(|(_, seen)| seen.is_some_and(|version| version < VERSION))
        {
            return Err((
                ErrorCode::Rejected,
                format!("{OLD_RULES}: upgrade or remove server {id}"),
            ));
        }
        Ok(())
    }
}
