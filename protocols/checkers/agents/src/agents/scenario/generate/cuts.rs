//! Generates plans (schedules of simulated runs) with partial partitions: links stay cut until the
//! run ends, but the remaining links connect all servers.

use super::Script;
use super::reads::FREE_CLIENT;
use crate::agents::scenario::Scenario;
use chatroom_agents::AgentSpec;
use chatroom_machine::Instant;
use chatroom_sim::generate::{END, Families, MS, Profile, WARM_UP, add_fault};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Direction};
use chatroom_sim::random::Choice;

/// For how long clients send requests. A request times out after 32 s, unless disks are slow.
const DURATION: u64 = 40_000 * MS;
/// The agent that the operator adds.
const ADDED: &str = "added";

impl Script {
    /// Replaces the plan's faults.
    pub(super) fn add_cuts(&mut self, families: Families, choice: Choice) {
        self.plan
            .events
            .retain(|event| event.at.as_micros() < WARM_UP);
        // Requests are spread over the time until the heal.
        self.plan.phases.heal = Instant::from_micros(DURATION);
        let mut goal = Scenario::Cuts.composition(&self.plan);
        goal.agents.push(AgentSpec {
            voters: 3,
            ..AgentSpec::new(ADDED, "kv")
        });
        let changed_at = self.add_reads(goal, choice);
        for number in 0..30 {
            let choice = choice.on("others").at(number);
            let lock = format!("agent broker\nlock door{number} 1000\n");
            self.say_as(FREE_CLIENT, self.moment(choice), choice, lock);
            let at = changed_at + choice.on("after").below(4_000 * MS);
            let write = format!("agent {ADDED}\ncas {number} - {number}\n");
            self.say_as(FREE_CLIENT + 1, at, choice, write);
        }
        // The faults follow the heal, so that they still last when outstanding work is checked.
        let phases = &mut self.plan.phases;
        [phases.trouble, phases.heal, phases.end] =
            [WARM_UP, WARM_UP, DURATION + END].map(Instant::from_micros);
        self.add_partitions(choice.on("partitions"));
        self.add_absence(changed_at, families, choice.on("absence"));
    }

    fn add_partitions(&mut self, choice: Choice) {
        let is_from_start = choice.on("from the start").chance(150);
        let first_at = choice.on("at").between(WARM_UP, 8 * WARM_UP);
        let second_at = choice.on("again").between(first_at, DURATION);
        let changes = choice.on("changes").chance(400);
        for (cut, mend) in self.draw_partition(choice.on("first")) {
            if is_from_start {
                self.push(0, cut.clone());
            }
            self.push(if is_from_start { WARM_UP } else { first_at }, cut);
            if changes {
                self.push(second_at, mend);
            }
        }
        if changes {
            for (cut, _) in self.draw_partition(choice.on("second")) {
                self.push(second_at + MS, cut);
            }
        }
    }

    /// Draws cuts of one, some or all of the links outside a random spanning tree, each with its
    /// repair.
    fn draw_partition(&self, choice: Choice) -> Vec<(Change, Change)> {
        let mut hosts: Vec<_> = (0..self.plan.hosts).map(Host).collect();
        hosts.sort_by_key(|host| choice.on("order").at(host.0.into()).below(1_000));
        let share = [0, 500, 1_000][choice.on("share").below(3) as usize];
        let mut faults = Vec::new();
        for (index, &from) in (0..).zip(&hosts).skip(1) {
            let choice = choice.at(index);
            let parent = choice.on("parent").below(index);
            for (other, &to) in (0..index).zip(&hosts) {
                let choice = choice.at(other);
                if other == parent || !faults.is_empty() && !choice.chance(share) {
                    continue;
                }
                let both = choice.on("both").chance(600);
                let link = Direction { from, to, both };
                // Over a clogged link, dials succeed, and one side may see a greeting.
                faults.push(if choice.on("clog").chance(250) {
                    (Change::Clog(link), Change::Unclog(link))
                } else {
                    (Change::Cut(link), Change::Mend(link))
                });
            }
        }
        faults
    }

    /// In most plans, lets a server miss the change at `changed_at`, or die for good. It may
    /// be one through which others reach each other.
    fn add_absence(&mut self, changed_at: u64, families: Families, choice: Choice) {
        let begin = WARM_UP.max(changed_at - choice.on("before").below(WARM_UP));
        let end = changed_at + choice.on("after").between(WARM_UP, 4 * WARM_UP);
        match choice.on("what").below(6) {
            0 if families.crash => {
                let kill = Change::Kill(self.host(choice), CrashMode::Silence);
                self.push(self.moment(choice).max(WARM_UP), kill);
            }
            1 => add_fault(&mut self.plan, families, begin..end, choice),
            2 | 3 => {
                let families = Families {
                    cut: true,
                    ..Families::of(Profile::Calm, choice)
                };
                add_fault(&mut self.plan, families, begin..end, choice);
            }
            _ => {}
        }
    }
}
