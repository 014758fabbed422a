//! Lists the keys of an entity type, by asking each shard for a page and merging the pages.

use super::{EntityHost, Waiter};
use crate::entities::list_prefix;
use crate::keys::BUCKETS;
use crate::query::{Query, QueryResult};
use crate::server::{Agents, Cx};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use chatroom_entity_protocol::{Code, Failure, Filter};
use chatroom_store::{Scan, ScanPage};

/// How many listings a server runs at a time. Further ones get `unavailable`.
const MAX_LISTINGS: usize = 256;
/// For how many checks, one a second, a listing waits for its shards.
const MAX_SWEEPS: u32 = 5;

/// The open listings, by the batch number of their queries.
pub(super) type Listings = BTreeMap<u64, Listing>;

#[derive(Debug)]
pub(super) struct Listing {
    waiter: Waiter,
    page: ScanPage,
    /// The key buckets that no shard has covered yet. One that is moving may stay uncovered.
    missing: BTreeSet<u16>,
    /// How many shards have yet to answer.
    awaited: usize,
    sweeps: u32,
}

impl Agents {
    pub(super) fn start_listing(
        &mut self,
        cx: &mut Cx<'_>,
        waiter: &Waiter,
        agent: usize,
        filter: Filter,
        after: &str,
    ) -> Result<(), Failure> {
        let prefix = list_prefix(filter);
        if self.entities.listings.len() == MAX_LISTINGS {
            let reason = format!("the server already lists keys for {MAX_LISTINGS} requests");
            return Err(Failure::new(Code::Unavailable, reason));
        }
        let agent = &self.directory.agents[agent];
        let buckets = 0..if agent.is_sharded { BUCKETS } else { 1 };
        let (groups, batch) = (
            self.directory.groups_of(agent.id),
            self.gateway.readers.next_batch(),
        );
        let listing = Listing {
            waiter: waiter.clone(),
            page: ScanPage::default(),
            missing: buckets.clone().collect(),
            awaited: groups.len(),
            sweeps: 0,
        };
        self.entities.listings.insert(batch, listing);
        let query = Query::Scan {
            scan: Scan {
                prefix: [prefix].into(),
                after: after.into(),
            },
            buckets: buckets.collect(),
        };
        for group in groups {
            self.send_query(cx, group, batch, query.clone());
        }
        Ok(())
    }
}

impl EntityHost {
    /// Adds a shard's result to the listing with the number `batch`, if there is one.
    pub(in crate::server) fn handle_page(
        &mut self,
        cx: &mut Cx<'_>,
        batch: u64,
        result: &QueryResult,
    ) {
        let Some(listing) = self.listings.get_mut(&batch) else {
            return;
        };
        listing.awaited -= 1;
        // Two shards may both report a bucket that has moved between their reads.
        if let QueryResult::Pairs { page, buckets } = result
            && buckets
                .iter()
                .all(|bucket| listing.missing.contains(bucket))
        {
            listing.page.merge(page);
            for bucket in buckets {
                listing.missing.remove(bucket);
            }
        }
        if listing.awaited == 0 || listing.missing.is_empty() {
            self.finish_listing(cx, batch);
        }
    }

    fn finish_listing(&mut self, cx: &mut Cx<'_>, batch: u64) {
        let Listing {
            waiter,
            page,
            missing,
            ..
        } = self.listings.remove(&batch).expect("it is open");
        if missing.is_empty() {
            let pairs = page
                .pairs()
                .iter()
                .flat_map(|(key, detail)| [&**key, detail]);
            let fields = Vec::from_iter([b"ok".as_slice()].into_iter().chain(pairs));
            self.answer(cx, &waiter, fields.join(&b'\t'));
        } else {
            let reason = "a shard has not answered, or keys are moving between shards";
            self.answer(
                cx,
                &waiter,
                Failure::new(Code::Unavailable, reason).to_result(),
            );
        }
    }

    pub(super) fn expire_listings(&mut self, cx: &mut Cx<'_>) {
        let expired = self.listings.iter_mut().filter_map(|(batch, listing)| {
            listing.sweeps += 1;
            (listing.sweeps >= MAX_SWEEPS).then_some(*batch)
        });
        for batch in Vec::from_iter(expired) {
            self.finish_listing(cx, batch);
        }
    }
}
