//! The entities in a backup, for a program that reads them without a grid.
//!
//! Buckets stay packed as in a server, and an entity is decoded when it is asked for. Opening a
//! backup delivers the messages that were in flight, so that each piece of [`Work`] has
//! one place, whatever instant the backup has caught.

mod delivery;
mod export;
mod links;
mod reader;
mod view;
mod work;

pub use export::Entry;
pub(crate) use reader::Streams;
pub use view::SavedEntity;
pub use work::{Ask, Call, Callback, Deferred, DelayedSend, Due, Job, Timer, Waiter, Work};

use super::Entities;
use super::buckets::entity_bucket_of;
use super::records::{Kind, owner_of, text};
use crate::agent::BucketAddress;
use crate::backup_format::Manifest;
use crate::epoch::millis_of_id;
use crate::log_rules::LogRules;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use links::Links;

/// The records that make a key an entity although it has no state.
const SIGNS_OF_LIFE: [Kind; 6] = [
    Kind::Call,
    Kind::Timer,
    Kind::PendingRequest,
    Kind::Deferred,
    Kind::Unheard,
    Kind::Map,
];
/// 1 January 2020. An earlier date has not come from a wall clock.
const EARLIEST_DATE: u64 = 1_577_836_800_000;

/// The entities of a backup.
#[derive(Debug)]
pub struct SavedEntities {
    /// By name, including the types that keep background tasks.
    types: Vec<SavedType>,
    buckets: BTreeMap<BucketAddress, SavedBucket>,
    /// The present id of each type that had another before it was restored.
    former_ids: BTreeMap<u64, u64>,
    first_id: u64,
}

#[derive(Debug)]
struct SavedType {
    name: String,
    id: u64,
    is_sharded: bool,
    rules: LogRules,
}

#[derive(Debug, Default)]
struct SavedBucket {
    entities: Entities,
    /// Its log time in microseconds.
    now: u64,
    epoch: u64,
    links: Links,
}

impl SavedType {
    fn bucket_of(&self, key: &str) -> BucketAddress {
        let bucket = if self.is_sharded {
            entity_bucket_of(key.as_bytes())
        } else {
            0
        };
        BucketAddress {
            agent: self.id,
            bucket,
        }
    }
}

impl SavedBucket {
    /// Returns the key and the state of each entity.
    fn states(&self) -> impl Iterator<Item = (&str, &str)> {
        let records = &self.entities.records;
        let owners = SIGNS_OF_LIFE
            .iter()
            .flat_map(|kind| records.first_of_each(*kind as u8, &[]))
            .map(|record| owner_of(record.key));
        let stateless = owners
            .chain(self.links.by_key.keys().map(|key| &**key))
            .filter(|key| self.entities.state(key).is_empty());
        let states = records.with_prefix([Kind::State as u8].into());
        let states = states.map(|record| (owner_of(record.key), text(record.value)));
        states.chain(
            stateless
                .collect::<BTreeSet<_>>()
                .into_iter()
                .map(|key| (key, "")),
        )
    }

    /// Returns the bucket's own copy of a key, if it stores anything of that entity.
    fn stored_key(&self, key: &str) -> Option<&str> {
        let mut kinds = [Kind::State, Kind::Event].iter().chain(&SIGNS_OF_LIFE);
        let record = kinds.find_map(|kind| self.entities.records.first(&kind.key(key)));
        let linked = || Some(&**self.links.by_key.get_key_value(key)?.0);
        record.map(|record| owner_of(record.key)).or_else(linked)
    }

    /// Returns the milliseconds that are left until a deadline.
    const fn left(&self, deadline: u64) -> u64 {
        deadline.saturating_sub(self.now) / 1_000
    }
}

impl SavedEntities {
    pub(crate) fn read_with(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        read_streams: reader::ReadStreams,
    ) -> Result<Self, String> {
        let saved = Self::open::<String>(manifest, parts, read_streams, |_, _| Ok(()))?;
        if saved.iter().next().is_none() {
            return Err("has no entities: its entity types are empty".into());
        }
        Ok(saved)
    }

    /// Reads a backup. `on_bucket` gets each bucket as it was saved, with the name of its type.
    fn open<E: From<String>>(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        read_streams: reader::ReadStreams,
        on_bucket: impl FnMut(&str, &mut SavedBucket) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut saved = Self {
            types: reader::entity_types(manifest)?,
            buckets: BTreeMap::new(),
            former_ids: BTreeMap::new(),
            first_id: manifest.first_id,
        };
        let in_flight = saved.load(manifest, parts, read_streams, on_bucket)?;
        let undelivered = saved.deliver(in_flight);
        saved.end_cancelled_and_lost_background_tasks();
        saved.link(undelivered);
        Ok(saved)
    }

    /// Returns the names of the entity types in order, without those that keep background tasks.
    pub fn types(&self) -> impl Iterator<Item = &str> {
        // The name of an entity type may have the same prefix.
        let own = self.types.iter().filter(|kind| {
            !kind.name.starts_with(JOB_TYPE_PREFIX) || self.entities_of(kind).next().is_some()
        });
        own.map(|kind| &*kind.name)
    }

    /// Returns an entity, if anything is stored of it.
    #[must_use]
    pub fn get(&self, kind: &str, key: &str) -> Option<SavedEntity<'_>> {
        let kind = self.types.iter().find(|own| own.name == kind)?;
        let bucket = self.buckets.get(&kind.bucket_of(key))?;
        let key = bucket.stored_key(key)?;
        let state = bucket.entities.state(key);
        Some(SavedEntity::new(self, &kind.name, bucket, key, state))
    }

    /// Returns each entity that has a state, a map or work. The order depends only on the backup.
    pub fn iter(&self) -> impl Iterator<Item = SavedEntity<'_>> {
        self.types.iter().flat_map(|kind| self.entities_of(kind))
    }

    /// Returns the highest log time of any entity, in milliseconds.
    #[must_use]
    pub fn log_time(&self) -> u64 {
        let times = self.buckets.values().map(|bucket| bucket.now);
        times.max().unwrap_or(0) / 1_000
    }

    /// Returns when the backup was taken, in milliseconds since 1970, if its server had a wall clock.
    #[must_use]
    pub fn date(&self) -> Option<u64> {
        Some(millis_of_id(self.first_id)).filter(|date| *date >= EARLIEST_DATE)
    }

    fn entities_of<'a>(&'a self, kind: &'a SavedType) -> impl Iterator<Item = SavedEntity<'a>> {
        let buckets = self.buckets.iter();
        let buckets = buckets.filter(|(address, _)| address.agent == kind.id);
        buckets.flat_map(move |(_, bucket)| {
            let states = bucket.states();
            states.map(|(key, state)| SavedEntity::new(self, &kind.name, bucket, key, state))
        })
    }

    /// Returns the entity type that has or had an id.
    fn type_of(&self, id: u64) -> Option<&SavedType> {
        let find = |id: u64| self.types.iter().find(|kind| kind.id == id);
        find(id).or_else(|| find(*self.former_ids.get(&id)?))
    }

    /// Returns the bucket and the number of a background task that has reached the type `route`.
    fn find_background_task(
        &self,
        route: &str,
        function: &str,
        id: &str,
    ) -> Option<(&SavedBucket, u64)> {
        let kind = self.types.iter().find(|kind| kind.name == route)?;
        let bucket = self.buckets.get(&kind.bucket_of(function))?;
        Some((
            bucket,
            bucket.entities.background_task_number(function, id)?,
        ))
    }
}
