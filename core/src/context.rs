//! What a protocol can ask of its node: sending, replying, storing and the like.

use crate::batch::{Source, WINDOW};
use crate::clients::Clients;
use crate::error_code::ErrorCode;
use crate::event::NodeEvent;
use crate::events::Events;
use crate::mesh::Mesh;
use crate::outbox::Receiver;
use crate::outputs::Outputs;
use crate::protocol::{Protocol, unready};
use crate::volumes::{Barrier, Volumes};
#[cfg(doc)]
use crate::{Config, Limits};
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Action, Conn, Duration, Instant, Role, VolumeId};

/// The interface through which a protocol uses its node while handling a call.
#[derive(Debug)]
pub struct Context<'a, E> {
    pub(crate) out: &'a mut Outputs,
    pub(crate) events: &'a mut Events<E>,
    pub(crate) mesh: &'a mut Mesh,
    pub(crate) clients: &'a mut Clients,
    pub(crate) volumes: &'a mut Volumes,
    pub(crate) source: Source<'a>,
}

impl<'a, E> Context<'a, E> {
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
    #[inline(always)]
    pub fn broadcast(&mut self, body: &[u8]) {
        self.out.counters.broadcasts += 1;
        // A part of a command need not be searched for a newline.
        if body.is_empty() || !self.source.is_in_command(body) {
            return self.mesh.broadcast_any(self.out, body);
        }
        if cfg!(debug_assertions) {
            // A short body has a valid length, but may end within a character.
            self.mesh.check_body(body);
        }
        let padded = self.padded(body);
        if !padded.is_some_and(|padded| self.mesh.broadcast_short(self.out, padded, body.len())) {
            self.mesh.check_body(body);
            self.mesh.broadcast(self.out, body);
        }
    }

    /// Returns `text` with the bytes that follow it, if it is a short part of a
    /// [batch](crate::Batch). Copying this fixed size is faster than copying `text`.
    #[inline(always)]
    #[must_use]
    pub fn padded(&self, text: &[u8]) -> Option<&'a [u8; WINDOW]> {
        self.source.padded(text)
    }

    /// Sends `body` to one peer, in order with the broadcasts. Does nothing if the peer is down,
    /// even if [`Protocol::peer_down`] has yet to report that. If the protocol
    /// [resumes](Protocol::RESUMES) sessions, the message survives a broken link, like a broadcast.
    ///
    /// # Panics
    /// As [`broadcast`](Self::broadcast).
    pub fn send(&mut self, peer: u32, body: &[u8]) {
        let body = self.mesh.encode(body);
        self.mesh.send(self.out, peer, &body);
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
    /// Held output counts towards [`Limits::high_water`], which pauses clients. Unless the protocol
    /// resumes sessions, the message is dropped if the peer is down, or goes down while the message
    /// is held, and the link is closed if more than [`Limits::lag`] bytes are already held for it.
    ///
    /// # Messages to this server
    /// `peer` may be this server's own id, which is how a leader counts its own vote or log entry
    /// only once it is durable. [`Protocol::message`] receives the message after the current method
    /// has returned, with a `conn` that belongs to no connection and must not be used as an index.
    /// If that handler returns an error, the node panics.
    ///
    /// A flush follows the delivery, so `flush` must not send a message to this server
    /// unconditionally. The message is dropped if the server [fails](Protocol::FAIL_STOP) first. It is
    /// dropped and counted as missed if more than [`Limits::lag`] bytes are already held for this
    /// server.
    ///
    /// # Panics
    /// In the same cases as [`send`](Self::send), and immediately, even if the message is held.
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
    /// this server. If the protocol [resumes](Protocol::RESUMES) sessions, the message becomes a
    /// [broadcast](Self::broadcast) when it is released.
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
    /// nothing since it [connected](Protocol::GREETS).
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
