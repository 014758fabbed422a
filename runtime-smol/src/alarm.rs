//! The runtime's timer, and what async-io needs to start.

use async_io::Timer;
use chatroom_driver::{Clock, Error, Stop};
use chatroom_machine::Instant;
use std::future::Future;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A timer that may fire too early, but never too late. Setting it wakes async-io's thread, so it
/// is moved to a later time only once its deadline has passed.
pub(crate) struct Alarm {
    clock: Clock,
    timer: Timer,
    set_for: Instant,
}

impl Alarm {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            timer: Timer::never(),
            set_for: Instant::ZERO,
        }
    }

    /// Ensures that the timer fires no later than `at`.
    pub(crate) fn set(&mut self, at: Instant) {
        if at < self.set_for || self.set_for <= self.clock.now() {
            self.timer.set_after(self.clock.until(at));
            self.set_for = at;
        }
    }

    /// Returns whether the timer has fired. If not, the task is woken when it does.
    pub(crate) fn has_fired(&mut self, cx: &mut Context<'_>) -> bool {
        matches!(Pin::new(&mut self.timer).poll(cx), Poll::Ready(_))
    }
}

/// Ensures that three descriptors are available for async-io's initialization, which panics
/// otherwise.
pub(crate) fn check_descriptors(stop: &Stop) -> Result<(), Error> {
    for room in [(); 3].map(|()| stop.as_fd().try_clone_to_owned()) {
        room.map_err(Error::system("watch a poller"))?;
    }
    Ok(())
}
