//! Handles an acceptor that has lost its disk. Together with an acceptor that missed a decision, it
//! could form a quorum that knows nothing of that decision. So it abstains until it has learned
//! from the others everything that it may have accepted.
//!
//! An acceptor cannot tell a lost disk from a first start by itself. It takes part as usual until
//! it connects to a peer that remembers its earlier state.

use super::PaxosCommit;
use super::leader::Role;
use crate::Cx;
use crate::rules::Rules;

/// The log records that mark the start (`ABSTAINS`) and the end (`ACCEPTS`) of abstention.
pub(super) const ABSTAINS: &str = "abstains";
pub(super) const ACCEPTS: &str = "accepts";

impl<R: Rules> PaxosCommit<R> {
    /// Starts abstaining if a peer has just revealed that this acceptor has lost its disk.
    pub(super) fn detect_lost_disk(&mut self, cx: &mut Cx<'_>) {
        if cx.has_lost_files() && !self.knows_of_loss && self.id < self.acceptors() {
            self.knows_of_loss = true;
            self.abstains = true;
            self.role = Role::Follower;
            self.announced = false;
            self.waits = None;
            self.journal.store(cx, ABSTAINS);
        }
    }

    /// Returns whether this acceptor abstains although all servers have reported their status. It
    /// then resumes after a timeout: nobody else could know more, and if several acceptors have
    /// lost their disks, no leader may ever emerge.
    pub(super) fn abstains_among_all(&self) -> bool {
        self.abstains && self.statuses.len() as u32 + 1 == self.servers
    }

    /// Stops abstaining once this acceptor has applied all slots that the leader has seen in use. A
    /// sole acceptor stops as soon as all servers have reported, since no other can lead.
    pub(super) fn accept_if_caught_up(&mut self, cx: &mut Cx<'_>) {
        let leader = self.ballot_owner().filter(|status| status.leads);
        let has_caught_up = leader.is_some_and(|status| self.next >= status.free);
        if self.abstains && has_caught_up || self.abstains_among_all() && self.faults == 0 {
            self.accept_again(cx);
        }
    }

    pub(super) fn accept_again(&mut self, cx: &mut Cx<'_>) {
        self.abstains = false;
        self.waits = None;
        // The learned decisions must be durable before the record that ends the abstention.
        self.record_decisions(cx);
        self.journal.store(cx, ACCEPTS);
        // This acceptor may have promised the ballot before its loss, or a candidate may be
        // waiting.
        let owner = self.server_of(self.ballot);
        if self.ballot > 0 && owner != self.id {
            self.handle_prepare(cx, owner, self.ballot, 0);
        }
    }
}
