//! A server of a grid: a protocol on top of a mesh and its clients, called by a driver.

mod calls;
mod hosted;

pub(crate) use hosted::Hosted;

use crate::clients::Clients;
use crate::config::{Config, ConfigError, Limits, SHUTDOWN};
use crate::counters::{Counters, Gauges, Session};
use crate::error_code::ErrorCode;
use crate::event::{CloseReason, NodeEvent};
use crate::foreign::{self, HTTP_PREFIX};
use crate::frame::{NoFrame, TooLong, has_valid_lines, trimmed};
use crate::mesh::{Dialect, Mesh, Report};
use crate::outputs::Outputs;
use crate::protocol::{Context, Protocol, Receipt};
use crate::refusal::Refusal;
use crate::slots::{Owner, Slots};
use crate::timers::Timer;
use crate::volumes::Volumes;
use crate::warning::Warning;
use crate::wire;
use crate::witness::WITNESS;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Duration, Halt, Instant, ListenerId, Memory, Rights, Role, Volume,
    VolumeId,
};

/// The listener for other servers.
pub const LINKS: ListenerId = ListenerId(0);
/// The listener for clients.
pub const MASTERS: ListenerId = ListenerId(1);

/// The highest limit of texts, in bytes.
const TEXT_MAX: usize = 1 << 30;

/// A server of a grid that runs the protocol `P`. See [`Machine`](chatroom_machine::Machine) for
/// how to drive it.
///
/// It can be cloned and hashed, so that a state explorer can return to an earlier state and
/// recognise states that it has seen.
#[derive(Clone, Debug, Hash)]
pub struct Node<P: Protocol> {
    id: u32,
    limits: Limits,
    out: Outputs<P::Event>,
    mesh: Mesh,
    clients: Clients,
    volumes: Volumes,
    protocol: P,
    /// Why this server can't run with its files, if a peer said so.
    refusal: Refusal,
    /// Whether the protocol has been called since it last flushed.
    needs_flush: bool,
    phase: Phase,
    started: bool,
}

/// The volumes of a protocol, and the one that its node adds.
struct AllVolumes<P>(P);

impl<P: Protocol> AllVolumes<P> {
    const FEW: &'static [Volume; 8] = &with_witness(P::VOLUMES);
    const MANY: &'static [Volume; 256] = &with_witness(P::VOLUMES);
    /// Only the array that it comes from is part of the program.
    const LIST: &'static [Volume] = match P::VOLUMES.len() {
        0..8 => Self::FEW.split_at(P::VOLUMES.len() + 1).0,
        _ => Self::MANY.split_at(P::VOLUMES.len() + 1).0,
    };
}

/// Returns the first `N` volumes, followed by that of the witness.
const fn with_witness<const N: usize>(volumes: &[Volume]) -> [Volume; N] {
    let mut all = [WITNESS; N];
    let mut at = 0;
    while at < volumes.len() && at < N {
        all[at] = volumes[at];
        at += 1;
    }
    all
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Running,
    /// Flushing queued output.
    Ending,
    Halted,
}

impl<P: Protocol> Node<P> {
    /// Creates a server that has not started yet.
    ///
    /// # Errors
    /// [`ConfigError`] names a value of `config` that is out of bounds.
    pub fn new(config: Config<P::Options>) -> Result<Self, ConfigError> {
        const { assert!(wire::is_word(P::WORD), "this word cannot begin messages") };
        Self::check(&config)?;
        let dialect = Dialect {
            word: P::WORD,
            version: P::VERSION,
            bytes: P::BYTES,
            resumes: P::RESUMES,
        };
        // Services have witnesses of their own.
        let has_files = !P::VOLUMES.is_empty() && !P::HOSTS;
        Ok(Self {
            id: config.id,
            out: Outputs::new(&config),
            mesh: Mesh::new(&config, &dialect, has_files),
            clients: Clients::new(
                &config.limits,
                P::longest_command(&config.limits),
                P::frames_replies(&config.protocol),
            ),
            volumes: Volumes::new(
                AllVolumes::<P>::LIST,
                config.ephemeral,
                config.times.suspicion,
            ),
            refusal: Refusal::default(),
            protocol: P::new(&config),
            limits: config.limits,
            needs_flush: false,
            phase: Phase::Running,
            started: false,
        })
    }

    /// Checks that a server can be created from `config`.
    ///
    /// # Errors
    /// [`ConfigError`] names the first value that is out of bounds.
    pub fn check(config: &Config<P::Options>) -> Result<(), ConfigError> {
        config.check(P::WORD, P::longest_published(&config.limits))?;
        let least = P::longest_message() as u64;
        ConfigError::limit("text", config.limits.text as u64, least, TEXT_MAX as u64)?;
        P::check(&config.protocol)
    }

    /// Gives the protocol a source of memory for state that grows large, such as `huge_pages` of
    /// `chatroom-driver`. This changes nothing but the speed.
    #[must_use]
    pub fn with_memory(mut self, memory: Memory) -> Self {
        self.protocol.use_memory(memory);
        self
    }

    /// Makes the server ignore how old its files and those of its peers are, and speak version 0 of its
    /// protocol, which leaves fewer orders of events to search. Must be called before anything else.
    #[doc(hidden)]
    #[must_use]
    pub fn without_witness(mut self) -> Self {
        self.mesh.witness = None;
        self.mesh.messages = 0;
        self
    }

    /// Makes the server announce no limits in its `hello`, like release 0.1.0, so that recordings of that
    /// release can be replayed. Must be called before anything else.
    #[doc(hidden)]
    #[must_use]
    pub fn without_limits(mut self) -> Self {
        self.mesh.announces_limits = false;
        self
    }

    /// Makes this node a service of another. Must be called before anything else.
    pub(crate) const fn hosted(mut self) -> Self {
        self.mesh.rely_on_others();
        self
    }

    /// Returns the server's id.
    #[must_use]
    pub const fn id(&self) -> u32 {
        self.id
    }

    /// Returns the number of servers in the grid.
    #[must_use]
    pub const fn servers(&self) -> u32 {
        self.mesh.servers()
    }

    /// Returns the protocol's state.
    #[must_use]
    pub const fn protocol(&self) -> &P {
        &self.protocol
    }

    /// Returns the totals since the server started.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.out.counters
    }

    /// Returns the current values of the server's gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        Gauges {
            peers: self.mesh.up_count(),
            unidentified: self.out.gates()[0].newcomers(),
            masters: self.clients.count(),
            lag_bytes: self.mesh.lag(),
            queued_bytes: self.clients.queued_bytes(),
        }
    }

    /// Returns this server's id and those of the peers that are up, in ascending order.
    #[must_use]
    pub fn alive(&self) -> Vec<u32> {
        self.mesh.alive()
    }

    /// Returns why this server is not ready, or `None` if it is: see [`Protocol::unready`].
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        crate::protocol::unready(&self.protocol, &self.mesh, &self.volumes)
    }

    /// Returns what its operator should know of, for as long as it lasts.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let disk = self.volumes.is_stalled().then_some(Warning::DiskStalled);
        let own = disk.into_iter().chain(self.mesh.differences());
        own.chain(self.protocol.warnings()).collect()
    }

    /// Iterates over the sessions with the peers that are up, by ascending id.
    pub fn sessions(&self) -> impl Iterator<Item = Session> {
        self.mesh.sessions()
    }

    /// Advances the clock to the time of a call. Calls are at most a heartbeat apart, unless this
    /// process was suspended.
    #[inline]
    fn set_now(&mut self, now: Instant) {
        if now <= self.out.now {
            return;
        }
        let gap = now.since(self.out.now);
        self.out.now = now;
        if self.started && self.mesh.was_suspended(gap) {
            self.mesh.grant_grace_period(now);
        }
    }

    /// Returns the volume that the node adds to those of its protocol.
    const fn witness_volume() -> VolumeId {
        VolumeId(P::VOLUMES.len() as u8)
    }

    fn store_witness(&mut self) {
        if let Some(witness) = &self.mesh.witness {
            let record = witness.record().into_bytes();
            self.volumes
                .store(&mut self.out, Self::witness_volume(), record);
        }
    }

    /// If the process stood still and the protocol requires it, makes this server count as failed, and
    /// returns true: all links have ended. Must be called before anything that happened meanwhile is
    /// handled.
    #[inline]
    fn fails(&mut self) -> bool {
        let fails =
            P::FAIL_STOP && self.phase == Phase::Running && self.mesh.may_be_suspected(&self.out);
        if fails {
            self.fail();
        }
        fails
    }

    fn fail(&mut self) {
        self.with(P::failed);
        if self.phase == Phase::Halted {
            return;
        }
        self.mesh.isolate(&mut self.out);
        self.dispatch();
        if P::HOSTS || !self.volumes.is_stalled() {
            self.revive();
        }
    }

    fn revive(&mut self) {
        if self.phase == Phase::Running {
            self.with(P::revived);
            self.mesh.rejoin(&mut self.out);
        }
    }

    /// Checks whether the disk has stored nothing for too long.
    fn check_disk(&mut self) {
        if self.volumes.stalls(&mut self.out) {
            self.needs_flush = true;
            // Services notice that for themselves.
            if P::FAIL_STOP && !P::HOSTS && self.phase == Phase::Running {
                self.fail();
            }
        }
    }

    fn owner(&self, conn: Conn) -> Result<Owner, ApiMisuse> {
        self.out.slots.owner(conn)
    }

    /// Calls the protocol with a [`Context`].
    fn with<R>(&mut self, call: impl FnOnce(&mut P, &mut Context<'_, P::Event>) -> R) -> R {
        let mut cx = Context {
            out: &mut self.out,
            mesh: &mut self.mesh,
            clients: &mut self.clients,
            volumes: &mut self.volumes,
        };
        let result = call(&mut self.protocol, &mut cx);
        self.needs_flush = true;
        if self.out.crashed {
            self.crash();
        }
        result
    }

    /// Reports changes of links to the protocol, and reads the links that were waiting.
    #[inline]
    fn dispatch(&mut self) {
        if self.mesh.has_reports() {
            self.dispatch_reports();
        }
    }

    fn dispatch_reports(&mut self) {
        while self.phase != Phase::Halted
            && let Some(report) = self.mesh.report()
        {
            match report {
                Report::Up(peer) => self.with(|protocol, cx| protocol.peer_up(cx, peer)),
                Report::Version(peer, version) => {
                    self.with(|protocol, cx| protocol.peer_version(cx, peer, version));
                }
                Report::Lost(peer, count) => {
                    let missed = &mut self.out.counters.missed;
                    *missed = missed.saturating_add(count);
                    self.with(|protocol, cx| protocol.lost(cx, peer, count));
                }
                Report::Down(peer) => self.with(|protocol, cx| protocol.peer_down(cx, peer)),
                Report::Age => self.store_witness(),
                Report::Outdated(peer) => self.withdraw(peer),
                Report::Promoted(conn) => {
                    let unprocessed = self.mesh.unprocessed(conn);
                    self.read_link(conn, &unprocessed);
                }
            }
        }
    }

    /// Handles the lines that `bytes` complete. The caller dispatches the reports of the last line,
    /// because the end of one link may cause the next to be read.
    #[inline]
    fn read_link(&mut self, conn: Conn, mut bytes: &[u8]) {
        let Some(mut reader) = self.mesh.reader(conn) else {
            return;
        };
        // Usually all lines that begin in `bytes` are valid UTF-8, and need no check of their own.
        let mut clean = None;
        let mut are_clean = |rest| P::BYTES || *clean.get_or_insert_with(|| has_valid_lines(rest));
        let mut cut = false;
        let reason = loop {
            let (within, rest) = (reader.framer.is_empty(), bytes);
            let is_frame = P::BYTES && reader.framer.is_frame_next;
            let mut fault = CloseReason::TooLong;
            let next = match is_frame {
                true => reader.framer.next_frame(&mut bytes).map_err(|no| {
                    if no == NoFrame::NoLength {
                        fault = CloseReason::Malformed;
                    }
                    TooLong
                }),
                false => reader.framer.next(&mut bytes),
            };
            let line = match next {
                Ok(Some(line)) => line,
                Ok(None) => {
                    self.mesh.put_back(conn, reader);
                    return;
                }
                Err(TooLong) => {
                    cut = !is_frame;
                    break fault;
                }
            };
            // Before the dialler closed the link, it may have greeted. Only a message counts.
            let greets = || line.starts_with(b"ping ") || line.starts_with(b"hello ");
            if reader.unidentified && !(reader.gone && greets()) {
                reader.unidentified = false;
                if let Some(peer) = self.mesh.contended_peer(conn, line) {
                    let unprocessed = [line, b"\n", bytes].concat();
                    return self
                        .mesh
                        .add_contender(&mut self.out, conn, peer, unprocessed);
                }
            }
            let is_clean = || P::BYTES || within && are_clean(rest);
            let result = match is_frame {
                true => self.mesh.handle_frame(&mut self.out, conn, line),
                false => (self.mesh).handle_line(&mut self.out, conn, line, is_clean),
            };
            match result {
                Ok(message) => {
                    self.dispatch();
                    if self.phase == Phase::Halted {
                        return;
                    }
                    let is_frame_next = P::BYTES && matches!(message, Some((_, [])));
                    if let Some((peer, body)) = message.filter(|_| !is_frame_next) {
                        let result =
                            self.with(|protocol, cx| protocol.message(cx, peer, conn, body));
                        match result {
                            Ok(Receipt::Kept) => self.out.counters.deliveries += 1,
                            Ok(Receipt::Missed) => self.out.counters.missed += 1,
                            Err(reason) => break reason,
                        }
                        if self.phase == Phase::Halted {
                            return;
                        }
                    }
                    reader.framer.done();
                    if P::BYTES {
                        reader.framer.is_frame_next = is_frame_next;
                        reader.framer.extend(self.mesh.longest_on(conn));
                    }
                    if P::TAKES_RUNS && !bytes.is_empty() && !is_frame_next && are_clean(bytes) {
                        bytes = &bytes[self.read_run(conn, bytes)..];
                        if self.phase == Phase::Halted {
                            return;
                        }
                    }
                }
                Err(reason) => break reason,
            }
        };
        // Once it has identified itself, a peer may send longer lines.
        if cut && reader.framer.extend(self.mesh.longest_on(conn)) {
            self.mesh.put_back(conn, reader);
            return self.read_link(conn, bytes);
        }
        self.mesh.end(&mut self.out, conn, reason, false);
    }

    /// Offers the protocol the messages at the start of `bytes`, which begin with a line and have only
    /// valid ones. Returns how many bytes it took.
    #[inline(never)]
    fn read_run(&mut self, conn: Conn, bytes: &[u8]) -> usize {
        let Some((peer, mut run)) = self.mesh.run(conn, bytes) else {
            return 0;
        };
        let (offered, mark) = (run.max_bytes(), self.mesh.output_mark());
        self.with(|protocol, cx| protocol.messages(cx, peer, conn, &mut run));
        assert!(
            self.mesh.output_mark() == mark,
            "a message to peers during a run"
        );
        let length = offered - run.max_bytes();
        self.out.counters.deliveries += run.taken();
        self.mesh.record_run(conn, run.taken(), length);
        length
    }

    /// Returns whether a client's next command must wait, for the client itself or for the protocol.
    #[inline]
    fn must_wait(&self, conn: Conn) -> bool {
        self.clients.backpressured(conn) || P::FLUSHES && self.clients.is_throttled(conn)
    }

    /// Handles a client's input until the client is backpressured or has to wait for a place.
    fn read_client(&mut self, conn: Conn, mut bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(conn) else {
            return;
        };
        // The first byte decides whether the client uses frames.
        let framed = match (client.framed, bytes.first()) {
            (Some(framed), _) => framed,
            (None, None) => return,
            (None, Some(_)) if foreign::is_tls(bytes) => {
                let out = &mut self.out;
                return self.clients.end(out, conn, CloseReason::Tls, false);
            }
            (None, Some(first)) => P::FRAMES && first.is_ascii_digit(),
        };
        client.framed = Some(framed);
        let rights = client.rights;
        let mut framer = core::mem::take(&mut client.framer);
        let mut skipping = client.skipping;
        let (broadcasts, cost) = (self.out.counters.broadcasts, self.volumes.cost());
        self.limits.text = self.mesh.text;
        loop {
            if skipping {
                skipping = match framed {
                    true => !framer.skip_frame(&mut bytes),
                    false => !framer.skip(&mut bytes),
                };
                if skipping {
                    break;
                }
            }
            if self.must_wait(conn) && !bytes.is_empty() {
                if let Some(client) = self.clients.get_mut(conn) {
                    client.unprocessed = bytes.to_vec();
                }
                break;
            }
            let next = match framed {
                true => framer.next_frame(&mut bytes),
                false => framer
                    .next(&mut bytes)
                    .map_err(|TooLong| NoFrame::TooLong(0)),
            };
            let input = match next {
                Ok(Some(input)) => input,
                Ok(None) => break,
                Err(NoFrame::TooLong(length)) => {
                    if !framed && foreign::is_http_request(&framer.begin(bytes, HTTP_PREFIX)) {
                        let out = &mut self.out;
                        return self.clients.end(out, conn, CloseReason::Http, false);
                    }
                    let most = self.clients.longest();
                    let reason = match framed {
                        true => format!("a frame of {length} bytes: expected at most {most}"),
                        false => format!("a line longer than {most} bytes"),
                    };
                    self.refuse(conn, ErrorCode::TooLong, &reason);
                    skipping = true;
                    continue;
                }
                Err(NoFrame::NoLength) => {
                    let why = "invalid frame: expected LENGTH-BYTES, as in 6-status";
                    let (reason, code) = (CloseReason::Malformed, ErrorCode::Invalid);
                    let out = &mut self.out;
                    self.clients.dismiss(out, conn, reason, code, why);
                    break;
                }
            };
            if !self.handle_request(conn, input, framed, rights) {
                let unprocessed = match framed {
                    true => [format!("{}-", input.len()).as_bytes(), input, bytes].concat(),
                    false => [input, b"\n", bytes].concat(),
                };
                framer.done();
                if let Some(client) = self.clients.get_mut(conn)
                    && client.waits_for_place()
                {
                    client.unprocessed = unprocessed;
                }
                break;
            }
            framer.done();
            let gone = self.clients.at(conn.slot()).is_none();
            if gone || self.phase == Phase::Halted {
                return;
            }
        }
        let added_output = self.out.counters.broadcasts != broadcasts || self.volumes.cost() > cost;
        let congested = self.protocol.is_full()
            || added_output
                && (self.has_storage_backlog() || self.mesh.congested_until().is_some());
        let backpressured = self.must_wait(conn);
        if let Some(client) = self.clients.get_mut(conn) {
            client.framer = framer;
            client.skipping = skipping;
            client.blocked |= congested;
            if congested || backpressured {
                self.clients.pause(&mut self.out, conn);
            }
        }
    }

    /// Handles one line or frame of a client. Returns false if the client must get a place first.
    fn handle_request(
        &mut self,
        conn: Conn,
        input: &[u8],
        framed: bool,
        rights: Option<Rights>,
    ) -> bool {
        let input = if framed { input } else { trimmed(input) };
        let refusal = |needed| rights.and_then(|rights| rights.refusal(needed, input));
        if input == b"status" {
            if let Some(reason) = refusal(Role::Read) {
                self.refuse(conn, ErrorCode::Forbidden, &reason);
                return true;
            }
            if !self.clients.request_place(&mut self.out, conn) {
                return false;
            }
            self.with(|protocol, cx| protocol.status(cx, conn));
            return true;
        }
        let command = match framed {
            true => P::parse_frame(&self.limits, input),
            false => match core::str::from_utf8(input) {
                Ok(line) => P::parse(&self.limits, line),
                Err(_) => Err("the line is not UTF-8".into()),
            },
        };
        match command {
            Ok(command) => {
                if let Some(reason) = rights.and_then(|_| refusal(P::needed_role(&command))) {
                    self.refuse(conn, ErrorCode::Forbidden, &reason);
                    return true;
                }
                if !self.clients.request_place(&mut self.out, conn) {
                    return false;
                }
                self.with(|protocol, cx| protocol.command(cx, conn, command));
                self.dispatch();
            }
            Err(_) if foreign::is_http_request(input) => {
                self.clients
                    .end(&mut self.out, conn, CloseReason::Http, false);
            }
            Err(_) if input == b"codes" => self.clients.send_codes(&mut self.out, conn),
            Err(reason) => {
                let (code, reason) = self.explain(input, framed, reason);
                self.refuse(conn, code, &reason);
            }
        }
        true
    }

    /// Reports input that is refused to the protocol, which answers it.
    fn refuse(&mut self, conn: Conn, code: ErrorCode, reason: &str) {
        self.clients.error_code = code;
        self.with(|protocol, cx| protocol.refused(cx, conn, reason));
        self.clients.error_code = ErrorCode::Rejected;
    }

    /// Returns why input that does not parse is refused. It is too long if a longer text were valid,
    /// here or for some peer that takes only shorter ones.
    #[cold]
    fn explain(&self, input: &[u8], framed: bool, reason: String) -> (ErrorCode, String) {
        let parses = |limits: &Limits| match framed {
            true => P::parse_frame(limits, input).is_ok(),
            false => core::str::from_utf8(input).is_ok_and(|line| P::parse(limits, line).is_ok()),
        };
        if let Some((limits, reason)) = self.mesh.reason_for_text()
            && parses(&limits)
        {
            return (ErrorCode::TooLong, reason);
        }
        let mut limits = self.limits.clone();
        limits.text = TEXT_MAX;
        match parses(&limits) {
            true => (ErrorCode::TooLong, reason),
            false => (ErrorCode::Invalid, reason),
        }
    }

    /// Ends immediately, like a killed process.
    fn crash(&mut self) {
        // Events from before the crash are still emitted, but nothing more is sent.
        let out = &mut self.out;
        out.actions.retain(|a| matches!(a, Action::Event(_)));
        out.timers.clear();
        out.slots = Slots::default();
        out.push(Action::Halt(Halt::Crash));
        out.crashed = false;
        self.phase = Phase::Halted;
    }

    /// Ends a call of the driver: resumes what was waiting, and sets the protocol's timer.
    #[inline]
    fn finish_call(&mut self) {
        if !self.is_settled() {
            self.settle();
        } else if core::mem::take(&mut self.needs_flush) {
            self.set_protocol_timer();
        }
    }

    // Kept out of the usual case, which would otherwise save registers for it.
    #[inline(never)]
    fn settle(&mut self) {
        self.advance();
        if self.phase != Phase::Halted {
            self.set_protocol_timer();
        }
    }

    #[inline]
    fn set_protocol_timer(&mut self) {
        let timeout = self.protocol.next_timeout();
        self.out.timers.set(Timer::Protocol, timeout);
    }

    /// Returns whether a call changed nothing that concerns others: the usual case after a heartbeat
    /// and after a send, and after a message to a protocol that neither flushes nor stores.
    #[inline]
    fn is_settled(&self) -> bool {
        !(self.needs_flush && (P::FLUSHES || !P::VOLUMES.is_empty()))
            && self.phase == Phase::Running
            && self.clients.waiting.is_empty()
            && !self.mesh.has_reports()
            && !self.out.has_changes()
    }

    /// Reports all events to the protocol and lets it flush.
    fn flush(&mut self) {
        loop {
            self.dispatch();
            while self.phase != Phase::Halted
                && let Some((volume, next)) = self.volumes.next_ephemeral()
            {
                self.with(|protocol, cx| protocol.stored(cx, volume, next));
                self.dispatch();
            }
            let needs_flush = core::mem::take(&mut self.needs_flush);
            if !(P::FLUSHES && needs_flush) || self.phase == Phase::Halted {
                return;
            }
            self.with(P::flush);
            self.needs_flush = false;
        }
    }

    /// Resumes clients that no longer have to wait. During a shutdown, halts once all output is
    /// flushed.
    fn advance(&mut self) {
        self.flush();
        if self.phase == Phase::Halted {
            return;
        }
        if core::mem::take(&mut self.out.shutdown) && self.phase == Phase::Running {
            self.begin_shutdown();
        }
        if self.phase == Phase::Ending {
            let stored = self.volumes.cost() == 0;
            if stored && !self.mesh.has_queued() && self.clients.queued_bytes() == 0 {
                // This may queue more output, which is sent before the node halts.
                self.with(P::ending);
                if self.clients.queued_bytes() == 0 && self.phase == Phase::Ending {
                    self.halt(match self.mesh.is_unfinished() {
                        true => Halt::Unfinished,
                        false => Halt::Done,
                    });
                }
            }
            return;
        }
        while !self.clients.waiting.is_empty() {
            self.clients.has_unthrottled = false;
            self.resume_clients();
            self.flush();
            // No other event may follow to resume a client for which this flush has made room.
            if !self.clients.has_unthrottled || self.phase != Phase::Running {
                break;
            }
        }
        // Input that a client had sent earlier may have contained a `crash`.
        if self.phase == Phase::Running {
            self.out.update_gates();
        }
    }

    /// Returns whether clients have to wait because too many bytes are unsaved.
    const fn has_storage_backlog(&self) -> bool {
        self.volumes.cost() > self.limits.high_water
    }

    fn resume_clients(&mut self) {
        let mut until = self.mesh.congested_until();
        let mut waits = false;
        let mut next = 0;
        while let Some(&conn) = self.clients.waiting.get(next) {
            next += 1;
            let client = self.clients.at(conn.slot());
            let Some(client) = client.filter(|c| c.conn == conn && c.is_held()) else {
                continue;
            };
            if client.is_dismissed() {
                continue;
            }
            if client.blocked
                && (until.is_some() || self.has_storage_backlog() || self.protocol.is_full())
            {
                waits = true;
                continue;
            }
            if self.clients.is_behind(conn) || P::FLUSHES && self.clients.is_throttled(conn) {
                continue;
            }
            if client.waits_for_place() && !self.clients.request_place(&mut self.out, conn) {
                continue;
            }
            if let Some(client) = self.clients.get_mut(conn) {
                client.blocked = false;
                let unprocessed = core::mem::take(&mut client.unprocessed);
                self.read_client(conn, &unprocessed);
            }
            if self.phase == Phase::Halted {
                return;
            }
            until = self.mesh.congested_until();
            let backpressured = self.must_wait(conn);
            if let Some(client) = self.clients.get_mut(conn) {
                client.owed = client.finished && self.protocol.owes(conn);
                if client.blocked {
                    waits = true;
                } else if client.is_dismissed() || client.waits_for_place() {
                } else if client.finished
                    && !client.owed
                    && client.unprocessed.is_empty()
                    && client.queue_cost() == 0
                {
                    self.clients
                        .end(&mut self.out, conn, CloseReason::Finished, false);
                } else if !backpressured && !client.finished {
                    self.clients.resume(&mut self.out, conn);
                }
            }
        }
        self.clients.remove_resumed();
        let soonest = self.out.now + Duration::from_micros(1);
        let until = until.filter(|_| waits).map(|until| until.max(soonest));
        self.out.timers.set(Timer::Stall, until);
    }

    /// Starts a graceful shutdown: no new connections are accepted, and queued output is flushed.
    fn begin_shutdown(&mut self) {
        self.phase = Phase::Ending;
        let out = &mut self.out;
        out.emit(NodeEvent::Ending);
        for owner in [Owner::Mesh, Owner::Clients] {
            out.gate(owner).close();
        }
        out.update_gates();
        self.mesh.retire(out);
        self.clients.retire(out);
        out.timers.set(Timer::Shutdown, Some(out.now + SHUTDOWN));
    }

    /// Closes all connections because a peer has exposed the files as outdated, and ends once that is stored.
    #[cold]
    fn withdraw(&mut self, peer: u32) {
        if let Some(witness) = &mut self.mesh.witness {
            witness.exposed_by = Some(peer);
        }
        self.store_witness();
        if self.phase == Phase::Running {
            self.begin_shutdown();
        }
        self.mesh.leave(&mut self.out, CloseReason::Ending);
        self.close_clients();
    }

    fn close_clients(&mut self) {
        for slot in 0..self.clients.slots() {
            if let Some(client) = self.clients.at(slot) {
                let conn = client.conn;
                self.clients
                    .end(&mut self.out, conn, CloseReason::Ending, false);
            }
        }
    }

    /// Ends a shutdown by closing all connections.
    fn halt(&mut self, how: Halt) {
        if let Some(reason) = self
            .mesh
            .witness
            .as_ref()
            .and_then(|witness| witness.refusal())
        {
            self.refusal.refuse(reason);
            return self.crash();
        }
        self.with(P::ending);
        if self.phase != Phase::Halted {
            self.mesh.leave(&mut self.out, CloseReason::Ending);
            self.dispatch();
        }
        // The protocol may have crashed.
        if self.phase == Phase::Halted {
            return;
        }
        self.close_clients();
        self.out.timers.clear();
        self.out.push(Action::Halt(how));
        self.phase = Phase::Halted;
    }
}
