//! Queries that are answered from the state, without a log entry. Linearizable ones use the read
//! index of Ongaro's thesis (2014, section 6.4), and rely on no clock.
//!
//! A server asks the leader how far it must apply the log before it answers. The leader notes its
//! first undecided slot, and replies with it once a majority has confirmed that they promised no
//! higher ballot. Requests that arrive during such a round share the next one.
//!
//! A query is *due* once the log is applied far enough. Due queries are answered round-robin
//! between clients, in passes with a byte budget, so that large replies cannot starve other work.

use crate::change::MembershipRequest;
use crate::message::{Message, PaxosMessage, ReadId};
use crate::requests::{OVERHEAD, RETRY};
use crate::rules::Rules;
use crate::{Command, Cx, ErrorCode, Paxos};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Attempt, Ballot, Members, Votes};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_replica::state_machine::{Consistency, Request, StateMachine};

/// The limit for queries and the commands that wait behind them, in bytes. Beyond it, the
/// server stops reading from its clients.
const MAX_HELD: usize = 4 << 20;
/// The maximum number of queries that are ready to answer but deferred by the byte budget. Above
/// it, the server stops reading from its clients.
const MAX_DUE: usize = 32 << 10;
/// How many bytes of replies one pass writes before the server turns to other input.
const PASS_BUDGET: usize = 128 << 10;
/// How long a watch [waits for a change](StateMachine::has_no_news). The empty reply after this
/// time tells the client that the server is alive and has a quorum.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The error for a query that has timed out.
const NO_QUORUM: &str = "no quorum: try again later, or use another server";
/// The error for a command that timed out before it was sent to the leader.
const NOT_SENT: &str = "no quorum: the command has no effect. Send it again later, or to another \
                        server";

/// The pending queries of this server's clients, and the commands that wait behind them.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    /// The queries that wait for a read index or for the log to be applied, in order of arrival.
    queue: VecDeque<Read>,
    /// The sequence number of the last read index request, and when it was sent.
    pub(crate) sent: (u64, Attempt),
    /// The sequence number of the last read index request that the leader answered.
    answered: u64,
    /// The clients that wait for an answer.
    blocked: BTreeMap<Conn, Blocked>,
    /// The number of unanswered queries for which the log is applied far enough.
    due: usize,
    /// Whether the last pass used up its byte budget and left queries unanswered.
    pub(crate) has_backlog: bool,
    /// The client served last; the next round-robin pass starts after it.
    last: Option<Conn>,
    /// The bytes of replies written in the current pass.
    written: usize,
    /// The size of the queued queries and the commands behind them, in bytes. Queries that are
    /// ready to answer are excluded, or one client that reads no replies could block input from all
    /// others. Backpressure on that client's own connection bounds those.
    size: usize,
    /// When this server last saw the group make progress: a read index arrived, or a command of one
    /// of its clients was decided.
    pub(crate) progress: Instant,
    /// The leader's side of the read index protocol.
    pub(crate) rounds: Rounds,
}

/// A client that waits for an answer.
#[derive(Clone, Debug, Default, Hash)]
struct Blocked {
    /// The number of this client's unanswered queries.
    queries: usize,
    /// Queries for which the log is applied far enough. They wait for the next pass, for a watched
    /// change, or for the client to read earlier replies.
    due: VecDeque<Read>,
    /// Whether further queries may be pipelined behind the pending ones. They may not behind a
    /// membership change.
    is_open: bool,
    /// The commands behind the queries, which take effect after them.
    held: VecDeque<Held>,
}

/// A command held back until its client's earlier queries are answered, and its arrival time.
#[derive(Clone, Debug, Hash)]
struct Held(Command<'static>, Instant);

#[derive(Clone, Debug, Hash)]
struct Read {
    client: Conn,
    query: Query,
    /// The sequence number of the client's last command before this query, which must complete
    /// first; 0 if none was pending.
    after: u64,
    /// The sequence number of the read index request that covers this query.
    number: u64,
    /// This server must have applied all slots below this one. `None` until the leader has
    /// answered.
    slot: Option<u64>,
    since: Instant,
}

/// The kinds of queries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Query {
    /// A query for the service.
    Service(String),
    /// `alive`: which servers are up.
    Alive,
    /// `status`: the status of this server.
    Status,
    /// An invalid line. The answer says what was wrong with it.
    Refused(String),
    /// `add`, `remove` or `replace`: a change of the members, which begins by reading the current
    /// ones.
    Change(MembershipRequest),
}

impl Query {
    /// Returns the bytes that the query counts against queue limits: its text plus a fixed
    /// overhead.
    fn size(&self) -> usize {
        let text = match self {
            Self::Service(text) | Self::Refused(text) => text.len(),
            Self::Alive | Self::Status | Self::Change(_) => 0,
        };
        text + OVERHEAD
    }
}

/// The rounds in which a leader confirms that it still leads, one at a time.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Rounds {
    /// The number of the last round.
    number: u64,
    /// The round in progress.
    open: Option<Round>,
    /// The requests for the next round, by server: the peer that sent or forwarded the request, the
    /// epoch and the number.
    waiting: BTreeMap<u32, (u32, u64, u64)>,
}

#[derive(Clone, Debug, Hash)]
struct Round {
    /// The read index: the leader's first undecided slot when the round began.
    slot: u64,
    /// The voters of `slot`. A newer leader cannot decide anything without a majority of them.
    members: Arc<Members>,
    confirmed: Votes,
    requests: BTreeMap<u32, (u32, u64, u64)>,
}

impl Reads {
    pub(crate) const fn are_full(&self) -> bool {
        self.size >= MAX_HELD || self.has_backlog && self.due >= MAX_DUE
    }

    /// Returns whether a client waits for an answer.
    pub(crate) fn blocks(&self, client: Conn) -> bool {
        self.blocked.contains_key(&client)
    }
}

impl Read {
    /// Returns whether this query is a long poll that should keep waiting for a change. The state
    /// machine may rewrite the query, which changes its size.
    fn awaits_change(&mut self, now: Instant, machine: &impl StateMachine) -> bool {
        match &mut self.query {
            Query::Service(query) => {
                machine.has_no_news(query) && now.since(self.since) < LONG_POLL_TIMEOUT
            }
            Query::Alive | Query::Status | Query::Refused(_) | Query::Change(_) => false,
        }
    }
}

impl Blocked {
    /// Returns whether a command may join the queries in the queue.
    const fn admits(&self, command: &Command<'_>) -> bool {
        self.is_open && command.is_query()
    }
}

impl Rounds {
    pub(crate) fn waits(&self) -> bool {
        self.open.is_none() && !self.waiting.is_empty()
    }

    /// Returns the `Confirm` message of the round in progress, for resending.
    pub(crate) fn confirm_request(&self, ballot: Ballot) -> Option<Message<'static>> {
        let number = self.number;
        self.open
            .is_some()
            .then_some(Message::Confirm(ballot, number))
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Answers a query at once if its consistency level and the order of replies allow it, and
    /// queues it otherwise.
    pub(crate) fn handle_query(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        consistency: Consistency,
        query: Query,
        since: Instant,
    ) {
        let after = self.requests.last_of(client);
        let settled =
            !self.reads.blocks(client) && (after.is_none() || consistency == Consistency::Local);
        let (number, slot) = match consistency {
            Consistency::Local | Consistency::ReadYourWrites if settled => {
                return self.answer_query(cx, client, &query);
            }
            Consistency::Local | Consistency::ReadYourWrites => (0, Some(0)),
            Consistency::Linearizable => (self.reads.sent.0 + 1, None),
        };
        self.reads.size += query.size();
        let blocked = self.reads.blocked.entry(client).or_default();
        blocked.queries += 1;
        blocked.is_open = !matches!(query, Query::Change(_));
        self.reads.queue.push_back(Read {
            client,
            query,
            after: after.unwrap_or(0),
            number,
            slot,
            since,
        });
        if slot.is_none() {
            self.request_read_index(cx);
        }
    }

    /// Holds back a command while its client has unanswered queries, or returns it if it can run
    /// now. A query directly behind other queries can run, so that they share a read index request.
    pub(crate) fn hold_if_blocked<'a>(
        &mut self,
        cx: &Cx<'_>,
        client: Conn,
        command: Command<'a>,
    ) -> Option<Command<'a>> {
        let Some(blocked) = self.reads.blocked.get_mut(&client) else {
            return Some(command);
        };
        if blocked.held.is_empty() && blocked.admits(&command) {
            return Some(command);
        }
        self.reads.size += command.size();
        blocked.held.push_back(Held(command.into_owned(), cx.now()));
        None
    }

    /// Requests a read index for the queries that arrived since the last request. Only one request
    /// is in flight at a time.
    fn request_read_index(&mut self, cx: &mut Cx<'_>) {
        let (sent, answered) = (self.reads.sent.0, self.reads.answered);
        let newest = self
            .reads
            .queue
            .iter()
            .rev()
            .find(|read| read.slot.is_none());
        if answered == sent && newest.is_some_and(|read| read.number > sent) {
            self.reads.sent = (sent + 1, Attempt::first(cx.now()));
            self.resend_read_request(cx);
        }
    }

    /// Repeats the last request, which may have been lost or sent to a former leader.
    pub(crate) fn resend_read_request(&mut self, cx: &mut Cx<'_>) {
        // Before the epoch is durable, another incarnation (one run of a server) could use the same
        // one.
        let waits = self.requests.storing.is_some();
        if waits || self.reads.answered == self.reads.sent.0 {
            return;
        }
        let read_id = ReadId {
            server: self.id,
            epoch: self.requests.epoch,
            number: self.reads.sent.0,
        };
        if let Some((to, hops)) = self.route_to_leader() {
            self.send(cx, to, &Message::Read(hops, read_id));
        }
    }

    /// Queues a server's [`Message::Read`] for the next round, or forwards it.
    pub(crate) fn handle_read(&mut self, cx: &mut Cx<'_>, peer: u32, hops: u8, read_id: ReadId) {
        let ReadId {
            server,
            epoch,
            number,
        } = read_id;
        if self.consensus.leads().is_some() {
            self.reads
                .rounds
                .waiting
                .insert(server, (peer, epoch, number));
            return self.begin_round(cx);
        }
        let leader = self.consensus.group().leader();
        if let Some(leader) = leader.filter(|leader| *leader != peer && hops > 0) {
            self.send(cx, leader, &Message::Read(0, read_id));
        }
    }

    /// Starts a round of leadership confirmation if a read index request is waiting. A new leader
    /// first completes the slots that it inherited; until then it may not know all earlier
    /// decisions.
    pub(crate) fn begin_round(&mut self, cx: &mut Cx<'_>) {
        let Some(ballot) = self.consensus.leads() else {
            return;
        };
        let slot = self.consensus.frontier();
        let members = self.consensus.group().memberships().at(slot);
        let rounds = &mut self.reads.rounds;
        let is_former = |round: &mut Round| !Arc::ptr_eq(&round.members, members);
        if let Some(round) = rounds.open.take_if(is_former) {
            // Former members may never answer, so the current ones are asked.
            for (server, request) in round.requests {
                rounds.waiting.entry(server).or_insert(request);
            }
        }
        if !rounds.waits() || !self.consensus.has_settled() {
            return;
        }
        rounds.number += 1;
        rounds.open = Some(Round {
            slot,
            members: Arc::clone(members),
            confirmed: Votes::new(),
            requests: core::mem::take(&mut rounds.waiting),
        });
        let number = rounds.number;
        let message = Message::Confirm(ballot, number);
        self.broadcast(cx, &message);
        self.send(cx, self.id, &message);
    }

    /// Resends the current `Confirm` to a peer. An earlier confirmation may not have counted, if it
    /// arrived before the peer's disk id.
    pub(crate) fn confirm_again(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let ballot = self.consensus.leads();
        if let Some(message) = ballot.and_then(|ballot| self.reads.rounds.confirm_request(ballot)) {
            self.send(cx, peer, &message);
        }
    }

    pub(crate) fn handle_confirm(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        ballot: Ballot,
        number: u64,
    ) {
        let promised = self.consensus.promised();
        let answer = if promised > ballot {
            Message::Paxos(PaxosMessage::Nack(promised))
        } else {
            Message::Confirmed(ballot, number)
        };
        self.send(cx, peer, &answer);
    }

    pub(crate) fn handle_confirmed(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        ballot: Ballot,
        number: u64,
    ) {
        let (group, rounds) = (self.consensus.group(), &mut self.reads.rounds);
        if (self.consensus.leads(), rounds.number) == (Some(ballot), number)
            && let Some(round) = &mut rounds.open
        {
            round.confirmed.insert(peer, group.disk_of(peer));
            if group.is_quorum(&round.members, &round.confirmed) {
                self.complete_round(cx);
            }
        }
    }

    pub(crate) fn complete_round(&mut self, cx: &mut Cx<'_>) {
        let Some(round) = self.reads.rounds.open.take() else {
            return;
        };
        let slot = round.slot;
        for (server, (peer, epoch, number)) in round.requests {
            let read_id = ReadId {
                server,
                epoch,
                number,
            };
            self.send(cx, peer, &Message::ReadIndex(read_id, slot));
        }
        self.begin_round(cx);
    }

    /// Handles the leader's answer, or forwards it to a server that cannot see the leader.
    pub(crate) fn handle_read_index(&mut self, cx: &mut Cx<'_>, read_id: ReadId, slot: u64) {
        let ReadId {
            server,
            epoch,
            number,
        } = read_id;
        if server != self.id {
            return self.send(cx, server, &Message::ReadIndex(read_id, slot));
        }
        if epoch != self.requests.epoch || number != self.reads.sent.0 {
            return;
        }
        self.reads.answered = number;
        self.reads.progress = cx.now();
        let open = self
            .reads
            .queue
            .iter_mut()
            .filter(|read| read.slot.is_none());
        for read in open.take_while(|read| read.number <= number) {
            read.slot = Some(slot);
        }
        // Leave answering to `flush`. A single-member group gets here while it answers another
        // query, and recursing once for each client would overflow the stack.
        self.request_read_index(cx);
    }

    /// Answers the queries for which the log is applied far enough, in order, and runs the commands
    /// held behind them. Past the byte budget, clients are served round-robin, and the server
    /// handles other input between passes.
    pub(crate) fn answer_reads(&mut self, cx: &mut Cx<'_>) {
        self.reads.written = 0;
        while let Some(read) = self.reads.queue.front() {
            let applied = read.slot.is_some_and(|slot| slot <= self.state.next);
            if !applied || !self.audit.is_trusted() || self.requests.waits_for(read.after) {
                break;
            }
            let Some(mut read) = self.reads.queue.pop_front() else {
                break;
            };
            self.reads.size -= read.query.size();
            let waits = self.reads.written >= PASS_BUDGET
                || read.awaits_change(cx.now(), &self.state.machine);
            let blocked = self.reads.blocked.get_mut(&read.client);
            if let Some(Blocked { due, .. }) = blocked
                && (waits || !due.is_empty() || cx.is_backpressured(read.client))
            {
                self.reads.due += 1;
                due.push_back(read);
            } else {
                self.complete_read(cx, &read, None);
            }
        }
        let is_due = self.reads.due > 0 && self.audit.is_trusted();
        self.reads.has_backlog = is_due && self.answer_round_robin(cx);
    }

    /// Makes one round-robin pass over the clients with queries ready to answer. Returns `true` if
    /// the pass stopped because its byte budget ran out.
    fn answer_round_robin(&mut self, cx: &mut Cx<'_>) -> bool {
        self.reads.written = 0;
        let waits = |(_, blocked): &(&Conn, &Blocked)| !blocked.due.is_empty();
        let clients = self.reads.blocked.iter().filter(waits);
        let mut clients: VecDeque<_> = clients.map(|(client, _)| *client).collect();
        let last = self.reads.last;
        clients.rotate_left(clients.partition_point(|client| Some(*client) <= last));
        while let Some(client) = clients.pop_front() {
            if cx.is_backpressured(client) {
                continue;
            }
            if self.reads.written >= PASS_BUDGET {
                return true;
            }
            let blocked = self.reads.blocked.get_mut(&client);
            if let Some(Blocked { due, .. }) = blocked
                && !due
                    .front_mut()
                    .is_some_and(|read| read.awaits_change(cx.now(), &self.state.machine))
                && let Some(read) = due.pop_front()
            {
                self.reads.due -= 1;
                self.reads.last = Some(client);
                self.complete_read(cx, &read, None);
                clients.push_back(client);
            }
        }
        false
    }

    pub(crate) fn answer_query(&mut self, cx: &mut Cx<'_>, client: Conn, query: &Query) {
        match query {
            Query::Service(query) => {
                if let Some(query) = query.strip_prefix(crate::backup::QUERY) {
                    self.reads.written += self.answer_backup(cx, client, query);
                    return;
                }
                if let Some(lines) = self.state.machine.past(query) {
                    for line in lines {
                        self.reads.written += line.len();
                        self.reply(cx, client, &line);
                    }
                    return cx.subscribe(client);
                }
                if cx.is_framed(client) {
                    let frame = self.state.machine.read_frame(query);
                    self.reads.written += frame.len() + OVERHEAD;
                    return self.framing.reply_frame::<S>(cx, client, &frame);
                }
                let answer = self.state.machine.read(query);
                self.reads.written += answer.head.len() + OVERHEAD;
                if answer.head.starts_with("error ") {
                    return self.reply(cx, client, &answer.head);
                }
                let length = answer.head.len() as u64 + (answer.to - answer.from);
                let (before, after) = self.framing.delimiters(length);
                cx.reply(client, before.as_bytes());
                cx.reply(client, answer.head.as_bytes());
                cx.reply_shared(client, answer.from, answer.to);
                cx.reply(client, after);
            }
            Query::Alive => {
                let ids: Vec<_> = cx.alive().iter().map(u32::to_string).collect();
                self.reply(cx, client, &format!("alive {}", ids.join(",")));
            }
            Query::Status => {
                let line = format!(
                    "status {} {}{}{}",
                    cx.status(),
                    self.report(),
                    self.describe_usage(),
                    cx.readiness(self)
                );
                self.reply(cx, client, &line);
            }
            Query::Refused(text) => {
                let (code, reason) = ErrorCode::split(text).unwrap_or((ErrorCode::Rejected, text));
                cx.refuse_with(client, code, reason);
            }
            Query::Change(request) => self.begin_change(cx, client, *request),
        }
    }

    /// Answers a query, or fails it with `error`. After the client's last query, runs its held
    /// commands. The caller must have dequeued the query and subtracted its size.
    fn complete_read(&mut self, cx: &mut Cx<'_>, read: &Read, error: Option<&str>) {
        let mut held = VecDeque::new();
        if let Some(blocked) = self.reads.blocked.get_mut(&read.client) {
            blocked.queries -= 1;
            if blocked.queries == 0 {
                held = core::mem::take(&mut blocked.held);
                self.reads.blocked.remove(&read.client);
            }
        }
        match error {
            Some(reason) => cx.refuse_with(read.client, ErrorCode::Unavailable, reason),
            None => self.answer_query(cx, read.client, &read.query),
        }
        self.run_held(cx, read.client, held);
    }

    /// Holds back a client's commands from now on, until it is [unblocked](Self::unblock_client).
    pub(crate) fn block_client(&mut self, client: Conn) {
        self.reads.blocked.insert(client, Blocked::default());
    }

    /// Ends a client's wait for an answer, and executes the commands that were held back.
    pub(crate) fn unblock_client(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let blocked = self.reads.blocked.remove(&client).unwrap_or_default();
        self.run_held(cx, client, blocked.held);
    }

    /// Runs a client's held commands until one blocks again. Commands that need a quorum and timed
    /// out while held are rejected: if each got a fresh timeout, a client's wait without a quorum
    /// would have no bound.
    fn run_held(&mut self, cx: &mut Cx<'_>, client: Conn, mut held: VecDeque<Held>) {
        while let Some(Held(command, arrived)) = held.pop_front() {
            if let Some(blocked) = self.reads.blocked.get_mut(&client)
                && !blocked.admits(&command)
            {
                held.push_front(Held(command, arrived));
                blocked.held = held;
                return;
            }
            self.reads.size -= command.size();
            // Progress restarts the timeout, so that a long pipeline does not fail in a healthy
            // group.
            let since = arrived.max(self.reads.progress);
            if self.is_late(cx, since) && command.needs_quorum() {
                let is_write = matches!(command, Command::Service(Request::Command(_)));
                let reason = if is_write { NOT_SENT } else { NO_QUORUM };
                cx.refuse_with(client, ErrorCode::Unavailable, reason);
            } else {
                self.perform(cx, client, command, since);
            }
        }
    }

    fn is_late(&self, cx: &Cx<'_>, since: Instant) -> bool {
        let timeout = S::COMMAND_TIMEOUT.map(|timeout| self.client_timeout(timeout));
        timeout.is_some_and(|timeout| cx.now().since(since) >= timeout)
    }

    /// Forgets the queries and commands of clients that are gone, which would keep the server from
    /// reading from others.
    fn forget_closed(&mut self, cx: &Cx<'_>) {
        let reads = &mut self.reads;
        reads.queue.retain(|read| {
            let open = cx.is_open(read.client);
            reads.size -= if open { 0 } else { read.query.size() };
            open
        });
        reads.blocked.retain(|client, blocked| {
            let open = cx.is_open(*client);
            reads.due -= if open { 0 } else { blocked.due.len() };
            let sizes = blocked.held.iter().map(|Held(command, _)| command.size());
            reads.size -= if open { 0 } else { sizes.sum() };
            open
        });
    }

    /// Resends an overdue read index request, and fails the queries that have timed out.
    pub(crate) fn tick_reads(&mut self, cx: &mut Cx<'_>) {
        self.forget_closed(cx);
        let (now, retry) = (cx.now(), self.times.patience(RETRY));
        if self.reads.sent.1.is_late(now, retry) && self.route_to_leader().is_some() {
            self.reads.sent.1.repeat(now);
            self.resend_read_request(cx);
        }
        // Commands that some queries waited for may just have timed out.
        self.answer_reads(cx);
        // A query that was held back may be older than those before it.
        let queue = core::mem::take(&mut self.reads.queue);
        let blocked = &self.reads.blocked;
        let waits = |client: &Conn| {
            blocked
                .get(client)
                .is_some_and(|blocked| !blocked.due.is_empty())
        };
        let is_late = |read: &Read| self.is_late(cx, read.since) && !waits(&read.client);
        let (late, queue) = queue.into_iter().partition(is_late);
        self.reads.queue = queue;
        let late: VecDeque<Read> = late;
        for read in late {
            self.reads.size -= read.query.size();
            // Other queries need no quorum and were queued only to keep replies in order, so they
            // get their normal answer.
            let needs_log = matches!(read.query, Query::Service(_) | Query::Change(_));
            self.complete_read(cx, &read, needs_log.then_some(NO_QUORUM));
        }
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.queue.is_empty() || self.reads.due > 0
    }
}
