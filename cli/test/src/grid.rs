//! The simulated grid, and the settings that a plan's notes give it.

use crate::effect::BACKGROUND_TASK_TYPE;
use crate::feed::FEED;
use chatroom_agents::injected_bugs::{Flaw, Flawed, Options};
use chatroom_agents::{AgentSpec, AgentType, Agents, Composition, SpaceBug};
use chatroom_core::units::parse_size;
use chatroom_core::{Config, Node};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::plan::{Plan, PlanError, fault};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A numeric setting in a plan's notes.
pub(crate) struct Note {
    pub(crate) name: &'static str,
    range: RangeInclusive<u32>,
    pub(crate) default: u32,
}

/// The number of shards with which each entity type begins.
pub(crate) const SHARDS: Note = Note::new("shards", 1..=64, 1);
/// How many of 1,000 handlers run twice for each call.
pub(crate) const REPEATS: Note = Note::new("repeats", 0..=1_000, 0);
/// How many of 1,000 handlers are slow.
pub(crate) const SLOW: Note = Note::new("slow", 0..=1_000, 0);
/// How many of 1,000 background tasks crash in each attempt, and how many time out.
pub(crate) const FAILURES: Note = Note::new("failures", 0..=1_000, 0);
/// The bytes that a shard may store.
pub(crate) const QUOTA: Note = Note::new("quota", 1..=u32::MAX, 2 << 30);
/// The bytes of events that an entity retains.
pub(crate) const HISTORY: Note = Note::new("history", 1..=u32::MAX, 1 << 20);
/// The servers' backpressure threshold. A small one makes them compact their logs often.
pub(crate) const HIGH_WATER: Note = Note::new("high-water", 100..=1 << 20, 1 << 20);
/// How many milliseconds a caller waits for a reply before it tries the next server as well.
pub(crate) const TIMEOUT: Note = Note::new("timeout", 100..=3_600_000, 2_000);
/// How many calls of an entity may put something off after the last call from any client.
pub(crate) const ROUNDS: Note = Note::new("rounds", 1..=100_000, USUAL_ROUNDS);
pub(crate) const USUAL_ROUNDS: u32 = 50;
/// After how many seconds a run ends although timers are left, or 0 for never.
pub(crate) const HORIZON: Note = Note::new("horizon", 0..=10 * 366 * 86_400, 0);
/// Whether the servers' check has the [feed](crate::feed).
pub(crate) const HAS_FEED: Note = Note::new("feed", 0..=1, 0);
/// Whether the servers of that check rewrite their files unasked, as real ones do.
pub(crate) const SCRUBS: Note = Note::new("scrubs", 0..=1, 0);
/// The free bytes of each disk during that check's [last rewrite](crate::tight_disks), or 0 for
/// no such rewrite.
pub(crate) const FREE_SPACE: Note = Note::new("free-space", 0..=u32::MAX, 0);
/// The size of each message in that check's [backlog](crate::backlog), or 0 for no backlog.
pub(crate) const BACKLOG: Note = Note::new("backlog", 0..=50_000, 0);
/// The size of each call in that check's [burst](crate::burst), or 0 for no burst.
pub(crate) const BURST: Note = Note::new("burst", 0..=250_000, 0);
/// Whether that is the size of the calls' results, instead of their arguments.
pub(crate) const LARGE_RESULTS: Note = Note::new("large-results", 0..=1, 0);

impl Note {
    pub(crate) const fn new(name: &'static str, range: RangeInclusive<u32>, default: u32) -> Self {
        Self {
            name,
            range,
            default,
        }
    }

    pub(crate) fn set(&self, plan: &mut Plan, value: u64) {
        plan.notes.insert(self.name.into(), value.to_string());
    }

    pub(crate) fn get(&self, plan: &Plan) -> Result<u32, PlanError> {
        let Self {
            name,
            range,
            default,
        } = self;
        let Some(text) = plan.notes.get(*name) else {
            return Ok(*default);
        };
        match text.parse() {
            Ok(value) if range.contains(&value) => Ok(value),
            _ => fault(
                0,
                format!(
                    "note {name} {text:?}: expected {} to {}",
                    range.start(),
                    range.end()
                ),
            ),
        }
    }
}

/// An injected bug that leaves servers idle when they should act.
#[derive(Clone, Copy)]
pub(crate) enum IdleBug {
    BesideBacklog,
    BesideFillingDisk,
}

/// Injects a bug into a server's handling of overload.
pub(crate) type OverloadBug = fn(&mut Agents);

/// Creates the servers of one run.
pub(crate) struct Grid {
    pub(crate) composition: Composition,
    /// The names of the application's entity types, with those for its background tasks.
    pub(crate) kinds: Vec<String>,
    /// The agent of the feed, if the grid has it at any time.
    pub(crate) feed: Option<AgentSpec>,
    /// An injected bug of the servers, below the entities.
    pub(crate) flaw: Option<Flaw>,
    pub(crate) scrubs: bool,
    pub(crate) space_bug: Option<SpaceBug>,
    pub(crate) idle_bug: Option<IdleBug>,
    pub(crate) overload_bug: Option<OverloadBug>,
    high_water: usize,
}

impl Grid {
    /// Creates a grid with the agents of `base`, and an agent of `entity_type` for each of `kinds`.
    /// The plan decides how they are replicated.
    pub(crate) fn new(
        plan: &Plan,
        base: &Composition,
        entity_type: AgentType,
        kinds: &[String],
    ) -> Result<Self, PlanError> {
        plan.check()?;
        let mut types = base.types.clone();
        let mut agents = base.agents.clone();
        types.retain(|known| known.name != entity_type.name);
        types.push(entity_type);
        for kind in kinds {
            match agents.iter().find(|agent| agent.name == *kind) {
                None => agents.push(AgentSpec::new(kind, entity_type.name)),
                Some(agent) if agent.kind == entity_type.name => {}
                Some(agent) => {
                    return fault(
                        0,
                        format!("agent.{kind}: type = {:?}: expected \"entity\"", agent.kind),
                    );
                }
            }
        }
        for agent in &mut agents {
            agent.voters = plan.hosts.min(3).into();
            agent.servers.clear();
            agent.durable = true;
            agent.by_chain = false;
            if !kinds.contains(&agent.name) {
                continue;
            }
            if agent.name.starts_with(BACKGROUND_TASK_TYPE) {
                agent.shards = Some(1);
                continue;
            }
            agent.shards = Some(SHARDS.get(plan)?);
            for note in [QUOTA, HISTORY] {
                if plan.notes.contains_key(note.name) {
                    agent
                        .attributes
                        .insert(note.name.into(), note.get(plan)?.to_string());
                }
            }
        }
        let composition = Composition {
            types,
            agents,
            has_table: true,
            ..Composition::default()
        };
        if let Some(mistake) = composition.mistakes(plan.hosts.into()).first() {
            return fault(0, mistake.to_string());
        }
        Ok(Self {
            composition,
            kinds: kinds.into(),
            feed: None,
            flaw: None,
            scrubs: false,
            space_bug: None,
            idle_bug: None,
            overload_bug: None,
            high_water: HIGH_WATER.get(plan)? as usize,
        })
    }

    /// Makes the feed one of the types, with one shard on all servers but the last.
    pub(crate) fn add_feed(&mut self, hosts: u16, is_present: bool) {
        let servers = (u32::from(hosts) - 1).max(1);
        let mut feed = AgentSpec {
            name: FEED.into(),
            shards: Some(1),
            servers: (0..servers).collect(),
            voters: servers.min(3),
            ..self.composition.agents[0].clone()
        };
        feed.attributes.remove(QUOTA.name);
        self.composition
            .agents
            .extend(is_present.then(|| feed.clone()));
        self.kinds.push(FEED.into());
        self.feed = Some(feed);
    }

    /// Returns the bytes of events that an entity retains, for each type whose agent says so.
    pub(crate) fn retained_bytes(&self) -> BTreeMap<String, usize> {
        let sizes = self.composition.agents.iter().filter_map(|agent| {
            let bytes = parse_size(agent.attributes.get(HISTORY.name)?)?;
            Some((agent.name.clone(), bytes))
        });
        sizes.collect()
    }

    pub(crate) fn has_route(&self, kind: &str, route: &str) -> bool {
        let mut agents = self.composition.agents.iter();
        agents.any(|agent| agent.name == kind && agent.routes.contains_key(route))
    }

    pub(crate) fn config<O: Default>(&self, args: &Spawn, protocol: O) -> Config<O> {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        // No two processes start at the same moment.
        config.incarnation =
            (u64::from(args.incarnation + 1) << 32) + (u64::from(args.host.0) << 16);
        config.seed = args.seed;
        config.limits.high_water = self.high_water;
        config.protocol = protocol;
        config
    }
}

impl World for Grid {
    type Machine = Node<Agents>;

    fn spawn(&self, args: &Spawn) -> Node<Agents> {
        let mut node = Node::new(self.config(args, self.composition.clone()))
            .expect("the configuration has been checked");
        if let Some(bug) = self.space_bug {
            node = node.with_injected_bug(|server: &mut Agents| server.inject_space_bug(bug));
        }
        if let Some(inject) = self.overload_bug {
            node = node.with_injected_bug(inject);
        }
        node = match self.idle_bug {
            Some(IdleBug::BesideBacklog) => node.with_injected_bug(Agents::send_unpaced),
            Some(IdleBug::BesideFillingDisk) => node.without_watching_space(),
            None => node,
        };
        if self.scrubs {
            node
        } else {
            node.with_injected_bug(Agents::scrub_only_on_request)
        }
    }
}

/// Creates the servers of a grid with an injected bug.
pub(crate) struct FlawedGrid<'a>(pub(crate) &'a Grid, pub(crate) Flaw);

impl World for FlawedGrid<'_> {
    type Machine = Node<Flawed>;

    fn spawn(&self, args: &Spawn) -> Node<Flawed> {
        let Self(grid, flaw) = self;
        let options = Options {
            composition: grid.composition.clone(),
            flaw: Some(*flaw),
        };
        Node::<Flawed>::new(grid.config(args, options)).expect("the configuration has been checked")
    }
}
