//! The replicated state: the state machine, the membership, and the table that deduplicates
//! commands.
//!
//! A server's sequence numbers start anew in each epoch.

use crate::first_id::{self, SECOND_RULES};
use crate::message::LogChecksum;
use crate::value::{Entry, Value};
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_consensus::{Members, Memberships};
use chatroom_store::replica::dated_ids;
use chatroom_store::replica::numbers::number;
use chatroom_store::replica::state_machine::{Origin, Reply, StateMachine, write_all};
use core::fmt::Write;

/// The table that deduplicates commands: for each server, the epoch and sequence number of its last
/// applied command. Its size is fixed.
///
/// A server numbers its clients' commands. They take effect in that order, once each, however often
/// they are sent again and to whichever leader. A command out of order is skipped, and sent again
/// later. Once a command of a later epoch has taken effect, those of earlier ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Streams(pub(crate) Vec<Stream>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stream {
    epoch: u64,
    /// The number of the last command that took effect.
    pub(crate) last: u64,
}

impl Streams {
    /// Creates the table for `servers` servers, none of which has had a command applied.
    #[must_use]
    pub fn new(servers: usize) -> Self {
        Self(vec![Stream::default(); servers])
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether `entry` should be applied, and if so records it as applied. Duplicates,
    /// commands out of order and commands from an older epoch are rejected.
    pub fn admit<C: ?Sized>(&mut self, entry: &Entry<'_, C>) -> bool {
        let Some(stream) = self.0.get_mut(entry.server as usize) else {
            return false;
        };
        let last = match entry.epoch.cmp(&stream.epoch) {
            core::cmp::Ordering::Less => return false,
            core::cmp::Ordering::Equal => stream.last,
            core::cmp::Ordering::Greater => 0,
        };
        let is_next = entry.number > last && entry.after <= last;
        if is_next {
            *stream = Stream {
                epoch: entry.epoch,
                last: entry.number,
            };
        }
        is_next
    }

    /// Returns the latest epoch of a server from which a command took effect, or 0 if there is
    /// none.
    pub(crate) fn epoch(&self, server: u32) -> u64 {
        self.0.get(server as usize).map_or(0, |stream| stream.epoch)
    }

    /// Returns the number of the last command of that epoch that took effect.
    pub(crate) fn last(&self, server: u32, epoch: u64) -> u64 {
        let stream = self.0.get(server as usize);
        stream.filter(|s| s.epoch == epoch).map_or(0, |s| s.last)
    }
}

/// The state after the log was applied up to a slot.
#[derive(Clone, Debug, Hash)]
pub(crate) struct State<S> {
    /// The first slot that is not applied.
    pub(crate) next: u64,
    /// The number of commands in the slots below `next`, whether they took effect or not.
    pub(crate) index: u64,
    /// The total size in bytes of the values applied since this state was created or restored.
    pub(crate) bytes: u64,
    /// The running checksum of the values below `next`.
    pub(crate) checksum: LogChecksum,
    pub(crate) streams: Streams,
    pub(crate) memberships: Memberships,
    /// The number from which the service counts its ids, unless the log began without one.
    first_id: Option<u64>,
    pub(crate) machine: S,
}

impl<S: StateMachine> State<S> {
    pub(crate) fn new(servers: usize, first: Members) -> Self {
        Self {
            next: 0,
            index: 0,
            bytes: 0,
            checksum: LogChecksum::default(),
            streams: Streams::new(servers),
            memberships: Memberships::new(first),
            first_id: None,
            machine: S::default(),
        }
    }

    /// Returns whether the next value could be the one that sets the first id.
    pub(crate) const fn awaits_first_id(&self) -> bool {
        S::ISSUES_IDS && self.index == 0
    }

    /// Returns whether the log has yet to switch to the state machine's latest rules.
    pub(crate) fn has_old_rules(&self) -> bool {
        self.machine.rules_version() < S::LATEST_RULES
    }

    /// Applies the value of the next slot. Calls `on_command` before each command that takes effect,
    /// and again with its reply. A change of members is in force `window` slots later.
    pub(crate) fn apply(
        &mut self,
        window: u64,
        value: &Value,
        mut on_command: impl FnMut(&S, &Entry<'_, [u8]>, Option<Reply>),
    ) {
        if let Some(change) = value.change() {
            self.memberships.apply(window, self.next, change);
        }
        if let Some(first_id) = value.first_id() {
            if self.awaits_first_id() && dated_ids::RANGE.contains(&first_id) {
                self.first_id = Some(first_id);
                self.machine.set_first_id(first_id);
            }
            let version = if first_id == SECOND_RULES { 2 } else { 1 };
            self.machine.set_rules_version(version);
        }
        self.next += 1;
        self.bytes += value.bytes().len() as u64;
        self.checksum.checksum =
            chatroom_consensus::checksum::add(self.checksum.checksum, value.bytes());
        for entry in value.commands() {
            let origin = Origin {
                index: self.index,
                server: entry.server,
            };
            self.index += 1;
            if self.streams.admit(&entry) {
                on_command(&self.machine, &entry, None);
                let reply = self.machine.apply(origin, entry.command);
                on_command(&self.machine, &entry, Some(reply));
            }
        }
    }

    /// Returns the beginning of a snapshot, before the service's own state.
    pub(crate) fn write_head(&self) -> Vec<u8> {
        let mut text = String::new();
        self.memberships.write(&mut text);
        let streams = &self.streams.0;
        // Writing to a string never fails.
        let _ = write!(text, "{} {} {} ", self.next, self.index, streams.len());
        for stream in streams {
            let _ = write!(text, "{} {} ", stream.epoch, stream.last);
        }
        [first_id::encode(self.first_id), text.into_bytes()].concat()
    }

    /// Returns a snapshot of the whole state.
    pub(crate) fn snapshot(&self) -> Vec<u8> {
        let mut bytes = self.write_head();
        write_all(&self.machine, &mut bytes);
        bytes
    }

    /// Returns a snapshot of what all replicas have in common.
    pub(crate) fn snapshot_without_history(&self) -> Vec<u8> {
        if self.machine.history_size() == 0 {
            return self.snapshot();
        }
        let mut machine = self.machine.clone();
        machine.shorten_history(0);
        let mut bytes = self.write_head();
        write_all(&machine, &mut bytes);
        bytes
    }

    /// Encodes the log checksum as `SLOT FROM SUM`, to be stored beside a snapshot of this state.
    /// `SUM` covers the slots from `FROM` to just before `SLOT`.
    pub(crate) fn write_checksum(&self) -> String {
        format!(
            "{} {} {}",
            self.next, self.checksum.from, self.checksum.checksum
        )
    }

    /// Restores the output of [`write_checksum`](Self::write_checksum), if it belongs to the
    /// snapshot from which this state was restored.
    pub(crate) fn recover_checksum(&mut self, record: &[u8]) {
        let text = core::str::from_utf8(record).unwrap_or_default();
        let mut numbers = text.split(' ').map_while(|word| word.parse().ok());
        if let (Some(slot), Some(from), Some(checksum)) =
            (numbers.next(), numbers.next(), numbers.next())
            && slot == self.next
        {
            self.checksum = LogChecksum { from, checksum };
        }
    }

    /// Restores a snapshot. Returns `None` if it is invalid or comes from a cluster of more than
    /// `servers` servers. `first` is the initial membership, which snapshots omit.
    pub(crate) fn restore(mut bytes: &[u8], servers: usize, first: &Members) -> Option<Self> {
        let state = Self::restore_head(&mut bytes, servers, first)?;
        let mut machine = S::restore(bytes)?;
        if let Some(first_id) = state.first_id {
            machine.set_first_id(first_id);
        }
        Some(Self { machine, ..state })
    }

    /// Parses a snapshot's header, and leaves the state machine's own data in `bytes`.
    pub(crate) fn restore_head(bytes: &mut &[u8], servers: usize, first: &Members) -> Option<Self> {
        let first_id = first_id::take(bytes);
        let memberships = Memberships::read(bytes, first)?;
        for members in [memberships.at(0), memberships.latest()] {
            if members.ids().any(|id| id as usize >= servers) {
                return None;
            }
        }
        let next = number(bytes)?;
        let index = number(bytes)?;
        let known = usize::try_from(number(bytes)?).ok()?;
        let mut streams = Streams::new(servers);
        for stream in streams.0.get_mut(..known)? {
            stream.epoch = number(bytes)?;
            stream.last = number(bytes)?;
        }
        Some(Self {
            next,
            index,
            bytes: 0,
            checksum: LogChecksum {
                from: next,
                checksum: 0,
            },
            streams,
            memberships,
            first_id,
            machine: S::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat_room::ChatRoom;
    use crate::value::Batch;
    use chatroom_consensus::ALPHA;

    fn entry(epoch: u64, number: u64, after: u64) -> Entry<'static, [u8]> {
        Entry {
            server: 1,
            epoch,
            number,
            after,
            command: b"7 a",
        }
    }

    #[test]
    fn replicas_that_keep_different_histories_are_compared_as_equal() {
        let mut state = State::<crate::KeyValue>::new(1, Members::initial(0..1));
        for (after, line) in (0..).zip(["revision", "put a 1", "put b 2", "delete a"]) {
            let Ok(crate::Request::Command(command)) = crate::KeyValue::parse(line.as_bytes(), 100)
            else {
                panic!("{line} is a command");
            };
            let mut batch = Batch::default();
            batch.push(&Entry {
                server: 0,
                epoch: 1,
                number: after + 1,
                after,
                command: command.as_ref(),
            });
            state.apply(ALPHA, &Value::batch(&batch), |_, _, _| {});
        }
        for size in 0..state.machine.history_size().max(1) {
            let mut other = state.clone();
            other.machine.shorten_history(size);
            assert_ne!(other.snapshot(), state.snapshot());
            assert_eq!(
                other.snapshot_without_history(),
                state.snapshot_without_history()
            );
        }
    }

    #[test]
    fn commands_take_effect_once_in_order() {
        let mut streams = Streams::new(2);
        assert!(streams.admit(&entry(5, 1, 0)));
        assert!(!streams.admit(&entry(5, 1, 0)), "again");
        assert!(!streams.admit(&entry(5, 3, 2)), "2 is missing");
        assert!(streams.admit(&entry(5, 2, 1)));
        assert!(streams.admit(&entry(5, 5, 2)), "3 and 4 were given up");
        assert!(!streams.admit(&entry(5, 4, 2)), "too late");
        assert!(streams.admit(&entry(6, 1, 0)), "the server restarted");
        assert!(
            !streams.admit(&entry(5, 6, 5)),
            "of the earlier incarnation"
        );
        assert_eq!((streams.last(1, 6), streams.last(1, 5)), (1, 0));
        let outside = Entry {
            server: 2,
            ..entry(1, 1, 0)
        };
        assert!(!streams.admit(&outside));
    }

    #[test]
    fn snapshot_restores_the_state() {
        let first = Members::initial(0..2);
        let mut state = State::<ChatRoom>::new(2, first.clone());
        let mut batch = Batch::default();
        batch.push(&entry(5, 1, 0));
        batch.push(&entry(5, 1, 0));
        let mut replies = 0;
        state.apply(ALPHA, &Value::batch(&batch), |_, _, reply| {
            replies += reply.iter().count()
        });
        assert_eq!((replies, state.next, state.index), (1, 1, 2));
        for value in [None, Some("+0 0:17,1:23"), Some("+9 1:23")] {
            if let Some(value) = value {
                state.next = state.memberships.since();
                let value = Value::parse(value).expect("a change");
                state.apply(ALPHA, &value, |_, _, _| {});
            }
            let text = state.snapshot();
            let restored = State::<ChatRoom>::restore(&text, 2, &first).expect("it is whole");
            assert_eq!(restored.memberships, state.memberships);
        }
        let text = state.snapshot();
        let restored = State::<ChatRoom>::restore(&text, 2, &first).expect("it is whole");
        assert_eq!(restored.snapshot(), text);
        assert_eq!(restored.streams, state.streams);
        let larger = State::<ChatRoom>::restore(&text, 3, &first).expect("a grid may grow");
        assert_eq!(larger.streams.0[..2], state.streams.0);
        assert!(State::<ChatRoom>::restore(&text, 1, &first).is_none());
        assert!(State::<ChatRoom>::restore(b"", 2, &first).is_none());
    }
}
