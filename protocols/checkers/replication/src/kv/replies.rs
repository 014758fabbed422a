//! Pairs the requests that clients sent with the replies that they read.

use super::checker::{Finding, split_session};
use chatroom_machine::Instant;
use chatroom_paxos::NodeEvent;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::Event;
use std::collections::{BTreeMap, VecDeque};

/// Property: each request gets one reply, in order: an error, or a reply of its kind. A
/// subscription gets changes until it gets an error.
pub const REPLY: &str = "reply";

/// An unanswered request.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) line: String,
    pub(super) sent: Instant,
    /// The index of the history in which the request was sent. No connection outlives a history,
    /// which ends when all servers lose their state.
    pub(super) history: usize,
    /// The key that the request operates on, and the operation's index among that key's calls.
    pub(super) operation: Option<(String, usize)>,
    /// Whether this is a `watch` that the server has made for a subscription.
    pub(super) is_pushed: bool,
}

impl Pending {
    /// If this is a subscription that goes on after `reply`, moves it past that reply, and returns
    /// the `watch` that the reply must answer.
    fn advance(&mut self, reply: &str) -> Option<Self> {
        let (wait, after) = self.line.split_once(" subscribe ")?;
        let (next, _) = reply.strip_prefix("changes ")?.split_once(' ')?;
        let watch = Self {
            line: format!("watch {after}"),
            is_pushed: true,
            ..self.clone()
        };
        self.line = format!("{wait} subscribe {next}");
        Some(watch)
    }
}

#[derive(Clone, Debug, Default)]
struct Connection {
    link: u64,
    pending: VecDeque<Pending>,
    last_reply: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replies {
    connections: BTreeMap<Client, Connection>,
    /// The links that running servers have accepted. A client may never learn that its server died.
    accepted: BTreeMap<u64, Host>,
}

/// Returns whether a reply is of a kind that the request can get.
fn fits(request: &str, reply: &str) -> bool {
    let (_, command) = split_session(request);
    let [name, kind] = [command, reply].map(|line| line.split(' ').next().unwrap_or_default());
    match name {
        _ if kind == "error" => true,
        "restore" if command != name => kind == "ok",
        "put" | "ttl" | "hold" | "renew" | "revoke" | "add" | "remove" | "replace" => kind == "ok",
        "get" => matches!(kind, "value" | "none"),
        "delete" => matches!(kind, "ok" | "none"),
        "cas" | "cad" | "txn" => matches!(kind, "ok" | "differs"),
        "stat" => matches!(kind, "stat" | "none"),
        "commit" => matches!(kind, "revision" | "differs"),
        "scan" => kind == "pairs",
        "watch" => kind == "changes",
        "backup" => matches!(kind, "backup" | "part" | "last"),
        _ => kind == name,
    }
}

impl Replies {
    pub(super) fn observe(&mut self, event: &Event<'_, NodeEvent>) {
        match *event {
            Event::ClientOpened { client, link } => {
                let connection = Connection {
                    link,
                    ..Connection::default()
                };
                self.connections.insert(client, connection);
            }
            Event::ClientLost { client, .. } | Event::ClientClosed { client, .. } => {
                self.connections.remove(&client);
            }
            Event::Opened { who, link, .. } => _ = self.accepted.insert(link, who.host),
            Event::Ended { who, .. } => self.accepted.retain(|_, host| *host != who.host),
            _ => {}
        }
    }

    pub(super) fn push(&mut self, client: Client, request: Pending) {
        self.connections
            .entry(client)
            .or_default()
            .pending
            .push_back(request);
    }

    /// Returns the request that a reply answers.
    pub(super) fn pair(
        &mut self,
        client: Client,
        reply: &str,
        now: Instant,
    ) -> Result<Pending, Finding> {
        let connection = self.connections.entry(client).or_default();
        connection.last_reply = now;
        if let Some(watch) = connection
            .pending
            .front_mut()
            .and_then(|pending| pending.advance(reply))
        {
            return Ok(watch);
        }
        let why = match connection.pending.pop_front() {
            Some(request) if fits(&request.line, reply) => return Ok(request),
            Some(request) => format!("client {client} got {reply:?} for {:?}", request.line),
            None => format!("client {client} got {reply:?} without a request"),
        };
        Err(Finding::new(REPLY, why))
    }

    /// Returns all unanswered requests.
    pub(super) fn pending(&self) -> impl Iterator<Item = (Client, &Pending)> {
        self.connections.iter().flat_map(|(client, connection)| {
            connection.pending.iter().map(|request| (*client, request))
        })
    }

    /// Returns each request that a running server must answer next, and since when it is the next.
    pub(super) fn owed(&self) -> impl Iterator<Item = (Client, &Pending, Instant)> {
        self.connections.iter().filter_map(|(client, connection)| {
            self.accepted.get(&connection.link)?;
            let request = connection.pending.front()?;
            Some((*client, request, request.sent.max(connection.last_reply)))
        })
    }
}
