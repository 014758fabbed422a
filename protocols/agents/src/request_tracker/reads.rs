//! Each client's reads that bypass the log. They are always the client's newest requests. A read
//! joins the client's *pipeline*, the queue that keeps replies in request order, only when it is
//! answered or handed to the log.
//!
//! The server sends reads to replicas in *batches*, one at a time for each client. A batch has one
//! query for each replica group that holds some of the key buckets to be read.

use super::{MAX_IN_FLIGHT, Replies, RequestTracker};
use crate::agent::BucketAddress;
use crate::keys::GroupId;
use crate::query::ReadReply;
use crate::reply::{Reply, Style};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::{self, Vec};
use chatroom_machine::{Conn, Instant};
use chatroom_store::replica::subscriptions::Subscription;
use chatroom_store::replica::watches::Watch;
use chatroom_store::{Scan, ScanPage};

/// Indexes over the clients with open reads. Each index has at most one entry for a client.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    last_batch: u64,
    pub(crate) by_batch: BTreeMap<u64, Conn>,
    pub(crate) by_deadline: BTreeSet<(Instant, Conn)>,
    /// The clients that may be able to begin a batch.
    pub(crate) ready: BTreeSet<Conn>,
    /// The clients that must first read their earlier replies.
    pub(crate) backpressured: BTreeSet<Conn>,
    /// The version of the cluster metadata under which the batches in flight chose their replicas.
    /// `None` after a replica was replaced for another reason.
    pub(crate) version: Option<u64>,
}

impl Readers {
    pub(crate) const fn next_batch(&mut self) -> u64 {
        self.last_batch += 1;
        self.last_batch
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Bounded by [`RequestTracker::has_room_for_reads`].
    pub(crate) queue: VecDeque<Read>,
    /// The total size in bytes of the requests in `queue`.
    size: usize,
    pub(crate) batch: Option<Batch>,
    /// Since when the watch or scan at the front has been retried without progress.
    pub(crate) failing_since: Option<Instant>,
    /// Whether the client has closed its sending side, and so has probably exited.
    pub(crate) is_finished: bool,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) kind: ReadKind,
    pub(crate) style: Style,
    size: usize,
}

#[derive(Debug)]
pub(crate) enum ReadKind {
    Message {
        address: BucketAddress,
        message: Vec<u8>,
        arrived: Instant,
    },
    Watch {
        address: BucketAddress,
        watch: Watch,
        arrived: Instant,
        deadline: Instant,
        /// If this is set, each reply begins another watch.
        subscription: Option<Subscription>,
    },
    Scan(Box<ShardedScan>),
    /// The server's own reply to a request that came behind reads.
    Reply(Reply),
}

#[derive(Debug)]
pub(crate) struct ShardedScan {
    pub(crate) agent: u64,
    pub(crate) scan: Scan,
    /// The merged page of all buckets but the `missing` ones.
    pub(crate) page: ScanPage,
    pub(crate) missing: BTreeSet<u16>,
}

/// The queries in flight for the reads at the front of a queue: a run of messages, one watch or one
/// scan. A batch without queries is the pause before a retry.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    deadline: Instant,
    /// The group of each unanswered message, or the groups that a watch or scan waits for.
    pub(crate) awaited: VecDeque<GroupId>,
    /// The replies that wait for those to earlier messages. `None` if the group has declined.
    pub(crate) replies: Vec<(GroupId, Option<vec::IntoIter<ReadReply>>)>,
}

impl RequestTracker {
    pub(crate) fn reads(&mut self, conn: Conn) -> Option<&mut Reads> {
        Some(&mut self.clients.get_mut(&conn)?.reads)
    }

    pub(crate) fn first_read(&mut self, conn: Conn) -> Option<&mut ReadKind> {
        Some(&mut self.reads(conn)?.queue.front_mut()?.kind)
    }

    /// Returns whether a client may send more. Reads count as they would in its pipeline, since
    /// they may end up in the log. A scan over shards can't go through the log, so no request may
    /// follow it until it is answered.
    pub(super) fn has_room_for_reads(&self, conn: Conn) -> bool {
        self.clients.get(&conn).is_none_or(|client| {
            let Reads { queue, size, .. } = &client.reads;
            queue.len() < MAX_IN_FLIGHT
                && (*size).max(queue.len() * client.pipeline.expected_size) <= self.budget
                && !queue
                    .back()
                    .is_some_and(|last| matches!(last.kind, ReadKind::Scan(_)))
        })
    }

    /// Returns whether a client's earlier requests have taken effect, and its replies have room.
    pub(crate) fn may_read(&self, conn: Conn) -> bool {
        self.clients
            .get(&conn)
            .is_some_and(|client| !client.pipeline.has_in_flight() && !client.pipeline.is_full())
    }

    /// Queues a request of `size` bytes.
    pub(crate) fn push_read(&mut self, conn: Conn, kind: ReadKind, size: usize) {
        let client = self.client(conn);
        client.reads.size += size;
        client.reads.queue.push_back(Read {
            kind,
            style: client.pipeline.style,
            size,
        });
        self.readers.ready.insert(conn);
        if !self.has_room_for_reads(conn) {
            self.throttle(conn);
        }
    }

    /// Removes a client's first read, which the caller must answer or submit next.
    pub(crate) fn pop_read(&mut self, conn: Conn) -> Option<ReadKind> {
        let client = self.clients.get_mut(&conn)?;
        let read = client.reads.queue.pop_front()?;
        client.reads.size -= read.size;
        client.reads.failing_since = None;
        client.pipeline.style = read.style;
        if client.reads.queue.is_empty() {
            client.reads.queue.shrink_to(4);
        }
        Some(read.kind)
    }

    /// Answers the read that was just popped. Returns the replies that are ready to send.
    pub(crate) fn complete_read(&mut self, conn: Conn, reply: Reply) -> Replies {
        let request = self.begin(Some(conn), None, 0);
        self.complete(request, reply)
    }

    /// Lets the timeout of a bucket's newest request count from `since`.
    pub(crate) fn backdate(&mut self, address: BucketAddress, since: Instant) {
        if let Some(newest) = self
            .streams
            .get_mut(&address)
            .and_then(|stream| stream.waiting.back_mut())
        {
            newest.since = since;
        }
    }

    /// Begins a batch for a client that has none, and returns its number.
    pub(crate) fn begin_batch(
        &mut self,
        conn: Conn,
        awaited: VecDeque<GroupId>,
        deadline: Instant,
    ) -> u64 {
        let number = self.readers.next_batch();
        self.readers.by_batch.insert(number, conn);
        self.readers.by_deadline.insert((deadline, conn));
        self.client(conn).reads.batch = Some(Batch {
            number,
            deadline,
            awaited,
            replies: Vec::new(),
        });
        number
    }

    /// Gives a client's batch a later deadline.
    pub(crate) fn extend_batch(&mut self, conn: Conn, deadline: Instant) {
        if let Some(batch) = self.reads(conn).and_then(|reads| reads.batch.as_mut()) {
            let before = core::mem::replace(&mut batch.deadline, deadline);
            self.readers.by_deadline.remove(&(before, conn));
            self.readers.by_deadline.insert((deadline, conn));
        }
    }

    /// Ends a client's batch. Reads have no effect, so its outstanding results can be ignored.
    pub(crate) fn end_batch(&mut self, conn: Conn) -> Option<Batch> {
        let batch = self.reads(conn)?.batch.take()?;
        self.readers.by_batch.remove(&batch.number);
        self.readers.by_deadline.remove(&(batch.deadline, conn));
        self.readers.ready.insert(conn);
        Some(batch)
    }
}
