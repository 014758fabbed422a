//! The check of the servers that host entities, for `chatroom sim --protocol entities`.

mod exerciser;
mod oracle;

use crate::generate::{add_workload, dense_faults};
use crate::grid::{Grid, HIGH_WATER, HISTORY, QUOTA};
use crate::simulation::{Detail, Outcome, simulate};
use chatroom_agents::flaws::ENTITY_BUGS;
use chatroom_agents::{AgentSpec, AgentType, Composition, entity_type, types};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::{AnySubject, Judged};
use chatroom_sim::sweep::Verdict;
use chatroom_sim::trace::{Record, Recorder};
use exerciser::{Exerciser, KINDS, STORE};
use oracle::Oracle;

/// The situations that a large sweep must reach, with any profile.
const EXPECTED: [&str; 7] = [
    "cancelled a timer that was due",
    "deleted an entity that owed a reply",
    "refused a call at the quota",
    "repeated a call whose reply was lost",
    "replied later",
    "resharded",
    "skipped a call",
];

/// Servers with entities, as a system under test. They run a built-in application whose handlers
/// have other effects in each run, and are judged only by what their clients and workers see.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntityServers {
    bug: Option<&'static (&'static str, AgentType)>,
}

impl EntityServers {
    /// Returns the names of the bugs that can be injected.
    pub fn injected_bugs() -> impl Iterator<Item = &'static str> {
        ENTITY_BUGS.iter().map(|(name, _)| *name)
    }

    /// Returns servers with the injected bug of this name, if there is one.
    #[must_use]
    pub fn with_injected_bug(name: &str) -> Option<Self> {
        let bug = ENTITY_BUGS.iter().find(|(known, _)| *known == name)?;
        Some(Self { bug: Some(bug) })
    }

    fn run(self, plan: &Plan, detail: Detail) -> Result<Outcome, PlanError> {
        let entity_type = self.bug.map_or_else(entity_type, |(_, buggy)| *buggy);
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
        let grid = Grid::new(plan, &base, entity_type, &KINDS.map(String::from))?;
        let mut exerciser = Exerciser {
            oracle: Oracle::new(plan)?,
        };
        let mut outcome = simulate(plan, &grid, &mut exerciser, detail)?;
        outcome.verdict.sometimes.merge(&exerciser.oracle.counts);
        for case in EXPECTED {
            outcome.verdict.sometimes.expect(case);
        }
        Ok(outcome)
    }
}

impl AnySubject for EntityServers {
    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        let choice = Choice::seed(seed).on("entities");
        let mut plan = dense_faults(seed, profile);
        plan.notes.insert("protocol".into(), "entities".into());
        plan.notes.insert("profile".into(), profile.to_string());
        for (note, chance, low, high) in [
            (HIGH_WATER, 600, 1_000, 4_000),
            (QUOTA, 100, 300, 2_000),
            (HISTORY, 200, 100, 400),
        ] {
            let choice = choice.on(note.name);
            if choice.chance(chance) {
                note.set(&mut plan, choice.on("bytes").between(low, high));
            }
        }
        add_workload(
            &mut plan,
            &KINDS.map(String::from),
            exerciser::workload(choice),
        );
        plan
    }

    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError> {
        let outcome = self.run(plan, Detail::Hash)?;
        Ok(Judged::new(outcome.verdict, outcome.hash))
    }

    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        Ok(self.run(plan, Detail::None)?.verdict)
    }

    fn record(&self, plan: &Plan) -> Result<(Recorder, Option<Violation>), PlanError> {
        let outcome = self.run(plan, Detail::Trace)?;
        Ok((
            outcome.recorder.unwrap_or_default(),
            outcome.verdict.violation,
        ))
    }

    fn options(&self) -> String {
        match self.bug {
            Some((name, _)) => format!(" --protocol entities --broken {name}"),
            None => " --protocol entities".into(),
        }
    }

    fn advice(&self, _: &Plan) -> Vec<String> {
        Vec::new()
    }

    fn log(&self, _: &Record) -> Option<String> {
        None
    }
}
