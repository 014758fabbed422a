//! What the page knows about a grid's agents: their placement, requests and reconfiguration.

use super::judge::Judge;
use super::proposal::Proposal;
use super::requests::Requests;
use crate::server::{Server, Status};
use chatroom_agents::Table;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many groups and agents the page shows. A server's status names no more.
const MAX_SHOWN: usize = 200;
/// Clocks drift apart by less than one part in so many.
const DRIFT: i64 = 10_000;

/// What the page knows of a grid's agents, besides the status of each server.
#[derive(Debug, Default)]
pub(crate) struct Composed {
    /// The table and the clock of each server that is traced.
    pub(super) tables: BTreeMap<usize, Arc<Table>>,
    pub(super) clocks: BTreeMap<usize, Clock>,
    /// Why servers are not traced.
    pub(super) refusal: Option<String>,
    pub(super) requests: Requests,
    pub(super) proposal: Option<Proposal>,
    pub(super) judge: Option<Judge>,
    pub(super) has_traffic: bool,
    /// The members of the last frames.
    pub(super) shown: Map<String, Value>,
}

/// How a server's clock relates to that of the page (Cristian 1989). All times are microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// What must be added to its times, and by how much that may be wrong.
    pub(super) offset: i64,
    pub(super) error: i64,
    /// When this was measured.
    pub(super) at: i64,
}

impl Composed {
    /// Ensures that a message which the user sends through `server` appears in the request list.
    pub(crate) fn expect_request(&mut self, server: usize, message: &str) {
        self.requests.expect(server, message);
    }

    /// Returns the latest table.
    pub(super) fn table(&self) -> Option<&Table> {
        let tables = self.tables.values().map(|it| &**it);
        tables.max_by_key(|it| it.version())
    }

    /// Notes that a server's clock was read between two times of the page.
    pub(super) fn read_clock(&mut self, id: usize, read: i64, (asked, at): (i64, i64)) {
        let error = (at - asked) / 2;
        let is_better = |old: &Clock| error <= old.error + (at - old.at) / DRIFT;
        if self.clocks.get(&id).is_none_or(is_better) {
            let offset = asked + error - read;
            self.clocks.insert(id, Clock { offset, error, at });
        }
    }

    /// Returns the groups as `[NAME, LEADER, HOSTS, VOTERS, IS_CHANGING]`.
    pub(super) fn groups(&self, servers: &[Server]) -> Vec<Value> {
        let mut known = BTreeMap::<&str, (Option<usize>, Vec<usize>)>::new();
        for (id, server) in servers.iter().enumerate() {
            for (name, leads) in &server.agents {
                let (leader, hosts) = known.entry(name).or_default();
                hosts.push(id);
                if *leads && server.status == Status::Up {
                    *leader = Some(id);
                }
            }
        }
        let Some(table) = self.table() else {
            let groups = known.into_iter().take(MAX_SHOWN);
            let group = |(name, (leader, hosts))| json!([name, leader, hosts, hosts, false]);
            return groups.map(group).collect();
        };
        let groups = table.placements().take(MAX_SHOWN).map(|it| {
            let leader = known.get(&*it.name).and_then(|(leader, _)| *leader);
            json!([it.name, leader, it.hosts, it.voters, it.is_changing])
        });
        groups.collect()
    }

    /// Describes the table, or why it is unknown.
    pub(super) fn describe(&self) -> Value {
        let Some(table) = self.table() else {
            return json!({ "refusal": self.refusal });
        };
        let wanted = table.composition();
        let agents = wanted.agents.iter().take(MAX_SHOWN).map(|it| {
            json!({
                "name": it.name, "type": it.kind, "voters": it.voters, "shards": it.shards,
                "routes": it.routes, "durable": it.durable,
            })
        });
        json!({
            "version": table.version(), "zones": wanted.zones, "agents": Value::from_iter(agents),
            "traced": Vec::from_iter(self.tables.keys()),
            "omitted": table.placements().count().saturating_sub(MAX_SHOWN),
        })
    }
}
