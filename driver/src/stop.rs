//! Requests for an orderly shutdown.

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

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
#[derive(Debug)]
pub struct Stopper {
    sender: UnixStream,
}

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

    /// Creates another requesting end.
    ///
    /// # Errors
    /// If the system has no descriptors left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sender = self.sender.try_clone()?;
        Ok(Self { sender })
    }
}

impl From<Stopper> for UnixStream {
    fn from(stopper: Stopper) -> Self {
        stopper.sender
    }
}
