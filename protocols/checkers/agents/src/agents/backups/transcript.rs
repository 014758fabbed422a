//! Records what clients send and read, with the simulator's true time.
//!
//! An operator uses *frames*, which begin with their length, instead of lines.

use super::generate::OPERATOR;
use chatroom_machine::{Instant, Machine};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use std::collections::BTreeMap;

/// The clients' connections, by client number and the simulator's id of the connection.
#[derive(Default)]
pub(super) struct Transcript(BTreeMap<(u8, u64), Connection>);

#[derive(Default)]
pub(super) struct Connection {
    pub(super) sent: Messages,
    pub(super) read: Messages,
}

/// One direction of a connection, cut into lines or, for an operator, frames.
#[derive(Default)]
pub(super) struct Messages {
    pub(super) whole: Vec<(Instant, Vec<u8>)>,
    rest: Vec<u8>,
}

impl Messages {
    fn add(&mut self, now: Instant, bytes: &[u8], is_framed: bool) -> Option<()> {
        self.rest.extend(bytes);
        loop {
            let separator = if is_framed { b'-' } else { b'\n' };
            let at = self.rest.iter().position(|byte| *byte == separator)?;
            let mut message = &self.rest[..at];
            let mut end = at + 1;
            if is_framed {
                message = self.rest[end..].get(..str::from_utf8(message).ok()?.parse().ok()?)?;
                end += message.len();
            }
            // The choice of an agent has no reply.
            if !message.starts_with(b"agent ") {
                self.whole.push((now, message.into()));
            }
            self.rest.drain(..end);
        }
    }
}

/// A request with its reply.
pub(super) struct Exchange {
    pub(super) request: String,
    pub(super) reply: String,
    pub(super) sent_at: Instant,
    pub(super) read_at: Instant,
}

impl Exchange {
    /// Returns the number in a reply such as `token 7`.
    pub(super) fn number(&self) -> Option<u64> {
        self.reply.split_once(' ')?.1.parse().ok()
    }
}

impl Transcript {
    pub(super) fn operators(&self) -> impl Iterator<Item = &Connection> {
        self.0
            .range((OPERATOR, 0)..)
            .map(|(_, connection)| connection)
    }

    /// Returns the operators after the first, who meet no faults in a plan that restores.
    pub(super) fn later_operators(&self) -> impl Iterator<Item = &Connection> {
        self.0
            .range((OPERATOR + 1, 0)..)
            .map(|(_, connection)| connection)
    }

    /// Returns the exchanges of the clients with the number 0, which send the ordinary requests to
    /// agents.
    pub(super) fn exchanges(&self) -> Vec<Exchange> {
        let pairs = self
            .0
            .range(..(1, 0))
            .flat_map(|(_, connection)| connection.sent.whole.iter().zip(&connection.read.whole));
        pairs
            .map(|((sent_at, request), (read_at, reply))| Exchange {
                request: String::from_utf8_lossy(request).into(),
                reply: String::from_utf8_lossy(reply).into(),
                sent_at: *sent_at,
                read_at: *read_at,
            })
            .collect()
    }
}

impl<M: Machine> Observer<M> for Transcript {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if let Event::ClientSent {
            client,
            link,
            bytes,
            ..
        }
        | Event::ClientReceived {
            client,
            link,
            bytes,
            ..
        } = event
        {
            let Connection { sent, read } = self.0.entry((client.number, *link)).or_default();
            let messages = if matches!(event, Event::ClientSent { .. }) {
                sent
            } else {
                read
            };
            messages.add(context.now, bytes, client.number >= OPERATOR);
        }
        Ok(())
    }
}
