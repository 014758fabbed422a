//! The steady clients of a trial run. They back off while requests are unanswered, so that a slow
//! protocol does not build up a backlog that would make it miss its liveness deadline.

use super::MS;
use crate::names::{Client, Host};
use crate::plan::Change;
use crate::random::Choice;
use std::collections::{BTreeMap, VecDeque};

/// How many requests may be unanswered before a client slows down.
const WINDOW: usize = 2;
/// How long a client with a full window waits before it sends another request, in microseconds. The
/// time doubles with each of the next three.
const PATIENCE: u64 = 200 * MS;
/// The most requests in a burst. A slow protocol must work them off before its liveness deadline.
pub(super) const MAX_BURST: u64 = 32;

/// Draws how many requests a client sends at once to a server that is about to fail.
pub(super) fn burst_size(choice: Choice) -> u64 {
    choice.on("burst").between(2, MAX_BURST)
}

pub(super) struct Traffic<'a> {
    /// The unsent requests, by client number.
    requests: BTreeMap<u8, VecDeque<&'a [u8]>>,
    connections: BTreeMap<Client, Connection>,
}

#[derive(Default)]
struct Connection {
    unanswered: usize,
    last_request: u64,
    /// Whether the workload has sent only a part of a line.
    is_within_line: bool,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(all: &'a [(u8, Vec<u8>)]) -> Self {
        let mut requests = BTreeMap::<_, VecDeque<_>>::new();
        for (number, request) in all {
            requests.entry(*number).or_default().push_back(&request[..]);
        }
        Self {
            requests,
            connections: BTreeMap::new(),
        }
    }

    /// Draws the mean time between two requests to the whole cluster, in microseconds.
    pub(super) fn interval(choice: Choice) -> u64 {
        (15 * MS) << choice.below(4)
    }

    pub(super) fn opened(&mut self, client: Client) {
        if self.requests.contains_key(&client.number) {
            self.connections.insert(client, Connection::default());
        }
    }

    pub(super) fn closed(&mut self, client: Client) {
        self.connections.remove(&client);
    }

    pub(super) fn sent(&mut self, client: Client, bytes: &[u8]) {
        if let Some(connection) = self.connections.get_mut(&client) {
            connection.is_within_line = !bytes.ends_with(b"\n");
        }
    }

    pub(super) fn received(&mut self, client: Client, bytes: &[u8]) {
        if let Some(connection) = self.connections.get_mut(&client) {
            let lines = bytes.iter().filter(|&&byte| byte == b'\n').count();
            connection.unanswered = connection.unanswered.saturating_sub(lines);
        }
    }

    /// Returns up to `count` requests from one of a host's clients, unless that client is not ready.
    pub(super) fn request(
        &mut self,
        host: Host,
        count: usize,
        now: u64,
        choice: Choice,
    ) -> Option<Change> {
        let index = choice.on("client").below(self.requests.len() as u64);
        let (&number, requests) = self.requests.iter_mut().nth(index as usize)?;
        let client = Client { host, number };
        let connection = self.connections.get_mut(&client)?;
        let wait = connection
            .unanswered
            .checked_sub(WINDOW)
            .map_or(0, |more| PATIENCE << more.min(3));
        if requests.is_empty() || connection.is_within_line || now < connection.last_request + wait
        {
            return None;
        }
        let count = if wait == 0 {
            count.min(requests.len())
        } else {
            1
        };
        let request = requests.drain(..count).flatten().copied().collect();
        connection.unanswered += count;
        connection.last_request = now;
        Some(Change::Say(client, request))
    }
}
