//! Multi-Paxos as a protocol on a [`Node`](chatroom_core::Node): servers agree on one log of
//! commands, and each applies it to a [`StateMachine`]. The crate provides three state machines:
//! the Paxos lab's [`ChatRoom`], a totally ordered chat ([`OrderedChat`]), and a key-value store
//! ([`KeyValue`]). Wrapping one in [`Sessions`] deduplicates client retries.
//!
//! A *ballot* corresponds to a Raft term, and *decided* means committed. A server's *epoch*
//! identifies one run of the server, and increases with each restart.
//!
//! The crate `chatroom-consensus` decides the value of each *slot*, or log position. This crate
//! adds the replica around it, which forwards its clients' commands to the leader, retries them,
//! and applies decided slots. Linearizable reads use a read index, as in Raft.
//!
//! # The path of a command
//! 1. `command` and `framing` parse the client's request.
//! 2. `requests` keeps the command pending, and forwards it to the leader.
//! 3. On the leader, `proposals` adds it to a batch, which `replica` proposes for a slot.
//! 4. Acceptors store the batch through `journal`. It is decided once a majority has done so.
//! 5. On every server, `state` skips duplicates and applies the command.
//! 6. The client's server removes the command from `requests`, and replies.
//!
//! `replica` passes each input and output of the consensus module through `crash` and
//! `injected_bugs`. They change nothing unless a lab script has armed a crash point or a test has
//! injected a bug.
//!
//! # Guarantees
//! No two servers ever learn different values for one slot. A command is applied once on every
//! server, however often servers resend it; [`Sessions`] extends this to retries by clients. An
//! acknowledged command is durable on a majority. All of this holds even if messages are lost,
//! links break, and processes stop or lose power, as long as disks keep what they reported as
//! durable. While a majority of servers is up and connected, commands are decided.
//!
//! # Limits
//! The log is bounded in memory and on disk: a snapshot of the state replaces the applied part, and
//! a server that is too far behind receives the snapshot. Undecided commands and the state of a
//! service are bounded too; the constants document what happens at each limit.
//!
//! # Sources
//! - Liskov and Cowling, "Viewstamped Replication Revisited", 2012: catching up by range.
//! - Ongaro, "Consensus: Bridging Theory and Practice", 2014: sessions, and the read index.
//!
//! # Example
//! A server of a replicated key-value store, for any runtime:
//!
//! ```
//! use chatroom_core::Node;
//! use chatroom_paxos::{Config, KeyValue, Paxos, Sessions};
//!
//! let server = Node::<Paxos<Sessions<KeyValue>>>::new(Config::new(0, 3))?;
//! assert_eq!(server.servers(), 3);
//! # Ok::<(), chatroom_core::ConfigError>(())
//! ```
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod announcement;
mod audit;
mod backup;
mod carried;
mod change;
mod chat_room;
mod command;
mod crash;
mod event;
mod first_id;
mod framing;
mod injected_bugs;
mod journal;
mod line;
mod message;
mod options;
mod past_index;
mod proposals;
mod reads;
#[doc(hidden)]
pub mod reasons;
mod record;
mod replica;
mod report;
mod requests;
mod rules;
mod snapshots;
mod space;
mod state;
mod timers;
mod value;
mod watches;

pub use change::MembershipRequest;
pub use chat_room::ChatRoom;
pub use chatroom_consensus::{Ballot, Change, InitialQuorum, Members, ParseBallotError};
pub use chatroom_store::KeyValue;
pub use chatroom_store::OrderedChat;
pub use chatroom_store::replica::{
    Answer, Consistency, Origin, Reply, Request, Sessions, StateMachine,
};
pub use command::{Command, CrashPoint, Step};
pub use event::PaxosEvent;
pub use framing::Framing;
pub use options::Options;
pub use reads::Query;
pub use report::Report;
pub use rules::{Broken, Defect, Rules, Sound};
pub use state::Streams;
pub use value::{Entry, Value};

use crate::announcement::Announcements;
use crate::audit::Audit;
use crate::backup::Backup;
use crate::change::{PendingChange, Reported};
use crate::crash::Crashes;
use crate::injected_bugs::QuorumsWithInjectedBugs;
use crate::journal::Journal;
use crate::message::{Message, PaxosMessage};
use crate::proposals::Proposals;
use crate::reads::Reads;
use crate::requests::Requests;
use crate::snapshots::Snapshots;
use crate::space::Space;
use crate::state::State;
use crate::timers::Timers;
use crate::value::OVERHEAD;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::{Consensus, PAUSE};
use chatroom_core::{
    CloseReason, Context, Frames, Limits, Protocol, ProtocolMetrics, Receipt, Refusal, SAFE_TEXT,
    SUSPICION, Times, Warning,
};
use chatroom_machine::{Conn, Duration, Instant, Volume, VolumeId, VolumeKind};

/// The configuration of a Paxos server.
pub type Config = chatroom_core::Config<Options>;
/// The events that a Paxos server emits for logs, metrics and checkers.
pub type NodeEvent = chatroom_core::NodeEvent<PaxosEvent>;

/// The storage volume for the newest snapshot. It is recovered before [`LOG`], so that the server
/// knows which records the snapshot covers.
pub const SNAPSHOT: VolumeId = VolumeId(0);
/// The storage volume for the write-ahead log: promises, accepted values and decisions.
pub const LOG: VolumeId = VolumeId(1);
/// The storage volume for the newest snapshot's metadata: the checksum of the log up to that
/// snapshot, used to detect divergence, and the state machine's [history
/// index](StateMachine::past_index).
pub const SUM: VolumeId = VolumeId(2);
/// The interval of the timer while any work is pending.
const TICK: Duration = Duration::from_millis(100);
/// The factor by which client timeouts grow while a leader is known.
const TIMEOUT_FACTOR_WITH_LEADER: u64 = 16;
/// The minimum space for a command, in bytes: enough for `session`, for example.
const MIN_COMMAND_LEN: usize = 16;
/// Additional space in a line for white space around its command.
const SLACK: usize = 64;

/// The maximum length of a batch of several commands, and of a chunk of a snapshot, in bytes.
const MAX_VALUE_LEN: usize = SAFE_TEXT - OVERHEAD;

/// Returns the maximum length of a command, in bytes.
const fn max_command_len(limits: &Limits) -> usize {
    limits
        .text
        .saturating_sub(OVERHEAD + Entry::<str>::OVERHEAD)
}

/// One server of a replicated log.
#[derive(Clone, Debug, Hash)]
pub struct Paxos<S: StateMachine, R = Sound> {
    id: u32,
    incarnation: u64,
    /// The identity of this server's disk.
    disk: u64,
    framing: Framing,
    rules: R,
    times: Times,
    /// The maximum length of a peer message's payload, in bytes.
    max_body_len: usize,
    /// The minimum number of log bytes applied between two snapshots.
    interval: usize,
    /// The initial members, in force until the log changes them.
    first: Members,
    reported: Reported,
    /// Whether the server keeps its state only in memory, and therefore asks for its vote back
    /// automatically after a restart.
    rejoins: bool,
    /// The membership change in progress.
    pending_change: Option<PendingChange>,
    /// Decides the slots of the log.
    consensus: Consensus<Value, QuorumsWithInjectedBugs<R>>,
    journal: Journal,
    /// The batches of commands that this server has yet to propose as the leader.
    proposals: Proposals,
    /// The peers that knew version 2 of the state machine's rules when they were last connected.
    upgraded: BTreeSet<u32>,
    announcements: Announcements,
    refusal: Refusal,
    state: State<S>,
    snapshots: Snapshots<S>,
    space: Space,
    audit: Audit,
    requests: Requests,
    reads: Reads,
    timers: Timers,
    backup: Option<Backup<S>>,
    ticks_at: Option<Instant>,
    /// When to resume answering reads, if the last pass used up its byte budget.
    next_read_pass: Option<Instant>,
    crashes: Crashes,
}

pub(crate) type Cx<'a> = Context<'a, PaxosEvent>;

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the state machine, which reflects the log as far as this server has applied it.
    #[must_use]
    pub const fn machine(&self) -> &S {
        &self.state.machine
    }

    /// Returns the first slot that this server does not know to be decided.
    #[must_use]
    pub fn frontier(&self) -> u64 {
        self.consensus.frontier()
    }

    /// Returns the ballot with which this server leads, if it does.
    #[must_use]
    pub fn leads(&self) -> Option<Ballot> {
        self.consensus.leads()
    }

    /// Returns how long a request may wait before it fails with "no quorum".
    ///
    /// `limit` is the timeout under the default settings. It grows with the failure detector's
    /// timeout, so that a silent leader is detected first. It is multiplied while a leader is
    /// known, because a delay then only means slow disks or links.
    pub(crate) fn client_timeout(&self, limit: Duration) -> Duration {
        let suspicion = self.times.suspicion.as_micros();
        let longer = suspicion.saturating_sub(SUSPICION.as_micros());
        let limit = limit + Duration::from_micros(longer);
        if self.consensus.knows_leader() {
            limit.times(TIMEOUT_FACTOR_WITH_LEADER)
        } else {
            limit
        }
    }

    /// Sends a message to a server. A message to this server is handled immediately.
    pub(crate) fn send(&mut self, cx: &mut Cx<'_>, to: u32, message: &Message<'_>) {
        if self.crashes.exiting {
            return;
        }
        if to == self.id {
            self.handle(cx, to, message.clone());
        } else {
            self.announcements.flush_before(cx, message);
            cx.send(to, &message.encode());
        }
    }

    /// Sends a message to every peer that is up.
    pub(crate) fn broadcast(&mut self, cx: &mut Cx<'_>, message: &Message<'_>) {
        if !self.crashes.exiting && !self.inject_unconfirmed_read(cx, message) {
            self.announcements.flush_before(cx, message);
            cx.broadcast(&message.encode());
        }
    }

    pub(crate) fn reply(&self, cx: &mut Cx<'_>, client: Conn, text: &str) {
        self.framing.reply::<S>(cx, client, text);
    }

    /// Sends a line to all clients that watch.
    fn publish(&self, cx: &mut Cx<'_>, text: &str) {
        self.framing.publish(cx, text);
    }

    fn handle(&mut self, cx: &mut Cx<'_>, peer: u32, message: Message<'_>) {
        match message {
            Message::Paxos(message) => self.receive(cx, peer, message),
            Message::SnapshotChunk {
                slot,
                length,
                offset,
                bytes,
            } => {
                self.consensus.handle_snapshot_part(cx.now(), peer);
                self.handle_snapshot_chunk(cx, slot, length, offset, bytes);
            }
            Message::FetchSnapshot { slot, offset } => {
                self.send_snapshot(cx, peer, slot, offset);
                self.send_paxos(cx, peer, PaxosMessage::Tip(self.frontier()));
            }
            Message::Request(hops, entries) => self.handle_request(cx, peer, hops, entries),
            Message::Change(hops, value) => self.handle_change(cx, peer, hops, value),
            Message::Read(hops, read_id) => self.handle_read(cx, peer, hops, read_id),
            Message::ReadIndex(read_id, slot) => self.handle_read_index(cx, read_id, slot),
            Message::Confirm(ballot, number) => self.handle_confirm(cx, peer, ballot, number),
            Message::Confirmed(ballot, number) => {
                self.handle_confirmed(cx, peer, ballot, number);
            }
            Message::Checksums(checksums, release) => {
                self.handle_checksums(cx, peer, checksums, release)
            }
            Message::Compared(slot, same) => self.handle_compared(cx, peer, slot, same),
            Message::Allowance(allowance) => self.handle_allowance(peer, allowance),
            Message::Diverged(slot) => self.exit_diverged(cx, slot),
        }
    }

    fn parse_frame<'a>(limits: &Limits, frame: &'a [u8]) -> Result<Command<'a>, String> {
        let line = chatroom_store::replica::framing::decode(frame)?;
        command::parse::<S>(&line, max_command_len(limits)).map(Command::into_owned)
    }
}

impl<S: StateMachine, R: Rules> Protocol for Paxos<S, R> {
    const WORD: &'static str = S::WORD;
    /// Quorums consist of the members in the log, whatever the grid's size.
    const GROWS: bool = true;
    const VOLUMES: &'static [Volume] = &[
        Volume {
            name: "paxos-snapshot",
            kind: VolumeKind::Snapshot,
        },
        Volume {
            name: "paxos",
            kind: VolumeKind::Log,
        },
        Volume {
            name: "paxos-sum",
            kind: VolumeKind::Snapshot,
        },
    ];

    /// Version 4 understands the prefix that switches a state machine's rules, and version 5 the
    /// one that switches them again.
    const VERSION: u32 = if S::LATEST_RULES > 1 {
        first_id::SECOND_RULES_SINCE
    } else {
        Self::OLDEST_VERSION
    };
    const OLDEST_VERSION: u32 = if S::LATEST_RULES > 0 { 4 } else { 2 };
    const BYTES: bool = true;
    const FRAMES: Option<Frames<Self>> = if S::FRAMES {
        Some(Frames {
            parse: Self::parse_frame,
            ..Frames::TEXT
        })
    } else {
        None
    };
    const FLUSHES: bool = true;

    type Event = PaxosEvent;
    type Options = Options<R>;
    type Command<'a> = Command<'a>;

    fn new(config: &chatroom_core::Config<Options<R>>) -> Self {
        let servers = config.servers as usize;
        let options = &config.protocol;
        let first = if options.members.is_empty() {
            Members::initial(0..config.servers)
        } else {
            let ids = options.members.iter().copied();
            Members::initial(ids.filter(|id| *id < config.servers))
        };
        let initial = if config.ephemeral {
            InitialQuorum::All
        } else {
            options.initial_quorum
        };
        Self {
            id: config.id,
            incarnation: config.incarnation,
            disk: 0,
            consensus: Consensus::new(chatroom_consensus::Config {
                id: config.id,
                servers: config.servers,
                members: first.clone(),
                quorums: QuorumsWithInjectedBugs {
                    rules: options.rules.clone(),
                    initial,
                },
                pause: injected_bugs::inject_fixed_pause(
                    &options.rules,
                    config.times.patience(PAUSE),
                ),
            }),
            journal: Journal::new(),
            proposals: Proposals::default(),
            upgraded: BTreeSet::new(),
            announcements: Announcements::default(),
            first: first.clone(),
            reported: Reported::default(),
            rejoins: config.ephemeral,
            pending_change: None,
            framing: options.framing,
            rules: options.rules.clone(),
            times: config.times.clone(),
            max_body_len: config.limits.message() - OVERHEAD,
            interval: options.snapshot,
            refusal: Refusal::default(),
            state: State::new(servers, first),
            snapshots: Snapshots::default(),
            space: Space::default(),
            audit: Audit::default(),
            requests: Requests::default(),
            reads: Reads::default(),
            timers: Timers::default(),
            backup: None,
            ticks_at: None,
            next_read_pass: None,
            crashes: Crashes::default(),
        }
    }

    fn frames_replies(options: &Options<R>) -> bool {
        options.framing == Framing::Length
    }

    fn longest_command(limits: &Limits) -> usize {
        limits.text + SLACK
    }

    fn longest_message() -> usize {
        OVERHEAD + Entry::<str>::OVERHEAD + MIN_COMMAND_LEN
    }

    fn longest_published(limits: &Limits) -> usize {
        limits.text
    }

    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        command::parse::<S>(line.as_bytes(), max_command_len(limits))
    }

    fn is_for_operators(command: &Self::Command<'_>) -> bool {
        command.is_for_operators()
    }

    fn needed_role(command: &Command<'_>) -> chatroom_machine::Role {
        command.needed_role::<S>()
    }

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        match volume {
            SNAPSHOT => self.recover_snapshot(record),
            SUM => self.recover_checksum(record),
            _ => self.recover(number, record),
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.reason()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        // No clients are connected yet, so this sends no replies.
        self.run(cx);
        self.begin_epoch(cx);
        self.report_members(cx);
    }

    fn stored(&mut self, cx: &mut Cx<'_>, volume: VolumeId, next: u64) {
        if volume == LOG {
            self.space.budget.note_sync(self.room(cx));
        }
        self.snapshot_stored(cx, volume, next);
        if volume == LOG {
            if self
                .requests
                .storing
                .take_if(|number| *number < next)
                .is_some()
            {
                self.epoch_stored(cx);
            }
            self.consensus.handle_stored(self.journal.take_stored(next));
            self.run(cx);
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.crashes.exiting {
            return;
        }
        self.publish(cx, &format!("up {peer}"));
        self.consensus.handle_peer_up(peer);
        self.run(cx);
        self.confirm_again(cx, peer);
        self.announce_allowance_to(cx, peer);
    }

    fn peer_version(&mut self, cx: &mut Cx<'_>, peer: u32, version: u32) {
        if version >= first_id::SECOND_RULES_SINCE {
            self.upgraded.insert(peer);
        } else {
            self.upgraded.remove(&peer);
        }
        self.send_checksums(cx, Some(peer));
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.audit.forget(peer);
        self.space.forget(peer);
        self.publish(cx, &format!("down {peer}"));
        self.consensus.handle_peer_down(peer);
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let is_newer = cx.version_of(peer) > Self::VERSION;
        let Some(message) = message::parse(body, cx.servers() as usize, is_newer)? else {
            return Ok(Receipt::Kept);
        };
        // Leave room for a longer header, since this server may have to forward the payload.
        if message.body().len() > self.max_body_len {
            return Err(CloseReason::TooLong);
        }
        if !self.crashes.exiting {
            self.handle(cx, peer, message);
            self.run(cx);
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if self.crashes.exiting {
            return;
        }
        if command == Command::Crash {
            // Crashes immediately, even if other commands are waiting.
            return cx.crash();
        }
        let command = command.for_rules_of(&self.state.machine);
        if let Some(command) = self.hold_if_blocked(cx, client, command) {
            self.perform(cx, client, command, cx.now());
        }
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        let code = cx.error_code().name();
        self.command(cx, client, Command::Refused(format!("{code} {reason}")));
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.command(cx, client, Command::Status);
    }

    fn metrics(&self) -> ProtocolMetrics {
        let mut gauges = self.report().gauges();
        gauges.extend(self.usage_gauges());
        gauges.extend(self.space.shortage.gauges());
        ProtocolMetrics {
            log_size: self.machine().size(),
            gauges,
            ..ProtocolMetrics::default()
        }
    }

    fn warnings(&self) -> Vec<Warning> {
        self.machine()
            .usage()
            .and_then(|usage| usage.warning(S::WORD))
            .into_iter()
            .chain(self.space.shortage.warnings())
            .collect()
    }

    fn check_invariants(&self) {
        self.consensus.check_invariants();
        self.snapshots
            .check_invariants(self.consensus.log().first(), self.state.next);
        let decided = self.frontier();
        assert!(self.state.next <= decided, "applied an undecided slot");
        assert!(
            self.journal.recorded <= decided,
            "recorded an undecided slot as decided"
        );
        if self.state.next == decided {
            assert_eq!(
                &self.state.memberships,
                self.consensus.group().memberships(),
                "the members that a snapshot would store"
            );
        }
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        self.unready_reason()
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        if self.announcements.due().is_some_and(|at| at <= cx.now()) {
            self.announcements.flush(cx);
        }
        // The timeout may instead be for the backlog of reads, which `flush` answers.
        if self.ticks_at.take_if(|at| *at <= cx.now()).is_some() && !self.crashes.exiting {
            self.tick(cx);
        }
    }

    /// Sends commands to the leader and proposes queued ones, checks whether to lead, reports
    /// changes of status, and sets the timer.
    fn flush(&mut self, cx: &mut Cx<'_>) {
        if self.crashes.exiting {
            return;
        }
        self.review_declined(cx);
        self.review_space(cx);
        let mut disk = self.journal.check_disk(cx);
        disk.is_full |= self.must_spare_disk(cx);
        self.consensus.set_disk(disk);
        self.consensus.update_candidacy(cx.now());
        self.lead_to_crash(cx);
        self.run(cx);
        self.rejoin(cx);
        if self.pending_change.is_some() {
            self.advance_change(cx);
        }
        self.update_watches(cx);
        self.request_read_index(cx);
        self.begin_round(cx);
        // This may release commands that waited behind a query.
        self.answer_reads(cx);
        self.send_new(cx);
        self.propose(cx);
        if cx.unsaved() > 0 {
            self.record_decisions_early(cx);
        }
        self.take_snapshot(cx);
        self.report_vote(cx);
        self.report_lost_votes(cx);
        self.requests.update_full();
        let waits = !self.requests.is_empty()
            || self.has_reads()
            || self.has_timers()
            || self.backup.is_some()
            || self.pending_change.is_some()
            || self.wants_vote()
            || self.space.needs_ticks()
            || self.consensus.needs_ticks()
            || self.journal.recorded < self.frontier();
        if waits && self.ticks_at.is_none() {
            self.ticks_at = Some(cx.now() + TICK);
        }
        let soonest = cx.now() + Duration::from_micros(1);
        self.next_read_pass = self.reads.has_backlog.then_some(soonest);
    }

    fn client_closed(&mut self, client: Conn) {
        self.reads.note_closed(client);
    }

    fn client_finished(&mut self, client: Conn) -> bool {
        self.reads.note_finished(client)
    }

    fn is_full(&self) -> bool {
        self.requests.are_full() || self.reads.are_full() || self.has_used_its_share()
    }

    fn owes(&self, client: Conn) -> bool {
        self.requests.last_of(client).is_some() || self.reads.blocks(client)
    }

    fn next_timeout(&self) -> Option<Instant> {
        let moments = [
            self.next_read_pass,
            self.ticks_at,
            self.reads.watches.next_timeout(),
            self.snapshots.next_chunk(),
            self.announcements.due(),
        ];
        moments.into_iter().flatten().min()
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.state.machine.shared(from, to)
    }
}
