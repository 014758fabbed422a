//! The state of each client connection: its settings and its open requests.

use super::RequestTracker;
use super::barrier::Barrier;
use super::pipeline::Pipeline;
use super::reads::Reads;
use crate::reply::Style;
use alloc::borrow::ToOwned;
use alloc::string::String;
use chatroom_machine::Conn;

#[derive(Debug)]
pub(crate) struct Client {
    /// The agent that the client selected with `agent NAME`.
    agent: Option<String>,
    /// The desired configuration that the client has sent with `@grid want`, one item per line.
    wants: String,
    /// Multi-line replies to requests above this number are preceded by their line count.
    /// `u64::MAX` until the client sends `@grid lines`.
    counts_lines_after: u64,
    pub(crate) pipeline: Pipeline,
    pub(crate) reads: Reads,
    pub(super) barrier: Option<Barrier>,
}

impl RequestTracker {
    pub(super) fn client(&mut self, conn: Conn) -> &mut Client {
        self.clients.entry(conn).or_insert_with(|| Client {
            agent: None,
            wants: String::new(),
            counts_lines_after: u64::MAX,
            pipeline: Pipeline::new(self.budget),
            reads: Reads::default(),
            barrier: None,
        })
    }

    /// Sets how the reply to a client's next request is presented.
    pub(crate) fn set_style(&mut self, conn: Conn, style: Style) {
        self.client(conn).pipeline.style = style;
    }

    pub(crate) fn count_lines(&mut self, conn: Conn) {
        let last = self.last;
        let client = self.client(conn);
        client.counts_lines_after = client.counts_lines_after.min(last);
    }

    pub(crate) fn counts_lines(&self, conn: Conn, request: u64) -> bool {
        self.clients
            .get(&conn)
            .is_some_and(|client| request > client.counts_lines_after)
    }

    pub(crate) fn knows(&self, conn: Conn) -> bool {
        self.clients.contains_key(&conn)
    }

    pub(crate) fn choose(&mut self, conn: Conn, agent: &str) {
        agent.clone_into(self.client(conn).agent.get_or_insert_default());
    }

    pub(crate) fn agent_of(&self, conn: Conn) -> Option<&str> {
        self.clients.get(&conn)?.agent.as_deref()
    }

    pub(crate) fn wants(&mut self, conn: Conn) -> &mut String {
        &mut self.client(conn).wants
    }

    /// Returns whether a client has open requests.
    pub(crate) fn owes(&self, conn: Conn) -> bool {
        let client = self.clients.get(&conn);
        client.is_some_and(|client| {
            !client.pipeline.is_empty()
                || !client.reads.queue.is_empty()
                || client.barrier.is_some()
        })
    }

    /// Forgets a client. Its requests that are in a stream stay until they are applied or time out.
    pub(crate) fn close(&mut self, conn: Conn) {
        let Some(client) = self.clients.remove(&conn) else {
            return;
        };
        self.throttled.remove(&conn);
        self.blocked.remove(&conn);
        self.readers.ready.remove(&conn);
        self.readers.backpressured.remove(&conn);
        for request in client.pipeline.requests() {
            if self.requests.get(request).is_some() && self.waits_at(request).is_none() {
                self.give_up(request);
            }
        }
    }
}
