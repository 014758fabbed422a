//! Generates the plans of scenarios, which each stress one guarantee of agents. Most of these plans
//! have a few faults that are seconds apart: between the dense faults of other plans no lock
//! expires undisturbed, and the checker can demand little availability.

mod cuts;
mod flaps;
mod reads;
mod retries;
mod servers;

use super::{DEPLOYS, LAG, MAX_MESSAGE, SCENARIO, Scenario, VARIANT};
use crate::agents::generate::GREETING;
use chatroom_core::MASTERS;
use chatroom_machine::{Instant, ListenerId};
use chatroom_sim::generate::{
    Commands, END, Families, FaultModel, MS, PlanBuilder, Profile, Shares, WARM_UP, add_fault,
    generate_for,
};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, CrashMode, DiskFault, Plan};
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;

/// A workload without requests, used to generate only faults. The scenario adds its own clients.
struct OnlyFaults;

impl Commands for OnlyFaults {
    const NAME: &'static str = SCENARIO;
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares::LONG_RUNS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            early_faults: false,
            has_volumes: true,
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, _: Choice, _: u64) -> Vec<u8> {
        Vec::new()
    }

    fn add_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}

    fn add_final_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}
}

impl Scenario {
    pub(in crate::agents) fn plan(self, seed: u64, profile: Profile) -> Plan {
        let choice = Choice::seed(seed).on(self.name());
        // A flood needs a server without replicas, and one for the agent that is down.
        let hosts = if self == Self::Flood {
            5
        } else if self == Self::Cuts {
            choice.on("hosts").between(3, 5) as u16
        } else {
            3 + u16::from(self == Self::Servers) + u16::from(choice.on("hosts").chance(300))
        };
        let mut families = Families::of(Profile::Calm, choice);
        let mut plan = generate_for(hosts, seed, profile, |_, drawn, _| {
            families = drawn;
            OnlyFaults
        })
        .plan;
        plan.events.retain(|event| event.change.client().is_none());
        let mut script = Script {
            plan,
            agents: Vec::new(),
        };
        script.note("protocol", "agents");
        script.note("profile", profile);
        script.note(SCENARIO, self.name());
        script.note(VARIANT, choice.on("variant").below(1_000_000));
        if choice.on("sparse").chance(700) {
            script.spread_faults(families, choice.on("faults"));
        }
        match self {
            Self::Reads => {
                let goal = self.composition(&script.plan);
                script.add_reads(goal, choice);
            }
            Self::Cuts => script.add_cuts(families, choice),
            Self::Flaps => script.add_flaps(choice),
            Self::Locks => script.add_locks(choice),
            Self::Retries => script.add_retries(choice),
            Self::Keys => script.add_keys(families, choice),
            Self::Servers => script.add_server_changes(families, choice),
            Self::Flood => script.add_flood(families, choice),
            Self::Deploy => script.add_payments(choice),
        }
        script.connect_clients()
    }
}

/// A plan under construction. Times are in microseconds.
struct Script {
    plan: Plan,
    /// The agent of each client number, so that no reply waits behind another agent's.
    agents: Vec<&'static str>,
}

impl Script {
    fn note(&mut self, name: &str, value: impl ToString) {
        self.plan.notes.insert(name.into(), value.to_string());
    }

    fn push(&mut self, at: u64, change: Change) {
        self.plan.push(Instant::from_micros(at), change);
    }

    fn host(&self, choice: Choice) -> Host {
        Host(choice.on("host").below(self.plan.hosts.into()) as u16)
    }

    /// Draws the time of a request: from the middle of the warm-up to the middle of the quiet
    /// period after all faults have ended.
    fn moment(&self, choice: Choice) -> u64 {
        choice
            .on("at")
            .between(WARM_UP / 2, self.plan.phases.heal.as_micros() + END / 2)
    }

    /// Sends lines to an agent through any server.
    fn say(&mut self, at: u64, choice: Choice, agent: &'static str, lines: &str) {
        let known = self.agents.iter().position(|known| *known == agent);
        let number = known.unwrap_or(self.agents.len()) as u8;
        self.agents.extend(known.is_none().then_some(agent));
        let client = Client {
            host: self.host(choice),
            number,
        };
        self.push(
            at,
            Change::Say(client, format!("agent {agent}\n{lines}\n").into()),
        );
    }

    /// Sorts the plan, and connects each client before its first request to an incarnation (one
    /// run) of its server.
    fn connect_clients(mut self) -> Plan {
        let mut events = std::mem::take(&mut self.plan.events);
        events.sort_by_key(|event| event.at);
        let mut connected = BTreeMap::new();
        for event in events {
            if let Change::Start(started) = event.change {
                connected.retain(|_, host| *host != started);
            } else if let Some(client) = event.change.client()
                && connected.insert(client, client.host).is_none()
            {
                self.plan.push(event.at, Change::Open(client, MASTERS));
                self.plan
                    .push(event.at, Change::Say(client, GREETING.into()));
            }
            self.plan.events.push(event);
        }
        self.plan
    }

    /// Replaces the plan's faults by a few, one after the other.
    fn spread_faults(&mut self, families: Families, choice: Choice) {
        self.plan
            .events
            .retain(|event| event.at.as_micros() < WARM_UP);
        let mut at = WARM_UP;
        for round in 0..choice.on("count").between(2, 5) {
            let choice = choice.at(round);
            let pause = if choice.on("soon").chance(400) {
                500
            } else {
                6_000
            };
            at += choice.on("pause").below(pause * MS);
            let end = at + choice.on("length").between(50 * MS, 4_000 * MS);
            add_fault(&mut self.plan, families, at..end, choice);
            at = end;
        }
        // A server that was still shutting down has missed its start.
        at += 1_500 * MS;
        for host in 0..self.plan.hosts {
            self.push(at, Change::Start(Host(host)));
        }
        let phases = &mut self.plan.phases;
        [phases.trouble, phases.heal, phases.end] = [at, at, at + END].map(Instant::from_micros);
    }

    fn add_locks(&mut self, choice: Choice) {
        // With few requests the logs are idle for seconds, and only their clocks move.
        for lock in 0..choice.on("count").between(4, 24) {
            let choice = choice.at(lock);
            let agents = [
                "locks",
                "locks",
                "broker",
                "volatile-locks",
                "volatile-store",
            ];
            let agent = agents[choice.on("agent").below(agents.len() as u64) as usize];
            let millis = choice.on("time").between(200, 6_000);
            let line = match agent {
                "volatile-store" => format!("lease {millis}"),
                _ => format!("lock door{lock} {millis}"),
            };
            let first = self.moment(choice);
            let just_before_end = first + (millis - choice.on("early").between(20, 200)) * MS;
            for (number, at) in (0..).zip([first, just_before_end, self.moment(choice.on("again"))])
            {
                if at < self.plan.phases.end.as_micros() {
                    self.say(at, choice.at(number), agent, &line);
                }
            }
        }
    }

    fn add_keys(&mut self, families: Families, choice: Choice) {
        if families.crash {
            let at = choice
                .on("loss")
                .between(WARM_UP, self.plan.phases.heal.as_micros());
            self.push(at, Change::Disk(self.host(choice), DiskFault::Lose));
            self.push(at + 100 * MS, Change::Start(self.host(choice)));
        }
        let spellings = &["job/", "job%2F", "job%2f", "%6aob/"]
            [..choice.on("spellings").between(1, 4) as usize];
        for number in 0..60 {
            let choice = choice.at(number);
            let prefix = spellings[choice.on("spelling").below(spellings.len() as u64) as usize];
            let key = choice.on("key").below(8);
            let line = if choice.on("writes").chance(500) {
                format!("cas {prefix}{key} - {number}")
            } else {
                format!("get {prefix}{key}")
            };
            let agent = if choice.on("agent").chance(600) {
                "store"
            } else {
                "single"
            };
            self.say(self.moment(choice), choice, agent, &line);
        }
    }

    fn add_flood(&mut self, families: Families, choice: Choice) {
        let lag = choice.on("lag").between(64 << 10, 128 << 10);
        self.note(LAG, lag);
        // Tiny reads would make the run slow, and tiny buffers the replies.
        self.plan.net.read = 16 << 10;
        self.plan.net.buffer = 64 << 10;
        let value = "x".repeat(MAX_MESSAGE - 100);
        let count = 2 * lag as usize / value.len();
        self.say(WARM_UP / 2, choice, "store", &format!("cas big - {value}"));
        for number in 0..30 {
            let choice = choice.at(number);
            let reads = vec!["get big"; if number < 3 { count } else { 1 }];
            self.say(self.moment(choice), choice, "store", &reads.join("\n"));
        }
        let writes = (0..count)
            .map(|key| format!("cas {key} - {value}"))
            .collect::<Vec<_>>()
            .join("\n");
        let choice = choice.on("writes");
        let at = choice.between(WARM_UP, self.plan.phases.heal.as_micros());
        if families.crash && choice.on("down").chance(600) {
            self.push(at, Change::Kill(Host(self.plan.hosts - 1), CrashMode::Fin));
            self.say(at, choice, "single", &writes);
            self.say(at + 100 * MS, choice, "store", "get big");
        } else if choice.on("stored").chance(400) {
            self.say(at, choice, "store", &writes);
        }
    }

    fn add_payments(&mut self, choice: Choice) {
        // Either every restart has the new handler, or some roll back to the old one.
        let restarts = if choice.on("back").chance(300) {
            choice.on("which").below(1 << 15)
        } else {
            (1 << 15) - 1
        };
        self.note(DEPLOYS, restarts << 1);
        for id in 0..choice.on("count").between(10, 60) {
            let choice = choice.at(id);
            let (agent, line) = match choice.on("what").below(4) {
                0 => ("wallet", "payments".into()),
                1 => ("bank", "payments".into()),
                _ => (
                    "wallet",
                    format!("pay {id} {}", choice.on("amount").between(1, 600)),
                ),
            };
            self.say(self.moment(choice), choice, agent, &line);
        }
    }
}
