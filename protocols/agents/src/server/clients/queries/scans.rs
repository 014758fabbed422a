//! Scans a sharded key-value store. Its keys are hashed to buckets, each of which one replica group
//! holds. The server asks each group for a page of the keys in its buckets, and merges the pages.
//!
//! Every bucket is read exactly once, after a read index of the group that holds it. A bucket that
//! is moving is asked for again. So each key is read linearizably, but not all at the same moment.

use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::keys::{BUCKETS, GroupId};
use crate::message::Endpoint;
use crate::query::{Query, QueryResult};
use crate::reply::Reply;
use crate::request_tracker::reads::{ReadKind, ShardedScan};
use crate::server::clients::Clients;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_machine::Conn;
use chatroom_store::ScanPage;

impl Clients<'_> {
    /// Queues a request if it is a scan of a sharded store, and returns whether it is.
    pub(crate) fn queue_scan(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        agent: usize,
        message: &[u8],
    ) -> bool {
        let entry = &self.groups.directory.table.agents[agent];
        if let Some(scan) = self.groups.directory.sharded_scan(agent, message) {
            let scan = ShardedScan {
                agent: entry.id,
                scan,
                page: ScanPage::default(),
                missing: (0..BUCKETS).collect(),
            };
            self.tracker
                .push_read(client, ReadKind::Scan(scan.into()), message.len());
            self.throttle(cx);
            return true;
        }
        false
    }

    pub(super) fn start_scan(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let reads = &self.tracker.clients[&client].reads;
        let ReadKind::Scan(state) = &reads.queue[0].kind else {
            return;
        };
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for &bucket in &state.missing {
            let group = self.groups.group_of(Endpoint::Agent(BucketAddress {
                agent: state.agent,
                bucket,
            }));
            if let Some(group) = group.filter(|group| self.groups.leaders[*group].is_some()) {
                by_group.entry(group).or_default().push(bucket);
            }
        }
        if by_group.is_empty() {
            return self.retry_read(cx, client);
        }
        let awaited = by_group
            .keys()
            .map(|group| self.groups.directory.group(*group).id)
            .collect();
        let scan = state.scan.clone();
        let deadline = self.batch_deadline(cx.now(), reads.failing_since);
        let batch = self.tracker.begin_batch(client, awaited, deadline);
        for (group, buckets) in by_group {
            self.send_query(
                cx,
                group,
                batch,
                Query::Scan {
                    scan: scan.clone(),
                    buckets,
                },
            );
        }
    }

    pub(super) fn handle_scan_result(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        group: GroupId,
        result: QueryResult,
    ) {
        let Some(reads) = self.tracker.reads(client) else {
            return;
        };
        let (ReadKind::Scan(state), Some(batch)) = (&mut reads.queue[0].kind, &mut reads.batch)
        else {
            return;
        };
        batch.awaited.retain(|awaited| *awaited != group);
        if let QueryResult::Pairs { page, buckets } = result
            && !buckets.is_empty()
        {
            state.page.merge(&page);
            for bucket in buckets {
                state.missing.remove(&bucket);
            }
            reads.failing_since = None;
        }
        if state.missing.is_empty() {
            let reply = Reply::text(state.page.to_reply(cx.is_framed(client)));
            self.finish_read(cx, client, reply);
        } else if batch.awaited.is_empty() {
            self.retry_read(cx, client);
        }
    }
}
