//! One link: its peer, when the peer was last heard from, and the bytes queued for it. The mesh
//! handles everything that concerns more than one link.

use crate::config::{ACK_EVERY, PROGRESS_STEP, PROGRESS_TIMEOUT, STALL};
use crate::event::CloseReason;
use crate::frame::Framer;
use crate::outputs::Outputs;
use crate::send_log::SendLog;
use crate::wire::{self, Position};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_machine::{Action, Conn};
use chatroom_machine::{Duration, Instant};

/// The state of a link, with its peer if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// This server is dialling the peer.
    Dialling(u32),
    /// This server dialled the peer and waits for its first line.
    Outbound(u32),
    /// The peer dialled this server and has not identified itself.
    Inbound,
    /// The link claims the id of a peer that is already up on another link. It is not read until
    /// that other link closes or falls silent.
    Contender(u32),
    /// A session with this peer.
    Peer(u32),
}

/// Whether broadcasts are sent on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stream {
    /// There is no session.
    Off,
    /// Broadcasts are sent from the link's offset.
    Running,
    /// Broadcasts are held back until the peer has sent a second line, or until this moment.
    Waiting { until: Instant },
}

/// Whether the session with a peer can be resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Resumes {
    /// The peer has sent only its first `ping`.
    Unknown,
    /// The peer has sent a `hello` that supports it.
    Yes,
    /// The peer has sent no such `hello`, or this server does not resume sessions.
    No,
}

/// The position of unicast lines within the stream of broadcasts. The lines go out once the link
/// has sent the shared send log up to offset `at`, which preserves order and splits no line.
#[derive(Clone, Copy, Debug, Hash)]
struct Mark {
    at: u64,
    /// How many bytes of these unicast lines are unsent.
    left: usize,
}

/// A prefix that no line has.
pub(crate) const NO_LINE: &[u8] = b"\n";

/// The number of sent bytes from which [`Link::unicast`] is compacted. Compaction copies the unsent
/// rest, so it also waits until at least half of the buffer has been sent.
const COMPACT_AT: usize = 64 << 10;
/// The capacity that [`Link::unicast`] keeps when everything was sent.
const MAX_IDLE_CAPACITY: usize = 1 << 20;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Link {
    pub(crate) conn: Conn,
    pub(crate) role: Role,
    /// The number of the link, in the order in which links were made.
    pub(crate) number: u64,
    /// Whether the dialler had already closed the link when it was accepted.
    pub(crate) gone: bool,
    /// When the link entered its role.
    pub(crate) since: Instant,
    /// When bytes were last received.
    pub(crate) heard: Instant,
    pub(crate) framer: Framer,
    /// The prefix of the peer's messages (the protocol's name and the peer's id), once these need
    /// no further checks; [`NO_LINE`] before that.
    pub(crate) expected_prefix: Vec<u8>,
    /// The number of lines of unknown kinds so far.
    pub(crate) skipped: u64,
    /// Lines for this link alone, in sending order: heartbeats, and messages to one peer. They
    /// count towards the peer's lag, whose limit bounds them. The buffer keeps a capacity of up to
    /// [`MAX_IDLE_CAPACITY`] when all are sent.
    unicast: Vec<u8>,
    /// How many bytes of `unicast` were sent.
    unicast_sent: usize,
    /// The positions of the rest of `unicast` among the broadcasts.
    marks: VecDeque<Mark>,
    /// The send-log offset up to which the link was sent broadcasts. Meaningful only in a session.
    pub(crate) offset: u64,
    pub(crate) stream: Stream,
    /// How far the peer's broadcasts were received, counted from the start of the session or, once
    /// the peer has sent a `from`, from the start of its incarnation.
    pub(crate) received: Position,
    /// Whether the peer has sent the `from` line, which says where its broadcasts resume.
    pub(crate) has_from: bool,
    /// The incarnation that the peer's `hello` named; 0 before that.
    pub(crate) incarnation: u64,
    /// The last received offset that was acknowledged.
    pub(crate) acknowledged: u64,
    /// The received offset from which an acknowledgement is sent at once.
    pub(crate) ack_at: u64,
    /// Whether the peer has sent a `hello`.
    pub(crate) has_hello: bool,
    pub(crate) resumes: Resumes,
    /// The version of the peer's messages, once its second line has arrived.
    pub(crate) messages: Option<u32>,
    /// The peer's suspicion timeout, if that is known. The longer one applies to the link.
    pub(crate) peer_suspicion: Duration,
    /// The number of bytes of the peer's broadcasts that triggers an immediate acknowledgement.
    pub(crate) ack_every: u64,
    /// The send-log offset at which broadcasts began on this link.
    pub(crate) began: u64,
    /// The end of the peer's [stream](crate::direct) when the session began.
    pub(crate) start: Position,
    /// If the peer is incompatible, the reason with which the link closes once its queued bytes are
    /// sent.
    pub(crate) refused: Option<CloseReason>,
    /// The id in the first `ping`, if that peer was incompatible on its previous link. The session
    /// is then delayed until the next line, normally a `hello`, shows that the peer is compatible.
    pub(crate) unconfirmed: Option<u32>,
    /// When the transport last accepted bytes, or when the queue last became non-empty.
    pub(crate) progress: Instant,
    /// When the peer last finished reading [`PROGRESS_STEP`] bytes. The next field counts the bytes
    /// sent since.
    last_step_at: Instant,
    sent_since_step: u64,
    /// The round-trip time of the handshake, once the peer has answered.
    pub(crate) round_trip: Option<Duration>,
    /// The end of the grace period after this process was suspended. Until then the peer is not
    /// suspected; cleared when the peer is heard.
    pub(crate) grace_until: Option<Instant>,
    /// Input buffered while the link is a [`Role::Contender`]: its first line, and whatever the
    /// driver read before the pause took effect.
    pub(crate) unprocessed: Vec<u8>,
    /// Whether the driver was told to send and has not sent everything.
    pub(crate) sending: bool,
    /// The size in bytes, with overhead, of the messages for this session that wait for the disk.
    pub(crate) held: usize,
}

impl Link {
    pub(crate) fn new(conn: Conn, role: Role, now: Instant, longest: usize) -> Self {
        Self {
            conn,
            role,
            number: 0,
            gone: false,
            since: now,
            heard: now,
            framer: Framer::new(longest),
            expected_prefix: NO_LINE.to_vec(),
            skipped: 0,
            unicast: Vec::new(),
            unicast_sent: 0,
            marks: VecDeque::new(),
            offset: 0,
            stream: Stream::Off,
            received: Position::ZERO,
            has_from: false,
            incarnation: 0,
            acknowledged: 0,
            ack_at: u64::MAX,
            has_hello: false,
            resumes: Resumes::Unknown,
            messages: None,
            peer_suspicion: Duration::ZERO,
            ack_every: ACK_EVERY,
            began: 0,
            start: Position::ZERO,
            refused: None,
            unconfirmed: None,
            progress: now,
            last_step_at: now,
            sent_since_step: 0,
            round_trip: None,
            grace_until: None,
            unprocessed: Vec::new(),
            sending: false,
            held: 0,
        }
    }

    /// Returns the peer of the session, if there is one.
    pub(crate) const fn peer(&self) -> Option<u32> {
        match self.role {
            Role::Peer(peer) => Some(peer),
            Role::Dialling(_) | Role::Outbound(_) | Role::Inbound | Role::Contender(_) => None,
        }
    }

    /// Returns whether bytes that arrived are just a `ping` of the peer: the usual input of an idle
    /// session, which has no other effect than that the peer was heard.
    pub(crate) fn is_heartbeat(&self, bytes: &[u8]) -> bool {
        let Some([sender @ .., b'\n']) = bytes.strip_prefix(b"ping ") else {
            return false;
        };
        self.framer.is_empty()
            && self.refused.is_none()
            && !matches!(self.resumes, Resumes::Unknown)
            && self.peer().is_some()
            && self.peer() == wire::parse_id(sender, u32::MAX).ok()
    }

    /// Starts a session with `peer`. Broadcasts are sent from the send-log offset `end`, once
    /// `stream` is running.
    pub(crate) fn identify(&mut self, peer: u32, now: Instant, end: u64, stream: Stream) {
        // The dialler opens the handshake, so the peer's first line completes a round trip.
        let dialled = matches!(self.role, Role::Outbound(_));
        self.round_trip = dialled.then(|| now.since(self.since));
        self.role = Role::Peer(peer);
        self.stream = stream;
        self.since = now;
        self.offset = end;
        self.began = end;
    }

    pub(crate) fn pending<'a>(&'a self, skip: usize, log: &'a SendLog) -> &'a [u8] {
        // The usual case: nothing is queued for this link alone.
        if self.is_streaming() && self.marks.is_empty() {
            return match self.offset + skip as u64 {
                at if at < log.end() => log.chunk(at),
                _ => &[],
            };
        }
        self.pending_among(skip, log)
    }

    fn pending_among<'a>(&'a self, mut skip: usize, log: &'a SendLog) -> &'a [u8] {
        let mut offset = self.offset;
        let mut sent = self.unicast_sent;
        for mark in &self.marks {
            let before = mark.at.saturating_sub(offset) as usize;
            if skip < before {
                let chunk = log.chunk(offset + skip as u64);
                return &chunk[..chunk.len().min(before - skip)];
            }
            skip -= before;
            offset += before as u64;
            if skip < mark.left {
                return &self.unicast[sent + skip..sent + mark.left];
            }
            skip -= mark.left;
            sent += mark.left;
        }
        if self.is_streaming() {
            log.chunk(offset + skip as u64)
        } else {
            &[]
        }
    }

    pub(crate) const fn is_streaming(&self) -> bool {
        matches!(self.stream, Stream::Running)
    }

    /// Tells the driver to send, unless it is already sending.
    pub(crate) fn wake(&mut self, out: &mut Outputs) {
        if !self.sending {
            self.restart_progress(out.now);
            out.push(Action::Send(self.conn));
        }
    }

    /// Restarts the measurement of progress, when the queue becomes non-empty.
    fn restart_progress(&mut self, now: Instant) {
        self.sending = true;
        self.progress = now;
        self.last_step_at = now;
        self.sent_since_step = 0;
    }

    /// Returns how many received bytes of the peer's broadcasts have not been acknowledged; 0 if
    /// the peer expects no acknowledgements.
    pub(crate) const fn unacknowledged(&self) -> u64 {
        if self.has_from {
            self.received.offset - self.acknowledged
        } else {
            0
        }
    }

    /// Returns until when this peer, if it lags, may apply backpressure to broadcasting clients. A
    /// peer that is `near` its lag limit gets more time, unless it has been silent for `overdue`.
    pub(crate) fn may_block_until(&self, near: bool, overdue: Duration) -> Instant {
        let until = self.progress + STALL;
        if !near {
            return until;
        }
        until.max((self.last_step_at + PROGRESS_TIMEOUT).min(self.heard + overdue))
    }

    /// Returns when the peer is suspected if nothing more arrives. This is always after the moment
    /// at which the session began, because the link may have waited unread until then.
    pub(crate) fn suspected_at(&self, suspicion: Duration) -> Instant {
        let at = (self.heard + suspicion.max(self.peer_suspicion))
            .max(self.since + Duration::from_micros(1));
        self.grace_until.map_or(at, |until| until.max(at))
    }

    /// Returns when the link is closed if it has sent nothing valid by then.
    pub(crate) fn greeting_deadline(&self, greeting: Duration) -> Instant {
        let at = self.since + greeting;
        self.grace_until.map_or(at, |until| until.max(at))
    }

    /// Returns the number of pending bytes.
    pub(crate) const fn queued(&self, log: &SendLog) -> u64 {
        let unicast = self.unicast_left() as u64;
        if self.is_streaming() {
            unicast + log.end() - self.offset
        } else {
            unicast
        }
    }

    /// Returns the number of pending bytes that are for this link alone.
    pub(crate) const fn unicast_left(&self) -> usize {
        self.unicast.len() - self.unicast_sent
    }

    /// Sends a line on this link alone, after everything in the send log. Returns its length in
    /// bytes.
    #[must_use]
    pub(crate) fn send(&mut self, out: &mut Outputs, line: &[&[u8]], log: &SendLog) -> usize {
        let before = self.unicast.len();
        self.queue(line, log);
        self.wake(out);
        self.unicast.len() - before
    }

    fn queue(&mut self, line: &[&[u8]], log: &SendLog) {
        self.queue_at(if self.is_streaming() { log.end() } else { 0 }, line);
    }

    /// Queues a line for when the send log is sent up to `at`, which must not be below the offset
    /// of a line that is already queued.
    pub(crate) fn queue_at(&mut self, at: u64, line: &[&[u8]]) {
        let before = self.unicast.len();
        line.iter()
            .for_each(|chunk| self.unicast.extend_from_slice(chunk));
        let left = self.unicast.len() - before;
        match self.marks.back_mut() {
            Some(last) if last.at == at => last.left += left,
            Some(_) | None => self.marks.push_back(Mark { at, left }),
        }
    }

    /// Records that the transport accepted `count` pending bytes. Returns how many of them came
    /// from the send log.
    pub(crate) fn mark_sent(&mut self, count: usize, now: Instant) -> u64 {
        self.progress = now;
        // Ignore bytes sent right after a step. They are the tail of a burst that only fills kernel
        // buffers, and do not show that the peer is reading.
        if now.since(self.last_step_at) >= STALL {
            self.sent_since_step += count as u64;
            if self.sent_since_step >= u64::from(PROGRESS_STEP) {
                self.last_step_at = now;
                self.sent_since_step = 0;
            }
        }
        // The usual case: nothing is queued for this link alone.
        if self.marks.is_empty() {
            self.offset += count as u64;
            return count as u64;
        }
        self.mark_sent_among(count)
    }

    fn mark_sent_among(&mut self, count: usize) -> u64 {
        let begin = self.offset;
        let mut left = count;
        while left > 0 {
            match self.marks.front_mut() {
                Some(mark) if mark.at <= self.offset => {
                    let now = left.min(mark.left);
                    left -= now;
                    mark.left -= now;
                    self.unicast_sent += now;
                    if mark.left == 0 {
                        self.marks.pop_front();
                    }
                }
                next => {
                    let now =
                        next.map_or(left as u64, |mark| (mark.at - self.offset).min(left as u64));
                    left -= now as usize;
                    self.offset += now;
                }
            }
        }
        if self.marks.is_empty() {
            self.unicast.clear();
            self.unicast.shrink_to(MAX_IDLE_CAPACITY);
            self.unicast_sent = 0;
        } else if self.unicast_sent >= COMPACT_AT.max(self.unicast.len() / 2) {
            self.unicast.drain(..self.unicast_sent);
            self.unicast_sent = 0;
        }
        self.offset - begin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(link: &Link, log: &SendLog) -> Vec<u8> {
        let mut all = Vec::new();
        while let chunk @ [_, ..] = link.pending(all.len(), log) {
            all.extend_from_slice(chunk);
        }
        all
    }

    #[test]
    fn unicast_lines_keep_their_order_among_broadcasts() {
        for step in 1..9 {
            let mut log = SendLog::default();
            log.append(b"earlier\n");
            let mut link = Link::new(Conn::new(0, 0), Role::Outbound(1), Instant::ZERO, 100);
            link.queue(&[b"ping 0\n"], &log);
            link.identify(1, Instant::ZERO, log.end(), Stream::Running);
            link.queue(&[b"a", b"1\n"], &log);
            log.append(b"b1\n");
            log.append(b"b2\n");
            link.queue(&[b"a2\n"], &log);
            link.queue(&[b"a3\n"], &log);
            log.append(b"b3\n");
            let whole = b"ping 0\na1\nb1\nb2\na2\na3\nb3\n";
            let mut taken = 0;
            while taken < whole.len() {
                assert_eq!(read(&link, &log), whole[taken..]);
                assert_eq!(link.queued(&log), (whole.len() - taken) as u64);
                let now = step.min(whole.len() - taken);
                link.mark_sent(now, Instant::ZERO);
                taken += now;
            }
            assert_eq!((link.queued(&log), link.unicast_left()), (0, 0));
        }
    }

    #[test]
    fn large_backlog_is_seldom_copied_and_then_freed() {
        let log = SendLog::default();
        let mut link = Link::new(Conn::new(0, 0), Role::Outbound(1), Instant::ZERO, 100);
        link.identify(1, Instant::ZERO, log.end(), Stream::Running);
        for _ in 0..2048 {
            link.queue(&[&[b'x'; 4096]], &log);
        }
        let mut copies = 0;
        while link.unicast_left() > 0 {
            link.mark_sent(COMPACT_AT, Instant::ZERO);
            copies += usize::from(link.unicast_sent == 0);
        }
        assert!(copies < 10, "{copies}");
        assert!(link.unicast.capacity() <= MAX_IDLE_CAPACITY);
    }

    #[test]
    fn lagging_link_uses_bounded_memory() {
        let log = SendLog::default();
        let mut link = Link::new(Conn::new(0, 0), Role::Outbound(1), Instant::ZERO, 100);
        link.identify(1, Instant::ZERO, log.end(), Stream::Running);
        for _ in 0..1000 {
            link.queue(&[&[b'x'; 4000]], &log);
            while link.unicast_left() > 6000 {
                link.mark_sent(1000, Instant::ZERO);
            }
        }
        assert!(link.unicast.len() <= COMPACT_AT + 10_000);
    }
}
