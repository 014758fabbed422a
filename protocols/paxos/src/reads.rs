//! Queries that are answered from the state, without a log entry. Linearizable ones use the
//! [read index](chatroom_store::replica::read_index).
//!
//! A query is *due* once the log is applied far enough. Due queries are answered round-robin
//! between clients, in passes with a byte budget, so that large replies cannot starve other work.
//!
//! A client is *blocked* while it has unanswered queries: its later commands are held back until
//! then, unless a write can [carry](crate::carried) the queries.

use crate::carried::Carried;
use crate::change::MembershipRequest;
use crate::message::{Message, PaxosMessage};
use crate::reasons::Unanswered;
use crate::requests::{OVERHEAD, RETRY};
use crate::rules::{Defect, Rules};
use crate::{Command, Cx, Paxos};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_consensus::Ballot;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Instant};
use chatroom_store::replica::read_index::{self, ReadId, Requests, Rounds};
use chatroom_store::replica::state_machine::{Consistency, Request, StateMachine};
use chatroom_store::replica::subscriptions::{ENDED, Subscription};
use chatroom_store::replica::watches::{DEFAULT_WAIT, Watch, Watches};

/// The limit for queries and the commands that wait behind them, in bytes. Beyond it, the
/// server stops reading from its clients.
const MAX_HELD: usize = 4 << 20;
/// The maximum number of queries that are ready to answer but deferred by the byte budget. Above
/// it, the server stops reading from its clients.
const MAX_DUE: usize = 32 << 10;
/// How many bytes of replies one pass writes before the server turns to other input.
const PASS_BUDGET: usize = 128 << 10;

/// The pending queries of this server's clients, and the commands that wait behind them.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    /// The queries that wait for a read index or for the log to be applied, in order of arrival.
    queue: VecDeque<Read>,
    pub(crate) requests: Requests,
    pub(crate) carried: Carried,
    /// The watches that wait for a change, at most one for each client.
    pub(crate) watches: Watches<Conn, Read>,
    /// The blocked clients that have closed their sending side, and whose watches must be taken out
    /// of `watches`. That happens after each batch of input, and empties this list.
    pub(crate) finished: Vec<Conn>,
    /// The blocked clients that have disconnected since the last tick.
    closed: Vec<Conn>,
    /// The latest reply to a watch in this pass, which equal watches share.
    shared_page: Option<Page>,
    /// The clients that wait for an answer.
    blocked: BTreeMap<Conn, Blocked>,
    /// The number of unanswered queries for which the log is applied far enough.
    due: usize,
    /// Whether the last pass used up its byte budget and left queries unanswered.
    pub(crate) has_backlog: bool,
    /// The clients with due queries, in round-robin order.
    turns: VecDeque<Conn>,
    /// How many bytes of replies were written in the current pass.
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

/// The reply to a watch.
#[derive(Clone, Debug, Hash)]
struct Page {
    query: String,
    revision: u64,
    frame: Vec<u8>,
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
    /// Whether the client has closed its sending side, and so has probably exited.
    is_finished: bool,
    /// The commands behind the queries, which take effect after them.
    held: VecDeque<Held>,
    /// The weight of the queries, once a write has been found able to carry them.
    weight: usize,
}

/// A command held back until its client's earlier queries are answered, and its arrival time.
#[derive(Clone, Debug, Hash)]
struct Held(Command<'static>, Instant);

#[derive(Clone, Debug, Hash)]
pub(crate) struct Read {
    pub(crate) client: Conn,
    pub(crate) query: Query,
    /// The parsed query, if it is a watch that may wait in `Reads::watches`, the index of the
    /// watches that wait for a change.
    pub(crate) watch: Option<Watch>,
    /// Until when the query may wait in that index for its keys to change.
    pub(crate) waits_until: Instant,
    /// If this is set, each reply to the watch begins another watch.
    pub(crate) subscription: Option<Subscription>,
    arrived: Instant,
    /// The sequence number of the client's last command before this query, which must complete
    /// first; 0 if none was pending.
    after: u64,
    /// The sequence number of the read index request that covers this query.
    number: u64,
    /// This server must have applied all slots below this one. `None` until the leader has
    /// answered.
    pub(crate) slot: Option<u64>,
    /// When the query began to wait for a quorum.
    pub(crate) since: Instant,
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
    /// A request that was refused, as `CODE REASON`. It is queued like a query, so that the error
    /// keeps its position among the replies.
    Refused(String),
    /// `add`, `remove` or `replace`: a change of the members, which begins by reading the current
    /// ones.
    Change(MembershipRequest),
}

impl Query {
    /// Returns how many bytes the query counts against queue limits: its text plus a fixed
    /// overhead.
    fn size(&self) -> usize {
        let text = match self {
            Self::Service(text) | Self::Refused(text) => text.len(),
            Self::Alive | Self::Status | Self::Change(_) => 0,
        };
        text + OVERHEAD
    }
}

impl Reads {
    /// Queues a read. Unless it already knows the slot to wait for, the next read index request
    /// covers it.
    pub(crate) fn enqueue(&mut self, mut read: Read) {
        if read.slot.is_none() {
            read.number = self.requests.enroll();
        }
        self.size += read.query.size();
        self.queue.push_back(read);
    }

    pub(crate) fn push_due(&mut self, read: Read) {
        if let Some(Blocked { due, .. }) = self.blocked.get_mut(&read.client) {
            if due.is_empty() {
                self.turns.push_back(read.client);
            }
            self.due += 1;
            due.push_back(read);
        }
    }

    /// Returns until when a watch may wait, or `None` if its client has other open requests.
    pub(crate) fn deadline_if_alone(&self, read: &Read) -> Option<Instant> {
        let blocked = self.blocked.get(&read.client)?;
        let deadline = if blocked.is_finished {
            read.short_deadline()
        } else {
            read.waits_until
        };
        blocked.is_alone().then_some(deadline)
    }

    /// Counts one of a client's queries as answered. After its last, returns its held commands.
    fn close_query(&mut self, client: Conn) -> VecDeque<Held> {
        let mut held = VecDeque::new();
        if let Some(blocked) = self.blocked.get_mut(&client) {
            blocked.queries -= 1;
            if blocked.queries == 0 {
                held = core::mem::take(&mut blocked.held);
                self.blocked.remove(&client);
            }
        }
        held
    }

    /// Records that a client has closed its sending side, which shortens the wait of its watch.
    /// Returns whether the client is blocked, and so may have a watch.
    pub(crate) fn note_finished(&mut self, client: Conn) -> bool {
        let Some(blocked) = self.blocked.get_mut(&client) else {
            return false;
        };
        blocked.is_finished = true;
        self.finished.push(client);
        true
    }

    pub(crate) fn note_closed(&mut self, client: Conn) {
        if self.blocks(client) {
            self.closed.push(client);
        }
    }

    pub(crate) const fn are_full(&self) -> bool {
        self.size + self.carried.size() >= MAX_HELD || self.has_backlog && self.due >= MAX_DUE
    }

    /// Returns whether a client waits for an answer.
    pub(crate) fn blocks(&self, client: Conn) -> bool {
        self.blocked.contains_key(&client)
    }
}

impl Read {
    /// Returns the query if a write may carry it. The reply to a scan could grow by many writes.
    fn as_lookup(&self, machine: &impl StateMachine) -> Option<&str> {
        match &self.query {
            Query::Service(query) if machine.is_lookup(query) => Some(query),
            Query::Service(_)
            | Query::Alive
            | Query::Status
            | Query::Refused(_)
            | Query::Change(_) => None,
        }
    }

    fn short_deadline(&self) -> Instant {
        self.waits_until.min(self.arrived + DEFAULT_WAIT)
    }

    /// Returns whether this query is a long poll that should keep waiting for a change outside the
    /// watch index, which it may for up to a second after its arrival. The state machine may
    /// rewrite the query, which changes its size.
    fn awaits_change(&mut self, now: Instant, machine: &impl StateMachine) -> bool {
        let may_wait = now < self.short_deadline();
        match &mut self.query {
            Query::Service(query) => may_wait && machine.has_no_news(query),
            Query::Alive | Query::Status | Query::Refused(_) | Query::Change(_) => false,
        }
    }
}

impl Blocked {
    /// Returns whether the client has only one open request.
    fn is_alone(&self) -> bool {
        self.queries == 1 && self.held.is_empty()
    }

    /// Returns whether a command may join the queries in the queue.
    const fn admits(&self, command: &Command<'_>) -> bool {
        self.is_open && command.is_query()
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
        mut query: Query,
        since: Instant,
    ) {
        let after = self.requests.last_of(client);
        let settled = !self.reads.blocks(client)
            && (after.is_none()
                || consistency == Consistency::Local && !self.reads.carried.has(client));
        let slot = match consistency {
            Consistency::Local | Consistency::ReadYourWrites if settled => {
                return self.answer_query(cx, client, &query);
            }
            Consistency::Local | Consistency::ReadYourWrites => Some(0),
            Consistency::Linearizable => None,
        };
        let mut watch = None;
        let mut wait = None;
        let mut subscription = None;
        if let Query::Service(text) = &mut query
            && self.state.machine.change_log().is_some()
        {
            (watch, wait) = Watch::parse(text).unzip();
            if S::SUBSCRIPTIONS
                && let Some(Ok((first, new))) = Subscription::parse(text)
            {
                *text = first.to_query();
                watch = Some(first);
                wait = Some(new.wait());
                subscription = Some(new);
            }
        }
        let blocked = self.reads.blocked.entry(client).or_default();
        blocked.queries += 1;
        blocked.is_open = !matches!(query, Query::Change(_));
        let mut read = Some(Read {
            client,
            query,
            watch,
            waits_until: since + wait.unwrap_or(DEFAULT_WAIT),
            subscription,
            arrived: since,
            after: after.unwrap_or(0),
            number: 0,
            slot,
            since,
        });
        if settled {
            read = read.and_then(|read| self.park_watch(cx.now(), read));
        }
        if let Some(read) = read {
            self.reads.enqueue(read);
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
        self.unpark_watch(cx.now(), client);
        let Some(blocked) = self.reads.blocked.get(&client) else {
            return Some(command);
        };
        if blocked.held.is_empty()
            && (blocked.admits(&command) || self.can_carry(cx, client, &command))
        {
            return Some(command);
        }
        self.reads.size += command.size();
        let blocked = self.reads.blocked.entry(client).or_default();
        blocked.held.push_back(Held(command.into_owned(), cx.now()));
        None
    }

    /// Returns whether a command is a write that can carry all open queries of its client.
    fn can_carry(&mut self, cx: &Cx<'_>, client: Conn, command: &Command<'_>) -> bool {
        let machine = &self.state.machine;
        let Reads {
            queue,
            blocked,
            carried,
            ..
        } = &mut self.reads;
        let Some(blocked) = blocked.get_mut(&client) else {
            return false;
        };
        if !matches!(command, Command::Service(Request::Command(_)))
            || !blocked.is_open
            || !blocked.due.is_empty()
            || cx.is_backpressured(client)
        {
            return false;
        }
        let own = queue.iter().rev().filter(|read| read.client == client);
        let queries = own
            .take(blocked.queries)
            .map(|read| read.as_lookup(machine));
        if queries.clone().flatten().count() < blocked.queries {
            return false;
        }
        let weight = carried.weigh(machine, client, queries.flatten());
        blocked.weight = weight.unwrap_or(0);
        weight.is_some()
    }

    /// Hands a client's open queries, if it has any, to its write with the sequence number `write`.
    pub(crate) fn carry_reads(&mut self, cx: &mut Cx<'_>, client: Conn, write: u64) {
        let reads = &mut self.reads;
        let Some(blocked) = reads.blocked.remove(&client) else {
            return;
        };
        let mut queries = Vec::new();
        let mut end = reads.queue.len();
        while queries.len() < blocked.queries {
            let is_own = |read: &Read| read.client == client;
            end = reads
                .queue
                .range(..end)
                .rposition(is_own)
                .expect("it is queued");
            if let Some(Read { query, .. }) = reads.queue.remove(end) {
                reads.size -= query.size();
                let Query::Service(query) = query else {
                    unreachable!("only the service's queries are carried");
                };
                queries.push(query);
            }
        }
        queries.reverse();
        reads.carried.insert(write, client, queries, blocked.weight);
        if self.rules.breaks(Defect::ReadOvertakesWrite) {
            reads
                .carried
                .answer(cx, (&self.state.machine, self.framing), write);
        }
    }

    /// Requests a read index for the queries that arrived since the last request. Only one request
    /// is in flight at a time.
    pub(crate) fn request_read_index(&mut self, cx: &mut Cx<'_>) {
        if self.reads.requests.begin(cx.now()) {
            self.resend_read_request(cx);
        }
    }

    /// Repeats the last request, which may have been lost or sent to a former leader.
    pub(crate) fn resend_read_request(&mut self, cx: &mut Cx<'_>) {
        // Before the epoch is durable, another incarnation (one run of a server) could use the same
        // one.
        let waits = self.requests.storing.is_some();
        let Some(number) = self.reads.requests.in_flight().filter(|_| !waits) else {
            return;
        };
        let read_id = ReadId {
            server: self.id,
            epoch: self.requests.epoch,
            number,
        };
        if let Some((to, hops)) = self.route_to_leader() {
            self.send(cx, to, &Message::Read(hops, read_id));
        }
    }

    /// Queues a server's [`Message::Read`] for the next round, or forwards it.
    pub(crate) fn handle_read(&mut self, cx: &mut Cx<'_>, peer: u32, hops: u8, read_id: ReadId) {
        if self.consensus.leads().is_some() {
            self.reads.rounds.push(peer, read_id);
            return self.begin_round(cx);
        }
        let leader = self.consensus.group().leader();
        if let Some(leader) = leader.filter(|leader| *leader != peer && hops > 0) {
            self.send(cx, leader, &Message::Read(0, read_id));
        }
    }

    /// Starts a round of leadership confirmation if a read index request is waiting.
    pub(crate) fn begin_round(&mut self, cx: &mut Cx<'_>) {
        let Some((ballot, number)) = self.reads.rounds.begin(&self.consensus) else {
            return;
        };
        let message = Message::Confirm(ballot, number);
        self.broadcast(cx, &message);
        self.send(cx, self.id, &message);
    }

    /// Resends the current `Confirm` to a peer. An earlier confirmation may not have counted, if it
    /// arrived before the peer's disk id.
    pub(crate) fn confirm_again(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if let Some((ballot, number)) = self.consensus.leads().zip(self.reads.rounds.in_progress())
        {
            self.send(cx, peer, &Message::Confirm(ballot, number));
        }
    }

    pub(crate) fn handle_confirm(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        ballot: Ballot,
        number: u64,
    ) {
        let answer = if let Some(promised) = read_index::objection(&self.consensus, ballot) {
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
        if self
            .reads
            .rounds
            .confirm(&self.consensus, peer, ballot, number)
        {
            self.complete_round(cx);
        }
    }

    pub(crate) fn complete_round(&mut self, cx: &mut Cx<'_>) {
        let Some(round) = self.reads.rounds.end() else {
            return;
        };
        for (peer, read_id) in round.requests() {
            self.send(cx, peer, &Message::ReadIndex(read_id, round.slot));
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
        if epoch != self.requests.epoch || !self.reads.requests.complete(number) {
            return;
        }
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
            let Some(read) = self.reads.queue.pop_front() else {
                break;
            };
            self.reads.size -= read.query.size();
            let Some(mut read) = self.park_watch(cx.now(), read) else {
                continue;
            };
            let waits = self.reads.written >= PASS_BUDGET
                || read.awaits_change(cx.now(), &self.state.machine);
            let blocked = self.reads.blocked.get_mut(&read.client);
            if let Some(Blocked { due, .. }) = blocked
                && (waits || !due.is_empty() || cx.is_backpressured(read.client))
            {
                self.reads.push_due(read);
            } else {
                self.answer_read(cx, read);
            }
        }
        let is_due = self.reads.due > 0 && self.audit.is_trusted();
        self.reads.has_backlog = is_due && self.answer_round_robin(cx);
        self.reads.shared_page = None;
    }

    /// Makes one round-robin pass over the clients with queries ready to answer. Returns `true` if
    /// the pass stopped because its byte budget ran out.
    fn answer_round_robin(&mut self, cx: &mut Cx<'_>) -> bool {
        self.reads.written = 0;
        let mut skipped = Vec::new();
        while self.reads.written < PASS_BUDGET
            && let Some(client) = self.reads.turns.pop_front()
        {
            let Some(Blocked { due, .. }) = self.reads.blocked.get_mut(&client) else {
                continue;
            };
            if cx.is_backpressured(client) {
                skipped.push(client);
                continue;
            }
            let Some(read) = due.pop_front() else {
                continue;
            };
            let has_more = !due.is_empty();
            self.reads.due -= 1;
            let Some(mut read) = self.park_watch(cx.now(), read) else {
                continue;
            };
            if !read.awaits_change(cx.now(), &self.state.machine) {
                self.reads.turns.extend(has_more.then_some(client));
                self.answer_read(cx, read);
            } else if let Some(Blocked { due, .. }) = self.reads.blocked.get_mut(&client) {
                due.push_front(read);
                self.reads.due += 1;
                skipped.push(client);
            }
        }
        let has_backlog = !self.reads.turns.is_empty();
        self.reads.turns.extend(skipped);
        has_backlog
    }

    /// Answers a query of a client that sends frames.
    fn answer_frame(&mut self, cx: &mut Cx<'_>, client: Conn, query: &str) {
        let machine = &self.state.machine;
        let shared = &mut self.reads.shared_page;
        let frame = match machine.change_log().filter(|_| query.starts_with("watch ")) {
            Some(log) => {
                let revision = log.revision();
                shared.take_if(|page| page.revision != revision || page.query != query);
                let build = || Page {
                    query: query.into(),
                    revision,
                    frame: machine.read_frame(query),
                };
                &shared.get_or_insert_with(build).frame
            }
            None => &machine.read_frame(query),
        };
        self.reads.written += frame.len() + OVERHEAD;
        self.framing.reply_frame::<S>(cx, client, frame);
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
                    return self.answer_frame(cx, client, query);
                }
                let machine = &self.state.machine;
                self.reads.written += self.framing.answer(cx, machine, client, query) + OVERHEAD;
            }
            Query::Alive => {
                let ids: Vec<_> = cx.alive().iter().map(u32::to_string).collect();
                self.reply(cx, client, &format!("alive {}", ids.join(",")));
            }
            Query::Status => {
                let line = format!(
                    "status {} {}{}{}{}",
                    cx.status(),
                    self.report(),
                    self.describe_usage(),
                    self.space.shortage.describe(),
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

    /// Answers a query that is due. A subscription then waits for the next changes, unless its reply
    /// was an error, or its client has sent more or closed its side.
    fn answer_read(&mut self, cx: &mut Cx<'_>, mut read: Read) {
        let (Some(subscription), Some(watch), Query::Service(query)) =
            (&mut read.subscription, &mut read.watch, &read.query)
        else {
            return self.complete_read(cx, &read, None);
        };
        let client = read.client;
        let goes_on = if cx.is_framed(client) {
            self.answer_frame(cx, client, query);
            let page = self.reads.shared_page.as_ref();
            page.is_some_and(|page| subscription.advance(watch, &page.frame))
        } else {
            let line = self.state.machine.read(query).head;
            self.reads.written += line.len() + OVERHEAD;
            self.reply(cx, client, &line);
            subscription.advance(watch, line.as_bytes())
        };
        let blocked = self.reads.blocked.get(&client);
        if goes_on && blocked.is_some_and(|blocked| blocked.is_alone() && !blocked.is_finished) {
            read.arrived = cx.now();
            read.waits_until = cx.now() + subscription.wait();
            return self.repeat_watch(cx, read);
        }
        if goes_on {
            cx.refuse_with(client, ErrorCode::Unavailable, ENDED);
        }
        let held = self.reads.close_query(client);
        self.run_held(cx, client, held);
    }

    /// Answers a query, or fails it with `error`. After the client's last query, runs its held
    /// commands. The caller must have dequeued the query and subtracted its size.
    fn complete_read(&mut self, cx: &mut Cx<'_>, read: &Read, error: Option<&str>) {
        let held = self.reads.close_query(read.client);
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
            // The previous command may be a watch, which this one must not overtake.
            self.unpark_watch(cx.now(), client);
            let blocked = self.reads.blocked.get(&client);
            if blocked.is_some_and(|blocked| !blocked.admits(&command))
                && !self.can_carry(cx, client, &command)
                && let Some(blocked) = self.reads.blocked.get_mut(&client)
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
                let reason = if is_write {
                    Unanswered::NotSent
                } else {
                    Unanswered::Query
                };
                cx.refuse_with(client, ErrorCode::Unavailable, reason.text());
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
            if !open {
                reads.size -= read.query.size();
                reads.closed.push(read.client);
            }
            open
        });
        for client in reads.closed.drain(..) {
            let blocked = reads.blocked.remove(&client).unwrap_or_default();
            reads.watches.remove(client);
            reads.due -= blocked.due.len();
            reads.size -= blocked
                .held
                .iter()
                .map(|Held(command, _)| command.size())
                .sum::<usize>();
        }
    }

    /// Resends an overdue read index request, and fails the queries that have timed out.
    pub(crate) fn tick_reads(&mut self, cx: &mut Cx<'_>) {
        self.forget_closed(cx);
        let now = cx.now();
        let retry = self.times.patience(RETRY);
        if self.reads.requests.attempt.is_late(now, retry) && self.route_to_leader().is_some() {
            self.reads.requests.attempt.repeat(now);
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
            self.complete_read(cx, &read, needs_log.then_some(Unanswered::Query.text()));
        }
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.queue.is_empty() || self.reads.due > 0 || !self.reads.closed.is_empty()
    }
}
