//! The chat server with a bug that is injected from outside: the server itself has no hooks for it.

use chatroom_chat::{ChatEvent, ChatServer, Config, NodeEvent};
use chatroom_chat_world::chat::{Chat, server};
use chatroom_core::{Counters, Gauges, LINKS, MASTERS};
use chatroom_machine::Instant;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Halt, Incoming, ListenerId, Machine, Refused,
    RemoteId, Timeout, forward,
};
use std::collections::VecDeque;

/// A fault, or unusual behaviour that is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    None,
    DeliversTwice,
    /// Sends all its broadcasts again whenever a peer comes up.
    ResendsLog,
    /// Sends them again only after its next message.
    ResendsLogLate,
    /// Takes an unfinished line at the end of a stream for a whole one.
    DeliversPartialLine,
    /// Completes an unfinished line at the end of a stream.
    CompletesPartialLine,
    /// Completes the unfinished line at the peer's next message, and handles it before that.
    CompletesLineBeforeNext,
    /// Completes the unfinished line at the peer's next message, and handles it after that.
    CompletesLineAfterNext,
    /// Takes a message for its sender's next one.
    InventsMessage,
    /// Loses a message of a link after it has accepted another link.
    SkipsOnOldLink,
    /// Sends no messages to peers with a higher id than a dead one.
    StopsAtDeadPeer,
    LogsOwnTwice,
    LogsOwnNever,
    /// Ignores the end of a stream.
    IgnoresDisconnect,
    IgnoresGet,
    /// Answers `get` with an empty log once a peer has died.
    ForgetsLog,
    /// Answers `alive` (which asks who is up) with both servers.
    ListsBothAlive,
    RefusesMaster,
    RejectsDialled,
    RejectsBytes,
    RejectsSent,
    RejectsDisconnected,
    ClosesTwice,
    DialsItself,
    /// Ends when a peer has died.
    EndsItself,
    RefusesLinks,
    /// Refuses the first link, which is allowed.
    RefusesOnce,
    /// Closes a link on which it receives part of a message, which is allowed.
    ClosesAtPartialLine,
    /// Emits many superfluous actions and events, which is allowed.
    EmitsSuperfluous,
    // The table of mutants describes the rest.
    RoundedTimeout,
    NoGeneration,
    NeverClose,
    NeverResume,
    NeverPausesAccept,
    SkipsOnResume,
    RepeatsOnResume,
    SilentLoss,
    ChangesText,
    RepeatsAfterRestart,
    KeepsRemoved,
    Spins,
    Panics,
}

/// A handle that no server uses.
const UNUSED: Conn = Conn::new(99, 0);

#[derive(Clone, Hash)]
pub(crate) struct Altered {
    inner: ChatServer,
    fault: Fault,
    id: u32,
    now: Instant,
    master: Option<Conn>,
    refused: bool,
    /// Its broadcasts, as lines between servers.
    said: Vec<u8>,
    /// Bytes to send in addition to those of the inner server.
    extra: Vec<(Conn, Vec<u8>)>,
    /// Additional bytes that are not due yet.
    late: Vec<(Conn, Vec<u8>)>,
    queue: VecDeque<Action<NodeEvent>>,
    partial_lines: Vec<(Conn, Vec<u8>)>,
    up: Vec<(u32, Conn)>,
    dead: Vec<u32>,
    /// The link whose next message is lost.
    old: Option<Conn>,
    /// The link and the text of the last message from server 0.
    last: Option<(Conn, Box<str>)>,
}

impl Altered {
    pub(crate) fn make(fault: Fault) -> impl Fn(Config) -> Self + Clone {
        move |config| Self {
            fault,
            id: config.id,
            inner: server(config),
            now: Instant::ZERO,
            master: None,
            refused: false,
            said: Vec::new(),
            extra: Vec::new(),
            late: Vec::new(),
            queue: VecDeque::new(),
            partial_lines: Vec::new(),
            up: Vec::new(),
            dead: Vec::new(),
            old: None,
            last: None,
        }
    }

    fn extra(&self, conn: Conn) -> &[u8] {
        let found = self.extra.iter().find(|(c, _)| *c == conn);
        found.map_or(&[], |(_, bytes)| bytes)
    }

    fn queue_extra(&mut self, conn: Conn, bytes: Vec<u8>) {
        self.extra.push((conn, bytes));
        self.queue.push_back(Action::Send(conn));
    }

    fn handle_event(&mut self, event: &NodeEvent) {
        match event {
            NodeEvent::Up { peer, conn } => {
                self.up.push((*peer, *conn));
                self.dead.retain(|p| p != peer);
                if self.fault == Fault::ResendsLog && !self.said.is_empty() {
                    self.queue_extra(*conn, self.said.clone());
                }
                if self.fault == Fault::ResendsLogLate && !self.said.is_empty() {
                    self.late.push((*conn, self.said.clone()));
                }
                if self.fault == Fault::EmitsSuperfluous && *conn != UNUSED {
                    self.emit_superfluous(*peer, *conn);
                }
            }
            NodeEvent::Down { peer, conn, .. } => {
                self.up.retain(|(_, c)| c != conn);
                self.extra.retain(|(c, _)| c != conn);
                self.late.retain(|(c, _)| c != conn);
                self.dead.push(*peer);
                if self.fault == Fault::EndsItself {
                    self.queue.push_back(Action::Halt(Halt::Crash));
                }
                assert!(self.fault != Fault::Panics, "a peer has died");
            }
            NodeEvent::Protocol(ChatEvent::Delivered {
                conn: None, text, ..
            }) => {
                let line = format!("msg {} {text}\n", self.id);
                self.said.extend_from_slice(line.as_bytes());
                for (conn, bytes) in std::mem::take(&mut self.late) {
                    self.queue_extra(conn, bytes);
                }
            }
            NodeEvent::Protocol(ChatEvent::Delivered {
                sender: 0,
                conn: Some(link),
                text,
            }) => {
                if let Some((old, text)) = self.last.replace((*link, (**text).into()))
                    && old != *link
                    && self.fault == Fault::RepeatsAfterRestart
                {
                    let conn = Some(old);
                    let late = ChatEvent::Delivered {
                        sender: 0,
                        conn,
                        text,
                    };
                    self.queue
                        .push_back(Action::Event(NodeEvent::Protocol(late)));
                }
            }
            _ => {}
        }
    }

    fn emit_superfluous(&mut self, peer: u32, conn: Conn) {
        if let Some(master) = self.master {
            self.queue_extra(master, b"hello\n".to_vec());
        }
        let up = NodeEvent::Up { peer, conn: UNUSED };
        self.queue.extend([
            Action::Pause(conn),
            Action::PauseAccept(LINKS),
            Action::Event(up),
            Action::ResumeAccept(LINKS),
            Action::Resume(conn),
        ]);
    }

    /// Returns the false answer to a client's command, if there is one.
    fn false_reply(&self, command: &[u8]) -> Option<&'static [u8]> {
        match (self.fault, command) {
            (Fault::ForgetsLog, b"get\n") if !self.dead.is_empty() => Some(b"messages \n"),
            (Fault::ListsBothAlive, b"alive\n") => Some(b"alive 0,1\n"),
            _ => None,
        }
    }

    fn read(&mut self, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        let now = self.now;
        let is_message = bytes.starts_with(b"msg ");
        if self.fault == Fault::RejectsBytes {
            return Err(ApiMisuse::WrongState);
        }
        if self.fault == Fault::SkipsOnResume {
            let bytes = in_hellos(bytes, |has| has[0] = b' ');
            return self.inner.handle_bytes(now, conn, &bytes);
        }
        if self.fault == Fault::RepeatsOnResume {
            let bytes = in_hellos(bytes, |has| {
                let position = has.iter_mut().skip_while(|byte| **byte != b'.');
                let digits = position.filter(|byte| byte.is_ascii_digit());
                digits.for_each(|digit| *digit = b'0');
            });
            return self.inner.handle_bytes(now, conn, &bytes);
        }
        if is_message && self.fault == Fault::ChangesText && bytes.is_ascii() {
            let changed = String::from_utf8_lossy(bytes).replace(" m", " M");
            return self.inner.handle_bytes(now, conn, changed.as_bytes());
        }
        if is_message && self.fault == Fault::InventsMessage {
            let next = String::from_utf8_lossy(bytes).replace("n0.", "n1.");
            return self.inner.handle_bytes(now, conn, next.as_bytes());
        }
        if is_message && self.old == Some(conn) {
            self.old = None;
            return Ok(());
        }
        if is_message && !bytes.ends_with(b"\n") {
            self.partial_lines.push((conn, bytes.to_vec()));
            if self.fault == Fault::ClosesAtPartialLine {
                return self.inner.handle_bytes(now, conn, b"\xff\n");
            }
        } else if is_message && let Some(rest) = self.completed_line() {
            let lines = if self.fault == Fault::CompletesLineBeforeNext {
                [&rest, bytes]
            } else {
                [bytes, &rest]
            };
            return lines
                .into_iter()
                .try_for_each(|line| self.inner.handle_bytes(now, conn, line));
        }
        self.inner.handle_bytes(now, conn, bytes)?;
        if self.fault == Fault::DeliversTwice && is_message {
            self.inner.handle_bytes(now, conn, bytes)
        } else {
            Ok(())
        }
    }

    fn completed_line(&mut self) -> Option<Vec<u8>> {
        let faults = [
            Fault::CompletesLineBeforeNext,
            Fault::CompletesLineAfterNext,
        ];
        let (_, mut rest) = self
            .partial_lines
            .pop_if(|_| faults.contains(&self.fault))?;
        rest.extend_from_slice(b".\n");
        Some(rest)
    }

    /// Returns whether messages to a peer are dropped.
    fn drops_messages_to(&self, conn: Conn) -> bool {
        let peer = self.up.iter().find(|(_, c)| *c == conn);
        self.fault == Fault::StopsAtDeadPeer
            && peer.is_some_and(|(peer, _)| self.dead.iter().any(|dead| dead < peer))
            && self.inner.pending(conn, 0).starts_with(b"msg ")
    }
}

/// Changes the position in a peer's `hello`, from the `=` after `resume` to the end of the line.
fn in_hellos(bytes: &[u8], change: impl Fn(&mut [u8])) -> Vec<u8> {
    const RESUME: &[u8] = b" resume";
    let mut bytes = bytes.to_vec();
    let at: Vec<usize> = bytes
        .windows(RESUME.len() + 1)
        .enumerate()
        .filter(|(_, bytes)| bytes.starts_with(RESUME) && bytes.ends_with(b"="))
        .map(|(at, _)| at + RESUME.len())
        .collect();
    for at in at {
        let length = bytes[at..].iter().position(|byte| *byte == b'\n');
        change(&mut bytes[at..][..length.unwrap_or(1)]);
    }
    bytes
}

impl Machine for Altered {
    type Event = NodeEvent;

    forward!(self, self.inner => handle_start, handle_timeout, handle_shutdown);

    fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        if self.fault == Fault::KeepsRemoved && self.up.iter().any(|(peer, _)| *peer >= count) {
            let resized = NodeEvent::Resized {
                servers: count,
                before: count + 1,
            };
            self.queue.push_back(Action::Event(resized));
            return Ok(());
        }
        self.inner.handle_remotes(now, count)
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        if self.fault == Fault::RefusesMaster && listener == MASTERS {
            return Err(Refused);
        }
        if self.fault == Fault::RefusesLinks && listener == LINKS {
            return Err(Refused);
        }
        if self.fault == Fault::RefusesOnce && listener == LINKS && !self.refused {
            self.refused = true;
            return Err(Refused);
        }
        if self.fault == Fault::SkipsOnOldLink {
            self.old = self.up.first().map(|(_, conn)| *conn);
        }
        let conn = self.inner.handle_accepted(now, listener, remote)?;
        if listener == MASTERS {
            self.master = Some(conn);
        }
        Ok(conn)
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        if self.fault != Fault::NeverPausesAccept {
            self.inner.handle_accept_failed(now, listener);
        }
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        if self.fault == Fault::RejectsDialled {
            return Err(ApiMisuse::WrongState);
        }
        self.inner.handle_dialled(now, conn, outcome)
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.now = now;
        if Some(conn) != self.master {
            return self.read(conn, bytes);
        }
        if let Some(reply) = self.false_reply(bytes) {
            self.queue_extra(conn, reply.to_vec());
            return Ok(());
        }
        if self.fault == Fault::IgnoresGet && bytes == b"get\n" {
            return Err(ApiMisuse::WrongState);
        }
        let is_broadcast = bytes.starts_with(b"broadcast ");
        if self.fault == Fault::LogsOwnNever && is_broadcast {
            return Ok(());
        }
        if self.fault == Fault::LogsOwnTwice && is_broadcast {
            self.inner.handle_bytes(now, conn, bytes)?;
        }
        if self.fault == Fault::EmitsSuperfluous {
            self.queue.push_back(Action::Event(NodeEvent::Ending));
        }
        self.inner.handle_bytes(now, conn, bytes)
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        if self.fault == Fault::RejectsSent && Some(conn) != self.master {
            return Err(ApiMisuse::TooMuch);
        }
        if !self.inner.pending(conn, 0).is_empty() {
            return self.inner.handle_sent(now, conn, count);
        }
        if let Some(at) = self.extra.iter().position(|(c, _)| *c == conn) {
            self.extra[at].1.drain(..count);
            self.extra.retain(|(_, bytes)| !bytes.is_empty());
        }
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        if self.fault == Fault::RejectsDisconnected {
            return Err(ApiMisuse::WrongState);
        }
        if self.fault == Fault::IgnoresDisconnect && loss == Disconnect::Finished {
            return Ok(());
        }
        let ends: [(Fault, &[u8]); 2] = [
            (Fault::DeliversPartialLine, b"\n"),
            (Fault::CompletesPartialLine, b".\n"),
        ];
        if let Some((_, end)) = ends.iter().find(|(fault, _)| *fault == self.fault)
            && self.partial_lines.pop_if(|(c, _)| *c == conn).is_some()
        {
            self.inner.handle_bytes(now, conn, end)?;
        }
        self.inner.handle_disconnected(now, conn, loss)
    }

    fn poll(&mut self) -> Option<Action<NodeEvent>> {
        let mut action = self.inner.poll().or_else(|| self.queue.pop_front())?;
        if let Action::Event(event) = &action {
            self.handle_event(event);
        }
        match (self.fault, &mut action) {
            (Fault::DialsItself, Action::Dial { to, .. }) => *to = RemoteId(self.id),
            (Fault::ClosesTwice, Action::Close(conn)) => self.queue.push_back(Action::Close(*conn)),
            (Fault::NeverClose, Action::Close(_)) | (Fault::NeverResume, Action::Resume(_)) => {
                return self.poll();
            }
            (Fault::Spins, Action::Send(conn)) => self.queue.push_back(Action::Send(*conn)),
            (Fault::NoGeneration, Action::Send(conn)) => *conn = Conn::new(conn.slot() as u32, 0),
            (Fault::SilentLoss, Action::Event(NodeEvent::StreamStarted { lost, .. })) => *lost = 0,
            _ => {}
        }
        if let Action::Send(conn) = action
            && self.drops_messages_to(conn)
        {
            let count = self.inner.pending(conn, 0).len();
            let _ = self.inner.handle_sent(self.now, conn, count);
        }
        Some(action)
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        match self.inner.pending(conn, skip) {
            [] if skip == 0 => self.extra(conn),
            bytes => bytes,
        }
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let mut timeout = self.inner.poll_timeout()?;
        if self.fault == Fault::RoundedTimeout {
            timeout.at = Instant::from_micros(timeout.at.as_micros() / 1000 * 1000);
        }
        Some(timeout)
    }
}

impl Chat for Altered {
    fn gauges(&self) -> Gauges {
        self.inner.gauges()
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }

    fn log_bytes(&self) -> u64 {
        self.inner.protocol().bytes()
    }
}
