//! Crash points for the commit lab. A client arms one with a command such as `crashAfterVote`, and
//! it applies to a single transaction. Paxos Commit has no pre-commit, so there `crashAfterAck`
//! crashes a server after it has replied as an acceptor.

use crate::command::CrashPoint;
use crate::servers::Servers;
use core::mem::take;

/// A coordinator's crash partway through a broadcast: the first slot (position in the order of
/// transactions) to which it applies, and the servers that still receive the message.
type Partial = Option<(u64, Servers)>;

/// The armed crash points. A participant's crash point applies to the next transaction on which
/// another server requests its vote. A coordinator's applies to the next transaction that it
/// coordinates.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ArmedCrashes {
    pub(crate) before_vote: bool,
    pub(crate) after_vote: bool,
    after_ack: bool,
    /// The slot of the transaction that this server acknowledges last before it crashes.
    last_ack: Option<u64>,
    vote_req: Partial,
    pre_commit: Partial,
    commit: Partial,
}

impl ArmedCrashes {
    /// Arms a crash point. A coordinator's crash point applies only from the slot `first` on.
    pub(crate) fn arm(&mut self, point: CrashPoint, first: u64) {
        match point {
            CrashPoint::BeforeVote => self.before_vote = true,
            CrashPoint::AfterVote => self.after_vote = true,
            CrashPoint::AfterAck => self.after_ack = true,
            CrashPoint::VoteReq(ids) => self.vote_req = Some((first, ids)),
            CrashPoint::PreCommit(ids) => self.pre_commit = Some((first, ids)),
            CrashPoint::Commit(ids) => self.commit = Some((first, ids)),
        }
    }

    /// Binds an armed `crashAfterAck` to `slot`, for which another server has just requested a
    /// vote. If that transaction aborts, the crash does not carry over to a later one.
    pub(crate) fn vote_requested(&mut self, slot: u64) {
        self.last_ack = if take(&mut self.after_ack) {
            Some(slot)
        } else {
            // An earlier transaction in this slot died with its coordinator.
            self.last_ack.filter(|last| *last != slot)
        };
    }

    /// Returns whether to crash after the acknowledgement of the transaction in this slot.
    pub(crate) fn is_last_ack(&self, slot: u64) -> bool {
        self.last_ack == Some(slot)
    }

    /// If the coordinator must crash while it sends the vote request for `slot`, disarms that crash
    /// point and returns the servers that still receive the request.
    pub(crate) fn vote_req(&mut self, slot: u64) -> Option<Servers> {
        take_due(&mut self.vote_req, slot)
    }

    /// If the coordinator must crash while it sends the pre-commit for `slot`, disarms that crash
    /// point and returns the servers that still receive the pre-commit.
    pub(crate) fn pre_commit(&mut self, slot: u64) -> Option<Servers> {
        take_due(&mut self.pre_commit, slot)
    }

    /// If the coordinator must crash while it sends the commit for `slot`, disarms that crash point
    /// and returns the servers that still receive the commit.
    pub(crate) fn commit(&mut self, slot: u64) -> Option<Servers> {
        take_due(&mut self.commit, slot)
    }

    /// Disarms the coordinator's crash points that the finished transaction in `slot` did not
    /// reach.
    pub(crate) fn coordinated(&mut self, slot: u64) {
        for point in [&mut self.vote_req, &mut self.pre_commit, &mut self.commit] {
            take_due(point, slot);
        }
    }
}

fn take_due(point: &mut Partial, slot: u64) -> Option<Servers> {
    let due = point.take_if(|(first, _)| *first <= slot);
    due.map(|(_, servers)| servers)
}
