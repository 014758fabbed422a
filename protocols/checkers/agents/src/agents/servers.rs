//! Checks where replicas and leaders end up after an operator has added and removed servers.
//!
//! A *group* is the replicas that share one log. The *table* is the grid's replicated record of
//! where all replicas are.

use super::faults::Faults;
use chatroom_agents::{AgentsEvent, Placement, Table};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Property: once a change is complete, the servers that it removed have no replicas.
const DRAINED: &str = "drained";
/// Property: in a quiet grid, leaders stay where they are, and the leader of each group leads at
/// most one group more than any other voter of that group does.
const BALANCED: &str = "balanced";

/// How long after the last fault or reconfiguration leaders may still move.
pub(super) const SETTLING: Duration = Duration::from_millis(10_000);

/// A server's answer to `status`.
#[derive(Debug)]
struct Status {
    leads: Vec<String>,
    step: u64,
    at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Servers {
    /// The latest table, and when it appeared.
    table: Arc<Table>,
    changed_at: Instant,
    /// The step and time of the last election in any group.
    last_election: (u64, Instant),
    /// The last status of each server. Events can't tell who leads: of two candidates that win
    /// together, the one that is deposed may report last.
    statuses: BTreeMap<u32, Status>,
    /// The servers that the operator's last request lists, without those that it removes.
    wanted: Vec<u32>,
    /// The step at which the operator read that this request was accepted, and the table version.
    applied: Option<(u64, u64)>,
}

impl Servers {
    pub(super) fn client_sent(&mut self, line: &str) {
        let number = |prefix| line.strip_prefix(prefix)?.parse::<u32>().ok();
        if let Some(count) = number("@grid want servers ") {
            self.wanted = (0..count).collect();
            self.applied = None;
        } else if let Some(removed) = number("@grid want remove ") {
            self.wanted.retain(|server| *server != removed);
        }
    }

    pub(super) fn client_received(&mut self, step: u64, at: Instant, server: u32, line: &str) {
        if let Some(Ok(version)) = line.strip_prefix("applied ").map(str::parse) {
            self.applied = Some((step, version));
        } else if let Some((_, rest)) = line.split_once(" leads=[")
            && let Some((names, _)) = rest.split_once(']')
        {
            let leads = names.split_terminator(',').map(String::from).collect();
            self.statuses.insert(server, Status { leads, step, at });
        }
    }

    pub(super) fn emitted(&mut self, step: u64, at: Instant, event: &AgentsEvent) {
        match event {
            AgentsEvent::Leading { .. } => self.last_election = (step, at),
            AgentsEvent::Table(table) if table.version() > self.table.version() => {
                self.table = Arc::clone(table);
                self.changed_at = at;
            }
            _ => {}
        }
    }

    pub(super) fn check_end(
        &self,
        end: Instant,
        faults: &Faults,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        if !self.table.is_settled() {
            return Ok(());
        }
        self.check_drained(counts)?;
        let disturbances = faults.transitions().filter(|at| *at <= end);
        let settled_at = disturbances.fold(self.changed_at, Instant::max) + SETTLING;
        if settled_at < end {
            self.check_balance(settled_at, counts)?;
        }
        Ok(())
    }

    fn check_drained(&self, counts: &mut Sometimes) -> Result<(), Violation> {
        let is_complete = |(_, version): &(u64, u64)| *version < self.table.version();
        let Some((step, _)) = self
            .applied
            .filter(is_complete)
            .filter(|_| !self.wanted.is_empty())
        else {
            return Ok(());
        };
        counts.hit("changed the set of servers");
        self.table.placements().try_for_each(|group| {
            let name = group.name;
            let hosts = group.hosts;
            let wanted = &self.wanted;
            let is_drained = hosts.iter().all(|host| wanted.contains(host));
            Violation::unless(is_drained, DRAINED, [step], || {
                format!(
                    "{name} has replicas on {hosts:?}, though the operator kept only {wanted:?}"
                )
            })
        })
    }

    fn check_balance(&self, settled_at: Instant, counts: &mut Sometimes) -> Result<(), Violation> {
        let (step, at) = self.last_election;
        Violation::unless(at <= settled_at, BALANCED, [step], || {
            format!("a leader changed at {at}, more than {SETTLING} after the last fault or change")
        })?;
        for Placement { name, voters, .. } in self.table.placements() {
            let statuses = self
                .statuses
                .iter()
                .filter(|(server, status)| voters.contains(server) && status.at >= settled_at);
            let Some((leader, own)) = statuses
                .clone()
                .find(|(_, status)| status.leads.contains(&name))
            else {
                continue;
            };
            counts.hit("checked the balance of leaders");
            for (voter, other) in statuses {
                let more = own.leads.len();
                let fewer = other.leads.len();
                Violation::unless(more < fewer + 2, BALANCED, [own.step, other.step], || {
                    format!(
                        "server {leader} leads {more} groups, among them {name}, whose voter {voter} leads {fewer}"
                    )
                })?;
            }
        }
        Ok(())
    }
}
