//! The interface through which the test suite and a server's process use any runtime.

use crate::{Addresses, Error, Observer, Outcome, Stop};
use chatroom_machine::Machine;

/// Runs machines on real sockets and files.
pub trait Runtime {
    /// Runs `machine` until it halts, by itself or because of `stop`.
    ///
    /// # Errors
    /// Any error of the driver, or the system denied the runtime a resource.
    fn run<M, O>(
        machine: M,
        addresses: Addresses,
        observer: O,
        stop: &Stop,
    ) -> Result<Outcome, Error>
    where
        M: Machine + Send,
        O: Observer<M> + Send;
}
