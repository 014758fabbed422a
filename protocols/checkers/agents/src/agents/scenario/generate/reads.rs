//! Generates plans (schedules of simulated runs) in which clients get, scan and watch keys just as
//! others create them.

use super::Script;
use chatroom_agents::Composition;
use chatroom_sim::generate::{MS, WARM_UP};
use chatroom_sim::names::Client;
use chatroom_sim::plan::Change;
use chatroom_sim::random::Choice;

/// The operator's client number. Each watcher has one of the numbers after it.
const OPERATOR: u8 = 2;
const WATCHERS: u8 = 5;
/// The lowest client number that is left for others.
pub(super) const FREE_CLIENT: u8 = OPERATOR + WATCHERS + 1;

impl Script {
    /// Adds the clients, and an operator who applies `goal` with a third shard of its first agent.
    /// Returns the time of that change.
    pub(super) fn add_reads(&mut self, mut goal: Composition, choice: Choice) -> u64 {
        // Over tiny buffers, deadlines are lenient.
        self.plan.net.read = 16 << 10;
        self.plan.net.buffer = 64 << 10;
        let split_at = choice
            .on("split")
            .between(WARM_UP, self.plan.phases.heal.as_micros());
        goal.agents[0].shards = Some(3);
        self.say_as(
            OPERATOR,
            split_at,
            choice,
            goal.to_orders() + "@grid apply\n",
        );
        for key in 0..30 {
            let choice = choice.at(key);
            let at = if key < 10 {
                split_at + choice.on("moving").below(500 * MS)
            } else {
                self.moment(choice)
            };
            self.say(
                at,
                choice,
                "store",
                &format!("get {key}\ncas {key} - {key}\nget {key}"),
            );
            for line in [format!("get {key}"), "scan".into()] {
                let choice = choice.on(&line);
                self.say(
                    at + choice.on("after").below(200 * MS),
                    choice,
                    "store",
                    &line,
                );
            }
        }
        for watcher in 1..=WATCHERS {
            let choice = choice.on("watcher").at(watcher.into());
            let at = self.moment(choice);
            let wait = choice.on("wait").below(20_000);
            let lines = format!("agent watched\nrevision\nwait {wait} watch 0 {watcher}/\n");
            self.say_as(OPERATOR + watcher, at, choice, lines);
            for key in 0..choice.on("count").below(4) {
                let choice = choice.at(key);
                let soon = at + choice.on("after").below(500 * MS);
                let at = if choice.on("soon").chance(700) {
                    soon
                } else {
                    self.moment(choice)
                };
                self.say(
                    at,
                    choice,
                    "watched",
                    &format!("revision\ncommit put {watcher}/{key} x"),
                );
            }
        }
        split_at
    }

    pub(super) fn say_as(&mut self, number: u8, at: u64, choice: Choice, lines: String) {
        let host = self.host(choice);
        self.push(at, Change::Say(Client { host, number }, lines.into()));
    }
}
