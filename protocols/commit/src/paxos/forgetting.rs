//! An acceptor that has lost its files. With one that missed a decision it would be a quorum that knows nothing
//! of that decision, so it abstains until it has learned from the others what it may have accepted.
//!
//! Only peers can tell it from one that starts for the first time. Until it is linked with a peer that
//! remembers it, it takes part.

use super::PaxosCommit;
use super::leader::Role;
use crate::Cx;
use crate::rules::Rules;

/// The records with which an acceptor begins to abstain, and takes part again.
pub(super) const ABSTAINS: &str = "abstains";
pub(super) const ACCEPTS: &str = "accepts";

impl<R: Rules> PaxosCommit<R> {
    /// Begins to abstain if a peer has just reminded this acceptor of its lost files.
    pub(super) fn notice_lost_files(&mut self, cx: &mut Cx<'_>) {
        if cx.has_lost_files() && !self.knows_of_loss && self.id < self.acceptors() {
            (self.knows_of_loss, self.abstains) = (true, true);
            (self.role, self.announced, self.waits) = (Role::Follower, false, None);
            self.journal.store(cx, ABSTAINS);
        }
    }

    /// Returns whether it abstains although all servers have reported, so that nobody else could know more.
    /// It then waits only for a while: several acceptors may have lost their files.
    pub(super) fn abstains_among_all(&self) -> bool {
        self.abstains && self.statuses.len() as u32 + 1 == self.servers
    }

    /// Takes part again once it has all slots of which a leader knew, or at once if there can be no other leader.
    pub(super) fn accept_if_caught_up(&mut self, cx: &mut Cx<'_>) {
        let leader = self.ballot_owner().filter(|status| status.leads);
        let has_caught_up = leader.is_some_and(|status| self.next >= status.free);
        if self.abstains && has_caught_up || self.abstains_among_all() && self.faults == 0 {
            self.accept_again(cx);
        }
    }

    pub(super) fn accept_again(&mut self, cx: &mut Cx<'_>) {
        (self.abstains, self.waits) = (false, None);
        // What it has learned is durable before it.
        self.record_decisions(cx);
        self.journal.store(cx, ACCEPTS);
        // It may have promised this ballot before, or a candidate waits for its promise.
        let owner = self.server_of(self.ballot);
        if self.ballot > 0 && owner != self.id {
            self.handle_prepare(cx, owner, self.ballot, 0);
        }
    }
}
