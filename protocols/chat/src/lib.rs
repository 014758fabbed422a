//! The chat protocol on a [`Node`]. Each server appends the broadcasts of all servers to its log,
//! in the order of each sender, and clients read that log.
//!
//! This example connects two servers; its driver moves the bytes between them:
//!
//! ```
//! use chatroom_chat::{ChatServer, Config};
//! use chatroom_core::{ConfigError, LINKS, MASTERS};
//! use chatroom_machine::{Action, Conn, Dialled, Machine, Incoming, Instant};
//!
//! /// Drains a server. Returns the dial that it requests, if any.
//! fn drain(server: &mut ChatServer) -> Option<Conn> {
//!     let mut dial = None;
//!     while let Some(action) = server.poll() {
//!         match action {
//!             Action::Dial { conn, to: _ } => dial = Some(conn),
//!             // The loop below polls `pending` anyway; a driver with sockets would perform these.
//!             Action::Send(_) | Action::Pause(_) | Action::Resume(_) | Action::Close(_) => {}
//!             Action::PauseAccept(_) | Action::ResumeAccept(_) => {}
//!             Action::Event(_) | Action::Halt(_) => {}
//!             // The chat has no volumes.
//!             Action::Store(_) | Action::Discard { .. } => {}
//!         }
//!     }
//!     dial
//! }
//!
//! /// Moves the bytes pending on connection `out` of `from` to connection `into` of `to`.
//! fn carry(now: Instant, from: &mut ChatServer, out: Conn, to: &mut ChatServer, into: Conn) {
//!     loop {
//!         let bytes = from.pending(out, 0).to_vec();
//!         if bytes.is_empty() {
//!             break;
//!         }
//!         from.handle_sent(now, out, bytes.len()).expect("it was pending");
//!         drain(from);
//!         to.handle_bytes(now, into, &bytes).expect("it is open");
//!         drain(to);
//!     }
//! }
//!
//! let now = Instant::ZERO;
//! let mut zero = ChatServer::new(Config::new(0, 2))?;
//! let mut one = ChatServer::new(Config::new(1, 2))?;
//! zero.handle_start(now);
//! assert_eq!(drain(&mut zero), None);
//! one.handle_start(now);
//! let dial = drain(&mut one).expect("a server dials the lower ids");
//!
//! // The network connects them. Each end has its own handle.
//! let link = zero.handle_accepted(now, LINKS, Incoming::default()).expect("there is room");
//! drain(&mut zero);
//! one.handle_dialled(now, dial, Dialled::Connected).expect("it is being dialled");
//! drain(&mut one);
//! assert_eq!(one.pending(dial, 0), b"ping 1\n");
//! carry(now, &mut one, dial, &mut zero, link);
//! carry(now, &mut zero, link, &mut one, dial);
//! assert_eq!((zero.alive(), one.alive()), (vec![0, 1], vec![0, 1]));
//!
//! // A client of server 1 broadcasts; a client of server 0 reads the log. `MASTERS` is the
//! // listener for clients.
//! let writer = one.handle_accepted(now, MASTERS, Incoming::default()).expect("there is room");
//! one.handle_bytes(now, writer, b"broadcast hello, grid\n").expect("it is open");
//! drain(&mut one);
//! carry(now, &mut one, dial, &mut zero, link);
//! let reader = zero.handle_accepted(now, MASTERS, Incoming::default()).expect("there is room");
//! zero.handle_bytes(now, reader, b"get\n").expect("it is open");
//! drain(&mut zero);
//! let mut reply = Vec::new();
//! while let chunk @ [_, ..] = zero.pending(reader, 0) {
//!     reply.extend_from_slice(chunk);
//!     let count = chunk.len();
//!     zero.handle_sent(now, reader, count).expect("it was pending");
//!     drain(&mut zero);
//! }
//! assert_eq!(reply, b"messages hello, grid\n");
//!
//! // Nothing more to do until the next heartbeat.
//! let next = zero.poll_timeout().expect("it has not ended");
//! assert_eq!((next.at, next.reason), (now + chatroom_core::HEARTBEAT, "heartbeat"));
//! # Ok::<(), ConfigError>(())
//! ```
//!
//! [`Config`] holds a server's id, timeouts and limits, and documents what happens at each limit;
//! [`Options`] holds the chat's own limit.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod command;
mod event;
mod history;
mod log;

pub use chatroom_core::{LINKS, MASTERS};
pub use event::ChatEvent;
pub use history::HISTORY;

use crate::command::Command;
use crate::history::{History, Notification};
use crate::log::Log;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{
    Batch, CloseReason, ConfigError, Context, ErrorCode, FastPaths, Limits, Node, Protocol,
    ProtocolMetrics, Receipt, Resumes, push_id,
};
use chatroom_machine::{Conn, Duration, Instant, Role};

/// One server of a chat grid.
pub type ChatServer = Node<Chat>;
/// The configuration of a server: its id, timeouts, limits and chat options.
pub type Config = chatroom_core::Config<Options>;
/// An event for logs, metrics and checkers.
pub type NodeEvent = chatroom_core::NodeEvent<ChatEvent>;

/// The maximum delay before watchers are told that messages were dropped because the log is full.
pub const GAP_INTERVAL: Duration = Duration::from_millis(500);

/// The configuration of the chat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// The maximum size of the log in bytes; 1 GiB by default. At the limit, a client's broadcast
    /// is rejected with an error. A peer's message that does not fit is dropped, as are all later
    /// ones from that peer, and watchers are told of the gap.
    pub log: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { log: 1 << 30 }
    }
}

/// One server of a FIFO broadcast chat. Its log is kept in memory, and is empty after a restart.
#[derive(Clone, Debug, Hash)]
pub struct Chat {
    id: u32,
    log: Log,
    limit: u64,
    history: History,
    /// The maximum history sent to a new watcher, in bytes.
    max_history: usize,
    /// Whether [`ChatEvent::LogFull`] was emitted.
    full: bool,
    /// Peers with a dropped message. Their later messages are dropped too, so the messages kept
    /// from each peer are contiguous. At most one entry per peer.
    gaps: Vec<Gap>,
    /// When gaps are next announced.
    announces_at: Option<Instant>,
}

/// Dropped messages of one peer.
#[derive(Clone, Debug, Hash)]
struct Gap {
    peer: u32,
    /// The number of dropped messages not yet reported to watchers.
    count: u64,
}

type Cx<'a> = Context<'a, ChatEvent>;

impl Chat {
    /// Returns the log's messages joined by commas, as in the reply to `get`.
    #[must_use]
    pub fn log(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.log.read(0, self.log.len(), &mut out);
        out
    }

    /// Returns the number of messages in the log.
    #[must_use]
    pub const fn texts(&self) -> u64 {
        self.log.count()
    }

    /// Returns the size of the log in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.log.len()
    }

    /// Appends a message and sends it to watchers; returns `false` if the log is full.
    #[inline(always)]
    fn record(&mut self, cx: &mut Cx<'_>, sender: u32, conn: Option<Conn>, text: &[u8]) -> bool {
        if self.log.len_with(text) > self.limit {
            if !self.full {
                let bytes = self.limit;
                cx.emit(ChatEvent::LogFull { bytes });
            }
            self.full = true;
            return false;
        }
        self.log.append(text, cx.padded(text));
        let delivered = Notification::delivered(sender, text.len());
        self.history.push(delivered);
        if cx.observes() || cx.has_subscribers() {
            report(cx, sender, conn, text);
        }
        true
    }

    /// Counts a dropped message of a peer.
    fn count_dropped(&mut self, now: Instant, peer: u32) {
        // A peer's first dropped message is announced at once.
        let mut by = now;
        match self.gaps.iter_mut().find(|gap| gap.peer == peer) {
            Some(gap) => {
                gap.count += 1;
                by = now + GAP_INTERVAL;
            }
            None => self.gaps.push(Gap { peer, count: 1 }),
        }
        self.announces_at = Some(self.announces_at.map_or(by, |at| at.min(by)));
    }

    /// Announces the messages dropped since the last announcement.
    fn announce_gaps(&mut self, cx: &mut Cx<'_>) {
        self.announces_at = None;
        for index in 0..self.gaps.len() {
            let gap = &mut self.gaps[index];
            let peer = gap.peer;
            let count = core::mem::take(&mut gap.count);
            if count == 0 {
                continue;
            }
            cx.emit(ChatEvent::Gap { peer, count });
            notify(
                &mut self.history,
                cx,
                Notification::Gap { peer, count },
                b"",
            );
        }
    }

    /// Tells subscribers that `count` messages of `peer` are missing: see [`Resumes::lost`].
    pub fn lost(&mut self, cx: &mut Cx<'_>, peer: u32, count: u64) {
        notify(
            &mut self.history,
            cx,
            Notification::Gap { peer, count },
            b"",
        );
    }

    /// Calls `message` or `command` for each of the lines that have arrived together.
    #[inline(never)]
    fn batch(&mut self, batch: Batch<'_, '_, ChatEvent>) {
        batch.pass_to(self);
    }
}

/// Notifies checkers and watchers of a message that was appended to the log.
fn report(cx: &mut Cx<'_>, sender: u32, conn: Option<Conn>, text: &[u8]) {
    if cx.observes()
        && let Ok(text) = core::str::from_utf8(text)
    {
        let text = text.into();
        cx.emit(ChatEvent::Delivered { sender, conn, text });
    }
    publish(cx, Notification::delivered(sender, text.len()), text);
}

fn publish(cx: &mut Cx<'_>, notification: Notification, text: &[u8]) {
    if cx.has_subscribers() {
        let head = notification.head();
        if cx.frames_replies() {
            let length = format!("{}-", head.len() + text.len());
            cx.publish(&[length.as_bytes(), &head, text]);
        } else {
            cx.publish(&[&head, text, b"\n"]);
        }
    }
}

/// Sends whole lines to a client, each as a frame if the server frames its replies.
fn reply_lines(cx: &mut Cx<'_>, client: Conn, lines: &[u8]) {
    if !cx.frames_replies() {
        cx.reply(client, lines);
        return;
    }
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let payload = &line[..line.len() - 1];
        cx.reply(client, format!("{}-", payload.len()).as_bytes());
        cx.reply(client, payload);
    }
}

/// Sends a line to the current watchers and records it for later ones.
fn notify(history: &mut History, cx: &mut Cx<'_>, notification: Notification, text: &[u8]) {
    history.push(notification);
    publish(cx, notification, text);
}

impl Protocol for Chat {
    const WORD: &'static str = "msg";
    const RESUMES: Option<Resumes<Self>> = Some(Resumes { lost: Self::lost });
    const RESIZES: bool = true;
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        batch: Some(Self::batch),
        use_memory: Some(|chat, memory| chat.log.use_memory(memory)),
    };

    type Event = ChatEvent;
    type Options = Options;
    type Command<'a> = Command<'a>;

    fn check(options: &Options) -> Result<(), ConfigError> {
        ConfigError::limit("log", options.log, 1, 1 << 50)
    }

    fn new(config: &Config) -> Self {
        Self {
            id: config.id,
            log: Log::default(),
            limit: config.protocol.log,
            history: History::default(),
            max_history: config.limits.watch / 2,
            full: false,
            gaps: Vec::new(),
            announces_at: None,
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        command::longest(limits.text)
    }

    fn longest_published(limits: &Limits) -> usize {
        command::longest_delivered(limits.text)
    }

    #[inline]
    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        command::parse(line, limits.text)
    }

    fn is_for_operators(_: &Command<'_>) -> bool {
        // `crash` is the only command for administrators, and only the labs use it.
        false
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Get | Command::Alive | Command::Watch { .. } => Role::Read,
            Command::Broadcast(_) => Role::Speak,
            Command::Crash => Role::Admin,
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        notify(&mut self.history, cx, Notification::Up(peer), b"");
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        notify(&mut self.history, cx, Notification::Down(peer), b"");
    }

    #[inline(always)]
    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        text: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let missed = !self.gaps.is_empty() && self.gaps.iter().any(|gap| gap.peer == peer);
        if !missed && self.record(cx, peer, Some(conn), text) {
            return Ok(Receipt::Kept);
        }
        self.count_dropped(cx.now(), peer);
        Ok(Receipt::Missed)
    }

    #[inline(always)]
    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        match command {
            Command::Get if cx.frames_replies() => {
                let length = "messages ".len() as u64 + self.log.len();
                cx.reply(client, format!("{length}-messages ").as_bytes());
                cx.reply_shared(client, 0, self.log.len());
            }
            Command::Get => {
                cx.reply(client, b"messages ");
                cx.reply_shared(client, 0, self.log.len());
                cx.reply(client, b"\n");
            }
            Command::Alive => {
                let mut line = b"alive ".to_vec();
                for id in cx.alive() {
                    push_id(&mut line, id);
                    line.push(b',');
                }
                // The list contains this server's id, so the line ends with a comma.
                line.pop();
                line.push(b'\n');
                reply_lines(cx, client, &line);
            }
            Command::Broadcast(text) => {
                if self.record(cx, self.id, None, text.as_bytes()) {
                    cx.broadcast(text.as_bytes());
                } else {
                    let reason = format!("the log is full: {} bytes", self.limit);
                    cx.refuse_with(client, ErrorCode::Full, &reason);
                }
            }
            Command::Watch { history } => {
                let lines = self.history.last(&self.log, history, self.max_history);
                reply_lines(cx, client, &lines);
                cx.subscribe(client);
            }
            Command::Crash => {
                self.announce_gaps(cx);
                cx.crash();
            }
        }
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let fields = cx.status();
        let texts = self.texts();
        let bytes = self.bytes();
        let unready = cx.readiness(self);
        let line = format!("status {fields} texts={texts} bytes={bytes}{unready}\n");
        reply_lines(cx, client, line.as_bytes());
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        self.announce_gaps(cx);
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.announces_at
    }

    fn ending(&mut self, cx: &mut Cx<'_>) {
        self.announce_gaps(cx);
    }

    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics {
            log_size: (self.texts(), self.bytes()),
            ..ProtocolMetrics::default()
        }
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.log.chunk(from, to)
    }
}
