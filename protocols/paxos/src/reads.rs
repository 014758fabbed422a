//! Queries that are answered from the state, without a log entry. Linearizable ones use the read
//! index of Ongaro's thesis (2014, section 6.4), and rely on no clock.
//!
//! A server asks the leader how far it must have applied the log. The leader notes its frontier,
//! and answers once a majority has confirmed that it promised no later ballot. All requests that
//! arrive during such a round share the next one.

use crate::change::MembershipRequest;
use crate::message::{Message, PaxosMessage, Question};
use crate::requests::{OVERHEAD, RETRY};
use crate::rules::Rules;
use crate::state_machine::{Consistency, Request, StateMachine};
use crate::{Command, Cx, ErrorCode, Paxos};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Attempt, Ballot, Members, Votes};
use chatroom_machine::{Conn, Duration, Instant};

/// The limit for queries and the commands that wait behind them, in bytes. Beyond it, the
/// server stops reading from its clients.
const MAX_HELD: usize = 4 << 20;
/// The limit for queries that are due while any of them waits only for its turn. Beyond it, the server
/// stops reading from its clients.
const MAX_DUE: usize = 32 << 10;
/// The size at which a turn of answers ends, in bytes.
const TURN: usize = 128 << 10;
/// How long a query waits for [news](StateMachine::has_no_news). Then its client learns that the server is
/// still there, and has a quorum.
const NEWS: Duration = Duration::from_millis(1_000);
/// The reply to a query that is late.
const NO_QUORUM: &str = "no quorum: try again later, or use another server";
/// The reply to a command that became late before it was sent to the leader.
const NOT_SENT: &str = "no quorum: the command has no effect. Send it again later, or to another \
                        server";

/// The pending queries of this server's clients, and the commands that wait behind them.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    /// In the order of arrival.
    queue: VecDeque<Read>,
    /// The number of the last request to the leader, and when it was sent.
    pub(crate) sent: (u64, Attempt),
    /// The number of the last request that was answered.
    answered: u64,
    /// The clients that wait for an answer.
    blocked: BTreeMap<Conn, Blocked>,
    /// The number of queries that are due.
    due: usize,
    /// Whether any of them waits only for its turn.
    pub(crate) is_behind: bool,
    /// The client that was last answered in turn.
    last: Option<Conn>,
    /// The size of the answers in this turn, in bytes.
    written: usize,
    /// The size of the queries and of the commands behind them, in bytes. Queries that are due do not
    /// count: a client that reads no answers would keep the server from reading from others. It is not
    /// read from itself meanwhile.
    size: usize,
    /// When this server was last told that the group decides: by the answer to a request, or by the
    /// decision of a command of a client.
    pub(crate) progress: Instant,
    /// As the leader: how it confirms that it still leads.
    pub(crate) rounds: Rounds,
}

/// A client that waits for an answer.
#[derive(Clone, Debug, Default, Hash)]
struct Blocked {
    /// The number of its queries in the queue.
    queries: usize,
    /// Those that are due, but wait for their turn, for news, or until the client has read earlier answers.
    due: VecDeque<Read>,
    /// Whether more queries may follow these at once, because none of them has an effect.
    is_open: bool,
    /// The commands behind the queries, which take effect after them.
    held: VecDeque<Held>,
}

/// A command that waits for an answer to its client, and when it arrived.
#[derive(Clone, Debug, Hash)]
struct Held(Command<'static>, Instant);

#[derive(Clone, Debug, Hash)]
struct Read {
    client: Conn,
    query: Query,
    /// The number of the last command that the client sent before it.
    after: u64,
    /// The number of the request to the leader that covers it.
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
    /// Returns the size that is counted while it waits, in bytes, as [`Command::size`] does.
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
    /// The leader's frontier at the beginning.
    slot: u64,
    /// The voters of that slot, without whom no later leader can have a value decided.
    members: Arc<Members>,
    confirmed: Votes,
    requests: BTreeMap<u32, (u32, u64, u64)>,
}

impl Reads {
    pub(crate) const fn are_full(&self) -> bool {
        self.size >= MAX_HELD || self.is_behind && self.due >= MAX_DUE
    }

    /// Returns whether a client waits for an answer.
    pub(crate) fn blocks(&self, client: Conn) -> bool {
        self.blocked.contains_key(&client)
    }
}

impl Read {
    /// Returns whether it waits for news. This may change its size.
    fn awaits_news(&mut self, now: Instant, machine: &impl StateMachine) -> bool {
        match &mut self.query {
            Query::Service(query) => machine.has_no_news(query) && now.since(self.since) < NEWS,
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

    /// Returns the request of the round in progress.
    pub(crate) fn confirm_request(&self, ballot: Ballot) -> Option<Message<'static>> {
        let number = self.number;
        self.open
            .is_some()
            .then_some(Message::Confirm(ballot, number))
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Answers a query, now or in its turn.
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

    /// Holds back a command if its client waits for an answer. Otherwise returns it, and also if it
    /// is a query directly behind others: these can share a request to the leader.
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

    /// Asks the leader about the queries that arrived since the last request, unless that is
    /// still unanswered.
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
        // Before the epoch is durable, another incarnation could use the same one.
        let waits = self.requests.storing.is_some();
        if waits || self.reads.answered == self.reads.sent.0 {
            return;
        }
        let question = (self.id, self.requests.epoch, self.reads.sent.0);
        if let Some((to, hops)) = self.route_to_leader() {
            self.send(cx, to, &Message::Read(hops, question));
        }
    }

    /// Queues a server's [`Message::Read`] for the next round, or forwards it.
    pub(crate) fn handle_read(&mut self, cx: &mut Cx<'_>, peer: u32, hops: u8, question: Question) {
        let (server, epoch, number) = question;
        if self.consensus.leads().is_some() {
            { &mut self.reads.rounds.waiting }.insert(server, (peer, epoch, number));
            return self.begin_round(cx);
        }
        let leader = self.consensus.group().leader();
        if let Some(leader) = leader.filter(|leader| *leader != peer && hops > 0) {
            self.send(cx, leader, &Message::Read(0, question));
        }
    }

    /// Begins a round if any server waits for one and the leader has settled. Until then, it may
    /// not know everything that an earlier leader had decided.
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

    /// Asks a peer again to confirm that this server leads. A confirmation does not count that
    /// arrived before the identity of the peer's disk.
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
        let answer = match promised > ballot {
            true => Message::Paxos(PaxosMessage::Nack(promised)),
            false => Message::Confirmed(ballot, number),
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
                self.end_round(cx);
            }
        }
    }

    pub(crate) fn end_round(&mut self, cx: &mut Cx<'_>) {
        let Some(round) = self.reads.rounds.open.take() else {
            return;
        };
        let slot = round.slot;
        for (server, (peer, epoch, number)) in round.requests {
            let question = (server, epoch, number);
            self.send(cx, peer, &Message::ReadAt(question, slot));
        }
        self.begin_round(cx);
    }

    /// Handles the leader's answer, or forwards it to a server that cannot see the leader.
    pub(crate) fn handle_read_at(&mut self, cx: &mut Cx<'_>, question: Question, slot: u64) {
        let (server, epoch, number) = question;
        if server != self.id {
            return self.send(cx, server, &Message::ReadAt(question, slot));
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
        // They are answered by `flush`. A server that is a quorum by itself gets here while it answers
        // another query, and one call within the other for each client would exhaust the stack.
        self.request_read_index(cx);
    }

    /// Answers queries in order, as far as the log was applied, and executes the commands behind
    /// them. Long answers are given in turns: one to each client, with input of others in between.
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
            let waits =
                self.reads.written >= TURN || read.awaits_news(cx.now(), &self.state.machine);
            let blocked = self.reads.blocked.get_mut(&read.client);
            if let Some(Blocked { due, .. }) = blocked
                && (waits || !due.is_empty() || cx.is_backpressured(read.client))
            {
                self.reads.due += 1;
                due.push_back(read);
            } else {
                self.end_read(cx, &read, None);
            }
        }
        let is_due = self.reads.due > 0 && self.audit.is_trusted();
        self.reads.is_behind = is_due && self.answer_in_turn(cx);
    }

    /// Answers queries that are due, beginning after the client that was last answered. Returns
    /// whether this server could answer more.
    fn answer_in_turn(&mut self, cx: &mut Cx<'_>) -> bool {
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
            if self.reads.written >= TURN {
                return true;
            }
            let blocked = self.reads.blocked.get_mut(&client);
            if let Some(Blocked { due, .. }) = blocked
                && !{ due.front_mut() }
                    .is_some_and(|it| it.awaits_news(cx.now(), &self.state.machine))
                && let Some(read) = due.pop_front()
            {
                self.reads.due -= 1;
                self.reads.last = Some(client);
                self.end_read(cx, &read, None);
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
                let answer = self.state.machine.read(query);
                self.reads.written += answer.head.len() + OVERHEAD;
                if cx.is_framed(client) || answer.head.starts_with("error ") {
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
                    "status {} {}{}",
                    cx.status(),
                    self.report(),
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

    /// Replies to a query that is no longer in the queue, nor counted in its size, with its answer or an error.
    fn end_read(&mut self, cx: &mut Cx<'_>, read: &Read, error: Option<&str>) {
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

    /// Executes the commands of a client that were held back, up to the next one that must wait for
    /// an answer. Those that are late already are refused: if each waited for its own time, a
    /// client could wait forever without a quorum.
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
            // While the group decides, a long sequence of commands may take longer.
            let since = arrived.max(self.reads.progress);
            match self.is_late(cx, since) && command.needs_quorum() {
                true if matches!(command, Command::Service(Request::Command(_))) => {
                    cx.refuse_with(client, ErrorCode::Unavailable, NOT_SENT);
                }
                true => cx.refuse_with(client, ErrorCode::Unavailable, NO_QUORUM),
                false => self.perform(cx, client, command, since),
            }
        }
    }

    fn is_late(&self, cx: &Cx<'_>, since: Instant) -> bool {
        let timeout = S::COMMAND_TIMEOUT.map(|timeout| self.client_patience(timeout));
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

    /// Repeats late requests, or gives up their queries.
    pub(crate) fn tick_reads(&mut self, cx: &mut Cx<'_>) {
        self.forget_closed(cx);
        let (now, retry) = (cx.now(), self.times.patience(RETRY));
        if self.reads.sent.1.is_late(now, retry) && self.route_to_leader().is_some() {
            self.reads.sent.1.repeat(now);
            self.resend_read_request(cx);
        }
        // Commands that some queries waited for may have been given up just now.
        self.answer_reads(cx);
        // A query that was held back may be older than those before it.
        let queue = core::mem::take(&mut self.reads.queue);
        let blocked = &self.reads.blocked;
        let waits = |client: &Conn| blocked.get(client).is_some_and(|it| !it.due.is_empty());
        let is_late = |read: &Read| self.is_late(cx, read.since) && !waits(&read.client);
        let (late, queue) = queue.into_iter().partition(is_late);
        self.reads.queue = queue;
        let late: VecDeque<Read> = late;
        for read in late {
            self.reads.size -= read.query.size();
            // The others only wait for their turn: to try an invalid line again would not help.
            let needs_log = matches!(read.query, Query::Service(_) | Query::Change(_));
            self.end_read(cx, &read, needs_log.then_some(NO_QUORUM));
        }
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.queue.is_empty() || self.reads.due > 0
    }
}
