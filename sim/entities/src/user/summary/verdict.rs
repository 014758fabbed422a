//! Gathers a summary's warnings and notes, and sets apart the warnings that the user has accepted.

use super::{Ending, Summary};
use crate::user::columns::wrap;
use crate::user::warning::{Acceptance, Name, Warning};
use std::collections::BTreeSet;

/// The warnings that tell of a failure of their subject in a simulated run.
const CONFIRMATIONS: [Name; 3] = [Name::OldCodeFails, Name::TaskNeverSucceeds, Name::TaskFails];

impl Summary {
    /// Adds a sentence to the [warnings](Self::warnings). It may end in its name, as `[NAME]` or
    /// `[NAME:SUBJECT]`.
    pub fn warn(&mut self, warning: String) {
        self.warnings.add(Warning::parse(&warning, Name::Other));
    }

    /// Adds a sentence to the notes.
    pub fn note(&mut self, note: String) {
        self.notes.insert(note);
    }

    /// Leaves some warnings out, in addition to those that the application's tests accept.
    pub fn accept(&mut self, acceptance: Acceptance) {
        self.acceptances.insert(acceptance);
    }

    /// Returns sentences that are worth knowing, and leave the verdict as it is.
    #[must_use]
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let coverage = self.coverage.as_ref();
        if coverage.is_some_and(|coverage| coverage.invariants.is_empty()) {
            notes.push("found no invariant, so only the built-in properties were checked".into());
        }
        notes.extend(self.notes.iter().cloned());
        // Other seeds or options may still need it, so this is no warning.
        let warnings = self.all_warnings();
        for acceptance in &self.acceptances {
            if self.has_seeds && !warnings.iter().any(|warning| acceptance.covers(warning)) {
                notes.push(format!(
                    "{acceptance} is accepted, but did not occur: check its spelling, or remove it if no other test needs it"
                ));
            }
        }
        notes
    }

    /// Returns the notes, and then the warnings.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        [self.notes(), self.warnings_without_notes()].concat()
    }

    /// Returns sentences about what the runs have not judged, or what may be wrong, unless the user
    /// has accepted it.
    #[must_use]
    pub fn warnings_without_notes(&self) -> Vec<String> {
        let warnings = self.all_warnings();
        let open = warnings.iter().filter(|warning| !self.accepts(warning));
        open.map(Warning::to_string).collect()
    }

    fn accepts(&self, warning: &Warning) -> bool {
        let mut acceptances = self.acceptances.iter();
        acceptances.any(|acceptance| acceptance.covers(warning))
    }

    fn all_warnings(&self) -> BTreeSet<Warning> {
        // A run may confirm a failure with a warning instead of a violation.
        let is_confirmed = |warning: &Warning| {
            warning.name() == Name::FailureNotConfirmed && self.has_failed(warning.subject())
        };
        let own = self
            .warnings
            .iter()
            .filter(|warning| !is_confirmed(warning));
        let mut warnings: BTreeSet<_> = own.cloned().collect();
        if let Some(coverage) = &self.coverage {
            // In a rehearsal it may also have been set aside, which has a sentence of its own.
            let is_rehearsal = self.old_runs.is_some() || !self.sampled.is_empty();
            let why = if is_rehearsal {
                ""
            } else {
                ": no entity of its type stored a state"
            };
            for (name, _) in coverage.invariants.iter().filter(|(_, count)| *count == 0) {
                let text = format!("the invariant {name} was never evaluated{why}");
                warnings.insert(Warning::new(Name::InvariantNotEvaluated, name, text));
            }
            warnings.extend(coverage.named_warnings());
        }
        if self.has_seeds && self.old_runs.is_some() && self.runs().1 == 0 {
            let text = "no handler or task of the new code ran: run more seeds";
            warnings.insert(Warning::new(Name::NewCodeNotRun, "", text));
        } else if self.has_seeds && (self.old_runs.is_some() || self.backup.is_some()) {
            warnings.extend(self.handlers().filter_map(|name| self.unjudged(name)));
        }
        if self.has_rested == Some(false) {
            let text = format!(
                "no run was checked at rest{}, so no invariant over all entities was evaluated",
                self.place()
            );
            warnings.insert(Warning::new(Name::InvariantNotEvaluated, "at_rest", text));
        }
        warnings
    }

    /// Returns a warning if a handler or task has never succeeded in a rehearsal. The code that it
    /// did not reach may fail on the stored data.
    fn unjudged(&self, name: &str) -> Option<Warning> {
        let (outcome, remedy) = match self.endings.get(name) {
            Some(endings) if endings.contains(&Ending::Success) => return None,
            Some(endings) if endings.contains(&Ending::Failure) => {
                ("never succeeded", "lets it succeed")
            }
            Some(_) => ("was refused every time", "lets it succeed"),
            None => ("never ran", "reaches it within --horizon"),
        };
        let place = self.place();
        let text = format!("{outcome}{place}: add a workload that {remedy}, or run more seeds");
        let Some(task) = name.strip_prefix("task ") else {
            let text = format!("{name} {text}");
            return Some(Warning::new(Name::HandlerNeverSucceeds, name, text));
        };
        // A task that raises an exception has a warning that quotes it.
        let text = format!("the task {task} {text}");
        (!self.has_failed(task)).then(|| Warning::new(Name::TaskNeverSucceeds, task, text))
    }

    /// Returns whether a warning tells of a failure of `subject` in a simulated run.
    fn has_failed(&self, subject: &str) -> bool {
        let mut warnings = self.warnings.iter();
        warnings.any(|other| CONFIRMATIONS.contains(&other.name()) && other.subject() == subject)
    }

    /// Returns the lines of a report that follow the facts.
    pub(super) fn verdict_lines(&self, is_python: bool, columns: usize) -> Vec<String> {
        let warnings = self.all_warnings();
        let (accepted, open): (Vec<_>, Vec<_>) =
            warnings.iter().partition(|warning| self.accepts(warning));
        let mut lines = Vec::new();
        if !accepted.is_empty() {
            let mut ids: Vec<_> = accepted.iter().map(|each| each.id.to_string()).collect();
            ids.dedup();
            lines.push(wrap("  accepted: ", &ids.join(", "), columns));
        }
        // Python's `simulate` prints the notes of a test that passes, but not this advice.
        let advice = self.coverage.iter().flat_map(|coverage| &coverage.notes);
        for note in self.notes().iter().chain(advice) {
            lines.push(wrap("note: ", note, columns));
        }
        for warning in &open {
            lines.push(wrap("warning: ", &warning.sentence(), columns));
            let id = shell_word(&warning.id.to_string());
            lines.push(format!("  to accept it: --accept {id}"));
        }
        // Tests that accept the same code would let any later deploy pass without a rehearsal.
        if let Some(first) = open.iter().find(|open| open.name() != Name::SameCode) {
            let id = first.id.to_string();
            let call = if is_python {
                format!("testing.accept({id:?})")
            } else {
                format!("App::accept_warning({id:?})")
            };
            let hint = format!("the tests can do the same, as with {call}");
            lines.push(wrap("hint: ", &hint, columns));
        }
        lines
    }
}

fn shell_word(text: &str) -> String {
    if text.contains(|c: char| !c.is_alphanumeric() && !"-_.:/".contains(c)) {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        text.into()
    }
}
