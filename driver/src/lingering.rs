//! Sockets that the machine has closed, but whose last bytes may not have arrived yet.
//!
//! If a socket is dropped with unread input, or receives more input afterwards, it resets its
//! connection: unsent data is discarded, and the peer may lose what it had not read yet. So a
//! closed socket is shut down for writing and kept for a while, and its input is discarded, until
//! the peer finishes too.
//!
//! A shutdown waits for these sockets at most until 1.75 s after the request to stop, because the
//! labs' script `./stopall` kills the process after 2 s, or for 250 ms if less time is left. If
//! data is still undelivered then, the outcome is `Unfinished`.

use crate::{Attempt, System};
use chatroom_machine::{Duration, Instant};
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum number of lingering sockets during the run. Beyond it, the oldest is closed
/// immediately, and its peer may lose what it has not received by then. The limit does not apply
/// during shutdown.
const MAX_SOCKETS: usize = 2048;
/// How long at most a connection that the machine has closed is kept during the run, so that what
/// was sent before can arrive.
pub const LINGER: Duration = Duration::from_millis(500);
/// How often the input of lingering sockets is read and discarded.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);

/// How often a shutdown asks the kernel whether all sent data has been acknowledged.
const QUERY_INTERVAL: Duration = Duration::from_millis(5);
/// During shutdown, a socket whose data was all acknowledged is closed after this much silence.
const QUIET: Duration = Duration::from_millis(25);
/// During shutdown, a socket is closed this long after all its data was acknowledged, even if the
/// peer keeps sending.
const GRACE: Duration = Duration::from_millis(250);

/// The lingering sockets, oldest first.
#[derive(Debug)]
pub(crate) struct LingeringClose<T> {
    sockets: VecDeque<LingeringSocket<T>>,
    sweep_at: Instant,
}

#[derive(Debug)]
struct LingeringSocket<T> {
    socket: Arc<T>,
    since: Instant,
    /// The time of the last input.
    last_input: Instant,
    /// Whether the peer has closed its sending side.
    finished: bool,
    /// When the peer's host was found to have acknowledged everything.
    acknowledged: Option<Instant>,
}

impl<T> LingeringSocket<T> {
    /// Discards pending input. Returns `false` if the connection broke.
    fn discard<S: System<Stream = T>>(
        &mut self,
        system: &mut S,
        now: Instant,
        buffer: &mut [u8],
    ) -> bool {
        match system.receive(&self.socket, buffer) {
            Attempt::Done(0) => self.finished = true,
            Attempt::Done(_) => self.last_input = now,
            Attempt::Blocked => {}
            Attempt::Broken => return false,
        }
        true
    }

    /// Returns whether the socket can be closed without losing sent data, as far as the kernel can
    /// tell.
    fn is_done<S: System<Stream = T>>(&mut self, system: &mut S, now: Instant) -> bool {
        if self.acknowledged.is_none() {
            match system.is_acknowledged(&self.socket) {
                Some(true) => self.acknowledged = Some(now),
                Some(false) => {}
                // Without this information, wait for a longer silence instead.
                None => return self.finished || now >= self.last_input.max(self.since) + GRACE,
            }
        }
        self.acknowledged.is_some_and(|at| {
            self.finished || now >= at.max(self.last_input) + QUIET || now >= at + GRACE
        })
    }
}

impl<T> LingeringClose<T> {
    pub(crate) fn new() -> Self {
        Self {
            sockets: VecDeque::new(),
            sweep_at: Instant::ZERO,
        }
    }

    /// Adds a socket that the machine has closed.
    pub(crate) fn add<S: System<Stream = T>>(
        &mut self,
        system: &mut S,
        now: Instant,
        socket: Arc<T>,
    ) {
        system.shutdown_write(&socket);
        if self.sockets.is_empty() {
            self.sweep_at = now + SWEEP_INTERVAL;
        }
        self.sockets.push_back(LingeringSocket {
            socket,
            since: now,
            last_input: now,
            finished: false,
            acknowledged: None,
        });
    }

    /// Enforces the limit on the number of sockets. Must not be called at the end of the run.
    pub(crate) fn enforce_limit<S: System<Stream = T>>(&mut self, system: &mut S) {
        while self.sockets.len() > MAX_SOCKETS {
            self.close_oldest(system);
        }
    }

    /// Closes the oldest socket. Returns `false` if there is none.
    pub(crate) fn close_oldest<S: System<Stream = T>>(&mut self, system: &mut S) -> bool {
        let oldest = self.sockets.pop_front();
        if let Some(oldest) = &oldest {
            system.shutdown(&oldest.socket);
        }
        oldest.is_some()
    }

    /// Returns when to sweep next, if there are any sockets.
    pub(crate) fn sweep_at(&self) -> Option<Instant> {
        (!self.sockets.is_empty()).then_some(self.sweep_at)
    }

    /// Discards input, and closes every socket that has lingered long enough, or whose peer has
    /// closed its side and acknowledged all data.
    pub(crate) fn sweep<S: System<Stream = T>>(
        &mut self,
        system: &mut S,
        now: Instant,
        buffer: &mut [u8],
    ) {
        if self.sweep_at().is_none_or(|at| now < at) {
            return;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        self.discard(system, now, Duration::ZERO, buffer);
        self.sockets.retain(|lingering| {
            let stays = now < lingering.since + LINGER
                && (!lingering.finished
                    || system.is_acknowledged(&lingering.socket) == Some(false));
            if !stays {
                system.shutdown(&lingering.socket);
            }
            stays
        });
    }

    /// Waits until nothing can be lost on any socket any more, or until `deadline`, then closes all
    /// of them. Returns `false` if something may be lost.
    pub(crate) fn wait<S: System<Stream = T>>(
        &mut self,
        system: &mut S,
        deadline: Instant,
        buffer: &mut [u8],
    ) -> bool {
        let mut now = system.now();
        loop {
            self.sockets.retain_mut(|lingering| {
                let done = lingering.is_done(system, now);
                if done {
                    system.shutdown(&lingering.socket);
                }
                !done
            });
            if self.sockets.is_empty() || now >= deadline {
                break;
            }
            // With many sockets, queries to the kernel must not take all of the time.
            let elapsed = system.now().since(now);
            let next = (system.now() + QUERY_INTERVAL.max(elapsed)).min(deadline);
            now = system.now();
            while now < next {
                self.discard(system, now, next.since(now), buffer);
                now = system.now();
            }
        }
        let all = self.sockets.is_empty();
        while self.close_oldest(system) {}
        all
    }

    /// Waits at most `timeout` for input and discards it. Removes sockets that broke.
    fn discard<S: System<Stream = T>>(
        &mut self,
        system: &mut S,
        now: Instant,
        timeout: Duration,
        buffer: &mut [u8],
    ) {
        let awaited: Vec<_> = (0..self.sockets.len())
            .filter(|&i| !self.sockets[i].finished)
            .collect();
        let sockets: Vec<_> = awaited.iter().map(|&i| &*self.sockets[i].socket).collect();
        let mut broken = Vec::new();
        for i in system.wait(&sockets, timeout) {
            if !self.sockets[awaited[i]].discard(system, now, buffer) {
                broken.push(awaited[i]);
            }
        }
        // In reverse order, so that the other indices stay valid.
        for i in broken.into_iter().rev() {
            self.sockets.remove(i);
        }
    }
}
