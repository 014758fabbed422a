//! Generates client requests for arbitrary agents from the example messages of their types.
//!
//! A plan of agents may have these notes:
//!
//! - `composition`: The agents to run: `shop`, or a number from which a set of agents is generated.
//! - `changes`: Present if clients reconfigure the agents during the run.
//! - `chains`: A bit mask of the agents that use chain replication if they are durable, by their
//!   index.
//! - `reads`: Present if the agents that `composition` generates, except `locks`, allow local
//!   reads.
//! - `scenario`: A targeted test with a few agents: `locks`, `reads`, `retries`, `keys`, `servers`,
//!   `backup`, `flood`, `deploy`, `cuts` or `flaps`. The number in `composition` selects a variant.
//! - `initial-servers`: The number of servers with which a grid of agents begins. The other hosts
//!   join later.
//! - `peer-lag`: `--max-lag` in bytes for servers with agents. It also sets small limits for
//!   requests and replies. Without this note, the note `high-water` defaults to 1,000 bytes for
//!   such servers, and they write snapshots to disk in chunks of half of `high-water`.
//! - `deploys`: A bit mask that says in which of its runs each server has a changed version of an
//!   agent's handler. Bit 0 is the server's first run, and bit 1 the run after its first restart.

use super::{CHAINS, CHANGES, READS, SHOP, VARIANT};
use chatroom_agents::{Composition, examples::fill};
use chatroom_chat_world::advice::{DURABILITY, unknown_values};
use chatroom_core::MASTERS;
use chatroom_machine::ListenerId;
use chatroom_replication_checker::paxos::{LAST, draw_durability};
use chatroom_replication_checker::slow;
use chatroom_sim::generate::{
    Commands, Draft, Families, FaultModel, MS, PlanBuilder, Profile, Shares, add_fault,
};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;

/// The notes above, and those that the other protocols have too.
pub(super) const NOTES: [&str; 11] = [
    "chains",
    "changes",
    "composition",
    "deploys",
    "durability",
    "high-water",
    "initial-servers",
    "peer-lag",
    "reads",
    "scenario",
    slow::NOTE,
];
/// The time from the end of all faults to the last messages of each host's clients, in
/// microseconds.
const LAST_MESSAGES: u64 = 2_000 * MS;
/// The maximum number of agents that get a final message through each host after the faults have
/// ended.
const LAST_AGENTS: u64 = 8;

/// The client number, on each host, of the operator who reconfigures the agents.
const OPERATOR: u8 = 3;

/// Every client asks for error codes in its first line.
pub(super) const GREETING: &[u8] = b"codes\n";

struct Clients {
    initial: Composition,
    /// The configurations that operators request later.
    later: Vec<Composition>,
    /// The index of the agent that gets the requests of a small run.
    contended: u64,
}

/// Returns a warning for each note whose value is unknown, unless such a value is an error.
pub(super) fn unknown_notes(plan: &Plan) -> Vec<String> {
    let mut notes: Vec<(_, &[_])> = vec![
        (VARIANT, &["a number", SHOP.1]),
        (CHAINS, &["a number"]),
        (CHANGES, &["a number"]),
    ];
    let is_number = |value: &String| value.parse::<u64>().is_ok();
    notes.retain(|(key, _)| !plan.notes.get(*key).is_some_and(is_number));
    notes.extend([DURABILITY, slow::KNOWN_TIMES, (READS, &["local"])]);
    unknown_values(plan, &notes)
}

/// Generates the draft for `seed`. `compositions` is called once the number of hosts is known, and
/// returns the initial configuration of agents followed by each later one.
pub(super) fn generate(
    seed: u64,
    profile: Profile,
    hosts: Option<u16>,
    compositions: impl FnOnce(&mut Plan, Choice) -> Vec<Composition>,
) -> Draft<'static> {
    let setup = |plan: &mut Plan, _, choice: Choice| {
        slow::draw(plan, profile, choice);
        plan.phases.end = plan.phases.end + super::availability::head_of_line_delay(plan);
        let profile = profile.to_string();
        plan.notes
            .insert("protocol".to_owned(), "agents".to_owned());
        plan.notes.insert("profile".to_owned(), profile);
        draw_durability(plan, choice);
        let mut compositions = compositions(plan, choice).into_iter();
        let initial = compositions.next().unwrap_or_default();
        Clients {
            contended: choice.on("contended").below(initial.agents.len() as u64),
            initial,
            later: compositions.collect(),
        }
    };
    match hosts {
        Some(hosts) => chatroom_sim::generate::generate_for(hosts, seed, profile, setup),
        None => chatroom_sim::generate::generate(seed, profile, setup),
    }
}

impl Clients {
    /// Returns a line that selects the agent with index `agent`, followed by a random message for
    /// it.
    fn message(&self, agent: u64, choice: Choice) -> String {
        let Some(agent) = self.initial.agents.get(agent as usize) else {
            return String::new();
        };
        let kind = self
            .initial
            .types
            .iter()
            .find(|kind| *kind.name == *agent.kind);
        let messages = kind.map_or(&[][..], |kind| kind.messages);
        let mut draws = 0;
        let draw = |limit| {
            draws += 1;
            choice.on("fill").at(draws).below(limit)
        };
        let example = choice.on("example").below(messages.len().max(1) as u64);
        let reply = choice.on("reply").below(40).to_string();
        let message = messages.get(example as usize);
        let message = message.map_or_else(String::new, |template| fill(template, draw, &reply));
        format!("agent {}\n{message}\n", agent.name)
    }

    /// Adds the reconfigurations that operators request through `host`, with client traffic during
    /// each. Also adds crashes during reconfigurations requested through any host.
    fn add_changes(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        for (number, wanted) in (0..).zip(&self.later) {
            let choice = builder.choice.on("change").at(number);
            let at = builder.moment(choice.on("at"));
            let fault = choice.on("fault").at(host.0.into());
            let begin = at + fault.on("after").below(400 * MS);
            let end = begin + fault.on("length").between(50 * MS, 500 * MS);
            if builder.families.crash && fault.chance(250) && end < builder.heal {
                let crashes = Families::of(Profile::Crash, fault);
                add_fault(&mut builder.plan, crashes, begin..end, fault);
            }
            if choice.on("host").below(builder.plan.hosts.into()) != u64::from(host.0) {
                continue;
            }
            builder.open(host, OPERATOR, at);
            let orders = wanted.to_orders() + "@grid apply\n";
            builder.say(host, OPERATOR, at + MS, orders.into_bytes());
            for line in 0..choice.on("count").below(60) {
                let choice = choice.at(line);
                let at = at + choice.on("at").between(MS, 900 * MS);
                builder.say(host, OPERATOR, at, self.any_message(choice).into_bytes());
            }
        }
    }

    fn any_message(&self, choice: Choice) -> String {
        let count = self.initial.agents.len() as u64;
        self.message(choice.on("agent").below(count.max(1)), choice)
    }
}

impl Commands for Clients {
    const NAME: &'static str = "agents";
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares {
        small_work: 2,
        ..Shares::BROAD
    };

    fn faults(&self) -> FaultModel {
        FaultModel {
            has_volumes: true,
            damaged_files: true,
            lost_disks: 1,
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let message = |at| self.any_message(choice.at(at)).into_bytes();
        (0..count).flat_map(message).collect()
    }

    /// Nothing tells which messages only read.
    fn small_request(&self, _: bool, choice: Choice) -> Vec<u8> {
        self.message(self.contended, choice).into_bytes()
    }

    fn steady_clients(&self) -> u8 {
        2
    }

    fn greeting(&self, _: u8) -> Option<&'static [u8]> {
        Some(GREETING)
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("clients").at(host.0.into());
        self.add_changes(builder, host);
        for at in 0..choice.on("count").between(8, 40) {
            let choice = choice.at(at);
            let at = choice.on("at").between(300 * MS, builder.heal + 300 * MS);
            let number = u8::from(choice.on("who").chance(400));
            let count = match choice.on("many").below(10) {
                0..=6 => 1,
                7..=8 => 3,
                _ => 20,
            };
            let message = |line| self.any_message(choice.at(line));
            let lines: String = (0..count).map(message).collect();
            builder.say(host, number, at, lines.into_bytes());
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("last").at(host.0.into());
        let heal = builder.heal + slow::allowance(&builder.plan).as_micros();
        builder.open(host, LAST, heal + 1_500 * MS);
        let agents = self.initial.agents.len() as u64;
        let first = choice.on("first").below(agents.max(1));
        let message = |at| self.message((first + at) % agents, choice.at(at));
        let lines: String = (0..agents.min(LAST_AGENTS)).map(message).collect();
        builder.say(host, LAST, heal + LAST_MESSAGES, lines.into_bytes());
    }
}
