//! Checks that no query starves. This follows a run, whose faults have then ended.
//!
//! A client asks a slow query, and on the same connection one that always wants a retry. It does
//! what the protocol allows: after `unavailable`, it takes all its requests to the next server.
//! The slow query must get its result all the same.

use crate::clients::BACKOFF;
use crate::message::{Address, Task, fields};
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{Checked, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::Change;

/// The handlers, which are also the tags and client ids of their calls.
const SLOW: &str = "slow";
const RETRYING: &str = "retrying";
/// The other query is retried several times meanwhile.
const SLOW_RUN: u64 = SECOND;
/// Leaves time to pass over a server that stays cut off.
const DEADLINE: u64 = 20 * SECOND;

/// The client, and the supervisor of the server that it uses.
pub(crate) struct StarvationCheck {
    entity: Address,
    hosts: u16,
    host: Host,
    deadline: u64,
    connect_at: Option<u64>,
    /// The number of the slow query's task, and when that ends.
    running: Option<(u64, u64)>,
    runs: u32,
}

impl StarvationCheck {
    /// Takes the place of the run's clients and supervisors.
    pub(crate) fn new(network: &mut Network, entity: Address, hosts: u16, now: u64) -> Self {
        network.reserve();
        Self {
            entity,
            hosts,
            host: Host(0),
            deadline: now + DEADLINE,
            connect_at: Some(now + BACKOFF),
            running: None,
            runs: 0,
        }
    }

    /// Returns whether the slow query has its result.
    pub(crate) fn step(&mut self, network: &mut Network, now: u64) -> Checked<bool> {
        if now > self.deadline {
            let Self { entity, runs, .. } = self;
            let text = format!(
                "a query of {entity} has begun {runs} times and has no result, beside one that retries"
            );
            return violated("no-starvation", text);
        }
        let supervisor = self.client(SUPERVISOR);
        if self.connect_at.take_if(|at| *at <= now).is_some() {
            self.connect(network);
        }
        let is_connected = |number| network.connection(self.client(number)).is_some();
        let mut must_leave = !is_connected(SUPERVISOR) || !is_connected(CLIENTS);
        for (_, message) in std::mem::take(&mut network.received) {
            match fields(&message) {
                _ if must_leave => {}
                [SLOW, "ok", _] => return Ok(true),
                ["declare", "ok", _] => {
                    self.call(network, SLOW);
                    self.call(network, RETRYING);
                }
                [handler, "pending", _] => self.call(network, handler),
                [_, "unavailable" | "uncertain", _] => must_leave = true,
                _ => self.handle_task(network, &message, now),
            }
        }
        if must_leave && self.connect_at.is_none() {
            network.reserve();
            self.running = None;
            self.host = Host((self.host.0 + 1) % self.hosts);
            self.connect_at = Some(now + BACKOFF);
        }
        if let Some((task, _)) = self.running.take_if(|(_, end)| *end <= now) {
            network.send(supervisor, format!("done\t{task}\treturn\tok\t0"));
        }
        Ok(false)
    }

    const fn client(&self, number: u8) -> Client {
        Client {
            host: self.host,
            number,
        }
    }

    fn connect(&self, network: &mut Network) {
        if !network.is_running(self.host) {
            return network.changes.push(Change::Start(self.host));
        }
        let kind = &self.entity.kind;
        let supervisor = self.client(SUPERVISOR);
        network.send(supervisor, format!("work\twork\t4096\t{kind}"));
        network.send(
            supervisor,
            format!("declare\tdeclare\t{kind}\t{SLOW} {RETRYING}"),
        );
        network.send(self.client(CLIENTS), "ping\tping");
    }

    fn call(&self, network: &mut Network, handler: &str) {
        let Address { kind, key } = &self.entity;
        let call = format!("call\t{handler}\t{kind}\t{key}\t{handler}\t{{}}\t{handler}\t1\t1");
        network.send(self.client(CLIENTS), call);
    }

    /// Other tasks, such as those of schedules, get no report.
    fn handle_task(&mut self, network: &mut Network, message: &str, now: u64) {
        let Some(task) = Task::parse(message) else {
            return;
        };
        if task.call.target.handler == SLOW {
            self.runs += 1;
            self.running = Some((task.number, now + SLOW_RUN));
        } else if task.call.target.handler == RETRYING {
            network.send(
                self.client(SUPERVISOR),
                format!("again\t{}\tnot yet", task.number),
            );
        }
    }
}
