//! Gives each new log its own range of session ids, lease ids and revisions.
//!
//! After a restore from backup or the loss of all state, the log restarts at position 0, while
//! clients still hold ids from the previous log. To keep the two apart, the value that carries a
//! log's first command has the prefix `#NUMBER `, and the state machine [counts its
//! ids](StateMachine::set_first_id) from that number. Snapshots have the same prefix. The number
//! cannot have a slot of its own: a failover could turn that slot into a no-op and still decide the
//! next one.
//!
//! Any value with the prefix also switches the state machine to version 1 of its *rules*, which
//! define the effects of commands. Until a log has switched, its leader adds the prefix `#0 `, which
//! sets no first id, to the values that it proposes. So a log that was stored under version 0 is
//! replayed as it was written, and switches with its next command.
//!
//! The prefix `#2 ` switches to version 2 in the same way. A server without those rules can't read
//! it, so the leader waits for a command that needs them, and for every member to have announced
//! that it knows them.

use crate::Paxos;
use crate::rules::Rules;
use crate::value::Entry;
use alloc::vec::Vec;
use chatroom_consensus::checksum;
use chatroom_machine::Instant;
use chatroom_store::replica::dated_ids::{self, RANGE};
use chatroom_store::replica::numbers::{number, push_number};
use chatroom_store::replica::state_machine::StateMachine;

/// The number in a prefix that sets no first id.
pub(crate) const NO_FIRST_ID: u64 = 0;
/// The number in a prefix that switches to version 2 of the rules, and sets no first id either.
pub(crate) const SECOND_RULES: u64 = 2;
/// The first version of the messages that has that prefix.
pub(crate) const SECOND_RULES_SINCE: u32 = 5;
/// The maximum length of an encoded first id, in bytes.
pub(crate) const MAX_LEN: usize = 18;

/// Returns the `#NUMBER ` prefix for a value or snapshot, or nothing for `None`.
pub(crate) fn encode(first_id: Option<u64>) -> Vec<u8> {
    let mut prefix = Vec::new();
    if let Some(first_id) = first_id {
        prefix.push(b'#');
        push_number(&mut prefix, first_id);
    }
    prefix
}

/// Removes a valid prefix from `bytes`, and returns its number: a first id, or `NO_FIRST_ID` or
/// `SECOND_RULES` if the prefix only switches the rules.
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut rest = bytes.strip_prefix(b"#")?;
    let first_id = number(&mut rest).filter(|first_id| {
        RANGE.contains(first_id) || [NO_FIRST_ID, SECOND_RULES].contains(first_id)
    })?;
    *bytes = rest;
    Some(first_id)
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the number in the prefix of the values that this leader proposes now, if they need
    /// one.
    pub(crate) fn choose_prefix(&self, now: Instant) -> Option<u64> {
        if self.proposals.are_empty() {
            return None;
        }
        // A server without an incarnation number has nothing from which to derive a unique range.
        if self.state.awaits_first_id() && self.incarnation != 0 {
            // That number is normally the date of the server's start.
            let uptime = now.as_micros().saturating_mul(1_000);
            let dated = dated_ids::at(self.incarnation.saturating_add(uptime));
            return Some(dated.unwrap_or_else(|| self.scattered_first_id(now)));
        }
        if !self.state.has_old_rules() {
            return None;
        }
        let knows_them = |id| id == self.id || self.upgraded.contains(&id);
        let needs_them = |entry: Entry<'_, [u8]>| self.machine().needs_second_rules(entry.command);
        if S::LATEST_RULES >= 2
            && self.state.memberships.latest().ids().all(knows_them)
            && self.proposals.commands().any(needs_them)
        {
            return Some(SECOND_RULES);
        }
        (self.state.machine.rules_version() == 0).then_some(NO_FIRST_ID)
    }

    /// Returns a first id for a server that does not know the date, such as an embedded one that
    /// counts its starts.
    fn scattered_first_id(&self, now: Instant) -> u64 {
        let group = self.consensus.group();
        let members = self.state.memberships.latest();
        // A new log starts on new disks, whose ids are their servers' incarnation numbers.
        let disks = members.ids().map(|id| group.disk_of(id));
        let inputs = disks.chain([self.requests.epoch, now.as_micros()]);
        let hash = inputs.fold(0, |hash, input| checksum::add(hash, &input.to_le_bytes()));
        RANGE.start + hash % (RANGE.end - RANGE.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;
    use crate::value::{Batch, Value};
    use crate::{KeyValue, Members, Reply, Sessions};
    use alloc::format;
    use alloc::string::ToString;
    use chatroom_consensus::ALPHA;

    fn value(first_id: Option<u64>, after: u64, command: &[u8]) -> Value {
        let mut batch = Batch::default();
        batch.push(&Entry {
            server: 0,
            epoch: 1,
            number: after + 1,
            after,
            command,
        });
        Value::with_first_id(first_id, &batch)
    }

    #[test]
    fn only_the_first_command_sets_it_and_snapshots_keep_it() {
        let members = Members::initial(0..1);
        for first_id in [None, Some(RANGE.start)] {
            let mut state = State::<Sessions<KeyValue>>::new(1, members.clone());
            state.apply(ALPHA, &Value::default(), |_, _, _| {});
            for (index, proposed) in (0..).zip([first_id, Some(RANGE.end - 1), None]) {
                let mut replies = Vec::new();
                state.apply(ALPHA, &value(proposed, index, b"session"), |_, _, reply| {
                    replies.extend(reply);
                });
                let expected = format!("session {}", first_id.unwrap_or(0) + index);
                assert_eq!(replies, [Reply::Client(expected.into())]);
                let snapshot = state.snapshot();
                assert_eq!(snapshot.starts_with(b"#"), first_id.is_some());
                state = State::restore(&snapshot, 1, &members).expect("it is whole");
            }
        }
    }

    #[test]
    fn prefix_is_checked_and_survives_as_text() {
        let highest = Some(RANGE.end - 1);
        assert_eq!(encode(highest).len(), MAX_LEN);
        let parsed = Value::parse(&value(highest, 0, b"put a \n1 \xff").to_string());
        assert_eq!(parsed, Some(value(highest, 0, b"put a %ff")));
        for text in [
            "#",
            "#7 1 0 1 1 0 a",
            "#281474976710656 ",
            "#281474976710656 -",
        ] {
            assert_eq!(Value::parse(text), None, "{text}");
        }
    }
}
