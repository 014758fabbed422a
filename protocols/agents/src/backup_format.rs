//! The contents of a backup of agents: a [`Manifest`], then parts, each a sequence of records.
//!
//! A backup consists of buckets. The backup names no server or shard, so it can be restored with
//! any placement. Files keep these bytes, so the encoding must stay readable.
//!
//! A *message stream* is the numbered messages from one sender to one bucket, which stay in the
//! sender's outbox until they are acknowledged.

use crate::agent::BucketAddress;
use crate::codec::{Read, Write};
use crate::keys::{BUCKETS, mix};
use crate::log_rules::LogRules;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The size in bytes at which a part is complete.
pub(crate) const MAX_PART: usize = 512 << 10;

/// How long an agent that a backup lacks waits at most for another backup, unless it is written to.
pub(crate) const VACANCY: Duration = Duration::from_millis(15 * 60_000);

/// What follows the name of a type that [needs](SavedAgent::needs) these rules. A server that lacks
/// the rules refuses the backup for its type, while any client can still take it and pass it on.
const SUFFIXES: [(LogRules, &str); 3] = [
    (LogRules::V3, " of version 0.1.1"),
    (LogRules::V4, " of version 0.1.2"),
    (LogRules::V5, " of version 0.1.3"),
];

/// Lists what a backup contains.
#[derive(Clone, Debug, Default)]
pub struct Manifest {
    /// Tells this backup from others, so that an interrupted restore can be completed.
    pub(crate) id: u64,
    /// Restored lock tokens, lease ids and revisions must count from a higher number than this.
    pub(crate) first_id: u64,
    /// Whether one agent is restored by itself, without its message streams to and from others.
    pub(crate) is_isolated: bool,
    /// Whether that agent is restored even if it has data.
    pub(crate) overwrites: bool,
    /// Whether some buckets had no surviving replica.
    pub has_gaps: bool,
    /// The agents.
    pub agents: Vec<SavedAgent>,
    /// The ids of removed agents, to which outboxes may still have messages.
    pub(crate) removed: Vec<u64>,
    /// Lines that tell the operator what the backup may lack.
    pub notes: Vec<String>,
}

/// An agent in a backup.
#[derive(Clone, Debug)]
pub struct SavedAgent {
    /// The agent's name.
    pub name: String,
    pub(crate) id: u64,
    /// The name of its agent type.
    pub kind: String,
    /// For entities, the rules that suffice to read their records, from [`LogRules::V3`] on. A
    /// restore then gives their events new numbers.
    pub(crate) needs: Option<LogRules>,
    pub(crate) is_sharded: bool,
    /// The saved buckets, each with the number of bytes that it counts against a store's quota.
    pub(crate) buckets: BTreeMap<u16, u64>,
    /// Whether the agent is durable and not empty. A store is empty without keys and leases, and
    /// any other agent if it has no timers, and its snapshot is that of a new agent.
    /// An agent that had no surviving replica is presumed to have data.
    pub has_data: bool,
}

impl SavedAgent {
    /// Returns whether the backup lacks all of the agent's data.
    pub(crate) fn is_missing(&self) -> bool {
        self.has_data && self.buckets.is_empty()
    }
}

impl Manifest {
    /// Encodes the manifest.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.id);
        out.number(self.first_id);
        out.push(u8::from(self.is_isolated) + u8::from(self.overwrites));
        out.push(self.has_gaps.into());
        out.list(&self.agents, |out, agent| {
            out.bytes(agent.name.as_bytes());
            out.number(agent.id);
            let suffix = SUFFIXES
                .into_iter()
                .find(|(rules, _)| agent.needs == Some(*rules))
                .map_or("", |(_, suffix)| suffix);
            out.bytes(format!("{}{suffix}", agent.kind).as_bytes());
            out.extend([agent.is_sharded, agent.has_data].map(u8::from));
            out.list(&agent.buckets, |out, (bucket, used)| {
                out.number((*bucket).into());
                out.number(*used);
            });
        });
        out.numbers(&self.removed);
        out.list(&self.notes, |out, note| out.bytes(note.as_bytes()));
        out
    }

    /// Decodes a manifest, or returns `None` if it is invalid.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let bucket =
            |from: &mut &[u8]| Some((from.small().filter(|id| *id < BUCKETS)?, from.number()?));
        let agent = |from: &mut &[u8]| {
            let name = from.text()?.into();
            let id = from.number()?;
            let kind = from.text()?;
            let (kind, needs) = SUFFIXES
                .into_iter()
                .find_map(|(rules, suffix)| Some((kind.strip_suffix(suffix)?, Some(rules))))
                .unwrap_or((kind, None));
            Some(SavedAgent {
                name,
                id,
                kind: kind.into(),
                needs,
                is_sharded: from.flag()?,
                has_data: from.flag()?,
                buckets: from.list(bucket)?.into_iter().collect(),
            })
        };
        let from = &mut bytes;
        let id = from.number()?;
        let first_id = from.number()?;
        let isolation = from.byte()?;
        let manifest = Self {
            id,
            first_id,
            is_isolated: isolation > 0,
            overwrites: isolation > 1,
            has_gaps: from.flag()?,
            agents: from.list(agent)?,
            removed: from.numbers()?,
            notes: from.list(|from| from.text().map(String::from))?,
        };
        from.is_empty().then_some(manifest)
    }

    /// Returns the total size of the stores in bytes. The size of other agents is not known in
    /// advance.
    #[must_use]
    pub fn store_size(&self) -> u64 {
        self.agents
            .iter()
            .flat_map(|agent| agent.buckets.values().copied())
            .fold(0, u64::saturating_add)
    }

    /// Returns a line for the operator about each agent that a restore of the whole backup leaves
    /// waiting for its data.
    pub fn advice(&self) -> impl Iterator<Item = String> {
        let agents = self.agents.iter();
        let missing = agents.filter(|agent| agent.is_missing() && !self.is_isolated);
        missing.map(|SavedAgent { name, .. }| {
            format!(
                "next: restore an older backup with --agent {name}, or this one to leave {name} empty. Messages to it wait for that, for at most {} minutes",
                VACANCY.as_micros() / 60_000_000
            )
        })
    }

    /// Returns the manifest that restores only the agent `name`, if the backup has it.
    #[must_use]
    pub fn only(&self, name: &str) -> Option<Self> {
        let agent = self.agents.iter().find(|agent| agent.name == name)?;
        Some(Self {
            id: mix(self.id, agent.id),
            is_isolated: true,
            agents: [agent.clone()].into(),
            ..self.clone()
        })
    }

    /// Makes the manifest of [one agent](Self::only) replace the data that this agent has. `nonce`
    /// tells the restore from earlier ones of the same backup, which it replaces too.
    pub fn overwrite(&mut self, nonce: u64) {
        self.id = mix(self.id, nonce);
        self.overwrites = self.is_isolated;
    }
}

/// A chunk of a bucket. The records of a bucket are consecutive, except for [`Section::Sent`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) address: BucketAddress,
    pub(crate) section: Section,
    pub(crate) bytes: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    /// A chunk of the agent's snapshot.
    Snapshot,
    /// A chunk of the bucket's clock, timers and message streams: a
    /// [`Packed`](crate::state::Packed) bucket whose agent has its default state.
    Packed,
    /// The bucket is complete.
    End,
    /// A sender, and the position of the last message that it remembers sending to this bucket.
    /// These records follow all buckets of a backup without a quorum, in which a sender may be
    /// older than its receiver. Without them, the receiver would drop that sender's next messages
    /// as duplicates.
    Sent,
}

impl<'a> Record<'a> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        self.address.write(out);
        out.push(self.section as u8);
        out.bytes(self.bytes);
    }

    pub(crate) fn read(from: &mut &'a [u8]) -> Option<Self> {
        const SECTIONS: [Section; 4] = [
            Section::Snapshot,
            Section::Packed,
            Section::End,
            Section::Sent,
        ];
        Some(Self {
            address: BucketAddress::read(from)?,
            section: *SECTIONS.get(usize::from(from.byte()?))?,
            bytes: from.bytes()?,
        })
    }
}
