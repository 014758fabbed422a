//! Lists all that the entities of a backup store, without keeping it in memory.
//!
//! A message in flight changes no state, item, event, timer or dead letter that exists. So these are
//! listed as soon as their bucket is read, and then freed. Only the records of messages and
//! background tasks stay, since they refer to other buckets. They are listed at the end, with the
//! events and dead letters that the [delivery](super::delivery) has added.

use super::reader::{ReadStreams, entity_types};
use super::{SavedBucket, SavedEntities, Timer, Work};
use crate::backup_format::Manifest;
use crate::entities::dead_letters;
use crate::entities::records::{Kind, number_of, owner_of, text};
use crate::epoch::event_base;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::reply::DeadLetter;

/// The records of messages and background tasks.
const WORK: [Kind; 17] = [
    Kind::Call,
    Kind::Head,
    Kind::Stuck,
    Kind::Ready,
    Kind::PendingRequest,
    Kind::Name,
    Kind::Stopping,
    Kind::Orphans,
    Kind::BackgroundTask,
    Kind::BackgroundTaskId,
    Kind::Queued,
    Kind::Slot,
    Kind::Offer,
    Kind::Deferred,
    Kind::Unheard,
    Kind::Awaited,
    Kind::Abandoned,
];

/// Something that an entity stores. Values are JSON, as its worker has written them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Entry<'a> {
    /// Its state without its maps.
    State(&'a str),
    /// An item of a map. Those of one map come in the order of their keys.
    Item {
        /// The map's name.
        map: &'a str,
        /// The item's key.
        key: &'a str,
        /// Its value.
        value: &'a str,
    },
    /// A retained event. Those of one entity come oldest first.
    Event {
        /// The number that subscribers see.
        number: u64,
        /// The event.
        value: &'a str,
    },
    /// A timer that will fire.
    Timer(Timer<'a>),
    /// A dead letter.
    DeadLetter(DeadLetter<'a>),
    /// Its pending work other than timers.
    Work(&'a Work<'a>),
}

impl SavedEntities {
    /// Returns the names of the entity types among the agents of a backup.
    ///
    /// # Errors
    /// It has none, or is from a later release.
    pub fn type_names(manifest: &Manifest) -> Result<Vec<String>, String> {
        let types = entity_types(manifest)?;
        Ok(types.into_iter().map(|kind| kind.name).collect())
    }

    pub(crate) fn export_with<E: From<String>>(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        read_streams: ReadStreams,
        mut visit: impl FnMut(&str, &str, Entry<'_>) -> Result<(), E>,
    ) -> Result<Option<u64>, E> {
        let rest = Self::open::<E>(manifest, parts, read_streams, |kind, bucket| {
            bucket.visit_data(|key, entry| visit(kind, key, entry))?;
            bucket.retain_work();
            Ok(())
        })?;
        for (address, bucket) in &rest.buckets {
            let kind = rest.type_of(address.agent).expect("only entities are read");
            bucket.visit_data(|key, entry| visit(&kind.name, key, entry))?;
        }
        for entity in rest.iter() {
            visit(entity.kind, entity.key, Entry::Work(&entity.work()))?;
        }
        Ok(rest.date())
    }
}

impl SavedBucket {
    /// Passes each entry but [`Entry::Work`] to `visit`, with the key of its entity.
    fn visit_data<E>(
        &self,
        mut visit: impl FnMut(&str, Entry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let records = &self.entities.records;
        let all = |kind: Kind| records.with_prefix([kind as u8].into());
        for record in all(Kind::State) {
            visit(owner_of(record.key), Entry::State(text(record.value)))?;
        }
        for record in records.first_of_each(Kind::Map as u8, &[]) {
            let owner = owner_of(record.key);
            for (map, items) in self.entities.whole_maps(owner) {
                for (key, value) in items {
                    visit(owner, Entry::Item { map, key, value })?;
                }
            }
        }
        for record in all(Kind::Event) {
            let number = event_base(self.epoch) + number_of(record.key);
            let value = text(record.value);
            visit(owner_of(record.key), Entry::Event { number, value })?;
        }
        for record in all(Kind::Timer) {
            if let Some(timer) = self.timer(record) {
                visit(owner_of(record.key), Entry::Timer(timer))?;
            }
        }
        for record in all(Kind::Dead) {
            let letter = dead_letters::listed(number_of(record.key), record.value, self.now);
            visit(owner_of(record.key), Entry::DeadLetter(letter))?;
        }
        Ok(())
    }

    /// Frees all records that neither the delivery nor [`Entry::Work`] needs.
    fn retain_work(&mut self) {
        let all = core::mem::take(&mut self.entities.records);
        let work = WORK
            .iter()
            .flat_map(|kind| all.with_prefix([*kind as u8].into()));
        // The events of a background task continue the numbers of its owner's.
        let streams = all
            .first_of_each(Kind::PendingRequest as u8, &[])
            .filter_map(|request| all.first(&Kind::Stream.key(owner_of(request.key))));
        for record in work.chain(streams) {
            self.entities
                .records
                .put_until(record.key, record.value, record.tag);
        }
    }
}
