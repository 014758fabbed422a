//! Checks that a burst only slows its sender. This follows a run without faults.
//!
//! The disks become slow, and a client makes more large calls than the servers may have unsynced.
//! All must be answered, and no shard may change its leader. In some runs one of three disks hangs
//! in the middle of the burst, and the other servers must then take over.
//!
//! In other runs the results are large. They must then wait in the workers, and not in the servers.

use crate::grid::{BURST, LARGE_RESULTS};
use crate::message::{Task, fields};
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{Checked, MS, SECOND, violated};
use chatroom_entity_protocol::limits::{LARGE_REPORT, MAX_UNLOGGED};
use chatroom_machine::Duration;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, DiskFault, Plan, PlanError};
use chatroom_sim::random::Choice;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const CALLS: u32 = 240;
/// The burst begins once no leader has changed for this long, so that they are balanced.
const CALM: u64 = 10 * SECOND;
/// The longest pause between two answers, which leaves time to notice a disk that hangs.
const MAX_PAUSE: u64 = 20 * SECOND;
const RECEIPT_TAG: &str = "receipt";
const CLIENT: Client = Client {
    host: Host(0),
    number: CLIENTS,
};

#[derive(Default)]
struct Supervisor {
    /// The numbers of the tasks that have not run.
    tasks: VecDeque<u64>,
    /// How many of its results have no receipt.
    unlogged: usize,
}

/// The client, and a supervisor at each server.
pub(crate) struct BurstCheck<'a> {
    kind: &'a str,
    hosts: u16,
    arguments: String,
    result: String,
    supervisors: BTreeMap<Client, Supervisor>,
    /// How many results they have sent.
    results: usize,
    choice: Choice,
    /// How many leaders had been elected at `progress_at`.
    elections: u64,
    progress_at: u64,
    heartbeat_at: u64,
    has_begun: bool,
    has_hung: bool,
    unanswered: BTreeSet<u32>,
}

impl<'a> BurstCheck<'a> {
    /// Returns `None` unless the plan asks for this check.
    pub(crate) fn of(plan: &Plan, kinds: &'a [String]) -> Result<Option<Self>, PlanError> {
        let size = BURST.get(plan)? as usize;
        let (arguments, result) = match LARGE_RESULTS.get(plan)? {
            0 => (size, 0),
            _ => (0, size),
        };
        Ok((size > 0).then(|| Self {
            kind: &kinds[0],
            hosts: plan.hosts,
            arguments: format!("{{\"text\":\"{}\"}}", "x".repeat(arguments)),
            result: format!("\"{}\"", "x".repeat(result)),
            supervisors: BTreeMap::new(),
            results: 0,
            choice: Choice::seed(plan.seed).on(BURST.name),
            elections: 0,
            progress_at: 0,
            heartbeat_at: 0,
            has_begun: false,
            has_hung: false,
            unanswered: (1..=CALLS).collect(),
        }))
    }

    /// Returns whether all calls have been answered.
    pub(crate) fn step(&mut self, network: &mut Network, now: u64) -> Checked<bool> {
        if now >= self.heartbeat_at {
            self.heartbeat_at = now + SECOND;
            for host in (0..self.hosts).map(Host) {
                let number = SUPERVISOR;
                let work = format!("work\twork\t4096\t{}", self.kind);
                network.send(Client { host, number }, work);
            }
        }
        if self.has_begun {
            self.check(network, now)?;
        } else if self.elections != network.elections {
            self.elections = network.elections;
            self.progress_at = now;
        } else if now > self.progress_at + CALM {
            self.begin(network, now);
        }
        for (client, message) in std::mem::take(&mut network.received) {
            if let Some(task) = Task::parse(&message) {
                let supervisor = self.supervisors.entry(client).or_default();
                supervisor.tasks.push_back(task.number);
            } else if message.starts_with(RECEIPT_TAG) {
                self.supervisors.entry(client).or_default().unlogged -= 1;
            } else if client == CLIENT {
                self.handle_reply(network, &message, now)?;
            }
        }
        self.run_tasks(network);
        Ok(self.unanswered.is_empty())
    }

    fn run_tasks(&mut self, network: &mut Network) {
        let result = &self.result;
        for (&client, supervisor) in &mut self.supervisors {
            while supervisor.unlogged * result.len() < MAX_UNLOGGED
                && let Some(task) = supervisor.tasks.pop_front()
            {
                self.results += 1;
                network.send(client, format!("done\t{task}\treturn\tok\t{result}"));
                if result.len() >= LARGE_REPORT {
                    supervisor.unlogged += 1;
                    network.send(client, format!("receipt\t{RECEIPT_TAG}\t{task}"));
                }
            }
        }
    }

    fn begin(&mut self, network: &mut Network, now: u64) {
        self.has_begun = true;
        self.progress_at = now;
        for host in 0..self.hosts {
            let choice = self.choice.on("disk").at(host.into());
            let delay = Duration::from_micros(choice.between(100 * MS, 300 * MS));
            let slow = Change::Disk(Host(host), DiskFault::Slow(delay));
            network.changes.push(slow);
        }
        for number in 1..=CALLS {
            self.call(network, number);
        }
    }

    fn check(&self, network: &Network, now: u64) -> Checked {
        if network.elections > self.elections && !self.has_hung {
            let text = "a shard has elected a leader during a burst, although nothing has failed";
            return violated("stable-leaders", text.into());
        }
        let answered = CALLS as usize - self.unanswered.len();
        let ahead = self.results.saturating_sub(answered) * self.result.len();
        // A supervisor stops only after the result that reaches its limit.
        let unlogged = MAX_UNLOGGED.next_multiple_of(self.result.len());
        // A result is unlogged, then waits for its confirmation, and then travels to the client. Each
        // stage may hold that much. After a takeover, calls run twice.
        if ahead > 3 * usize::from(self.hosts) * unlogged && !self.has_hung {
            let text = format!("{ahead} bytes of results wait in the servers");
            return violated("bounded", text);
        }
        if now > self.progress_at + MAX_PAUSE {
            let left = self.unanswered.len();
            let text = format!("{left} calls of a burst wait, and none was answered for 20 s");
            return violated("progress", text);
        }
        Ok(())
    }

    fn call(&self, network: &mut Network, number: u32) {
        let Self {
            kind, arguments, ..
        } = self;
        network.send(
            CLIENT,
            format!("call\t{number}\t{kind}\tk{number}\ttake\t{arguments}\tburst\t{number}\t1"),
        );
    }

    fn handle_reply(&mut self, network: &mut Network, message: &str, now: u64) -> Checked {
        let [tag, code, reason] = fields(message);
        let Ok(number) = tag.parse() else {
            return Ok(());
        };
        match code {
            "ok" => {
                self.unanswered.remove(&number);
                self.progress_at = now;
            }
            "pending" => self.call(network, number),
            "unavailable" | "uncertain" if self.has_hung => self.call(network, number),
            _ => {
                let text = format!("a call of a burst got `{code} {reason}`");
                return violated("progress", text);
            }
        }
        if self.hosts >= 3 && !self.has_hung && self.choice.on("hang").chance(500) {
            self.has_hung = true;
            let hang = Change::Disk(Host(self.hosts - 1), DiskFault::Hang(true));
            network.changes.push(hang);
        }
        Ok(())
    }
}
