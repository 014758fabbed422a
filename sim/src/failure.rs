//! A human-readable report of a violation: the shrunk plan, a timeline of its run, and the command
//! that replays it.
//!
//! The timeline marks the events that the checker blames with `>`. It shows the faults, the clients'
//! lines, the servers' events, and the messages and disk writes that led to each mark. Heartbeats and
//! dials appear only if they are marked.
//!
//! A message is `lost` if its link ended or later messages overtook it, `dropped` if its sender had
//! no link, and `never arrives` if it is still held back at the end. In `recovered volume log up to
//! record 5`, records 0 to 4 have survived. The volume `witness` is the core's own.

mod causes;
mod divergence;
mod messages;
mod rows;
mod timeline;
mod traffic;

pub(crate) use causes::causes;
pub(crate) use messages::messages;
pub(crate) use timeline::story;

use crate::generate::{Profile, WARM_UP};
use crate::observer::Violation;
use crate::plan::{Change, LOSES_DISKS_NOTE, Plan, PlanError, SPLIT_BATCHES_NOTE};
use crate::shrink::Budget;
use crate::subject::{AnySubject, judge, shrink_plan};
use crate::sweep::Verdict;
use crate::trace::Recorder;
use crate::view::{Page, html};
use chatroom_machine::{Duration, Instant};
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How many bytes are shown of the start of a violation's text. A checker may quote a whole history.
const REASON_HEAD: usize = 1_700;
/// How many are shown of its end, which says where a panic happened.
const REASON_TAIL: usize = 300;

/// A failure that can be read and replayed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the original plan.
    pub seed: u64,
    /// The smallest plan found that violates the same property as the original plan.
    pub plan: Plan,
    /// The violation.
    pub violation: Violation,
    /// The number of plans that were run while shrinking.
    pub runs: u64,
    /// The timeline: faults, requests, replies and the protocol's events. Lines that violate the
    /// property begin with `>`. A long run is abridged.
    pub lines: Vec<String>,
    /// Where the plan was saved.
    pub path: Option<PathBuf>,
    /// The command that replays the plan, without the path. If it is empty, as in a test, the report
    /// names no commands.
    pub replay: String,
    /// Whether shrinking has used up its budget, so that a smaller plan may fail too.
    pub is_unfinished: bool,
    /// If the runs of the plan differ, where they do.
    pub divergence: Option<String>,
    recording: Recording,
    offers_quiet_start: bool,
}

/// The run that the timeline shows, unless the violation did not recur.
#[derive(Clone)]
struct Recording(Option<Arc<Recorder>>);

impl fmt::Debug for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Recording").finish_non_exhaustive()
    }
}

impl Failure {
    /// Runs a plan and shrinks it. Returns `None` if it violates no property.
    ///
    /// # Errors
    /// The plan is out of bounds, or unsuitable for this protocol.
    pub fn of_plan(
        subject: &dyn AnySubject,
        plan: &Plan,
        budget: Budget,
        replay: &str,
    ) -> Result<Option<Self>, PlanError> {
        let judged = judge(subject, plan)?;
        let Some(violation) = judged.verdict.violation.clone() else {
            return Ok(None);
        };
        let shrunk = shrink_plan(subject, plan, violation.property, budget);
        let mut failure = Self::unrecorded(subject, shrunk.plan, violation, replay);
        failure.seed = plan.seed;
        failure.runs = shrunk.runs;
        failure.is_unfinished = budget.runs > 0 && !shrunk.minimal;
        // A plain replay should stay quick.
        let is_shrunk = budget.runs > 0;
        let rerun = || judge(subject, &failure.plan);
        let judged = if is_shrunk { rerun()? } else { judged };
        let (recorder, again) = record(subject, &failure.plan, &judged.verdict)?;
        let again = again.filter(|again| again.property == failure.violation.property);
        if again.is_none() || is_shrunk && judged.hash != rerun()?.hash {
            failure.divergence = Some(divergence::find(subject, &failure.plan));
        }
        if let Some(again) = again {
            failure.lines = timeline::lines(&recorder, &again, !replay.is_empty());
            failure.violation = again;
            failure.recording = Recording(Some(recorder.into()));
        }
        Ok(Some(failure))
    }

    fn unrecorded(
        subject: &dyn AnySubject,
        plan: Plan,
        violation: Violation,
        replay: &str,
    ) -> Self {
        Self {
            seed: plan.seed,
            plan,
            violation,
            runs: 0,
            lines: Vec::new(),
            path: None,
            replay: replay.to_owned(),
            is_unfinished: false,
            divergence: None,
            recording: Recording(None),
            offers_quiet_start: subject.offers_quiet_start(),
        }
    }

    /// Like [`of_seed`](Self::of_seed) with the default budget, for a seed that was `seen` to fail.
    /// If it does not fail in that way again, the failure has that violation, and no timeline.
    ///
    /// # Panics
    /// If the generator creates a plan that is out of bounds.
    pub fn of_violation(
        subject: &dyn AnySubject,
        seed: u64,
        profile: Profile,
        seen: Violation,
        replay: &str,
    ) -> Self {
        Self::within(subject, (seed, profile), seen, Budget::default(), replay)
    }

    /// Like [`of_violation`](Self::of_violation), but with any budget.
    pub fn within(
        subject: &dyn AnySubject,
        (seed, profile): (u64, Profile),
        seen: Violation,
        budget: Budget,
        replay: &str,
    ) -> Self {
        let again = Self::of_seed(subject, seed, profile, budget, replay);
        let again = again.filter(|again| again.violation.property == seen.property);
        again.unwrap_or_else(|| {
            let mut failure = Self::unrecorded(subject, subject.plan(seed, profile), seen, replay);
            failure.divergence = Some(divergence::find(subject, &failure.plan));
            failure
        })
    }

    /// Runs the plan of a seed and shrinks it. Returns `None` if it violates no property.
    ///
    /// # Panics
    /// If the generator creates a plan that is out of bounds.
    pub fn of_seed(
        subject: &dyn AnySubject,
        seed: u64,
        profile: Profile,
        budget: Budget,
        replay: &str,
    ) -> Option<Self> {
        match Self::of_plan(subject, &subject.plan(seed, profile), budget, replay) {
            Ok(failure) => failure,
            Err(error) => panic!("the plan of seed {seed} is out of bounds: {error}"),
        }
    }

    /// Saves the plan in a directory, which is created if necessary. The plan gets a note that says
    /// [what it was saved for](Plan::saved_for).
    ///
    /// # Errors
    /// A file system error.
    pub fn save(&mut self, folder: &Path) -> io::Result<()> {
        self.plan.save_for(self.violation.property);
        fs::create_dir_all(folder)?;
        let name = self.violation.property.replace('/', "-");
        let path = folder.join(format!("{name}-seed-{}.plan", self.seed));
        fs::write(&path, self.plan.to_string())?;
        self.path = Some(path);
        Ok(())
    }

    /// Saves the run as an [HTML page](crate::view::html) beside the [saved](Self::save) plan.
    /// Returns its path, or `None` if there is no such plan, or no run that fails.
    ///
    /// # Errors
    /// A file system error.
    pub fn save_view(&self, subject: &dyn AnySubject) -> io::Result<Option<PathBuf>> {
        let (Some(plan), Recording(Some(recorder))) = (&self.path, &self.recording) else {
            return Ok(None);
        };
        let replay = [("replay", format!("{} {}", self.replay, plan.display()))];
        let page = Page {
            title: &format!("A run of {}", plan.display()),
            plan: Some(&self.plan),
            recorder,
            violation: Some(&self.violation),
            log: &|record| subject.log(record),
            notes: if self.replay.is_empty() { &[] } else { &replay },
        };
        let path = plan.with_extension("html");
        fs::write(&path, html(&page))?;
        Ok(Some(path))
    }
}

/// Records an excerpt of the run that had this verdict.
fn record(
    subject: &dyn AnySubject,
    plan: &Plan,
    verdict: &Verdict,
) -> Result<(Recorder, Option<Violation>), PlanError> {
    let (mut recorder, violation) = subject.record_with(plan, Recorder::for_excerpt(verdict))?;
    // A subject that drives the engine itself has not done this.
    recorder.name_messages(&|_| None);
    Ok((recorder, violation))
}

/// Returns the lines of a plan with the settings that shrinking tries to reset, unless they have
/// their default or what shrinking resets them to.
fn unusual_settings(plan: &Plan) -> Vec<String> {
    let plain = Plan::new(0, 1, Instant::ZERO);
    let mut steady = plain.clone();
    (steady.net.jitter, steady.net.client_jitter) = (Duration::ZERO, Duration::ZERO);
    let usual = format!("{plain}{steady}");
    let mut own = Plan {
        net: plan.net,
        notes: plan.notes.clone(),
        ..plain
    };
    own.notes
        .retain(|key, _| [SPLIT_BATCHES_NOTE, LOSES_DISKS_NOTE].contains(&key.as_str()));
    let is_unusual = |line: &&str| usual.lines().all(|other| other != *line);
    own.to_string()
        .lines()
        .filter(is_unusual)
        .map(String::from)
        .collect()
}

fn has_early_fault(plan: &Plan) -> bool {
    let warm_up = plan.phases.warm_up.min(Instant::from_micros(WARM_UP));
    let mut early = plan.events.iter().filter(|event| event.at < warm_up);
    early.any(|event| {
        event.change.client().is_none() && !matches!(event.change, Change::Start(_) | Change::Heal)
    })
}

/// Leaves out the middle of a long text.
fn abridge(text: &str) -> String {
    let mut middle = REASON_HEAD..text.len().saturating_sub(REASON_TAIL);
    let is_boundary = |at: &usize| text.is_char_boundary(*at);
    match (middle.find(is_boundary), middle.rfind(is_boundary)) {
        (Some(start), Some(end)) => format!("{}…{}", &text[..start], &text[end..]),
        _ => text.to_owned(),
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} violates {}", self.seed, self.violation.property)?;
        writeln!(f, "  {}", abridge(&self.violation.text))?;
        for line in &self.lines {
            writeln!(f, "  {line}")?;
        }
        let settings = unusual_settings(&self.plan);
        if !settings.is_empty() {
            writeln!(f, "  the plan sets: {}", settings.join(", "))?;
        }
        if self.offers_quiet_start && has_early_fault(&self.plan) {
            writeln!(
                f,
                "note: a fault strikes in the first second. If your servers may rely on a quiet \
                 start, set `early_faults(false)`"
            )?;
        }
        if let Some(divergence) = &self.divergence {
            writeln!(
                f,
                "note: the protocol or a property is nondeterministic, so this plan may pass when it \
                 runs again. Look for hash maps, clocks, random numbers and global state. {divergence}"
            )?;
        }
        if self.plan.corrupts_links() {
            writeln!(
                f,
                "note: this plan corrupts bytes on a link. Servers must survive that, but a checker \
                 should waive what corruption can break: see `Change::corrupts_link`"
            )?;
        }
        let size = self.plan.events.len();
        let hosts = self.plan.hosts;
        match self.runs {
            0 => write!(f, "a plan of {size} lines on {hosts} servers")?,
            runs => write!(
                f,
                "shrunk to a plan of {size} lines on {hosts} servers in {runs} runs"
            )?,
        }
        if self.is_unfinished {
            write!(f, "; the budget ran out, so it may not be minimal")?;
        }
        if let Some(path) = &self.path {
            let path = path.display();
            write!(f, "\nplan: {path}")?;
            if !self.replay.is_empty() {
                write!(f, "\nreplay: {} {path}", self.replay)?;
            }
        }
        Ok(())
    }
}
