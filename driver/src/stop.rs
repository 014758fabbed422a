//! Requests for an orderly shutdown.

use rustix::net::{RecvFlags, recv};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

/// The runtime's end of a channel for shutdown requests. Its descriptor becomes readable once a
/// stop is requested, and stays readable.
#[derive(Debug)]
pub struct Stop {
    receiver: Arc<UnixStream>,
    // Without this, dropping every `Stopper` would look like a request.
    _sender: UnixStream,
}

/// A handle that requests a graceful shutdown. Writing one byte to its [`UnixStream`] makes the
/// request, so a signal handler can do so.
///
/// Dropping it requests nothing. A program that waits for its server should use
/// [`stop_on_drop`](Self::stop_on_drop), or an early error leaves it waiting forever.
#[derive(Debug)]
pub struct Stopper {
    sender: UnixStream,
}

/// Requests a graceful shutdown when it is dropped, as by `?` or a panic. It does not wait for the
/// server to end.
///
/// The guard must be dropped before whatever waits for the server. Keep it inside the closure of
/// [`thread::scope`](std::thread::scope), or inside the future that an async runtime blocks on.
/// See docs/services/embedding.md.
#[derive(Debug)]
#[must_use = "the server stops as soon as the guard is dropped"]
pub struct StopGuard(Stopper);

impl Stop {
    /// Creates a connected [`Stopper`] and [`Stop`].
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn new() -> io::Result<(Stopper, Self)> {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;
        let clone = sender.try_clone()?;
        let receiver = Arc::new(receiver);
        Ok((
            Stopper { sender },
            Self {
                receiver,
                _sender: clone,
            },
        ))
    }

    /// Returns the socket that becomes readable once a stop was requested, and stays so.
    #[must_use]
    pub fn source(&self) -> &Arc<UnixStream> {
        &self.receiver
    }

    /// Pauses between two attempts on a full disk. Returns whether a stop was requested.
    pub(crate) fn pause(&self) -> bool {
        std::thread::sleep(Duration::from_millis(200));
        let peek = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        recv(&*self.receiver, &mut [0; 1], peek).is_ok()
    }
}

impl AsFd for Stop {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }
}

impl Stopper {
    /// Requests the stop. Repeated requests do nothing.
    pub fn request(&self) {
        // If the buffer is full, there is a request in it already. If the other end is closed,
        // there is nothing to stop.
        let _ = (&self.sender).write(&[1]);
    }

    /// Turns this handle into a guard that requests the stop when it is dropped.
    pub fn stop_on_drop(self) -> StopGuard {
        StopGuard(self)
    }

    /// Creates another requesting end.
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sender = self.sender.try_clone()?;
        Ok(Self { sender })
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.request();
    }
}

impl From<Stopper> for UnixStream {
    fn from(stopper: Stopper) -> Self {
        stopper.sender
    }
}
