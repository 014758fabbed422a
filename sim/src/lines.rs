//! Reassembles the lines of a stream, for checkers of line-based protocols.

use crate::names::Client;
use crate::observer::{Context, Event, Observer, Violation};
use chatroom_machine::Machine;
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
    /// The incomplete lines of each open connection, by its number: sent and received by the
    /// client.
    unfinished: BTreeMap<u64, [Vec<u8>; 2]>,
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

    /// Returns the lines that `bytes` complete in one direction of a connection.
    fn lines(&mut self, link: u64, direction: usize, bytes: &[u8]) -> Vec<Vec<u8>> {
        let rest = &mut self.unfinished.entry(link).or_default()[direction];
        let mut lines = Vec::new();
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            rest.extend_from_slice(chunk);
            if rest.pop_if(|last| *last == b'\n').is_some() {
                lines.push(std::mem::take(rest));
            }
        }
        lines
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
                for line in self.lines(link, 0, bytes) {
                    self.observer.client_sent(context, client, &line)?;
                }
            }
            Event::ClientReceived {
                client,
                link,
                bytes,
                ..
            } => {
                for line in self.lines(link, 1, bytes) {
                    self.observer.client_received(context, client, &line)?;
                }
            }
            Event::ClientLost { link, .. } | Event::ClientClosed { link, .. } => {
                self.unfinished.remove(&link);
            }
            _ => {}
        }
        Ok(())
    }
}
