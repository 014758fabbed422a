//! Finds out whether a client whose input has ended still waits for its response.
//!
//! Only output tells, since a closed socket answers that with a reset. Every response begins with
//! the same byte, so that byte can be sent before the rest is known.

use crate::http::stream::Socket;
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The beginning of `HTTP/1.1`.
const FIRST_BYTE: &[u8] = b"H";

#[derive(Default)]
pub(crate) struct Probe {
    pub(crate) has_input_ended: Cell<bool>,
    /// Whether a request without effects waits for its response. Any other must go on, since its
    /// client may have sent it and left on purpose.
    pub(crate) awaits_read: Cell<bool>,
}

/// A connection that sends the first byte of a response early, if its [`Probe`] calls for that.
pub(crate) struct Probed<'a, S> {
    stream: S,
    probe: &'a Probe,
    is_ahead: bool,
}

impl<'a, S> Probed<'a, S> {
    pub(crate) const fn new(stream: S, probe: &'a Probe) -> Self {
        Self {
            stream,
            probe,
            is_ahead: false,
        }
    }
}

impl<S: Socket> AsyncRead for Probed<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: Socket> AsyncWrite for Probed<'_, S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.is_ahead) {
            return Poll::Ready(Ok(FIRST_BYTE.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this whenever it is polled and has written all earlier responses.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_ahead && self.probe.has_input_ended.get() && self.probe.awaits_read.get() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, FIRST_BYTE))?;
            self.is_ahead = written > 0;
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
