//! Answers queries from a replica's state, once the log is applied up to their read index.
//!
//! A *query* is a read that bypasses the log. If the replica *declines* one, the client's server
//! retries it or submits it to the log. A *pass* is one run over the queue of queries.

use super::send_window::MAX_REPLY;
use super::{Outputs, Replica, ReplicaEnv};
use crate::envelope::{Content, Envelope};
use crate::message::Endpoint;
use crate::query::{Query, QueryId, QueryResult, Response};
use crate::state::Trials;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use chatroom_store::KeyValue;
use chatroom_store::replica::watches::{ChangeLog, Watch, Watches};

/// The size in bytes of queued queries and held results above which further queries are declined.
/// Watches that wait for a change do not count.
const MAX_QUEUED: usize = 16 << 20;
/// How long a query may be queued before it is declined.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(30_000);
/// The size in bytes at which a result takes no more replies.
const RESULT_BUDGET: usize = 256 << 10;
/// How many bytes of results one pass produces before the server turns to other input.
const PASS_BUDGET: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Queries {
    /// The queries in order of arrival, except that woken watches go first.
    queue: VecDeque<Queued>,
    watches: Watches<QueryId, Watcher>,
    /// Results from a user-defined agent, each with the last slot whose effects it shows. Like
    /// replies from the log, they wait until the leader's checksum of that slot's outputs is
    /// committed and matches, since this replica may have diverged.
    held: VecDeque<(u64, QueryId, QueryResult)>,
    /// The total size in bytes of `queue` and `held`.
    size: usize,
    /// The leader's log time, the clock with which it timestamps log entries, at the latest read
    /// index.
    leader_time: u64,
    /// When to resume answering queries, if the last pass used up its budget.
    resumes_at: Option<Instant>,
    trials: Trials,
}

#[derive(Debug)]
struct Queued {
    id: QueryId,
    query: Query,
    since: Instant,
    awaits: Awaits,
}

#[derive(Clone, Copy, Debug)]
enum Awaits {
    /// The answer to the read index request with this number.
    Index(u64),
    /// The application of all slots below this one.
    Slot(u64),
}

#[derive(Clone, Copy, Debug)]
struct Watcher {
    id: QueryId,
    is_framed: bool,
}

impl Watcher {
    const fn query(self, watch: Watch) -> Query {
        Query::Watch {
            watch,
            wait: Duration::ZERO,
            is_framed: self.is_framed,
        }
    }
}

impl Queries {
    pub(super) fn are_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns whether the last pass used up its budget, and left queries unanswered.
    pub(crate) fn have_backlog(&self) -> bool {
        self.resumes_at.is_some() && self.are_queued()
    }

    pub(super) fn await_index(&self) -> bool {
        self.queue
            .back()
            .is_some_and(|last| matches!(last.awaits, Awaits::Index(_)))
    }

    /// Gives a read index to the queries that the request `number` covers.
    pub(crate) fn set_index(&mut self, number: u64, slot: u64, leader_time: u64) {
        self.leader_time = leader_time;
        for queued in self.queue.iter_mut().rev() {
            match queued.awaits {
                Awaits::Index(awaited) if awaited > number => {}
                Awaits::Index(_) => queued.awaits = Awaits::Slot(slot),
                Awaits::Slot(_) => break,
            }
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.resumes_at.or_else(|| self.watches.next_timeout())
    }

    /// Removes a waiting watch, and returns the revision up to which its keys have not changed.
    pub(crate) fn cancel_watch(&mut self, id: QueryId) -> Option<u64> {
        self.watches.remove(id).map(|(watch, _)| watch.after)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn inject_lost_wakeups(&mut self) {
        self.watches.inject_lost_wakeups();
    }

    fn pop_if(&mut self, test: impl FnOnce(&Queued) -> bool) -> Option<Queued> {
        self.size -= self.queue.front().filter(|first| test(first))?.query.size();
        self.queue.pop_front()
    }
}

fn respond(env: ReplicaEnv<'_>, id: QueryId, result: QueryResult, outputs: &mut Outputs) {
    let content = Content::Response(Response {
        id,
        group: env.scope.group.id,
        result,
    });
    outputs.envelopes.push(Envelope {
        to: Endpoint::Server(id.server),
        content,
    });
}

impl Replica {
    /// Returns whether this replica applies the log, and leads or is connected to a leader.
    pub(crate) fn follows_log(&self) -> bool {
        self.repair.is_none() && (self.leads() || self.leader().is_some())
    }

    /// Accepts a query. A later [`run`](Self::run) responds to it.
    pub(crate) fn handle_query(
        &mut self,
        env: ReplicaEnv<'_>,
        id: QueryId,
        query: Query,
        outputs: &mut Outputs,
    ) {
        if self.queries.size > MAX_QUEUED || !self.follows_log() {
            return respond(env, id, query.declined(), outputs);
        }
        if let Query::Entity { .. } = query {
            self.log_time_for_queries(env);
        }
        let Query::Watch {
            watch,
            wait,
            is_framed,
        } = query
        else {
            return self.enqueue(env.now, id, query);
        };
        self.wake_watches(env.now);
        let watcher = Watcher { id, is_framed };
        match self.state.watched_store() {
            Some(store) if wait > Duration::ZERO && store.is_quiet(&watch) => {
                self.queries
                    .watches
                    .insert(store, id, watch, env.now + wait, watcher);
            }
            Some(_) | None => self.enqueue(env.now, id, watcher.query(watch)),
        }
    }

    /// Entities' queries see the leader's clock, of which a crash loses what is not in the log. So
    /// that what has expired stays so, the log follows the clock while queries come.
    pub(super) fn log_time_for_queries(&mut self, env: ReplicaEnv<'_>) {
        if self.leads() && env.scope.agent.kind.is_entity_type() {
            self.proposals.refresh_time(env.now);
        }
    }

    fn enqueue(&mut self, since: Instant, id: QueryId, query: Query) {
        let awaits = Awaits::Index(self.read_index.requests.enroll());
        self.queries.size += query.size();
        self.queries.queue.push_back(Queued {
            id,
            query,
            since,
            awaits,
        });
    }

    fn wake_watches(&mut self, since: Instant) {
        if !self.queries.watches.is_empty()
            && let Some(store) = self.state.watched_store()
        {
            for (watch, watcher) in self.queries.watches.wake(store) {
                let query = watcher.query(watch);
                self.queries.size += query.size();
                self.queries.queue.push_front(Queued {
                    id: watcher.id,
                    query,
                    since,
                    awaits: Awaits::Slot(0),
                });
            }
        }
    }

    /// Wakes watches, drives the read index, and responds to the queries that are ready.
    pub(super) fn serve_queries(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let now = env.now;
        self.queries.resumes_at.take_if(|at| *at <= now);
        if !self.follows_log() {
            return self.decline_queries(env, outputs);
        }
        self.wake_watches(now);
        if let Some((revision, watchers)) = self.queries.watches.take_progress(now) {
            for watcher in watchers {
                respond(env, watcher.id, QueryResult::Progress { revision }, outputs);
            }
        }
        if self
            .queries
            .watches
            .next_timeout()
            .is_some_and(|at| at <= now)
        {
            while let Some((watch, watcher)) = self.queries.watches.pop_expired(now) {
                self.enqueue(now, watcher.id, watcher.query(watch));
            }
        }
        self.request_index(env, outputs);
        self.begin_round(env, outputs);
        self.release_results(env, outputs);
        self.answer_queries(env, outputs);
        while let Some(late) = self
            .queries
            .pop_if(|first| now.since(first.since) > QUEUE_TIMEOUT)
        {
            respond(env, late.id, late.query.declined(), outputs);
        }
    }

    fn decline_queries(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let queries = &mut self.queries;
        while let Some((watch, watcher)) = queries.watches.pop() {
            respond(env, watcher.id, watcher.query(watch).declined(), outputs);
        }
        for Queued { id, query, .. } in queries.queue.drain(..) {
            respond(env, id, query.declined(), outputs);
        }
        for (_, id, _) in queries.held.drain(..) {
            respond(env, id, QueryResult::Declined, outputs);
        }
        queries.size = 0;
    }

    fn release_results(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let unconfirmed = self
            .state
            .audit
            .unconfirmed
            .front()
            .map_or(u64::MAX, |batch| batch.expected.slot);
        let count = self
            .queries
            .held
            .partition_point(|(slot, ..)| *slot < unconfirmed);
        for (_, id, result) in self.queries.held.drain(..count) {
            self.queries.size -= result.size();
            respond(env, id, result, outputs);
        }
    }

    fn answer_queries(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let next = self.next;
        let mut written = 0;
        let is_ready = |first: &Queued| matches!(first.awaits, Awaits::Slot(slot) if slot <= next);
        // Equal watches are adjacent, and share one page.
        let mut shared: Option<(Query, QueryResult)> = None;
        while self.queries.resumes_at.is_none()
            && (self.queries.held.is_empty() || self.queries.size <= MAX_QUEUED)
            && let Some(Queued { id, query, .. }) = self.queries.pop_if(is_ready)
        {
            let result = if let Query::Watch { .. } = query {
                shared.take_if(|(last, _)| *last != query);
                shared
                    .get_or_insert_with(|| (query.clone(), self.evaluate(env, query)))
                    .1
                    .clone()
            } else {
                self.evaluate(env, query)
            };
            written += result.cost();
            self.queries.resumes_at =
                (written >= PASS_BUDGET).then(|| env.now + Duration::from_micros(1));
            if id.server != env.server && result.size() > MAX_REPLY {
                respond(env, id, QueryResult::Declined, outputs);
            } else if let Some(batch) = self.state.audit.unconfirmed.back() {
                self.queries.size += result.size();
                self.queries
                    .held
                    .push_back((batch.expected.slot, id, result));
            } else {
                respond(env, id, result, outputs);
            }
        }
    }

    fn evaluate(&mut self, env: ReplicaEnv<'_>, query: Query) -> QueryResult {
        match query {
            _ if !self.state.takes_queries() => query.declined(),
            Query::Messages(messages) => {
                let Queries {
                    leader_time,
                    trials,
                    ..
                } = &mut self.queries;
                let mut size = 0;
                let replies: Vec<_> = messages
                    .iter()
                    .map_while(|(bucket, message)| {
                        if size > RESULT_BUDGET.min(env.window) {
                            return None;
                        }
                        let reply =
                            self.state
                                .query(env.scope, *bucket, message, *leader_time, trials)?;
                        size += reply.text.len();
                        Some(reply)
                    })
                    .collect();
                if replies.is_empty() {
                    QueryResult::Declined
                } else {
                    QueryResult::Replies(replies)
                }
            }
            Query::Watch {
                watch, is_framed, ..
            } => {
                let store = match self.state.watched_store() {
                    Some(store) => store,
                    None => &KeyValue::default(),
                };
                if store.is_quiet(&watch) {
                    QueryResult::Quiet {
                        revision: store.revision(),
                        is_confirmed: true,
                    }
                } else {
                    QueryResult::Changes(store.query(watch.to_query().as_bytes(), is_framed))
                }
            }
            Query::Scan { scan, buckets } => self.state.scan(env.scope, &scan, buckets),
            Query::Find {
                request,
                after,
                deployed,
            } => self.state.find(env.scope, &request, &after, deployed),
            Query::Entity { bucket, command } if self.state.holds(env.scope, bucket) => {
                let leader_time = self.queries.leader_time;
                let observation =
                    self.state
                        .sight(&env.scope.agent.kind, bucket, &command, leader_time);
                observation.map_or(QueryResult::Declined, QueryResult::Entity)
            }
            Query::Entity { .. } => QueryResult::Declined,
        }
    }
}
