//! Compares the states of the servers, which are alike as long as nobody forgets what it promised and
//! the service is deterministic. A server whose state differs from that of most others ends.
//!
//! The leader tells the sums of its log and of its state at some slot, and the others compare them
//! when they have applied the log as far. One that differs answers no linearizable query until the
//! leader has heard of it and decided who is wrong.

use crate::message::{Message, Sums};
use crate::rules::Rules;
use crate::state_machine::StateMachine;
use crate::{Cx, Paxos};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::checksum::{Schedule, add};

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Audit {
    /// What the leader told, until this server has applied as much.
    pending: Option<(u32, Sums)>,
    /// The last slot up to which it had the state of a leader.
    agreed: u64,
    /// The first slot at which its state differs from the leader's.
    differs: Option<u64>,
    /// As the leader: whether each peer has the same state.
    verdicts: BTreeMap<u32, bool>,
    schedule: Schedule,
    /// The last slot whose sums were told to all peers.
    told: u64,
}

impl Audit {
    /// Returns whether this server may answer linearizable queries.
    pub(crate) const fn is_trusted(&self) -> bool {
        self.differs.is_none()
    }

    /// Forgets what a peer told, whose session ended.
    pub(crate) fn forget(&mut self, peer: u32) {
        self.verdicts.remove(&peer);
        if self.pending.is_some_and(|(from, _)| from == peer) {
            self.pending = None;
        }
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the sums of this server's state.
    fn sums(&mut self, with_state: bool) -> Sums {
        let state = with_state.then(|| {
            let snapshot = self.state.snapshot();
            self.audit.schedule = Schedule {
                size: snapshot.len(),
                applied: self.state.bytes,
            };
            add(0, &snapshot)
        });
        Sums {
            slot: self.state.next,
            log: self.state.sum,
            state,
        }
    }

    /// Returns whether it is worth to compare the state itself. It may have grown since it was last
    /// written.
    fn compares_state(&self) -> bool {
        let size = usize::try_from(self.state.machine.size().1).unwrap_or(usize::MAX);
        self.audit
            .schedule
            .is_due(size.max(self.snapshots.size()), self.state.bytes)
    }

    /// Tells a peer the sums of this leader, or all peers if it has applied more since the last time.
    pub(crate) fn send_sums(&mut self, cx: &mut Cx<'_>, to: Option<u32>) {
        let has_new = to.is_some() || self.audit.told != self.state.next;
        if self.consensus.leads().is_none() || !has_new {
            return;
        }
        let peers = self.consensus.group().up().map(|(id, _)| id);
        let peers = peers.filter(|id| to.is_none_or(|to| to == *id) && knows_sums(cx, *id));
        let peers: Vec<u32> = peers.collect();
        if peers.is_empty() {
            return;
        }
        let sums = self.sums(self.compares_state());
        if to.is_none() {
            self.audit.told = sums.slot;
        }
        for peer in peers {
            let release = RELEASE;
            self.send(cx, peer, &Message::Sums(sums, release));
        }
    }

    /// Called when this server begins to lead: what earlier leaders heard does not count.
    #[cold]
    pub(crate) fn audit_followers(&mut self, cx: &mut Cx<'_>) {
        (self.audit.verdicts, self.audit.pending) = (BTreeMap::new(), None);
        self.audit.told = u64::MAX;
        self.send_sums(cx, None);
    }

    /// Handles the sums of the leader. They wait until this server has applied as much, and later
    /// ones are ignored meanwhile: no query is answered from a state that was not compared.
    #[cold]
    pub(crate) fn handle_sums(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        mut sums: Sums,
        release: &str,
    ) {
        if release != RELEASE {
            sums.state = None;
        }
        let waits = self.audit.pending.is_some_and(|(from, _)| from == peer);
        if !waits && sums.slot >= self.state.next {
            self.audit.pending = Some((peer, sums));
            self.compare(cx);
        }
    }

    /// Compares this server's state with the leader's, if it has applied the log exactly as far.
    pub(crate) fn compare(&mut self, cx: &mut Cx<'_>) {
        let slot = self.state.next;
        let Some((peer, theirs)) = self.audit.pending.take_if(|(_, sums)| sums.slot <= slot) else {
            return;
        };
        if theirs.slot < slot {
            return;
        }
        let own = self.sums(theirs.state.is_some());
        let comparable = own.log.from == theirs.log.from;
        let same = own.state == theirs.state && (!comparable || own.log == theirs.log);
        if theirs.log.from < own.log.from {
            // It covers more, and has the same values from there on if the states are alike.
            self.state.sum = theirs.log;
        }
        if same {
            (self.audit.agreed, self.audit.differs) = (slot, None);
        } else {
            self.audit.differs.get_or_insert(slot);
        }
        self.send(cx, peer, &Message::Compared(slot, same));
    }

    /// Handles a peer's verdict on the state of this leader. Once most members agree, or all that are
    /// up have answered, those in the minority end.
    #[cold]
    pub(crate) fn handle_compared(&mut self, cx: &mut Cx<'_>, peer: u32, slot: u64, same: bool) {
        if self.consensus.leads().is_none() {
            return;
        }
        let verdicts = &mut self.audit.verdicts;
        verdicts.insert(peer, same);
        let wrong: Vec<u32> = { &*verdicts }
            .iter()
            .filter_map(|(id, same)| (!same).then_some(*id))
            .collect();
        if wrong.is_empty() {
            return;
        }
        let (mut with, mut against, mut is_open) = (0, 0, false);
        let members = self.state.memberships.latest();
        for id in members.ids() {
            match verdicts.get(&id) {
                _ if id == self.id => with += 1,
                Some(true) => with += 1,
                Some(false) => against += 1,
                None => is_open |= knows_sums(cx, id),
            }
        }
        let majority = members.ids().count() / 2 + 1;
        if is_open && with < majority && against < majority {
            return;
        }
        if against > with {
            return self.end_outvoted(cx, slot);
        }
        for peer in wrong {
            self.send(cx, peer, &Message::Outvoted(slot));
        }
    }

    /// Ends this server because its state differs from that of most others.
    #[cold]
    pub(crate) fn end_outvoted(&mut self, cx: &mut Cx<'_>, slot: u64) {
        let slot = self.audit.differs.unwrap_or(slot);
        let since = self.audit.agreed;
        self.refusal.refuse(outvoted(since, slot));
        cx.crash();
    }
}

/// Returns whether a peer is up and knows these messages.
fn knows_sums(cx: &Cx<'_>, peer: u32) -> bool {
    cx.version_of(peer) >= 1
}

/// The release of this program, and a number that grows whenever a build of it writes states differently.
const RELEASE: &str = concat!(env!("CARGO_PKG_VERSION"), "+1");

fn outvoted(from: u64, to: u64) -> String {
    format!(
        "this server's state differs from that of most others since a slot from {from} to {to}, \
         because an older copy of some server's files was brought back or the service is not \
         deterministic: start with an empty directory, then send `replace ID` to another server"
    )
}
