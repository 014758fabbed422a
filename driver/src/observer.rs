//! The interface for observing a machine: a server's logic, which does no I/O itself.

use chatroom_machine::Instant;
use chatroom_machine::Machine;

/// Receives a machine's events, and can inspect the machine periodically: for logs, metrics and
/// tests.
///
/// The driver calls the observer synchronously, so its methods must not block.
pub trait Observer<M: Machine> {
    /// Handles an event.
    fn handle_event(&mut self, now: Instant, event: &M::Event);

    /// Inspects the machine, for gauges. Called after the machine's actions were executed, at most
    /// four times a second.
    fn inspect(&mut self, now: Instant, machine: &M);

    /// Handles the news that writes have begun to wait for disk space, or have resumed.
    fn handle_disk_full(&mut self, _is_full: bool) {}

    /// Returns whether an event has made the next inspection urgent.
    fn awaits_inspection(&self) -> bool {
        false
    }
}

/// An observer that does nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl<M: Machine> Observer<M> for NoObserver {
    fn handle_event(&mut self, _now: Instant, _event: &M::Event) {}
    fn inspect(&mut self, _now: Instant, _machine: &M) {}
}
