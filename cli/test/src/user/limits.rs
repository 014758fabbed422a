//! The limits of a run, which its plan may lower, and what they make of a handler's answer.
//!
//! The limits are applied to the answer before the servers get it, as a worker's library applies the
//! real one on a state's size. That includes the quota: if servers refused a result, the model could
//! not tell, since a user's state does not show which run has committed.
//!
//! So a call that waits for room holds up its key's clients, unlike on real servers.

use crate::effect::{Answer, Effect, PendingRequest};
use crate::grid::Note;
use crate::history::{Entity, History, maps_after};
use crate::message::{Origin, Reply, Task};
use crate::read::Maps;
use crate::{Checked, violated};
use chatroom_entity_protocol::limits::{MAX_MAPS, MAX_PAYLOAD, MAX_PENDING};
use chatroom_sim::plan::{Plan, PlanError};
use std::collections::BTreeSet;

/// The property that no call is lost to a limit, and that none exceeds a real one.
const LIMITS: &str = "limits";
/// The bytes that a state may have.
pub(super) const STATE_LIMIT: Note =
    Note::new("state-limit", 1..=Limit::MAX_STATE, Limit::MAX_STATE);
/// The bytes that the entities of a type may store together.
const TYPE_QUOTA: Note = Note::new("type-quota", 1..=u32::MAX, u32::MAX);
/// The note with the `TYPE.FIELD` of an index. The limit on states is then lowered only for its type.
pub(super) const INDEX: &str = "index";
/// How often a call waits for room before an operator lifts the quota.
const MAX_WAITS: usize = 2;

/// A limit that a test lowers, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The size of each entity's state.
    State(u32),
    /// The size of all states, maps and events of one type.
    Quota(u32),
}

impl Limit {
    /// The real limit on a state.
    pub const MAX_STATE: u32 = MAX_PAYLOAD as u32;

    pub(super) fn add_to(self, plan: &mut Plan) {
        match self {
            Self::State(bytes) => STATE_LIMIT.set(plan, bytes.into()),
            Self::Quota(bytes) => TYPE_QUOTA.set(plan, bytes.into()),
        }
    }
}

#[derive(Default)]
pub(super) struct Limits {
    /// The lowered limit on states, and the only type that has it.
    state: Option<usize>,
    kind: Option<String>,
    quota: Option<usize>,
    /// If a limit has failed the last run of a handler, whether that is a violation.
    pub(super) failure: Option<Checked>,
    /// Whether a lowered limit on states has failed any call.
    pub(super) has_overflowed: bool,
}

impl Limits {
    pub(super) fn new(plan: &Plan) -> Result<Self, PlanError> {
        let lowered = |note: Note, real: usize| {
            let bytes = note.get(plan)? as usize;
            Ok((bytes < real).then_some(bytes))
        };
        let index = plan.notes.get(INDEX);
        Ok(Self {
            state: lowered(STATE_LIMIT, MAX_PAYLOAD)?,
            kind: index.and_then(|index| Some(index.split_once('.')?.0.into())),
            quota: lowered(TYPE_QUOTA, u32::MAX as usize)?,
            ..Self::default()
        })
    }

    pub(super) const fn are_lowered(&self) -> bool {
        self.state.is_some() || self.quota.is_some()
    }

    /// Returns the lines that tell a story's reader of the lowered limits.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let state = self.state.map(|bytes| {
            let real = MAX_PAYLOAD >> 10;
            format!("note: the limit of a state is lowered from {real} KiB to {bytes} bytes")
        });
        let quota = self
            .quota
            .map(|bytes| format!("note: the quota is lowered to {bytes} bytes"));
        state.into_iter().chain(quota)
    }

    /// Returns the answer with which a run ends. `attempt` counts the call's earlier runs.
    pub(super) fn apply(
        &mut self,
        task: &Task,
        attempt: usize,
        answer: Answer,
        history: &History,
    ) -> Answer {
        let Some(entity) = history.entities.get(task.entity()) else {
            return answer;
        };
        let state = answer.state_after(&task.state);
        if let Some(reason) = excess(entity, task, &answer) {
            let text = format!("{} would leave its entity with {reason}", task.call);
            return self.fail(&reason, Some(text));
        }
        let kind = &task.entity().kind;
        if let Some(limit) = self.state
            && self.kind.as_ref().is_none_or(|only| only == kind)
            && state.len() > limit
            && state != task.state
        {
            self.has_overflowed = true;
            let lost = (!has_listener(task, history)).then(|| {
                let Task { call, .. } = task;
                let entity = &call.target.entity;
                let handler = &call.target.handler;
                format!("the state of {entity} is full, so a call of {handler} is lost, and nobody gets the error")
            });
            return self.fail(&too_many(state.len(), "bytes of state", limit), lost);
        }
        let Some(quota) = self.quota else {
            return answer;
        };
        let share = match task.origin {
            Origin::Client | Origin::Query | Origin::BackgroundTask(_) => 1,
            Origin::Timer { .. } => 2,
            Origin::Entity | Origin::Callback(_) => 3,
        };
        if !grows(entity, task, &answer) || used(history, kind) < share * quota {
            return answer;
        }
        let reason = format!("{kind} has reached its quota");
        if share == 1 {
            return Answer::Done(vec![Effect::Return(Reply::new("full", &reason))]);
        }
        if attempt < MAX_WAITS {
            return Answer::Again(reason);
        }
        self.quota = None;
        answer
    }

    fn fail(&mut self, reason: &str, violation: Option<String>) -> Answer {
        self.failure = Some(violation.map_or(Ok(()), |text| violated(LIMITS, text)));
        Answer::Done(vec![Effect::Return(Reply::new("failed", reason))])
    }
}

fn too_many(count: usize, what: &str, limit: usize) -> String {
    format!("{count} {what}: expected at most {limit}")
}

/// Returns why real servers would fail a call with this answer.
fn excess(entity: &Entity, task: &Task, answer: &Answer) -> Option<String> {
    let mut timers: BTreeSet<_> = entity.timers.keys().map(String::as_str).collect();
    for effect in answer.effects() {
        if let Effect::Timer { name, .. } = effect {
            timers.insert(name);
        } else if let Some(name) = effect.takes_name()
            && !entity.spares_timer(effect)
        {
            timers.remove(name);
        }
    }
    let maps = maps_after(&entity.versions.latest().maps, answer.effects());
    let maps = maps.values().filter(|items| !items.is_empty()).count();
    let state = answer.state_after(&task.state).len();
    let counts = [
        (state, "bytes of state", MAX_PAYLOAD),
        (timers.len(), "timers", MAX_PENDING),
        (maps, "maps", MAX_MAPS),
    ];
    let (count, what, limit) = counts.into_iter().find(|(count, _, limit)| count > limit)?;
    Some(too_many(count, what, limit))
}

/// Returns whether a client or a callback gets the result of a call.
fn has_listener(task: &Task, history: &History) -> bool {
    if task.origin != Origin::Entity {
        return task.origin == Origin::Client;
    }
    let runs = history
        .deliveries
        .iter()
        .flat_map(|delivery| &delivery.runs);
    runs.flat_map(|run| run.answer.effects()).any(|effect| {
        matches!(
            effect,
            Effect::Send { call, callback, .. } | Effect::PendingRequest(PendingRequest { call, callback, .. })
                if *call == task.call && !callback.is_empty()
        )
    })
}

fn size(state: &str, maps: &Maps) -> usize {
    let items = maps.values().flatten();
    state.len()
        + items
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
}

/// Returns whether an answer adds more to its entity than it removes.
fn grows(entity: &Entity, task: &Task, answer: &Answer) -> bool {
    let maps = &entity.versions.latest().maps;
    let mut after = size(
        answer.state_after(&task.state),
        &maps_after(maps, answer.effects()),
    );
    for effect in answer.effects() {
        if let Effect::Event(event) = effect {
            after += event.len();
        }
    }
    after > size(&task.state, maps)
}

/// Returns the bytes that the entities of a type store.
fn used(history: &History, kind: &str) -> usize {
    let entities = history.entities.iter();
    let own = entities.filter(|(address, _)| address.kind == kind);
    own.map(|(_, entity)| {
        let events: usize = entity.events.iter().map(String::len).sum();
        size(&entity.state, &entity.versions.latest().maps) + events
    })
    .sum()
}
