//! The interface between a protocol and its [`Node`](crate::Node): the protocol contains the rules
//! of one service, and the node does everything else.

use crate::config::{Config, ConfigError, Limits};
use crate::context::Context;
use crate::counters::ProtocolMetrics;
use crate::event::CloseReason;
use crate::features::{FailStop, FastPaths, Frames, Greets, Hosts, Resumes};
use crate::mesh::Mesh;
use crate::volumes::Volumes;
use crate::warning::Warning;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Event, Instant, Role, Volume, VolumeId};
use core::fmt;
use core::hash::Hash;

/// The logic of one service that runs on a full mesh of servers.
///
/// The node reports events with these methods, and passes a [`Context`] for the protocol's output.
/// On each link, messages arrive whole and in the order in which they were sent, and only between
/// the [`peer_up`](Protocol::peer_up) and the [`peer_down`](Protocol::peer_down) of a session.
///
/// Most protocols need only the items in the next four sections. The [crate's
/// documentation](crate) has a complete example.
///
/// # Required items
/// - [`WORD`](Self::WORD) names the protocol. [`Event`](Self::Event) can be `String` or
///   [`NoEvent`](crate::NoEvent), and [`Options`](Self::Options) can be `()`.
/// - [`new`](Self::new) creates a server's state.
/// - [`parse`](Self::parse) turns a client's line into a [`Command`](Self::Command).
/// - [`command`](Self::command) handles it, and answers with [`Context::reply`]. If the answer
///   comes later, also implement [`owes`](Self::owes).
/// - [`message`](Self::message) handles what a peer sent with [`Context::send`] or
///   [`Context::broadcast`].
///
/// # Timers
/// Keep your deadlines in your state, and return the earliest from
/// [`next_timeout`](Self::next_timeout). The node calls [`timeout`](Self::timeout) when it is due.
/// Set the first deadline in [`start`](Self::start), from [`Context::now`] and, for jitter,
/// [`Context::random_between`].
///
/// # Storage
/// List your logs and snapshots in [`VOLUMES`](Self::VOLUMES), and write records with
/// [`Context::store`]. Send whatever depends on them with [`Context::send_when_durable`] or its
/// siblings for replies, broadcasts and events. After a restart, [`recovered`](Self::recovered)
/// receives the records before `start` is called.
///
/// # Peers
/// The node connects to all peers, and reports each session with [`peer_up`](Self::peer_up) and
/// [`peer_down`](Self::peer_down). Messages to a peer that is down are dropped, so resend what it
/// needs in `peer_up` or from a timer.
///
/// # Optional features
/// [`flush`](Self::flush) is called only if [`FLUSHES`](Self::FLUSHES) is set, and
/// [`stored`](Self::stored) only if there are [`VOLUMES`](Self::VOLUMES).
/// [`Node::advice`](crate::Node::advice) detects a constant that was forgotten. Set
/// [`BYTES`](Self::BYTES) if messages between servers are binary, and
/// [`GROWS`](Self::GROWS) if the stored state stays valid with another number of servers.
///
/// Each of the rarer features is enabled by a constant that holds its handlers: see [`Resumes`],
/// [`FailStop`], [`Greets`], [`Frames`] and [`FastPaths`].
pub trait Protocol: Sized {
    // Required items

    /// The first word of every message between servers: `WORD SENDER BODY`. The word must not be
    /// empty, contain white space, or be the keyword of a control line (`ping`, `hello`, `from`,
    /// `ack`). The compiler checks this.
    const WORD: &'static str;

    /// The protocol's events, for logs, metrics and checkers.
    type Event: Event + Clone + Eq + Hash;

    /// The protocol's options, in addition to the node's timeouts and limits.
    type Options: Clone + fmt::Debug + Default + Eq + Hash;

    /// A parsed client command.
    type Command<'a>;

    /// Creates the state of a server that has not started yet. `config` has been checked.
    fn new(config: &Config<Self::Options>) -> Self;

    /// Parses one line from a client. Leading and trailing white space has already been removed.
    ///
    /// # Errors
    /// One line that says what is wrong and what was expected. The client is sent `error REASON`.
    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Self::Command<'a>, String>;

    /// Handles a client command.
    fn command(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        client: Conn,
        command: Self::Command<'_>,
    );

    /// Handles a message from `peer` on its link `conn`. The body is UTF-8 without a newline unless
    /// [`BYTES`](Self::BYTES) is set. Its length is between one byte and [`Limits::message`].
    ///
    /// # Errors
    /// The reason for closing the link, which must be [a fault](CloseReason::is_fault).
    fn message(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        peer: u32,
        conn: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason>;

    // Starting and timers

    /// Checks that `options` are within their bounds.
    ///
    /// # Errors
    /// [`ConfigError`] names the first value that is out of bounds.
    fn check(options: &Self::Options) -> Result<(), ConfigError> {
        let _ = options;
        Ok(())
    }

    /// Starts the server. All stored records have been [recovered](Self::recovered).
    fn start(&mut self, cx: &mut Context<'_, Self::Event>) {
        let _ = cx;
    }

    /// Returns when to call [`timeout`](Self::timeout); `None` if no timeout is pending.
    fn next_timeout(&self) -> Option<Instant> {
        None
    }

    /// Called when the deadline from [`next_timeout`](Self::next_timeout) is reached.
    fn timeout(&mut self, cx: &mut Context<'_, Self::Event>) {
        let _ = cx;
    }

    // Peers

    /// Whether messages between servers may contain any bytes, instead of one line of UTF-8.
    ///
    /// A peer whose protocol does not set this accepts only UTF-8 lines, and closes the link if it
    /// receives anything else. If you enable this in a later release, increase
    /// [`VERSION`](Self::VERSION), and send binary messages only when [`Context::version_of`]
    /// reports at least that version for every receiver.
    const BYTES: bool = false;

    /// The version of the protocol's messages, which the server announces in its `hello`. Increase
    /// the version when a server running the previous version could not handle the new messages.
    /// The default is 0, which is also assumed for peers that announce no version.
    ///
    /// Peers may run older or newer versions. The protocol must send each peer only messages that
    /// the peer's version understands: see [`peer_version`](Self::peer_version).
    const VERSION: u32 = 0;

    /// Handles the start of a session with `peer`.
    fn peer_up(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32) {
        let _ = (cx, peer);
    }

    /// Handles the end of the session with `peer`: no more messages arrive from it until the next
    /// `peer_up`.
    fn peer_down(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32) {
        let _ = (cx, peer);
    }

    // Storage

    /// The logs and snapshots that the protocol persists. If there are any, the driver needs a
    /// directory for them.
    const VOLUMES: &'static [Volume] = &[];

    /// Whether a server may start with files written in a grid of another size. If false, a server
    /// with a non-zero [`Config::incarnation`] refuses to start when the grid's size has changed,
    /// because majorities of the two grids need not overlap.
    const GROWS: bool = Self::RESIZES;

    /// Handles a record that was recovered from `volume`: see [`Machine::handle_recovered`]. Called
    /// before `start`; nothing can be sent yet.
    ///
    /// [`Machine::handle_recovered`]: chatroom_machine::Machine::handle_recovered
    fn recovered(&mut self, volume: VolumeId, number: u64, record: &[u8]) {
        let _ = (volume, number, record);
    }

    /// Returns why the server cannot run with its [recovered](Self::recovered) state, or `None` if
    /// it can. A protocol that learns this from its peers after starting must also call
    /// [`Context::crash`]. See [`Machine::refusal`].
    ///
    /// [`Machine::refusal`]: chatroom_machine::Machine::refusal
    fn refusal(&self) -> Option<&str> {
        None
    }

    /// Notifies the protocol that all records of `volume` with a number below `next` are durable.
    /// Output that depends on those records may now be sent.
    fn stored(&mut self, cx: &mut Context<'_, Self::Event>, volume: VolumeId, next: u64) {
        let _ = (volume, next);
        cx.out.ran_default_method = true;
    }

    // Clients

    /// Returns whether the protocol still owes a client a reply. If the client closes its sending
    /// side, the connection stays open until the reply is sent. A client that is owed a reply is
    /// not evicted as idle, provided that its sending side is open and it has no unread output.
    fn owes(&self, client: Conn) -> bool {
        let _ = client;
        false
    }

    /// Reports that a client's connection is closed, so that the protocol can drop its state for
    /// that client. The call comes at the end of the event that closed the connection, after any
    /// `flush`, and does not trigger another flush.
    fn client_closed(&mut self, client: Conn) {
        let _ = client;
    }

    /// Returns the role that a client needs for a command. The node enforces it only if it knows
    /// the roles of its clients, as with TLS. Otherwise every client may send every command.
    ///
    /// A line that needs more than [`Role::Read`] is also [urgent]. The driver then reads it before
    /// its peers' messages, as long as few clients are busy and little input waits.
    ///
    /// [urgent]: chatroom_machine::Machine::urgent_input
    #[must_use]
    fn needed_role(command: &Self::Command<'_>) -> Role {
        let _ = command;
        Role::Read
    }

    /// Returns the maximum length of a client's line in bytes. The limit also applies to frames,
    /// unless [`Frames::longest`] is greater. A longer request is answered with an error. If a
    /// command contains a payload to [broadcast](Context::broadcast), the payload can have at most
    /// [`Limits::text`] bytes.
    ///
    /// The default is [`Limits::text`], which is 64 KiB unless it is configured.
    #[must_use]
    fn longest_command(limits: &Limits) -> usize {
        limits.text
    }

    // Batching, shutdown and invariants

    /// Whether the node calls [`flush`](Self::flush) after each batch of events.
    const FLUSHES: bool = false;

    /// Called after the protocol has handled all events of one driver call, if there were any. Use
    /// it to batch work across many commands or messages. If a flush causes further events, another
    /// flush follows. Requires [`FLUSHES`](Self::FLUSHES).
    fn flush(&mut self, cx: &mut Context<'_, Self::Event>) {
        cx.out.ran_default_method = true;
    }

    /// Called when the driver asks for a shutdown. Return true to hand work over to peers first.
    ///
    /// The protocol is then [flushed](Self::flush), and the node keeps running normally until
    /// [`Context::shut_down`] is called. The hand-over is limited to
    /// [`HAND_OVER`](crate::HAND_OVER), unless the protocol [prolongs](Self::prolongs_hand_over)
    /// it.
    fn hand_over(&mut self) -> bool {
        false
    }

    /// Asserts what must be true of this server's state between any two driver calls, for example
    /// that only committed entries are applied. The simulator calls this regularly, in release builds
    /// too, and reports a panic as a violation of `invariant`. Real servers never call it, so it
    /// may scan the whole state.
    ///
    /// # Panics
    /// If an invariant is violated. By default nothing is checked.
    fn check_invariants(&self) {}

    // Most protocols need nothing below this line.

    // Upgrades and changes of membership

    /// The oldest [`VERSION`](Self::VERSION) that a peer may announce. The node closes the link of
    /// an older peer before any of its messages is delivered, and reports that peer with
    /// [`Warning::OutdatedPeer`]. A peer that sends no `hello` announces nothing, and is accepted.
    ///
    /// A session begins just before the `hello` is read, so the first link of an older peer still
    /// causes calls of [`peer_up`](Self::peer_up) and [`peer_down`](Self::peer_down).
    const OLDEST_VERSION: u32 = 0;

    /// Whether servers may join or leave the grid while this one runs. If not, the number of
    /// servers is fixed at the start.
    const RESIZES: bool = false;

    /// Whether two servers connect even if they disagree on the number of servers, as during a
    /// rolling restart that adds a server. Set this only if no quorum depends on that number.
    const MIXES_SIZES: bool = false;

    /// Handles the [version](Self::VERSION) of `peer`'s messages. Called once in each session,
    /// after [`peer_up`](Self::peer_up) and before the peer's second message.
    ///
    /// The call happens when the peer's `hello` arrives, which is usually together with the line
    /// that began the session. If the peer sends no `hello`, the call happens when its next line
    /// arrives.
    ///
    /// Until this method is called, the peer is treated as version 0, which is always safe. Send
    /// any initial messages that need a newer version from here.
    fn peer_version(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32, version: u32) {
        let _ = (cx, peer, version);
    }

    // Monitoring

    /// Handles a client's `status` request. Every server answers with a single reply: the word
    /// `status`, followed by `NAME=VALUE` fields that contain no spaces. The fields from
    /// [`Context::status`] come first, and the field from [`Context::readiness`], if any, comes
    /// last.
    fn status(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn) {
        let line = format!("status {}{}\n", cx.status(), cx.readiness(self));
        cx.clients.queue_line(cx.out, client, line.as_bytes());
    }

    /// Returns why this server is not ready, as a clause for operators, or `None` if it is. Health
    /// checks, metrics and `status` all give this answer.
    ///
    /// Ready means that the server can serve clients and has caught up, so that a rolling restart
    /// can safely move on to the next server. When all servers of a grid start together, they must
    /// become ready without intervention.
    ///
    /// `up` is the number of servers that are up, including this one, out of `servers`. By default
    /// a server is ready while a majority is up. A server whose disk hangs is never ready.
    fn unready(&self, up: u32, servers: u32) -> Option<String> {
        lacks_majority(up, servers)
    }

    /// Returns the protocol's own metrics, which a server offers beside those of the node.
    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics::default()
    }

    /// Returns the protocol's current conditions that need an operator's attention: see
    /// [`Node::warnings`](crate::Node::warnings).
    #[must_use]
    fn warnings(&self) -> Vec<Warning> {
        Vec::new()
    }

    // Limits and flow control

    /// Returns the size in bytes of the largest message that the protocol must be able to send
    /// under any configuration. A lower [`Limits::text`] is rejected as invalid.
    #[must_use]
    fn longest_message() -> usize {
        1
    }

    /// Returns the maximum length of a [published](Context::publish) line in bytes: at most
    /// [`Limits::watch`].
    #[must_use]
    fn longest_published(limits: &Limits) -> usize {
        let _ = limits;
        0
    }

    /// Returns whether the protocol's queue is full. If a client sends something while the queue is
    /// full, the node stops reading from that client until there is room again.
    ///
    /// The node normally handles all input from one read before it checks the queue. However, once
    /// the input handled despite backpressure adds up to an eighth of the client memory budget,
    /// input above 4 KiB has to wait.
    fn is_full(&self) -> bool {
        false
    }

    /// Returns whether a command must remain available to operators when all connection slots are
    /// in use, as a backup must. Like `status`, such a command may run in one of the extra slots
    /// that are reserved for operators. By default these are the commands that need
    /// [`Role::Admin`].
    #[must_use]
    fn is_for_operators(command: &Self::Command<'_>) -> bool {
        Self::needed_role(command) == Role::Admin
    }

    // Replies

    /// Handles a request that the node rejected as invalid, too long or forbidden. The default
    /// replies `error REASON` immediately. A protocol that delays replies can override this to keep
    /// errors and replies in order, and must then save the [error code](Context::error_code) with
    /// the reason.
    fn refused(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn, reason: &str) {
        cx.refuse(client, reason);
    }

    /// Reports that a client has closed its sending side while the protocol [owes](Self::owes) it a
    /// reply. The client's process has usually exited, so a request that may wait for a long time
    /// should be answered now. Return true to request a [`flush`](Self::flush) in which to answer.
    fn client_finished(&mut self, client: Conn) -> bool {
        let _ = client;
        false
    }

    /// Returns whether every reply is a frame, `LENGTH-REPLY` without a newline, even for clients
    /// that send lines. Errors are then framed too.
    #[must_use]
    fn frames_replies(options: &Self::Options) -> bool {
        let _ = options;
        false
    }

    /// Resolves a range that the protocol queued with [`Context::reply_shared`]: returns the first
    /// contiguous chunk of `from..to` in the protocol's own buffer, such as its log. The chunk must
    /// not be empty if `from < to`, and its bytes must never change.
    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let _ = (from, to);
        &[]
    }

    // The end of a shutdown

    /// Called each time the hand-over timeout expires. Return true to extend it by another
    /// [`HAND_OVER`](crate::HAND_OVER), for work that grows with the size of the state. The
    /// protocol must bound the number of extensions itself.
    fn prolongs_hand_over(&self) -> bool {
        false
    }

    /// Called before the node halts, whether the shutdown completed or timed out. Use it to queue
    /// any final output for clients. May be called more than once.
    fn ending(&mut self, cx: &mut Context<'_, Self::Event>) {
        let _ = cx;
    }

    // Optional features

    /// Makes messages survive a broken link.
    const RESUMES: Option<Resumes<Self>> = None;

    /// Turns a stall of the process or its disk into a failure.
    const FAIL_STOP: Option<FailStop<Self>> = None;

    /// Lets the protocol speak first to each new client.
    const GREETS: Option<Greets<Self>> = None;

    /// Lets clients send binary frames instead of lines.
    const FRAMES: Option<Frames<Self>> = None;

    /// Optimisations that do not change what the protocol does.
    const FAST_PATHS: FastPaths<Self> = FastPaths::NONE;

    /// Set only by [`Services`](crate::Services), which handles its clients itself.
    #[doc(hidden)]
    const HOSTS: Option<Hosts<Self>> = None;
}

/// Returns a reason that [`Protocol::unready`] can report, if at most half of the servers are up.
#[must_use]
pub fn lacks_majority(up: u32, servers: u32) -> Option<String> {
    (up <= servers / 2).then(|| format!("{up} of {servers} servers are up"))
}

/// How a message was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// The message took effect.
    Kept,
    /// The message was valid, but there was no room for it. Counted as missed.
    Missed,
}

/// Returns why a server is not ready. A stalled disk makes it unready regardless of the protocol.
pub(crate) fn unready<P: Protocol>(protocol: &P, mesh: &Mesh, volumes: &Volumes) -> Option<String> {
    if volumes.is_stalled() {
        Some(format!("{}", Warning::DiskStalled))
    } else {
        protocol.unready(mesh.up_count() as u32 + 1, mesh.servers())
    }
}
