//! Known Raft bugs, for the simulator to find. A wrapper injects them by changing a server's input
//! or state, so that the algorithm's own files contain none of them.
//!
//! Sources are GitHub issues and pull requests (`owner/repository#number`), Ongaro's dissertation,
//! and the "Students' Guide to Raft" from MIT's course 6.824.

use super::super::clients::Request;
use super::super::message::{Body, Message};
use super::super::{Context, Options, Raft, RaftEvent, Role};
use chatroom_core::{CloseReason, Config, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Instant, Volume, VolumeId};
use std::mem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub(in super::super) enum Bug {
    /// A candidate counts a vote from an earlier term (ktoso/akka-raft#45; Students' Guide, "Term
    /// confusion").
    StaleVoteCounted,
    /// An append in the current term clears the receiver's vote (microsoft/CCF#8094,
    /// ktoso/akka-raft#56).
    VoteForgotten,
    /// The vote does not survive a restart (dissertation, §3.8; wenweihu86/raft-java#57).
    VoteUnstored,
    /// A vote is sent before it is durable (robustmq/robustmq#2039).
    VoteBeforeSync,
    /// Neither the term nor the vote survives a restart (bakwc/PySyncObj#202).
    TermUnstored,
    /// Voters compare logs by length alone (Students' Guide, "Incorrect RPC handlers").
    LongestLogWins,
    /// A candidate whose election times out starts no new one (Students' Guide, "Livelocks").
    ElectionNotRetried,
    /// A follower acknowledges entries before they are durable (deventlab/d-engine#447).
    AckBeforeSync,
    /// A leader counts its own copy of an entry before it is durable (deventlab/d-engine#329).
    LeaderCountsUnsynced,
    /// A leader commits an entry of an earlier term by counting replicas, as in the Raft paper's
    /// Figure 8 (logcabin/logcabin#44, async-raft/async-raft#108).
    OldTermCommitted,
    /// A follower does not check the previous entry's term in a heartbeat (Students' Guide, "The
    /// importance of details").
    HeartbeatUnchecked,
    /// A follower commits entries beyond those that the append has verified (Students' Guide,
    /// "Incorrect RPC handlers").
    CommitPastMatch,
    /// A leader takes an acknowledgement to cover everything sent so far (Students' Guide, "Term
    /// confusion").
    MatchFromNext,
    /// Recovery brings back truncated entries (etcd-io/etcd#22442, where it takes a snapshot too).
    TruncationUnreplayed,
    /// A leader serves reads without confirming that it still leads (dissertation, §6.4).
    ReadUnconfirmed,
    /// A new leader serves reads before it has committed an entry (etcd-io/etcd#7331,
    /// RedisLabs/redisraft#22).
    ReadBeforeNoOp,
    /// A delayed reply to an earlier heartbeat confirms a read (antflydb/antfly#599).
    OldAckConfirmsRead,
    /// A write is acknowledged when its index commits, even with another leader's entry (Students'
    /// Guide, "Applying client operations").
    ReplyByIndex,
}

/// A server that may have a bug. Without one, every call goes to [`Raft`] unchanged.
#[derive(Debug)]
pub(in super::super) struct Breakable {
    pub(super) raft: Raft,
    bug: Option<Bug>,
}

impl Breakable {
    fn injects(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Simulates a missing check by changing the message so that the check passes.
    fn misread(&self, from: u32, message: &mut Message) {
        let Raft { log, role, .. } = &self.raft;
        match (self.bug, &mut message.body, role) {
            (Some(Bug::StaleVoteCounted), Body::Vote, _) => {
                message.term = message.term.max(log.term)
            }
            (Some(Bug::LongestLogWins), Body::RequestVote { last }, _) => {
                last.term = log.last().term
            }
            (Some(Bug::HeartbeatUnchecked), Body::Append(append), _) => {
                if append.entries.is_empty()
                    && let Some(own) = log.position(append.previous.index)
                {
                    append.previous = own;
                }
            }
            (Some(Bug::MatchFromNext), Body::Accepted { index, .. }, Role::Leader(leader)) => {
                *index = leader.replicas[from as usize].sent;
            }
            (Some(Bug::OldAckConfirmsRead), Body::Accepted { round, .. }, Role::Leader(leader)) => {
                *round = leader.round;
            }
            _ => {}
        }
    }
}

impl Protocol for Breakable {
    const WORD: &'static str = Raft::WORD;
    const VOLUMES: &'static [Volume] = Raft::VOLUMES;
    const FLUSHES: bool = Raft::FLUSHES;
    type Event = RaftEvent;
    type Options = (Options, Option<Bug>);
    type Command<'a> = Request;

    fn new(config: &Config<Self::Options>) -> Self {
        let (protocol, bug) = config.protocol.clone();
        let raft = Raft::new(&Config {
            protocol,
            ..Config::new(config.id, config.servers)
        });
        Self { raft, bug }
    }

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        let keeps_tail = self.injects(Bug::TruncationUnreplayed);
        let before = keeps_tail.then(|| self.raft.log.entries.clone());
        self.raft.recovered(volume, number, record);
        let log = &mut self.raft.log;
        if let Some(before) = before {
            log.entries
                .extend(before.into_iter().skip(log.entries.len()));
        } else if self.bug == Some(Bug::VoteUnstored) {
            log.vote = None;
        } else if self.bug == Some(Bug::TermUnstored) {
            (log.term, log.vote) = (0, None);
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        if self.bug.is_none() || peer == cx.id() {
            return self.raft.message(cx, peer, conn, body);
        }
        let mut message = Message::parse(body).ok_or(CloseReason::Malformed)?;
        self.misread(peer, &mut message);

        let old_vote = (self.raft.log.term, self.raft.log.vote);
        let keeps_writes = self.injects(Bug::ReplyByIndex);
        let kept = keeps_writes.then(|| mem::take(&mut self.raft.clients.writes));
        let result = self.raft.receive(cx, peer, message.clone());
        self.raft.clients.writes.extend(kept.unwrap_or_default());
        result?;

        let term = self.raft.log.term;
        // The correct reply follows after the sync, and is then a harmless duplicate.
        let mut reply_early = |body| Message { term, body }.send(cx, peer);
        if self.injects(Bug::VoteBeforeSync)
            && self.raft.log.vote == Some(peer)
            && old_vote != (term, Some(peer))
        {
            reply_early(Body::Vote);
        }
        if let Body::Append(append) = message.body
            && message.term == term
        {
            if self.injects(Bug::AckBeforeSync) && self.raft.log.contains(append.previous) {
                let index = append.previous.index + append.entries.len();
                let round = append.round;
                reply_early(Body::Accepted { index, round });
            }
            if self.injects(Bug::VoteForgotten) {
                self.raft.log.vote = None;
            }
            if self.injects(Bug::CommitPastMatch) && self.raft.log.contains(append.previous) {
                let last = self.raft.log.last().index;
                self.raft.commit_up_to(cx, append.commit.min(last));
            }
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_>, client: Conn, request: Request) {
        self.raft.command(cx, client, request);
        match (self.bug, self.raft.clients.reads.last_mut()) {
            (Some(Bug::ReadUnconfirmed), Some(read)) => read.round = 0,
            (Some(Bug::ReadBeforeNoOp), Some(read)) => read.index = self.raft.commit,
            _ => {}
        }
    }

    fn timeout(&mut self, cx: &mut Context<'_>) {
        let is_candidate = matches!(self.raft.role, Role::Candidate { .. });
        if is_candidate && self.injects(Bug::ElectionNotRetried) {
            self.raft.reset_election_timer(cx);
        } else {
            self.raft.timeout(cx);
        }
    }

    fn flush(&mut self, cx: &mut Context<'_>) {
        if self.injects(Bug::LeaderCountsUnsynced) {
            let result = self
                .raft
                .on_accepted(cx.id(), self.raft.log.last().index, 0);
            result.expect("a server has its own last entry");
        }
        if self.injects(Bug::OldTermCommitted)
            && let Role::Leader(leader) = &self.raft.role
        {
            self.raft.commit_up_to(cx, leader.replicated_index());
        }
        self.raft.flush(cx);
    }

    fn refusal(&self) -> Option<&str> {
        self.raft.refusal()
    }

    fn start(&mut self, cx: &mut Context<'_>) {
        self.raft.start(cx);
    }

    fn longest_command(limits: &Limits) -> usize {
        Raft::longest_command(limits)
    }

    fn parse(limits: &Limits, line: &str) -> Result<Request, String> {
        Raft::parse(limits, line)
    }

    fn needed_role(request: &Request) -> chatroom_machine::Role {
        Raft::needed_role(request)
    }

    fn owes(&self, client: Conn) -> bool {
        self.raft.owes(client)
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.raft.next_timeout()
    }
}
