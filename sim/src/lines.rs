//! Reassembles the lines of a stream, for checkers of line-based protocols.

use crate::names::Client;
use crate::observer::{Context, Event, Observer, Violation};
use chatroom_machine::Machine;
use memchr::memchr;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Observes the lines that clients send and receive, as well as all events.
pub trait LineObserver<M: Machine> {
    /// Handles a line that a client sent, without its newline. The server may not have read it yet,
    /// and never will if it dies first.
    ///
    /// # Errors
    /// A [`Violation`] ends the run.
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let _ = (context, client, line);
        Ok(())
    }

    /// Handles a line that a client received, without its newline.
    ///
    /// # Errors
    /// A [`Violation`] ends the run.
    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation>;

    /// Handles an event, including those that carry lines.
    ///
    /// # Errors
    /// A [`Violation`] ends the run.
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        let _ = (context, event);
        Ok(())
    }
}

/// An [`Observer`] that reassembles lines for a [`LineObserver`].
#[derive(Clone, Debug, Default)]
pub struct ByLine<O> {
    observer: O,
    /// The incomplete lines of each open connection, by its number and whether the client has sent
    /// the line.
    unfinished: BTreeMap<(u64, bool), Vec<u8>>,
}

impl<O> ByLine<O> {
    /// Creates an observer that passes lines to `observer`.
    pub const fn new(observer: O) -> Self {
        Self {
            observer,
            unfinished: BTreeMap::new(),
        }
    }

    /// Returns the inner observer.
    pub const fn observer(&mut self) -> &mut O {
        &mut self.observer
    }

    pub(crate) const fn inner(&self) -> &O {
        &self.observer
    }

    /// Calls `each` with the lines that `bytes` complete in one direction of a connection.
    fn split(
        &mut self,
        stream: (u64, bool),
        mut bytes: &[u8],
        mut each: impl FnMut(&mut O, &[u8]) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        while let Some(end) = memchr(b'\n', bytes) {
            let line = &bytes[..end];
            match self.unfinished.remove(&stream) {
                Some(start) => each(&mut self.observer, &[&start, line].concat())?,
                None => each(&mut self.observer, line)?,
            }
            bytes = &bytes[end + 1..];
        }
        if !bytes.is_empty() {
            self.unfinished
                .entry(stream)
                .or_default()
                .extend_from_slice(bytes);
        }
        Ok(())
    }
}

impl<M: Machine, O: LineObserver<M>> Observer<M> for ByLine<O> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.observer.observe(context, event)?;
        match *event {
            Event::ClientSent {
                client,
                link,
                bytes,
                ..
            } => {
                self.split((link, true), bytes, |observer, line| {
                    observer.client_sent(context, client, line)
                })?;
            }
            Event::ClientReceived {
                client,
                link,
                bytes,
                ..
            } => {
                self.split((link, false), bytes, |observer, line| {
                    observer.client_received(context, client, line)
                })?;
            }
            Event::ClientLost { link, .. } | Event::ClientClosed { link, .. } => {
                self.unfinished.retain(|(other, _), _| *other != link);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns a line as text. This is `String::from_utf8_lossy`, but faster for valid text.
#[doc(hidden)]
#[must_use]
pub fn text(line: &[u8]) -> Cow<'_, str> {
    str::from_utf8(line).map_or_else(|_| String::from_utf8_lossy(line), Cow::Borrowed)
}
