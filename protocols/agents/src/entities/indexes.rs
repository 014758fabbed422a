//! The indexes of a bucket. It derives their entries from the stored states itself, in the turn that
//! commits a state, so no worker's code can leave one stale.
//!
//! An entry's key is its index's prefix, the [sort key](super::collation) of the field's value, and
//! the entity's key. A *backfill* adds the entries of the states that are older than the index.

use super::collation::{NULL, sort_key};
use super::records::{Kind, owner_of, text};
use super::{Bug, Entities, json};
use crate::agent::Turn;
use crate::codec::{Read, Write};
use crate::findings::{read_description, write_description};
use crate::keys::{hash, mix};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::find::{Collation, Index};
use chatroom_store::Pair;

/// How many small states one step of a backfill indexes.
const STEP: usize = 128;

/// How many bytes of a sort key an entry has, and so a cursor.
pub(super) const MAX_SORT_KEY: usize = 1_024;
/// How many bytes of a state take as long to scan as a record takes to find.
const BYTES_PER_LOOKUP: usize = 512;

/// Returns the work that it takes to fetch and scan a state, in lookups.
pub(super) const fn work_for(state: &str) -> usize {
    1 + state.len() / BYTES_PER_LOOKUP
}

/// Returns the part of a sort key that an entry has. Those parts are no prefixes of each other either.
pub(super) fn shortened(sort_key: &[u8]) -> &[u8] {
    &sort_key[..sort_key.len().min(MAX_SORT_KEY)]
}

/// Returns why the backfill of a field must wait, if it must. It leaves a tenth of the quota, so that
/// an index which does not fit does not stop the application.
pub(super) fn lack_of_room(field: &str, used: usize, quota: usize) -> Option<String> {
    (used >= quota - quota / 10).then(|| {
        format!(
            "the index of {field:?} can't be completed: the shard holds {used} bytes, and building an index needs it below nine tenths of its quota of {quota}. Raise the agent's `attrs.quota` with `chatroom grid apply`, or make room"
        )
    })
}

/// What a step of the backfill has left to do.
pub(super) enum Backfill {
    Done,
    Unfinished,
    NoRoom(String),
}

/// An index as a bucket keeps it.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) field: String,
    /// Tells its entries from those of other indexes, also of those that were dropped.
    id: u64,
    pub(super) collation: Collation,
    /// The sort key of a state without the field.
    default: Vec<u8>,
    /// The key of the record at which the backfill goes on. It is empty once that has ended.
    backfill: Vec<u8>,
    /// An index that an early release has stored has none.
    pub(crate) description: Option<Description>,
}

impl Definition {
    pub(crate) fn new(index: Index<'_>) -> Self {
        Self {
            field: index.field.into(),
            id: 0,
            collation: index.collation,
            default: sort_key(index.collation, index.default).unwrap_or_else(|| NULL.into()),
            backfill: [Kind::State as u8].into(),
            description: None,
        }
    }

    /// Leaves the description unread, which every change of a state would otherwise copy.
    fn decode(field: &[u8], from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            field: text(field).into(),
            id: from.number()?,
            collation: Collation::parse(from.text()?)?,
            default: from.bytes()?.into(),
            backfill: from.bytes()?.into(),
            description: None,
        })
    }

    /// Is equal for two indexes of a field if they have the same entries.
    pub(crate) fn fingerprint(&self) -> u64 {
        mix(hash(self.collation.name().as_bytes()), hash(&self.default))
    }

    /// Returns the version of the code that has declared it last.
    pub(super) fn version(&self) -> u64 {
        self.description
            .as_ref()
            .map_or(1, |description| description.version)
    }

    pub(super) const fn is_built(&self) -> bool {
        self.backfill.is_empty()
    }

    /// Returns the prefix of the entries' keys.
    pub(super) fn prefix(&self) -> Vec<u8> {
        let mut prefix = Kind::Entry.key("");
        prefix.number(self.id);
        prefix
    }

    /// Returns the sort key of the field in a state.
    pub(super) fn sort_key_in(&self, state: &str) -> Vec<u8> {
        self.sort_key_of(json::member(state, &self.field))
    }

    /// A value that the collation can't read counts as `null`.
    fn sort_key_of(&self, value: Option<&str>) -> Vec<u8> {
        match value {
            Some(value) => sort_key(self.collation, value).unwrap_or_else(|| NULL.into()),
            None => self.default.clone(),
        }
    }

    fn entry(&self, key: &str, sort_key: &[u8]) -> Entry {
        let sort_key = shortened(sort_key);
        let mut value = Vec::new();
        value.number(sort_key.len() as u64);
        Entry {
            record: [&self.prefix(), sort_key, key.as_bytes()].concat(),
            value,
        }
    }
}

#[derive(PartialEq, Eq)]
struct Entry {
    record: Vec<u8>,
    /// The length of the sort key.
    value: Vec<u8>,
}

/// Returns the shortened sort key and the entity's key in the record of an entry.
pub(super) fn read_entry(mut entry: Pair<'_>) -> (&[u8], &str) {
    let mut read = || {
        let mut rest = &entry.key[2..];
        rest.number()?;
        rest.split_at_checked(entry.value.small()?)
    };
    let (sort_key, key) = read().expect("the entry was encoded here");
    (sort_key, text(key))
}

impl Entities {
    pub(crate) fn definitions(&self) -> impl Iterator<Item = Definition> {
        self.bare_definitions().map(|(index, mut rest)| Definition {
            description: read_description(&mut rest),
            ..index
        })
    }

    /// Returns each index, and apart from it its encoded description.
    fn bare_definitions(&self) -> impl Iterator<Item = (Definition, &[u8])> {
        let prefix = [Kind::Index as u8, 0];
        self.records
            .starting_at(&prefix)
            .map_while(move |mut pair| {
                let definition =
                    Definition::decode(pair.key.strip_prefix(&prefix)?, &mut pair.value);
                Some((definition.expect("the index was encoded here"), pair.value))
            })
    }

    fn definition(&self, field: &str) -> Option<Definition> {
        self.definitions().find(|index| index.field == field)
    }

    fn store_definition(&mut self, index: &Definition) {
        let mut value = Vec::new();
        value.number(index.id);
        value.bytes(index.collation.name().as_bytes());
        value.bytes(&index.default);
        value.bytes(&index.backfill);
        if let Some(description) = &index.description {
            write_description(&mut value, description);
        }
        self.records
            .put(&Kind::Index.with("", &index.field), &value);
    }

    /// Stores the state of an entity, or removes it if it is empty. Every change of a state must
    /// come through here.
    pub(super) fn set_state(&mut self, key: &str, state: &str) {
        let indexes: Vec<_> = self.bare_definitions().map(|(index, _)| index).collect();
        if !indexes.is_empty() {
            let old = entries(&indexes, key, self.state(key));
            let new = entries(&indexes, key, state);
            for entry in old.iter().filter(|entry| !new.contains(entry)) {
                if !self.injects(Bug::StaleIndexEntry) {
                    self.records.remove(&entry.record);
                }
            }
            for entry in new.iter().filter(|entry| !old.contains(entry)) {
                self.records.put(&entry.record, &entry.value);
            }
        }
        if state.is_empty() {
            self.records.remove(&Kind::State.key(key));
        } else {
            self.records.put(&Kind::State.key(key), state.as_bytes());
        }
    }

    /// Begins to build an index, unless the bucket has just that one.
    pub(super) fn add_index(
        &mut self,
        turn: &Turn<'_>,
        index: Index<'_>,
        description: Option<Description>,
    ) {
        let mut new = Definition::new(index);
        let old = self.definition(index.field);
        if let Some(old) = old.filter(|old| old.fingerprint() == new.fingerprint()) {
            return self.store_definition(&Definition { description, ..old });
        }
        new.description = description;
        self.drop_index(turn, index.field);
        // A number of `next_number` would make an empty type count as used, which prevents a restore.
        while self.is_discarded(&new.prefix()) || self.definitions().any(|old| old.id == new.id) {
            new.id += 1;
        }
        if self.count_keys() == 0 {
            new.backfill.clear();
        } else {
            self.plan_chores(turn);
        }
        self.store_definition(&new);
    }

    pub(super) fn drop_index(&mut self, turn: &Turn<'_>, field: &str) {
        if let Some(index) = self.definition(field) {
            self.records.remove(&Kind::Index.with("", field));
            self.discard(turn, &index.prefix());
        }
    }

    /// Adds some missing entries to the first index that is not built.
    pub(super) fn backfill(&mut self, turn: &Turn<'_>) -> Backfill {
        let Some(mut index) = self.definitions().find(|index| !index.is_built()) else {
            return Backfill::Done;
        };
        let used = turn.used_by_others + self.used();
        let lack = lack_of_room(&index.field, used, Store::quota(turn.attributes));
        let mut entries = Vec::new();
        let mut work = 0;
        let states = self
            .records
            .starting_at(&core::mem::take(&mut index.backfill));
        for pair in states.take_while(|pair| Kind::State.is_kind_of(pair.key)) {
            if let Some(reason) = lack {
                return Backfill::NoRoom(reason);
            }
            if work >= STEP {
                index.backfill = pair.key.into();
                break;
            }
            let state = text(pair.value);
            work += work_for(state);
            entries.push(index.entry(owner_of(pair.key), &index.sort_key_in(state)));
        }
        if self.injects(Bug::BackfillMissesKey) {
            entries.pop();
        }
        for entry in entries {
            self.records.put(&entry.record, &entry.value);
        }
        self.store_definition(&index);
        Backfill::Unfinished
    }
}

/// Returns the entry of a state in each index, and scans it only once.
fn entries(indexes: &[Definition], key: &str, state: &str) -> Vec<Entry> {
    if state.is_empty() {
        return Vec::new();
    }
    let members: Vec<_> = json::members(state).collect();
    let entry = |index: &Definition| {
        let member = members.iter().find(|(name, _)| *name == index.field);
        index.entry(key, &index.sort_key_of(member.map(|(_, value)| *value)))
    };
    indexes.iter().map(entry).collect()
}
