//! What the web UI knows about a grid's agents: their placement, requests and reconfiguration.
//!
//! The *placement table* is the grid's own record of where the agents' replicas are.

use super::checker::Checker;
use super::proposal::Proposal;
use super::requests::Requests;
use crate::server::{Server, Status};
use chatroom_agents::Table;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of replication groups and agents in the UI. A server's status has the same
/// limit.
const MAX_SHOWN: usize = 200;
/// Clocks are assumed to drift apart by less than one microsecond in this many (100 ppm).
const DRIFT: i64 = 10_000;

/// What the web UI knows of a grid's agents, besides the status of each server.
#[derive(Debug, Default)]
pub(crate) struct AgentsState {
    /// The placement table that each traced server last reported.
    pub(super) tables: BTreeMap<usize, Arc<Table>>,
    pub(super) clocks: BTreeMap<usize, Clock>,
    /// The error with which a server refused to be traced.
    pub(super) refusal: Option<String>,
    pub(super) requests: Requests,
    pub(super) proposal: Option<Proposal>,
    pub(super) checker: Option<Checker>,
    pub(super) has_traffic: bool,
    /// The last value sent for each JSON field of a frame, so that unchanged fields can be omitted.
    pub(super) shown: Map<String, Value>,
}

/// How a server's clock relates to that of the web UI (Cristian 1989). All times are microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// Add this to a server's time to get the web UI's time, which is accurate to within `error`.
    pub(super) offset: i64,
    pub(super) error: i64,
    /// When this was measured.
    pub(super) at: i64,
}

impl AgentsState {
    /// Ensures that a message which the user sends through `server` appears in the request list.
    pub(crate) fn expect_request(&mut self, server: usize, message: &str) {
        self.requests.expect(server, message);
    }

    /// Returns the newest requests that contain every word of `filter`, and that began by the time
    /// `until`, in microseconds.
    pub(crate) fn find_requests(&self, filter: &str, until: i64) -> Value {
        self.requests.find(filter, until)
    }

    /// Returns the newest placement table that any server has reported.
    pub(super) fn table(&self) -> Option<&Table> {
        let tables = self.tables.values().map(|table| &**table);
        tables.max_by_key(|table| table.version())
    }

    /// Records that server `id`'s clock showed `read` between the web UI's times `asked` and `at`,
    /// unless the previous estimate is more accurate.
    pub(super) fn read_clock(&mut self, id: usize, read: i64, asked: i64, at: i64) {
        let error = (at - asked) / 2;
        let is_better = |old: &Clock| error <= old.error + (at - old.at) / DRIFT;
        if self.clocks.get(&id).is_none_or(is_better) {
            let offset = asked + error - read;
            self.clocks.insert(id, Clock { offset, error, at });
        }
    }

    /// Returns up to `MAX_SHOWN` replication groups, each as
    /// `[NAME, LEADER, HOSTS, VOTERS, IS_CHANGING]`. `HOSTS` are the ids of the servers with a
    /// replica.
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
        let groups = table.placements().take(MAX_SHOWN).map(|group| {
            let leader = known.get(&*group.name).and_then(|(leader, _)| *leader);
            json!([
                group.name,
                leader,
                group.hosts,
                group.voters,
                group.is_changing
            ])
        });
        groups.collect()
    }

    /// Returns the placement table as JSON, or the reason why it is unavailable.
    pub(super) fn describe(&self) -> Value {
        let Some(table) = self.table() else {
            return json!({ "refusal": self.refusal });
        };
        let wanted = table.composition();
        let agents = wanted.agents.iter().take(MAX_SHOWN).map(|agent| {
            json!({
                "name": agent.name, "type": agent.kind, "voters": agent.voters, "shards": agent.shards,
                "routes": agent.routes, "durable": agent.durable,
            })
        });
        json!({
            "version": table.version(), "zones": wanted.zones, "agents": agents.collect::<Value>(),
            "traced": self.tables.keys().collect::<Vec<_>>(),
            "omitted": table.placements().count().saturating_sub(MAX_SHOWN),
        })
    }
}
