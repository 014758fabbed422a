//! The part that all runtimes of a [`Machine`](chatroom_machine::Machine) share: it binds the
//! listeners, owns the sockets, and turns readiness into calls and actions into system calls.
//!
//! A *machine* is a server's logic without I/O. A *runtime* runs it on real sockets and files, and
//! supplies the threads.
//!
//! A runtime adds only the waiting. It creates a [`Driver`], calls [`Driver::start`], and then
//! repeats these steps:
//! 1. wait for a socket, the [`Stop`], or [`Driver::deadline`];
//! 2. tell the driver what is ready: [`accept`](Driver::accept), [`readable`](Driver::readable),
//!    [`writable`](Driver::writable), [`expire`](Driver::expire), [`stop`](Driver::stop),
//!    [`report_exhaustion`](Driver::report_exhaustion);
//! 3. apply [`Driver::take_changes`], which determine what to wait for next;
//! 4. if the machine has volumes, call [`Files::commit`] for each [`Driver::take_batch`], on a
//!    thread that may block, and pass the batch to [`Driver::stored`];
//! 5. once there is a [`Driver::outcome`], call [`Driver::finish`], which returns the final
//!    outcome.
//!
//! Call `expire` after every iteration, so that busy sockets cannot delay timers. When the loop
//! ends, release your references to the sockets, and call `finish` and [`Driver::check_refusal`].
//!
//! The driver limits the size of each read and write, so that connections are served fairly. With
//! an edge-triggered reactor, read again after [`Progress::More`] without waiting for a new edge,
//! and register the socket again after [`Change::Write`], since it may already be writable.
//!
//! Each runtime chooses how to wait; [`Poller`] is available for this. Apart from huge pages, all
//! differences between platforms are in two files, `linux` and `unix`. The second is for macOS, and
//! for Linux with the feature `portable`, so that its tests run there too.
//!
//! A driver runs on a [`System`]: the operating system, or a simulated one on which the same code
//! runs deterministically. Nothing here depends on what is sent over a connection.
//!
//! An [`Observer`] sees the events of a machine:
//!
//! ```
//! use chatroom_driver::Observer;
//! use chatroom_machine::{Event, Instant, Level, Machine};
//!
//! /// Counts the warnings of any machine.
//! struct Warnings(u64);
//!
//! impl<M: Machine> Observer<M> for Warnings {
//!     fn handle_event(&mut self, _: Instant, event: &M::Event) {
//!         self.0 += u64::from(event.level() == Level::Warn);
//!     }
//!
//!     fn inspect(&mut self, _: Instant, _: &M) {}
//! }
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod addresses;
mod clock;
mod directory;
mod driver;
mod error;
mod lingering;
mod memory;
mod observer;
mod os;
mod poller;
mod predecessor;
mod remote;
mod runtime;
mod socket;
mod stop;
mod storage;
// These two files contain all differences between platforms, behind one interface.
#[cfg_attr(
    all(
        any(target_os = "linux", target_os = "android"),
        not(feature = "portable")
    ),
    path = "linux.rs"
)]
#[cfg_attr(
    not(all(
        any(target_os = "linux", target_os = "android"),
        not(feature = "portable")
    )),
    path = "unix.rs"
)]
mod system;
#[cfg(feature = "testing")]
pub mod testing;
mod token;

pub use addresses::Addresses;
pub use clock::Clock;
pub use directory::{Directory, prepare_directory};
pub use driver::{Change, Driver, Outcome, Progress, ReadMode};
pub use error::DiskError;
pub use error::Error;
pub use lingering::LINGER;
pub use memory::huge_pages;
pub use observer::{NoObserver, Observer};
pub use os::{Accept, Attempt, InjectedFault, Os, System};
pub use poller::{Interest, PollMode, Readiness, Source};
pub use remote::{ParseRemoteError, Remote, Remotes};
pub use runtime::Runtime;
pub use socket::connect;
pub use stop::{Stop, StopGuard, Stopper};
pub use storage::Files;
pub use system::{Events, Poller, Timer};
pub use token::Token;
