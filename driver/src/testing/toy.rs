//! A minimal machine that moves bytes in every way that a runtime must support.

use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Event, Halt, Incoming, Level, ListenerId,
    Machine, Refused, RemoteId, Timeout,
};
use chatroom_machine::{Duration, Instant};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The listener that echoes input.
pub const ECHO: ListenerId = ListenerId(0);
/// The listener that sends bytes unasked: `0, 1, … 250, 0, …`.
pub const FLOOD: ListenerId = ListenerId(1);
/// The number of unsent bytes beyond which a connection is paused.
const HIGH_WATER: usize = 256 * 1024;
/// The number of bytes of a flood generated at a time.
const CHUNK_SIZE: usize = 251 * 1024;
/// The maximum size of a chunk of pending bytes.
const SPLIT: usize = 997;
/// How long the listeners pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The time limit for sending during a shutdown.
const GRACE: Duration = Duration::from_millis(300);

/// Configures what the test machine [`Toy`] does besides echoing.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The remote that the machine dials at the start.
    pub dial: Option<RemoteId>,
    /// Whether the machine queues bytes for that remote before the connection is established.
    pub eager: bool,
    /// The delay of a single timeout.
    pub once: Option<Duration>,
    /// Whether the machine leaves a listener open after a failed `accept`, which violates the
    /// contract.
    pub ignores_accept_failure: bool,
    /// The number of bytes sent to each connection at [`FLOOD`].
    pub flood: usize,
    /// How long a connection may be silent before it is closed.
    pub silence: Option<Duration>,
    /// The number of connections at which the machine pauses the listeners.
    pub max_connections: usize,
    /// The number of connections at which the machine closes the first to admit another.
    pub evict_at: usize,
    /// The counters for its calls.
    pub counts: Arc<Counts>,
}

/// How often a toy machine was called.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct Counts {
    pub poll_timeout: AtomicUsize,
    pub handle_accept_failed: AtomicUsize,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            dial: None,
            eager: false,
            once: None,
            ignores_accept_failure: false,
            flood: 0,
            silence: None,
            max_connections: usize::MAX,
            evict_at: usize::MAX,
            counts: Arc::default(),
        }
    }
}

/// The events of a toy machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ToyEvent {
    Accepted(ListenerId),
    /// The peer had left before its connection was accepted.
    Gone,
    Dialled(Dialled),
    Bytes(usize),
    Disconnected(Disconnect),
    Silent,
    /// The single timeout was due.
    Once,
    Paused,
    Resumed,
    Full,
}

impl fmt::Display for ToyEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl Event for ToyEvent {
    fn level(&self) -> Level {
        Level::Info
    }
}

/// The toy machine.
///
/// The machine echoes its input, up to a limit at which it pauses the connection. It answers `bye`
/// with `so long` and closes, and crashes on `crash`. It closes silent connections, and finished
/// ones once everything is sent.
#[derive(Debug)]
pub struct Toy {
    plan: Plan,
    now: Instant,
    slots: Vec<Slot>,
    actions: VecDeque<Action<ToyEvent>>,
    accept_paused: bool,
    /// The end of the listeners' pause.
    paused_until: Option<Instant>,
    once: Option<Instant>,
    ending: Option<Instant>,
    halted: bool,
}

#[derive(Debug, Default)]
struct Slot {
    generation: u32,
    used: bool,
    /// The slot's last connection was closed, but the `Close` was not polled yet.
    closing: bool,
    open: bool,
    /// Bytes to send, starting at `sent`.
    output: Vec<u8>,
    sent: usize,
    /// How many bytes of a flood are still to be generated.
    flood: usize,
    paused: bool,
    /// Close the connection once everything is sent.
    close_when_sent: bool,
    last_input: Instant,
}

impl Toy {
    /// Creates a toy machine with a plan.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        Self {
            plan,
            now: Instant::ZERO,
            slots: Vec::new(),
            actions: VecDeque::new(),
            accept_paused: false,
            paused_until: None,
            once: None,
            ending: None,
            halted: false,
        }
    }

    fn take(&mut self, now: Instant, open: bool) -> Conn {
        let free = self
            .slots
            .iter()
            .position(|slot| !slot.used && !slot.closing);
        let at = free.unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let generation = self.slots[at].generation;
        self.slots[at] = Slot {
            generation,
            used: true,
            open,
            last_input: now,
            ..Slot::default()
        };
        self.update_listeners();
        Conn::new(u32::try_from(at).expect("few slots"), generation)
    }

    fn free(&mut self, conn: Conn) {
        let slot = &mut self.slots[conn.slot()];
        slot.used = false;
        slot.open = false;
        slot.output = Vec::new();
        slot.sent = 0;
        slot.generation += 1;
        self.update_listeners();
    }

    fn close(&mut self, conn: Conn) {
        self.actions.push_back(Action::Close(conn));
        self.slots[conn.slot()].closing = true;
        self.free(conn);
    }

    fn update_listeners(&mut self) {
        let full = self.slots.iter().filter(|slot| slot.used).count() >= self.plan.max_connections;
        let paused = full || self.paused_until.is_some();
        if paused != self.accept_paused {
            self.accept_paused = paused;
            for listener in [ECHO, FLOOD] {
                self.actions.push_back(if paused {
                    Action::PauseAccept(listener)
                } else {
                    Action::ResumeAccept(listener)
                });
            }
            if full {
                self.emit(ToyEvent::Full);
            }
        }
    }

    fn emit(&mut self, event: ToyEvent) {
        self.actions.push_back(Action::Event(event));
    }

    fn slot(&mut self, conn: Conn) -> Result<&mut Slot, ApiMisuse> {
        let slot = self.slots.get_mut(conn.slot()).ok_or(ApiMisuse::Stale)?;
        if !slot.used || slot.generation != conn.generation() {
            return Err(ApiMisuse::Stale);
        }
        Ok(slot)
    }

    fn queue(&mut self, conn: Conn, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let slot = &mut self.slots[conn.slot()];
        if slot.sent == slot.output.len() {
            slot.output.clear();
            slot.sent = 0;
            self.actions.push_back(Action::Send(conn));
        }
        slot.output.extend_from_slice(bytes);
        if slot.output.len() - slot.sent > HIGH_WATER && !slot.paused {
            slot.paused = true;
            self.actions.push_back(Action::Pause(conn));
            self.emit(ToyEvent::Paused);
        }
    }

    fn conns(&self) -> Vec<Conn> {
        let open = self.slots.iter().enumerate().filter(|(_, slot)| slot.open);
        open.map(|(at, slot)| Conn::new(u32::try_from(at).expect("few slots"), slot.generation))
            .collect()
    }

    fn end_if_done(&mut self, now: Instant) {
        let Some(until) = self.ending.filter(|_| !self.halted) else {
            return;
        };
        let halt = if self.slots.iter().all(|slot| slot.sent == slot.output.len()) {
            Halt::Done
        } else if now >= until {
            Halt::Unfinished
        } else {
            return;
        };
        self.halt(halt);
    }

    fn halt(&mut self, halt: Halt) {
        self.halted = true;
        self.actions.push_back(Action::Halt(halt));
    }
}

impl Machine for Toy {
    type Event = ToyEvent;

    fn client_listener(&self) -> Option<ListenerId> {
        Some(FLOOD)
    }

    fn urgent_input(&self, _: Conn, bytes: &[u8]) -> Option<usize> {
        Some(bytes.len())
    }

    fn handle_start(&mut self, now: Instant) {
        self.now = now;
        self.once = self.plan.once.map(|after| now + after);
        if let Some(to) = self.plan.dial.take() {
            let conn = self.take(now, false);
            self.actions.push_back(Action::Dial { conn, to });
            if self.plan.eager {
                self.queue(conn, b"hello");
            }
        }
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        self.now = now;
        if self.accept_paused {
            return Err(Refused);
        }
        let conns = self.conns();
        if conns.len() >= self.plan.evict_at {
            self.close(conns[0]);
        }
        let conn = self.take(now, true);
        self.emit(ToyEvent::Accepted(listener));
        if remote.gone {
            self.emit(ToyEvent::Gone);
        }
        if listener == FLOOD {
            let flood = self.plan.flood;
            self.slots[conn.slot()].flood = flood.saturating_sub(CHUNK_SIZE);
            self.queue(conn, &chunk(flood));
        }
        Ok(conn)
    }

    fn handle_accept_failed(&mut self, now: Instant, _listener: ListenerId) {
        self.now = now;
        self.plan.counts.handle_accept_failed.fetch_add(1, Relaxed);
        if !self.plan.ignores_accept_failure {
            self.paused_until = Some(now + ACCEPT_PAUSE);
            self.update_listeners();
        }
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.now = now;
        let eager = self.plan.eager;
        let slot = self.slot(conn)?;
        if slot.open {
            return Err(ApiMisuse::WrongState);
        }
        slot.open = true;
        slot.last_input = now;
        match outcome {
            Dialled::Connected if eager => {}
            Dialled::Connected => self.queue(conn, b"hello"),
            Dialled::Failed => self.free(conn),
        }
        self.emit(ToyEvent::Dialled(outcome));
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.now = now;
        let slot = self.slot(conn)?;
        slot.last_input = now;
        if slot.close_when_sent {
            return Ok(());
        }
        self.emit(ToyEvent::Bytes(bytes.len()));
        if bytes.starts_with(b"crash") {
            self.halt(Halt::Crash);
        } else if bytes.starts_with(b"bye") {
            self.queue(conn, b"so long");
            self.slots[conn.slot()].close_when_sent = true;
        } else {
            self.queue(conn, bytes);
        }
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.now = now;
        let slot = self.slot(conn)?;
        if count > slot.output.len() - slot.sent {
            return Err(ApiMisuse::TooMuch);
        }
        slot.sent += count;
        if slot.sent == slot.output.len() {
            slot.output = chunk(slot.flood);
            slot.sent = 0;
            slot.flood = slot.flood.saturating_sub(CHUNK_SIZE);
            if slot.output.is_empty() {
                let paused = slot.paused;
                let closes = slot.close_when_sent;
                slot.paused = false;
                if closes {
                    self.close(conn);
                } else if paused {
                    self.actions.push_back(Action::Resume(conn));
                    self.emit(ToyEvent::Resumed);
                }
            }
        }
        self.end_if_done(now);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        reason: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.now = now;
        let slot = self.slot(conn)?;
        slot.close_when_sent = true;
        let has_output = slot.sent < slot.output.len();
        self.emit(ToyEvent::Disconnected(reason));
        match reason {
            Disconnect::Finished if has_output => {}
            Disconnect::Finished => self.close(conn),
            Disconnect::Broken => self.free(conn),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.now = now;
        if self.once.take_if(|at| *at <= now).is_some() {
            self.emit(ToyEvent::Once);
        }
        if self.paused_until.take_if(|at| *at <= now).is_some() {
            self.update_listeners();
        }
        if let Some(silence) = self.plan.silence {
            for conn in self.conns() {
                if now >= self.slots[conn.slot()].last_input + silence {
                    self.emit(ToyEvent::Silent);
                    self.close(conn);
                }
            }
        }
        self.end_if_done(now);
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.now = now;
        self.ending.get_or_insert(now + GRACE);
        self.end_if_done(now);
    }

    fn poll(&mut self) -> Option<Action<ToyEvent>> {
        let action = self.actions.pop_front();
        if let Some(Action::Close(conn)) = action {
            self.slots[conn.slot()].closing = false;
        }
        action
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        match self.slots.get(conn.slot()) {
            Some(slot) if slot.used && slot.generation == conn.generation() => {
                let from = (slot.sent + skip).min(slot.output.len());
                let to = (from / SPLIT + 1) * SPLIT;
                &slot.output[from..to.min(slot.output.len())]
            }
            Some(_) | None => &[],
        }
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        self.plan.counts.poll_timeout.fetch_add(1, Relaxed);
        let suspects_at = self.plan.silence.and_then(|silence| {
            let open = self.slots.iter().filter(|slot| slot.open);
            open.map(|slot| slot.last_input + silence).min()
        });
        let at = if !self.actions.is_empty() {
            self.now
        } else if self.halted {
            return None;
        } else {
            let all = [suspects_at, self.ending, self.paused_until, self.once];
            all.into_iter().flatten().min()?
        };
        Some(Timeout {
            at,
            reason: "toy",
            suspects_at,
        })
    }
}

/// Returns the next chunk of a flood with `left` remaining bytes.
fn chunk(left: usize) -> Vec<u8> {
    (0..=250).cycle().take(left.min(CHUNK_SIZE)).collect()
}
