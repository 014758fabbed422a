//! Scenarios: small clusters and workloads that each stress one guarantee of agents (replicated
//! state machines that exchange messages). A plan selects and configures its scenario through its
//! notes.
//!
//! Without `--grid`, five seeds in eight, in every profile but `bytes`, run a scenario: clients
//! that compete for locks, retry in sessions, or read and watch keys while shards split; a lost
//! disk; servers that join and leave; a flood against small limits; or the deployment of a changed
//! handler. In the profiles `chaos` and `swarm`, some further seeds run the scenario `cuts`, in
//! which one or many links among three to five servers stay cut for up to 44 s, until the run ends.
//! Others run `flaps`, in which all links break several times a second for up to a minute.

mod agents;
mod generate;

use super::VARIANT;
use agents::{Bank, Broker, Tally, Wallet};
use chatroom_agents::{AgentSpec, AgentType, Composition, types};
use chatroom_core::Limits;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::{Plan, PlanError, fault};
use chatroom_sim::random::Choice;
use std::ops::RangeInclusive;

/// The note with the name of the scenario.
const SCENARIO: &str = "scenario";
/// The note with a bit mask: bit N is set if incarnation N of each server (its process after N
/// restarts) runs [`CHANGED_WALLET`].
const DEPLOYS: &str = "deploys";
/// The note with the number of bytes that a peer may lag before its link is closed.
const LAG: &str = "peer-lag";
/// The note with the limit that sets the size of the chunks of snapshots, among other bounds.
pub(super) const HIGH_WATER: &str = "high-water";
/// The note with the number of servers with which the grid begins, if other hosts join later.
const INITIAL_SERVERS: &str = "initial-servers";
/// The maximum request size in bytes, in plans that have the note [`LAG`].
const MAX_MESSAGE: usize = 2_000;

/// The next release of the wallet, under the same name: it makes payments that the first one
/// refuses.
pub(super) const CHANGED_WALLET: AgentType = AgentType::of::<Wallet<500>>("wallet");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Clients compete for locks and leases, of durable agents and others.
    Locks,
    /// Clients repeat requests in sessions at any server, while shards split and merge.
    Retries,
    /// Clients get, scan and watch keys as others create them, while a store is split.
    Reads,
    /// Clients create and read keys in several spellings, and a disk is lost.
    Keys,
    /// An operator adds a server, changes agents while one is down, and removes one.
    Servers,
    /// Clients send and read more than the servers' limits, also for an agent that is down.
    Flood,
    /// Servers restart with a new release of an agent's handler, which behaves differently.
    Deploy,
    /// Links stay cut for longer than any timeout, while clients read and write, agents call each
    /// other, a store is split and an agent is added.
    Cuts,
    /// Links break again and again, so that many elections fail, and then stay up.
    Flaps,
}

impl Scenario {
    const fn name(self) -> &'static str {
        match self {
            Self::Locks => "locks",
            Self::Retries => "retries",
            Self::Reads => "reads",
            Self::Keys => "keys",
            Self::Servers => "servers",
            Self::Flood => "flood",
            Self::Deploy => "deploy",
            Self::Cuts => "cuts",
            Self::Flaps => "flaps",
        }
    }

    /// Returns the scenario of a seed. About half of the seeds have one, but none under the fault
    /// profile `bytes`, which damages bytes in transit.
    pub(super) fn draw(seed: u64, profile: Profile) -> Option<Self> {
        let choice = Choice::seed(seed).on(SCENARIO);
        let breaks_links = matches!(profile, Profile::Chaos | Profile::Swarm);
        match choice.below(16) {
            _ if profile == Profile::Bytes => None,
            0 | 1 => Some(Self::Locks),
            12 => Some(Self::Reads),
            3 => Some(Self::Keys),
            4 => Some(Self::Flood),
            5 => Some(Self::Deploy),
            13 => Some(Self::Retries),
            14 if breaks_links => Some(Self::Cuts),
            8 if breaks_links && choice.on("flaps").chance(400) => Some(Self::Flaps),
            2 | 15 => Some(Self::Servers),
            _ => None,
        }
    }

    pub(super) fn of(plan: &Plan) -> Result<Option<Self>, PlanError> {
        let Some(name) = plan.notes.get(SCENARIO) else {
            return Ok(None);
        };
        let all = [
            Self::Locks,
            Self::Retries,
            Self::Reads,
            Self::Keys,
            Self::Servers,
            Self::Flood,
            Self::Deploy,
            Self::Cuts,
            Self::Flaps,
        ];
        match all.into_iter().find(|scenario| scenario.name() == name) {
            None => fault(
                0,
                format!(
                    "note {SCENARIO} {name:?}: expected locks, reads, retries, keys, servers, flood, deploy, cuts or flaps"
                ),
            ),
            found => Ok(found),
        }
    }

    /// Returns the agents. Unless the plan has the note `VARIANT`, a seed that varies their
    /// settings, replicated ones have three voters that decide by majority.
    pub(super) fn composition(self, plan: &Plan) -> Composition {
        let variant = plan
            .notes
            .get(VARIANT)
            .and_then(|number| number.parse().ok());
        let varies = |name: &str, what: &str, chance| {
            variant.is_some_and(|variant| Choice::seed(variant).on(name).on(what).chance(chance))
        };
        let hosts = u32::from(plan.hosts);
        let replicated = |name: &str, kind: &str| AgentSpec {
            voters: if varies(name, "alone", 150) {
                1
            } else {
                hosts.min(3)
            },
            servers: (0..hosts.min(3)).collect(),
            by_chain: varies(name, "chain", 300),
            ..AgentSpec::new(name, kind)
        };
        let volatile = |name, kind| AgentSpec {
            durable: false,
            by_chain: false,
            ..replicated(name, kind)
        };
        let routed = |name, route: &str| AgentSpec {
            routes: [(route.into(), vec![route.into()])].into(),
            ..replicated(name, name)
        };
        let sharded = |shards| AgentSpec {
            shards: Some(shards),
            without: ["scan".into()].into(),
            ..replicated("store", "kv")
        };
        let single = AgentSpec {
            servers: [hosts - 1].into(),
            ..AgentSpec::new("single", "kv")
        };
        let agents = match self {
            Self::Locks => vec![
                replicated("locks", "locks"),
                routed("broker", "store"),
                volatile("volatile-locks", "locks"),
                volatile("volatile-store", "kv"),
                replicated("store", "kv"),
            ],
            Self::Flaps => vec![sharded(8)],
            Self::Retries => {
                let tally = AgentSpec {
                    shards: (!varies("tally", "unsharded", 200)).then_some(2),
                    ..replicated("tally", "tally")
                };
                vec![tally, sharded(2)]
            }
            Self::Reads => vec![
                AgentSpec {
                    shards: Some(2),
                    by_chain: false,
                    ..replicated("store", "kv")
                },
                replicated("watched", "kv"),
            ],
            Self::Keys => vec![sharded(2), single],
            Self::Servers => {
                let anywhere = |spec, voters| AgentSpec {
                    voters,
                    servers: [].into(),
                    by_chain: false,
                    ..spec
                };
                let locks = AgentSpec {
                    shards: Some(1),
                    ..AgentSpec::new("locks", "locks")
                };
                let voters = if varies("locks", "alone", 300) { 1 } else { 3 };
                vec![anywhere(sharded(7), 3), anywhere(locks, voters)]
            }
            Self::Flood => vec![
                sharded(if varies("store", "many", 300) { 12 } else { 1 }),
                single,
            ],
            Self::Deploy => vec![routed("wallet", "bank"), replicated("bank", "bank")],
            Self::Cuts => {
                let mut agents = Self::Reads.composition(plan).agents;
                let broker = AgentSpec {
                    routes: [("store".into(), vec!["leases".into()])].into(),
                    ..replicated("broker", "broker")
                };
                agents.extend([broker, replicated("leases", "kv")]);
                for agent in &mut agents {
                    agent.servers.clear();
                }
                agents
            }
        };
        let mut types = types();
        types.extend([
            AgentType::of::<Wallet<300>>("wallet"),
            AgentType::of::<Bank>("bank"),
            AgentType::of::<Broker>("broker"),
        ]);
        types.extend((self == Self::Retries).then(|| AgentType::of::<Tally>("tally")));
        Composition {
            types,
            agents,
            has_table: true,
            ..Composition::default()
        }
    }
}

fn number(plan: &Plan, note: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, PlanError> {
    let Some(text) = plan.notes.get(note) else {
        return Ok(None);
    };
    match text.parse().ok().filter(|number| range.contains(number)) {
        None => fault(
            0,
            format!(
                "note {note} {text:?}: expected {} to {}",
                range.start(),
                range.end()
            ),
        ),
        found => Ok(found),
    }
}

/// Returns the bit mask of the incarnations that run the wallet's changed handler.
pub(super) fn deploys(plan: &Plan) -> Result<u64, PlanError> {
    number(plan, DEPLOYS, 0..=u64::MAX).map(Option::unwrap_or_default)
}

/// Returns the number of servers with which the grid begins.
pub(super) fn initial_servers(plan: &Plan) -> Result<u16, PlanError> {
    let count = number(plan, INITIAL_SERVERS, 1..=plan.hosts.into())?;
    Ok(count.map_or(plan.hosts, |count| count as u16))
}

pub(super) fn is_deployed(deploys: u64, incarnation: u32) -> bool {
    deploys
        .checked_shr(incarnation)
        .is_some_and(|bits| bits & 1 == 1)
}

/// Returns the limits of a plan's servers.
pub(super) fn limits(plan: &Plan) -> Result<Limits, PlanError> {
    // Small, so that logs are compacted often, and servers that were down need snapshots.
    let mut limits = Limits {
        high_water: number(plan, HIGH_WATER, 100..=1 << 20)?.unwrap_or(1_000) as usize,
        ..Limits::default()
    };
    if let Some(lag) = number(plan, LAG, 16 << 10..=1 << 30)? {
        limits.lag = lag as usize;
        limits.text = MAX_MESSAGE;
        limits.replies = limits.lag / 8;
        // These plans have large states, and each chunk of a snapshot takes a sync.
        limits.high_water = limits.lag / 32;
    }
    Ok(limits)
}
