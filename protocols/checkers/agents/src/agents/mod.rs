//! Simulates agents (replicated actors): a plan generator and a checker for any configuration of
//! agents, and a test application whose agents call each other.
//!
//! Two kinds of checkers run. The [`Reference`] runs the agents' own code on what servers report.
//! The others take their facts from outside the servers: the simulator's clock, the plan's faults
//! and the clients' bytes.
//!
//! # Properties
//! The independent checkers take from the servers' reports only what they can't see otherwise, such
//! as where replicas and leaders are, which requests took effect, and why a link closed.
//! docs/simulator/checks.md has `true-errors`, `progress` and `bounded`, which hold for any
//! agents. The others are:
//!
//! - `lock-lasts`: A lock or lease never expires early: unless it is released, or lost with an
//!   agent that is not durable, its full duration passes between the holder's request and the reply
//!   to the next holder. The checker allows for the plan's clock jumps and drift, which is up to 5
//!   % in generated plans.
//! - `lock-ends`: A lock is free once its replica group has worked for the lock's duration plus 1.2
//!   s without a break. After a fault, that time begins anew once the group must have recovered
//!   (see `progress`).
//! - `unique-ids`: No token of a lock and no lease id is given out twice, even after an agent has
//!   lost its state.
//! - `no-loss`: A key that was created in a durable store keeps its value, however a client escapes
//!   the key.
//! - `linearizable`: A `get`, a `scan` or an empty reply to a watch misses no key that any client
//!   knew of when it was sent, also while a store is split into more shards, and the gets and
//!   writes of each key have a linearization. This and `no-gap` are checked only in runs whose keys
//!   never change once created.
//! - `no-gap`: A watch reports every change up to the revision that it names. `progress` checks
//!   that it does so promptly.
//! - `history`: When servers restart with a changed handler for a test wallet, earlier payments
//!   stay accepted or refused, and its bank gets only accepted ones, in order and at most once
//!   each.
//! - `exactly-once`: All attempts of a request that a client retries in a session have one effect
//!   and one reply, also while shards split and merge.
//! - `one-reply`: Each request gets one reply, in order.
//! - `drained`: Once a reconfiguration is complete, the servers that it removed have no replicas.
//! - `balanced`: From 10 s after the last fault or reconfiguration, no leader moves, and no group
//!   has a voter whose server leads at least two groups fewer than the leader's server. This and
//!   `drained` are checked only in runs in which servers join and leave.
//!
//! # Exemptions
//! A fault excuses a request only if it affects the client's server or a replica group that the
//! request needs, and only if the request waited during the fault or the recovery from it. Two
//! events waive checks to the end of a run. Once a link flips bits (only in the profile `bytes`),
//! nothing is checked. Once a server runs a changed handler, the reference model stops, and the
//! changed agent need not make progress.

mod availability;
mod backups;
mod chain;
mod checker;
mod clients;
mod decoder;
mod faults;
mod generate;
mod history;
mod locks;
mod reads;
mod retries;
mod scenario;
mod servers;
mod writes;

pub use backups::WithBackups;
pub use chain::shop;
pub(crate) use chain::{chain, changed_chain};
pub use chatroom_agents::injected_bugs::Flaw;
pub use checker::Judge;
pub(crate) use checker::PROGRESS;

use chatroom_agents::injected_bugs::{Flawed, Options};
use chatroom_agents::reasons::replay_refused;
use chatroom_agents::{AgentType, Agents, AgentsEvent, Composition, Reference};
use chatroom_chat_world::advice::refused;
use chatroom_core::{Config, Limits, Node, Protocol, Times};
use chatroom_replication_checker::slow;
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::lines::ByLine;
use chatroom_sim::plan::{Plan, PlanError, fault};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use decoder::AgentsDecoder;
use scenario::Scenario;

/// The key of the plan note that holds the `variant` argument of [`chain()`].
const VARIANT: &str = "composition";
/// The key and value of the plan note that selects the [`shop`] configuration.
pub const SHOP: (&str, &str) = (VARIANT, "shop");
/// The key of the plan note that holds how often operators reconfigure the agents at runtime.
const CHANGES: &str = "changes";

/// The key of the plan note that holds a bit mask of the agents that use chain replication if they
/// are durable.
const CHAINS: &str = "chains";
/// The key of the plan note that enables local reads.
const READS: &str = "reads";

/// Enables chain replication and local reads for the agents of `composition`, as the plan's notes
/// say.
fn with_notes(mut composition: Composition, plan: &Plan) -> Composition {
    let bits = plan.notes.get(CHAINS).and_then(|note| note.parse().ok());
    for (bit, agent) in composition.agents.iter_mut().enumerate() {
        agent.by_chain = agent.durable && bits.is_some_and(|bits: u64| bits >> bit & 1 == 1);
        agent.local_reads = plan.notes.contains_key(READS) && agent.name != "locks";
    }
    composition
}

fn replace_type(composition: &mut Composition, new: AgentType) {
    composition.types.retain(|old| old.name != new.name);
    composition.types.push(new);
}

/// The system under test for agents: generates plans, and creates the servers and the checker for
/// each.
#[derive(Clone, Debug)]
pub struct AgentServers<P: Protocol = Agents> {
    /// A user's configuration of agents, the number of servers, and the command-line options that
    /// select it. `None` selects the test application of [`chain()`].
    given: Option<(Composition, u16, String)>,
    flaw: Option<Flaw>,
    /// An agent type with an injected bug, which replaces the type of the same name.
    buggy_type: Option<AgentType>,
    options: fn(Composition, Option<Flaw>) -> P::Options,
}

/// Creates the agent servers for the run of one plan.
#[derive(Clone, Debug)]
pub struct AgentWorld<P: Protocol> {
    options: P::Options,
    /// The options of servers that run the changed wallet handler. `deploys` is the bit mask of the
    /// incarnations that do.
    deployed: P::Options,
    deploys: u64,
    /// The number of servers with which the cluster begins. Any further hosts join later.
    initial_servers: u16,
    limits: Limits,
    is_ephemeral: bool,
    times: Times,
}

impl Default for AgentServers {
    fn default() -> Self {
        Self {
            given: None,
            flaw: None,
            buggy_type: None,
            options: |composition, _| composition,
        }
    }
}

impl AgentServers {
    /// Creates the default servers with an injected bug: `buggy_type` replaces the type of its
    /// name, in the [`Reference`] too, so only an independent checker can notice.
    #[must_use]
    pub fn with_injected_bug(buggy_type: AgentType) -> Self {
        Self {
            buggy_type: Some(buggy_type),
            ..Self::default()
        }
    }

    /// Creates a system of `servers` servers that run the agents of `composition`. `options` are
    /// the command-line options that select this system, for the replay commands in reports.
    #[must_use]
    pub fn new(composition: Composition, servers: u16, options: String) -> Self {
        Self {
            given: Some((composition, servers, options)),
            ..Self::default()
        }
    }
}

/// Returns servers that run the test application of `chain()` with the injected bug `flaw`.
#[must_use]
pub fn broken_servers(flaw: Flaw) -> AgentServers<Flawed> {
    AgentServers {
        given: None,
        flaw: Some(flaw),
        buggy_type: None,
        options: |composition, flaw| Options { composition, flaw },
    }
}

impl<P: Protocol<Event = AgentsEvent> + 'static> World for AgentWorld<P> {
    type Machine = Node<P>;

    fn spawn(&self, args: &Spawn) -> Node<P> {
        let is_initial = args.incarnation == 0 && args.host.0 < self.initial_servers;
        let servers = if is_initial {
            self.initial_servers
        } else {
            args.hosts
        };
        let mut config = Config::new(args.host.0.into(), servers.into());
        // No two processes start at the same moment.
        let incarnation = u64::from(args.incarnation + 1) << 32;
        config.incarnation = incarnation + (u64::from(args.host.0) << 16);
        config.seed = args.seed;
        config.observe = true;
        config.ephemeral = self.is_ephemeral;
        config.times = self.times.clone();
        config.limits = self.limits.clone();
        config.protocol = if scenario::is_deployed(self.deploys, args.incarnation) {
            self.deployed.clone()
        } else {
            self.options.clone()
        };
        Node::new(config).expect("the values are within their bounds")
    }

    fn may_refuse(&self, reason: &str) -> bool {
        self.deploys != 0 && reason.contains(&replay_refused("wallet"))
    }
}

impl<P: Protocol<Event = AgentsEvent> + 'static> Subject for AgentServers<P> {
    type World = AgentWorld<P>;
    type Judge = ByLine<Judge>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        if self.given.is_none()
            && let Some(scenario) = Scenario::draw(seed, profile)
        {
            return scenario.plan(seed, profile).into();
        }
        let hosts = self.given.as_ref().map(|(_, hosts, _)| *hosts);
        generate::generate(seed, profile, hosts, |plan, choice| match &self.given {
            Some((composition, ..)) => vec![composition.clone()],
            None => {
                let variant = choice.on("variant").below(1_000_000);
                plan.notes.insert(VARIANT.into(), variant.to_string());
                if choice.on("has other chunks").chance(500) {
                    let bytes = choice.on(scenario::HIGH_WATER).between(300, 2_000);
                    plan.notes
                        .insert(scenario::HIGH_WATER.into(), bytes.to_string());
                }
                if choice.on("has local reads").chance(250) {
                    plan.notes.insert(READS.into(), "local".into());
                }
                if !choice.on("has a table").chance(750) {
                    return vec![with_notes(chain(variant, plan.hosts), plan)];
                }
                let changes = choice.on("changes").between(1, 5);
                plan.notes.insert(CHANGES.into(), changes.to_string());
                if choice.on("has chains").chance(450) {
                    let bits = choice.on("chains").between(1, 15);
                    plan.notes.insert(CHAINS.into(), bits.to_string());
                }
                // Some reconfigurations revert to the initial configuration.
                let number = |at| at * u64::from(!choice.on("back").at(at).chance(200));
                let changed = |at| with_notes(changed_chain(variant, plan.hosts, number(at)), plan);
                (0..=changes).map(changed).collect()
            }
        })
    }

    fn prepare(&self, plan: &Plan) -> Result<(AgentWorld<P>, Self::Judge), PlanError> {
        let scenario = Scenario::of(plan)?;
        let mut composition = match (&self.given, scenario) {
            (Some((composition, ..)), _) => composition.clone(),
            (None, Some(scenario)) => scenario.composition(plan),
            (None, None) if plan.notes.get(SHOP.0).is_some_and(|note| note == SHOP.1) => {
                shop(plan.hosts)
            }
            (None, None) => {
                let variant = plan.notes.get(VARIANT).and_then(|note| note.parse().ok());
                let first = if plan.notes.contains_key(CHANGES) {
                    changed_chain(variant.unwrap_or_default(), plan.hosts, 0)
                } else {
                    chain(variant.unwrap_or_default(), plan.hosts)
                };
                with_notes(first, plan)
            }
        };
        let mut deployed = composition.clone();
        let deploys = scenario::deploys(plan)?;
        if deploys != 0 {
            replace_type(&mut deployed, scenario::CHANGED_WALLET);
        }
        if let Some(buggy_type) = self.buggy_type {
            replace_type(&mut composition, buggy_type);
        }
        let is_ephemeral = plan
            .notes
            .get("durability")
            .is_some_and(|note| note == "memory");
        let initial_servers = scenario::initial_servers(plan)?;
        let reference = Reference::new(&composition, initial_servers.into(), is_ephemeral);
        let reference = match reference {
            Ok(reference) => reference,
            Err(mistake) => return fault(0, mistake.to_string()),
        };
        let known_agents = self.given.is_none().then_some(&composition);
        let sizes = [initial_servers, plan.hosts].map(u32::from);
        let decoder = AgentsDecoder::new(&composition, &sizes, !is_ephemeral);
        let checker = Judge::new(plan, reference, known_agents, deploys).with_monitor(decoder);
        let grid = AgentWorld {
            options: (self.options)(composition, self.flaw),
            deployed: (self.options)(deployed, self.flaw),
            deploys,
            initial_servers,
            limits: scenario::limits(plan)?,
            is_ephemeral,
            times: slow::times(plan),
        };
        Ok((grid, ByLine::new(checker)))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    fn options(&self) -> String {
        if let Some((.., options)) = &self.given {
            return options.clone();
        }
        match self.flaw.map(Flaw::name) {
            Some(bug) => format!(" --protocol agents --broken {bug}"),
            None => " --protocol agents".to_owned(),
        }
    }

    fn advice(plan: &Plan) -> Vec<String> {
        let mut advice = generate::unknown_notes(plan);
        advice.extend(refused::<Agents>(plan));
        advice
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&generate::NOTES)
    }

    fn sometimes(mut checker: Self::Judge) -> Sometimes {
        checker.observer().sometimes()
    }
}
