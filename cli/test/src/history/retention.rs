//! Which of an entity's events its handlers can still read. The model itself keeps them all.

use super::{Entity, History};
use crate::grid::HISTORY;
use crate::message::Address;
use std::collections::BTreeMap;

/// The bytes that an event counts, in addition to its text.
const OVERHEAD: usize = 32;

#[derive(Default)]
pub(crate) struct Retention {
    /// How many events each call has published, by the number of its last.
    published: BTreeMap<usize, usize>,
    /// The delivery that has last deleted the entity, and the number of that entity's last event.
    deletion: Option<(usize, usize)>,
}

impl Entity {
    /// Records that a call has published the last `count` events.
    pub(super) fn note_published(&mut self, count: usize) {
        if count > 0 {
            self.retention.published.insert(self.events.len(), count);
        }
    }

    pub(super) fn note_deleted(&mut self, by: usize) {
        self.retention.deletion = Some((by, self.events.len()));
    }

    pub(super) fn deleted_events(&self) -> Option<usize> {
        self.retention.deletion.map(|(_, last)| last)
    }

    /// Appends events of a background task that the delivery `starter` has started. If the
    /// background task has outlived its owner, they are the deleted entity's until the key has a
    /// state again.
    pub(crate) fn add_progress(&mut self, starter: usize, events: Vec<String>) {
        self.events.extend(events);
        if let Some((by, last)) = &mut self.retention.deletion
            && starter <= *by
            && self.state.is_empty()
        {
            *last = self.events.len();
        }
    }
}

impl History {
    /// Returns how many of the oldest among an entity's `events` the servers have dropped.
    /// `unsettled` counts those of the last call that has published, if the model lacks that call.
    pub(super) fn dropped_events(
        &self,
        address: &Address,
        events: &[String],
        unsettled: Option<usize>,
    ) -> usize {
        let size = |event: &String| event.len() + OVERHEAD;
        let saved = self.past.entities.get(address);
        let saved = saved.map_or(&[][..], |saved| &saved.events);
        // A backup may come from a grid that retains more than the default.
        let usual = || (HISTORY.default as usize).max(saved.iter().map(size).sum());
        let limit = self.retained_bytes.get(&address.kind).copied();
        let mut room = limit.unwrap_or_else(usual);
        let fitting = events.iter().rev().map_while(|event| {
            room = room.checked_sub(size(event))?;
            Some(())
        });
        // The events that came last stay together, whatever their size.
        let retention = &self.entities[address].retention;
        let newest = if events.len() == saved.len() {
            saved.len()
        } else {
            let published = retention.published.get(&events.len()).copied();
            unsettled.or(published).unwrap_or(1)
        };
        events.len().saturating_sub(fitting.count().max(newest))
    }
}
