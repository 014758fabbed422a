//! Three-phase commit of a replicated playlist, on top of a [`Node`]: each add or delete of a song
//! is one transaction, committed by all servers that are up or by none.
//!
//! Sources: Dale Skeen, "Nonblocking Commit Protocols" (SIGMOD 1981); Philip Bernstein, Vassos
//! Hadzilacos and Nathan Goodman, "Concurrency Control and Recovery in Database Systems" (1987),
//! chapter 7, BHG below.
//!
//! # Roles
//! The *members* are the servers that currently take part in transactions. One of them is the
//! coordinator; the role rotates with the term, which is part of a [`Rank`]. A starting server
//! looks for members for the [`GRACE`] period. If it finds none and has never been a member, it
//! forms a new group alone.
//!
//! The coordinator admits further servers between two transactions, once they have caught up. All
//! servers first store the new membership. Then the existing members switch to it, and the joining
//! servers last. So any member that is elected knows all the others.
//!
//! # A transaction
//! In each step the coordinator sends its message while its own record is being stored, and waits
//! for both.
//!
//! 1. The coordinator sends `vote-req`.
//! 2. A participant sends `yes` or `no`.
//! 3. If all vote YES, the coordinator logs `committable` and sends `pre-commit`. After any NO, or
//!    a death before the vote, it sends `abort`, which ends the transaction.
//! 4. A participant logs `committable` and sends `ack`.
//! 5. Once all live participants have acked, the coordinator sends `commit`.
//! 6. A participant updates its playlist and sends `done`. After the last of these the client gets
//!    its `ack`, so later reads at any server return what was committed.
//!
//! Votes and decisions are logged too, but only the pre-commit waits for a sync. A decision is
//! buffered for up to [`HOLD`], to share the next sync. A vote is buffered until the next record,
//! and is dropped if that record is the pre-commit. BHG logs a vote before sending it, because a
//! recovering participant may decide by itself; here a participant never does.
//!
//! A decision takes effect before its record is durable, because the rules below reach the same
//! decision even after a total failure. Before a commit, every live server has logged the
//! pre-commit, and the coordinator has logged which servers are alive. Before an abort, no live
//! server has logged a pre-commit.
//!
//! # Concurrent transactions
//! With [`Options::pipeline`] above 1, the requests that have arrived when a transaction begins run
//! together in one [`Round`]. They share its messages and its records, so each sync serves all of
//! them. Each has its own votes and outcome: the pre-commit lists those with a NO vote, which are
//! aborted while the others are committed. In what follows, a round takes the place of a
//! transaction. No two requests for the same song wait or run together: the second is aborted at
//! once.
//!
//! # Termination
//! When the coordinator dies, the next one asks all members for their state (BHG 7.5.2, which calls
//! the rules TR1 to TR4):
//! - **T1** Some member aborted, or is a participant without a record: abort.
//! - **T2** Some member committed: commit.
//! - **T3** All voters are uncertain: abort.
//! - **T4** Some are committable and none has decided: send `pre-commit` to the others, wait for
//!   the acks, then commit.
//!
//! A member that knows the decision (T1, T2) reports a later [position](Report::last), and the
//! others adopt the decision. The new coordinator completes the inherited transaction before it
//! announces `coordinator ID` to its clients, and sends no `ack` for it.
//!
//! # Recovery
//! A restarted server reports the state of its log, and takes no part until the coordinator has
//! brought it up to date.
//!
//! After a total failure, nothing is decided until the server that failed last is back. Each
//! coordinator logs an *UP set*, the servers that it last knew to be up. The coordinator of the
//! highest rank waits for the servers in its set, applies the termination rules to their logs,
//! continues alone, and then admits the others. `up_sets.rs` explains why no server can have
//! continued without it. While recovery is blocked, one server presents itself to its clients as
//! the coordinator, and queues their requests.
//!
//! # Guarantees
//! As long as servers fail only by crashing and no live server is suspected, no two members decide
//! differently and no crash blocks the others. A server whose disk or process stalls for the
//! suspicion timeout counts as crashed: it closes its links, decides nothing, and rejoins like a
//! restarted server. If the network is partitioned, both sides continue and may decide differently.
//! This is a limit of three-phase commit itself. When the partition heals, the side with the lower
//! rank joins the other.
//!
//! If all members are down, a server that has never been connected to any of them cannot know that
//! they exist, and forms a new group. When the former members return, the two playlists are merged,
//! as `merge.rs` explains.
//!
//! # Example
//! A server of a grid of three with up to 64 concurrent transactions, for any
//! runtime:
//!
//! ```
//! use chatroom_commit::{CommitServer, Config};
//!
//! let mut config = Config::new(0, 3);
//! config.protocol.pipeline = 64;
//! let server = CommitServer::new(config)?;
//! assert_eq!(server.servers(), 3);
//! # Ok::<(), chatroom_core::ConfigError>(())
//! ```
//!
//! # Terms
//! - The replicated state is a *playlist*, a map from songs to URLs.
//! - A *slot* is a transaction's position in the global order.
//! - A *round* is the transactions that run together.
//! - A *rank* is a coordinator's epoch: its term, and a counter within that term.
//! - An *armed* crash is one that a client has scheduled for a given protocol step.
//! - A *ballot* in Paxos Commit corresponds to a Raft term.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod announcer;
mod armed;
mod command;
mod coordinator;
mod copy;
mod deferred;
mod event;
mod gauges;
mod journal;
mod ledger;
mod membership;
mod merge;
mod message;
mod participant;
mod paxos;
mod playlist;
mod round;
mod rules;
mod servers;
mod step;
mod termination;
mod transaction;
mod up_sets;
mod words;

pub use command::{Command, CrashPoint};
pub use event::CommitEvent;
pub use message::Mode;
pub use paxos::PaxosCommit;
pub use round::{PendingRound, Report, Round};
pub use rules::{Broken, Defect, Rules, Sound};
pub use servers::Servers;
pub use transaction::{Decision, Op, Pending, Rank, Txn};

use crate::announcer::Announcer;
use crate::armed::ArmedCrashes;
use crate::coordinator::{Origin, Request, Work};
use crate::copy::Incoming;
use crate::deferred::Deferred;
use crate::journal::SNAPSHOT;
use crate::ledger::Ledger;
use crate::merge::{Merge, is_bookmark};
use crate::message::Status;
use crate::participant::EarlyInstall;
use crate::words::to_line;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::{
    CloseReason, ConfigError, Context, FailStop, Greets, Limits, MAX_SERVERS, Node, Protocol,
    ProtocolMetrics, Receipt, Refusal, Warning, lacks_majority,
};
use chatroom_machine::{Conn, Duration, Instant, Volume, VolumeId, VolumeKind};
use core::fmt::{Display, Write};

/// A server that replicates a playlist with three-phase commit.
pub type CommitServer = Node<Commit>;
/// The configuration of a server: its id, timeouts, limits and commit options.
pub type Config = chatroom_core::Config<Options>;
/// An event for logs, metrics and checkers.
pub type NodeEvent = chatroom_core::NodeEvent<CommitEvent>;

/// How long a starting server looks for peers before it assumes that there are none. The period
/// scales with the [suspicion timeout](chatroom_core::Times::patience). It leaves time for former
/// peers to reconnect: they redial at least every 80 ms, or every 2.5 ms times the number of
/// missing servers if that is longer.
pub const GRACE: Duration = Duration::from_millis(500);
/// The maximum time for which a decision's log record is buffered in order to share a sync with the
/// next record. Paxos Commit waits longer while its disk is overloaded.
pub const HOLD: Duration = Duration::from_millis(10);
/// The longest song and the longest URL, in bytes.
pub const WORD_MAX: usize = 1024;
/// The maximum size of the playlist in bytes, counting songs, URLs and 32 bytes per entry. An `add`
/// that does not fit gets a NO vote. The limit is below that of a peer's send queue
/// ([`Limits::lag`]), because a peer that catches up is sent the whole playlist at once.
pub const PLAYLIST_MAX: usize = 12 << 20;
/// Answers a client's `status` request. The fields `role`, `leader` and `quorum` match those of the
/// Paxos servers. `quorum` is `None`, and omitted, for a protocol that needs no quorum.
fn send_status<P>(
    protocol: &P,
    cx: &mut Cx<'_>,
    client: Conn,
    coordinator: Option<u32>,
    quorum: Option<bool>,
) where
    P: Protocol<Event = CommitEvent>,
{
    let role = if coordinator == Some(cx.id()) {
        "leader"
    } else {
        "follower"
    };
    let leader = coordinator.map_or_else(|| "-".into(), |id| format!("{id}"));
    let fields = cx.status();
    let unready = cx.readiness(protocol);
    let quorum = quorum.map_or_else(String::new, |quorum| format!(" quorum={quorum}"));
    let line = format!("status {fields} role={role} leader={leader}{quorum}{unready}\n");
    cx.reply(client, line.as_bytes());
}

/// The error for a request whose coordinator died before it answered.
pub const OUTCOME_UNKNOWN: &str = "the outcome is unknown: use get SONG to check";
/// Once this many requests wait at a server, including those that it has forwarded to the
/// coordinator, it answers further `add` and `delete` commands of its clients with an error.
pub(crate) const REQUESTS_MAX: usize = 1024;
/// The maximum number of transactions that run together.
pub const PIPELINE_MAX: u32 = 1024;
/// The maximum size of a round in bytes of text, unless it has only one transaction.
const ROUND_MAX: usize = 16 << 10;
/// The maximum size of a peer message in bytes. It allows for a status with four lists of all
/// possible server ids, and two rounds.
const MESSAGE_MAX: usize = 4 * 5 * MAX_SERVERS as usize + 2 * ROUND_MAX + 256;
/// The log of distributed transactions.
const DT_LOG: VolumeId = VolumeId(0);

/// The rule by which a server votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Vote {
    /// Vote YES, unless a client has sent `vote NO` since the last vote, or an `add` does not fit
    /// into the playlist.
    #[default]
    Command,
    /// Like `Command`, but also vote NO on an `add` whose URL has more bytes than the server's id
    /// plus five.
    Length,
}

/// How replies are delimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Framing {
    /// Each reply ends with a newline.
    #[default]
    Lines,
    /// Each reply, including errors, starts with its length in bytes and a hyphen, as in
    /// `10-ack commit`, and has no newline.
    Length,
}

impl Framing {
    /// Frames a reply.
    fn frame(self, reply: &str) -> String {
        match self {
            Self::Lines => format!("{reply}\n"),
            Self::Length => format!("{}-{reply}", reply.len()),
        }
    }
}

/// The configuration of both commit protocols.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Options<R = Sound> {
    /// How the server votes.
    pub vote: Vote,
    /// How replies to clients are delimited.
    pub framing: Framing,
    /// The number F of acceptor failures that [`PaxosCommit`] tolerates; it uses 2F + 1 acceptors.
    /// `None` (the default), or a value that is too high, selects the maximum for the number of
    /// servers. With 0, the protocol is two-phase commit.
    pub faults: Option<u32>,
    /// The maximum number of concurrent transactions, from 1 (the default) to [`PIPELINE_MAX`].
    /// Concurrent transactions share syncs, but a request that conflicts with an unfinished one is
    /// aborted.
    pub pipeline: u32,
    /// Selects a bug to inject in tests. Production servers use [`Sound`], which injects none.
    pub rules: R,
}

impl<R: Default> Default for Options<R> {
    fn default() -> Self {
        Self {
            vote: Vote::default(),
            framing: Framing::default(),
            faults: None,
            pipeline: 1,
            rules: R::default(),
        }
    }
}

impl<R> Options<R> {
    fn check(&self) -> Result<(), ConfigError> {
        ConfigError::limit("pipeline", self.pipeline.into(), 1, PIPELINE_MAX.into())
    }
}

/// One server of a playlist that is replicated with three-phase commit.
#[derive(Clone, Debug, Hash)]
pub struct Commit<R = Sound> {
    id: u32,
    servers: u32,
    incarnation: u64,
    options: Options<R>,
    ledger: Ledger,
    refusal: Refusal,
    mode: Mode,
    /// The servers that take part in transactions, including this one; empty unless this server is
    /// a member.
    members: Servers,
    /// Whether this server has told its clients that it is the coordinator, or is about to. Reset
    /// when it loses the role.
    announced: bool,
    announcer: Announcer,
    /// The last status of each linked peer.
    statuses: BTreeMap<u32, Status>,
    /// Until when this server waits for links with others: after its start, and before it confirms
    /// new members.
    grace: Option<Instant>,
    /// The length of the grace period: [`GRACE`], scaled with the suspicion timeout.
    grace_time: Duration,
    armed: ArmedCrashes,
    /// Whether a client has asked this server to vote NO next time.
    vote_no: bool,
    /// This server's current task as the coordinator.
    work: Option<Work>,
    /// Set while a round is being started, to prevent recursion if the round finishes at once.
    begins_round: bool,
    /// Client requests that have not started: at most [`REQUESTS_MAX`].
    requests: VecDeque<Request>,
    /// The clients of requests forwarded to the coordinator, by sequence number. They count towards
    /// [`REQUESTS_MAX`].
    forwarded: BTreeMap<u64, Conn>,
    forwards: u64,
    /// A playlist that is being received.
    incoming: Option<Incoming>,
    merge: Option<Merge>,
    /// The warning of the last merge that replaced some URLs.
    replaced: Option<Arc<str>>,
    /// A state request from the next coordinator, deferred until this server too has seen the
    /// current coordinator fail.
    held_state_req: Option<(u32, Rank)>,
    /// The members that take effect once all servers have stored them.
    installing: Option<(Rank, Servers)>,
    /// An invitation to join another group, deferred until this server has left its own.
    early_install: Option<EarlyInstall>,
    /// Actions that wait for a record to be durable, in order.
    deferred: VecDeque<(u64, Deferred)>,
    /// Whether this server counts as crashed because its disk or process stalled.
    failed: bool,
    /// Whether a crash that a client scheduled for a protocol step was triggered. The server then
    /// only flushes output already queued.
    crashing: bool,
}

type Cx<'a> = Context<'a, CommitEvent>;

/// Sends a message to several other servers. Those that are down do not get it.
fn send_to(cx: &mut Cx<'_>, servers: &Servers, message: &impl Display) {
    let line = to_line(message);
    for server in servers.iter() {
        cx.send(server, line.as_bytes());
    }
}

impl<R: Rules> Commit<R> {
    /// Returns whether this server is a member, leads the recovery from a total failure, or
    /// neither.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the servers that take part in transactions; empty if this one does not.
    #[must_use]
    pub const fn members(&self) -> &Servers {
        &self.members
    }

    /// Returns this server's last decided round and its pending one.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.ledger.report
    }

    /// Returns the URL of a song.
    #[must_use]
    pub fn url(&self, song: &str) -> Option<&str> {
        self.ledger.playlist.get(song)
    }

    /// Returns all songs with their URLs, ordered by song.
    pub fn songs(&self) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.ledger.playlist.iter();
        entries.filter(|(song, _)| !is_bookmark(song))
    }

    /// Returns the coordinator, as far as this server knows it.
    #[must_use]
    pub(crate) fn coordinator(&self) -> Option<u32> {
        let rank = self.ledger.rank?;
        (self.mode != Mode::Out).then(|| rank.coordinator(self.servers))
    }

    /// Returns whether a test has injected this bug.
    fn has_injected_bug(&self, bug: Defect) -> bool {
        self.options.rules.breaks(bug)
    }

    fn is_coordinator(&self) -> bool {
        self.mode == Mode::Member && self.coordinator() == Some(self.id)
    }

    fn reply(&self, cx: &mut Cx<'_>, client: Conn, reply: &str) {
        cx.reply(client, self.options.framing.frame(reply).as_bytes());
    }

    /// Announces to all clients that this server is the coordinator.
    fn announce(&mut self, cx: &mut Cx<'_>) {
        self.announced = true;
        self.announcer.announce(cx);
    }

    /// Crashes once everything sent so far has gone out.
    fn crash_after_sending(&mut self, cx: &mut Cx<'_>) {
        self.crashing = true;
        self.ledger.journal.store_held(cx);
        cx.shut_down();
    }

    fn failed(&mut self, cx: &mut Cx<'_>) {
        if !self.crashing {
            self.leave_as_failed(cx);
        }
    }

    fn revived(&mut self, cx: &mut Cx<'_>) {
        self.failed = false;
        self.grace = Some(self.grace_from(cx));
        self.seek_membership(cx);
    }

    fn connected(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.announcer.connected(cx, client);
    }
}

impl<R: Rules> Protocol for Commit<R> {
    const WORD: &'static str = "commit";
    const VERSION: u32 = 2;
    const OLDEST_VERSION: u32 = 2;
    /// A stalled server must behave as if it had crashed, because the other members commit without
    /// a server that they suspect.
    const FAIL_STOP: Option<FailStop<Self>> = Some(FailStop {
        failed: Self::failed,
        revived: Self::revived,
    });
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "dt-log",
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
        Self {
            id: config.id,
            servers: config.servers,
            incarnation: config.incarnation,
            options: config.protocol.clone(),
            ledger: Ledger::default(),
            refusal: Refusal::default(),
            mode: Mode::Out,
            members: Servers::default(),
            announced: false,
            announcer: Announcer::new(config),
            statuses: BTreeMap::new(),
            grace: None,
            grace_time: config.times.patience(GRACE),
            armed: ArmedCrashes::default(),
            vote_no: false,
            work: None,
            begins_round: false,
            requests: VecDeque::new(),
            forwarded: BTreeMap::new(),
            forwards: 0,
            incoming: None,
            merge: None,
            replaced: None,
            held_state_req: None,
            installing: None,
            early_install: None,
            deferred: VecDeque::new(),
            failed: false,
            crashing: false,
        }
    }

    fn frames_replies(options: &Options<R>) -> bool {
        options.framing == Framing::Length
    }

    fn longest_message() -> usize {
        MESSAGE_MAX
    }

    fn longest_command(_: &Limits) -> usize {
        // The longest list of ids, or the longest song and URL.
        64 + (5 * MAX_SERVERS as usize).max(2 * WORD_MAX)
    }

    fn parse(_: &Limits, line: &str) -> Result<Command, String> {
        command::parse(line)
    }

    fn needed_role(command: &Command) -> chatroom_machine::Role {
        command.needed_role()
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        let text = core::str::from_utf8(record).unwrap_or_default();
        if text.starts_with(SNAPSHOT) {
            self.refusal = Refusal::default();
        }
        if !self.ledger.recover(self.servers, number, text) {
            let reads = |servers| Ledger::default().recover(servers, number, text);
            self.refusal.refuse_record(record, self.servers, reads);
        }
        if self.has_injected_bug(Defect::PreCommitForgotten)
            && let Some(pending) = &mut self.ledger.report.pending
        {
            pending.committable = false;
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.ledger.journal.refusal(&self.refusal)
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        // The previous run may have crashed between storing a decision and emitting its event.
        if let Some(last) = &self.ledger.report.last {
            for decision in last.song_decisions() {
                cx.emit(CommitEvent::Decided { decision });
            }
        }
        // No vote has announced the round of a merge.
        let pending = self.ledger.report.pending.clone();
        if let Some(pending) = pending.filter(|pending| pending.participants.is_empty()) {
            self.run(cx, Deferred::EmitRecorded(pending));
        }
        self.grace = Some(self.grace_from(cx));
        self.seek_membership(cx);
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        self.ledger.journal.stored(cx, next);
        while !self.crashing
            && let Some((number, action)) = self.deferred.pop_front()
        {
            if number >= next {
                self.deferred.push_front((number, action));
                break;
            }
            self.run(cx, action);
        }
        // Members that come and go store records too, even if nothing is ever decided.
        if self.deferred.is_empty() && !self.crashing {
            self.compact(cx);
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if !self.crashing {
            self.handle_peer_up(cx, peer);
        }
    }

    fn peer_version(&mut self, cx: &mut Cx<'_>, peer: u32, _: u32) {
        self.send_merged(cx, peer);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if !self.crashing {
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
        if !self.crashing {
            self.handle_message(cx, peer, message)?;
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command) {
        if self.crashing {
            return;
        }
        match command {
            Command::Change(op) => self.request(cx, client, op),
            Command::Get(song) => {
                let url = self.url(&song).unwrap_or("NONE");
                let reply = format!("resp {url}");
                self.reply(cx, client, &reply);
            }
            Command::Alive => {
                let mut reply = String::from("alive ");
                if self.is_membership_settled(cx) && !self.announcer.is_pending() {
                    let alive: Servers = cx.alive().into_iter().collect();
                    let _ = write!(reply, "{alive}");
                }
                self.reply(cx, client, &reply);
            }
            Command::VoteNo => self.vote_no = true,
            // An idle server stores its last decision before it exits.
            Command::Crash if self.deferred.is_empty() && self.ledger.journal.is_durable() => {
                self.when_durable(cx, Deferred::Crash);
            }
            Command::Crash => cx.crash(),
            Command::ArmCrash(point) => {
                let first = self.next_to_coordinate();
                self.armed.arm(point, first);
            }
        }
    }

    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics {
            gauges: gauges::gauges(self.id, self.coordinator(), self.mode == Mode::Member),
            ..ProtocolMetrics::default()
        }
    }

    fn warnings(&self) -> Vec<Warning> {
        self.merge_warnings()
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        send_status(self, cx, client, self.coordinator(), None);
    }

    fn unready(&self, up: u32, servers: u32) -> Option<String> {
        if self.mode == Mode::Member {
            // This server may have formed a group of its own that has yet to merge with the others.
            let members = self.members.len() as u32;
            return lacks_majority(up, servers).or_else(|| {
                let few = members <= servers / 2;
                few.then(|| format!("{members} of {servers} servers are members"))
            });
        }
        let missing = self
            .missing_of_own_group()
            .unwrap_or_else(|| self.missing());
        Some(if missing.is_empty() {
            "not a member yet".into()
        } else {
            format!("waiting for {missing}, of which one may have failed last")
        })
    }

    fn owes(&self, client: Conn) -> bool {
        let running = self.work.iter().flat_map(|work| &work.txns);
        let mut requests = running.map(|txn| &txn.request).chain(&self.requests);
        requests.any(|request| request.origin == Origin::Client(client))
            || self.forwarded.values().any(|other| *other == client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        if self.crashing {
            return;
        }
        self.announcer.send_due(cx, self.announced);
        let held = self.ledger.journal.hold_until();
        if held.is_some_and(|until| until <= cx.now()) {
            self.ledger.journal.store_held(cx);
        }
        if self.grace.is_some_and(|until| until <= cx.now()) {
            self.grace = None;
            self.seek_membership(cx);
            self.confirm_install(cx);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        let timeouts = [
            self.grace,
            self.ledger.journal.hold_until(),
            self.announcer.next_timeout(),
        ];
        let timeouts = timeouts.into_iter().flatten();
        timeouts.min().filter(|_| !self.crashing)
    }
}
