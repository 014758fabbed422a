//! Decides whether a test without a violation passes: only if the user has accepted each of its
//! [errors](crate::user::warning). Both SDKs' `simulate` go by the exit status that follows from this.

use super::{Summary, counted};
use crate::user::Coverage;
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
    fn notes(&self) -> Vec<String> {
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

    /// Returns the notes, and then the warnings that the user has not accepted.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let open = self.open_warnings().map(|warning| warning.to_string());
        self.notes().into_iter().chain(open).collect()
    }

    /// Returns why the test fails although it has found no violation, if it does.
    #[must_use]
    pub fn failure(&self, denies_warnings: bool) -> Option<String> {
        let (errors, advice): (Vec<_>, Vec<_>) = self.open_warnings().partition(Warning::is_error);
        if !errors.is_empty() {
            Some(counted(errors.len() as u64, "error"))
        } else if denies_warnings && !advice.is_empty() {
            Some("--deny-warnings allows no warning".into())
        } else {
            None
        }
    }

    fn open_warnings(&self) -> impl Iterator<Item = Warning> {
        let warnings = self.all_warnings().into_iter();
        warnings.filter(|warning| !self.accepts(warning))
    }

    pub(super) fn accepts(&self, warning: &Warning) -> bool {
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
        warnings.extend(self.coverage.iter().flat_map(Coverage::named_warnings));
        warnings.extend(self.gaps());
        warnings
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
        for note in &self.notes() {
            lines.push(wrap("note: ", note, columns));
        }
        for warning in &open {
            let label = if warning.is_error() {
                "error: "
            } else {
                "warning: "
            };
            lines.push(wrap(label, &warning.sentence(), columns));
            let remedy = warning.name().remedy();
            lines.extend(remedy.map(|remedy| wrap("  to mend it: ", remedy, columns)));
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
