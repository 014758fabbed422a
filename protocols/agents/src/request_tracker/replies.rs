//! Completes requests, and releases each client's replies in request order.

use super::clients::Client;
use super::reads::ReadKind;
use super::{OVERHEAD, Replies, RequestTracker};
use crate::agent::BucketAddress;
use crate::envelope::{Content, Envelope};
use crate::message::{Endpoint, Position};
use crate::reasons::Unanswered;
use crate::reply::{Reply, Style};
use alloc::collections::{BTreeSet, btree_map};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

impl RequestTracker {
    /// Queues a reply from the server itself behind the client's open requests. Returns the replies
    /// that are ready to send.
    pub(crate) fn reply(&mut self, conn: Conn, reply: Reply) -> Replies {
        self.set_style(conn, Style::default());
        if self.first_read(conn).is_some() {
            let size = reply.size();
            self.push_read(conn, ReadKind::Reply(reply), size);
            return Vec::new();
        }
        let request = self.begin(Some(conn), None, 0);
        self.complete(request, reply)
    }

    /// Queues the result of a read that bypassed the log behind the client's open requests. Returns
    /// the read's request number, and the replies that are ready to send.
    pub(crate) fn answer(&mut self, conn: Conn, text: Vec<u8>) -> (u64, Replies) {
        let request = self.begin(Some(conn), None, 0);
        (request, self.complete(request, Reply::text(text)))
    }

    pub(crate) fn refuse(&mut self, conn: Conn, code: ErrorCode, why: String) -> Replies {
        self.reply(conn, Reply::Error(code, why))
    }

    /// Completes requests with their replies, given as (server incarnation, request number, reply).
    /// Ignores replies to other incarnations. Returns the replies that are ready to send.
    pub(crate) fn handle_answers(&mut self, answers: Vec<(u64, u64, Reply)>) -> Replies {
        let mut sends = Vec::with_capacity(answers.len());
        for (incarnation, request, reply) in answers {
            if incarnation == self.incarnation {
                self.complete_into(request, reply, &mut sends);
            }
        }
        sends
    }

    /// Acknowledges a reply from a bucket's outbox. Returns whether the reply is the next in the
    /// bucket's stream to this server, rather than a duplicate or out of order.
    pub(crate) fn receive(
        &mut self,
        from: BucketAddress,
        (at, after): (Position, u64),
        envelopes: &mut Vec<Envelope>,
    ) -> bool {
        let known = self.answered.entry(from).or_default();
        if known.epoch != at.epoch {
            // Forgetting the old epoch is safe: a duplicate reply finds no open request.
            *known = Position { number: 0, ..at };
        }
        let is_new = known.admit(at, after);
        envelopes.push(Envelope {
            to: Endpoint::Agent(from),
            content: Content::Ack {
                by: Endpoint::Server(self.server),
                at: *known,
            },
        });
        is_new
    }

    /// Notes the answer to a request, and returns everything that clients may be sent now.
    pub(super) fn complete(&mut self, request: u64, reply: Reply) -> Replies {
        let mut sends = Vec::new();
        self.complete_into(request, reply, &mut sends);
        sends
    }

    pub(super) fn complete_into(&mut self, request: u64, reply: Reply, sends: &mut Replies) {
        let Some((conn, address)) = self.requests.get(request).copied() else {
            return;
        };
        if let Some(address) = address
            && let Some(stream) = self.streams.get_mut(&address)
            && let Some(length) = stream.remove(request)
        {
            stream.sent.reset();
            stream.has_progressed |= !matches!(reply, Reply::Error(..));
            stream.unsent = stream.unsent.min(stream.waiting.len());
            if stream.waiting.is_empty() {
                self.busy -= 1;
            } else if !stream.has_in_flight() {
                self.unsent.push(address);
            }
            if self.held_back.contains(&address.agent) {
                self.unsent.push(address);
            }
            if let btree_map::Entry::Occupied(mut backlog) = self.backlogs.entry(address.agent) {
                let before = *backlog.get();
                *backlog.get_mut() -= length + OVERHEAD;
                let was_paced = self.paced.remove(&request).is_some();
                if was_paced || (*backlog.get()..before).contains(&(self.budget / 2)) {
                    self.may_resume.extend(self.throttled.keys());
                }
                if *backlog.get() == 0 {
                    backlog.remove();
                }
            }
        }
        let detached = self.detached.get(&request).copied();
        match reply {
            Reply::Text(Some(_)) | Reply::AgentError { .. } | Reply::Handled | Reply::OneWay => {
                self.requests.remove(request)
            }
            Reply::Text(None)
                if detached.is_some() || conn.is_some_and(|conn| self.knows(conn)) => {}
            Reply::Text(None) | Reply::Error(..) => self.give_up(request),
        }
        if let Some(client) = detached {
            if reply != Reply::Text(None) {
                self.detached.remove(&request);
            }
            return self.detached_replies.push((client, request, reply));
        }
        let Some(conn) = conn else {
            return self.own.push((request, reply));
        };
        let Some(Client {
            pipeline,
            barrier,
            reads,
            ..
        }) = self.clients.get_mut(&conn)
        else {
            return;
        };
        if self.throttled.contains_key(&conn) {
            self.may_resume.insert(conn);
        }
        if !reads.queue.is_empty() {
            self.readers.ready.insert(conn);
        }
        if matches!(reply, Reply::Text(None)) {
            pipeline.defer(request, self.ticks);
            while let Some(evicted) = self.client(conn).pipeline.evict(0) {
                self.give_up(evicted);
            }
            return;
        }
        let issued = barrier
            .as_mut()
            .and_then(|barrier| barrier.note_reply(request, &reply));
        if let Some((ids, issuer)) = issued.zip(address) {
            self.issued.insert(issuer.agent, ids);
            pipeline.cancel(request);
        } else {
            pipeline.complete(request, self.ticks, reply);
        }
        while let Some((request, reply)) = pipeline.pop() {
            sends.push((conn, request, reply));
        }
        if pipeline.is_blocked() {
            self.blocked.insert(conn);
        }
    }

    /// Fails the requests to a bucket up to position `at` as uncertain. They were applied, but the
    /// local replica installed a snapshot that covers them, and so never computed their replies. A
    /// request stays open if this server has asked the leader to send the reply.
    pub(crate) fn skip(&mut self, address: BucketAddress, at: Position) -> Replies {
        let stream = self.streams.get(&address);
        let stream = stream.filter(|stream| stream.last.epoch == at.epoch);
        let waiting = stream.into_iter().flat_map(|stream| &stream.waiting);
        let skipped = waiting.take_while(|waiting| {
            waiting.number <= at.number && !self.relays.covers(address.agent, waiting.request)
        });
        let skipped: Vec<_> = skipped.map(|waiting| waiting.request).collect();
        let why = Unanswered::Missed.text();
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        skipped.into_iter().flat_map(complete).collect()
    }

    /// Fails all open requests to the `removed` agents, and drops their streams.
    pub(crate) fn forget(&mut self, removed: &BTreeSet<u64>) -> Replies {
        let is_removed = |address: &BucketAddress| removed.contains(&address.agent);
        let requests = self.requests.iter();
        let requests =
            requests.filter(|(_, (_, address))| address.as_ref().is_some_and(is_removed));
        let requests: Vec<_> = requests.map(|(request, _)| request).collect();
        let error = Reply::Error(ErrorCode::Uncertain, "the agent was removed".into());
        let complete = |request| self.complete(request, error.clone());
        let replies = requests.into_iter().flat_map(complete).collect();
        self.streams.retain(|address, _| !is_removed(address));
        self.issued.retain(|agent, _| !removed.contains(agent));
        self.held_back.retain(|agent| !removed.contains(agent));
        self.answered.retain(|address, _| !is_removed(address));
        replies
    }
}
