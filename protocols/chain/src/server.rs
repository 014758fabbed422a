//! The lab's server: connects a replica, its membership and the playlist with peers and clients.
//!
//! An update is *stable* once the tail has it. A replica's *history* is its sequence of updates.
//! The replicated state is a *playlist*, a map from songs to URLs. An *armed* crash is one that a
//! client has scheduled for a given protocol step.

use crate::command::{self, Command, CrashPoint};
use crate::event::ChainEvent;
use crate::membership::{Change, GRACE, Membership, View};
use crate::playlist::{self, HISTORY_MAX, Playlist, Update, WORD_MAX};
use crate::replica::{Body, Message, Replica};
use crate::rules::{Defect, Rules, Sound};
use crate::wire::{self, LINE_MAX, Line};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_core::{
    CloseReason, Config, Context, ErrorCode, FailStop, Limits, Protocol, ProtocolMetrics, Receipt,
};
use chatroom_machine::{Conn, Duration, Instant, Role};
use core::mem::take;

/// The number of unanswered requests at which the server stops reading from its clients.
pub(crate) const REQUESTS_MAX: usize = 1024;

type Cx<'a> = Context<'a, ChainEvent>;
type Refusal = (ErrorCode, String);

/// The options of a server of a chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Options<R = Sound> {
    /// Whether replies are prefixed with their length, as in `10-ack commit`, instead of ending in
    /// a newline.
    pub frames_replies: bool,
    /// Selects a bug to inject in tests. Production servers use [`Sound`], which injects none.
    pub rules: R,
}

/// A server that keeps a playlist in memory by chain replication.
///
/// The server joins its peers' chain as the head, or starts a new chain after [`GRACE`].
/// Acknowledged updates survive as long as one replica with the whole history does, and no
/// connection between two live servers is lost. Each restart needs a different
/// [`Config::incarnation`].
#[derive(Clone, Debug, Hash)]
pub struct Chain<R = Sound> {
    options: Options<R>,
    membership: Membership,
    replica: Replica<Update, R>,
    /// The result of applying the replica's whole history, including updates that are not stable
    /// yet.
    playlist: Playlist,
    /// What events have reported: whether the replica is complete, and how many updates are stable.
    reported: (bool, usize),
    /// The history from this server's previous chain, kept while it is in none. If all members
    /// stalled at once, the chain restarts from the longest such history.
    kept: Vec<Update>,
    /// Requests that wait for a repair, or for the answers to earlier ones.
    requests: VecDeque<(Conn, Result<Command, Refusal>)>,
    /// The client and sequence number of each update submitted here that is not stable yet.
    unacknowledged: VecDeque<(Conn, usize)>,
    armed: Option<CrashPoint>,
    /// Whether an armed crash was triggered or a shutdown is ending: nothing that arrives later has
    /// an effect.
    is_halting: bool,
}

fn comma_separated(ids: &[u32]) -> String {
    let ids: Vec<_> = ids.iter().map(u32::to_string).collect();
    ids.join(",")
}

impl<R: Rules> Chain<R> {
    /// Returns the ids of the chain from the head to the tail; none if this server is not in it.
    fn members(&self) -> Vec<u32> {
        let configuration = self.membership.view().map(View::configuration);
        configuration.map_or_else(Vec::new, |configuration| configuration.members)
    }

    fn framed(&self, reply: &str) -> Vec<u8> {
        if self.options.frames_replies {
            format!("{}-{reply}", reply.len()).into()
        } else {
            format!("{reply}\n").into()
        }
    }

    /// Applies the membership changes that follow from the peers' statuses, and broadcasts this
    /// server's status.
    fn reconfigure(&mut self, cx: &mut Cx<'_>) {
        while !self.is_halting {
            self.announce_status(cx);
            match self.membership.decide(cx.now(), self.replica.is_complete()) {
                None => {
                    self.announce_status(cx);
                    return self.advance(cx);
                }
                Some(Change::Left) => self.abandon_replica(cx),
                Some(Change::Configured) => self.configure_replica(cx),
                Some(Change::Founded) => {
                    let replica = Replica::with_history(cx.id(), take(&mut self.kept));
                    self.replica = replica.with_rules(self.options.rules.clone());
                    cx.emit(ChainEvent::Founded);
                    self.configure_replica(cx);
                }
            }
        }
    }

    fn announce_status(&mut self, cx: &mut Cx<'_>) {
        let length = self.kept.len() + self.replica.history().len();
        if let Some(status) = self.membership.announcement(length) {
            cx.broadcast(Line::Status(status.clone()).to_string().as_bytes());
        }
    }

    fn configure_replica(&mut self, cx: &mut Cx<'_>) {
        let configuration = self
            .membership
            .view()
            .expect("it is a member")
            .configuration();
        self.kept = Vec::new();
        self.replica.configure(&configuration);
        cx.emit(ChainEvent::Configured(configuration.members));
    }

    fn abandon_replica(&mut self, cx: &mut Cx<'_>) {
        self.kept = self.replica.history().to_vec();
        self.replica = Replica::new(cx.id()).with_rules(self.options.rules.clone());
        (self.playlist, self.reported) = Default::default();
        cx.emit(ChainEvent::Left);
        for (client, _) in take(&mut self.unacknowledged) {
            let reason = "the outcome is unknown: this replica left its chain";
            cx.refuse_with(client, ErrorCode::Uncertain, reason);
        }
    }

    /// Sends the replica's pending messages, and runs queued requests until one has to wait.
    fn advance(&mut self, cx: &mut Cx<'_>) {
        self.drain_replica(cx);
        while !self.is_halting
            && let Some((client, request)) = self.requests.pop_front()
        {
            if !self.try_request(cx, client, &request) {
                self.requests.push_front((client, request));
                break;
            }
            self.drain_replica(cx);
        }
        if self.is_halting {
            cx.shut_down();
        }
    }

    /// Sends the replica's messages, applies its new updates, and acknowledges those that are
    /// stable.
    fn drain_replica(&mut self, cx: &mut Cx<'_>) {
        while let Some((peer, message)) = self.replica.poll() {
            cx.send(peer, Line::Replica(message).to_string().as_bytes());
        }
        for update in &self.replica.history()[self.playlist.applied..] {
            self.playlist.apply(update);
            if cx.observes() {
                cx.emit(ChainEvent::Appended(update.clone()));
            }
        }
        let is_complete = self.replica.is_complete();
        let stable = self.replica.stable().len();
        if is_complete != self.reported.0 {
            cx.emit(ChainEvent::Complete);
        }
        if stable != self.reported.1 && cx.observes() {
            cx.emit(ChainEvent::Stable(stable));
        }
        self.reported = (is_complete, stable);
        while let Some(&(client, number)) = self.unacknowledged.front()
            && (number < stable || self.options.rules.breaks(Defect::AcknowledgedAtOnce))
        {
            self.unacknowledged.pop_front();
            cx.reply(client, &self.framed("ack commit"));
        }
    }

    /// Triggers an armed crash because an update has arrived. Returns whether the update is still
    /// handled.
    fn survives_receipt(&mut self, cx: &mut Cx<'_>) -> bool {
        self.is_halting = self.armed.is_some();
        let survives = self.armed != Some(CrashPoint::AfterReceiving);
        if !survives {
            cx.crash();
        }
        survives
    }

    fn enqueue(&mut self, cx: &mut Cx<'_>, client: Conn, request: Result<Command, Refusal>) {
        if !self.is_halting {
            self.requests.push_back((client, request));
            self.advance(cx);
        }
    }

    /// Carries out a request. Returns false if it has to wait.
    fn try_request(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        request: &Result<Command, Refusal>,
    ) -> bool {
        if let Ok(Command::Update(update)) = request
            && self.replica.takes_updates()
            && self.playlist.has_room(update)
        {
            if self.survives_receipt(cx) {
                let number = self
                    .replica
                    .append(update.clone())
                    .expect("it takes updates");
                self.unacknowledged.push_back((client, number));
            }
            return true;
        }
        // Replies keep the order of requests.
        if self
            .unacknowledged
            .iter()
            .any(|(other, _)| *other == client)
        {
            return false;
        }
        let done = match request {
            Ok(command) => self.try_command(cx, client, command),
            Err(refusal) => Err(refusal.clone()),
        };
        done.unwrap_or_else(|(code, reason)| {
            cx.refuse_with(client, code, &reason);
            true
        })
    }

    /// Executes any command except an update that the replica can accept now. Returns `false` if
    /// the command has to wait.
    fn try_command(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        command: &Command,
    ) -> Result<bool, Refusal> {
        let own = cx.id();
        let wait_or_refer = |end: &str, id: Option<&u32>| match id.filter(|id| **id != own) {
            Some(id) => Err((
                ErrorCode::Unavailable,
                format!("replica {own} is not the {end}: ask replica {id}"),
            )),
            None => Ok(false),
        };
        let reply = match command {
            Command::Get(song) if self.replica.answers_queries() => {
                format!("resp {}", self.playlist.url(song).unwrap_or("NONE"))
            }
            Command::Get(_) => return wait_or_refer("tail", self.members().last()),
            Command::Update(_) | Command::Snapshot if !self.replica.takes_updates() => {
                return wait_or_refer("head", self.members().first());
            }
            Command::Update(_) => {
                let reason = format!("the history is full: it holds at most {HISTORY_MAX} bytes");
                return Err((ErrorCode::Full, reason));
            }
            Command::Snapshot if cx.is_backpressured(client) => {
                let reason = "snapshot: read the earlier replies first";
                return Err((ErrorCode::Unavailable, reason.into()));
            }
            Command::Snapshot => self.pass_snapshot(cx),
            Command::Alive => format!("alive {}", comma_separated(&cx.alive())),
            Command::Crash => unreachable!("a crash does not wait"),
            Command::Arm(point) => {
                self.armed = Some(*point);
                return Ok(true);
            }
        };
        cx.reply(client, &self.framed(&reply));
        Ok(true)
    }

    /// Forwards a `snapshot` command to the successor, and returns this replica's own reply to it.
    fn pass_snapshot(&self, cx: &mut Cx<'_>) -> String {
        if let Some(successor) = self.replica.successor() {
            cx.send(successor, Line::Snapshot.to_string().as_bytes());
        }
        let [history, stable] = [self.replica.history(), self.replica.stable()].map(playlist::list);
        format!("snapshot {history}{stable}")
    }

    fn receive(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        message: Message<Update>,
    ) -> Result<(), CloseReason> {
        let is_update = matches!(message.body, Body::Update(..));
        self.replica
            .receive(peer, message)
            .map_err(|_| CloseReason::Malformed)?;
        let has_grown = self.replica.history().len() > self.playlist.applied;
        if !(is_update && has_grown) || self.survives_receipt(cx) {
            self.advance(cx);
        }
        Ok(())
    }

    fn failed(&mut self, cx: &mut Cx<'_>) {
        if self.membership.view().is_some() {
            self.abandon_replica(cx);
        }
        self.membership.leave();
    }

    fn revived(&mut self, cx: &mut Cx<'_>) {
        self.reconfigure(cx);
    }
}

impl<R: Rules> Protocol for Chain<R> {
    const WORD: &'static str = "chain";
    /// A stalled replica must stop answering queries, because the others continue without a replica
    /// that they suspect.
    const FAIL_STOP: Option<FailStop<Self>> = Some(FailStop {
        failed: Self::failed,
        revived: Self::revived,
    });

    type Event = ChainEvent;
    type Options = Options<R>;
    type Command<'a> = Command;

    fn new(config: &Config<Options<R>>) -> Self {
        let rules = config.protocol.rules.clone();
        let grace = if rules.breaks(Defect::FoundedAtOnce) {
            Duration::ZERO
        } else {
            config.times.patience(GRACE)
        };
        Self {
            options: config.protocol.clone(),
            membership: Membership::new(config.id, config.incarnation, grace),
            replica: Replica::new(config.id).with_rules(rules),
            playlist: Playlist::default(),
            reported: (false, 0),
            kept: Vec::new(),
            requests: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            armed: None,
            is_halting: false,
        }
    }

    fn frames_replies(options: &Options<R>) -> bool {
        options.frames_replies
    }

    fn longest_message() -> usize {
        LINE_MAX
    }

    fn longest_command(_: &Limits) -> usize {
        64 + 2 * WORD_MAX
    }

    fn parse(_: &Limits, line: &str) -> Result<Command, String> {
        command::parse(line)
    }

    fn needed_role(command: &Command) -> Role {
        match command {
            Command::Get(_) | Command::Alive => Role::Read,
            // `snapshot` counts as a write, because it sends output to other clients too.
            Command::Update(_) | Command::Snapshot => Role::Speak,
            Command::Crash | Command::Arm(_) => Role::Admin,
        }
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        self.reconfigure(cx);
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.membership.peer_up(peer);
        self.replica.relinked(peer);
        self.reconfigure(cx);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.membership.peer_down(peer);
        self.reconfigure(cx);
    }

    /// The node closes all links next. A replica that took this for the failure of its peers would
    /// become the tail, and acknowledge updates that the real tail may never receive.
    fn ending(&mut self, _: &mut Cx<'_>) {
        self.is_halting = true;
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let line = core::str::from_utf8(body).map_err(|_| CloseReason::NotUtf8)?;
        let line = match wire::parse(line, peer, cx.servers()) {
            None if cx.version_of(peer) > Self::VERSION => return Ok(Receipt::Kept),
            line => line.ok_or(CloseReason::Malformed)?,
        };
        match line {
            _ if self.is_halting => {}
            // A correct head never lets the history grow this large.
            Line::Replica(_) if self.playlist.cost > HISTORY_MAX => {
                return Err(CloseReason::Malformed);
            }
            Line::Replica(message) => self.receive(cx, peer, message)?,
            Line::Status(status) => {
                if !status.is_in_chain() {
                    self.replica.forget(peer);
                }
                self.membership.handle_status(peer, status);
                self.reconfigure(cx);
            }
            Line::Snapshot
                if self
                    .members()
                    .windows(2)
                    .any(|pair| pair == [peer, cx.id()]) =>
            {
                let snapshot = self.pass_snapshot(cx);
                cx.announce(&self.framed(&snapshot));
            }
            Line::Snapshot => {}
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command) {
        if command == Command::Crash {
            cx.crash();
        } else {
            self.enqueue(cx, client, Ok(command));
        }
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        self.enqueue(cx, client, Err((cx.error_code(), reason.into())));
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let fields = cx.status();
        let unready = cx.readiness(self);
        let chain = comma_separated(&self.members());
        let stable = self.replica.stable().len();
        let sent = self.replica.sent().len();
        let status =
            format!("status {fields} chain=[{chain}] stable={stable} sent={sent}{unready}");
        cx.reply(client, &self.framed(&status));
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        let reason = match self.membership.view() {
            None => "not in a chain yet",
            Some(_) => "the chain is being repaired",
        };
        (!self.replica.is_ready()).then(|| reason.into())
    }

    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics {
            log_size: (self.playlist.applied as u64, self.playlist.cost as u64),
            ..ProtocolMetrics::default()
        }
    }

    fn is_full(&self) -> bool {
        self.requests.len() + self.unacknowledged.len() >= REQUESTS_MAX
    }

    fn owes(&self, client: Conn) -> bool {
        self.requests.iter().any(|(other, _)| *other == client)
            || self
                .unacknowledged
                .iter()
                .any(|(other, _)| *other == client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        self.reconfigure(cx);
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.membership.next_timeout().filter(|_| !self.is_halting)
    }
}
