//! Warnings: whatever a test could not judge, or has found doubtful without a violation.
//!
//! Each has a stable *name*, and most have a *subject*, such as a type or a field. A user accepts
//! warnings by these two. docs/reference/warnings.md lists them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Declares the names, in the order of a report.
macro_rules! names {
    (
        not_judged { $($gap:ident = $gap_text:literal,)* }
        doubts { $($doubt:ident = $doubt_text:literal,)* }
    ) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Name {
            $($gap,)*
            $($doubt,)*
        }

        impl Name {
            const ALL: &[Self] = &[$(Self::$gap,)* $(Self::$doubt,)*];

            const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$gap => $gap_text,)*
                    $(Self::$doubt => $doubt_text,)*
                }
            }

            const fn is_judged(self) -> bool {
                matches!(self, $(Self::$doubt)|*)
            }
        }
    };
}

names! {
    not_judged {
        SameCode = "same-code",
        NewCodeNotRun = "new-code-not-run",
        OldCodeFails = "old-code-fails",
        OldCodeNotCalled = "old-code-not-called",
        WriteRefused = "write-refused",
        HandlerNeverSucceeds = "handler-never-succeeds",
        TaskNeverSucceeds = "task-never-succeeds",
        WorkloadAcrossVersions = "workload-across-versions",
        WorkloadOnBackup = "workload-on-backup",
        WorkloadCallbackFails = "workload-callback-fails",
        WorkloadUnfinished = "workload-unfinished",
        InvariantSetAside = "invariant-set-aside",
        InvariantNotEvaluated = "invariant-not-evaluated",
        NotCheckedAtRest = "not-checked-at-rest",
        LargeEntity = "large-entity",
        EntitiesLeftOut = "entities-left-out",
        ShapesLeftOut = "shapes-left-out",
        SurveyIncomplete = "survey-incomplete",
        FailureNotConfirmed = "failure-not-confirmed",
        FailsAfterHorizon = "fails-after-horizon",
        GrowthNotMeasured = "growth-not-measured",
    }
    doubts {
        TaskFails = "task-fails",
        RollbackBreaksTask = "rollback-breaks-task",
        RenamedField = "renamed-field",
        GeneratedDefault = "generated-default",
        UnknownType = "unknown-type",
        UnknownMap = "unknown-map",
        UnreadableItem = "unreadable-item",
        UnboundedCollection = "unbounded-collection",
        SlowHandler = "slow-handler",
        AmbiguousType = "ambiguous-type",
        SharedAttribute = "shared-attribute",
        SharedConnection = "shared-connection",
        DiscardedChange = "discarded-change",
        ValueReplaced = "value-replaced",
        ValueRetyped = "value-retyped",
        ValidationDropped = "validation-dropped",
        ValidatorSkipped = "validator-skipped",
        ValidatorRaised = "validator-raised",
        SerializerSkipped = "serializer-skipped",
        InvalidArgument = "invalid-argument",
        UnusedDeclaration = "unused-declaration",
        MockBypassed = "mock-bypassed",
        MockSignature = "mock-signature",
        Other = "other",
    }
}

/// Selects the warnings that a user has accepted. It is written as `NAME`, or as `NAME:SUBJECT` for
/// those about one subject and its parts: `renamed-field:Order` includes `renamed-field:Order.total`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acceptance {
    name: Name,
    subject: String,
}

impl Acceptance {
    pub(super) fn covers(&self, warning: &Warning) -> bool {
        let rest = warning.id.subject.strip_prefix(&self.subject);
        let is_part = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '(']));
        self.name == warning.id.name && (self.subject.is_empty() || is_part)
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, subject) = match text.split_once(':') {
            // A script whose variable is unset must not accept every subject.
            Some((_, "")) => return None,
            Some(parts) => parts,
            None => (text, ""),
        };
        Some(Self {
            name: *Name::ALL.iter().find(|known| known.as_str() == name)?,
            subject: subject.into(),
        })
    }
}

impl FromStr for Acceptance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| {
            let names: Vec<_> = Name::ALL.iter().map(|name| name.as_str()).collect();
            format!(
                "expected NAME or NAME:SUBJECT, with one of these names: {}",
                names.join(", ")
            )
        })
    }
}

impl fmt::Display for Acceptance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_str())?;
        match &*self.subject {
            "" => Ok(()),
            subject => write!(f, ":{subject}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Warning {
    /// The narrowest acceptance that covers it.
    pub(super) id: Acceptance,
    text: String,
}

impl Warning {
    pub(super) fn new(name: Name, subject: &str, text: impl Into<String>) -> Self {
        let subject = subject.into();
        Self {
            id: Acceptance { name, subject },
            text: text.into(),
        }
    }

    /// Reads a sentence that ends in `[NAME:SUBJECT]` or `[NAME]`. Without a known name, it gets
    /// the name `fallback`.
    pub(super) fn parse(sentence: &str, fallback: Name) -> Self {
        let named = sentence.strip_suffix(']').and_then(|open| {
            // A subject may have brackets too.
            open.rmatch_indices(" [").find_map(|(at, bracket)| {
                Some(Self {
                    id: Acceptance::parse(&open[at + bracket.len()..])?,
                    text: open[..at].into(),
                })
            })
        });
        named.unwrap_or_else(|| Self::new(fallback, "", sentence))
    }

    pub(super) const fn name(&self) -> Name {
        self.id.name
    }

    pub(super) fn subject(&self) -> &str {
        &self.id.subject
    }

    /// Returns what it says, without its name.
    pub(super) fn sentence(&self) -> String {
        if self.name().is_judged() {
            self.text.clone()
        } else {
            format!("not judged: {}", self.text)
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence())?;
        match self.name() == Name::Other {
            true => Ok(()),
            false => write!(f, " [{}]", self.id),
        }
    }
}

/// A set of warnings, which does not depend on the order in which they were added.
#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(BTreeMap<(Acceptance, String), Warning>);

impl Warnings {
    pub(super) fn add(&mut self, warning: Warning) {
        self.add_example(warning.text.clone(), warning);
    }

    /// Adds a warning that quotes a run's data. Of those with the same name, subject and `place`,
    /// only the first in the alphabet is kept.
    pub(super) fn add_example(&mut self, place: String, warning: Warning) {
        let key = (warning.id.clone(), place);
        if self.0.get(&key).is_none_or(|known| warning < *known) {
            self.0.insert(key, warning);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for ((_, place), warning) in other.0 {
            self.add_example(place, warning);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Warning> {
        self.0.values()
    }
}

impl Extend<Warning> for Warnings {
    fn extend<T: IntoIterator<Item = Warning>>(&mut self, warnings: T) {
        for warning in warnings {
            self.add(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workers_warning_is_covered_by_the_acceptance_that_is_printed_for_it() {
        for name in Name::ALL {
            for subject in ["", "A.b", "Box[int].b", "has a [b]", "a::B", "A.put(b)"] {
                for text in ["plain", "got [1]", "quotes [task-fails:mail]"] {
                    let warning = Warning::new(*name, subject, text);
                    let sent = format!("{text} [{}]", warning.id);
                    assert_eq!(Warning::parse(&sent, Name::Other), warning);
                    let printed: Acceptance = warning.id.to_string().parse().unwrap();
                    assert!(printed.covers(&warning));
                }
            }
        }
    }

    #[test]
    fn a_sentence_without_a_known_name_stays_whole() {
        for sentence in ["plain", "got [1]", "from the future [unheard-of:A]"] {
            assert_eq!(Warning::parse(sentence, Name::Other).to_string(), sentence);
        }
    }

    #[test]
    fn an_acceptance_covers_only_its_subject_and_the_parts_of_that() {
        let warning = Warning::new(Name::RenamedField, "Order.total", "");
        for (text, covers) in [
            ("renamed-field", Some(true)),
            ("renamed-field:Order", Some(true)),
            ("renamed-field:Ord", Some(false)),
            ("renamed-field:Order.totals", Some(false)),
            ("unknown-map:Order.total", Some(false)),
            ("renamed-field:", None),
            ("renamed:Order", None),
        ] {
            let acceptance = Acceptance::parse(text);
            assert_eq!(acceptance.map(|own| own.covers(&warning)), covers, "{text}");
        }
    }
}
