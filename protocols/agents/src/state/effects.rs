//! What applying one value causes outside the group's state.

use super::backlog::ReplySizes;
use super::garbage::Garbage;
use crate::agent::Output;
use crate::event::Observed;
use crate::keys::GroupId;
use crate::message::{Confirmation, Endpoint, OutboxEntry};
use crate::reply::Reply;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::checksum::add;

/// The side effects of applying one value, which the replica then acts on, and the options for
/// applying it.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The server of the replica.
    pub(crate) server: u32,
    /// Replies to this server's clients, as (server incarnation, request number, reply). The
    /// incarnation identifies one run of the server's process. The local replica has computed
    /// these, so they don't go through the outbox.
    pub(crate) answers: Vec<(u64, u64, Reply)>,
    /// The streams from agents that need an acknowledgement, as (bucket, sender, sender's epoch).
    pub(crate) acks: BTreeSet<(u16, Endpoint, u64)>,
    /// The streams with new outbox entries, as (bucket, receiver).
    pub(crate) touched: BTreeSet<(u16, Endpoint)>,
    /// The buckets that have moved here from other groups.
    pub(crate) acquired: Vec<u16>,
    /// Whether a migration of keys or a restore has ended, during which messages had no effect.
    pub(crate) resumed: bool,
    /// A log line for each value that a store's key migration has put under another key, because
    /// its own key already had a different value.
    pub(crate) conflicts: Vec<String>,
    /// Acknowledgements of bucket chunks, as (source group, (bucket, move number), bytes received).
    pub(crate) arrived: Vec<(GroupId, (u16, u64), u64)>,
    /// Whether the agent could not restore a bucket.
    pub(crate) unreadable: bool,
    /// Whether the agent's handler panicked.
    pub(crate) panicked: bool,
    /// How many messages and timers the agent has handled.
    pub(crate) turns: usize,
    /// The data of an unfinished restore from backup that a new attempt has discarded, for the
    /// server to free gradually.
    pub(crate) garbage: Garbage,
    /// A reusable buffer for a turn's outputs. It is empty between turns.
    pub(crate) outputs: Vec<Output>,
    /// Collects each handled message for checkers and traces. `None` if nobody observes them.
    pub(crate) observed: Option<Vec<Observed>>,
    /// How many bytes of replies the value has caused for each server.
    pub(crate) replied: ReplySizes,
    /// Whether the leader wants the states after this value to be compared.
    pub(crate) compares_state: bool,
    /// Whether the value may be applied again, by another replica or after a restart.
    pub(crate) is_replayable: bool,
    /// Whether the operator [accepts](crate::Supervisor::accepts_replay) results that differ from
    /// the logged checksums.
    pub(crate) accepts_replay: bool,
    /// A user-defined agent's outputs, held back until the leader's checksum of them is committed.
    pub(crate) batch: Option<Batch>,
    /// Whether a replay of the value would depend on the user's code.
    pub(crate) ran_user_code: bool,
    /// A warning for the server's log about the agent's first mistake.
    pub(crate) warning: Option<String>,
}

impl Effects {
    pub(super) fn warn(&mut self, text: impl Into<String>) {
        self.warning.get_or_insert_with(|| text.into());
    }

    /// Makes the value need a confirmation, which can then carry a checksum of the state.
    pub(super) fn request_comparison(&mut self) {
        if let Some(batch) = &mut self.batch {
            batch.record(0, &[]);
            self.compares_state = true;
        }
    }
}

/// The outputs of a user-defined agent for one log value, held back until the leader's checksum
/// confirms them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batch {
    pub(crate) expected: Confirmation,
    /// Whether the value started to move a bucket away. The bucket is not sent before the
    /// confirmation.
    pub(crate) moves_bucket: bool,
    /// The held messages, as (sending bucket, receiver, entry).
    pub(super) outgoing: Vec<(u16, Endpoint, OutboxEntry)>,
    /// The held replies to this server's own clients. Snapshots don't include them.
    pub(super) answers: Vec<(u64, u64, Reply)>,
}

impl Batch {
    /// Adds an output to the checksum. `context` tells outputs with equal bytes apart.
    pub(super) fn record(&mut self, context: u64, bytes: &[u8]) {
        // Never 0, which stands for a value that ran no code of the user.
        self.expected.outputs = add(self.expected.outputs ^ context, bytes).max(1);
    }

    pub(super) fn hold(&mut self, from: u16, to: Endpoint, outgoing: OutboxEntry) {
        let mut bytes = Vec::new();
        to.write(&mut bytes);
        // Other entries' contents may differ between correct replicas: whether an address is copied
        // may depend on what a server logs, and a refusal's wording on its release.
        if matches!(
            outgoing,
            OutboxEntry::Message { .. } | OutboxEntry::Answer { text: Some(_), .. }
        ) {
            outgoing.write(&mut bytes);
        }
        self.record(from.into(), &bytes);
        self.outgoing.push((from, to, outgoing));
    }
}
