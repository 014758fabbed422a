//! Membership changes: adding, removing or replacing a voter. Operators request them, and so does
//! an in-memory server that has lost its state in a restart. The requesting server computes the new
//! membership and keeps proposing it until the log satisfies the request.

use crate::event::PaxosEvent;
use crate::message::Message;
use crate::reasons::Unanswered;
use crate::requests::RETRY;
use crate::rules::Rules;
use crate::value::Value;
use crate::{Cx, MAX_VALUE_LEN, Paxos};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Change, Members};
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_store::replica::state_machine::StateMachine;

/// How long a change may take before its client is told that there is no quorum, before
/// `client_timeout` extends the limit.
const TIMEOUT: Duration = Duration::from_millis(2_000);

/// How long a lack of voters must last before [`PaxosEvent::VotesLost`] is emitted. The value is
/// scaled up if the failure detector's timeout is above its default.
const VOTES_LOST: Duration = Duration::from_millis(2_000);

/// The membership events already emitted, so that none is repeated.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reported {
    /// The slot at which the last reported membership takes effect.
    members: u64,
    /// Whether it was reported that this server has no vote.
    no_vote: bool,
    /// Since when too few of the members that are up have a vote, and whether that was reported.
    votes_lost: Option<(Instant, bool)>,
}

/// A membership change that an operator requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MembershipRequest {
    /// `add ID`: the server becomes a member.
    Add(u32),
    /// `remove ID`: the server is no longer a member.
    Remove(u32),
    /// `replace ID`: gives a member its vote back after it lost its disk. Votes count from its
    /// current disk, and no longer from the previous one.
    Replace(u32),
}

/// A change in progress.
#[derive(Clone, Debug, Hash)]
pub(crate) struct PendingChange {
    /// The client that requested the change; `None` if this server requested it itself.
    client: Option<Conn>,
    request: MembershipRequest,
    since: Instant,
    /// When the change was last sent to the leader, and the starting slot of the membership on
    /// which it was based.
    sent: Option<(Instant, u64)>,
}

impl MembershipRequest {
    pub(crate) fn parse(word: &str, arguments: &str) -> Result<Self, String> {
        let arguments = arguments.trim();
        let Ok(id) = arguments.parse() else {
            return Err(format!(
                "{word} {arguments:?}: expected the id of a server, as in {word} 2"
            ));
        };
        Ok(match word {
            "add" => Self::Add(id),
            "remove" => Self::Remove(id),
            _ => Self::Replace(id),
        })
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the members that a change requires; `None` if the latest members satisfy it already.
    fn resulting_members(&self, request: MembershipRequest) -> Result<Option<Members>, String> {
        let mut members = (**self.state.memberships.latest()).clone();
        let (MembershipRequest::Add(id)
        | MembershipRequest::Remove(id)
        | MembershipRequest::Replace(id)) = request;
        let group = self.consensus.group();
        let last = group.peers().len() - 1;
        if id as usize > last {
            return Err(format!("no server {id}: the grid has servers 0 to {last}"));
        }
        let known = members.disk(id);
        let disk = group.disk_of(id);
        match (request, known) {
            (MembershipRequest::Remove(_), None) => return Ok(None),
            (MembershipRequest::Remove(_), Some(_)) => members.remove(id),
            (MembershipRequest::Replace(_), None) => {
                return Err(format!("server {id} is not a member: use add {id}"));
            }
            (MembershipRequest::Add(_), Some(known))
                if known != 0 && disk != 0 && known != disk =>
            {
                return Err(format!(
                    "server {id} is a member with another disk: if that one is lost, use replace {id}"
                ));
            }
            (MembershipRequest::Add(_), Some(_)) => return Ok(None),
            _ if disk == 0 => return Err(format!("server {id} is not up: start it first")),
            _ if known == Some(disk) => return Ok(None),
            _ => members.insert(id, disk),
        }
        if members.is_empty() {
            return Err("the last member cannot be removed: add another one first".into());
        }
        let up = members.ids().filter(|id| group.disk_of(*id) != 0).count();
        let all = members.ids().count();
        if up > all / 2 {
            Ok(Some(members))
        } else {
            Err(format!(
                "only {up} of the {all} new members are up: expected a majority"
            ))
        }
    }

    /// Starts a membership change. The caller must have completed a linearizable read, so that this
    /// server knows all previous changes.
    pub(crate) fn begin_change(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        request: MembershipRequest,
    ) {
        if self.pending_change.is_some() {
            let reason = "another membership change is in progress: try again later";
            return cx.refuse_with(client, ErrorCode::Unavailable, reason);
        }
        self.block_client(client);
        self.set_pending_change(cx, Some(client), request);
        self.advance_change(cx);
    }

    #[cold]
    fn set_pending_change(
        &mut self,
        cx: &Cx<'_>,
        client: Option<Conn>,
        request: MembershipRequest,
    ) {
        self.pending_change = Some(PendingChange {
            client,
            request,
            since: cx.now(),
            sent: None,
        });
    }

    /// Returns whether this server is a member that forgot its promises and wants its vote back.
    pub(crate) fn wants_vote(&self) -> bool {
        let members = self.state.memberships.latest();
        self.rejoins
            && members.disk(self.id).is_some()
            && !self.consensus.group().votes(members, self.id)
    }

    /// Requests this server's vote back, once it has learned everything that its leader knows to be
    /// decided.
    pub(crate) fn rejoin(&mut self, cx: &Cx<'_>) {
        let frontier = self.frontier();
        let group = self.consensus.group();
        let leader = group.leader().map(|id| &group.peers()[id as usize]);
        if self.pending_change.is_none()
            && self.wants_vote()
            && leader.is_some_and(|leader| leader.status.frontier <= frontier)
        {
            self.set_pending_change(cx, None, MembershipRequest::Replace(self.id));
        }
    }

    /// Drives the pending membership change: replies to the client if the change has taken effect,
    /// failed or timed out, and otherwise sends or resends it to the leader.
    #[cold]
    pub(crate) fn advance_change(&mut self, cx: &mut Cx<'_>) {
        let Some(pending) = &self.pending_change else {
            return;
        };
        let now = cx.now();
        let client = pending.client;
        let sent = pending.sent;
        let timeout = self.client_timeout(TIMEOUT);
        let late = now.since(pending.since) >= timeout;
        let after = self.state.memberships.since();
        let reply = match self.resulting_members(pending.request) {
            Err(reason) => Err((ErrorCode::Rejected, reason)),
            Ok(None) if after <= self.frontier() => Ok("ok"),
            Ok(_) if late => Err((
                ErrorCode::Uncertain,
                format!(
                    "{} {timeout}, but may be decided later: see `status`",
                    Unanswered::Undecided.text()
                ),
            )),
            Ok(None) => return,
            Ok(Some(members)) => {
                if sent.is_none_or(|(at, of)| {
                    of != after || now.since(at) >= self.times.patience(RETRY)
                }) {
                    let value =
                        <Value as chatroom_consensus::Value>::of(&Change { after, members });
                    self.request_change(cx, after, value);
                }
                return;
            }
        };
        self.pending_change = None;
        if let Some(client) = client {
            match reply {
                Ok(reply) => self.reply(cx, client, reply),
                Err((code, reason)) => cx.refuse_with(client, code, &reason),
            }
            self.unblock_client(cx, client);
        }
    }

    fn request_change(&mut self, cx: &mut Cx<'_>, after: u64, value: Value) {
        if let Some(pending) = &mut self.pending_change {
            pending.sent = Some((cx.now(), after));
        }
        if let Some((to, hops)) = self.route_to_leader() {
            self.send(cx, to, &Message::Change(hops, value));
        }
    }

    /// Proposes a server's change of the members, or forwards it to the leader.
    pub(crate) fn handle_change(&mut self, cx: &mut Cx<'_>, peer: u32, hops: u8, value: Value) {
        if self.consensus.leads().is_some() {
            // The change must fit into the largest value that every peer accepts.
            let fits = value.bytes().len() <= MAX_VALUE_LEN;
            if let Some(change) = value.change().filter(|_| fits) {
                self.consensus.propose_change(change);
            }
        } else if let Some(leader) = self
            .consensus
            .group()
            .leader()
            .filter(|id| *id != peer && hops > 0)
        {
            self.send(cx, leader, &Message::Change(0, value));
        }
    }

    /// Reports the members if they have changed.
    pub(crate) fn report_members(&mut self, cx: &mut Cx<'_>) {
        let memberships = &self.state.memberships;
        let members = Arc::clone(memberships.latest());
        let since = memberships.since();
        if since == self.reported.members {
            return;
        }
        self.reported.members = since;
        cx.emit(PaxosEvent::Members { since, members });
    }

    /// Reports once that this server has no vote, if it knows a leader, has caught up, and will not
    /// request its vote back by itself.
    pub(crate) fn report_vote(&mut self, cx: &mut Cx<'_>) {
        let members = self.state.memberships.latest();
        // A server that requests its vote back by itself needs no operator.
        if self.consensus.group().votes(members, self.id) || self.wants_vote() {
            self.reported.no_vote = false;
        } else if !self.reported.no_vote
            && self.consensus.knows_leader()
            && !self.consensus.is_behind()
        {
            self.reported.no_vote = true;
            let server = self.id;
            let member = members.disk(self.id).is_some();
            cx.emit(PaxosEvent::NoVote { server, member });
        }
    }

    /// Reports once that the members cannot decide although enough of them are up, because too many
    /// lost their disks.
    pub(crate) fn report_lost_votes(&mut self, cx: &mut Cx<'_>) {
        if self.consensus.knows_leader()
            || self.consensus.has_quorum()
            || self.consensus.is_behind()
        {
            self.reported.votes_lost = None;
            return;
        }
        let members = self.state.memberships.at(self.frontier());
        let group = self.consensus.group();
        let up: Vec<_> = members.ids().filter(|id| group.disk_of(*id) != 0).collect();
        if up.len() < group.quorum(members) {
            self.reported.votes_lost = None;
            return;
        }
        let servers = up.into_iter().filter(|id| !group.votes(members, *id));
        let servers = servers.collect();
        let (since, reported) = self.reported.votes_lost.get_or_insert((cx.now(), false));
        // Wait before warning: this server may be about to learn of a membership change.
        if !*reported && cx.now().since(*since) >= self.times.patience(VOTES_LOST) {
            *reported = true;
            let durable = !self.rejoins;
            cx.emit(PaxosEvent::VotesLost { servers, durable });
        }
    }
}
