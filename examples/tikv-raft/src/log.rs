//! The persistent state. The library reads it from memory, and each change is also appended to a
//! volume as one record: the hard state (term, vote and commit index), followed by new entries.

use crate::Context;
use chatroom_machine::{Volume, VolumeId, VolumeKind};
use protobuf::{CodedInputStream, Message as _};
use raft::eraftpb::{Entry, HardState};
use raft::storage::MemStorage;
use raft::{Ready, Storage};
use std::collections::VecDeque;

pub(crate) const VOLUME: Volume = Volume {
    name: "tikv-raft",
    kind: VolumeKind::Log,
};

pub(crate) struct Log {
    /// Shared with the library.
    pub(crate) memory: MemStorage,
    /// One item for each record that the node has yet to sync, oldest first.
    unsynced: VecDeque<Unsynced>,
    pub(crate) recovery_error: Option<String>,
}

struct Unsynced {
    record: u64,
    /// The number of the last `Ready` that is durable once this record is.
    ready: u64,
}

impl Log {
    pub(crate) fn new(voters: Vec<u64>) -> Self {
        Self {
            memory: MemStorage::new_with_conf_state((voters, [])),
            unsynced: VecDeque::new(),
            recovery_error: None,
        }
    }

    pub(crate) fn store(&mut self, cx: &mut Context<'_>, ready: &Ready) {
        let mut memory = self.memory.wl();
        if let Some(state) = ready.hs() {
            memory.set_hardstate(state.clone());
        }
        memory.append(ready.entries()).expect("memory cannot fail");

        // A new commit index alone needs no record, because a leader can supply it again.
        if ready.must_sync() {
            let record = cx.store(VolumeId(0), encode(memory.hard_state(), ready.entries()));
            let ready = ready.number();
            self.unsynced.push_back(Unsynced { record, ready });
        } else if let Some(last) = self.unsynced.back_mut() {
            last.ready = ready.number();
        }
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.unsynced.is_empty()
    }

    /// Notes that the records before `next` are durable. Returns the last `Ready` that they cover.
    pub(crate) fn stored(&mut self, next: u64) -> Option<u64> {
        let count = self.unsynced.partition_point(|each| each.record < next);
        Some(self.unsynced.drain(..count).next_back()?.ready)
    }

    pub(crate) fn recover(&mut self, number: u64, record: &[u8]) {
        if self.recovery_error.is_none() && self.replay(record).is_none() {
            self.recovery_error = Some(format!(
                "record {number} is \"{}\": expected a hard state, and entries that continue the log",
                record[..record.len().min(100)].escape_ascii()
            ));
        }
    }

    /// Applies a record. Returns `None` if it is invalid.
    fn replay(&mut self, record: &[u8]) -> Option<()> {
        let mut input = CodedInputStream::from_bytes(record);
        let state: HardState = input.read_message().ok()?;
        while !input.eof().ok()? {
            let entry: Entry = input.read_message().ok()?;
            if !(1..=self.memory.last_index().ok()? + 1).contains(&entry.index) {
                return None;
            }
            // This also removes the entries from that index on, which a later leader has replaced.
            self.memory.wl().append(&[entry]).ok()?;
        }
        if state.commit > self.memory.last_index().ok()? {
            return None;
        }
        self.memory.wl().set_hardstate(state);
        Some(())
    }
}

fn encode(state: &HardState, entries: &[Entry]) -> Vec<u8> {
    let mut record = Vec::new();
    let result = state.write_length_delimited_to_vec(&mut record);
    result.expect("a hard state can be encoded");
    for entry in entries {
        let result = entry.write_length_delimited_to_vec(&mut record);
        result.expect("an entry can be encoded");
    }
    record
}
