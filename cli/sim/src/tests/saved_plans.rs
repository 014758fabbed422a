//! Every saved plan passes with the right code, and still reaches what it was saved for. A change
//! in a message's size shifts all random delays, after which a plan may pass without testing
//! anything. So each plan says what it is for, in at least one of these notes:
//!
//! | note | what must hold |
//! | --- | --- |
//! | `finds BUG PROPERTY, …` | with each injected bug, the run violates that property, and without it checks it |
//! | `reaches STEP \| …` | the trace has these [events](super::situation) |
//! | `counts CASE` | the checker counts this coverage case |
//! | `waives CAUSE` | the run has a waiver with this cause |
//! | `violates PROPERTY` | the run violates it without a bug, which shows a limit of the protocol |
//!
//! The plans of earlier releases, under `tests/released`, never change, and have their own tests.

use super::situation::missing_step;
use super::{Setup, assert_none, with_and_without};
use crate::findings::Finding;
use crate::simulations::{Protocol, Simulation};
use crate::{Choice, ServerOptions};
use chatroom_machine::Instant;
use chatroom_sim::explore;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Direction, Plan};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::trace::Record;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

const NOTES: [&str; 5] = ["finds", "reaches", "counts", "violates", "waives"];

/// The notes of the plans in `docs/exercises`, where they would give the solutions away.
const EXERCISES: [(&str, &str, &str); 7] = [
    (
        "answer-first",
        "reaches",
        "client2/0 received: messages I have it,who",
    ),
    ("cut-commit", "violates", "ac1-agreement"),
    ("half", "finds", "half-is-enough agreement"),
    (
        "long-line",
        "finds",
        "cut-short 1-no-creation, gap 3-fifo, twice 2-no-duplication",
    ),
    ("new-leader", "finds", "nothing-adopted agreement"),
    ("silence", "finds", "never-suspects 10-completeness"),
    (
        "two-speakers",
        "reaches",
        "client0/0 *: messages tea?,coffee? | client1/0 *: messages coffee?,tea?",
    ),
];

/// How many further seeds `CHATROOM_GOLDEN=write` tries on a plan that misses what it is for.
const NEW_SEEDS: usize = 20_000;

const REMEDY: &str = "A plan that misses what it is for needs another seed, which this test \
                      searches for if CHATROOM_GOLDEN=write is set, or other times for its faults. \
                      `chatroom sim trace PLAN` shows what it does now.";

struct Saved {
    path: PathBuf,
    plan: Plan,
    servers: ServerOptions,
}

impl Saved {
    fn all() -> Vec<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut paths =
            Vec::from(["docs", "protocols/checkers", "cli/test"].map(|name| root.join(name)));
        let mut all = Vec::new();
        while let Some(path) = paths.pop() {
            // Failing runs of a developer's own sweeps are saved in `sim-failures`.
            if path.is_dir() && !path.ends_with("sim-failures") {
                let entries = fs::read_dir(path).unwrap();
                paths.extend(entries.map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|ending| ending == "plan") {
                all.push(Self::read(path.canonicalize().unwrap()));
            }
        }
        assert!(!all.is_empty());
        all
    }

    fn read(path: PathBuf) -> Self {
        let mut plan = Plan::parse(&fs::read(&path).unwrap())
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        for (name, note, text) in EXERCISES {
            if path.ends_with(format!("exercises/{name}.plan")) {
                plan.notes.insert(note.into(), text.into());
            }
        }
        let setup = match plan.notes.get("driver") {
            Some(driver) => Setup::new(&["--driver", driver]),
            None => Setup::new(&[]),
        };
        let servers = setup.servers.or_of_plan(&path).unwrap();
        Self {
            path,
            plan,
            servers,
        }
    }

    fn note(&self, name: &str) -> Option<&str> {
        self.plan.notes.get(name).map(String::as_str)
    }

    /// Returns each bug in the note `finds`, with its property.
    fn finds(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self
            .note("finds")
            .into_iter()
            .flat_map(|all| all.split(", "));
        pairs.map(|pair| pair.split_once(' ').expect("a bug and its property"))
    }

    /// Checks the run with the right code.
    fn check_correct_run(&self) -> Result<(), String> {
        let subject = self.servers.subject().unwrap();
        let mut run = Sometimes::new();
        let (records, violation) = if let Some(path) = explore::Path::of(&self.plan).unwrap() {
            let model = self.servers.model().unwrap().unwrap();
            let walked = model.walk(&path.bounds, &path.steps);
            (walked.recorder.records, walked.violation)
        } else {
            let verdict = subject.verdict(&self.plan).unwrap();
            run = verdict.sometimes;
            let recorded = self
                .note("reaches")
                .map(|_| subject.record(&self.plan).unwrap());
            let records = recorded.map(|(recorder, _)| recorder.records);
            (records.unwrap_or_default(), verdict.violation)
        };
        if violation.as_ref().map(|violation| violation.property) != self.note("violates") {
            return Err(format!("without a bug, its violation is {violation:?}"));
        }
        if let Some(situation) = self.note("reaches") {
            let event =
                |record: &Record| format!("{} {}: {}", record.lane, record.kind, record.text);
            let events: Vec<_> = records.iter().map(event).collect();
            if let Some(step) = missing_step(situation, &events) {
                return Err(format!("it does not reach `{step}`"));
            }
        }
        if let Some(case) = self.note("counts").filter(|case| run.get(case) == 0) {
            return Err(format!("it does not count `{case}`, but {run:?}"));
        }
        let is_waived = |cause: &&str| {
            run.waivers()
                .any(|waiver| waiver.cause.to_string() == *cause)
        };
        if let Some(cause) = self.note("waives").filter(|cause| !is_waived(cause)) {
            return Err(format!("it has no waiver because {cause}"));
        }
        for (_, property) in self.finds() {
            if let Some(waiver) = run.waivers().find(|waiver| waiver.skips(property)) {
                return Err(format!("it does not check {property}: {waiver:?}"));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        if NOTES.iter().all(|name| self.note(name).is_none()) {
            return Err(format!(
                "expected one of the notes {NOTES:?}, to say what it is for"
            ));
        }
        for (bug, property) in self.finds() {
            let [buggy, _] = with_and_without(&self.servers, bug);
            let violation = buggy.verdict(&self.plan).unwrap().violation;
            let violated = violation.map(|violation| violation.property);
            if violated != Some(property) {
                return Err(format!(
                    "with {bug} it violates {violated:?}, expected {property}"
                ));
            }
        }
        self.check_correct_run()
    }

    /// Saves the plan with the next seed that passes the checks, unless the right code fails on it.
    fn reseed(&mut self) {
        let old = self.plan.seed;
        let verdict = self.servers.subject().unwrap().verdict(&self.plan).unwrap();
        if verdict.violation.is_some() {
            return;
        }
        for seed in (old..).take(NEW_SEEDS) {
            self.plan.seed = seed;
            if self.check().is_ok() {
                // Printing the plan would lose its comments.
                let text = fs::read_to_string(&self.path).unwrap();
                let text =
                    text.replacen(&format!("\nseed {old}\n"), &format!("\nseed {seed}\n"), 1);
                return fs::write(&self.path, text).unwrap();
            }
        }
        self.plan.seed = old;
    }
}

/// Returns the injected bugs that a saved plan exposes.
pub(super) fn bugs_with_a_plan() -> BTreeSet<String> {
    let plans = Saved::all();
    let found = plans.iter().flat_map(Saved::finds);
    found.map(|(bug, _)| bug.to_owned()).collect()
}

/// Returns the causes of waivers that a saved plan pins.
pub(super) fn causes_with_a_plan() -> BTreeSet<String> {
    let plans = Saved::all();
    let causes = plans.iter().filter_map(|saved| saved.note("waives"));
    causes.map(str::to_owned).collect()
}

#[test]
fn no_later_fault_hides_a_violation() {
    let mut problems = Vec::new();
    for saved in Saved::all() {
        // These runs are quick, and end when their plans say.
        let is_replication = saved.path.iter().any(|folder| folder == "replication");
        let Some((bug, property)) = saved.finds().next().filter(|_| is_replication) else {
            continue;
        };
        let [buggy, _] = with_and_without(&saved.servers, bug);
        let mut plan = saved.plan.clone();
        let [from, to] = [0, plan.hosts - 1].map(Host);
        let both = true;
        let last = Instant::from_micros(plan.phases.end.as_micros() - 1);
        let failed = buggy.verdict(&plan).unwrap();
        // A violation at the very end may be one of liveness, which any fault can explain.
        if from == to || failed.simulated >= last.as_micros() {
            continue;
        }
        plan.push(last, Change::Damage(Direction { from, to, both }, 1));
        let violation = buggy.verdict(&plan).unwrap().violation;
        if violation.map(|violation| violation.property) != Some(property) {
            problems.push(saved.path.display().to_string());
        }
    }
    assert_none(problems, "A waiver must begin only when its cause occurs.");
}

#[test]
fn no_plan_has_a_note_that_nothing_reads() {
    let problems = Saved::all().into_iter().flat_map(|saved| {
        let advice = saved.servers.subject().unwrap().advice(&saved.plan);
        let of_notes = advice.into_iter().filter(|line| line.contains("the note"));
        of_notes.map(move |line| format!("{}: {line}", saved.path.display()))
    });
    assert_none(
        problems,
        "Correct the note, or add it to the subject's known notes.",
    );
}

#[test]
fn each_plan_passes_and_reaches_what_it_was_saved_for() {
    let may_write = env::var("CHATROOM_GOLDEN").is_ok_and(|how| how == "write");
    let problems = Saved::all().into_iter().filter_map(|mut saved| {
        if may_write && saved.check().is_err() {
            saved.reseed();
        }
        let problem = saved.check().err()?;
        Some(format!("{}: {problem}", saved.path.display()))
    });
    assert_none(problems, REMEDY);
}

/// A shrunk plan outlasts changes to the generator, and explains its bug better than a seed does.
#[test]
fn bugs_of_agents_and_commit_and_those_without_a_seed_have_a_plan() {
    let plans = Saved::all();
    let found: BTreeSet<_> = plans.iter().flat_map(Saved::finds).collect();
    for choice in [Choice::Agents, Choice::Commit] {
        for (bug, _) in Simulation::new(Protocol::Served(choice), None, None).bugs {
            assert!(found.iter().any(|(name, _)| *name == bug), "{bug}");
        }
    }
    for finding in Finding::all().filter(|finding| finding.seed.is_none()) {
        for property in finding.properties {
            assert!(found.contains(&(finding.bug, property)), "{}", finding.bug);
        }
    }
}
