//! Runs a machine on plain threads and blocking sockets.
//!
//! The caller's thread is the polling thread. It accepts, dials, continues blocked writes and
//! handles timeouts, all in a single wait. It also reads from every connection that is not busy, so
//! a connection that is closed early, or sends only heartbeats, costs no thread.
//!
//! A busy connection gets its own reader thread, and keeps it even when it becomes idle. The reader
//! blocks until there is input, then reads it and executes everything that follows from it under
//! one lock; writes never block. Readers wake the polling thread only if the next deadline has
//! become earlier. If the system cannot start another thread, the polling thread continues to read
//! from connections without one, and the listeners pause for a moment the first time that each busy
//! connection is denied a thread.
//!
//! There are at most 16 readers, and the polling thread reads any further busy connections. For a
//! second after one of its waits has found more than 16 sockets ready, no reader is started, and a
//! reader that wakes up returns its connection to the polling thread and exits. One wait then
//! serves many requests.
//!
//! While write batches are small, a reader thread also syncs the records that its input produced,
//! which saves a thread switch. If that takes more than 50 ms, the polling thread takes over the
//! connection, so that a hung disk does not block its input.
//!
//! Nothing here depends on what is sent over a connection.
//!
//! A chat server that runs until its guard is dropped:
//!
//! ```
//! use chatroom_chat::{ChatServer, Config};
//! use chatroom_driver::{Addresses, NoObserver, Outcome, Stop};
//!
//! let server = ChatServer::new(Config::new(0, 1))?;
//! // The system chooses the ports for other servers and for clients.
//! let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
//! let addresses = Addresses {
//!     listeners: vec![any, any],
//!     remotes: [any.into()].into_iter().collect(),
//!     state: None,
//! };
//! let (stopper, stop) = Stop::new()?;
//! let guard = stopper.stop_on_drop();
//! let run = move || chatroom_runtime_std::run(server, addresses, NoObserver, &stop);
//! let thread = std::thread::spawn(run);
//!
//! // An early return or a panic would stop the server too.
//! drop(guard);
//! let outcome = thread.join().expect("the server does not panic")?;
//! assert!(matches!(outcome, Outcome::Done));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod runtime;
mod waiting;

use chatroom_driver::{Addresses, Driver, Error, Observer, Outcome, ReadMode, Stop};
use chatroom_machine::Machine;
use runtime::Runtime;

/// Runs `machine` until it halts, by itself or because of `stop`.
///
/// Besides the caller's thread, uses up to 16 threads for connections that are or were busy, and
/// one for storage if the machine has volumes.
///
/// # Errors
/// [`Error::Bind`] if a listener's address is in use, [`Error::System`] if the system denies a
/// resource such as a timer, and the errors that [`Error`] lists for the machine's files.
pub fn run<M, O>(
    machine: M,
    addresses: Addresses,
    observer: O,
    stop: &Stop,
) -> Result<Outcome, Error>
where
    M: Machine + Send,
    O: Observer<M> + Send,
{
    let driver = Driver::new(machine, addresses, observer, ReadMode::Blocking)?;
    let runtime = Runtime::new(driver, stop)?;
    std::thread::scope(|scope| runtime.run(scope, stop))
}
