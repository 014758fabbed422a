//! What an entity has held after each of its calls. Reads, queries and searches are compared with
//! these *versions*.

use super::History;
use crate::effect::Effect;
use crate::message::{Origin, Place, Task};
use crate::read::{Maps, Read, edit_map};
use std::rc::Rc;

#[derive(Clone, Default)]
pub(crate) struct Version {
    pub(crate) state: String,
    pub(crate) maps: Rc<Maps>,
    /// The number of its events in the model.
    pub(crate) events: usize,
    /// How many of them precede its last deletion, if it has had one. No handler reads those.
    pub(crate) deleted_events: Option<usize>,
    /// The delivery that has made it, and when the model learnt of that.
    pub(crate) made_by: Option<usize>,
    pub(crate) settled_at: u64,
}

/// An entity's versions, from the empty one on.
pub(crate) struct Versions(pub(crate) Vec<Version>);

impl Default for Versions {
    fn default() -> Self {
        Self(vec![Version::default()])
    }
}

impl Versions {
    pub(crate) fn latest(&self) -> &Version {
        self.0.last().expect("the empty version stays")
    }
}

/// A server's answer to a handler's `read`.
pub(crate) struct Reading {
    pub(crate) task: Task,
    pub(crate) read: Read,
    /// The fields after `ok`.
    pub(crate) data: String,
}

/// Returns the maps that `effects` leave. Unchanged ones stay shared.
pub(crate) fn maps_after(before: &Rc<Maps>, effects: &[Effect]) -> Rc<Maps> {
    if effects.contains(&Effect::Delete) {
        return Rc::default();
    }
    let mut maps = Rc::clone(before);
    for effect in effects {
        if let Effect::Map { map, edit } = effect {
            edit_map(Rc::make_mut(&mut maps), map, edit);
        }
    }
    maps
}

pub(super) fn count_events(effects: &[Effect]) -> usize {
    let is_event = |effect: &&Effect| matches!(effect, Effect::Event(_));
    effects.iter().filter(is_event).count()
}

impl History {
    /// Answers a read from the model, with what belongs to the task's state. This requires that the
    /// first result of each call is the one that commits.
    pub(crate) fn answer(&self, task: &Task, read: &Read) -> String {
        let Some(entity) = self.entities.get(task.entity()) else {
            return read.data(&Maps::new(), &[]);
        };
        let data =
            |maps: &Maps, events: &[String], deleted: Option<usize>, unsettled: Option<usize>| {
                let dropped = match read {
                    Read::Items { .. } => 0,
                    Read::Events { .. } => self.dropped_events(task.entity(), events, unsettled),
                };
                read.retained_data(maps, events, dropped.max(deleted.unwrap_or(0)))
            };
        let data_of = |version: &Version| {
            let events = &entity.events[..version.events];
            data(&version.maps, events, version.deleted_events, None)
        };
        let mut deleted = entity.deleted_events();
        if task.place == Place::Early {
            return data(
                &entity.versions.latest().maps,
                &entity.events,
                deleted,
                None,
            );
        }
        if task.origin != Origin::Query {
            return data_of(&self.deliveries[self.ids[&task.id]].version);
        }
        // A query may see calls that the model has not settled yet.
        let ahead = self.runs_behind(task.entity(), &task.state, None);
        let mut runs: Vec<_> = ahead
            .into_iter()
            .map(|index| &self.ahead[index].run)
            .collect();
        let state = runs.first().map_or(&task.state, |run| &run.state);
        let current = entity.current.map(|current| &self.deliveries[current]);
        let first = current.and_then(|call| Some(&call.runs[call.run_that_leaves(state)?]));
        runs.splice(..0, first);
        if runs.is_empty() && entity.state != task.state {
            let mut versions = entity.versions.0.iter();
            if let Some(version) = versions.rfind(|version| version.state == task.state) {
                return data_of(version);
            }
        }
        let mut events = entity.events.clone();
        let mut maps = Rc::clone(&entity.versions.latest().maps);
        for effects in runs.iter().map(|run| run.answer.effects()) {
            maps = maps_after(&maps, effects);
            for effect in effects {
                if let Effect::Event(event) = effect {
                    events.push(event.clone());
                }
            }
            if effects.contains(&Effect::Delete) {
                deleted = Some(events.len());
            }
        }
        let mut published = runs.iter().map(|run| count_events(run.answer.effects()));
        data(&maps, &events, deleted, published.rfind(|count| *count > 0))
    }
}
