//! Makes an index that would overflow on real servers overflow in a short run.
//!
//! No seed has the thousands of calls that fill a state, and a small limit for all would fail code
//! that bounds its collections. So the seeds only note which collections grow. Each of those is
//! [probed](probe), and one that has no bound gets a warning, since its entities may be few. Only
//! if a deploy introduces it does it get a run with a small limit.
//!
//! A collection passes if the code bounds it, if clients' own calls fill it, or if it is an
//! append-only history under a key that clients choose. One that drops finished items still gets
//! the warning if open ones can wait for over ten minutes.

mod collection;
mod edit;
mod probe;
mod sandbox;

use super::limits::{INDEX, Limit, STATE_LIMIT};
use super::warning::{Name, Warning};
use super::{ApplicationTest, Counterexample, Finding, PROTOCOL, Summary};
use crate::MS;
use crate::directive::{ClientCall, Directive};
use crate::generate::sparse_faults;
use crate::history::{Entry, History};
use crate::message::Origin;
use crate::rollout::Code;
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use probe::{Candidate, Overflow, Verdict};
use sandbox::Aborted;
use std::collections::BTreeMap;
use std::io;

/// How many runs are kept for each collection.
const SAMPLES: usize = 5;
/// The numbers of rounds with which a small limit is tried. Mocks may keep some from adding an item.
const ROUNDS: [u64; 3] = [2, 4, 12];

/// A type, and a field of its state.
type Field = (String, String);
/// The clients' calls of some runs, by their seeds.
type Samples = BTreeMap<u64, Vec<ClientCall>>;

/// The collections to which sends have added the key of another entity, with the first runs in which
/// they did, for each version of the code.
#[derive(Clone, Debug, Default)]
pub(super) struct Growth(BTreeMap<(Field, Code), Samples>);

impl Growth {
    /// Adds what a test has seen in other seeds. The result does not depend on the order.
    pub(super) fn merge(&mut self, other: Self) {
        for (field, more) in other.0 {
            let samples = self.0.entry(field).or_default();
            samples.extend(more);
            while samples.len() > SAMPLES {
                samples.pop_last();
            }
        }
    }

    pub(super) fn note(&mut self, seed: u64, history: &History) {
        let mut growth = Self::default();
        for (position, (_, entry)) in history.timeline.iter().enumerate() {
            let Entry::Run { delivery, run } = entry else {
                continue;
            };
            let delivery = &history.deliveries[*delivery];
            let task = &delivery.task;
            let index = delivery.task.entity();
            if task.origin != Origin::Entity || delivery.committed != Some(*run) {
                continue;
            }
            let after = delivery.runs[*run].answer.state_after(&task.state);
            if after.len() <= task.state.len() {
                continue;
            }
            let [before, after] = [&*task.state, after].map(collection::parse);
            let code = history.version_of(position).unwrap_or_default();
            let others = history.entities.keys().filter(|other| *other != index);
            let named = others.filter(|other| task.call.arguments.contains(&other.key));
            for pointer in named.flat_map(|other| collection::gains(&before, &after, &other.key)) {
                let field = (index.kind.clone(), collection::field(&pointer).into());
                growth.0.entry((field, code)).or_insert_with(|| {
                    let calls = history.requests.iter().map(|request| request.made.clone());
                    Samples::from([(seed, calls.collect())])
                });
            }
        }
        self.merge(growth);
    }

    /// Returns each collection with the runs of both versions, since either may lack some by chance.
    fn by_field(&self) -> BTreeMap<&Field, Samples> {
        let mut fields: BTreeMap<_, Samples> = BTreeMap::new();
        for ((field, _), samples) in &self.0 {
            fields.entry(field).or_default().extend(samples.clone());
        }
        fields
    }
}

/// An index that has no bound.
struct Index {
    seed: u64,
    candidate: Candidate,
    overflow: Overflow,
}

impl Index {
    fn name(&self) -> String {
        format!("{}.{}", self.candidate.index.kind, self.candidate.field())
    }

    fn advice(&self) -> String {
        // The size of items varies, so two digits are all that is true.
        let capacity = self.overflow.capacity;
        let unit = 10_usize.pow(capacity.max(10).ilog10() - 1);
        format!(
            "{} gains an item for each {}, and about {} of them fill a real state: make it a Map",
            self.name(),
            self.candidate.source.kind,
            (capacity + unit / 2) / unit * unit
        )
    }

    fn plan(&self, rounds: u64) -> Plan {
        let mut plan = Plan {
            hosts: 1,
            events: Vec::new(),
            ..sparse_faults(self.seed)
        };
        plan.notes.insert(PROTOCOL.0.into(), PROTOCOL.1.into());
        plan.notes.insert(INDEX.into(), self.name());
        STATE_LIMIT.set(&mut plan, self.overflow.small_limit as u64);
        let calls = (0..rounds).flat_map(|round| self.candidate.round(round));
        for (turn, call) in (5..).zip(calls) {
            Directive::Call(call).add_to(&mut plan, turn * 100 * MS, Host(0));
        }
        plan
    }
}

impl ApplicationTest {
    /// Looks for a collection that outgrows a state, once all seeds of `summary` have passed. Returns
    /// a run in which one that a deploy introduces does harm, or else adds a warning. It does nothing
    /// if the limit on states is set.
    ///
    /// # Errors
    /// The worker can't be started.
    pub fn find_overflow(&mut self, summary: &mut Summary) -> io::Result<Option<Counterexample>> {
        if self
            .limits
            .iter()
            .any(|limit| matches!(limit, Limit::State(_)))
        {
            return Ok(None);
        }
        let (indexes, unmeasured) = self.find_indexes(Code::New, &summary.growth);
        for (kind, field) in unmeasured {
            let name = format!("{kind}.{field}");
            let text = format!(
                "{name} grows, and the search for its bound was given up, since the worker failed or the calls took too long"
            );
            summary
                .warnings
                .add(Warning::new(Name::GrowthNotMeasured, &name, text));
        }
        let mut old = BTreeMap::new();
        if self.worker.has_old() && !indexes.is_empty() {
            old = self.find_indexes(Code::Old, &summary.growth).0;
        }
        let may_be_renamed = old.keys().any(|field| !indexes.contains_key(field));
        for (field, index) in &indexes {
            if old.contains_key(field) || may_be_renamed {
                summary
                    .notes
                    .insert(format!("as in the old code, {}", index.advice()));
            } else if self.worker.has_old()
                && let Some(mut found) = self.overfill(index)?
            {
                found.story.push(format!("note: {}", index.advice()));
                found.story.push(
                    "note: if there will never be that many, pass --limit state=256KiB".into(),
                );
                return Ok(Some(found));
            } else {
                let warning =
                    Warning::new(Name::UnboundedCollection, &index.name(), index.advice());
                summary.warnings.add(warning);
            }
        }
        Ok(None)
    }

    /// Replays a plan that has an index. Its small limit holds only if the index still has no bound.
    pub(super) fn replay_overflow(
        &mut self,
        plan: &Plan,
        name: &str,
    ) -> io::Result<Option<Counterexample>> {
        let (kind, field) = name.split_once('.').unwrap_or((name, ""));
        let mut calls = Vec::new();
        for directive in Directive::all(plan) {
            if let Directive::Call(call) = directive {
                calls.push(call);
            }
        }
        let samples = Samples::from([(plan.seed, calls)]);
        let Ok(Some(index)) = self.find_index(Code::New, &(kind.into(), field.into()), &samples)
        else {
            return self.replay(&with_real_limit(plan));
        };
        let mut found = self.examine(plan.clone())?.map(|finding| finding.found);
        if let Some(found) = &mut found {
            found.story.push(format!("note: {}", index.advice()));
        }
        Ok(found)
    }

    /// Returns the indexes without a bound, and the collections whose probes were aborted.
    fn find_indexes(
        &mut self,
        code: Code,
        growth: &Growth,
    ) -> (BTreeMap<Field, Index>, Vec<Field>) {
        let mut indexes = BTreeMap::new();
        let mut unmeasured = Vec::new();
        for (field, samples) in growth.by_field() {
            match self.find_index(code, field, &samples) {
                Ok(index) => indexes.extend(index.map(|index| (field.clone(), index))),
                Err(Aborted) => unmeasured.push(field.clone()),
            }
        }
        (indexes, unmeasured)
    }

    fn find_index(
        &mut self,
        code: Code,
        field: &Field,
        samples: &Samples,
    ) -> Result<Option<Index>, Aborted> {
        let mut otherwise = Ok(None);
        for (&seed, calls) in samples {
            let Ok(candidates) = probe::candidates(&mut self.worker, code, seed, calls) else {
                otherwise = Err(Aborted);
                continue;
            };
            for candidate in candidates {
                let is_exempt = candidate.is_history && code == Code::New;
                if is_exempt || (&candidate.index.kind, candidate.field()) != (&field.0, &field.1) {
                    continue;
                }
                match candidate.probe(&mut self.worker, code, seed) {
                    Verdict::Unclear => {}
                    Verdict::Bounded => return Ok(None),
                    Verdict::Aborted { has_grown: true } => return Err(Aborted),
                    Verdict::Aborted { has_grown: false } => otherwise = Err(Aborted),
                    Verdict::Overflows(overflow) => {
                        return Ok(Some(Index {
                            seed,
                            candidate,
                            overflow,
                        }));
                    }
                }
            }
        }
        otherwise
    }

    /// Runs the index with a small limit, and returns a violation that is due to that.
    fn overfill(&mut self, index: &Index) -> io::Result<Option<Counterexample>> {
        for plan in ROUNDS.map(|rounds| index.plan(rounds)) {
            let outcome = self.run(&plan)?;
            let Some(found) = Counterexample::of(&plan, &outcome) else {
                continue;
            };
            if !self.worker.limits.has_overflowed {
                break;
            }
            // An invariant may not expect fresh keys.
            let control = self.run(&with_real_limit(&plan))?;
            if Counterexample::of(&plan, &control).is_none_or(|own| own.property != found.property)
            {
                return self.shrink(Finding {
                    found,
                    handler_faults: outcome.handler_faults,
                });
            }
        }
        Ok(None)
    }
}

fn with_real_limit(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    plan.notes.remove(INDEX);
    plan.notes.remove(STATE_LIMIT.name);
    plan
}
