//! Runs the suite for all runtimes on this one.

use chatroom_driver::testing::Runtime;
use chatroom_driver::{Addresses, Error, Observer, Outcome, Stop};
use chatroom_machine::Machine;

struct Smol<const HAS_DEPUTY: bool>;

impl<const HAS_DEPUTY: bool> Runtime for Smol<HAS_DEPUTY> {
    fn run<M, O>(
        machine: M,
        addresses: Addresses,
        observer: O,
        stop: &Stop,
    ) -> Result<Outcome, Error>
    where
        M: Machine + Send,
        O: Observer<M> + Send,
    {
        if HAS_DEPUTY {
            chatroom_runtime_smol::run_with_deputy(machine, addresses, observer, stop)
        } else {
            chatroom_runtime_smol::run(machine, addresses, observer, stop)
        }
    }
}

chatroom_driver::suite!(Smol<true>);
chatroom_driver::storage_suite!(Smol<true>);

/// Without files the two do the same.
mod without_a_deputy {
    chatroom_driver::storage_suite!(super::Smol<false>);
}
