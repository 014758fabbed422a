//! Slows down clients that send requests faster than their agents apply them.
//!
//! Backpressure is per client. The server stops reading from a client that has too many open
//! requests, or that adds to an agent's full backlog, until half of the limit is free again or, for
//! a backlog, its own request has left it. Other clients are not affected.

use super::RequestTracker;
use crate::agent::BucketAddress;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Conn;

impl RequestTracker {
    /// Returns how many bytes of this server's requests to an agent have no reply yet.
    pub(crate) fn backlog(&self, agent: u64) -> usize {
        self.backlogs.get(&agent).copied().unwrap_or_default()
    }

    /// Returns an error text if the agent's backlog is too large to accept another request.
    pub(crate) fn overload(&self, agent: u64) -> Option<String> {
        let size = *self.backlogs.get(&agent)?;
        let most = self.max_backlog;
        (size > most).then(|| {
            format!(
                "{size} bytes already wait for the agent on this server: expected at most {most}"
            )
        })
    }

    /// Lets a client send no more until its latest request, which causes `growth`, has its reply.
    pub(crate) fn pace(&mut self, conn: Conn, growth: usize) {
        self.paced.insert(self.last, growth);
        self.throttle(conn);
    }

    /// Returns the growth of all requests for which clients [wait](Self::pace).
    pub(crate) fn paced_growth(&self) -> usize {
        let waiting = self
            .paced
            .iter()
            .filter(|(request, _)| self.waits_at(**request).is_some());
        waiting.map(|(_, growth)| growth).sum()
    }

    pub(super) fn throttle(&mut self, conn: Conn) {
        self.throttled.insert(conn, self.last);
        self.may_resume.insert(conn);
        self.newly_throttled = Some(conn);
    }

    /// Returns the throttled clients that have room again.
    pub(crate) fn unthrottle(&mut self) -> Vec<Conn> {
        let mut resumed = Vec::new();
        while let Some(conn) = self.may_resume.pop_first() {
            if self
                .throttled
                .get(&conn)
                .is_some_and(|request| !self.must_wait(conn, *request))
            {
                self.throttled.remove(&conn);
                resumed.push(conn);
            }
        }
        resumed
    }

    /// Returns whether a client that was throttled at `request` still has no room.
    fn must_wait(&self, conn: Conn, request: u64) -> bool {
        // A client may send again once its own request has left the agent's backlog, so that
        // another client's flood can't starve it.
        let is_backlogged = |address: BucketAddress| {
            self.backlog(address.agent) > self.budget / 2 || self.paced.contains_key(&request)
        };
        // Reads and barriers throttle a client without a request, so the latest may be another's.
        let is_own = self
            .requests
            .get(request)
            .is_some_and(|(owner, _)| *owner == Some(conn));
        self.clients.get(&conn).is_some_and(|client| {
            !client.pipeline.has_room()
                || !self.has_room_for_reads(conn)
                || is_own && self.waits_at(request).is_some_and(is_backlogged)
                || client.barrier.is_some() && client.pipeline.has_in_flight()
        })
    }
}
