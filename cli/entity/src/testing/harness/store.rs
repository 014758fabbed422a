//! The data that a server keeps for an entity besides its state, used to answer a handler's reads.

use super::events::Events;
use crate::reader::Source;
use chatroom_entity_protocol::read::{Direction, Items, Read};
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub(super) struct Store {
    pub(super) maps: BTreeMap<String, BTreeMap<String, String>>,
    pub(super) events: Events,
}

impl Source for Store {
    fn read(&self, read: Read<'_>) -> String {
        match read {
            Read::Items {
                map,
                from,
                to,
                direction,
                limit,
            } => {
                let items = self
                    .maps
                    .get(map)
                    .map(|map| map.range::<str, _>((from, to)));
                let items = items.unwrap_or_default();
                let items = items.map(|(key, value)| (key.as_str(), value.as_str()));
                let count = items.clone().count() as u64;
                let page = match direction {
                    Direction::Ascending => items.take(limit as usize).collect(),
                    Direction::Descending => items.rev().take(limit as usize).collect(),
                };
                Items { count, page }.encode()
            }
            Read::Events { after, limit } => self.events.read(after, limit).encode(),
        }
    }
}
