//! What a survey has found. Failures are counted in groups, of which only a few members are kept.

use crate::directive::ClientCall;
use crate::message::{Address, excerpt};
use crate::user::past::address;
use crate::user::samples::FeatureCounts;
use crate::user::summary::{DryRuns, Summary};
use crate::user::warning::{Name, Warning};
use crate::user::worker::SERVABLE;
use chatroom_agents::backup::saved::SavedEntity;
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use std::collections::{BTreeMap, BTreeSet};

/// Why the old code may fail here on data that it serves in production.
const PACKAGES: &str =
    " (an upgraded package is a likely cause, since both versions run on the new one)";
/// The survey ends after this many certain failures, since reporting one is slow in a worker.
const MAX_FAILURES: usize = 10_000;
/// It also ends when this many workers have crashed or hung.
pub(super) const MAX_LOST_WORKERS: usize = 2;
/// Beyond this many groups, further failures are grouped without regard to their reason.
const MAX_GROUPS: usize = 32;
/// How many suspects a group has at most. The dry run of one may not be what really happens.
const MAX_SUSPECTS: usize = 2;

#[derive(Clone)]
pub(super) struct Failure {
    pub(super) property: String,
    pub(super) reason: String,
    pub(super) ends_worker: bool,
}

impl Failure {
    pub(super) fn new(property: &str, reason: &str) -> Self {
        Self {
            property: property.into(),
            reason: reason.into(),
            ends_worker: false,
        }
    }
}

/// An entity that has failed in the survey.
#[derive(Clone)]
pub(crate) struct Suspect {
    pub(crate) entity: Address,
    /// What has failed, as a warning names it: a `Type.handler`, a task, or else the type.
    subject: String,
    /// The name of an invariant or of a built-in property.
    pub(crate) property: String,
    pub(crate) reason: String,
    /// Whether the stored state itself fails, or its type is gone. Anything else may not recur.
    pub(crate) is_certain: bool,
    /// The client's call at which it fails, if not at its pending work.
    pub(crate) call: Option<ClientCall>,
    /// How many other entities fail in the same way, and whether all have been asked.
    others: usize,
    is_exact: bool,
}

impl Suspect {
    /// Returns the warning for a suspect whose simulated run has passed. The failure may depend on
    /// luck or on timing, and most others of its group get no run at all.
    pub(in crate::user) fn unconfirmed(&self) -> Warning {
        let Self {
            entity, subject, ..
        } = self;
        let extent = self.extent().map(|extent| format!("; {extent}"));
        let text = format!(
            "{subject} failed for {entity} in the survey of the backup, but not in a simulated run: {}{}",
            self.reason,
            extent.unwrap_or_default()
        );
        Warning::new(Name::FailureNotConfirmed, subject, text)
    }

    /// Returns a sentence about the other entities that fail in the same way.
    pub(crate) fn extent(&self) -> Option<String> {
        let bound = if self.is_exact { "" } else { "at least " };
        match self.others {
            0 => None,
            1 => Some(format!(
                "{bound}1 more entity of the backup fails in the same way"
            )),
            others => Some(format!(
                "{bound}{others} more entities of the backup fail in the same way"
            )),
        }
    }
}

/// What the failures of a group have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    is_dry_run: bool,
    is_clients: bool,
    kind: String,
    handler: String,
    property: String,
    wording: String,
}

/// Returns the letters of a reason that are not quoted. The rest tends to be data.
fn wording(reason: &str) -> String {
    let unquoted = reason.split(['"', '\'']).step_by(2).flat_map(str::chars);
    unquoted
        .filter(char::is_ascii_alphabetic)
        .take(200)
        .collect()
}

#[derive(Default)]
struct Group {
    count: usize,
    suspects: Vec<Suspect>,
    /// The key of the entity that was counted last, and may fail again at its next piece of work.
    last: String,
}

/// A reason to mention some entities.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Concern {
    Stuck,
    /// The old code violates this property too.
    OldFails(String),
    /// The old code postpones this handler too.
    OldPostpones(String),
    /// Both versions fail at a client's call of this handler.
    BothFail(String),
    /// The new code fails at this handler, which runs only after the horizon.
    FailsLater(String),
    /// `is_old` says that the old code lacks it too.
    UnknownType {
        is_old: bool,
    },
    UnknownMap {
        name: String,
        is_old: bool,
    },
    Large,
}

struct Tally {
    count: usize,
    first: Address,
    detail: String,
    last: String,
}

#[derive(Default)]
pub(in crate::user) struct Findings {
    pub(in crate::user) feature_counts: FeatureCounts,
    /// How many entities were surveyed, and how many pieces of pending work they have.
    pub(super) surveyed: usize,
    pub(in crate::user) work: usize,
    pub(in crate::user) runs: DryRuns,
    groups: BTreeMap<GroupKey, Group>,
    /// By the type, and what is the matter.
    concerns: BTreeMap<(String, Concern), Tally>,
    /// The worker's own warnings about states.
    pub(super) reported: BTreeSet<Warning>,
    /// Whether some of the workload's calls were not tried on some representatives.
    pub(super) has_untried_calls: bool,
    /// Whether pending work has made sends that were too many, or to too large an entity.
    pub(super) has_untried_sends: bool,
    /// The keys that would fail without the deploy, by type.
    excused: BTreeMap<String, BTreeSet<Box<str>>>,
    convictions: usize,
    pub(super) lost_workers: usize,
}

impl Findings {
    /// Returns whether the rest of the survey would only cost time.
    pub(in crate::user) const fn is_conclusive(&self) -> bool {
        self.convictions >= MAX_FAILURES || self.lost_workers >= MAX_LOST_WORKERS
    }

    pub(in crate::user) fn is_excused(&self, kind: &str, key: &str) -> bool {
        self.excused
            .get(kind)
            .is_some_and(|keys| keys.contains(key))
    }

    /// Records an entity that fails as it is stored.
    pub(super) fn convict(&mut self, entity: SavedEntity<'_>, failure: Failure) {
        self.convictions += 1;
        self.lost_workers += usize::from(failure.ends_worker);
        self.suspect(entity, None, None, failure);
    }

    /// Records a failure at the dry run of `handler`, which is a `Type.handler` or a task.
    pub(super) fn suspect(
        &mut self,
        entity: SavedEntity<'_>,
        handler: Option<&str>,
        call: Option<ClientCall>,
        failure: Failure,
    ) {
        let group_key = GroupKey {
            is_dry_run: handler.is_some(),
            is_clients: call.is_some(),
            kind: entity.kind.into(),
            handler: handler.unwrap_or_default().into(),
            property: failure.property.clone(),
            wording: wording(&failure.reason),
        };
        let suspect = Suspect {
            entity: address(entity.kind, entity.key),
            subject: handler.unwrap_or(entity.kind).into(),
            property: failure.property,
            reason: failure.reason,
            is_certain: handler.is_none() && !failure.ends_worker,
            call,
            others: 0,
            is_exact: true,
        };
        let group = self.group(group_key);
        if group.last != entity.key {
            group.last = entity.key.into();
            group.add(1, [suspect]);
        }
    }

    fn group(&mut self, mut group_key: GroupKey) -> &mut Group {
        if self.groups.len() >= MAX_GROUPS && !self.groups.contains_key(&group_key) {
            group_key.wording.clear();
        }
        self.groups.entry(group_key).or_default()
    }

    pub(super) fn note(&mut self, entity: SavedEntity<'_>, concern: Concern, detail: &str) {
        let tally = self.concerns.entry((entity.kind.into(), concern));
        let tally = tally.or_insert_with(|| Tally {
            count: 0,
            first: address(entity.kind, entity.key),
            detail: excerpt(detail),
            last: String::new(),
        });
        if tally.last != entity.key {
            tally.last = entity.key.into();
            tally.count += 1;
        }
    }

    /// Mentions an entity, and keeps it out of the runs.
    pub(super) fn excuse(&mut self, entity: SavedEntity<'_>, concern: Concern, detail: &str) {
        self.note(entity, concern, detail);
        let keys = self.excused.entry(entity.kind.into()).or_default();
        keys.insert(entity.key.into());
    }

    pub(in crate::user) fn merge(&mut self, later: Self) {
        self.feature_counts.merge(later.feature_counts);
        self.surveyed += later.surveyed;
        self.work += later.work;
        self.runs.merge(later.runs);
        self.reported.extend(later.reported);
        self.has_untried_sends |= later.has_untried_sends;
        self.convictions += later.convictions;
        self.lost_workers += later.lost_workers;
        for (group_key, group) in later.groups {
            self.group(group_key).add(group.count, group.suspects);
        }
        for (concern, later) in later.concerns {
            let count = later.count;
            let tally = self.concerns.entry(concern);
            tally
                .and_modify(|tally| tally.count += count)
                .or_insert(later);
        }
        for (kind, keys) in later.excused {
            self.excused.entry(kind).or_default().extend(keys);
        }
    }

    /// Returns the suspects, the certain ones first. The backup has `total` entities.
    pub(in crate::user) fn take_suspects(&mut self, total: usize) -> Vec<Suspect> {
        let mut suspects = Vec::new();
        for group in std::mem::take(&mut self.groups).into_values() {
            for mut suspect in group.suspects {
                suspect.others = group.count - 1;
                // Clients' calls are tried only on the representatives.
                suspect.is_exact = self.surveyed == total && suspect.call.is_none();
                if !self.is_excused(&suspect.entity.kind, &suspect.entity.key) {
                    suspects.push(suspect);
                }
            }
        }
        suspects
    }

    pub(in crate::user) fn add_to(&self, summary: &mut Summary, total: usize) {
        for ((kind, concern), tally) in &self.concerns {
            let text = concern.tell(tally);
            match concern.warning(kind) {
                // A run may have said the same of another entity.
                Some((name @ (Name::UnknownType | Name::UnknownMap), subject)) => {
                    let warning = Warning::new(name, &subject, text);
                    summary.warnings.add_example(String::new(), warning);
                }
                Some((name, subject)) => summary.warnings.add(Warning::new(name, &subject, text)),
                None => summary.note(text),
            }
        }
        summary.warnings.extend(self.reported.iter().cloned());
        if self.has_untried_sends {
            let text = "the survey did not try all the sends that pending work makes, since they are too many or their receivers too large";
            let warning = Warning::new(Name::SurveyIncomplete, "sends", text);
            summary.warnings.add(warning);
        }
        let surveyed = self.surveyed;
        let (subject, text) = if surveyed < total {
            (
                "states",
                format!(
                    "only {surveyed} of the backup's {total} entities were looked at, since too many had failed"
                ),
            )
        } else if self.has_untried_calls {
            ("calls", "the survey ended before it had tried the workloads' calls on each shape of the backup's data".into())
        } else {
            return;
        };
        summary
            .warnings
            .add(Warning::new(Name::SurveyIncomplete, subject, text));
    }
}

impl Group {
    fn add(&mut self, count: usize, suspects: impl IntoIterator<Item = Suspect>) {
        self.count += count;
        let room = MAX_SUSPECTS - self.suspects.len();
        self.suspects.extend(suspects.into_iter().take(room));
    }
}

impl Concern {
    /// Returns the name and subject of its warning, or `None` if a note is enough.
    fn warning(&self, kind: &str) -> Option<(Name, String)> {
        let part = |name: &str| format!("{kind}.{name}");
        match self {
            Self::Stuck | Self::OldFails(_) | Self::OldPostpones(_) => {
                Some((Name::EntitiesLeftOut, kind.into()))
            }
            Self::BothFail(handler) => Some((Name::OldCodeFails, part(handler))),
            Self::FailsLater(handler) => Some((Name::FailsAfterHorizon, part(handler))),
            Self::UnknownType { is_old } => (!is_old).then(|| (Name::UnknownType, kind.into())),
            Self::UnknownMap { name, is_old } => (!is_old).then(|| (Name::UnknownMap, part(name))),
            Self::Large => None,
        }
    }

    fn tell(&self, tally: &Tally) -> String {
        let Tally { first, detail, .. } = tally;
        let kind = &first.kind;
        let who = match tally.count - 1 {
            0 => first.to_string(),
            others => format!("{first} and {others} more"),
        };
        match self {
            Self::Stuck => format!("left out {who}, already stuck in the backup: {detail}"),
            Self::OldFails(property) => {
                let cause = if property == SERVABLE { PACKAGES } else { "" };
                format!(
                    "left out {who}, where the old code violates {property} too{cause}: {detail}"
                )
            }
            Self::OldPostpones(handler) => {
                format!(
                    "left out {who}, whose pending {handler} the old code can't run either{PACKAGES}: {detail}"
                )
            }
            Self::BothFail(handler) => {
                format!("a call of {handler} fails for {who}, in the old code too: {detail}")
            }
            Self::FailsLater(handler) => {
                format!("{handler} of {who} is due after the horizon, and may fail then: {detail}")
            }
            Self::UnknownType { .. } => {
                format!("the code has no type {kind}, so it can't reach {who}")
            }
            Self::UnknownMap { name: map, .. } => {
                format!("the code has no map {kind}.{map}, so it can't reach those items of {who}")
            }
            Self::Large => format!(
                "the state of {who} is above half of the limit of {} KiB, with {detail}: keep a large collection in a map",
                MAX_PAYLOAD >> 10
            ),
        }
    }
}
