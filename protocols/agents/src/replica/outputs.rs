//! The work that replicas hand to their server.

use crate::envelope::Envelope;
use crate::event::AgentsEvent;
use crate::journal::ToStore;
use crate::keys::GroupId;
use crate::reply::Reply;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

/// The work that replicas hand to their server, like `Ready` in raft-rs. The server must store
/// `records`, send `messages`, route `envelopes`, pass `answers` to its clients and emit `events`.
/// The other fields notify it of changes in a group.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    /// Messages to other replicas, as (group, destination server, range in `bytes`).
    pub(crate) messages: Vec<(GroupId, u32, Range<usize>)>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) envelopes: Vec<Envelope>,
    /// Writes to the journal in order, each with the index of its group.
    pub(crate) records: Vec<(usize, ToStore)>,
    /// Replies to this server's clients, as (server incarnation, request number, reply). The
    /// incarnation identifies one run of the server's process.
    pub(crate) answers: Vec<(u64, u64, Reply)>,
    pub(crate) events: Vec<AgentsEvent>,
    /// Groups whose replica has skipped messages, because it has installed a snapshot.
    pub(crate) skipped: Vec<usize>,
    /// Snapshot requests to handle again once the link has room, as (group, requesting server,
    /// request).
    pub(crate) retries: Vec<(GroupId, u32, Vec<u8>)>,
    /// Non-durable groups that have lost at least half of their replicas, and must restart empty.
    pub(crate) lost: Vec<usize>,
    /// The buckets that have moved to groups which this server leads, as (bucket, move number) by
    /// group index. The server announces them to its peers.
    pub(crate) acquired: BTreeMap<usize, Vec<(u16, u64)>>,
}

impl Outputs {
    /// Returns whether no output depends on the current table's groups, so that a new table may be
    /// installed. Envelopes, replies, events and retries are ignored.
    pub(crate) fn is_empty(&self) -> bool {
        let lists = [
            self.messages.len(),
            self.records.len(),
            self.skipped.len(),
            self.lost.len(),
        ];
        lists == [0; 4] && self.acquired.is_empty()
    }

    /// Returns whether there are no outputs of any kind.
    pub(crate) fn has_none(&self) -> bool {
        self.is_empty()
            && self.retries.is_empty()
            && self.envelopes.len() + self.answers.len() + self.events.len() == 0
    }
}
