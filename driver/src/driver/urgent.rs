//! Keeps a peer's message from overtaking a client's [urgent input](Machine::urgent_input).
//!
//! A system does not tell in which order bytes arrived on different sockets. So the driver counts
//! the bytes that wait on a link, then delivers the urgent input that waits, and then reads only the
//! counted bytes. Whatever arrived before them is thus found, wherever the process is suspended.
//!
//! A *link* is any connection that was not accepted at the machine's listener for clients.

use super::connections::get;
use super::listeners::FirstRead;
use super::{Driver, Observer, Progress};
use crate::{Attempt, System, Token};
use chatroom_machine::{Conn, Machine};

/// If more clients than this have input, links do not wait for any, so a flood can't delay them.
const MAX_CLIENTS: usize = 8;
/// Links do not wait for a client that has this many bytes of input.
const MAX_INPUT: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Waits for urgent input.
    Link,
    /// May have urgent input. The system watches it while it is read.
    Client { is_watched: bool },
    /// A client whose input is never urgent.
    Ordinary,
}

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    /// Reads once from a connection; from a link, after the urgent input of clients.
    pub(super) fn read(&mut self, conn: Conn) -> Progress {
        let yields = self.client_listener.is_some() && self.outcome.is_none();
        let Some(link) = get(&self.connections, conn)
            .filter(|link| yields && link.priority == Priority::Link && link.is_read())
        else {
            return self.read_up_to(conn, usize::MAX);
        };
        if self.holds_links {
            // Only a link that was just resumed gets here, and the runtime waits for it again.
            return Progress::Wait;
        }
        match self.system.unread(&link.socket) {
            Attempt::Done(0) => self.read_up_to(conn, usize::MAX),
            Attempt::Done(count) => {
                self.serve_urgent();
                self.read_up_to(conn, count)
            }
            Attempt::Blocked => Progress::Wait,
            Attempt::Broken => {
                self.abandon(conn);
                Progress::Over
            }
        }
    }

    fn serve_urgent(&mut self) {
        let readable = self.system.readable_watched(MAX_CLIENTS + 1);
        if readable.len() > MAX_CLIENTS {
            return;
        }
        self.holds_links = true;
        for token in readable {
            match token {
                Token::Conn(conn) => self.read_urgent(conn),
                Token::Listener(id) => _ = self.accept_some(id, FirstRead::Urgent),
                Token::Timer | Token::Stop | Token::Wake => {}
            }
        }
        self.holds_links = false;
    }

    /// Delivers a client's urgent input. The runtime finds out whether there is more.
    pub(super) fn read_urgent(&mut self, conn: Conn) {
        let Some(client) = get(&self.connections, conn).filter(|client| client.is_read()) else {
            return;
        };
        let buffer = &mut self.buffer[..MAX_INPUT];
        let input = match self.system.peek(&client.socket, buffer) {
            Attempt::Done(count @ 1..MAX_INPUT) => &buffer[..count],
            Attempt::Done(_) | Attempt::Blocked => return,
            Attempt::Broken => return self.abandon(conn),
        };
        match self.machine.urgent_input(conn, input) {
            Some(0) => {}
            Some(count) => {
                let _ = self.read_up_to(conn, count);
                self.drain();
            }
            None => {
                self.watch_client(conn, false);
                if let Some(client) = self.connection_mut(conn) {
                    client.priority = Priority::Ordinary;
                }
            }
        }
    }

    /// Starts or stops watching a connection, if it may have urgent input.
    pub(super) fn watch_client(&mut self, conn: Conn, on: bool) {
        let client = self
            .connections
            .get_mut(conn.slot())
            .and_then(Option::as_mut);
        let Some(client) = client.filter(|client| client.conn == conn) else {
            return;
        };
        let on = on && client.is_read();
        if client.priority == (Priority::Client { is_watched: !on }) {
            client.priority = Priority::Client { is_watched: on };
            self.system.watch(&client.socket, conn, on);
        }
    }

    pub(super) fn watch_client_listener(&mut self, on: bool) {
        if let Some(id) = self.client_listener
            && let Some(listener) = self.listeners.get(usize::from(id.0))
        {
            self.system.watch_listener(&listener.socket, id, on);
        }
    }
}
