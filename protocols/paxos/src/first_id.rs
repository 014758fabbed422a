//! Gives each history of a group its own range of ids.
//!
//! After a restore or the loss of all state, a log starts again at position 0, while clients still hold
//! sessions, leases and revisions of the earlier one. So the value with a log's first command begins with
//! `#NUMBER `, from which the service [counts its ids](StateMachine::set_first_id); snapshots begin alike.
//! A slot of its own would not do: a failover can turn it into a no-op and still decide the next.
//!
//! A log that began without the number never gets one, so it stays readable by earlier releases. They
//! refuse a value or snapshot with the number, rather than compute other ids.

use crate::Paxos;
use crate::numbers::{number, push_number};
use crate::rules::Rules;
use crate::state_machine::StateMachine;
use alloc::vec::Vec;
use chatroom_consensus::checksum;
use chatroom_machine::Instant;
use core::ops::Range;

/// The first version of the protocol that knows first ids.
pub(crate) const VERSION: u32 = 3;
/// Above the ids of earlier releases, and low enough for clients that parse numbers as doubles.
const RANGE: Range<u64> = 1 << 48..5 << 48;
/// The maximum length of an encoded first id, in bytes.
pub(crate) const MAX_LEN: usize = 18;

/// Returns the prefix of a value or snapshot.
pub(crate) fn encode(first_id: Option<u64>) -> Vec<u8> {
    let mut prefix = Vec::new();
    if let Some(first_id) = first_id {
        prefix.push(b'#');
        push_number(&mut prefix, first_id);
    }
    prefix
}

/// Removes a valid prefix from `bytes`, and returns its first id.
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut rest = bytes.strip_prefix(b"#")?;
    let first_id = number(&mut rest).filter(|first_id| RANGE.contains(first_id))?;
    *bytes = rest;
    Some(first_id)
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns whether a value that is proposed now could be the one that sets the first id.
    pub(crate) const fn may_set_first_id(&self) -> bool {
        S::ISSUES_IDS && self.state.index == 0
    }

    /// Returns the first id for the values that this leader proposes now, if they need one.
    pub(crate) fn choose_first_id(&self, now: Instant) -> Option<u64> {
        // Without an incarnation, a server announces no version, and nothing tells its histories apart.
        if !self.may_set_first_id() || self.proposals.are_empty() || self.incarnation == 0 {
            return None;
        }
        let (group, members) = (self.consensus.group(), self.state.memberships.latest());
        // A server that was never seen does not count as outdated: ids would be reused for its sake.
        let is_outdated =
            |id: u32| self.versions[id as usize].is_some_and(|version| version < VERSION);
        let mut readers = members.ids().chain(group.up().map(|(id, _)| id));
        let mut inherited = self.consensus.inherited(self.state.next);
        let began_without =
            inherited.any(|value| value.has_command() && value.first_id().is_none());
        if readers.any(is_outdated) || began_without {
            return None;
        }
        // A new history has new disks, whose identities are their servers' incarnations. A hash of them
        // differs even if clocks were set back.
        let disks = members.ids().map(|id| group.disk_of(id));
        let inputs = disks.chain([self.requests.epoch, now.as_micros()]);
        let hash = inputs.fold(0, |hash, input| checksum::add(hash, &input.to_le_bytes()));
        Some(RANGE.start + hash % (RANGE.end - RANGE.start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;
    use crate::value::{Batch, Entry, Value};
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
            state.apply(ALPHA, &Value::default(), |_, _| {});
            for (index, proposed) in (0..).zip([first_id, Some(RANGE.end - 1), None]) {
                let mut replies = Vec::new();
                state.apply(ALPHA, &value(proposed, index, b"session"), |_, reply| {
                    replies.push(reply)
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
