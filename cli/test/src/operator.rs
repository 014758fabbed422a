//! The simulated operator, who reconfigures the servers, and takes and restores backups. Except for
//! resharding, it does one operation at a time, and tries one server after the other until that is
//! done.

use crate::feed::FEED;
use crate::grid::{Grid, QUOTA};
use crate::network::{BACKUPS, Network};
use crate::{MS, SECOND};
use chatroom_agents::backup::Manifest;
use chatroom_agents::{AgentSpec, Composition};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, DiskFault};
use std::collections::BTreeMap;

/// How long the operator waits for a reply, or for a change to begin.
const TIMEOUT: u64 = 2 * SECOND;
/// The pause before a backup or restore begins again after an error.
const BACKOFF: u64 = 300 * MS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Gives the grid the wanted agents and attributes.
    Configure,
    Backup,
    /// Restores the feed or a new grid, and waits for the reply to the request with this index.
    Restore(usize),
}

pub(crate) struct Operator<'a> {
    grid: &'a Grid,
    hosts: u16,
    wanted: Composition,
    operation: Option<Operation>,
    /// The server of the last attempt.
    host: Host,
    /// Whether that server had yet to hear of the feed when the restore began.
    is_outdated: bool,
    retry_at: u64,
    /// The manifest and the parts of the last backup.
    backup: Vec<Vec<u8>>,
    /// Whether the current backup or restore moves all agents to a new grid.
    relocates: bool,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(grid: &'a Grid, hosts: u16) -> Self {
        Self {
            grid,
            hosts,
            wanted: grid.composition.clone(),
            operation: None,
            host: Host(0),
            is_outdated: false,
            retry_at: 0,
            backup: Vec::new(),
            relocates: false,
        }
    }

    pub(crate) const fn is_busy(&self) -> bool {
        self.operation.is_some()
    }

    /// Asks one server once.
    pub(crate) fn reshard(&mut self, network: &mut Network, host: Host, kind: &str, shards: u16) {
        let mut agents = self.wanted.agents.iter_mut();
        if let Some(agent) = agents.find(|agent| agent.name == kind) {
            agent.shards = Some(shards.into());
        }
        self.apply(network, host);
    }

    pub(crate) fn set_feed(&mut self, is_present: bool) {
        self.wanted.agents.retain(|agent| agent.name != FEED);
        if is_present {
            self.wanted.agents.extend(self.grid.feed.clone());
        }
        self.begin(Operation::Configure);
    }

    /// Returns whether there is anything to do.
    pub(crate) fn lift_quota(&mut self, network: &Network) -> bool {
        for agent in &mut self.wanted.agents {
            agent.attributes.remove(QUOTA.name);
        }
        let begins = !self.is_busy() && !self.has_begun_change(network);
        if begins {
            self.begin(Operation::Configure);
        }
        begins
    }

    pub(crate) fn back_up(&mut self) {
        self.begin(Operation::Backup);
    }

    pub(crate) fn relocate(&mut self, network: &mut Network) {
        network.reserve();
        self.relocates = true;
        self.begin(Operation::Backup);
    }

    /// Starts all servers on empty disks, with the shards that the first grid began with.
    fn replace_grid(&mut self, network: &mut Network) {
        let hosts = (0..self.hosts).map(Host);
        let losses = hosts
            .clone()
            .map(|host| Change::Disk(host, DiskFault::Lose));
        network
            .changes
            .extend(losses.chain(hosts.map(Change::Start)));
        network.table = None;
        self.wanted = self.grid.composition.clone();
        self.begin(Operation::Restore(0));
    }

    fn end_restore(&mut self, network: &mut Network) {
        self.operation = None;
        self.relocates = false;
        network.is_reserved = false;
    }

    pub(crate) fn restore_feed(&mut self) {
        if self.restore_request(0).is_some() {
            self.begin(Operation::Restore(0));
        }
    }

    const fn begin(&mut self, operation: Operation) {
        self.operation = Some(operation);
        self.retry_at = 0;
    }

    fn apply(&self, network: &mut Network, host: Host) {
        // A late request must not undo the addition or removal of the feed.
        let table = network.table.as_ref().filter(|_| self.grid.feed.is_some());
        network.reconfigure(host, &self.wanted, table.map(|table| table.version()));
    }

    fn has_begun_change(&self, network: &Network) -> bool {
        let outline = |agents: &[AgentSpec]| {
            let agents = agents.iter().filter(|agent| !agent.name.starts_with('.'));
            agents
                .map(|agent| (agent.name.clone(), agent.attributes.clone()))
                .collect::<BTreeMap<_, _>>()
        };
        let table = network.table.as_ref();
        table.is_some_and(|table| {
            outline(&table.composition().agents) == outline(&self.wanted.agents)
        })
    }

    /// Continues the current operation.
    pub(crate) fn work(&mut self, network: &mut Network, now: u64) {
        for reply in std::mem::take(&mut network.backup_replies) {
            self.receive(network, &reply, now);
        }
        let (Some(operation), Some(table)) = (self.operation, network.table.clone()) else {
            return;
        };
        if operation == Operation::Configure && self.has_begun_change(network) {
            self.operation.take_if(|_| table.is_settled());
            return;
        }
        if now < self.retry_at {
            return;
        }
        network.close(self.client());
        self.host = Host((self.host.0 + 1) % self.hosts);
        if !network.is_running(self.host) {
            return;
        }
        self.retry_at = now + TIMEOUT;
        match operation {
            Operation::Configure => {
                // The servers may have refused to reshard, and would refuse the whole change.
                for current in table.composition().agents {
                    let mut agents = self.wanted.agents.iter_mut();
                    if let Some(agent) = agents.find(|agent| agent.name == current.name) {
                        agent.shards = current.shards;
                    }
                }
                self.apply(network, self.host);
            }
            Operation::Backup => {
                self.backup.clear();
                network.send(self.client(), "@grid backup");
            }
            Operation::Restore(_) => {
                let has_feed = self.wanted.agents.iter().any(|agent| agent.name == FEED);
                self.is_outdated = has_feed && !network.knows(self.host, FEED);
                self.continue_restore(network, 0);
            }
        }
    }

    const fn client(&self) -> Client {
        Client {
            host: self.host,
            number: BACKUPS,
        }
    }

    fn receive(&mut self, network: &mut Network, reply: &[u8], now: u64) {
        self.retry_at = now + TIMEOUT;
        match (self.operation, reply, reply.strip_prefix(b"part ")) {
            (Some(Operation::Backup), _, Some(part)) => {
                self.backup.push(part.into());
                network.send(self.client(), "@grid backup more");
            }
            (Some(Operation::Backup), b"done", _) if self.relocates => self.replace_grid(network),
            (Some(Operation::Backup), b"done", _) => self.operation = None,
            (Some(Operation::Restore(index)), b"ok", _) => {
                self.continue_restore(network, index + 1)
            }
            (Some(Operation::Restore(_)), b"done", _) => {
                let what = if self.relocates {
                    "restored a grid"
                } else {
                    "restored a type"
                };
                network.counts.hit(what);
                self.end_restore(network);
            }
            (Some(Operation::Restore(_)), ..) if self.is_final_refusal(reply) => {
                self.end_restore(network)
            }
            _ => self.retry_at = now + BACKOFF,
        }
    }

    /// Returns whether the feed is missing, has got new data first, or was restored by an earlier
    /// attempt. Like `chatroom restore`, the operator goes on if a server has yet to hear of the feed.
    fn is_final_refusal(&self, reply: &[u8]) -> bool {
        reply.starts_with(b"error rejected") && !self.is_outdated
    }

    fn continue_restore(&mut self, network: &mut Network, index: usize) {
        self.operation = Some(Operation::Restore(index));
        let request = self.restore_request(index);
        network.send(self.client(), request.expect("the restore has begun"));
    }

    /// Returns `None` if there is no backup with the feed.
    fn restore_request(&self, index: usize) -> Option<Vec<u8>> {
        let mut manifest = Manifest::read(self.backup.first()?)?;
        if !self.relocates {
            manifest = manifest.only(FEED)?;
        }
        Some(match self.backup.get(index) {
            Some(_) if index == 0 => [b"@grid restore begin ", &*manifest.to_bytes()].concat(),
            Some(part) => [b"@grid restore part ", &**part].concat(),
            None => b"@grid restore end".into(),
        })
    }
}
