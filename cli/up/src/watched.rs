//! Watches a grid that runs elsewhere, through the ports on which its servers accept clients.

use crate::grid::{Grid, MAX_COMMANDS};
use crate::server::{Server, Status, field};
use crate::settings::Protocol;
use smol::channel::{Receiver, bounded};

/// A server with more unanswered status requests than this is shown as stopped.
const UNANSWERED: u32 = 4;

impl Grid {
    /// Handles a new connection to a server, which counts as up once it answers `status`. Returns
    /// the queue of its commands.
    pub(crate) fn handle_connected(&self, id: usize) -> Receiver<String> {
        let (commands, receiver) = bounded(MAX_COMMANDS);
        let server = &mut self.servers.borrow_mut()[id];
        *server = Server {
            status: server.status,
            incarnation: server.incarnation + 1,
            commands: Some(commands),
            is_replaying: true,
            ..Server::default()
        };
        self.texts.borrow_mut().begin(id, true);
        receiver
    }

    /// Handles a failed or lost connection to a server.
    pub(crate) fn handle_connection_lost(&self, id: usize, reason: &str) {
        let server = &mut self.servers.borrow_mut()[id];
        server.commands = None;
        server.leads = None;
        server.agents.clear();
        if std::mem::replace(&mut server.status, Status::Down) != Status::Down {
            self.report(Some(id), "error", &format!("cannot be reached: {reason}"));
        }
        (0..self.n()).for_each(|from| self.direction(from, id).set_heard(false));
    }

    pub(crate) fn request_status(&self, id: usize) {
        let server = &mut self.servers.borrow_mut()[id];
        server.unanswered += 1;
        if server.unanswered > UNANSWERED && server.status == Status::Up {
            server.status = Status::Stopped;
            self.report(Some(id), "warn", "does not respond");
        }
        // If the queue is full, enough requests wait for the server already.
        if let Some(commands) = &server.commands {
            let _ = commands.try_send("status\n".into());
        }
    }

    /// Handles a server's reply about its state. Returns whether the reply needs no further
    /// handling.
    pub(crate) fn handle_status_reply(&self, id: usize, word: &str, rest: &str) -> bool {
        let mut servers = self.servers.borrow_mut();
        let server = &mut servers[id];
        server.unanswered = 0;
        match word {
            // A server of the chat with an empty log has most likely restarted.
            "alive" if server.is_replaying && self.settings.protocol == Protocol::Chat => {
                if self.texts.borrow().lengths[id] == 0 {
                    self.texts.borrow_mut().begin(id, false);
                }
                return false;
            }
            "status" => {
                drop(servers);
                self.handle_status(id, rest);
            }
            "up" | "down" => {
                if let Some(peer) = rest.parse().ok().filter(|peer| *peer < self.n()) {
                    self.direction(peer, id).set_heard(word == "up");
                }
            }
            "delivered" if !server.is_replaying => {
                let sender = rest
                    .split(' ')
                    .next()
                    .and_then(|sender| sender.parse().ok());
                if let Some(sender) = sender.filter(|from| *from != id && *from < self.n()) {
                    // A message can only be observed, and drawn, once it has arrived.
                    let line = format!("msg {rest}");
                    self.direction(sender, id)
                        .record_line(line.as_bytes(), "msg", self.now());
                }
                return false;
            }
            _ => return false,
        }
        true
    }

    /// Handles a server's status, a list of `NAME=VALUE` fields.
    fn handle_status(&self, id: usize, fields: &str) {
        let field = |name: &str| field(fields, name);
        if let Some(other) = field("id").filter(|other| *other != id.to_string()) {
            return self.handle_connection_lost(
                id,
                &format!("the server at {} is server {other}", self.addresses[id]),
            );
        }
        let up = field("up").unwrap_or_default().trim_matches(['[', ']']);
        for from in (0..self.n()).filter(|from| *from != id) {
            let is_heard = up.split(',').any(|peer| peer.parse() == Ok(from));
            self.direction(from, id).set_heard(is_heard);
        }
        let server = &mut self.servers.borrow_mut()[id];
        server.status = Status::Up;
        server.handle_status(fields);
        server.waiting.clear();
        let applied = field("applied").and_then(|applied| applied.parse().ok());
        if self.settings.protocol == Protocol::Paxos && applied != server.applied {
            server.applied = applied;
            if let Some(commands) = &server.commands {
                let _ = commands.try_send("get chatLog\n".into());
            }
        }
    }
}
