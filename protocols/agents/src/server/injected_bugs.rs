//! Injected bugs, which test that the simulator's checkers find real ones. [`Flawed`] wraps the
//! production server, and corrupts its input or state to break one rule.
//!
//! The bugs' descriptions use these terms.

mod changes;
mod reads;

pub use crate::entities::ENTITY_BUGS;

use super::{Agents, Command};
use crate::agent::{Address, BucketAddress, Origin};
use crate::codec::{Read, Write};
use crate::composition::Composition;
use crate::envelope::{Content, Envelope};
use crate::event::{AgentsEvent, Cx};
use crate::frame::Item;
use crate::message::{AgentMessage, Endpoint, Entry, OutboxEntry};
use crate::replica::Replica;
use crate::state::State;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::{CloseReason, Config, Frames, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId};

macro_rules! injected_bugs {
    ($(#[doc = $about:literal] $name:ident: $text:literal,)*) => {
        /// A bug that can be injected into a server with [`Options::flaw`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Flaw {
            $(#[doc = $about] $name,)*
        }

        impl Flaw {
            /// All variants of this enum.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the bug's name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }

            /// Returns a sentence that describes the bug.
            #[must_use]
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$name => $about.trim(),)*
                }
            }
        }
    };
}

injected_bugs! {
    /// A message is applied although an earlier one of its sender was not.
    GapAdmitted: "gap-admitted",
    /// A restarted replica forgets which messages it has applied.
    InboxForgotten: "inbox-forgotten",
    /// A restarted replica forgets its outbox.
    OutboxForgotten: "outbox-forgotten",
    /// A restarted replica has no timers.
    TimersForgotten: "timers-forgotten",
    /// A new leader sends nothing that an earlier one may have sent.
    NobodySends: "nobody-sends",
    /// Followers send the agent's messages too, each as a separate stream.
    AllSend: "all-send",
    /// The agent sees its server's clock instead of log time.
    LocalClock: "local-clock",
    /// The agent's attributes differ between servers instead of coming from the log.
    LocalSettings: "local-settings",
    /// Records count as durable before they are synced.
    StoredEarly: "stored-early",
    /// Only checkpoints are recovered.
    RecordsForgotten: "records-forgotten",
    /// An acknowledgement covers one more message than was applied.
    TookTooMuch: "took-too-much",
    /// Answers to an earlier incarnation of a server reach clients of the next one.
    OldAnswers: "old-answers",
    /// A client's answer goes to its next request.
    NextRequest: "next-request",
    /// Clients are answered in any order.
    AnyOrder: "any-order",
    /// A message that is sent again gets a new number.
    Renumbered: "renumbered",
    /// A server has the same incarnation number after every restart.
    SameIncarnation: "same-incarnation",
    /// Timers fire 20 ms early.
    TimersEarly: "timers-early",
    /// Timers fire 20 ms late.
    TimersLate: "timers-late",
    /// Every message goes to the first bucket of its agent.
    WrongBucket: "wrong-bucket",
    /// Replicas of a group that restarted empty accept messages from before the restart.
    GenerationsMixed: "generations-mixed",
    /// Replies are acknowledged but never reach the client.
    AnswersLost: "answers-lost",
    /// Requests are not failed when a snapshot skips their replies.
    SkippedSilently: "skipped-silently",
    /// A message is acknowledged before it is committed.
    ConfirmedEarly: "confirmed-early",
    /// A bucket moves without its state.
    MovedWithoutState: "moved-without-state",
    /// A bucket moves without its record of applied messages.
    MovedWithoutInbox: "moved-without-inbox",
    /// A bucket moves without its outbox.
    MovedWithoutOutbox: "moved-without-outbox",
    /// A bucket moves without its timers.
    MovedWithoutTimers: "moved-without-timers",
    /// A bucket that has moved counts its messages from 0.
    MovedWithoutIndex: "moved-without-index",
    /// A bucket that moves loses its clock.
    MovedWithoutTime: "moved-without-time",
    /// A retransmitted bucket is installed a second time.
    TakenTwice: "taken-twice",
    /// A moving bucket is acknowledged before it is committed.
    ArrivedEarly: "arrived-early",
    /// A restarted replica forgets the buckets that it was sending.
    LeavingForgotten: "leaving-forgotten",
    /// A restarted replica does not know which buckets have moved.
    MovesForgotten: "moves-forgotten",
    /// Old replicas are deleted without waiting for the new ones.
    DeletedEarly: "deleted-early",
    /// New replicas of a running agent begin a log of their own.
    NewcomersBegin: "newcomers-begin",
    /// Answers are not sent to servers whose replica is deleted, or never was there.
    AnswersNotSent: "answers-not-sent",
    /// Each replica changes its settings and type when its server learns the table, not in the log.
    UpgradedLocally: "upgraded-locally",
    /// A type upgrade discards the agent's state.
    UpgradedEmpty: "upgraded-empty",
    /// The table reaches only servers with a replica of the metadata agent.
    TableKeptSecret: "table-kept-secret",
    /// A replica that joins a chain counts as complete before it has caught up.
    JoinedEarly: "joined-early",
    /// A local read does not wait for the earlier messages of its client.
    ReadOvertakes: "read-overtakes",
    /// A replica answers a read without a read index.
    StaleRead: "stale-read",
    /// A write does not wake the clients that watch its key.
    WatchNeverWoken: "watch-never-woken",
    /// During a backup, a leader resumes proposing before all others have copied their states.
    BackupUnpaused: "backup-unpaused",
    /// A backup leaves out the messages in flight.
    BackupWithoutOutbox: "backup-no-outbox",
    /// A restart skips the records between the chunks of a streamed checkpoint.
    InterleavedForgotten: "interleaved-forgotten",
    /// A reconfiguration waits for a minority of voters that is down, instead of proceeding.
    AbsentAwaited: "absent-awaited",
    /// A bucket moves to another shard without the sessions that have used it.
    MovedWithoutSessions: "moved-without-sessions",
    /// A server that is down is made a voter under a wrong disk id.
    AbsentMisnamed: "absent-misnamed",
    /// A server that the operator removes keeps its replicas.
    RemovalIgnored: "removal-ignored",
    /// Leaders stay where restarts have left them, instead of being spread over the servers.
    NeverBalanced: "never-balanced",
    /// A server takes over the leadership of replica groups whose leaders have not offered it.
    LeadersFlap: "leaders-flap",
    /// An agent that is restored by itself loses the messages between its own keys.
    RestoredWithoutOwnSends: "restore-no-own-sends",
    /// An agent that a backup lacks handles messages before an older backup can be loaded into it.
    MissingAgentOpened: "missing-agent-opened",
    /// Two servers without a link don't reach each other through a third.
    NoTunnels: "no-tunnels",
    /// A server that has not heard of a new agent says that it does not exist.
    StaleDenial: "stale-denial",
    /// The backoff between elections stays long after the links that made them fail are back.
    BackoffKept: "backoff-kept",
}

/// The options of [`Flawed`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Options {
    /// The agents.
    pub composition: Composition,
    /// The bug to inject, if any.
    pub flaw: Option<Flaw>,
}

/// [`Agents`] with an injected bug.
#[derive(Debug)]
pub struct Flawed {
    agents: Agents,
    bug: Option<Flaw>,
    /// The groups that this server led before.
    led: Vec<bool>,
    /// The groups that this server has wrongly bootstrapped alone.
    bootstrapped: Vec<u64>,
}

impl Flawed {
    fn inject_backup_bug(&mut self) {
        let Agents {
            backups, groups, ..
        } = &mut self.agents;
        for (&(coordinator, id), capture) in &mut backups.participant.captures {
            if self.bug == Some(Flaw::BackupWithoutOutbox) {
                let buckets = capture.export.state.buckets.values_mut();
                buckets
                    .flat_map(|bucket| bucket.outbox.values_mut())
                    .for_each(|stream| stream.waiting.clear());
            } else if self.bug == Some(Flaw::BackupUnpaused)
                && let Some(group) = groups.directory.find_group(id)
                && let Some(replica) = &mut groups.replicas[group]
            {
                replica.end_pause(coordinator);
                groups.dirty.insert(group);
            }
        }
    }

    fn inject_restore_bug(&mut self) {
        let bug = self.bug;
        for Replica { state, .. } in self.replicas() {
            if bug == Some(Flaw::MissingAgentOpened) {
                state.end_vacancy();
            } else if bug == Some(Flaw::RestoredWithoutOwnSends) && state.is_loading_own_streams() {
                for bucket in state.buckets.values_mut() {
                    bucket.outbox.retain(|to, _| !to.is_agent());
                    bucket.inbox.retain(|from, _| !from.is_agent());
                }
                recount(state);
            }
        }
    }

    fn has(&self, bug: Flaw) -> bool {
        self.bug == Some(bug)
    }

    fn replicas(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.agents.groups.replicas.iter_mut().flatten()
    }

    fn inject_early_read_bug(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        message: &[u8],
    ) -> Option<()> {
        let directory = &self.agents.groups.directory;
        let agent = directory.find(self.agents.tracker.agent_of(client)?);
        let agent = agent.filter(|agent| directory.agents[*agent].local_reads)?;
        let address = directory.address(agent, message)?;
        self.agents
            .clients()
            .read_locally(cx, client, (agent, address), message)
    }

    /// Returns a peer's frame as the injected bug corrupts it, or `None` if it is invalid.
    fn inject_frame_bug(&mut self, mut from: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let from = &mut from;
        while !from.is_empty() {
            match Item::read(from)? {
                Item::Replica(id, mut message) if self.has(Flaw::GenerationsMixed) => {
                    let generation = message.number()?;
                    let group = self.agents.groups.directory.find_group(id);
                    let replica =
                        group.and_then(|group| self.agents.groups.replicas[group].as_ref());
                    let mut body = Vec::new();
                    body.number(replica.map_or(generation, |replica| replica.generation));
                    body.extend_from_slice(message);
                    Item::Replica(id, &body).write(&mut out);
                }
                Item::Envelope { hops, envelope } => {
                    Item::Envelope {
                        hops,
                        envelope: self.inject_envelope_bug(envelope)?,
                    }
                    .write(&mut out);
                }
                Item::Table { .. } if self.has(Flaw::TableKeptSecret) => {}
                Item::Reaches { .. } if self.bug == Some(Flaw::NoTunnels) => {}
                item @ (Item::Replica(..)
                | Item::Reaches { .. }
                | Item::Tunnel(_)
                | Item::Hello(_)
                | Item::Leads { .. }
                | Item::Follows(_)
                | Item::Listed(_)
                | Item::Offer { .. }
                | Item::Elects(..)
                | Item::Stranded { .. }
                | Item::Table { .. }
                | Item::Holds(..)
                | Item::BackupCall { .. }
                | Item::BackupOutcome { .. }
                | Item::Format(_)
                | Item::Runnable(_)
                | Item::Scrub(_)
                | Item::Scrubbed(_)
                | Item::Space(_)
                | Item::Done { .. }) => item.write(&mut out),
            }
        }
        Some(out)
    }

    fn inject_envelope_bug(&mut self, mut envelope: Envelope) -> Option<Envelope> {
        match &mut envelope.content {
            Content::Entry(entry) => {
                let bytes = core::mem::take(entry);
                let mut message = match Entry::read(&mut &*bytes)? {
                    Entry::Message(message) => message,
                    Entry::BucketChunk(chunk) => {
                        *entry = self.inject_chunk_bug(chunk);
                        return Some(envelope);
                    }
                    Entry::Ack { .. }
                    | Entry::Settings { .. }
                    | Entry::MoveDone { .. }
                    | Entry::Format(_)
                    | Entry::Probe(_)
                    | Entry::Bounds(_)
                    | Entry::CompareStates
                    | Entry::Restore(_)
                    | Entry::Confirmation(_) => {
                        return None;
                    }
                };
                if self.has(Flaw::GapAdmitted) {
                    message.after = 0;
                }
                if self.has(Flaw::ConfirmedEarly) && matches!(message.from, Endpoint::Agent(_)) {
                    let ack = Envelope {
                        to: message.from,
                        content: Content::Ack {
                            by: envelope.to,
                            at: message.at,
                        },
                    };
                    self.agents.groups.envelopes.push_back((0, ack));
                }
                if self.has(Flaw::WrongBucket) {
                    message.bucket = 0;
                }
                Entry::Message(message).write(entry);
            }
            Content::Ack { at, .. } if self.has(Flaw::TookTooMuch) => at.number += 1,
            Content::Answer {
                outgoing:
                    OutboxEntry::Answer {
                        incarnation,
                        request,
                        text,
                    },
                ..
            } => {
                if self.has(Flaw::OldAnswers) {
                    *incarnation = self.agents.setup.incarnation;
                }
                if self.has(Flaw::NextRequest) {
                    *request += 1;
                }
                if self.has(Flaw::AnswersLost) {
                    *text = None;
                }
            }
            Content::Ack { .. }
            | Content::Answer { .. }
            | Content::ChunkAck { .. }
            | Content::Query { .. }
            | Content::Response(_) => {}
        }
        Some(envelope)
    }

    /// Drops the part of the recovered state that the injected bug forgets.
    fn inject_recovery_bug(&mut self) {
        let bug = self.bug;
        for replica in self.replicas() {
            match bug {
                Some(Flaw::TimersForgotten) => {
                    replica.state.timers.clear();
                    recount(&mut replica.state);
                }
                Some(Flaw::InboxForgotten) => {
                    let buckets = replica.state.buckets.values_mut();
                    buckets.for_each(|bucket| bucket.inbox.clear());
                }
                Some(Flaw::OutboxForgotten) => clear_outboxes(&mut replica.state),
                Some(Flaw::LeavingForgotten) => replica.state.moves.leaving.clear(),
                Some(Flaw::MovesForgotten) => replica.state.moves.last.clear(),
                _ => {}
            }
        }
    }

    /// With [`Flaw::NobodySends`], clears the outboxes of replicas that have just become leader.
    fn inject_leader_bug(&mut self) {
        let bug = self.bug;
        self.led.resize(self.agents.groups.replicas.len(), false);
        for (replica, led) in self.agents.groups.replicas.iter_mut().zip(&mut self.led) {
            let leads = replica.as_ref().is_some_and(Replica::leads);
            let begins = leads && !core::mem::replace(led, leads);
            if let Some(replica) = replica.as_mut().filter(|_| begins)
                && bug == Some(Flaw::NobodySends)
            {
                clear_outboxes(&mut replica.state);
            }
        }
    }

    /// Makes followers send their outboxes too, which only the leader should do.
    fn inject_follower_send_bug(&mut self) {
        let mut envelopes = Vec::new();
        let server = u64::from(self.agents.setup.id);
        for (group, replica) in self.agents.groups.replicas.iter().enumerate() {
            let Some(replica) = replica.as_ref().filter(|replica| !replica.leads()) else {
                continue;
            };
            let agent = self.agents.groups.directory.agent_of(group).id;
            for (bucket, to) in replica.state.receivers() {
                for (at, after, outgoing) in replica.state.outgoing(bucket, to, Default::default())
                {
                    let (
                        Endpoint::Agent(address),
                        OutboxEntry::Message {
                            port,
                            reply_port,
                            body,
                        },
                    ) = (to, outgoing)
                    else {
                        continue;
                    };
                    let from = BucketAddress { agent, bucket };
                    let own = BucketAddress {
                        agent: agent ^ server,
                        bucket,
                    };
                    let mut entry = Vec::new();
                    Entry::Message(AgentMessage {
                        bucket: address.bucket,
                        from: Endpoint::Agent(own),
                        at,
                        after,
                        port,
                        sender: Address::new(Origin::Agent(from, reply_port.clone())),
                        body,
                        more: (0, &[]),
                        wants_relay: false,
                    })
                    .write(&mut entry);
                    let content = Content::Entry(entry);
                    envelopes.push((0, Envelope { to, content }));
                }
            }
        }
        self.agents.groups.envelopes.extend(envelopes);
    }
}

fn clear_outboxes(state: &mut State) {
    let buckets = state.buckets.values_mut();
    for stream in buckets.flat_map(|bucket| bucket.outbox.values_mut()) {
        stream.waiting.clear();
    }
    recount(state);
}

/// Updates the cached totals after a bug has dropped data. Stale totals would give the bug away to
/// `check_invariants`, although a real loss would leave no such trace.
fn recount(state: &mut State) {
    state.waiting = state.count_waiting();
    state.backlog = state.count_backlog();
}

impl Protocol for Flawed {
    const WORD: &'static str = Agents::WORD;
    const VERSION: u32 = Agents::VERSION;
    const OLDEST_VERSION: u32 = Agents::OLDEST_VERSION;
    const BYTES: bool = true;
    const RESIZES: bool = Agents::RESIZES;
    const MIXES_SIZES: bool = Agents::MIXES_SIZES;
    const FRAMES: Option<Frames<Self>> = Some(Frames {
        parse: Agents::parse_frame,
        begins: |flawed, first_bytes| flawed.agents.begins_frames(first_bytes),
        longest: Agents::longest_frame,
        command: |flawed, cx, client, command, frame| {
            flawed.agents.framed_command(cx, client, command, frame);
        },
    });
    const FLUSHES: bool = true;
    const VOLUMES: &'static [Volume] = Agents::VOLUMES;
    type Event = AgentsEvent;
    type Options = Options;
    type Command<'a> = Command<'a>;

    fn new(config: &Config<Options>) -> Self {
        let bug = config.protocol.flaw;
        let incarnation = match bug {
            Some(Flaw::SameIncarnation) => 1,
            _ => config.incarnation,
        };
        let mut agents = Agents::new(&Config {
            incarnation,
            seed: config.seed,
            ephemeral: config.ephemeral,
            times: config.times.clone(),
            limits: config.limits.clone(),
            protocol: config.protocol.composition.clone(),
            ..Config::new(config.id, config.servers)
        });
        agents.scrub_only_on_request();
        Self {
            agents,
            bug,
            led: Vec::new(),
            bootstrapped: Vec::new(),
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        Agents::longest_command(limits)
    }

    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        Agents::parse(limits, line)
    }

    fn client_finished(&mut self, client: Conn) -> bool {
        self.agents.client_finished(client)
    }

    fn client_closed(&mut self, client: Conn) {
        self.agents.client_closed(client);
    }

    fn is_for_operators(command: &Self::Command<'_>) -> bool {
        Agents::is_for_operators(command)
    }

    fn needed_role(command: &Command<'_>) -> Role {
        Agents::needed_role(command)
    }

    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        if self.has(Flaw::RecordsForgotten) && record.first() == Some(&0) {
            return;
        }
        if self.bug == Some(Flaw::InterleavedForgotten)
            && let Some(owner) = record.strip_prefix(&[0]).and_then(|mut rest| rest.number())
            && self
                .agents
                .preload
                .recovery
                .groups
                .get(&owner)
                .is_some_and(|group| group.is_amid_chunks())
        {
            return;
        }
        self.agents.recovered(volume, number, record);
    }

    fn refusal(&self) -> Option<&str> {
        self.agents.refusal()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        self.agents.start(cx);
        self.inject_recovery_bug();
    }

    fn stored(&mut self, cx: &mut Cx<'_>, volume: VolumeId, next: u64) {
        self.agents.stored(cx, volume, next);
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.has(Flaw::BackoffKept) {
            self.replicas().for_each(Replica::inject_kept_backoff);
        }
        self.agents.peer_up(cx, peer);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.agents.peer_down(cx, peer);
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let body = self.inject_frame_bug(body).ok_or(CloseReason::Malformed)?;
        let receipt = self.agents.message(cx, peer, conn, &body);
        if self.has(Flaw::SkippedSilently) {
            self.agents.groups.outputs.skipped.clear();
        }
        receipt
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if let Command::Message(message) = &command
            && self.has(Flaw::ReadOvertakes)
            && self
                .inject_early_read_bug(cx, client, message.as_bytes())
                .is_some()
        {
            return;
        }
        if self.bug == Some(Flaw::RemovalIgnored)
            && matches!(command, Command::Order(super::Order::Want(what)) if what.starts_with("remove "))
        {
            return;
        }
        self.agents.command(cx, client, command);
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        self.agents.refused(cx, client, reason);
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.agents.status(cx, client);
    }

    fn unready(&self, up: u32, servers: u32) -> Option<String> {
        self.agents.unready(up, servers)
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        self.inject_membership_bug(cx);
        self.inject_read_bug(cx);
        self.inject_backup_bug();
        self.inject_restore_bug();
        match self.bug {
            Some(Flaw::LocalClock) => {
                let now = cx.now().since(Instant::ZERO).as_micros();
                self.replicas()
                    .for_each(|replica| replica.state.now = replica.state.now.max(now));
            }
            Some(Flaw::LocalSettings) => {
                let id = self.agents.setup.id;
                for replica in self.replicas() {
                    let settings = Arc::make_mut(&mut replica.state.settings);
                    for value in settings.attributes.values_mut() {
                        *value = alloc::format!("{id}").into();
                    }
                }
            }
            Some(Flaw::TimersEarly | Flaw::TimersLate) => {
                let by = Duration::from_millis(20).as_micros();
                let is_early = self.has(Flaw::TimersEarly);
                for replica in self.replicas() {
                    let timers = core::mem::take(&mut replica.state.timers);
                    let shift = |((at, order), timer): ((u64, u64), _)| {
                        // An odd time is one that was shifted before.
                        let shifted = if is_early { at - by.min(at) } else { at + by };
                        let at = if at % 2 == 0 { shifted | 1 } else { at };
                        ((at, order), timer)
                    };
                    replica.state.timers = timers.into_iter().map(shift).collect();
                }
            }
            Some(Flaw::AllSend) => self.inject_follower_send_bug(),
            _ => {}
        }
        self.inject_change_bug(cx);
        self.agents.flush(cx);
        self.inject_leader_bug();
        if self.has(Flaw::AnyOrder) {
            let mut replies = Vec::new();
            for (conn, client) in &mut self.agents.tracker.clients {
                while let Some((request, reply)) = client.pipeline.inject_reordering_bug() {
                    replies.push((*conn, request, reply));
                }
            }
            self.agents.clients().reply(cx, replies);
        }
        if self.has(Flaw::StoredEarly) {
            let journal = &mut self.agents.storage.journal;
            for (owner, count) in journal.stored(journal.end()).0 {
                if let Some(&group) = self.agents.groups.owners.get(&owner)
                    && let Some(replica) = &mut self.agents.groups.replicas[group]
                {
                    replica.handle_stored(count);
                    self.agents.groups.dirty.insert(group);
                }
            }
            self.agents.flush(cx);
        }
    }

    fn owes(&self, client: Conn) -> bool {
        self.agents.owes(client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        if self.has(Flaw::Renumbered) {
            for stream in self.agents.tracker.streams.values_mut() {
                for waiting in &mut stream.waiting {
                    stream.last.number += 1;
                    waiting.number = stream.last.number;
                }
            }
        }
        self.agents.timeout(cx);
    }

    fn check_invariants(&self) {
        self.agents.check_invariants();
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.agents.next_timeout()
    }
}
