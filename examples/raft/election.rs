//! Terms and leader election (§3.4).

use super::log::Position;
use super::message::Body;
use super::replication::{HEARTBEAT, Leader};
use super::{Context, Raft, RaftEvent, Role};
use chatroom_machine::Duration;
use std::collections::BTreeSet;

impl Raft {
    /// Becomes a follower in a newer term.
    pub(super) fn enter_term(&mut self, cx: &mut Context<'_>, term: u64) {
        // Other roles keep their timer, or a candidate that cannot win could keep delaying them.
        if let Role::Leader(_) = self.role {
            cx.emit(RaftEvent::Deposed { term });
            self.clients.abandon(cx);
            self.reset_election_timer(cx);
        }
        self.role = Role::Follower { leader: None };
        self.log.set_term_and_vote(cx, term, None);
    }

    /// Starts an election. The candidate's own vote counts once it is durable, like any other.
    pub(super) fn campaign(&mut self, cx: &mut Context<'_>) {
        let id = cx.id();
        let term = self.log.term.saturating_add(1);
        cx.emit(RaftEvent::Campaigning { term });
        let votes = BTreeSet::new();
        self.role = Role::Candidate { votes };
        self.log.set_term_and_vote(cx, term, Some(id));
        self.reset_election_timer(cx);
        self.send_when_durable(cx, id, Body::Vote);
        let last = self.log.last();
        for peer in (0..cx.servers()).filter(|peer| *peer != id) {
            self.send_when_durable(cx, peer, Body::RequestVote { last });
        }
    }

    /// Votes at most once per term, and only for a candidate whose log is at least as up to date as
    /// this server's. The winner therefore has every committed entry (§3.6.1).
    pub(super) fn on_request_vote(&mut self, cx: &mut Context<'_>, candidate: u32, last: Position) {
        if self.log.vote.is_none() && last >= self.log.last() {
            let term = self.log.term;
            cx.emit(RaftEvent::Voted { term, candidate });
            self.log.set_term_and_vote(cx, term, Some(candidate));
            self.reset_election_timer(cx);
            self.send_when_durable(cx, candidate, Body::Vote);
        }
    }

    pub(super) fn on_vote(&mut self, cx: &mut Context<'_>, voter: u32) {
        let Role::Candidate { votes } = &mut self.role else {
            return;
        };
        votes.insert(voter);
        if votes.len() > cx.servers() as usize / 2 {
            let term = self.log.term;
            cx.emit(RaftEvent::Elected { term });
            self.role = Role::Leader(Leader::new(cx.servers(), self.log.last().index));
            self.timer = Some(cx.now() + HEARTBEAT);
            // Committing this no-op also commits whatever earlier leaders left in the log.
            self.propose(cx, None);
        }
    }

    /// Draws a random timeout, which makes split votes rare.
    pub(super) fn reset_election_timer(&mut self, cx: &mut Context<'_>) {
        let shortest = self.options.election_timeout.as_micros();
        let timeout = Duration::from_micros(cx.random_between(shortest, 2 * shortest));
        self.timer = Some(cx.now() + timeout);
    }
}
