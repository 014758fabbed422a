//! The check of the servers that host entities, for `chatroom sim --protocol entities`.
//!
//! # Properties
//! All but `disk-space`, `stable-leaders` and `healthy` are checked only by the messages of clients
//! and workers.
//!
//! - `exactly-once`, `in-order`: Each call, send and callback takes effect once. Sends from one
//!   entity to another keep their order, and the time of an entity's calls does not go back.
//! - `committed-state`, `stable-task`: A handler sees the state that one run of the previous call
//!   returned. All attempts of a call have the same id, time and state, and no two calls commit
//!   with one id. A run in a batch, or an early one, commits only on the state that it has seen,
//!   and not after its call was cancelled or purged.
//! - `atomic`, `true-reply`: Sends, timers, background tasks, events and replies come from the same
//!   run as the state.
//! - `timers`: A timer runs once, never early, and not after it was cancelled or replaced. No
//!   delayed send, timeout or pause between attempts ends early. The checker allows for the plan's
//!   clock jumps and drift.
//! - `dates`: A dated timer runs only once a supervisor has told that date. A schedule runs for its
//!   own dates, in order, and once for those that it has missed.
//! - `one-result`: The callback of a post or a background task runs once. It gets `cancelled`
//!   exactly if that came first, and a background task's only when no attempt runs, but before the
//!   result of the next holder of its name.
//! - `attempts`, `concurrency`: A background task has at most its attempts, one at a time, and none
//!   after its end. No more background tasks run than their function allows. An attempt whose
//!   supervisor is lost counts as running until its lease ends.
//! - `fairness`: After its pause, a background task passes none that waits for its first attempt.
//! - `lineage`: A call or background task has the caller and the trace of its cause. Each run of a
//!   schedule has a new trace.
//! - `snapshot`: What a handler or query reads of maps and events belongs to the state in its task.
//! - `linearizable`: A query, or an early run that only replies, sees a state that its entity had
//!   between the request and the reply.
//! - `find`: A key is found only if it has matched during the search. One that has kept its place
//!   throughout is found once, and in order.
//! - `no-gap`: A subscriber that changes servers gets every event in order, or `expired`. That
//!   includes one that began before the first event, and one whose type was removed or restored. A
//!   background task's events arrive once, in order, and before its result.
//! - `dead-letters`: Each send, timer, callback and background task that fails with nobody
//!   listening is listed once, and nothing else is.
//! - `quota`: A shard's states and events stay below three times its quota, plus one result. Reads,
//!   queries and deletions never get `full`.
//! - `progress`: Once all faults have ended, or only a partial partition is left, nothing stays
//!   pending through 15 s in which no call starts. After 5 s an operator lifts the quota, but only
//!   if stored data may fill a shard: a backlog must drain by itself. Clocks are not advanced
//!   beyond a date that has come, so a late one violates this too. In a large backlog,
//!   no delivery comes more than 2 s after the last.
//! - `stable-leaders`: A burst on slow disks makes no shard elect a leader.
//! - `bounded`: In such a burst, a supervisor that waits for its receipts gets only a bounded amount
//!   of results ahead of the answers to their calls.
//! - `disk-space`: No rewrite of files fills a disk. The scenario with
//!   [small disks](chatroom_replication_checker::kv::small_disks) has further properties.
//! - `protocol`, `healthy`: Replies are well-formed. No replica stops, panics or fails to read a
//!   snapshot.
//!
//! The checkers allow for three things. A call that got `full` may have taken effect if its client
//! made another attempt too. A shard with a small quota may evict dead letters. Calls to a type
//! that is removed may be lost, or run again after a restore.

mod audit;
mod exerciser;
mod extras;
mod features;
mod fields;
mod oracle;
mod plans;
mod quota;
mod small_disks;

use crate::directive::Directive;
use crate::grid::{BACKLOG, Grid, HAS_FEED, IdleBug, OverloadBug, QUOTA, SCRUBS};
use crate::simulation::{Detail, Outcome, simulate};
use chatroom_agents::injected_bugs::{ENTITY_BUGS, Flaw};
use chatroom_agents::{AgentSpec, Agents, Composition, SpaceBug, entity_type, types};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Change, Plan, PlanError, fault};
use chatroom_sim::subject::{AnySubject, Judged};
use chatroom_sim::sweep::Verdict;
use chatroom_sim::trace::{Record, Recorder};
use exerciser::{Exerciser, KINDS, STORE};

/// The situations that a large sweep must reach, with any profile.
const EXPECTED: [&str; 31] = [
    "a rewrite waited for disk space",
    "answered a query beside one that retries",
    "answered a query without the log",
    "applied a further call of a batch",
    "applied an early run",
    "cancelled a call of a batch",
    "cancelled a post",
    "cancelled a running job",
    "cancelled a timer that was due",
    "crashed a worker in a batch",
    "cut a batch short",
    "deleted an entity that owed a reply",
    "discarded an early run",
    "found keys on several pages",
    "kept a dead letter",
    "kept a job as a dead letter",
    "lost an attempt with its supervisor",
    "purged a call of a batch",
    "reached a date",
    "refused a call at the quota",
    "repeated a call whose reply was lost",
    "replied later",
    "resharded",
    "restored a grid",
    "restored a type",
    "skipped a call",
    "subscribed before the first event",
    "timed a post out",
    "told a subscriber of a gap",
    "turned an early task down",
    "went on with a schedule",
];

/// The notes that these plans may have. docs/reference/plans.md explains those for users.
const NOTES: [&str; 22] = [
    "backlog",
    "burst",
    "dates",
    "failures",
    "feed",
    "free-space",
    "high-water",
    "history",
    "horizon",
    "indexes",
    "jobs",
    "large-results",
    "maps",
    "posts",
    "queries",
    "quota",
    "repeats",
    "rounds",
    "scrubs",
    "shards",
    "slow",
    "timeout",
];

/// Injected bugs below the entities. Those of `--protocol agents` have other names.
const FLAWS: [(&str, Flaw); 2] = [
    ("cut-link-stops-calls", Flaw::NoTunnels),
    ("denies-new-type", Flaw::StaleDenial),
];
const IDLE_BUGS: [(&str, IdleBug); 2] = [
    ("idles-on-backlog", IdleBug::BesideBacklog),
    ("overlooks-filling-disk", IdleBug::BesideFillingDisk),
];
const OVERLOAD_BUGS: [(&str, OverloadBug); 2] = [
    ("busy-disk-deposes", Agents::overrun_disk),
    ("results-pile-up", Agents::confirm_reports_early),
];
const SPACE_BUGS: [(&str, SpaceBug); 3] = [
    ("ignores-free-space", SpaceBug::IgnoresFreeSpace),
    ("admits-growth", SpaceBug::AdmitsGrowth),
    ("compacts-late", SpaceBug::CompactsLate),
];

/// Servers with entities, as a system under test. They run a built-in application whose handlers
/// have other effects in each run, and are checked only by what their clients and workers see.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntityServers {
    bug: Option<&'static str>,
}

impl EntityServers {
    /// Returns the names of the bugs that can be injected.
    pub fn injected_bugs() -> impl Iterator<Item = &'static str> {
        let of_entities = ENTITY_BUGS.iter().map(|(name, _)| *name);
        let flaws = FLAWS.map(|(name, _)| name);
        of_entities
            .chain(flaws)
            .chain(SPACE_BUGS.map(|(name, _)| name))
            .chain(IDLE_BUGS.map(|(name, _)| name))
            .chain(OVERLOAD_BUGS.map(|(name, _)| name))
    }

    /// Returns servers with the injected bug of this name, if there is one.
    #[must_use]
    pub fn with_injected_bug(name: &str) -> Option<Self> {
        let bug = Self::injected_bugs().find(|known| *known == name)?;
        Some(Self { bug: Some(bug) })
    }

    fn bug_among<T: Copy>(self, bugs: &[(&str, T)]) -> Option<T> {
        let (_, bug) = bugs.iter().find(|(name, _)| Some(*name) == self.bug)?;
        Some(*bug)
    }

    fn grid(self, plan: &Plan) -> Result<Grid, PlanError> {
        let entity_type = self.bug_among(ENTITY_BUGS).unwrap_or_else(entity_type);
        let entity = |kind| AgentSpec {
            routes: [(STORE.into(), vec![STORE.into()])].into(),
            ..AgentSpec::new(kind, entity_type.name)
        };
        let mut agents = Vec::from(KINDS.map(entity));
        agents.push(AgentSpec::new(STORE, "kv"));
        let base = Composition {
            types: types(),
            agents,
            ..Composition::default()
        };
        let mut grid = Grid::new(plan, &base, entity_type, &exerciser::kinds(plan)?)?;
        grid.flaw = self.bug_among(&FLAWS);
        grid.space_bug = self.bug_among(&SPACE_BUGS);
        grid.idle_bug = self.bug_among(&IDLE_BUGS);
        grid.overload_bug = self.bug_among(&OVERLOAD_BUGS);
        if BACKLOG.get(plan)? > 0 {
            // The quota is for the receivers. The senders' would refuse the calls that fill an outbox.
            let mut agents = grid.composition.agents.iter_mut();
            if let Some(senders) = agents.find(|agent| agent.name == grid.kinds[0]) {
                senders.attributes.remove(QUOTA.name);
            }
        }
        grid.scrubs = SCRUBS.get(plan)? == 1 && self.bug.is_none();
        if HAS_FEED.get(plan)? == 1 {
            let mut steps = Directive::all(plan);
            let first = steps.find(|step| matches!(step, Directive::Add | Directive::Remove));
            grid.add_feed(plan.hosts, first != Some(Directive::Add));
        }
        Ok(grid)
    }

    fn run(self, plan: &Plan, detail: Detail) -> Result<Outcome, PlanError> {
        let grid = self.grid(plan)?;
        check_majority(plan)?;
        let mut exerciser = Exerciser::new(plan)?;
        let mut outcome = simulate(plan, &grid, &mut exerciser, detail)?;
        outcome.verdict.sometimes.merge(&exerciser.oracle.counts);
        for case in EXPECTED {
            outcome.verdict.sometimes.expect(case);
        }
        Ok(outcome)
    }
}

/// Checks that the cuts which never end leave a majority, since progress is checked while they last.
fn check_majority(plan: &Plan) -> Result<(), PlanError> {
    let mut events: Vec<_> = plan.events.iter().collect();
    events.retain(|event| event.at >= plan.phases.heal);
    events.sort_by_key(|event| event.at);
    let mut cuts = Vec::new();
    for event in events {
        match event.change {
            Change::Cut(link) => cuts.push([link.from, link.to]),
            Change::Mend(link) => cuts.retain(|cut| *cut != [link.from, link.to]),
            Change::Heal => cuts.clear(),
            _ => {}
        }
    }
    let has_all = |host| cuts.iter().all(|cut| cut.contains(host));
    match cuts.first() {
        Some(first) if plan.hosts < 3 || !first.iter().any(has_all) => fault(
            0,
            "cuts after `heal` are never mended: expected three servers or more, and all such cuts at one of them",
        ),
        Some(_) | None => Ok(()),
    }
}

impl AnySubject for EntityServers {
    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        plans::generate(seed, profile)
    }

    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError> {
        let outcome = self.run(plan, Detail::Hash)?;
        Ok(Judged::new(outcome.verdict, outcome.hash))
    }

    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        Ok(self.run(plan, Detail::None)?.verdict)
    }

    fn record_with(
        &self,
        plan: &Plan,
        empty: Recorder,
    ) -> Result<(Recorder, Option<Violation>), PlanError> {
        let outcome = self.run(plan, Detail::Trace(empty.into()))?;
        Ok((
            outcome.recorder.unwrap_or_default(),
            outcome.verdict.violation,
        ))
    }

    fn options(&self) -> String {
        match self.bug {
            Some(name) => format!(" --protocol entities --broken {name}"),
            None => " --protocol entities".into(),
        }
    }

    fn advice(&self, plan: &Plan) -> Vec<String> {
        plan.unused_parts(Some(&NOTES))
    }

    fn log(&self, _: &Record) -> Option<String> {
        None
    }
}
