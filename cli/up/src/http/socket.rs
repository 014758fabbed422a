//! A browser's connection, which frees its slot when it closes or stalls.

use super::TIMEOUT;
use smol::io::{AsyncRead, AsyncWrite};
use smol::lock::SemaphoreGuardArc;
use smol::{Async, Timer};
use std::io;
use std::net::TcpStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

pub(crate) struct Socket {
    stream: Arc<Async<TcpStream>>,
    /// Runs while a write makes no progress. hyper has no timeout for that.
    stall: Option<Timer>,
    _slot: SemaphoreGuardArc,
}

impl Socket {
    pub(super) const fn new(stream: Arc<Async<TcpStream>>, slot: SemaphoreGuardArc) -> Self {
        Self {
            stream,
            stall: None,
            _slot: slot,
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut &*self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut &*self.stream).poll_write(cx, bytes);
        if written.is_ready() {
            self.stall = None;
            return written;
        }
        let stall = self.stall.get_or_insert_with(|| Timer::after(TIMEOUT));
        Pin::new(stall)
            .poll(cx)
            .map(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self.stream).poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self.stream).poll_close(cx)
    }
}
