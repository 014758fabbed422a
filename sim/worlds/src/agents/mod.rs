//! Agents on the simulator: plans and a judge for any composition, and a chain of agents that depend on
//! each other.

mod chain;
mod generate;
mod judge;

pub use chain::{chain, changed_chain, shop};
pub use chatroom_agents::flaws::Flaw;
pub use judge::{Judge, PROGRESS};

use crate::advice::refused;
use crate::slow;
use chatroom_agents::flaws::{Flawed, Options};
use chatroom_agents::{Agents, AgentsEvent, Composition, Reference};
use chatroom_core::{Config, Node, Protocol, Times};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::Profile;
use chatroom_sim::lines::ByLine;
use chatroom_sim::plan::{Plan, PlanError, fault};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;

/// The note with the number of the [`chain`]'s composition.
const VARIANT: &str = "composition";
/// That note, with its value for the [`shop`].
pub const SHOP: (&str, &str) = (VARIANT, "shop");
/// The note of plans whose grid has a table, with how often operators change it.
const CHANGES: &str = "changes";

/// The note of plans in which some agents are replicated by chains, with a bit for each that may be.
const CHAINS: &str = "chains";
/// The note of plans in which agents have local reads.
const READS: &str = "reads";

/// Lets some agents of a plan be replicated by chains, and read locally.
fn with_notes(mut composition: Composition, plan: &Plan) -> Composition {
    let bits = plan.notes.get(CHAINS).and_then(|it| it.parse().ok());
    for (bit, agent) in composition.agents.iter_mut().enumerate() {
        agent.by_chain = agent.durable && bits.is_some_and(|bits: u64| bits >> bit & 1 == 1);
        agent.local_reads = plan.notes.contains_key(READS) && agent.name != "locks";
    }
    composition
}

/// Servers with agents.
#[derive(Clone, Debug)]
pub struct AgentServers<P: Protocol = Agents> {
    /// The composition, how many servers it is for, and the options that select it. By default those of
    /// the [`chain`].
    given: Option<(Composition, u16, String)>,
    flaw: Option<Flaw>,
    options: fn(Composition, Option<Flaw>) -> P::Options,
}

/// The servers of one plan.
#[derive(Clone, Debug)]
pub struct AgentWorld<P: Protocol> {
    options: P::Options,
    is_ephemeral: bool,
    times: Times,
}

impl Default for AgentServers {
    fn default() -> Self {
        Self {
            given: None,
            flaw: None,
            options: |composition, _| composition,
        }
    }
}

impl AgentServers {
    /// Creates servers with this composition, in grids of this size. On a command line these options
    /// select them.
    #[must_use]
    pub fn new(composition: Composition, servers: u16, options: String) -> Self {
        Self {
            given: Some((composition, servers, options)),
            ..Self::default()
        }
    }
}

/// Returns servers of the [`chain`] with a flaw.
#[must_use]
pub fn broken_servers(flaw: Flaw) -> AgentServers<Flawed> {
    AgentServers {
        given: None,
        flaw: Some(flaw),
        options: |composition, flaw| Options { composition, flaw },
    }
}

impl<P: Protocol<Event = AgentsEvent> + 'static> World for AgentWorld<P> {
    type Machine = Node<P>;

    fn spawn(&self, args: &Spawn) -> Node<P> {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        // No two processes start at the same moment.
        let incarnation = u64::from(args.incarnation + 1) << 32;
        config.incarnation = incarnation + (u64::from(args.host.0) << 16);
        (config.seed, config.observe) = (args.seed, true);
        (config.ephemeral, config.times) = (self.is_ephemeral, self.times.clone());
        // Small, so that records are often written again, and servers that were away need snapshots.
        config.limits.high_water = 1_000;
        config.protocol = self.options.clone();
        Node::new(config).expect("the values are within their bounds")
    }
}

impl<P: Protocol<Event = AgentsEvent> + 'static> Subject for AgentServers<P> {
    type World = AgentWorld<P>;
    type Judge = ByLine<Judge>;

    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        let hosts = self.given.as_ref().map(|(_, hosts, _)| *hosts);
        generate::generate(seed, profile, hosts, |plan, choice| match &self.given {
            Some((composition, ..)) => vec![composition.clone()],
            None => {
                let variant = choice.on("variant").below(1_000_000);
                plan.notes.insert(VARIANT.into(), variant.to_string());
                if choice.on("has local reads").chance(250) {
                    plan.notes.insert(READS.into(), "local".into());
                }
                if !choice.on("has a table").chance(750) {
                    return vec![with_notes(chain(variant, plan.hosts), plan)];
                }
                let changes = choice.on("changes").between(1, 5);
                plan.notes.insert(CHANGES.into(), changes.to_string());
                if choice.on("has chains").chance(300) {
                    let bits = choice.on("chains").between(1, 15);
                    plan.notes.insert(CHAINS.into(), bits.to_string());
                }
                // Some changes take the ones before them back.
                let number = |at| at * u64::from(!choice.on("back").at(at).chance(200));
                let changed = |at| with_notes(changed_chain(variant, plan.hosts, number(at)), plan);
                (0..=changes).map(changed).collect()
            }
        })
    }

    fn prepare(&self, plan: &Plan) -> Result<(AgentWorld<P>, Self::Judge), PlanError> {
        let composition = match &self.given {
            Some((composition, ..)) => composition.clone(),
            None if plan.notes.get(SHOP.0).is_some_and(|it| it == SHOP.1) => shop(plan.hosts),
            None => {
                let variant = plan.notes.get(VARIANT).and_then(|it| it.parse().ok());
                let first = match plan.notes.contains_key(CHANGES) {
                    true => changed_chain(variant.unwrap_or_default(), plan.hosts, 0),
                    false => chain(variant.unwrap_or_default(), plan.hosts),
                };
                with_notes(first, plan)
            }
        };
        let is_ephemeral = plan
            .notes
            .get("durability")
            .is_some_and(|it| it == "memory");
        let reference = Reference::new(&composition, plan.hosts.into(), is_ephemeral);
        let reference = match reference {
            Ok(reference) => reference,
            Err(mistake) => return fault(0, mistake.to_string()),
        };
        let judge = Judge::new(plan, reference, composition.has_table);
        let grid = AgentWorld {
            options: (self.options)(composition, self.flaw),
            is_ephemeral,
            times: slow::times(plan),
        };
        Ok((grid, ByLine::new(judge)))
    }

    fn options(&self) -> String {
        let broken = |flaw: Flaw| format!(" --broken {}", flaw.name());
        if let Some((.., options)) = &self.given {
            return options.clone();
        }
        " --protocol agents".to_owned() + &self.flaw.map_or_else(String::new, broken)
    }

    fn advice(plan: &Plan) -> Vec<String> {
        refused::<Agents>(plan).into_iter().collect()
    }

    fn sometimes(mut judge: Self::Judge) -> Sometimes {
        judge.observer().sometimes()
    }
}
