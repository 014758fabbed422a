//! Finds out whether a collection is an *index* that grows until its entity's state is full.
//!
//! An index gains an item for each new entity of some type, its *source*, through a send. The probe
//! repeats the calls that have added one, each round with a fresh key, until the items would fill a
//! state. So it meets any bound that the code has, whether in the index or before it.
//!
//! To keep the rounds cheap, it moves each item out of the state and onto a pile. At each size that a
//! programmer might choose as a bound, the handler runs once more on the whole pile, and must still
//! add to it. Once the pile is large, the rounds between those sizes are skipped: their items are
//! copies, and counters advance as in the last round.
//!
//! Rounds are an hour apart. An item is moved after ten minutes, and work that is still pending is
//! dropped. The handler gets the pile back, dated years later, at each size up to 128, at round
//! numbers and powers of two, and at 97% of the limit. Beyond 128 items, or 1,100 if other fields
//! or existing entities change too, rounds are skipped. So a sender's bound above that is seen only
//! if it is an integer counter. The search misses items that don't contain the other entity's key,
//! growth inside one value of a map, and calls that depend on an agent's reply or on an earlier
//! result.

use super::collection::{self, filter, gains, len, len_at, parse};
use super::edit::{Items, extrapolate, span};
use super::sandbox::{Aborted, MAX_STOPS, Sandbox, Step};
use crate::directive::ClientCall;
use crate::message::{Address, Origin};
use crate::rollout::Code;
use crate::user::worker::Worker;
use crate::{DAY, SECOND};
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use chatroom_machine::Duration;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Long enough for code that drops old items to do so.
const LONG_TIME: Duration = Duration::from_micros(400 * DAY);
/// Items that a timer removes within this time don't pile up.
const SHORT_TIME: Duration = Duration::from_micros(600 * SECOND);
/// Up to this size every size is tried, and no round is skipped.
const SMALL: usize = 128;
/// Up to this size no round is skipped if rounds change other things too, which may be a bound.
const MANY: usize = 1_100;
/// The size of a pile that counts as full. Near the limit, the next item would fail the handler.
const FULL: usize = MAX_PAYLOAD / 100 * 97;
/// How many rounds in a row may add nothing, as after a mock's failure, beyond one for each item.
const IDLE_ROUNDS: usize = 3;
const MAX_IDLE_ROUNDS: usize = 20;
/// The bytes of state that the handlers of one probe may get.
const MAX_WORK: usize = 100 << 20;
/// The keys and ordinary strings of generated calls, which are equal by chance.
const NAMES: [&str; 3] = ["ann", "bob", "cat"];
/// The length of their longest edge value, with which even a few hundred items would fill a state.
const EDGE_LENGTH: usize = 300;

/// Calls that have added an item to a collection.
#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) index: Address,
    pointer: String,
    pub(super) source: Address,
    calls: Vec<ClientCall>,
    /// For how long a round goes on.
    round_length: Duration,
    /// Whether it looks like the history of its entity, such as an account's ledger.
    pub(super) is_history: bool,
}

pub(super) enum Verdict {
    /// The calls don't repeat their growth. Others may.
    Unclear,
    Bounded,
    /// It may or may not have a bound. If it has grown far, other calls would be aborted likewise.
    Aborted {
        has_grown: bool,
    },
    Overflows(Overflow),
}

impl Verdict {
    /// Returns the verdict on a collection that has got no further than `pile`.
    fn stopped_at(pile: &Items) -> Self {
        if pile.len() > MAX_IDLE_ROUNDS {
            Self::Bounded
        } else {
            Self::Unclear
        }
    }
}

pub(super) struct Overflow {
    /// About how many items fill a state.
    pub(super) capacity: usize,
    /// A size of state that has room for one item, and not for two.
    pub(super) small_limit: usize,
}

/// Runs `calls` once, and returns the ways in which to repeat what they add to collections.
pub(super) fn candidates(
    worker: &mut Worker,
    code: Code,
    seed: u64,
    calls: &[ClientCall],
) -> Result<Vec<Candidate>, Aborted> {
    let steps = Sandbox::new(worker, code, seed)?.play(calls, LONG_TIME, MAX_STOPS)?;
    let mut candidates: Vec<Candidate> = Vec::new();
    for step in steps
        .iter()
        .filter(|step| step.task.origin == Origin::Entity)
    {
        let before = parse(&step.task.state);
        let after = parse(&step.after);
        let index = step.task.entity();
        if strings(&parse(&step.task.call.arguments)).any(|text| text.len() == EDGE_LENGTH) {
            continue;
        }
        for source in step.chain.iter().filter(|source| *source != index) {
            for pointer in gains(&before, &after, &source.key) {
                let is_known = |candidate: &Candidate| {
                    (
                        &candidate.index.kind,
                        &candidate.pointer,
                        &candidate.source.kind,
                    ) == (&index.kind, &pointer, &source.kind)
                };
                if candidates.iter().any(is_known) {
                    continue;
                }
                let mut candidate = Candidate {
                    index: index.clone(),
                    pointer,
                    source: source.clone(),
                    calls: calls[..=step.root].into(),
                    round_length: step.delay + SHORT_TIME,
                    is_history: false,
                };
                if !candidate.tidies_itself(&steps) {
                    candidate.is_history = candidate.looks_like_history(&after, &steps);
                    candidates.extend(candidate.variants());
                }
            }
        }
    }
    Ok(candidates)
}

impl Candidate {
    pub(super) fn field(&self) -> &str {
        collection::field(&self.pointer)
    }

    fn steps_of_type<'a>(&self, steps: &'a [Step]) -> impl Iterator<Item = &'a Step> {
        steps
            .iter()
            .filter(|step| step.task.entity().kind == self.index.kind)
    }

    /// Returns whether the entity's own timers remove items.
    fn tidies_itself(&self, steps: &[Step]) -> bool {
        self.steps_of_type(steps).any(|step| {
            let is_own = step.chain.last() == Some(step.task.entity());
            (is_own || matches!(step.task.origin, Origin::Callback(_)))
                && step.delay > Duration::ZERO
                && len_at(&step.after, &self.pointer) < len_at(&step.task.state, &self.pointer)
        })
    }

    /// Returns whether the items are records that are only appended, in an entity that clients choose.
    fn looks_like_history(&self, state: &Value, steps: &[Step]) -> bool {
        let key = &self.source.key;
        let items = state.pointer(&self.pointer).unwrap_or_default();
        let is_named = |name: &str, value: &Value| name.contains(key) || value == key;
        let is_edited = self.steps_of_type(steps).any(|step| {
            let size = |state| len_at(state, &self.pointer);
            let items = |state| parse(state).pointer(&self.pointer).cloned();
            size(&step.task.state) > 0
                && size(&step.after) <= size(&step.task.state)
                && items(&step.after) != items(&step.task.state)
        });
        let is_chosen = self.calls.iter().any(|made| {
            let arguments = parse(&made.call.arguments);
            let own = [&*made.call.target.entity.key, &made.lineage.caller];
            strings(&arguments).chain(own).any(|text| {
                text == self.index.key || (text.len() > 2 && self.index.key.contains(text))
            })
        });
        len(&filter(items, is_named)) == 0 && !is_edited && is_chosen
    }

    /// Returns the candidate with only its last call, with the source's calls before that, and with
    /// all.
    fn variants(self) -> Vec<Self> {
        let last = self.calls.len() - 1;
        let select = |keep: &dyn Fn(&Address) -> bool| {
            let earlier = self.calls[..last].iter();
            let kept = earlier.filter(|made| keep(&made.call.target.entity));
            Self {
                calls: kept.chain(&self.calls[last..]).cloned().collect(),
                ..self.clone()
            }
        };
        let mut variants = vec![
            select(&|_| false),
            select(&|entity| *entity == self.source),
            select(&|entity| *entity == self.source || entity.kind != self.source.kind),
        ];
        variants.dedup_by_key(|variant| variant.calls.len());
        variants
    }

    /// Returns the calls of a round, in which the source has a fresh key.
    pub(super) fn round(&self, round: u64) -> Vec<ClientCall> {
        let key = &self.source.key;
        let fresh = renumber(key, 10_000 + round as usize);
        let quoted = [key, &fresh].map(|key| Value::from(&**key).to_string());
        let mut calls = self.calls.clone();
        for ClientCall { call, .. } in &mut calls {
            let is_source = call.target.entity == self.source;
            if is_source {
                call.target.entity.key.clone_from(&fresh);
            }
            // One of the usual names may also be there for something else, such as the owner.
            let is_only = !is_source && call.arguments.matches(&quoted[0]).count() == 1;
            if is_only || !NAMES.contains(&&**key) {
                call.arguments = call.arguments.replace(&quoted[0], &quoted[1]);
            }
        }
        calls
    }

    pub(super) fn probe(&self, worker: &mut Worker, code: Code, seed: u64) -> Verdict {
        let mut pile = Items::default();
        let sandbox = Sandbox::new(worker, code, seed);
        match sandbox.and_then(|mut sandbox| self.fill(&mut sandbox, &mut pile)) {
            Ok(verdict) => verdict,
            Err(Aborted) => Verdict::Aborted {
                has_grown: pile.len() > MAX_IDLE_ROUNDS,
            },
        }
    }

    fn fill(&self, sandbox: &mut Sandbox<'_>, pile: &mut Items) -> Result<Verdict, Aborted> {
        let mut bytes = 0;
        let mut small_limit = None;
        let mut handlers = BTreeSet::new();
        let mut stops = MAX_STOPS;
        loop {
            let Some(added) = self.next_addition(sandbox, pile.len(), stops)? else {
                return Ok(Verdict::stopped_at(pile));
            };
            // The first round has shown that what comes later does not remove the item.
            stops = added.stops;
            let text = added.item.to_string();
            let largest = added.steps.iter().map(|step| step.after.len()).max();
            let largest = largest.expect("a step has added the item");
            let small_limit = *small_limit.get_or_insert(largest + text.len() / 2);
            // A sender that has the bound may begin to remove items at any size.
            let known = handlers.len();
            let calls = added.steps.iter().map(|step| &step.task.call);
            handlers.extend(calls.map(|call| call.target.handler.clone()));
            let count = pile.len();
            let is_full = largest + bytes >= FULL;
            let may_be_bound = is_full || is_near_bound(count) || handlers.len() > known;
            if count > 0 && may_be_bound && !self.adds_to(sandbox, pile, &added.steps)? {
                return Ok(Verdict::stopped_at(pile));
            }
            if is_full {
                return Ok(Verdict::Overflows(Overflow {
                    capacity: (count + 1) * MAX_PAYLOAD / (largest + bytes),
                    small_limit,
                }));
            }
            pile.extend(added.item);
            bytes += text.len() - 1;
            if pile.len() == count {
                return Ok(Verdict::stopped_at(pile));
            }
            let skips_from = if added.changed.is_empty() {
                SMALL
            } else {
                MANY
            };
            if count < skips_from {
                continue;
            }
            let Some(stem) = added.key.get(..added.key.len().saturating_sub(5)) else {
                return Ok(Verdict::stopped_at(pile));
            };
            let mut skipped = 0;
            for size in pile.len().. {
                if is_near_bound(size) || is_near_bound(size + 1) || largest + bytes >= FULL {
                    break;
                }
                let key = format!("{stem}{}", 60_000 + size);
                pile.extend(Items::of(&text.replace(&added.key, &key)));
                bytes += text.len() - 1;
                skipped += 1;
            }
            sandbox.round += u64::from(skipped);
            for (address, before) in added.changed {
                let state = extrapolate(&parse(&before), sandbox.state(&address), skipped);
                sandbox.set_state(&address, &state);
            }
        }
    }

    /// Repeats the index's `steps` on a state with the whole pile. Returns whether that grows.
    fn adds_to(
        &self,
        sandbox: &mut Sandbox<'_>,
        pile: &Items,
        steps: &[Step],
    ) -> Result<bool, Aborted> {
        let mut state = steps[0].task.state.clone();
        let Some(collection) = span(&state, &self.pointer) else {
            return Ok(false);
        };
        state.replace_range(collection, &pile.to_string());
        for step in steps {
            let answer = sandbox.repeat(step, &state, LONG_TIME.times(2))?;
            state = answer.state_after(&state).into();
        }
        Ok(len_at(&state, &self.pointer) > pile.len())
    }

    /// Plays rounds until one adds an item for a new source, and takes all items out of the state.
    fn next_addition(
        &self,
        sandbox: &mut Sandbox<'_>,
        count: usize,
        stops: usize,
    ) -> Result<Option<Addition>, Aborted> {
        let mut own = Vec::new();
        for _ in 0..(IDLE_ROUNDS + count).min(MAX_IDLE_ROUNDS) {
            if sandbox.work > MAX_WORK {
                return Err(Aborted);
            }
            let steps = sandbox.play(&self.round(sandbox.round), self.round_length, stops)?;
            let mut state = sandbox.state(&self.index).to_owned();
            let Some(collection) = span(&state, &self.pointer) else {
                continue;
            };
            let items = Items::of(&state[collection.clone()]);
            if !items.is_empty() {
                state.replace_range(collection, &items.filter(|_| false).to_string());
                sandbox.set_state(&self.index, &state);
            }
            let is_new = |entity: &Address| sandbox.born[entity] == sandbox.round;
            let is_own = |step: &Step| *step.task.entity() == self.index;
            let mut starts = BTreeMap::new();
            let mut changed = BTreeMap::new();
            for step in &steps {
                let entity = step.task.entity();
                let start = *starts.entry(entity).or_insert(&step.task.state);
                let has_changed = step.changes_maps || *start != sandbox.state(entity);
                if has_changed && !is_new(entity) {
                    changed.insert(entity.clone(), start.clone());
                }
            }
            let size = |state| len_at(state, &self.pointer);
            let additions = steps.iter().filter(|step| {
                let is_send = step.task.origin == Origin::Entity;
                is_own(step) && is_send && size(&step.after) > size(&step.task.state)
            });
            let added = additions
                .flat_map(|step| step.chain.iter().map(|source| (source, step.stops)))
                .filter(|(source, _)| source.kind == self.source.kind && is_new(source))
                .map(|(source, stops)| (source.key.clone(), items.mentions(&source.key), stops))
                .find(|(_, item, _)| !item.is_empty());
            own.extend(steps.into_iter().filter(is_own));
            if let Some((key, item, stops)) = added {
                return Ok(Some(Addition {
                    steps: own,
                    key,
                    item,
                    stops,
                    changed,
                }));
            }
        }
        Ok(None)
    }
}

/// What a round has added.
struct Addition {
    /// The calls that the index has had since the last addition.
    steps: Vec<Step>,
    /// The key of the new source, and a collection with what the index has kept of it.
    key: String,
    item: Items,
    /// How often the clock had stopped by then.
    stops: usize,
    /// The earlier states of the entities that were there before the round, and have changed in it.
    changed: BTreeMap<Address, String>,
}

/// Returns whether this size or the next is one that a programmer might choose as a bound.
fn is_near_bound(count: usize) -> bool {
    let step = match count {
        ..=1_000 => 50,
        1_001..=5_000 => 500,
        _ => 1_000,
    };
    (count..=count + 1)
        .any(|size| size <= SMALL || size.is_multiple_of(step) || size.is_power_of_two())
}

/// Returns a key of the same form, which ends in a number of five digits. One that has such a number,
/// or is as long as a UUID, keeps its length.
fn renumber(key: &str, number: usize) -> String {
    let parts = key
        .len()
        .checked_sub(5)
        .and_then(|at| key.split_at_checked(at));
    match parts {
        Some((stem, end)) if key.len() >= 32 || end.parse::<u32>().is_ok() => {
            format!("{stem}{number}")
        }
        Some(_) | None => format!("{key}{number}"),
    }
}

fn strings(json: &Value) -> Box<dyn Iterator<Item = &str> + '_> {
    let items = json.as_array().into_iter().flatten();
    let members = json
        .as_object()
        .into_iter()
        .flat_map(|members| members.values());
    Box::new(
        json.as_str()
            .into_iter()
            .chain(items.chain(members).flat_map(strings)),
    )
}
