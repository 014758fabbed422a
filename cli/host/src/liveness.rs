//! Tells other threads whether a server's event loop hangs.
//!
//! An idle server may sleep for ever, so silence proves nothing. Instead the loop publishes when it
//! is next due: at once while it handles an event, otherwise at its next timeout. It hangs if that
//! moment is long past, whether it is stuck in the protocol, the driver or the runtime. This costs
//! one store per call, and no wake-up.
//!
//! Recovery at the start has no deadline, since its length depends on the data. During recovery
//! only a single [`Call`] can hang, which the [watchdog](crate::watchdog) reports.

use chatroom_driver::Clock;
use chatroom_machine::{
    ApiMisuse, Conn, Dialled, Disconnect, Duration, Incoming, Instant, ListenerId, Machine,
    Refused, Rights, Timeout, VolumeId, forward,
};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// How long the loop may be overdue before it counts as hung, with the default suspicion timeout.
/// Its peers have long given up on the server by then.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_millis(5000);
const NEVER: Instant = Instant::from_micros(u64::MAX);

/// A call from the protocol into code that the user wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// A sequence number, which lets the watchdog tell one long call from many short ones.
    pub number: u64,
    /// What to report if the call hangs.
    pub report: String,
    /// What an operator can do then.
    pub remedy: String,
}

/// Returns the call that is running, if any.
pub(crate) type RunningCall = Box<dyn Fn() -> Option<Call> + Send>;

/// Where a server hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hang {
    Call(Call),
    EventLoop,
}

impl Hang {
    /// Returns what an operator can do.
    pub(crate) fn remedy(&self) -> String {
        match self {
            Self::Call(call) => call.remedy.clone(),
            Self::EventLoop => "check the host's disk and load, and restart the server".to_owned(),
        }
    }
}

impl fmt::Display for Hang {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(call) => f.write_str(&call.report),
            Self::EventLoop => f.write_str("the server's event loop hangs"),
        }
    }
}

/// The progress of one server's event loop.
#[derive(Debug)]
pub(crate) struct Liveness {
    pub(crate) timeout: Duration,
    /// When the loop is next due, in microseconds on the driver's clock.
    due: AtomicU64,
    /// The driver's time at the start, and a clock that has run since. Unset until recovery has
    /// finished.
    started: OnceLock<(Instant, Clock)>,
    hung_call: Mutex<Option<Call>>,
}

impl Liveness {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            timeout,
            due: AtomicU64::new(NEVER.as_micros()),
            started: OnceLock::new(),
            hung_call: Mutex::new(None),
        })
    }

    pub(crate) fn has_started(&self) -> bool {
        self.started.get().is_some()
    }

    /// Returns where the server hangs, if it does.
    pub(crate) fn hang(&self) -> Option<Hang> {
        if let Some(call) = self.hung_call().clone() {
            return Some(Hang::Call(call));
        }
        let (started_at, clock) = self.started.get()?;
        let now = *started_at + clock.now().since(Instant::ZERO);
        self.is_overdue(now).then_some(Hang::EventLoop)
    }

    /// Locks the call that the watchdog considers hung.
    pub(crate) fn hung_call(&self) -> MutexGuard<'_, Option<Call>> {
        self.hung_call
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now.since(Instant::from_micros(self.due.load(Relaxed))) >= self.timeout
    }

    fn set_due(&self, at: Instant) {
        self.due.store(at.as_micros(), Relaxed);
    }
}

/// A machine that publishes its [`Liveness`].
pub(crate) struct Monitored<M> {
    machine: M,
    liveness: Arc<Liveness>,
    /// The time of the latest call.
    now: Instant,
    is_stopping: bool,
}

impl<M> Monitored<M> {
    pub(crate) const fn new(machine: M, liveness: Arc<Liveness>) -> Self {
        Self {
            machine,
            liveness,
            now: Instant::ZERO,
            is_stopping: false,
        }
    }

    pub(crate) const fn machine(&self) -> &M {
        &self.machine
    }

    fn enter(&mut self, now: Instant) -> &mut M {
        self.now = now;
        self.liveness.set_due(now);
        &mut self.machine
    }
}

macro_rules! monitor {
    ($($method:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $method(&mut self, now: Instant, $($argument: $type),*) $(-> $result)? {
            self.enter(now).$method(now, $($argument),*)
        })*
    };
}

impl<M: Machine> Machine for Monitored<M> {
    type Event = M::Event;

    forward!(self, self.machine => volumes, handle_recovered, handle_recovery_done, refusal, poll,
        pending, unsaved, suspects, input_room, check_invariants, handle_free_space, take_abandoned,
        client_listener, urgent_input);

    monitor! {
        handle_accepted(listener: ListenerId, remote: Incoming) -> Result<Conn, Refused>;
        handle_accept_failed(listener: ListenerId);
        handle_dialled(conn: Conn, outcome: Dialled) -> Result<(), ApiMisuse>;
        handle_rights(conn: Conn, rights: Rights) -> Result<(), Refused>;
        handle_bytes(conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse>;
        handle_sent(conn: Conn, count: usize) -> Result<(), ApiMisuse>;
        handle_disconnected(conn: Conn, disconnect: Disconnect) -> Result<(), ApiMisuse>;
        handle_stored(volume: VolumeId, count: usize) -> Result<(), ApiMisuse>;
        handle_remotes(count: u32) -> Result<(), Refused>;
        handle_timeout();
    }

    fn handle_start(&mut self, now: Instant) {
        let clock = Clock::new();
        self.machine.handle_start(now);
        // The start may have replayed a long log.
        self.enter(now + clock.now().since(Instant::ZERO));
        self.liveness.started.get_or_init(|| (now, clock));
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.is_stopping = true;
        self.enter(now).handle_shutdown(now);
    }

    /// A runtime calls this before each wait.
    fn poll_timeout(&self) -> Option<Timeout> {
        let timeout = self.machine.poll_timeout();
        self.liveness.set_due(match timeout {
            Some(timeout) => timeout.at.max(self.now),
            // The machine has halted, so the process is due to exit.
            None if self.is_stopping => self.now,
            None => NEVER,
        });
        timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_chat::{ChatServer, Config};

    #[test]
    fn loop_hangs_if_it_misses_a_timeout_or_stays_in_an_event() {
        let liveness = Liveness::new(HANG_TIMEOUT);
        let server = ChatServer::new(Config::new(1, 2)).unwrap();
        let mut server = Monitored::new(server, Arc::clone(&liveness));
        assert!(!liveness.is_overdue(NEVER), "recovery has no deadline");
        let hangs_after = |due: Instant| {
            assert!(!liveness.is_overdue(due + HANG_TIMEOUT - Duration::from_micros(1)));
            assert!(liveness.is_overdue(due + HANG_TIMEOUT));
        };
        server.handle_start(Instant::ZERO);
        let now = Instant::from_micros(7);
        server.handle_timeout(now);
        hangs_after(now);
        while server.poll().is_some() {}
        let next = server.poll_timeout().expect("it dials").at;
        assert!(next > now);
        hangs_after(next);
    }
}
