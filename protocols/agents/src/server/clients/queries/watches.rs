//! Keeps a client's watch of a store waiting at a replica, through changes of leader and placement.
//!
//! The server sends the watch to a replica as a *batch* of one query, which has a deadline.

use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::message::Endpoint;
use crate::query::{Query, QueryResult};
use crate::reply::Reply;
use crate::request_tracker::reads::ReadKind;
use crate::server::clients::Clients;
use crate::types::unframe;
use alloc::format;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration};
use chatroom_store::replica::escape::to_text;
use chatroom_store::replica::subscriptions::{ENDED, Subscription};
use chatroom_store::replica::watches::{DEFAULT_WAIT, Watch};

/// How long a watch waits at another server before it is sent again. Messages between servers may
/// be dropped, so this bounds both the delay after a loss and the life of a watch whose client has
/// left.
const REMOTE_WAIT: Duration = Duration::from_millis(1_000);

/// Returns the last reply to a subscription that its client has ended.
pub(super) fn ended() -> Reply {
    Reply::Error(ErrorCode::Unavailable, ENDED.into())
}

impl Clients<'_> {
    /// Queues a request if it is a watch of a store or a subscription, and returns whether it is.
    pub(crate) fn queue_watch(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        agent: usize,
        address: BucketAddress,
        message: &[u8],
    ) -> bool {
        let (request, _) = unframe(message);
        if !(request.starts_with(b"watch ") || request.starts_with(b"wait "))
            || !self.groups.directory.agents[agent].kind.is_store()
        {
            return false;
        }
        let query = to_text(request);
        let (watch, wait, subscription) = match (Watch::parse(&query), Subscription::parse(&query))
        {
            (Some((watch, wait)), _) => (watch, wait, None),
            (_, Some(Ok((watch, subscription)))) => {
                (watch, subscription.wait(), Some(subscription))
            }
            (_, Some(Err(why))) => {
                self.refuse_request(cx, client, ErrorCode::Invalid, why);
                return true;
            }
            (None, None) => return false,
        };
        let read = ReadKind::Watch {
            address,
            watch,
            arrived: cx.now(),
            deadline: cx.now() + wait,
            subscription,
        };
        self.tracker.push_read(client, read, message.len());
        self.throttle(cx);
        true
    }

    pub(super) fn start_watch(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let now = cx.now();
        let reads = &self.tracker.clients[&client].reads;
        let ReadKind::Watch {
            address,
            watch,
            deadline,
            ..
        } = &reads.queue[0].kind
        else {
            return;
        };
        let group = self.groups.group_of(Endpoint::Agent(*address));
        let Some(group) = group.filter(|group| self.groups.leaders[*group].is_some()) else {
            return self.retry_read(cx, client);
        };
        let wait = if reads.failing_since.is_some() {
            // A read index must first show that the group works again.
            Duration::ZERO
        } else if self.queries_locally(group) {
            deadline.since(now)
        } else {
            deadline.since(now).min(REMOTE_WAIT)
        };
        let query = Query::Watch {
            watch: watch.clone(),
            wait,
            is_framed: cx.is_framed(client),
        };
        let deadline = self.batch_deadline(now, reads.failing_since) + wait;
        let batch = self.tracker.begin_batch(
            client,
            [self.groups.directory.group(group).id].into(),
            deadline,
        );
        self.send_query(cx, group, batch, query);
    }

    pub(super) fn handle_watch_result(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        result: QueryResult,
    ) {
        let Some(reads) = self.tracker.reads(client) else {
            return;
        };
        match (result, &mut reads.queue[0].kind) {
            (QueryResult::Changes(page), _) => self.answer_watch(cx, client, page),
            (QueryResult::Progress { revision }, _) => self.report_progress(cx, client, revision),
            (
                QueryResult::Quiet {
                    revision,
                    is_confirmed,
                },
                ReadKind::Watch {
                    watch, deadline, ..
                },
            ) => {
                if !is_confirmed {
                    watch.after = revision;
                    self.retry_read(cx, client);
                } else if *deadline <= cx.now() {
                    self.answer_watch(cx, client, format!("changes {revision} 0").into());
                } else {
                    reads.failing_since = None;
                    self.tracker.end_batch(client);
                    self.report_progress(cx, client, revision);
                }
            }
            _ => self.retry_read(cx, client),
        }
    }

    /// Moves a watch that goes on waiting past the changes to other keys. A subscriber is told, so
    /// that it can resume from there.
    fn report_progress(&mut self, cx: &mut Cx<'_>, client: Conn, revision: u64) {
        let Some(ReadKind::Watch {
            watch,
            subscription,
            ..
        }) = self.tracker.first_read(client)
        else {
            return;
        };
        if revision <= watch.after {
            return;
        }
        watch.after = revision;
        if subscription.is_some() && !cx.is_backpressured(client) {
            let page = Reply::text(format!("changes {revision} 0"));
            let replies = self.tracker.complete_read(client, page);
            self.reply(cx, replies);
        }
    }

    /// Answers a client's watch. A subscription then waits for the next changes, unless its reply
    /// was an error, or its client has sent more or closed its side.
    fn answer_watch(&mut self, cx: &mut Cx<'_>, client: Conn, page: Vec<u8>) {
        let Some(reads) = self.tracker.reads(client) else {
            return;
        };
        let is_last = reads.is_finished || reads.queue.len() > 1;
        if let ReadKind::Watch {
            watch,
            arrived,
            deadline,
            subscription: Some(subscription),
            ..
        } = &mut reads.queue[0].kind
            && subscription.advance(watch, &page)
        {
            *arrived = cx.now();
            *deadline = cx.now() + subscription.wait();
            reads.failing_since = None;
            self.tracker.end_batch(client);
            let replies = self.tracker.complete_read(client, Reply::text(page));
            self.reply(cx, replies);
            if is_last {
                self.finish_read(cx, client, ended());
            }
        } else {
            self.finish_read(cx, client, Reply::text(page));
        }
    }

    /// Ends a client's batch, and withdraws its watch from the local replica. Returns whether
    /// results were outstanding.
    pub(crate) fn cancel_batch(&mut self, client: Conn) -> bool {
        let Some(batch) = self.tracker.end_batch(client) else {
            return false;
        };
        let id = self.query_id(batch.number);
        if let Some(ReadKind::Watch { watch, address, .. }) = self.tracker.first_read(client)
            && let Some(group) = self.groups.directory.home_of(*address)
            && let Some(replica) = &mut self.groups.replicas[group]
            && let Some(revision) = replica.queries.cancel_watch(id)
        {
            watch.after = revision;
        }
        !batch.awaited.is_empty()
    }

    /// Cuts a watch's wait down to `DEFAULT_WAIT` if the watch holds up later requests, or its
    /// client has probably exited.
    pub(super) fn shorten_watch(&mut self, client: Conn) {
        if let Some(reads) = self.tracker.reads(client)
            && (reads.is_finished || reads.queue.len() > 1)
            && let Some(ReadKind::Watch {
                arrived, deadline, ..
            }) = self.tracker.first_read(client)
            && *deadline > *arrived + DEFAULT_WAIT
        {
            *deadline = *arrived + DEFAULT_WAIT;
            self.cancel_batch(client);
        }
    }

    /// Sends all watches again, since the replicas at which they wait may be gone.
    pub(super) fn restart_watches(&mut self) {
        for client in self
            .tracker
            .readers
            .by_batch
            .values()
            .copied()
            .collect::<Vec<_>>()
        {
            if let Some(ReadKind::Watch { .. }) = self.tracker.first_read(client) {
                self.cancel_batch(client);
            }
        }
    }
}
