//! Checks that servers do not idle beside a backlog. This follows a run without faults.
//!
//! Entities of one type send many messages to those of another, whose workers may come late. By then
//! a small quota has made the receivers hold the messages off. Large messages overflow their queues
//! instead. Once the workers are there, deliveries must not pause for long.

use crate::grid::BACKLOG;
use crate::message::{Task, fields};
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{Checked, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;

const SENDERS: u32 = 30;
/// How many messages each of them sends.
const WIDTH: u32 = 10;
/// The longest pause between two deliveries: a sender's interval between retransmissions, and slack.
const MAX_PAUSE: u64 = 2 * SECOND;

/// The client, and a supervisor at each server.
pub(crate) struct BacklogCheck<'a> {
    /// The sending type and the receiving one.
    kinds: &'a [String],
    hosts: u16,
    message_size: usize,
    /// When the receivers' workers come.
    served_from: u64,
    heartbeat_at: u64,
    called: u32,
    delivered: u32,
    progress_at: u64,
}

impl<'a> BacklogCheck<'a> {
    /// Returns `None` unless the plan asks for this check.
    pub(crate) fn of(plan: &Plan, kinds: &'a [String]) -> Result<Option<Self>, PlanError> {
        let message_size = BACKLOG.get(plan)? as usize;
        Ok((message_size > 0).then(|| Self {
            kinds,
            hosts: plan.hosts,
            message_size,
            served_from: Choice::seed(plan.seed).on("late").below(20 * SECOND),
            heartbeat_at: 0,
            called: 0,
            delivered: 0,
            progress_at: 0,
        }))
    }

    /// Takes the place of the run's clients and supervisors.
    pub(crate) fn begin(&mut self, network: &mut Network, now: u64) {
        network.reserve();
        // The leaders are elected meanwhile.
        self.heartbeat_at = now + 2 * SECOND;
        self.served_from += self.heartbeat_at;
        self.progress_at = self.served_from;
    }

    /// Returns whether all messages have been delivered.
    pub(crate) fn step(&mut self, network: &mut Network, now: u64) -> Checked<bool> {
        if now > self.progress_at + MAX_PAUSE {
            let left = SENDERS * WIDTH - self.delivered;
            return violated(
                "progress",
                format!("the servers have been idle for 2 s, while {left} messages wait"),
            );
        }
        if now >= self.heartbeat_at {
            self.heartbeat_at = now + SECOND / 10;
            let kinds = self.kinds[..1 + usize::from(now >= self.served_from)].join("\t");
            for host in (0..self.hosts).map(Host) {
                let number = SUPERVISOR;
                network.send(
                    Client { host, number },
                    format!("work\twork\t4096\t{kinds}"),
                );
            }
            self.call_next(network);
        }
        for (client, message) in std::mem::take(&mut network.received) {
            if let Some(task) = Task::parse(&message) {
                let effects = self.run(&task, now);
                network.send(
                    client,
                    format!("done\t{}\t{effects}return\tok\tnull", task.number),
                );
            } else if let ["spread", code, reason] = fields(&message)
                && code != "ok"
            {
                return violated(
                    "progress",
                    format!("a call that sends messages got `{code} {reason}`"),
                );
            }
        }
        Ok(self.delivered >= SENDERS * WIDTH)
    }

    fn call_next(&mut self, network: &mut Network) {
        let client = Client {
            host: Host(0),
            number: CLIENTS,
        };
        // A receiver checks its quota only against what it has applied, so small calls come in waves.
        let wave = if self.message_size > 1_000 {
            SENDERS
        } else {
            5
        };
        for _ in 0..wave.min(SENDERS - self.called) {
            self.called += 1;
            let Self { called, kinds, .. } = self;
            let kind = &kinds[0];
            network.send(
                client,
                format!("call\tspread\t{kind}\ts{called}\tspread\t{{}}\tspreader\t{called}\t1"),
            );
        }
    }

    /// Returns the effects of a handler.
    fn run(&mut self, task: &Task, now: u64) -> String {
        self.progress_at = self.progress_at.max(now);
        if task.call.target.handler != "spread" {
            self.delivered += 1;
            return String::new();
        }
        let kind = &self.kinds[1];
        let sender = &task.call.target.entity.key;
        let text = "x".repeat(self.message_size);
        let send = |number| {
            format!("send\t{kind}\t{sender}-{number}\ttake\t{{\"text\":\"{text}\"}}\t\t\t")
        };
        (0..WIDTH).map(send).collect()
    }
}
