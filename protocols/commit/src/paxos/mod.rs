//! Paxos Commit of a replicated playlist: each add or delete of a song is one transaction. Neither
//! the failure of a minority of acceptors nor a network partition makes two servers decide
//! differently.
//!
//! Source: Jim Gray and Leslie Lamport, "Consensus on Transaction Commit" (TODS 2006).
//!
//! # Roles
//! Every server is a participant (the paper's resource manager). The first 2F + 1 servers are also
//! acceptors, and one of these leads. F is how many of them may fail. With F = 0 this is two-phase
//! commit: server 0 is the only acceptor, and nothing is decided while it is down.
//!
//! # A transaction
//! 1. The leader gives it the next slot in the global order, and sends `begin` to all servers that
//!    it reaches: the participants.
//! 2. A participant sends its `vote` to every acceptor. This is phase 2a of a ballot that the
//!    leader has won for all slots and leaves to the participants.
//! 3. An acceptor that has a YES from every participant, or one NO, stores the outcome and reports
//!    it to the leader. It thus accepts the paper's Paxos instances for one transaction, one per
//!    participant, together, in one record.
//! 4. With F + 1 of these reports the outcome is chosen. The leader sends it to all (`decided`),
//!    and answers the client; after a commit, only once the servers that it reaches have applied
//!    it.
//!
//! A participant stores no votes: they are in the acceptors' records. If it restarts, it gets the
//! playlist from the others.
//!
//! Until all N servers have applied it, a transaction takes (N − 1)(2F + 4) + 2F messages and 5
//! message delays. Two-phase commit takes 4(N − 1) and 4, and three-phase commit 6(N − 1) and 6.
//! The literature counts only up to the decision. Each has one sync on its critical path.
//!
//! # When a vote or an acceptor is missing
//! The leader, or the next one, starts a higher ballot (phase 1): it asks F + 1 acceptors for a
//! promise and for what they have accepted. For each undecided slot it proposes the value that was
//! accepted with the highest ballot, or nothing (`-`) if there is none. A transaction of which no
//! acceptor has all votes is therefore aborted.
//!
//! # Concurrent transactions
//! Up to [`Options::pipeline`] transactions run together, but never two on the same song: the
//! second is aborted at once. Decisions are applied in the order of slots.
//!
//! # Why it has its own acceptors
//! In `chatroom-consensus` a leader proposes values for slots. Here the first proposal consists of
//! all participants' votes, an acceptor combines them, and a slot may end without a transaction.
//! The two could share no more than the comparison of ballots.

mod acceptor;
mod election;
mod leader;
mod lost_disk;
mod message;
mod replica;

use self::acceptor::{Deferred, Unrecorded, Votes};
use self::leader::{ClientTxn, Role};
use self::message::{Answers, Message, Status};
use self::replica::Incoming;
use crate::announcer::Announcer;
use crate::armed::ArmedCrashes;
use crate::command::{self, Command, CrashPoint};
use crate::coordinator::{Origin, Request};
use crate::gauges::gauges;
use crate::journal::{Journal, SNAPSHOT};
use crate::playlist::Playlist;
use crate::rules::{Defect, Rules, Sound};
use crate::servers::Servers;
use crate::transaction::{Decision, Txn};
use crate::words::to_line;
use crate::{CommitEvent, Cx, MESSAGE_MAX, Options, send_to};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{
    CloseReason, ConfigError, Greets, Limits, Protocol, ProtocolMetrics, Receipt, Refusal, Times,
    lacks_majority,
};
use chatroom_machine::{Conn, Duration, Instant, Volume, VolumeId, VolumeKind};

/// The value accepted or decided for a slot: the outcome of a transaction, or `None` if the slot
/// stays empty.
pub(crate) type Value = Option<Decision>;

/// Answers buffered until the current batch of input is handled, so that one message covers many
/// slots.
#[derive(Clone, Debug, Default, Hash)]
struct QueuedAnswers {
    /// Votes, for all acceptors.
    votes: Vec<Answers>,
    /// Slots whose value this acceptor has on disk, for the leader of the ballot.
    stored: Vec<Answers>,
    /// The outcomes of transactions that this leader began, for all other servers.
    decided: Vec<Answers>,
    /// The servers that are told up to which slot decisions are applied.
    applied: Servers,
}

/// One server of a playlist that is replicated with Paxos Commit.
#[derive(Clone, Debug, Hash)]
pub struct PaxosCommit<R = Sound> {
    id: u32,
    servers: u32,
    /// How many acceptors may fail.
    faults: u32,
    options: Options<R>,
    journal: Journal,
    refusal: Refusal,
    /// The number of acceptors when the log was begun.
    stored_acceptors: Option<u32>,
    /// Whether this acceptor neither promises nor accepts, because it has [lost its
    /// disk](lost_disk).
    abstains: bool,
    /// Whether this process has already learned from a peer that its disk was lost.
    knows_of_loss: bool,

    /// The playlist after all slots below `next`.
    playlist: Playlist,
    next: u64,
    /// The last decided value.
    last: Value,
    /// The decided values of slots after a gap.
    learned: BTreeMap<u64, Value>,
    /// Decisions that were applied and have no record yet.
    unrecorded: VecDeque<Unrecorded>,
    /// When to write `unrecorded` to the log, unless an accepted value flushes it sooner.
    record_deadline: Option<Instant>,
    /// Whether decisions were dropped from `unrecorded` because the disk was overloaded. The log
    /// then has a gap, which only a snapshot closes.
    lacks_records: bool,
    /// A playlist that is being received, and the server it was requested from.
    incoming: Option<Incoming>,
    pulling: Option<u32>,

    /// The highest ballot promised or heard of; 0 is none. Ballot `b` belongs to server `b` modulo
    /// the number of servers.
    ballot: u64,
    /// The values accepted for slots that are not applied, with their ballots.
    accepted: BTreeMap<u64, (u64, Value)>,
    /// The votes on undecided transactions. Bounded by what leaders have begun.
    votes: BTreeMap<Txn, Votes>,
    /// Actions that wait for a record to be durable, in order.
    deferred: VecDeque<(u64, Deferred)>,
    /// Outgoing answers, which every `flush` sends.
    queued: QueuedAnswers,

    role: Role,
    /// Whether this server has told its clients that it is the coordinator, or is about to. Reset
    /// when it loses the role.
    announced: bool,
    announcer: Announcer,
    /// This server and the servers connected to it.
    linked: Servers,
    statuses: BTreeMap<u32, Status>,
    /// The status that this server last sent to its peers.
    last_status: Status,
    times: Times,
    /// The start and the deadline of the current wait: for promises, for the decision of the oldest
    /// open slot, or for another server to lead.
    waits: Option<(Instant, Instant)>,
    /// How long the last successful wait took. The ballot timeout adapts to it.
    waited: Duration,
    /// The number of ballot timeouts since this server last applied a decision or became a leader
    /// without open slots.
    attempts: u32,

    /// Client requests that have not started, each with a ballot: at most
    /// [`REQUESTS_MAX`](crate::REQUESTS_MAX) per server. A forwarded request may start only in its
    /// ballot.
    requests: VecDeque<(u64, Request)>,
    /// The unanswered transactions that this server started, by slot: at most
    /// [`Options::pipeline`].
    unanswered: BTreeMap<u64, ClientTxn>,
    /// The leader and the client of each forwarded request, by sequence number. They count towards
    /// the limit of `requests`.
    forwarded: BTreeMap<u64, (u32, Conn)>,
    forwards: u64,

    armed: ArmedCrashes,
    /// Whether a client has asked this server to vote NO next time.
    vote_no: bool,
    /// Whether an armed crash was triggered. The server then only flushes output already queued.
    crashing: bool,
}

impl<R: Rules> PaxosCommit<R> {
    /// Returns the server that leads or campaigns with the highest known ballot, if that is this
    /// server or a connected one.
    #[must_use]
    pub fn leader(&self) -> Option<u32> {
        self.last_status
            .follows
            .then(|| self.server_of(self.ballot))
    }

    /// Returns all songs with their URLs, ordered by song.
    pub fn songs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.playlist.iter()
    }

    /// Returns the first transaction on which this server has voted YES without knowing the
    /// decision yet.
    #[must_use]
    pub fn undecided(&self) -> Option<Txn> {
        let mut votes = self.votes.iter();
        votes.find_map(|(txn, votes)| votes.yes.contains(self.id).then_some(*txn))
    }

    fn has_injected_bug(&self, bug: Defect) -> bool {
        self.options.rules.breaks(bug)
    }

    const fn server_of(&self, ballot: u64) -> u32 {
        (ballot % self.servers as u64) as u32
    }

    /// Returns the number of acceptors: 2F + 1, if F may fail. They are the servers with the lowest
    /// ids.
    const fn acceptors(&self) -> u32 {
        2 * self.faults + 1
    }

    /// Returns how many acceptors are needed to choose a value.
    fn quorum(&self) -> usize {
        let all = self.faults as usize + 1;
        if self.has_injected_bug(Defect::TooFewAcceptors) {
            (all - 1).max(1)
        } else {
            all
        }
    }

    fn reply(&self, cx: &mut Cx<'_>, client: Conn, reply: &str) {
        cx.reply(client, self.options.framing.frame(reply).as_bytes());
    }

    /// Sends a message to a server, which may be this one; does nothing if it is down.
    fn send(&mut self, cx: &mut Cx<'_>, to: u32, message: Message) {
        if to == self.id {
            if !self.crashing {
                self.handle_message(cx, to, message);
            }
        } else {
            cx.send(to, to_line(&message).as_bytes());
        }
    }

    /// Sends a message to several servers, to this one last.
    fn send_to(&mut self, cx: &mut Cx<'_>, to: &Servers, message: Message) {
        send_to(cx, &to.without(self.id), &message);
        if to.contains(self.id) && !self.crashing {
            self.handle_message(cx, self.id, message);
        }
    }

    fn send_to_acceptors(&mut self, cx: &mut Cx<'_>, message: Message) {
        let acceptors = self.linked.iter().take_while(|&id| id < self.acceptors());
        self.send_to(cx, &acceptors.collect(), message);
    }

    /// Sends the queued decisions. Returns whether there were any.
    fn send_decided(&mut self, cx: &mut Cx<'_>) -> bool {
        let decided = core::mem::take(&mut self.queued.decided);
        let others = self.linked.without(self.id);
        for decided in &decided {
            self.send_to(cx, &others, Message::Decided(*decided));
        }
        !decided.is_empty()
    }

    /// Sends all queued answers. Returns whether there were any.
    fn send_queued(&mut self, cx: &mut Cx<'_>) -> bool {
        let decided = self.send_decided(cx);
        let QueuedAnswers {
            votes,
            stored,
            applied,
            ..
        } = core::mem::take(&mut self.queued);
        let any = decided || !(votes.is_empty() && stored.is_empty() && applied.is_empty());
        for votes in votes {
            self.send_to_acceptors(cx, Message::Vote(votes));
        }
        for stored in stored {
            self.send(cx, self.server_of(stored.ballot), Message::Stored(stored));
        }
        for leader in applied.iter() {
            self.send(cx, leader, Message::Applied(self.next));
        }
        any
    }

    fn crash_after_sending(&mut self, cx: &mut Cx<'_>) {
        self.crashing = true;
        self.send_queued(cx);
        cx.shut_down();
    }

    fn handle_message(&mut self, cx: &mut Cx<'_>, from: u32, message: Message) {
        match message {
            Message::Status(status) => self.handle_status(cx, from, status),
            Message::Prepare(ballot, next) => self.handle_prepare(cx, from, ballot, next),
            Message::Accepted {
                ballot,
                accepted_at,
                seq,
                value,
            } => self.handle_accepted(ballot, accepted_at, seq, value),
            Message::Promise(ballot, next) => self.handle_promise(cx, from, ballot, next),
            Message::Refused(ballot) => self.observe_ballot(ballot),
            Message::Begin(pending) => self.handle_begin(cx, from, pending),
            Message::Vote(votes) => {
                for seq in votes.slots() {
                    let term = votes.ballot;
                    self.handle_vote(cx, from, Txn { seq, term }, votes.yes);
                }
            }
            Message::Accept { ballot, seq, value } => self.accept(cx, from, ballot, seq, value),
            Message::Stored(stored) => {
                for seq in stored.slots() {
                    // Deciding the previous slot may have triggered an armed crash.
                    if self.crashing {
                        return;
                    }
                    self.handle_stored(cx, from, stored.ballot, seq, stored.yes);
                }
            }
            Message::Decide(seq, value) => self.handle_decide(cx, from, seq, value),
            Message::Decided(decided) => self.handle_decided(cx, from, decided),
            Message::Applied(next) => self.handle_applied(cx, from, next),
            Message::Pull => self.send_state(cx, from),
            Message::State(next, last) => self.handle_state(from, next, last),
            Message::Song(song, url) => self.handle_song(from, song, url),
            Message::StateEnd => self.handle_state_end(cx, from),
            Message::Request { ballot, number, op } => {
                self.handle_forwarded_request(cx, from, ballot, number, op)
            }
            Message::Outcome(number, commit) => self.handle_outcome(cx, number, commit),
        }
    }

    fn connected(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.announcer.connected(cx, client);
    }
}

impl<R: Rules> Protocol for PaxosCommit<R> {
    const WORD: &'static str = "paxos-commit";
    const FLUSHES: bool = true;
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "outcomes",
        kind: VolumeKind::Log,
    }];
    const GREETS: Option<Greets<Self>> = Some(Greets {
        connected: Self::connected,
    });

    type Event = CommitEvent;
    type Options = Options<R>;
    type Command<'a> = Command;

    fn check(options: &Options<R>) -> Result<(), ConfigError> {
        options.check()
    }

    fn new(config: &chatroom_core::Config<Options<R>>) -> Self {
        let most = (config.servers - 1) / 2;
        Self {
            id: config.id,
            servers: config.servers,
            faults: config
                .protocol
                .faults
                .map_or(most, |faults| faults.min(most)),
            options: config.protocol.clone(),
            journal: Journal::default(),
            refusal: Refusal::default(),
            stored_acceptors: None,
            abstains: false,
            knows_of_loss: false,
            playlist: Playlist::default(),
            next: 1,
            last: None,
            learned: BTreeMap::new(),
            unrecorded: VecDeque::new(),
            record_deadline: None,
            lacks_records: false,
            incoming: None,
            pulling: None,
            ballot: 0,
            accepted: BTreeMap::new(),
            votes: BTreeMap::new(),
            deferred: VecDeque::new(),
            queued: QueuedAnswers::default(),
            role: Role::Follower,
            announced: false,
            announcer: Announcer::new(config),
            linked: [config.id].into_iter().collect(),
            statuses: BTreeMap::new(),
            last_status: Status::default(),
            times: config.times.clone(),
            waits: None,
            waited: Duration::ZERO,
            attempts: 0,
            requests: VecDeque::new(),
            unanswered: BTreeMap::new(),
            forwarded: BTreeMap::new(),
            forwards: 0,
            armed: ArmedCrashes::default(),
            vote_no: false,
            crashing: false,
        }
    }

    fn frames_replies(options: &Options<R>) -> bool {
        options.framing == crate::Framing::Length
    }

    fn longest_message() -> usize {
        MESSAGE_MAX
    }

    fn longest_command(limits: &Limits) -> usize {
        <crate::Commit as Protocol>::longest_command(limits)
    }

    fn parse(_: &Limits, line: &str) -> Result<Command, String> {
        command::parse(line)
    }

    fn needed_role(command: &Command) -> chatroom_machine::Role {
        command.needed_role()
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        let text = core::str::from_utf8(record).unwrap_or_default();
        self.journal.recovered(number, text);
        if text.starts_with(SNAPSHOT) {
            self.refusal = Refusal::default();
        }
        if self.recover(text).is_none() {
            self.refusal.refuse_record(record, self.servers, |_| false);
        }
        let configured = self.acceptors();
        if let Some(stored) = self.stored_acceptors.filter(|stored| *stored != configured) {
            self.refusal.refuse(format!(
                "the files are from a grid with {stored} acceptors, and this one has {configured}: \
                 start the server with the N and the --commit that it had before"
            ));
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.journal.refusal(&self.refusal)
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        if self.stored_acceptors.is_none() {
            let acceptors = self.acceptors();
            self.journal.store(cx, &format!("acceptors {acceptors}"));
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        self.journal.stored(cx, next);
        while !self.crashing
            && self
                .deferred
                .front()
                .is_some_and(|(number, _)| *number < next)
        {
            if let Some((_, action)) = self.deferred.pop_front() {
                self.run(cx, action);
            }
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if !self.crashing {
            self.handle_peer_up(cx, peer);
        }
    }

    fn peer_version(&mut self, cx: &mut Cx<'_>, _: u32, _: u32) {
        self.detect_lost_disk(cx);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if !self.crashing {
            if peer == self.server_of(self.ballot) {
                self.announcer.coordinator_died(cx);
            }
            self.handle_peer_down(cx, peer);
        }
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let body = core::str::from_utf8(body).map_err(|_| CloseReason::NotUtf8)?;
        let is_newer = cx.version_of(peer) > Self::VERSION;
        let message = match message::parse(body, self.servers, is_newer) {
            Some(message) => message,
            None if is_newer => return Ok(Receipt::Kept),
            None => return Err(CloseReason::Malformed),
        };
        // A peer with another number of acceptors has quorums that need not intersect this
        // server's.
        if matches!(&message, Message::Status(status) if status.faults != self.faults) {
            return Err(CloseReason::OtherProtocol);
        }
        if !self.crashing {
            self.handle_message(cx, peer, message);
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command) {
        if self.crashing {
            return;
        }
        match command {
            Command::Change(op) => {
                self.request(cx, client, op);
                // Start at once, so that a following `vote NO` affects only later transactions.
                self.pump(cx);
            }
            Command::Get(song) => {
                let url = self.playlist.get(&song).unwrap_or("NONE");
                let reply = format!("resp {url}");
                self.reply(cx, client, &reply);
            }
            Command::Alive => {
                // List no servers until the leader is known, unless there is no quorum to elect
                // one.
                let is_settled = self.last_status.follows && !self.announcer.is_pending();
                let reply = if is_settled || !self.has_quorum() {
                    format!("alive {}", self.linked)
                } else {
                    String::from("alive ")
                };
                self.reply(cx, client, &reply);
            }
            Command::VoteNo => self.vote_no = true,
            // An idle server stores its last decision before it exits.
            Command::Crash if self.journal.is_durable() => {
                self.record_decisions(cx);
                self.when_durable(cx, Deferred::Crash);
            }
            Command::Crash => cx.crash(),
            Command::ArmCrash(CrashPoint::PreCommit(_)) => {
                cx.refuse(client, "only three-phase commit has a pre-commit");
            }
            Command::ArmCrash(point) => {
                let first = match self.role {
                    Role::Leader { next_free, .. } => next_free,
                    // This server may yet take over a running transaction.
                    Role::Follower | Role::Candidate { .. } => 0,
                };
                self.armed.arm(point, first);
            }
        }
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        loop {
            self.make_progress(cx);
            // An answer that this server sends to itself may complete a transaction, so repeat.
            if !self.send_queued(cx) {
                return;
            }
        }
    }

    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics {
            gauges: gauges(self.id, self.leader(), self.has_quorum()),
            ..ProtocolMetrics::default()
        }
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let quorum = Some(self.has_quorum());
        crate::send_status(self, cx, client, self.leader(), quorum);
    }

    fn unready(&self, up: u32, servers: u32) -> Option<String> {
        self.unready_reason()
            .or_else(|| lacks_majority(up, servers))
    }

    fn owes(&self, client: Conn) -> bool {
        let running = self.unanswered.values().map(|txn| &txn.origin);
        let mut origins = running.chain(self.requests.iter().map(|request| &request.1.origin));
        origins.any(|origin| *origin == Origin::Client(client))
            || self.forwarded.values().any(|(_, other)| *other == client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        if self.crashing {
            return;
        }
        self.announcer.send_due(cx, self.announced);
        if self.record_deadline.is_some_and(|until| until <= cx.now()) {
            self.handle_record_timeout(cx);
        }
        if self.waits.is_some_and(|(_, until)| until <= cx.now()) {
            self.handle_ballot_timeout(cx);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        let timeouts = [
            self.record_deadline,
            self.waits.map(|(_, until)| until),
            self.announcer.next_timeout(),
        ];
        let timeouts = timeouts.into_iter().flatten();
        timeouts.min().filter(|_| !self.crashing)
    }
}
