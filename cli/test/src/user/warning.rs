//! Warnings: whatever a test has found without a violation. One that tells of lost data, or of
//! something that was not judged, is an *error*, and fails the test. The others are advice.
//!
//! Each has a stable *name*, and most have a *subject*, such as a type or a field. A user accepts
//! warnings by these two. docs/reference/warnings.md lists them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    DataLost,
    NotJudged,
    Advice,
    /// Never occurs, but tests may still accept it, and then get the note to remove that.
    Retired,
}

/// Declares the names by class, in the order of a report. A name has a remedy unless each of its
/// sentences gives a more specific one.
macro_rules! names {
    ($($class:ident { $($name:ident = $text:literal $(=> $remedy:literal)?,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Name {
            $($($name,)*)*
        }

        impl Name {
            const ALL: &[Self] = &[$($(Self::$name,)*)*];

            const fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$name => $text,)*)*
                }
            }

            const fn class(self) -> Class {
                match self {
                    $($(Self::$name => Class::$class,)*)*
                }
            }

            pub(super) fn remedy(self) -> Option<&'static str> {
                match self {
                    $($(Self::$name => None$(.or(Some($remedy)))?,)*)*
                }
            }
        }
    };
}

names! {
    DataLost {
        RenamedField = "renamed-field",
        UnknownType = "unknown-type"
            => "keep the type until its entities are moved or deleted",
        UnknownMap = "unknown-map"
            => "keep the map until a handler has moved or cleared its items",
        UnreadableItem = "unreadable-item"
            => "raise the map's version in `ITEM_VERSIONS`, and write an `upgrade_item`",
        RollbackBreaksTask = "rollback-breaks-task"
            => "first deploy a version that can run the task, and then one that starts it",
    }
    NotJudged {
        UnusedDeclaration = "unused-declaration",
        MockBypassed = "mock-bypassed",
        SameCode = "same-code",
        NewCodeNotRun = "new-code-not-run"
            => "add a workload that makes several calls",
        OldCodeFails = "old-code-fails"
            => "give the old code the files and mocks that it needs, unless the deploy fixes this failure",
        OldCodeNotCalled = "old-code-not-called"
            => "add a workload that calls it to the old version's tests",
        WriteRefused = "write-refused",
        HandlerNeverSucceeds = "handler-never-succeeds"
            => "add a workload that reaches it, with a caller and arguments that it accepts",
        TaskNeverSucceeds = "task-never-succeeds"
            => "fix the task or its mocks, or add a workload that starts it with arguments that it accepts",
        WorkloadAcrossVersions = "workload-across-versions"
            => "let the new code continue what the old code has begun, or the workload expect either version",
        WorkloadOnBackup = "workload-on-backup"
            => "give the workload keys of its own",
        WorkloadCallbackFails = "workload-callback-fails"
            => "fix the callback, or await its work in the workload",
        WorkloadUnfinished = "workload-unfinished"
            => "let the workload end earlier, and wait only for its calls and sleeps",
        InvariantSetAside = "invariant-set-aside",
        InvariantNotEvaluated = "invariant-not-evaluated",
        NotCheckedAtRest = "not-checked-at-rest"
            => "use --from with a backup in which these entities have less work pending",
        LargeEntity = "large-entity"
            => "spread the items over more keys",
        EntitiesLeftOut = "entities-left-out"
            => "repair these entities, and take another backup",
        ShapesLeftOut = "shapes-left-out",
        SurveyIncomplete = "survey-incomplete"
            => "fix any failures first, or rehearse on a backup with less data",
        FailureNotConfirmed = "failure-not-confirmed"
            => "let the code cope with this entity as it is stored",
        FailsAfterHorizon = "fails-after-horizon"
            => "fix the failure, or simulate that far with a longer --horizon",
        GrowthNotMeasured = "growth-not-measured"
            => "keep the collection in a map, or test it against a small --limit state=SIZE",
    }
    Advice {
        TaskFails = "task-fails",
        GeneratedDefault = "generated-default",
        UnboundedCollection = "unbounded-collection",
        SlowHandler = "slow-handler",
        AmbiguousType = "ambiguous-type",
        SharedAttribute = "shared-attribute",
        SharedConnection = "shared-connection",
        MockSignature = "mock-signature",
        Other = "other",
    }
    Retired {
        DiscardedChange = "discarded-change",
        ValueReplaced = "value-replaced",
        ValueRetyped = "value-retyped",
        ValidationDropped = "validation-dropped",
        ValidatorSkipped = "validator-skipped",
        ValidatorRaised = "validator-raised",
        SerializerSkipped = "serializer-skipped",
        InvalidArgument = "invalid-argument",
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

    pub(super) fn is_error(&self) -> bool {
        matches!(self.name().class(), Class::DataLost | Class::NotJudged)
    }

    /// Returns what it says, without its name.
    pub(super) fn sentence(&self) -> String {
        let label = match self.name().class() {
            Class::DataLost => "data lost: ",
            Class::NotJudged => "not judged: ",
            Class::Advice | Class::Retired => "",
        };
        format!("{label}{}", self.text)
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

    pub(super) fn remove(&mut self, name: Name) {
        self.0.retain(|_, warning| warning.name() != name);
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
    fn the_reference_lists_each_name_under_its_class() {
        let page = include_str!("../../../../docs/reference/warnings.md");
        let listed = |heading: &str| -> Vec<_> {
            let mut sections = page.split("\n## ");
            let section = sections.find(|section| section.starts_with(heading));
            let rows = section.unwrap().lines();
            rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next())
                .collect()
        };
        for (class, heading) in [
            (Class::DataLost, "Errors: data lost"),
            (Class::NotJudged, "Errors: not judged"),
            (Class::Advice, "Warnings"),
        ] {
            let names = Name::ALL.iter().filter(|name| name.class() == class);
            let names: Vec<_> = names.map(|name| name.as_str()).collect();
            assert_eq!(listed(heading), names);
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
