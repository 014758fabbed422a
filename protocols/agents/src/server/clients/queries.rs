//! Linearizable reads without the log, on the side of the client's server.
//!
//! A client's reads wait until its earlier requests have taken effect. They then go in batches, one
//! at a time, to the local replica or else the leader, which answers once it has applied the log up
//! to a read index, as in Raft.
//!
//! The log is the fallback, with its retransmissions, timeouts and routing of key buckets that move
//! between shards. The log takes the reads that a replica declines or leaves unanswered, except for
//! watches and scans over shards, which are retried. It also takes the reads that are still open
//! when their client sends a write, which keeps the order without delaying the write.

mod scans;
mod watches;

use super::Clients;
use crate::agent::BucketAddress;
use crate::envelope::{Content, Envelope};
use crate::event::{AgentsEvent, Cx, Observed};
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::query::{Query, QueryId, QueryResult, ReadReply};
use crate::reply::Reply;
use crate::request::{Header, Request};
use crate::request_tracker::Availability;
use crate::request_tracker::reads::ReadKind;
use crate::server::setup::TICK;
use crate::trace;
use crate::types::FRAMED;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};

/// How long a batch waits for its results, with the default timeouts.
const BATCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The size in bytes at which a batch takes no more messages.
const MAX_BATCH_BYTES: usize = 16 << 10;
/// A result of up to this many bytes is sent even while replies are held back.
const SMALL_RESULT: usize = 4 << 10;

impl Clients<'_> {
    /// Queues a message if it can bypass the log, and returns whether it can.
    pub(crate) fn queue_read(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        agent: usize,
        address: BucketAddress,
        message: &[u8],
    ) -> bool {
        let agent = &self.groups.directory.agents[agent];
        // A trace consists of logged messages, so reads are logged while somebody follows one.
        let bypasses = !cx.has_subscribers() && agent.kind.is_read(&agent.name, message);
        if bypasses {
            let read = ReadKind::Message {
                address,
                message: message.into(),
                arrived: cx.now(),
            };
            self.tracker.push_read(client, read, message.len());
            self.throttle(cx);
        }
        bypasses
    }

    /// Begins a batch for each client whose reads can go ahead.
    pub(crate) fn start_reads(&mut self, cx: &mut Cx<'_>) {
        let version = Some(self.groups.directory.table.version);
        if core::mem::replace(&mut self.tracker.readers.version, version) != version {
            self.restart_watches();
        }
        let readers = &mut self.tracker.readers;
        readers.backpressured.retain(|client| {
            let is_backpressured = cx.is_backpressured(*client);
            readers.ready.extend((!is_backpressured).then_some(*client));
            is_backpressured
        });
        while let Some(client) = self.tracker.readers.ready.pop_first() {
            self.start_batch(cx, client);
        }
    }

    fn start_batch(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.shorten_watch(client);
        let is_idle = self
            .tracker
            .reads(client)
            .is_some_and(|reads| reads.batch.is_none() && !reads.queue.is_empty());
        if !is_idle || !self.tracker.may_read(client) {
            return;
        }
        if cx.is_backpressured(client) {
            self.tracker.readers.backpressured.insert(client);
            return;
        }
        match self.tracker.first_read(client) {
            Some(ReadKind::Message { .. }) => self.start_messages(cx, client),
            Some(ReadKind::Watch { .. }) => self.start_watch(cx, client),
            Some(ReadKind::Scan(_)) => self.start_scan(cx, client),
            Some(ReadKind::Reply(reply)) => {
                let reply = reply.clone();
                self.finish_read(cx, client, reply);
            }
            None => {}
        }
    }

    fn start_messages(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        let mut awaited = VecDeque::new();
        let mut size = 0;
        for read in &self.tracker.clients[&client].reads.queue {
            if size < MAX_BATCH_BYTES
                && let ReadKind::Message {
                    address, message, ..
                } = &read.kind
                && let Some(group) = self.groups.group_of(Endpoint::Agent(*address))
                && (by_group.contains_key(&group) || self.can_query(group))
            {
                size += message.len();
                by_group
                    .entry(group)
                    .or_default()
                    .push((address.bucket, message.clone()));
                awaited.push_back(self.groups.directory.group(group).id);
            } else {
                break;
            }
        }
        if awaited.is_empty() {
            return self.log_reads(cx, client);
        }
        let batch = self
            .tracker
            .begin_batch(client, awaited, self.batch_deadline(cx.now(), None));
        for (group, messages) in by_group {
            self.send_query(cx, group, batch, Query::Messages(messages));
        }
    }

    /// Returns when to give up on a batch. Retries wait ever longer, in case links are just slow.
    fn batch_deadline(&self, now: Instant, failing_since: Option<Instant>) -> Instant {
        now + self
            .groups
            .setup
            .times
            .patience(BATCH_TIMEOUT)
            .max(now.since(failing_since.unwrap_or(now)))
    }

    /// Returns whether the local replica answers a group's queries. A replica that is joining or
    /// leaving the group, or has computed other results than the leader, leaves the queries to the
    /// leader.
    fn queries_locally(&self, group: usize) -> bool {
        self.groups.replicas[group].as_ref().is_some_and(|replica| {
            replica.leads()
                || replica.follows_log()
                    && replica
                        .state
                        .assignment
                        .steady
                        .contains(&self.groups.setup.id)
                    && !self
                        .tracker
                        .relays
                        .contains(self.groups.directory.agent_of(group).id)
        })
    }

    fn can_query(&self, group: usize) -> bool {
        // A later local read could show an older state than the leader's reply did.
        let must_be_local = self.groups.directory.agent_of(group).local_reads
            && self.groups.replicas[group].is_some();
        self.queries_locally(group) || !must_be_local && self.groups.leaders[group].is_some()
    }

    fn query_id(&self, batch: u64) -> QueryId {
        QueryId {
            server: self.groups.setup.id,
            incarnation: self.groups.setup.incarnation,
            batch,
        }
    }

    pub(crate) fn send_query(&mut self, cx: &mut Cx<'_>, group: usize, batch: u64, query: Query) {
        let id = self.query_id(batch);
        let directory = Arc::clone(&self.groups.directory);
        let env = self.groups.env(cx, self.peers, &directory, group);
        if self.queries_locally(group)
            && let Some(replica) = &mut self.groups.replicas[group]
        {
            replica.handle_query(env, id, query, &mut self.groups.outputs);
            self.groups.dirty.insert(group);
        } else {
            let to = Endpoint::Group(env.scope.group.id);
            let content = Content::Query { id, query };
            self.groups
                .envelopes
                .push_back((0, Envelope { to, content }));
        }
    }

    /// Handles a group's result for the current batch of a client.
    pub(crate) fn handle_result(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        group: GroupId,
        result: QueryResult,
    ) {
        // Many clients may have asked before the first replies used up their memory budget. A read
        // has no effect, so it starts over once there is room.
        if result.size() > SMALL_RESULT && cx.is_backpressured(client) {
            self.cancel_batch(client);
            return;
        }
        match self.tracker.first_read(client) {
            Some(ReadKind::Message { .. }) => self.handle_replies(cx, client, group, result),
            Some(ReadKind::Watch { .. }) => self.handle_watch_result(cx, client, result),
            Some(ReadKind::Scan(_)) => self.handle_scan_result(cx, client, group, result),
            Some(ReadKind::Reply(_)) | None => {}
        }
    }

    /// Notes a group's replies to a batch of messages, and sends the client those that are next in
    /// request order.
    fn handle_replies(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        group: GroupId,
        result: QueryResult,
    ) {
        let Some(batch) = self
            .tracker
            .reads(client)
            .and_then(|reads| reads.batch.as_mut())
        else {
            return;
        };
        let replies = if let QueryResult::Replies(replies) = result {
            Some(replies.into_iter())
        } else {
            None
        };
        batch.replies.push((group, replies));
        let mut in_order = Vec::new();
        let mut is_declined = false;
        while let Some(next) = batch.awaited.front()
            && let Some((_, replies)) = batch.replies.iter_mut().find(|(group, _)| group == next)
        {
            is_declined = replies.is_none();
            if let Some(reply) = replies.as_mut().and_then(Iterator::next) {
                in_order.push(reply);
                batch.awaited.pop_front();
            } else {
                batch.awaited.clear();
            }
        }
        if batch.awaited.is_empty() {
            self.tracker.end_batch(client);
        }
        for reply in in_order {
            self.answer_message(cx, client, reply);
        }
        if is_declined {
            self.log_reads(cx, client);
        }
    }

    fn answer_message(&mut self, cx: &mut Cx<'_>, client: Conn, reply: ReadReply) {
        let Some(ReadKind::Message {
            address, message, ..
        }) = self.tracker.pop_read(client)
        else {
            return;
        };
        let ReadReply {
            text,
            epoch,
            version,
            index,
            now,
        } = reply;
        let (request, replies) = self.tracker.answer(client, text);
        if cx.observes()
            && let Some(agent) = self.groups.directory.agent(address.agent)
        {
            let observed = Observed {
                epoch,
                version,
                bucket: address.bucket,
                index,
                now,
                port: "".into(),
                sender: self.tracker.sender(request),
                sent_in: 0,
                message,
                marks: Vec::new(),
            };
            let agent = Arc::clone(&self.groups.directory.agents[agent].name);
            cx.emit(AgentsEvent::Read {
                client,
                agent,
                observed,
            });
        }
        self.reply(cx, replies);
    }

    /// Answers a client's first read, and ends its batch.
    fn finish_read(&mut self, cx: &mut Cx<'_>, client: Conn, reply: Reply) {
        self.tracker.end_batch(client);
        self.tracker.pop_read(client);
        let replies = self.tracker.complete_read(client, reply);
        self.reply(cx, replies);
    }

    /// Hands a client's open reads to the log, ahead of a request that must follow them.
    pub(crate) fn flush_reads(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let Some(state) = self
            .tracker
            .clients
            .get(&client)
            .filter(|state| !state.reads.queue.is_empty())
        else {
            return;
        };
        let style = state.pipeline.style;
        self.cancel_batch(client);
        while let Some(read) = self.tracker.pop_read(client) {
            self.log_read(cx, client, read);
        }
        self.tracker.set_style(client, style);
    }

    /// Hands the messages at the front of a client's reads to the log.
    fn log_reads(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.tracker.end_batch(client);
        while matches!(
            self.tracker.first_read(client),
            Some(ReadKind::Message { .. } | ReadKind::Reply(_))
        ) && let Some(read) = self.tracker.pop_read(client)
        {
            self.log_read(cx, client, read);
        }
    }

    fn log_read(&mut self, cx: &mut Cx<'_>, client: Conn, read: ReadKind) {
        let reply = match read {
            ReadKind::Message {
                address,
                message,
                arrived,
            } => return self.log_message(cx, client, address, message, arrived),
            ReadKind::Watch {
                subscription: Some(_),
                ..
            } => watches::ended(),
            ReadKind::Watch { address, watch, .. } => {
                let mut message: Vec<_> =
                    cx.is_framed(client).then_some(FRAMED).into_iter().collect();
                message.extend(watch.to_query().bytes());
                return self.log_message(cx, client, address, message, cx.now());
            }
            ReadKind::Scan(_) => Reply::Error(
                ErrorCode::Unavailable,
                "a later request has interrupted the scan".into(),
            ),
            ReadKind::Reply(reply) => reply,
        };
        let replies = self.tracker.complete_read(client, reply);
        self.reply(cx, replies);
    }

    fn log_message(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        address: BucketAddress,
        message: Vec<u8>,
        arrived: Instant,
    ) {
        let Some(group) = self.groups.group_of(Endpoint::Agent(address)) else {
            return self.log_read(cx, client, ReadKind::Reply(removed()));
        };
        if let Some(why) = self.tracker.overload(address.agent) {
            return self.log_read(
                cx,
                client,
                ReadKind::Reply(Reply::Error(ErrorCode::Unavailable, why)),
            );
        }
        let request = self.submit_next(
            cx,
            Some(client),
            &Request::new(Header::None, &message),
            address,
        );
        if self.groups.availability(self.peers, group) != Availability::Deciding {
            self.tracker.backdate(address, arrived);
        }
        if trace::observes(cx) {
            let sender = self.tracker.sender(request);
            let agent = Arc::clone(&self.groups.directory.agent_of(group).name);
            trace::emit(
                cx,
                AgentsEvent::Asked {
                    client,
                    sender,
                    agent,
                    message,
                },
            );
        }
    }

    /// Repeats a client's watch or scan after a pause, or fails it if it has timed out.
    fn retry_read(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.cancel_batch(client);
        let (now, Some(reads)) = (cx.now(), self.tracker.reads(client)) else {
            return;
        };
        let waited = now.since(*reads.failing_since.get_or_insert(now));
        let agent = match self.tracker.first_read(client) {
            Some(ReadKind::Watch { address, .. }) => address.agent,
            Some(ReadKind::Scan(scan)) => scan.agent,
            Some(ReadKind::Message { .. } | ReadKind::Reply(_)) | None => {
                return self.log_reads(cx, client);
            }
        };
        let Some(availability) = self
            .groups
            .directory
            .groups_of(agent)
            .map(|group| self.groups.availability(self.peers, group))
            .max()
        else {
            return self.finish_read(cx, client, removed());
        };
        let timeout = if availability == Availability::Deciding {
            self.groups.setup.long_request_timeout(cx.storing_time())
        } else {
            self.groups.setup.request_timeout()
        };
        if waited < timeout {
            self.tracker
                .begin_batch(client, VecDeque::new(), now + TICK);
        } else {
            self.finish_read(
                cx,
                client,
                Reply::Error(ErrorCode::Unavailable, availability.timeout_reason().into()),
            );
        }
    }

    /// Gives up on the batches whose results are overdue, and ends the pauses before retries.
    pub(crate) fn expire_batches(&mut self, cx: &mut Cx<'_>) {
        while let Some(&(deadline, client)) = self.tracker.readers.by_deadline.first()
            && deadline <= cx.now()
        {
            if self.waits_behind_results(client) {
                let deadline = self.batch_deadline(cx.now(), None);
                self.tracker.extend_batch(client, deadline);
            } else if self.cancel_batch(client) {
                self.retry_read(cx, client);
            }
        }
    }

    /// Returns whether a client's batch waits for a local replica that is busy answering earlier
    /// queries. The log would be no quicker, and would produce replies regardless of the clients'
    /// memory budget.
    fn waits_behind_results(&self, client: Conn) -> bool {
        let batch = self.tracker.clients[&client].reads.batch.as_ref();
        batch
            .and_then(|batch| self.groups.directory.find_group(*batch.awaited.front()?))
            .and_then(|group| self.groups.replicas[group].as_ref())
            .is_some_and(|replica| replica.queries.have_backlog())
    }
}

fn removed() -> Reply {
    Reply::Error(ErrorCode::Unavailable, "the agent was removed".into())
}
