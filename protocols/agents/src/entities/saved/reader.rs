//! Reads the records of a backup into buckets, and finds the messages that were in flight.

use super::delivery::Message;
use super::{SavedBucket, SavedEntities, SavedType};
use crate::agent::{Agent, BucketAddress};
use crate::backup_format::{Manifest, Record, Section};
use crate::codec::Read;
use crate::entities::{Entities, entity_type};
use crate::log_rules::LogRules;
use crate::message::{Endpoint, OutboxEntry, Position};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::Pair;

/// Returns the entity types that a manifest lists, by name.
pub(super) fn entity_types(manifest: &Manifest) -> Result<Vec<SavedType>, String> {
    let entity = entity_type().name;
    let mut types = Vec::new();
    for agent in &manifest.agents {
        if agent.kind.starts_with(&format!("{entity} of version ")) {
            let name = &agent.name;
            let kind = &agent.kind;
            return Err(format!(
                "is a backup of a later release: {name} has the type {kind:?}"
            ));
        }
        if agent.kind == entity {
            types.push(SavedType {
                name: agent.name.clone(),
                id: agent.id,
                is_sharded: agent.is_sharded,
                rules: agent.needs.unwrap_or(LogRules::V2),
            });
        }
    }
    if types.is_empty() {
        let names: Vec<_> = manifest.agents.iter().map(|agent| &agent.name).collect();
        return Err(format!("has no entities, but only the agents {names:?}"));
    }
    types.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(types)
}

/// The bucket whose records are being read.
#[derive(Default)]
struct Partial {
    packed: Vec<u8>,
    /// `None` until the header of its snapshot has come.
    entities: Option<Entities>,
    /// The bytes of the snapshot after the last whole record.
    rest: Vec<u8>,
}

impl Partial {
    /// Adds a chunk of the snapshot, which as a whole would take as much memory as its entities.
    fn add_snapshot(&mut self, chunk: &[u8]) -> Option<()> {
        self.rest.extend_from_slice(chunk);
        let mut unread = &*self.rest;
        if self.entities.is_none() && skip_header(&mut unread).is_none() {
            return Some(());
        }
        let mut incomplete = unread.len();
        while Pair::decode(&mut unread).is_some() {
            incomplete = unread.len();
        }
        let length = self.rest.len() - incomplete;
        let mut whole = &self.rest[..length];
        match &mut self.entities {
            Some(entities) => entities.records.read_part(&mut whole, usize::MAX)?,
            None => self.entities = Some(Entities::restore(whole)?),
        }
        self.rest.drain(..length);
        Some(())
    }
}

fn skip_header(from: &mut &[u8]) -> Option<()> {
    from.byte()?;
    from.number()?;
    from.number()?;
    from.numbers::<u64>().map(drop)
}

/// What a backup has of any agent's bucket, beside the agent's own state.
pub(crate) struct Streams {
    /// Its log time in microseconds.
    pub(crate) now: u64,
    pub(crate) epoch: u64,
    pub(crate) former_ids: Vec<u64>,
    pub(crate) inbox: BTreeMap<Endpoint, Vec<Position>>,
    /// Each receiver, with the position of the last entry for it and the unacknowledged entries.
    pub(crate) outbox: Vec<(Endpoint, Position, VecDeque<OutboxEntry>)>,
}

/// Decodes the section `Packed`, whose format belongs to the layer that hosts agents.
pub(crate) type ReadStreams = fn(&[u8]) -> Option<Streams>;

impl SavedEntities {
    /// Loads the buckets, and returns the messages that their receivers have not had.
    pub(super) fn load<E: From<String>>(
        &mut self,
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        read_streams: ReadStreams,
        mut on_bucket: impl FnMut(&str, &mut SavedBucket) -> Result<(), E>,
    ) -> Result<VecDeque<Message>, E> {
        let mut streams = BTreeMap::new();
        let mut partial = Partial::default();
        for part in parts {
            let mut records = &*part;
            while !records.is_empty() {
                let record = Record::read(&mut records)
                    .ok_or_else(|| String::from("is damaged: a record is invalid"))?;
                if self
                    .add(record, &mut partial, &mut streams, read_streams)
                    .is_none()
                {
                    return Err(damaged(manifest, record.address, "invalid").into());
                }
                if record.section == Section::End
                    && let Some(bucket) = self.buckets.get_mut(&record.address)
                    && let Some(kind) = self
                        .types
                        .iter()
                        .find(|kind| kind.id == record.address.agent)
                {
                    on_bucket(&kind.name, bucket)?;
                }
            }
        }
        for agent in &manifest.agents {
            for &bucket in agent.buckets.keys() {
                let agent = agent.id;
                let address = BucketAddress { agent, bucket };
                if !streams.contains_key(&address) {
                    return Err(damaged(manifest, address, "missing").into());
                }
            }
        }
        Ok(in_flight(&streams))
    }

    fn add(
        &mut self,
        record: Record<'_>,
        partial: &mut Partial,
        streams: &mut BTreeMap<BucketAddress, Streams>,
        read_streams: ReadStreams,
    ) -> Option<()> {
        let address = record.address;
        let has_entities = self.types.iter().any(|kind| kind.id == address.agent);
        match record.section {
            Section::Packed => partial.packed.extend_from_slice(record.bytes),
            Section::Snapshot if has_entities => partial.add_snapshot(record.bytes)?,
            Section::Snapshot | Section::Sent => {}
            Section::End => {
                let whole = core::mem::take(partial);
                let bucket = read_streams(&whole.packed)?;
                if has_entities {
                    let saved = SavedBucket {
                        entities: whole.entities.filter(|_| whole.rest.is_empty())?,
                        now: bucket.now,
                        epoch: bucket.epoch,
                        ..SavedBucket::default()
                    };
                    self.buckets.insert(address, saved);
                    let former_ids = bucket.former_ids.iter().map(|id| (*id, address.agent));
                    self.former_ids.extend(former_ids);
                }
                streams.insert(address, bucket);
            }
        }
        Some(())
    }
}

fn damaged(manifest: &Manifest, address: BucketAddress, fault: &str) -> String {
    let mut agents = manifest.agents.iter();
    let agent = agents.find(|agent| agent.id == address.agent);
    let name = agent.map_or("an unknown agent", |agent| &agent.name);
    format!("is damaged: bucket {} of {name} is {fault}", address.bucket)
}

/// Returns the entries of all outboxes that their receivers have not applied. The others wait only
/// for an acknowledgement.
fn in_flight(streams: &BTreeMap<BucketAddress, Streams>) -> VecDeque<Message> {
    let mut messages = VecDeque::new();
    for (&from, sender) in streams {
        for (to, last, waiting) in &sender.outbox {
            let Endpoint::Agent(to) = *to else {
                continue;
            };
            let inbox = streams.get(&to).map(|receiver| &receiver.inbox);
            let positions = inbox.and_then(|inbox| inbox.get(&Endpoint::Agent(from)));
            let mut positions = positions.into_iter().flatten();
            let applied = positions.find(|position| position.epoch == last.epoch);
            let applied = applied.map_or(0, |position| position.number);
            let acknowledged = last.number - waiting.len() as u64;
            let numbered = (acknowledged + 1..).zip(waiting);
            for (_, entry) in numbered.filter(|(number, _)| *number > applied) {
                if let OutboxEntry::Message {
                    port,
                    reply_port,
                    body,
                } = entry.clone()
                {
                    messages.push_back(Message {
                        from,
                        to,
                        port,
                        reply_port,
                        body,
                    });
                }
            }
        }
    }
    messages
}
