//! Drivers for tests that decide each step of a machine themselves: one server whose connections the
//! test plays ([`Solo`]), and several on a network in memory ([`Net`]). Every call checks the
//! machine's side of the contract, and panics if the test misuses it.

mod disk;
mod net;
mod solo;

pub use disk::Disk;
pub use net::{Net, Other};
pub use solo::Solo;

use chatroom_machine::ListenerId;

// The listeners of the core's nodes. The core's own tests use this crate, so it can't import them.
const LINKS: ListenerId = ListenerId(0);
const MASTERS: ListenerId = ListenerId(1);
