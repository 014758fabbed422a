//! Detects replicas whose state has diverged. That happens only if an acceptor forgets a promise or
//! the state machine is not deterministic. A server that diverges from the majority exits.
//!
//! The leader sends checksums of its log and its state at some slot (log index). Each follower
//! compares them with its own once it has applied the log up to that slot, and reports the result.
//! After a mismatch, the follower serves no linearizable reads while the leader determines which
//! side is in the minority.

use crate::message::{Checksums, Message};
use crate::rules::Rules;
use crate::{Cx, Paxos};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::checksum::{Schedule, add};
use chatroom_store::replica::state_machine::StateMachine;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Audit {
    /// The leader's id and checksums, kept until this server has applied the log equally far.
    pending: Option<(u32, Checksums)>,
    /// The latest slot at which this server's checksums matched a leader's.
    agreed: u64,
    /// The first slot at which this server's checksums differed from the leader's.
    differs: Option<u64>,
    /// As the leader: whether each peer has the same state.
    verdicts: BTreeMap<u32, bool>,
    schedule: Schedule,
    /// The latest slot whose checksums were sent to all peers.
    last_sent: u64,
    is_disabled: bool,
}

impl Audit {
    /// Returns whether this server may answer linearizable queries.
    pub(crate) const fn is_trusted(&self) -> bool {
        self.differs.is_none()
    }

    /// Discards the checksums and the comparison result of a peer that has disconnected.
    pub(crate) fn forget(&mut self, peer: u32) {
        self.verdicts.remove(&peer);
        if self.pending.is_some_and(|(from, _)| from == peer) {
            self.pending = None;
        }
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Stops this server from sending checksums, so that a simulation's checker sees a divergence
    /// before any server exits for it, and a model checker has fewer messages to interleave.
    #[doc(hidden)]
    pub const fn disable_audit(&mut self) {
        self.audit.is_disabled = true;
    }

    /// Returns the checksum of the applied log, and that of the state if `with_state` is set.
    fn checksums(&mut self, with_state: bool) -> Checksums {
        let state = with_state.then(|| {
            let snapshot = match self.release() {
                RELEASE => self.state.snapshot(),
                _ => self.state.snapshot_without_history(),
            };
            self.audit.schedule = Schedule {
                size: snapshot.len(),
                applied: self.state.bytes,
            };
            add(0, &snapshot)
        });
        Checksums {
            slot: self.state.next,
            log: self.state.checksum,
            state,
        }
    }

    fn release(&self) -> &'static str {
        if self.state.machine.change_log().is_none() {
            RELEASE
        } else {
            RELEASE_WITHOUT_HISTORY
        }
    }

    /// Returns whether the next comparison should also cover the state, which costs a
    /// serialisation. Uses the current size, since the state may have grown after the last one.
    fn compares_state(&self) -> bool {
        let size = usize::try_from(self.state.machine.size().1).unwrap_or(usize::MAX);
        self.audit
            .schedule
            .is_due(size.max(self.snapshots.size()), self.state.bytes)
    }

    /// On the leader, sends its checksums to the peer `to`. With `None`, sends them to all peers if
    /// more slots were applied since the last time.
    pub(crate) fn send_checksums(&mut self, cx: &mut Cx<'_>, to: Option<u32>) {
        let has_new = to.is_some() || self.audit.last_sent != self.state.next;
        if self.consensus.leads().is_none() || !has_new || self.audit.is_disabled {
            return;
        }
        let peers = self.consensus.group().up().map(|(id, _)| id);
        let peers = peers.filter(|id| to.is_none_or(|to| to == *id));
        let peers: Vec<u32> = peers.collect();
        if peers.is_empty() {
            return;
        }
        let checksums = self.checksums(self.compares_state());
        if to.is_none() {
            self.audit.last_sent = checksums.slot;
        }
        for peer in peers {
            let release = self.release();
            self.send(cx, peer, &Message::Checksums(checksums, release));
        }
    }

    /// Starts a fresh comparison when this server becomes the leader. Results from before the
    /// election are discarded.
    #[cold]
    pub(crate) fn audit_followers(&mut self, cx: &mut Cx<'_>) {
        self.audit.verdicts = BTreeMap::new();
        self.audit.pending = None;
        self.audit.last_sent = u64::MAX;
        self.send_checksums(cx, None);
    }

    /// Keeps the leader's checksums until this server has applied the log equally far. Newer ones
    /// are ignored meanwhile, so that a lagging server cannot postpone the comparison forever and
    /// serve reads from an unchecked state.
    #[cold]
    pub(crate) fn handle_checksums(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        mut checksums: Checksums,
        release: &str,
    ) {
        if release != self.release() {
            checksums.state = None;
        }
        let waits = self.audit.pending.is_some_and(|(from, _)| from == peer);
        if !waits && checksums.slot >= self.state.next {
            self.audit.pending = Some((peer, checksums));
            self.compare(cx);
        }
    }

    /// Compares this server's state with the leader's, if it has applied the log exactly as far.
    pub(crate) fn compare(&mut self, cx: &mut Cx<'_>) {
        let slot = self.state.next;
        let Some((peer, theirs)) = self
            .audit
            .pending
            .take_if(|(_, checksums)| checksums.slot <= slot)
        else {
            return;
        };
        if theirs.slot < slot {
            return;
        }
        let own = self.checksums(theirs.state.is_some());
        let comparable = own.log.from == theirs.log.from;
        let same = own.state == theirs.state && (!comparable || own.log == theirs.log);
        if theirs.log.from < own.log.from {
            // Adopt the leader's log checksum, which covers more slots. If the states are equal,
            // both servers extend it with the same values from here on.
            self.state.checksum = theirs.log;
        }
        if same {
            self.audit.agreed = slot;
            self.audit.differs = None;
        } else {
            self.audit.differs.get_or_insert(slot);
        }
        self.send(cx, peer, &Message::Compared(slot, same));
    }

    /// Records whether a follower's checksums matched this leader's. Once one side has a majority,
    /// or all connected members have answered, the servers in the minority exit. The leader's side
    /// wins a tie.
    #[cold]
    pub(crate) fn handle_compared(&mut self, cx: &mut Cx<'_>, peer: u32, slot: u64, same: bool) {
        if self.consensus.leads().is_none() {
            return;
        }
        let verdicts = &mut self.audit.verdicts;
        verdicts.insert(peer, same);
        let wrong: Vec<u32> = verdicts
            .iter()
            .filter_map(|(id, same)| (!same).then_some(*id))
            .collect();
        if wrong.is_empty() {
            return;
        }
        let mut with = 0;
        let mut against = 0;
        let mut is_open = false;
        let members = self.state.memberships.latest();
        for id in members.ids() {
            match verdicts.get(&id) {
                _ if id == self.id => with += 1,
                Some(true) => with += 1,
                Some(false) => against += 1,
                None => is_open |= cx.alive().contains(&id),
            }
        }
        let majority = members.ids().count() / 2 + 1;
        if is_open && with < majority && against < majority {
            return;
        }
        if against > with {
            return self.exit_diverged(cx, slot);
        }
        for peer in wrong {
            self.send(cx, peer, &Message::Diverged(slot));
        }
    }

    /// Exits because this server's state has diverged from the majority's.
    #[cold]
    pub(crate) fn exit_diverged(&mut self, cx: &mut Cx<'_>, slot: u64) {
        let slot = self.audit.differs.unwrap_or(slot);
        let since = self.audit.agreed;
        self.refusal.refuse(divergence_error(since, slot));
        cx.crash();
    }
}

/// Identifies how this build serialises states: the release that last changed it, plus a number to
/// increase with each change. State checksums are compared only between builds that agree on this,
/// which includes those of a rolling upgrade that leaves the format alone.
const RELEASE: &str = "0.1.0+1";
/// The same for the store, of whose changes for watchers each server may keep a different number.
const RELEASE_WITHOUT_HISTORY: &str = "0.1.5+1";

fn divergence_error(from: u64, to: u64) -> String {
    format!(
        "this server's state differs from that of most others since a slot from {from} to {to}, \
         because an older copy of some server's files was brought back or the service is not \
         deterministic: start with an empty directory, then send `replace ID` to another server"
    )
}
