//! The *past* of a run: the entities of a backup with which it begins, as lines of its plan.
//!
//! They are a sample, so a call may be meant for an entity that the backup has and the plan lacks.
//! Such a call is withheld, as if it were very slow. The run then still shows what can happen, but
//! never comes to rest.

mod aim;
mod lines;
mod loader;
mod summary;

pub(crate) use aim::Aim;
pub(crate) use lines::{Saved, subject};
pub(crate) use loader::{BackupLoader, SETUP_CLIENT};

use crate::calendar::START;
use crate::directive::Directive;
use crate::effect::BACKGROUND_TASK_TYPE;
use crate::message::{Address, Call, excerpt, fields};
use crate::{MS, SECOND};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Plan, PlanError, ScheduledChange, fault};
use lines::Item;
use std::collections::{BTreeMap, BTreeSet};

/// The note that makes a run one from a backup. It has the backup's date in milliseconds.
pub(crate) const DATE: &str = "date";
/// The end of the year 9999.
const MAX_DATE: u64 = 253_402_300_799 * SECOND;

#[derive(Default)]
pub(crate) struct Past {
    /// `None` unless the run is from a backup.
    date: Option<u64>,
    pub(crate) entities: BTreeMap<Address, Saved>,
    /// The entities that the plan says the backup lacks, and those that the run has found so.
    named_new: BTreeSet<Address>,
    new: BTreeSet<Address>,
    /// The entities outside the sample on which the run has depended.
    pub(crate) missed: BTreeSet<Address>,
    /// The entities that have called very many of those at once.
    hubs: BTreeSet<Address>,
    /// Whether the run has come as far as the check of its sample at rest.
    pub(crate) has_rested: bool,
}

/// Returns the fields after `past`, if that is the directive of `event`.
pub(crate) fn line(event: &ScheduledChange) -> Option<String> {
    match Directive::of(&event.change) {
        Some((_, Directive::Past(line))) => Some(line),
        Some(_) | None => None,
    }
}

pub(crate) fn lines(plan: &Plan) -> impl Iterator<Item = String> {
    plan.events.iter().filter_map(line)
}

/// Returns whether a line only says that the backup lacks its entity.
pub(crate) fn is_new(line: &str) -> bool {
    matches!(fields(line), [_, _, "new"])
}

/// Returns the plan without the lines of these entities, and without the clients' calls to them.
pub(crate) fn without(plan: &Plan, entities: &[Address]) -> Plan {
    let mut plan = plan.clone();
    plan.events
        .retain(|event| match Directive::of(&event.change) {
            Some((_, Directive::Past(line))) => !entities.contains(&subject(&line)),
            Some((_, Directive::Call(made))) => !entities.contains(&made.call.target.entity),
            Some(_) | None => true,
        });
    plan
}

impl Past {
    pub(crate) fn of(plan: &Plan) -> Result<Self, PlanError> {
        let mut past = Self::default();
        if let Some(text) = plan.notes.get(DATE) {
            let date = text
                .parse::<u64>()
                .ok()
                .filter(|date| *date <= MAX_DATE / MS);
            let Some(date) = date else {
                let text = format!("note {DATE} {text:?}: expected milliseconds since 1970");
                return fault(0, text);
            };
            past.date = Some(date * MS);
        }
        for line in lines(plan) {
            if past.read(&line).is_none() {
                let line = excerpt(&line);
                let expected = "the note `date`, and the fields in docs/reference/plans.md";
                return fault(0, format!("past {line:?}: expected {expected}"));
            }
        }
        Ok(past)
    }

    fn read(&mut self, line: &str) -> Option<()> {
        self.date?;
        let entity = subject(line);
        match fields(line) {
            [_, _, "new"] => drop(self.named_new.insert(entity)),
            [_, _, fact] => self
                .entities
                .entry(entity.clone())
                .or_default()
                .read(&entity, fact)?,
        }
        Some(())
    }

    /// Returns the plan of this run such that it needs no backup: it names the new entities that
    /// the run has reached. The past comes after its other events.
    pub(crate) fn standalone(&self, plan: &Plan) -> Plan {
        let mut plan = plan.clone();
        plan.events
            .retain(|event| line(event).is_none_or(|line| !is_new(&line)));
        plan.events
            .sort_by_cached_key(|event| line(event).is_some());
        for Address { kind, key } in &self.new {
            Directive::Past(format!("{kind}\t{key}\tnew")).add_to(&mut plan, 0, Host(0));
        }
        plan
    }

    pub(crate) const fn is_from_backup(&self) -> bool {
        self.date.is_some()
    }

    /// Returns the date at which the run begins.
    pub(crate) fn date(&self) -> u64 {
        self.date.unwrap_or(START)
    }

    /// Returns whether the calls of `entity` are withheld, and then notes it. `is_new` tells whether
    /// the backup lacks it.
    fn misses(&mut self, entity: &Address, is_new: impl Fn(&Address) -> bool) -> bool {
        if self.entities.contains_key(entity) || entity.kind.starts_with(BACKGROUND_TASK_TYPE) {
            return false;
        }
        let is_missing = !self.named_new.contains(entity) && !is_new(entity);
        let known = if is_missing {
            &mut self.missed
        } else {
            &mut self.new
        };
        known.insert(entity.clone());
        is_missing
    }

    /// Returns whether the backup has an entity, or that has called others which the run lacks.
    pub(crate) fn involves(&self, entity: &Address) -> bool {
        self.entities.contains_key(entity)
            || self.missed.contains(entity)
            || self.hubs.contains(entity)
    }

    /// Returns how many pieces of work the run begins with.
    pub(crate) fn work(&self) -> usize {
        self.entities.values().map(|saved| saved.work.len()).sum()
    }

    /// Returns whether the run has had all the work that its entities had.
    pub(crate) fn is_whole(&self) -> bool {
        self.missed.is_empty() && !self.entities.values().any(|saved| saved.is_incomplete)
    }

    /// Returns the entities with more work than a run can take.
    pub(crate) fn oversized(&self) -> Vec<Address> {
        let entities = self.entities.iter();
        let oversized =
            entities.filter(|(entity, saved)| saved.is_incomplete || self.hubs.contains(entity));
        oversized.map(|(entity, _)| entity.clone()).collect()
    }

    /// Returns whether a client's call waited in a mailbox of the backup.
    pub(crate) fn had_call(&self, call: &Call) -> bool {
        let saved = self.entities.get(&call.target.entity);
        let mut work = saved.into_iter().flat_map(|saved| &saved.work);
        work.any(|(_, item)| matches!(item, Item::Client(own) if own == call))
    }
}
