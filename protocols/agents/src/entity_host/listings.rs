//! Lists or finds the keys of an entity type, by asking each shard for a page and merging the pages.

use super::Waiter;
use super::connections::Connections;
use super::finds::{Finding, encode_descriptions, query_for_descriptions};
use super::server::Server;
use crate::entities::buckets::entity_buckets;
use crate::entities::list_prefix;
use crate::event::Cx;
use crate::keys::BUCKETS;
use crate::query::{Query, QueryResult};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::reply::encode_keys;
use chatroom_entity_protocol::{Code, Failure, Filter};
use chatroom_store::{Scan, ScanPage};

/// How many listings a server runs at a time. Further ones get `unavailable`.
const MAX_LISTINGS: usize = 256;
/// For how many sweeps, one a second, a listing waits for its shards.
const MAX_SWEEPS: u32 = 5;

/// The open listings, by the batch number of their queries.
#[derive(Debug, Default)]
pub(super) struct Listings(BTreeMap<u64, Listing>);

#[derive(Debug)]
struct Listing {
    waiter: Waiter,
    pages: Pages,
    /// The key buckets that no shard has covered yet. One that is moving may stay uncovered.
    missing: BTreeSet<u16>,
    /// How many shards have yet to answer.
    awaited: usize,
    sweeps: u32,
}

impl Listing {
    fn new(waiter: &Waiter, pages: Pages, buckets: impl Iterator<Item = u16>) -> Self {
        Self {
            waiter: waiter.clone(),
            pages,
            missing: buckets.collect(),
            awaited: 0,
            sweeps: 0,
        }
    }
}

/// What the shards have answered so far.
#[derive(Debug)]
enum Pages {
    Keys(ScanPage),
    Found(Finding),
    Indexes(BTreeSet<Description>),
}

impl Listings {
    pub(super) fn list(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        agent: usize,
        filter: Filter,
        after: &str,
    ) -> Result<(), Failure> {
        let is_sharded = server.directory().agents[agent].is_sharded;
        let buckets = 0..if is_sharded { BUCKETS } else { 1 };
        let query = Query::Scan {
            scan: Scan {
                prefix: [list_prefix(filter)].into(),
                after: after.into(),
            },
            buckets: buckets.clone().collect(),
        };
        let listing = Listing::new(waiter, Pages::Keys(ScanPage::default()), buckets);
        self.start(cx, server, agent, listing, &query)
    }

    pub(super) fn find(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        agent: usize,
        finding: Finding,
    ) -> Result<(), Failure> {
        let buckets = entity_buckets(server.directory().agents[agent].is_sharded);
        let query = finding.query();
        let listing = Listing::new(waiter, Pages::Found(finding), buckets);
        self.start(cx, server, agent, listing, &query)
    }

    pub(super) fn indexes(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        agent: usize,
    ) -> Result<(), Failure> {
        let buckets = entity_buckets(server.directory().agents[agent].is_sharded);
        let listing = Listing::new(waiter, Pages::Indexes(BTreeSet::new()), buckets);
        self.start(cx, server, agent, listing, &query_for_descriptions())
    }

    fn start(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        agent: usize,
        mut listing: Listing,
        query: &Query,
    ) -> Result<(), Failure> {
        if self.0.len() == MAX_LISTINGS {
            let reason = format!("the server already lists keys for {MAX_LISTINGS} requests");
            return Err(Failure::new(Code::Unavailable, reason));
        }
        let agent = &server.directory().agents[agent];
        let groups = server.directory().groups_of(agent.id);
        listing.awaited = groups.len();
        self.0.insert(server.query(cx, groups, query), listing);
        Ok(())
    }

    /// Adds a shard's result to the listing with the number `batch`, if there is one.
    pub(super) fn handle_page(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        batch: u64,
        result: &QueryResult,
    ) {
        let Some(listing) = self.0.get_mut(&batch) else {
            return;
        };
        listing.awaited -= 1;
        // Two shards may both report a bucket that has moved between their reads.
        if let QueryResult::Pairs { buckets, .. } | QueryResult::Found { buckets, .. } = result
            && buckets
                .iter()
                .all(|bucket| listing.missing.contains(bucket))
        {
            match (&mut listing.pages, result) {
                (Pages::Keys(keys), QueryResult::Pairs { page, .. }) => keys.merge(page),
                (Pages::Found(found), QueryResult::Found { findings, .. }) => found.merge(findings),
                (Pages::Indexes(all), QueryResult::Found { findings, .. }) => {
                    all.extend(findings.descriptions.iter().cloned());
                }
                _ => return,
            }
            for bucket in buckets {
                listing.missing.remove(bucket);
            }
        }
        if listing.awaited == 0 || listing.missing.is_empty() {
            self.finish(cx, connections, batch);
        }
    }

    fn finish(&mut self, cx: &mut Cx<'_>, connections: &mut Connections, batch: u64) {
        let Listing {
            waiter,
            pages,
            missing,
            ..
        } = self.0.remove(&batch).expect("it is open");
        if !missing.is_empty() {
            let reason = "a shard has not answered, or keys are moving between shards";
            return connections.fail(cx, &waiter, &Failure::new(Code::Unavailable, reason));
        }
        match pages {
            Pages::Keys(page) => {
                let pairs = page.pairs().iter().map(|(key, detail)| (&**key, &**detail));
                connections.answer(cx, &waiter, encode_keys(pairs));
            }
            Pages::Indexes(all) => connections.answer(cx, &waiter, encode_descriptions(&all)),
            Pages::Found(finding) => match finding.result() {
                Ok(result) => connections.answer(cx, &waiter, result),
                Err(failure) => connections.fail(cx, &waiter, &failure),
            },
        }
    }

    pub(super) fn sweep(&mut self, cx: &mut Cx<'_>, connections: &mut Connections) {
        let expired = self.0.iter_mut().filter_map(|(batch, listing)| {
            listing.sweeps += 1;
            (listing.sweeps >= MAX_SWEEPS).then_some(*batch)
        });
        for batch in expired.into_iter().collect::<Vec<_>>() {
            self.finish(cx, connections, batch);
        }
    }
}
