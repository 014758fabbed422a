//! Splits a client's input into requests, which are either all lines or all frames.

use crate::clients::Client;
use crate::foreign::{self, HTTP_PREFIX};
use crate::frame::{Framer, NoFrame, TooLong};
use alloc::format;
use alloc::vec::Vec;

/// A client's unfinished request, taken out of the client while the node handles its input.
pub(super) struct Decoder {
    framer: Framer,
    pub(super) is_framed: bool,
    /// Whether the rest of an overlong request has yet to be skipped.
    is_skipping: bool,
}

impl Decoder {
    pub(super) fn take(client: &mut Client) -> Self {
        Self {
            framer: core::mem::take(&mut client.framer),
            is_framed: client.framed == Some(true),
            is_skipping: client.skipping,
        }
    }

    pub(super) fn put_back(mut self, client: &mut Client) {
        self.framer.free_if_empty();
        client.framer = self.framer;
        client.skipping = self.is_skipping;
    }

    /// Returns how many bytes of an unfinished request are buffered.
    pub(super) const fn buffered(&self) -> usize {
        self.framer.len()
    }

    /// Skips what is left of an overlong request. Returns whether the next request can be read.
    pub(super) fn skip_overlong(&mut self, bytes: &mut &[u8]) -> bool {
        if self.is_skipping {
            self.is_skipping = if self.is_framed {
                !self.framer.skip_frame(bytes)
            } else {
                !self.framer.skip(bytes)
            };
        }
        !self.is_skipping
    }

    /// Takes the next request from `bytes`, or buffers them if it is incomplete. Call
    /// [`done`](Self::done) once the request has been handled.
    pub(super) fn next<'s, 'a: 's>(
        &'s mut self,
        bytes: &mut &'a [u8],
    ) -> Result<Option<&'s [u8]>, NoFrame> {
        let next = if self.is_framed {
            self.framer.next_frame(bytes)
        } else {
            let line = self.framer.next(bytes);
            line.map_err(|TooLong| NoFrame::TooLong(0))
        };
        self.is_skipping = matches!(next, Err(NoFrame::TooLong(_)));
        next
    }

    pub(super) fn done(&mut self) {
        self.framer.done();
    }

    /// Returns whether the line that `bytes` continue is the first of an HTTP request.
    pub(super) fn is_at_http(&self, bytes: &[u8]) -> bool {
        !self.is_framed && foreign::is_http_request(&self.framer.begin(bytes, HTTP_PREFIX))
    }
}

/// Returns the input as it was before `request` was taken from it, and left `rest`.
pub(super) fn unread(is_framed: bool, request: &[u8], rest: &[u8]) -> Vec<u8> {
    if is_framed {
        [format!("{}-", request.len()).as_bytes(), request, rest].concat()
    } else {
        [request, b"\n", rest].concat()
    }
}
