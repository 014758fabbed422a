//! Implements `Machine` for boxed machines, so that a driver can be compiled once for `dyn
//! Machine`.

use crate::{Machine, forward};
use alloc::boxed::Box;

impl<M: Machine + ?Sized> Machine for Box<M> {
    type Event = M::Event;

    forward!(self, (**self) => volumes, handle_recovered, handle_recovery_done, refusal,
        handle_start, handle_accepted, handle_accept_failed, handle_dialled, handle_rights,
        handle_bytes, handle_sent, handle_disconnected, handle_stored, handle_remotes,
        handle_free_space, take_abandoned, take_dropped,
        handle_timeout, handle_shutdown, poll, pending, unsaved, poll_timeout, suspects,
        input_room, client_listener, urgent_input, check_invariants);
}
