//! The scenario `backup`. A plan takes backups of a busy grid of agents under faults. At the end of
//! the run the checker restores the backups into other grids, each in a further run with its own
//! faults, and compares what clients read there with what clients were told before.
//!
//! An *operator* is a client that requests a backup or a restore.
//!
//! A backup is restored whole, one agent alone, or without a lost agent that then comes from an
//! older backup. From clients' bytes alone the scenario checks that a backup has the writes of one
//! instant (`point-in-time`), that pending messages and timers take effect once (`restored-once`),
//! and that tokens and revisions rise (`fresh-ids`). A trace shows only the first grid.

mod agents;
mod checker;
mod generate;
mod transcript;

use super::Flaw;
use chatroom_agents::Composition;
use chatroom_agents::injected_bugs::{Flawed, Options};
use chatroom_core::{Config, Node};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, Judged, Subject};
use chatroom_sim::sweep::Verdict;
use chatroom_sim::trace::{Record, Recorder};
use checker::Checker;

/// The key and value of the note (a key-value setting of a plan) that selects this scenario.
const NOTE: (&str, &str) = ("scenario", "backup");
/// The wall clock of the grid that is backed up, in nanoseconds since 1970.
const WALL_CLOCK: u64 = 1_800_000_000_000_000_000;
const MINUTE: u64 = 60_000_000_000;

struct Grid {
    composition: Composition,
    wall_clock: u64,
    bug: Option<Flaw>,
}

impl World for Grid {
    type Machine = Node<Flawed>;

    fn spawn(&self, args: &Spawn) -> Node<Flawed> {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        config.incarnation =
            self.wall_clock + u64::from(args.incarnation) * MINUTE + u64::from(args.host.0);
        config.seed = args.seed;
        // Small, so that a backup has many parts, and a restore spans checkpoints.
        config.limits.high_water = 4_000;
        config.protocol = Options {
            composition: self.composition.clone(),
            flaw: self.bug,
        };
        Node::new(config).expect("the values are within their bounds")
    }
}

#[derive(Debug)]
struct Backups(Option<Flaw>);

impl Subject for Backups {
    type World = Grid;
    type Judge = Checker;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        generate::backups(seed, profile).into()
    }

    fn prepare(&self, plan: &Plan) -> Result<(Grid, Checker), PlanError> {
        let grid = Grid {
            composition: agents::composition(generate::variant(plan), plan.hosts, 0),
            wall_clock: WALL_CLOCK,
            bug: self.0,
        };
        Ok((grid, Checker::new(plan, self.0)))
    }

    fn advice(plan: &Plan) -> Vec<String> {
        super::generate::unknown_notes(plan)
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&super::generate::NOTES)
    }

    fn sometimes(checker: Checker) -> Sometimes {
        checker.sometimes
    }
}

/// Adds the scenario `backup` to the other plans for agents. It has a checker of its own, because
/// its clients send binary frames, and its history spans several grids.
#[derive(Debug)]
pub struct WithBackups<S> {
    others: S,
    backups: Backups,
}

impl<S: AnySubject> WithBackups<S> {
    /// Adds the scenario to `others`. `bug` is the bug to inject into the scenario's servers,
    /// which should be the one that the servers of `others` have.
    pub const fn new(others: S, bug: Option<Flaw>) -> Self {
        Self {
            others,
            backups: Backups(bug),
        }
    }

    fn of_seed(&self, seed: u64, profile: Profile) -> &dyn AnySubject {
        if profile != Profile::Bytes && Choice::seed(seed).on(NOTE.0).below(16) == 11 {
            &self.backups
        } else {
            &self.others
        }
    }

    fn of(&self, plan: &Plan) -> &dyn AnySubject {
        if plan.notes.get(NOTE.0).is_some_and(|name| name == NOTE.1) {
            &self.backups
        } else {
            &self.others
        }
    }
}

impl<S: AnySubject> AnySubject for WithBackups<S> {
    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        self.of_seed(seed, profile).plan(seed, profile)
    }

    fn seed_verdict(&self, seed: u64, profile: Profile) -> Result<Verdict, PlanError> {
        self.of_seed(seed, profile).seed_verdict(seed, profile)
    }

    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError> {
        self.of(plan).judge(plan)
    }

    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        self.of(plan).verdict(plan)
    }

    fn record_with(
        &self,
        plan: &Plan,
        recorder: Recorder,
    ) -> Result<(Recorder, Option<Violation>), PlanError> {
        self.of(plan).record_with(plan, recorder)
    }

    fn options(&self) -> String {
        self.others.options()
    }

    fn advice(&self, plan: &Plan) -> Vec<String> {
        self.of(plan).advice(plan)
    }

    fn log(&self, record: &Record) -> Option<String> {
        self.others.log(record)
    }
}
