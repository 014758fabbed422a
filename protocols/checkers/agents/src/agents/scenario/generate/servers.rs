//! Generates plans in which an operator adds a server, splits an agent, and removes a server.
//!
//! To split an agent is to give it more shards.

use super::Script;
use crate::agents::scenario::{INITIAL_SERVERS, Scenario};
use crate::agents::servers::SETTLING;
use chatroom_agents::Composition;
use chatroom_machine::Instant;
use chatroom_sim::generate::{END, Families, MS, WARM_UP, add_fault};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, CrashMode};
use chatroom_sim::random::Choice;

/// The time for one of the operator's steps. It is long enough that the grid must be available in
/// between.
const STEP: u64 = 5_000 * MS;
/// The operator's client number on each host.
const OPERATOR: u8 = 3;

impl Script {
    /// Replaces the plan's events. Its last host joins the grid, and then any host leaves it.
    pub(super) fn add_server_changes(&mut self, families: Families, choice: Choice) {
        let hosts = self.plan.hosts;
        let newcomer = Host(hosts - 1);
        let leaver = self.host(choice.on("leaver"));
        let [gateway, other] = [1, 2].map(|step| Host((leaver.0 + step) % hosts));
        self.plan.events.clear();
        // Over tiny buffers a change is exempt from deadlines.
        self.plan.net.read = 16 << 10;
        self.plan.net.buffer = 64 << 10;
        self.note(INITIAL_SERVERS, newcomer.0);
        let mut goal = Scenario::Servers.composition(&self.plan);

        let mut at = self.add_server(newcomer, choice);
        self.apply(at, gateway, hosts, &goal);
        self.disturb(at, families, choice.on("adding"));

        at += STEP;
        if families.crash && choice.on("dead").chance(700) {
            let when = at - 200 * MS + choice.on("death").below(400 * MS);
            self.push(when, Change::Kill(leaver, CrashMode::Fin));
        }
        goal.agents[0].shards = goal.agents[0].shards.map(|shards| shards + 1);
        goal.agents[1].voters = 3;
        self.apply(at, gateway, hosts, &goal);

        at += STEP;
        if choice.on("removes").chance(450) {
            let listed = hosts - u16::from(leaver == newcomer);
            if listed == hosts {
                goal.remove_server(leaver.0.into());
            }
            self.apply(at, gateway, listed, &goal);
            self.disturb(at, families, choice.on("removing"));
            at += STEP;
            self.push(at, Change::Kill(leaver, CrashMode::Fin));
            for host in (0..listed).map(Host) {
                self.push(at, Change::Resize(host, listed));
            }
        } else if families.crash && choice.on("returns").chance(500) {
            // The server that missed the change has to vote as soon as it is back.
            self.push(at, Change::Kill(other, CrashMode::Fin));
            self.push(at + 100 * MS, Change::Start(leaver));
        }

        let heal = at + SETTLING.as_micros();
        let phases = &mut self.plan.phases;
        [phases.trouble, phases.heal, phases.end] =
            [heal, heal, heal + END].map(Instant::from_micros);
        for host in (0..hosts).map(Host) {
            let operator = Client {
                host,
                number: OPERATOR,
            };
            self.push(heal + END / 2, Change::Say(operator, b"status\n".into()));
        }
        for number in 0..120 {
            let choice = choice.at(number);
            let key = choice.on("key").below(24);
            let (agent, line) = match choice.on("what").below(5) {
                0 => ("locks", format!("lock door{} 3000", key % 3)),
                1 | 2 => ("store", format!("cas {key} - {number}")),
                _ => ("store", format!("get {key}")),
            };
            self.say(self.moment(choice), choice, agent, &line);
        }
    }

    /// Starts the other servers, gives each the grid's file that also lists `newcomer`, by a reload
    /// or a restart, and starts `newcomer`. Returns a time soon after that.
    fn add_server(&mut self, newcomer: Host, choice: Choice) -> u64 {
        let mut at = 2 * WARM_UP;
        for host in (0..newcomer.0).map(Host) {
            self.push(0, Change::Resize(host, newcomer.0));
            self.push(0, Change::Start(host));
            let restarts = choice.on("restarts").at(host.0.into()).chance(600);
            if restarts {
                self.push(at, Change::Stop(host));
                at += 2_000 * MS;
            }
            self.push(at, Change::Resize(host, newcomer.0 + 1));
            if restarts {
                self.push(at, Change::Start(host));
                at += STEP;
            }
        }
        self.push(at + MS, Change::Start(newcomer));
        at + WARM_UP
    }

    fn apply(&mut self, at: u64, host: Host, servers: u16, goal: &Composition) {
        let orders = format!(
            "@grid want servers {servers}\n{}@grid apply\n",
            goal.to_orders()
        );
        let number = OPERATOR;
        self.push(at, Change::Say(Client { host, number }, orders.into()));
    }

    /// In half of the cases, adds a fault during the change that begins at the time `at`.
    fn disturb(&mut self, at: u64, families: Families, choice: Choice) {
        if choice.on("whether").chance(500) {
            let begin = at + choice.on("after").below(500 * MS);
            let end = begin + choice.on("length").between(50 * MS, 2_500 * MS);
            add_fault(&mut self.plan, families, begin..end, choice);
        }
    }
}
