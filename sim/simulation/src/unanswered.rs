//! Counts the requests that no fault has affected, and that have no reply.

use chatroom_machine::Instant;
use chatroom_sim::names::Host;
use chatroom_sim::observer::Event;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Unanswered {
    /// The plan's heal, unless that is at its end.
    heal: Option<Instant>,
    /// The open connections of clients, by link.
    connections: BTreeMap<u64, Connection>,
}

#[derive(Debug)]
struct Connection {
    host: Host,
    /// Whether it was opened after the heal and the last fault, so that all of its requests count.
    is_new: bool,
    unanswered: usize,
}

impl Unanswered {
    pub(crate) const fn new(heal: Option<Instant>) -> Self {
        Self {
            heal,
            connections: BTreeMap::new(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        let connections = self.connections.values();
        connections.map(|connection| connection.unanswered).sum()
    }

    /// Returns whether a client's link still leads to the incarnation that it was opened to.
    pub(crate) fn is_open(&self, link: u64) -> bool {
        self.connections.contains_key(&link)
    }

    /// Forgets the requests so far, since a fault may have cost them a reply.
    pub(crate) fn clear(&mut self) {
        for connection in self.connections.values_mut() {
            connection.is_new = false;
            connection.unanswered = 0;
        }
    }

    /// `must_serve` says whether the servers must have recovered, so that a request counts on an old
    /// connection too.
    pub(crate) fn observe<E>(&mut self, now: Instant, must_serve: bool, event: &Event<'_, E>) {
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        match *event {
            Event::ClientOpened { client, link } => {
                let connection = Connection {
                    host: client.host,
                    is_new: self.heal.is_some_and(|heal| now > heal),
                    unanswered: 0,
                };
                self.connections.insert(link, connection);
            }
            Event::ClientSent { link, bytes, .. } => {
                if let Some(connection) = self.connections.get_mut(&link)
                    && (must_serve || connection.is_new)
                {
                    connection.unanswered += lines(bytes);
                }
            }
            Event::ClientReceived { link, bytes, .. } => {
                if let Some(connection) = self.connections.get_mut(&link) {
                    connection.unanswered = connection.unanswered.saturating_sub(lines(bytes));
                }
            }
            Event::ClientLost { link, .. } | Event::ClientClosed { link, .. } => {
                self.connections.remove(&link);
            }
            // After a power cut, the clients do not notice.
            Event::Ended { who, .. } => self.connections.retain(|_, open| open.host != who.host),
            _ => {}
        }
    }
}
