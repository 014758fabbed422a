//! The interface between a protocol and its [`Node`](crate::Node): the protocol contains the rules
//! of one service, and the node does everything else.

use crate::clients::Clients;
use crate::config::{Config, ConfigError, Limits};
use crate::counters::{NamedGauge, ProtocolGauge};
use crate::error_code::ErrorCode;
use crate::event::{CloseReason, NodeEvent};
use crate::events::Events;
use crate::mesh::Mesh;
use crate::outbox::Receiver;
use crate::outputs::Outputs;
use crate::run::Run;
use crate::volumes::{Barrier, Volumes};
use crate::warning::Warning;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Disconnect, Duration, Event, Incoming, Instant, Memory, Rights, Role,
    Volume, VolumeId,
};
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
/// The methods below have no effect unless their constant is set.
/// [`Node::advice`](crate::Node::advice) detects an unset constant for the methods that take a
/// [`Context`].
///
/// | Constant | Enables | Purpose |
/// | --- | --- | --- |
/// | [`VOLUMES`](Self::VOLUMES) | [`recovered`](Self::recovered), [`stored`](Self::stored) | Durable state |
/// | [`FLUSHES`](Self::FLUSHES) | [`flush`](Self::flush), [`Context::throttle`], [`Context::flush_when_sent`] | Batching and flow control |
/// | [`GREETS`](Self::GREETS) | [`connected`](Self::connected) | Greeting new clients |
/// | [`FRAMES`](Self::FRAMES) | [`parse_frame`](Self::parse_frame), [`begins_frames`](Self::begins_frames), [`longest_frame`](Self::longest_frame), [`framed_command`](Self::framed_command) | Binary requests |
/// | [`FAIL_STOP`](Self::FAIL_STOP) | [`failed`](Self::failed), [`revived`](Self::revived) | Treating a stall as a crash |
/// | [`RESUMES`](Self::RESUMES) | [`lost`](Self::lost) | Broadcasts that survive a broken link |
/// | [`TAKES_RUNS`](Self::TAKES_RUNS) | [`messages`](Self::messages) | A fast path for messages |
/// | [`BROADCAST_COMMAND`](Self::BROADCAST_COMMAND) | [`broadcasts`](Self::broadcasts) | A fast path for broadcasts |
///
/// Set [`BYTES`](Self::BYTES) if messages between servers are binary, and clear
/// [`GROWS`](Self::GROWS) if quorums depend on the number of servers.
pub trait Protocol: Sized {
    /// The first word of every message between servers: `WORD SENDER BODY`. The word must not be
    /// empty, contain white space, or be the keyword of a control line (`ping`, `hello`, `from`,
    /// `ack`). The compiler checks this.
    const WORD: &'static str;

    /// The version of the protocol's messages, which the server announces in its `hello`. Increase
    /// the version when a server running the previous version could not handle the new messages.
    /// The default is 0, which is also assumed for peers that announce no version.
    ///
    /// Peers may run older or newer versions. The protocol must send each peer only messages that
    /// the peer's version understands: see [`peer_version`](Self::peer_version).
    const VERSION: u32 = 0;

    /// The oldest [`VERSION`](Self::VERSION) that a peer may announce. The node closes the link of
    /// an older peer before any of its messages is delivered, and reports that peer with
    /// [`Warning::OutdatedPeer`]. A peer that sends no `hello` announces nothing, and is accepted.
    ///
    /// A session begins just before the `hello` is read, so the first link of an older peer still
    /// causes calls of [`peer_up`](Self::peer_up) and [`peer_down`](Self::peer_down).
    const OLDEST_VERSION: u32 = 0;

    /// Whether a session resumes after its link breaks, provided that neither server has restarted.
    /// Every [broadcast](Context::broadcast) then arrives exactly once, as long as the sender
    /// retains it ([`Limits::lag`]); otherwise [`lost`](Self::lost) reports how many are missing.
    /// A protocol that sets this must not use [`Context::send`], and needs [`Config::incarnation`].
    const RESUMES: bool = false;

    /// Whether the node turns stalls into failures. If the process or its disk stalls for the
    /// suspicion timeout, the node calls [`failed`](Self::failed) and closes all links, as if it
    /// had crashed. It rejoins when the stall is over.
    ///
    /// Set this if peers would block on a stalled server's writes, or if they assume that a
    /// suspected server has stopped.
    const FAIL_STOP: bool = false;

    /// Whether servers may join or leave the grid while this one runs. If not, the number of
    /// servers is fixed at the start.
    const RESIZES: bool = false;

    /// Whether two servers connect even if they disagree on the number of servers, as during a
    /// rolling restart that adds a server. Set this only if no quorum depends on that number.
    const MIXES_SIZES: bool = false;

    /// Whether a server may start with files written in a grid of another size. If false, a server
    /// with a non-zero [`Config::incarnation`] refuses to start when the grid's size has changed.
    const GROWS: bool = true;

    /// The logs and snapshots that the protocol persists. If there are any, the driver needs a
    /// directory for them.
    const VOLUMES: &'static [Volume] = &[];

    /// Whether a client may use frames instead of lines.
    ///
    /// A frame has the form `LENGTH-BYTES`. The length is in decimal, and can be up to
    /// [`longest_command`](Self::longest_command) or `longest_frame`, whichever is greater. A
    /// client uses frames if its first byte is a digit and `begins_frames` returns true. The node
    /// then frames the lines that it sends to the client, too.
    const FRAMES: bool = false;

    /// Whether messages between servers may contain any bytes, instead of one line of UTF-8.
    ///
    /// A peer whose protocol does not set this accepts only UTF-8 lines, and closes the link if it
    /// receives anything else. If you enable this in a later release, increase
    /// [`VERSION`](Self::VERSION), and send binary messages only when [`Context::version_of`]
    /// reports at least that version for every receiver.
    const BYTES: bool = false;

    /// Whether the node calls [`flush`](Self::flush) after each batch of events.
    const FLUSHES: bool = false;

    /// Whether the node delivers messages that arrive together as a batch, through
    /// [`messages`](Self::messages).
    const TAKES_RUNS: bool = false;

    /// The prefix, such as `"broadcast "`, of a command that [broadcasts](Context::broadcast) the
    /// rest of its line and has no reply. If the prefix is set and is at most 16 bytes long, the
    /// node batches matching commands that arrive together, and passes them to
    /// [`broadcasts`](Self::broadcasts).
    const BROADCAST_COMMAND: Option<&'static str> = None;

    /// Whether the node calls [`connected`](Self::connected) for each new client.
    const GREETS: bool = false;

    /// Whether the protocol is [`Services`](crate::Services), which handles its clients itself.
    #[doc(hidden)]
    const HOSTS: bool = false;

    /// The protocol's events, for logs, metrics and checkers.
    type Event: Event + Clone + Eq + Hash;

    /// The protocol's options, in addition to the node's timeouts and limits.
    type Options: Clone + fmt::Debug + Default + Eq + Hash;

    /// A parsed client command.
    type Command<'a>;

    /// Checks that `options` are within their bounds.
    ///
    /// # Errors
    /// [`ConfigError`] names the first value that is out of bounds.
    fn check(options: &Self::Options) -> Result<(), ConfigError> {
        let _ = options;
        Ok(())
    }

    /// Creates the state of a server that has not started yet. `config` has been checked.
    fn new(config: &Config<Self::Options>) -> Self;

    /// Receives an allocator, such as one for huge pages, for state that grows large: see
    /// [`Node::with_memory`](crate::Node::with_memory).
    fn use_memory(&mut self, memory: Memory) {
        let _ = memory;
    }

    /// Returns the size in bytes of the largest message that the protocol must be able to send
    /// under any configuration. A lower [`Limits::text`] is rejected as invalid.
    #[must_use]
    fn longest_message() -> usize {
        1
    }

    /// Returns whether every reply is a frame, `LENGTH-REPLY` without a newline, even for clients
    /// that send lines. Errors are then framed too.
    #[must_use]
    fn frames_replies(options: &Self::Options) -> bool {
        let _ = options;
        false
    }

    /// Returns the maximum length of a client's line in bytes. The limit also applies to frames,
    /// unless `longest_frame` is greater. A longer request is answered with an error. If a command
    /// contains a payload to [broadcast](Context::broadcast), the payload can have at most
    /// [`Limits::text`] bytes.
    ///
    /// The default is [`Limits::text`], which is 64 KiB unless it is configured.
    #[must_use]
    fn longest_command(limits: &Limits) -> usize {
        limits.text
    }

    /// Returns the maximum length of a [published](Context::publish) line in bytes: at most
    /// [`Limits::watch`].
    #[must_use]
    fn longest_published(limits: &Limits) -> usize {
        let _ = limits;
        0
    }

    /// Parses one line from a client. Leading and trailing white space has already been removed.
    ///
    /// # Errors
    /// One line that says what is wrong and what was expected. The client is sent `error REASON`.
    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Self::Command<'a>, String>;

    /// Parses one frame from a client, which may contain any bytes. Called only if
    /// [`FRAMES`](Self::FRAMES) is set.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    fn parse_frame<'a>(limits: &Limits, frame: &'a [u8]) -> Result<Self::Command<'a>, String> {
        let text = core::str::from_utf8(frame).map_err(|_| "the frame is not UTF-8")?;
        if text.contains('\n') {
            return Err("the frame contains a newline".into());
        }
        Self::parse(limits, text)
    }

    /// Returns whether a connection uses frames, given its first bytes, which begin with a digit.
    /// Called only if [`FRAMES`](Self::FRAMES) is set. Override it if a line may also begin with a
    /// digit.
    fn begins_frames(&self, first_bytes: &[u8]) -> bool {
        let _ = first_bytes;
        true
    }

    /// Returns the maximum length of a client's frame in bytes, if frames may be longer than
    /// [`longest_command`](Self::longest_command).
    #[must_use]
    fn longest_frame(limits: &Limits) -> usize {
        let _ = limits;
        0
    }

    /// Handles a command together with the frame from which it was [parsed](Self::parse_frame).
    /// The default calls [`command`](Self::command).
    fn framed_command(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        client: Conn,
        command: Self::Command<'_>,
        frame: &[u8],
    ) {
        let _ = frame;
        self.command(cx, client, command);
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

    /// Starts the server. All stored records have been [recovered](Self::recovered).
    fn start(&mut self, cx: &mut Context<'_, Self::Event>) {
        let _ = cx;
    }

    /// Notifies the protocol that all records of `volume` with a number below `next` are durable.
    /// Output that depends on those records may now be sent.
    fn stored(&mut self, cx: &mut Context<'_, Self::Event>, volume: VolumeId, next: u64) {
        let _ = (volume, next);
        cx.out.ran_default_method = true;
    }

    /// Handles the start of a session with `peer`.
    fn peer_up(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32) {
        let _ = (cx, peer);
    }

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

    /// Handles the end of the session with `peer`: no more messages arrive from it until the next
    /// `peer_up`.
    fn peer_down(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32) {
        let _ = (cx, peer);
    }

    /// Called when this server has stalled and must act as if it had crashed. Requires
    /// [`FAIL_STOP`](Self::FAIL_STOP).
    ///
    /// The node closes all links next, so the `peer_down` calls that follow do not mean that those
    /// peers failed. Clients stay connected.
    fn failed(&mut self, cx: &mut Context<'_, Self::Event>) {
        cx.out.ran_default_method = true;
    }

    /// Called when the stall reported by [`failed`](Self::failed) is over, before the node
    /// reconnects to its peers. The protocol should continue as if it had restarted and recovered
    /// its records.
    fn revived(&mut self, cx: &mut Context<'_, Self::Event>) {
        cx.out.ran_default_method = true;
    }

    /// Reports that the `count` broadcasts before `peer`'s next message were lost. This happens
    /// when the link breaks and the peer discards them before it reconnects. Called only if
    /// [`RESUMES`](Self::RESUMES) is set.
    fn lost(&mut self, cx: &mut Context<'_, Self::Event>, peer: u32, count: u64) {
        let _ = (peer, count);
        cx.out.ran_default_method = true;
    }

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

    /// Handles a batch of messages from `peer`, as a faster alternative to
    /// [`message`](Self::message). Called only if [`TAKES_RUNS`](Self::TAKES_RUNS) is set.
    ///
    /// Each message consumed from `run` counts as [kept](Receipt::Kept), and must have the same
    /// effect as in `message`. The node delivers the messages left in `run` afterwards.
    ///
    /// The node panics if this method sends to a peer, because sending can close the link in the
    /// middle of the batch.
    fn messages(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        peer: u32,
        conn: Conn,
        run: &mut Run<'_>,
    ) {
        let _ = (peer, conn, run);
        cx.out.ran_default_method = true;
    }

    /// Handles a batch of a client's [`BROADCAST_COMMAND`](Self::BROADCAST_COMMAND)s, as a faster
    /// alternative to [`command`](Self::command). `run` yields the rest of each line after the
    /// prefix, which is at most [`Limits::text`] bytes. The node starts a batch only after one such
    /// command has been authorized and has resulted in a broadcast.
    ///
    /// The node broadcasts each message consumed from `run`. Apart from that broadcast, this method
    /// must have the same effect as handling each command individually. The node handles the lines
    /// left in `run` afterwards, so a command that needs a reply must be left there.
    ///
    /// The node panics if this method sends to a peer, because that would overtake the batch.
    fn broadcasts(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn, run: &mut Run<'_>) {
        let _ = (client, run);
        cx.out.ran_default_method = true;
    }

    /// Handles a new client, which has sent nothing yet. Called only if [`GREETS`](Self::GREETS) is
    /// set.
    fn connected(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn) {
        let _ = client;
        cx.out.ran_default_method = true;
    }

    /// Reports that a client's connection is closed, so that the protocol can drop its state for
    /// that client. The call comes at the end of the event that closed the connection, after any
    /// `flush`, and does not trigger another flush.
    fn client_closed(&mut self, client: Conn) {
        let _ = client;
    }

    /// Reports that a client has closed its sending side while the protocol [owes](Self::owes) it a
    /// reply. The client's process has usually exited, so a request that may wait for a long time
    /// should be answered now. Return true to request a [`flush`](Self::flush) in which to answer.
    fn client_finished(&mut self, client: Conn) -> bool {
        let _ = client;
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

    /// Handles a client command.
    fn command(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        client: Conn,
        command: Self::Command<'_>,
    );

    /// Handles a request that the node rejected as invalid, too long or forbidden. The default
    /// replies `error REASON` immediately. A protocol that delays replies can override this to keep
    /// errors and replies in order, and must then save the [error code](Context::error_code) with
    /// the reason.
    fn refused(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn, reason: &str) {
        cx.refuse(client, reason);
    }

    /// Handles a client's `status` request. Every server answers with a single reply: the word
    /// `status`, followed by `NAME=VALUE` fields that contain no spaces. The fields from
    /// [`Context::status`] come first, and the field from [`Context::readiness`], if any, comes
    /// last.
    fn status(&mut self, cx: &mut Context<'_, Self::Event>, client: Conn) {
        let line = format!("status {}{}\n", cx.status(), cx.readiness(self));
        cx.clients.queue_in_order(cx.out, client, line.as_bytes());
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

    /// Returns the number of messages in the protocol's log and their size in bytes, for metrics.
    fn log_size(&self) -> (u64, u64) {
        (0, 0)
    }

    /// Returns the protocol's own metrics.
    fn gauges(&self) -> Vec<ProtocolGauge> {
        Vec::new()
    }

    /// Returns the protocol's labelled metrics, for example with one sample per agent.
    fn named_gauges(&self) -> Vec<NamedGauge> {
        Vec::new()
    }

    /// Asserts what must be true of this server's state between any two driver calls, for example
    /// that only committed entries are applied. The simulator calls this regularly, in release builds
    /// too, and reports a panic as a violation of `invariant`. Real servers never call it, so it
    /// may scan the whole state.
    ///
    /// # Panics
    /// If an invariant is violated. By default nothing is checked.
    fn check_invariants(&self) {}

    /// Called after the protocol has handled all events of one driver call, if there were any. Use
    /// it to batch work across many commands or messages. If a flush causes further events, another
    /// flush follows. Requires [`FLUSHES`](Self::FLUSHES).
    fn flush(&mut self, cx: &mut Context<'_, Self::Event>) {
        cx.out.ran_default_method = true;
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

    /// Returns whether the protocol still owes a client a reply. If the client closes its sending
    /// side, the connection stays open until the reply is sent. A client that is owed a reply is
    /// not evicted as idle, provided that its sending side is open and it has no unread output.
    fn owes(&self, client: Conn) -> bool {
        let _ = client;
        false
    }

    /// Called when the deadline from [`next_timeout`](Self::next_timeout) is reached.
    fn timeout(&mut self, cx: &mut Context<'_, Self::Event>) {
        let _ = cx;
    }

    /// Returns when to call [`timeout`](Self::timeout); `None` if no timeout is pending.
    fn next_timeout(&self) -> Option<Instant> {
        None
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

    /// Resolves a range that the protocol queued with [`Context::reply_shared`]: returns the first
    /// contiguous chunk of `from..to` in the protocol's own buffer, such as its log. The chunk must
    /// not be empty if `from < to`, and its bytes must never change.
    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let _ = (from, to);
        &[]
    }

    /// Returns the protocol's current conditions that need an operator's attention: see
    /// [`Node::warnings`](crate::Node::warnings).
    #[must_use]
    fn warnings(&self) -> Vec<Warning> {
        Vec::new()
    }

    /// Handles an event on a client's connection, or a shutdown, if [`HOSTS`](Self::HOSTS) is set.
    #[doc(hidden)]
    fn client(
        &mut self,
        cx: &mut Context<'_, Self::Event>,
        call: ClientCall<'_>,
    ) -> Result<(), ApiMisuse> {
        let _ = (cx, call);
        Err(ApiMisuse::WrongState)
    }

    /// Returns the [advice](crate::Node::advice) for the protocols that this one hosts.
    #[doc(hidden)]
    #[must_use]
    fn advice_for_services(
        config: &Config<Self::Options>,
        catch: &dyn Fn(&mut dyn FnMut()),
    ) -> Vec<String> {
        let _ = (config, catch);
        Vec::new()
    }

    /// See [`Machine::pending`](chatroom_machine::Machine::pending).
    #[doc(hidden)]
    fn pending(&self, client: Conn, skip: usize) -> &[u8] {
        let _ = (client, skip);
        &[]
    }

    /// See [`Timeout::suspects_at`](chatroom_machine::Timeout::suspects_at).
    #[doc(hidden)]
    fn suspects_at(&self) -> Option<Instant> {
        None
    }
}

/// An event on a client's connection, or a shutdown. The node forwards it to a protocol that
/// handles its clients itself: see [`Protocol::HOSTS`].
#[doc(hidden)]
#[derive(Debug)]
pub enum ClientCall<'a> {
    Accepted(Conn, Incoming),
    Rights(Conn, Rights),
    Bytes(Conn, &'a [u8]),
    Sent(Conn, usize),
    Disconnected(Conn, Disconnect),
    Shutdown,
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

/// The interface through which a protocol uses its node while handling a call.
#[derive(Debug)]
pub struct Context<'a, E> {
    pub(crate) out: &'a mut Outputs,
    pub(crate) events: &'a mut Events<E>,
    pub(crate) mesh: &'a mut Mesh,
    pub(crate) clients: &'a mut Clients,
    pub(crate) volumes: &'a mut Volumes,
}

impl<E> Context<'_, E> {
    /// Returns the time of the event that the protocol is handling.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.out.now
    }

    /// Returns a pseudorandom number, for example for a timeout. It is not suitable for secrets.
    ///
    /// The sequence is determined by [`Config::seed`], the server's id, its
    /// [incarnation](Config::incarnation) and, in [`Services`](crate::Services), the service. So it
    /// differs between servers and after a restart, and repeats in a simulation or a replay.
    pub const fn random(&mut self) -> u64 {
        self.out.rng.next()
    }

    /// Returns a uniformly distributed [pseudorandom](Self::random) number from `low` to `high`,
    /// inclusive.
    ///
    /// # Panics
    /// If `low` is greater than `high`.
    pub fn random_between(&mut self, low: u64, high: u64) -> u64 {
        assert!(
            low <= high,
            "a random number from {low} to {high}: expected the lower bound first"
        );
        self.out.rng.uniform(low, high)
    }

    /// Returns this server's id.
    #[must_use]
    pub const fn id(&self) -> u32 {
        self.mesh.id()
    }

    /// Returns the number of servers in the grid, which is constant unless the protocol
    /// [resizes](Protocol::RESIZES).
    #[must_use]
    pub const fn servers(&self) -> u32 {
        self.mesh.servers()
    }

    /// Returns this server's id and those of the peers that are up, in ascending order.
    #[must_use]
    pub fn alive(&self) -> Vec<u32> {
        self.mesh.alive()
    }

    /// Returns the [version](Protocol::VERSION) of a peer's messages: 0 until
    /// [`Protocol::peer_version`] has reported it, and while the peer is down.
    #[must_use]
    pub fn version_of(&self, peer: u32) -> u32 {
        self.mesh.version_of(peer)
    }

    /// Returns whether this server has lost its disk: it started empty, but a peer remembers an
    /// earlier state. The server may then have forgotten promises to its peers. The value changes
    /// only during a handshake, just before [`Protocol::peer_version`] is called.
    #[must_use]
    pub fn has_lost_files(&self) -> bool {
        let rollback = self.mesh.rollback.as_ref();
        rollback.is_some_and(|detector| detector.has_lost_files)
    }

    /// Returns the status fields that every server has: `id=0 servers=3 version=0.2.0 up=[0,1,2]
    /// linked-s=[-,12,5] round-trip-us=[-,213,41007]
    /// lag-bytes=[-,0,96]`, followed by [`clients=[…]`](crate::Config::clients) if that is known.
    ///
    /// The lists give, for each server, the age of the session in seconds, the round-trip time at
    /// the start of the session in microseconds, and the [lag](crate::Session::lag). A hyphen
    /// stands for an unknown value.
    #[must_use]
    pub fn status(&self) -> String {
        status(self.mesh, self.now())
    }

    /// Returns the status field ` unready=REASON` with the answer of [`Protocol::unready`], in
    /// which `%20` stands for a space and `%25` for `%`. Empty if the server is ready.
    #[must_use]
    pub fn readiness<P: Protocol>(&self, protocol: &P) -> String {
        let Some(reason) = unready(protocol, self.mesh, self.volumes) else {
            return String::new();
        };
        format!(
            " unready={}",
            reason.replace('%', "%25").replace(' ', "%20")
        )
    }

    /// Sends `body` to every peer that is up. The message is encoded only once. If the protocol
    /// resumes sessions, a peer whose link broke receives the message on reconnecting, provided
    /// that this server still retains it.
    ///
    /// A peer that this message leaves lagging by more than [`Limits::lag`] bytes is disconnected.
    /// While peers lag too far, the node stops reading from clients that broadcast.
    ///
    /// # Panics
    /// If `body` is empty, longer than [`Limits::message`], or contains a newline, which would
    /// split it into two messages. With debug assertions, also if it is not UTF-8: the receiver
    /// would close the link. Newlines and invalid UTF-8 are allowed if the protocol sends [any
    /// bytes](Protocol::BYTES).
    pub fn broadcast(&mut self, body: &[u8]) {
        let frame;
        let body = if self.mesh.is_line(body) {
            body
        } else {
            frame = self.mesh.frame(body);
            &frame
        };
        self.out.counters.broadcasts += 1;
        self.mesh.broadcast(self.out, body);
    }

    /// Sends `body` to one peer, in order with the broadcasts. Does nothing if the peer is down,
    /// even if [`Protocol::peer_down`] has yet to report that.
    ///
    /// # Panics
    /// As [`broadcast`](Self::broadcast), and if the protocol [resumes](Protocol::RESUMES)
    /// sessions.
    pub fn send(&mut self, peer: u32, body: &[u8]) {
        let frame;
        let body = if self.mesh.is_line(body) {
            body
        } else {
            frame = self.mesh.frame(body);
            &frame
        };
        self.mesh.send(self.out, peer, body);
    }

    /// Sends `body` to one server once every record [stored](Self::store) so far is durable, in all
    /// volumes, so that no crash can take back what the message promises.
    ///
    /// These messages and those of [`reply_when_durable`](Self::reply_when_durable) are released in
    /// the order of the calls, after [`Protocol::stored`] and before [`Protocol::flush`]. If no
    /// record or earlier output is waiting, the message is sent immediately. [`send`](Self::send)
    /// and [`broadcast`](Self::broadcast) overtake held messages. A graceful shutdown waits for
    /// held messages.
    ///
    /// As with `send`, the message belongs to the current session: it is dropped if the peer is
    /// down, or goes down while the message is held. Held output counts towards
    /// [`Limits::high_water`], which pauses clients. If more than [`Limits::lag`] bytes are already
    /// held for the peer, its link is closed.
    ///
    /// # Messages to this server
    /// `peer` may be this server's own id, which is how a leader counts its own vote or log entry
    /// only once it is durable. [`Protocol::message`] receives the message after the current method
    /// has returned, with a `conn` that belongs to no connection and must not be used as an index.
    /// If that handler returns an error, the node panics.
    ///
    /// A flush follows the delivery, so `flush` must not send a message to this server
    /// unconditionally. The message is dropped if the server [fails](Protocol::failed) first. It is
    /// dropped and counted as missed if more than [`Limits::lag`] bytes are already held for this
    /// server.
    ///
    /// # Panics
    /// In the same cases as [`send`](Self::send), and immediately, even if the message is held. A
    /// protocol that resumes sessions may send only to this server.
    pub fn send_when_durable(&mut self, peer: u32, body: &[u8]) {
        match self.barrier() {
            None if peer != self.id() => self.send(peer, body),
            barrier => {
                let barrier = barrier.unwrap_or_default();
                self.mesh.hold(self.out, peer, barrier, body);
            }
        }
    }

    /// Sends `body` to every peer as [`send_when_durable`](Self::send_when_durable) does, but not to
    /// this server. A protocol that [resumes](Protocol::RESUMES) sessions may call this too: its
    /// message becomes a [broadcast](Self::broadcast) when it is released.
    ///
    /// # Panics
    /// In the same cases as `broadcast`.
    pub fn broadcast_when_durable(&mut self, body: &[u8]) {
        let Some(barrier) = self.barrier() else {
            return self.broadcast(body);
        };
        self.out.counters.broadcasts += 1;
        self.mesh.hold_for_all(self.out, &barrier, body);
    }

    /// Returns the records that new output has to wait for, or `None` if it need not wait at all.
    fn barrier(&self) -> Option<Barrier> {
        let barrier = self.volumes.barrier();
        (!barrier.is_empty() || !self.out.outbox.is_empty()).then_some(barrier)
    }

    /// Returns how many bytes are queued or [held](Self::send_when_durable) for a peer. Beyond
    /// [`Limits::lag`] its link is closed.
    #[must_use]
    pub fn queued_for(&self, peer: u32) -> usize {
        self.mesh.queued(peer) as usize
    }

    /// Requests one call of [`Protocol::flush`] the next time that [queued](Self::queued_for) bytes
    /// are sent to any peer. Requires `FLUSHES`.
    pub const fn flush_when_sent(&mut self) {
        self.out.flush_when_sent = true;
    }

    /// Stops or resumes handling one client's input, starting with the client's next command.
    /// Unlike [`Protocol::is_full`] this delays no other client. Requires [`Protocol::FLUSHES`].
    pub fn throttle(&mut self, client: Conn, is_throttled: bool) {
        self.clients.throttle(client, is_throttled);
    }

    /// Sends `bytes` to a client; consecutive replies are sent together. Does nothing if the client
    /// is gone.
    ///
    /// While more than [`Limits::replies`] bytes are queued for a client, the node stops reading
    /// from that client.
    pub fn reply(&mut self, client: Conn, bytes: &[u8]) {
        self.clients.queue(self.out, client, bytes);
    }

    /// Sends `bytes` to a client once every record [stored](Self::store) so far is durable, in
    /// order with the messages of [`send_when_durable`](Self::send_when_durable). Does nothing if
    /// the client is gone by then.
    ///
    /// [`reply`](Self::reply) overtakes held replies, so use this method for all replies to clients
    /// that pipeline their requests. Holding all replies also keeps a read from revealing a write
    /// that a crash could still undo. [Errors](Self::refuse) and the default [`Protocol::status`]
    /// wait for the client's held replies.
    ///
    /// Held replies count towards [`Limits::replies`] and the [memory
    /// budget](crate::Node::with_client_memory) like queued ones. The node keeps the connection
    /// open for them, even if the client closes its sending side: [`Protocol::owes`] need not
    /// report them.
    pub fn reply_when_durable(&mut self, client: Conn, bytes: &[u8]) {
        match self.barrier() {
            Some(barrier) => self.clients.hold(self.out, client, barrier, bytes),
            None => self.reply(client, bytes),
        }
    }

    /// Sends the replies queued so far ahead of the messages to peers. By default, connections are
    /// written in the order in which they got output. Use this when a client is waiting and the
    /// messages to peers are not urgent.
    pub fn reply_first(&mut self) {
        self.out.send_to_peers_last();
    }

    /// Returns whether a client is still connected. A client that has closed only its sending side
    /// counts as connected as long as it has unhandled input or unsent replies, or the protocol
    /// [owes](Protocol::owes) it a reply.
    #[must_use]
    pub fn is_open(&self, client: Conn) -> bool {
        self.clients.is_open(client)
    }

    /// Returns whether a client is still connected, has not closed its sending side, and has sent
    /// nothing since it [connected](Protocol::connected).
    #[must_use]
    pub fn is_silent(&self, client: Conn) -> bool {
        self.clients.is_silent(client)
    }

    /// Returns whether more than [`Limits::replies`] bytes are queued for a client. While this is
    /// true, a protocol should hold back large replies itself, because the node handles all input
    /// from one read without pausing. [`Protocol::flush`] is called when the queue has drained to
    /// half the limit, if `FLUSHES` is set.
    ///
    /// The limit drops to 4 KiB while clients use more than a quarter of their [memory
    /// budget](crate::Node::with_client_memory). Once unsent replies take half of the budget, this
    /// returns true for every client, for at most a second at a time. `flush` is also called when
    /// such a period ends.
    #[must_use]
    pub fn is_backpressured(&self, client: Conn) -> bool {
        self.clients.backpressured(client) || self.clients.budget.holds_replies()
    }

    /// Returns whether every reply is a frame: see [`Protocol::frames_replies`].
    #[must_use]
    pub fn frames_replies(&self) -> bool {
        self.clients.frames_replies
    }

    /// Returns why a client may not send `command`, which needs the role `needed`, or `None` if it
    /// may. Use this if the required role depends on the protocol's state, which
    /// [`Protocol::needed_role`] can't see.
    #[must_use]
    pub fn refusal(&self, client: Conn, needed: Role, command: &[u8]) -> Option<String> {
        let known = self
            .clients
            .at(client.slot())
            .filter(|known| known.conn == client)?;
        known.rights?.refusal(needed, command)
    }

    /// Returns whether a client uses frames: see [`Protocol::FRAMES`].
    #[must_use]
    pub fn is_framed(&self, client: Conn) -> bool {
        self.clients.is_framed(client)
    }

    /// Sends a client the byte range `from..to` of a buffer that the protocol owns, such as its
    /// log, without copying. The node reads the bytes later through [`Protocol::shared`].
    pub fn reply_shared(&mut self, client: Conn, from: u64, to: u64) {
        self.clients.queue_shared(self.out, client, from, to);
    }

    /// Declares that the [shared](Protocol::shared) bytes before the offset `first` are gone, and
    /// closes every client with a queued range that begins before `first`, even if that part of the
    /// range was already sent.
    pub fn discard_shared(&mut self, first: u64) {
        self.clients.discard_shared(self.out, first);
    }

    /// Sends `error REASON` to a client. A newline in the reason becomes a space. If the client has
    /// asked for codes, it receives [`error_code`](Self::error_code) before the reason.
    pub fn refuse(&mut self, client: Conn, reason: &str) {
        self.refuse_with(client, self.error_code(), reason);
    }

    /// Like [`refuse`](Self::refuse), but with an explicit error code.
    pub fn refuse_with(&mut self, client: Conn, code: ErrorCode, reason: &str) {
        self.clients.refuse(self.out, client, code, reason);
    }

    /// Inside [`Protocol::refused`], returns the error code for the rejected request. In all other
    /// calls, returns [`ErrorCode::Rejected`].
    #[must_use]
    pub const fn error_code(&self) -> ErrorCode {
        self.clients.error_code
    }

    /// Subscribes a client to everything that is [published](Self::publish) from now on.
    pub fn subscribe(&mut self, client: Conn) {
        self.clients.watch(client);
    }

    /// Returns whether any client has subscribed.
    #[must_use]
    pub const fn has_subscribers(&self) -> bool {
        self.clients.has_watchers()
    }

    /// Sends a line to every subscribed client. Pass the line in chunks, including its newline. A
    /// client for which more than [`Limits::watch`] bytes would be queued is closed.
    ///
    /// # Panics
    /// If the chunks do not form exactly one line, unless [replies are
    /// framed](Protocol::frames_replies). Clients would misread the remainder as another line.
    pub fn publish(&mut self, line: &[&[u8]]) {
        self.clients.publish(self.out, line);
    }

    /// Stores a record and returns its number. [`Protocol::stored`] reports when it is durable.
    /// **Send nothing that depends on the record until it is durable**: use
    /// [`send_when_durable`](Self::send_when_durable) and
    /// [`reply_when_durable`](Self::reply_when_durable).
    ///
    /// # Panics
    /// If the protocol has no such volume, or the record has more than
    /// [`RECORD_MAX`](chatroom_machine::RECORD_MAX) bytes.
    pub fn store(&mut self, volume: VolumeId, record: impl AsRef<[u8]> + Into<Vec<u8>>) -> u64 {
        self.volumes.store(self.out, volume, record)
    }

    /// Stores a record in the background and returns its number. Use it for records on which no
    /// reply depends, such as a snapshot that only allows log compaction.
    ///
    /// Unlike with [`store`](Self::store), the record causes no backpressure, does not count as
    /// [unsaved](Self::unsaved), and may still be unwritten when a shutdown completes. The protocol
    /// must bound such records itself.
    ///
    /// # Panics
    /// As [`store`](Self::store).
    pub fn store_aside(&mut self, volume: VolumeId, record: Arc<Vec<u8>>) -> u64 {
        self.volumes.store_aside(self.out, volume, record)
    }

    /// Returns whether the server runs without persistent storage ([`Config::ephemeral`]), in which
    /// case the contents of records do not matter.
    #[must_use]
    pub const fn is_ephemeral(&self) -> bool {
        self.volumes.is_ephemeral()
    }

    /// Returns the size in bytes of the records that are not durable yet, including a fixed
    /// overhead per record. Background records do not count.
    #[must_use]
    pub const fn unsaved(&self) -> usize {
        self.volumes.cost()
    }

    /// Returns an estimate of the disk's write latency: the latency of recent writes, or the age of
    /// the outstanding write if that is greater. Zero before the first write.
    #[must_use]
    pub fn storing_time(&self) -> Duration {
        self.volumes.storing_time(self.out.now)
    }

    /// Returns whether the disk is stalled: writes are outstanding and none has completed within
    /// the suspicion timeout, or a longer timeout after repeated stalls. [`Protocol::flush`] is
    /// called when a stall begins, if `FLUSHES` is set.
    #[must_use]
    pub const fn disk_hangs(&self) -> bool {
        self.volumes.is_stalled()
    }

    /// Returns how many bytes will be free on the disk once all unsaved records are written, or
    /// `None` if the driver can't tell. A full disk hangs, so optional writes such as snapshots
    /// should wait until they fit.
    #[must_use]
    pub fn free_space(&self) -> Option<u64> {
        self.volumes.free_space()
    }

    /// Lets the driver free the space of a record in the middle of a log. A restart recovers either
    /// the record, or a [`LOG_BARRIER`](chatroom_machine::LOG_BARRIER) in its place.
    pub fn abandon(&mut self, volume: VolumeId, number: u64) {
        self.volumes.abandon(volume, number);
    }

    /// Gives up the newest snapshot of a volume, if it was [stored aside](Self::store_aside) and is
    /// not durable yet. It no longer counts against the free space, but may still become durable.
    pub fn abandon_snapshot(&mut self, volume: VolumeId) {
        self.volumes.abandon_snapshot(volume);
    }

    /// Discards the records of a log up to and including `through`. Space is freed lazily, so a
    /// restart may still recover them.
    pub fn discard(&mut self, volume: VolumeId, through: u64) {
        if !self.volumes.is_ephemeral() {
            self.volumes.note_discarded(volume, through);
            self.out.push(Action::Discard { volume, through });
        }
    }

    /// Sends `bytes` to every client that is not about to be closed, whether or not it has sent
    /// anything. A client for which more than [`Limits::watch`] bytes would be queued is closed.
    pub fn announce(&mut self, bytes: &[u8]) {
        self.clients.announce(self.out, bytes);
    }

    /// Emits an event for logs, metrics and checkers.
    pub fn emit(&mut self, event: E) {
        self.events.ready.push_back(event);
        self.out.emit(NodeEvent::Protocol(()));
    }

    /// Emits an event once every record [stored](Self::store) so far is durable, in order with the
    /// messages of [`send_when_durable`](Self::send_when_durable). A checker thus never sees a
    /// decision that a crash could still undo. [`emit`](Self::emit) overtakes held events.
    pub fn emit_when_durable(&mut self, event: E) {
        let Some(barrier) = self.barrier() else {
            return self.emit(event);
        };
        self.events.held.push_back(event);
        self.out.hold(barrier, Receiver::Log, &[]);
    }

    /// Returns whether checkers need an event for each message: [`Config::observe`].
    #[must_use]
    pub const fn observes(&self) -> bool {
        self.out.observe
    }

    /// Starts a graceful shutdown of the node when the protocol's current method returns, like a
    /// driver's [`handle_shutdown`](chatroom_machine::Machine::handle_shutdown) but without a
    /// [hand-over](Protocol::hand_over). Everything queued so far is sent and stored, within
    /// [`SHUTDOWN`](crate::SHUTDOWN). Messages still arrive until the node halts, and the protocol
    /// may ignore them.
    pub const fn shut_down(&mut self) {
        self.out.shutdown = true;
    }

    /// Halts the node when the protocol's current method returns, as if its process had been
    /// killed: nothing more is sent, not even what is already queued.
    pub const fn crash(&mut self) {
        self.out.crashed = true;
    }
}

/// See [`Context::status`].
fn status(mesh: &Mesh, now: Instant) -> String {
    let up: Vec<_> = mesh.alive().iter().map(u32::to_string).collect();
    let none = || vec!["-".to_owned(); mesh.servers() as usize];
    let mut linked = none();
    let mut trips = none();
    let mut lags = none();
    for session in mesh.sessions() {
        let peer = session.peer as usize;
        let seconds = now.since(session.since).as_micros() / 1_000_000;
        linked[peer] = seconds.to_string();
        if let Some(trip) = session.round_trip {
            trips[peer] = trip.as_micros().to_string();
        }
        lags[peer] = session.lag.to_string();
    }
    let clients = match &*mesh.clients {
        "" => String::new(),
        clients => format!(" clients=[{clients}]"),
    };
    format!(
        "id={} servers={} version={} up=[{}] linked-s=[{}] round-trip-us=[{}] \
             lag-bytes=[{}]{clients}",
        mesh.id(),
        mesh.servers(),
        env!("CARGO_PKG_VERSION"),
        up.join(","),
        linked.join(","),
        trips.join(","),
        lags.join(",")
    )
}
