//! A machine whose events are mapped to another type.

use crate::{Action, Event, Machine, forward};

/// A machine whose events are mapped to the type `N`, so that the same code can drive machines with
/// different events.
#[derive(Clone, Debug)]
pub struct Mapped<M: Machine, N> {
    machine: M,
    map: fn(M::Event) -> N,
}

impl<M: Machine, N> Mapped<M, N> {
    /// Maps each event of `machine` with `map`.
    pub const fn new(machine: M, map: fn(M::Event) -> N) -> Self {
        Self { machine, map }
    }

    /// Returns the inner machine.
    #[must_use]
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the inner machine, mutably.
    #[must_use]
    pub const fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }
}

impl<M: Machine, N: Event> Machine for Mapped<M, N> {
    type Event = N;

    forward!(self, self.machine => volumes, handle_recovered, handle_recovery_done, refusal,
        handle_start, handle_accepted, handle_accept_failed, handle_dialled, handle_rights,
        handle_bytes, handle_sent, handle_disconnected, handle_stored, handle_remotes,
        handle_free_space, take_abandoned, take_dropped,
        handle_timeout, handle_shutdown, pending, unsaved, poll_timeout, suspects, input_room,
        client_listener, urgent_input, check_invariants);

    fn poll(&mut self) -> Option<Action<N>> {
        let action = self.machine.poll()?;
        Some(action.map(self.map))
    }
}
