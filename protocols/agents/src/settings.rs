//! A replica group's configuration, derived from the table. It is written to the group's log, so
//! that all replicas handle each message with the same configuration.

use crate::codec::{Read, Write};
use crate::keys::GroupId;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The configuration that affects an agent's behaviour: its type, attributes and routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The name of the agent's type.
    pub(crate) kind: Arc<str>,
    pub(crate) attributes: BTreeMap<Arc<str>, Arc<str>>,
    pub(crate) routes: BTreeMap<Arc<str>, Vec<Target>>,
}

/// One agent to which a route leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) agent: u64,
    pub(crate) port: Arc<str>,
    /// The name of the receiver's type, whose `key` function selects the bucket for a message.
    pub(crate) kind: Arc<str>,
    pub(crate) is_sharded: bool,
}

impl Settings {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.bytes(self.kind.as_bytes());
        out.number(self.attributes.len() as u64);
        for (name, value) in &self.attributes {
            out.bytes(name.as_bytes());
            out.bytes(value.as_bytes());
        }
        out.number(self.routes.len() as u64);
        for (name, targets) in &self.routes {
            out.bytes(name.as_bytes());
            out.number(targets.len() as u64);
            for target in targets {
                out.number(target.agent);
                out.bytes(target.port.as_bytes());
                out.bytes(target.kind.as_bytes());
                out.push(target.is_sharded.into());
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let mut settings = Self {
            kind: from.text()?.into(),
            ..Self::default()
        };
        for _ in 0..from.number()? {
            let name = from.text()?;
            let value = from.text()?;
            settings.attributes.insert(name.into(), value.into());
        }
        for _ in 0..from.number()? {
            let name = from.text()?.into();
            let mut targets = Vec::new();
            for _ in 0..from.number()? {
                targets.push(Target {
                    agent: from.number()?,
                    port: from.text()?.into(),
                    kind: from.text()?.into(),
                    is_sharded: from.byte()? == 1,
                });
            }
            settings.routes.insert(name, targets);
        }
        Some(settings)
    }
}

/// The voters and buckets that the table assigns to a group. Its leader works towards them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The table version from which this assignment and the accompanying settings come.
    pub(crate) version: u64,
    /// The ids of the replicas that should vote, in ascending order.
    pub(crate) voters: Vec<u32>,
    /// Whether the group has replicas outside `voters`, which will be deleted.
    pub(crate) drops_replicas: bool,
    /// The servers that keep their replica throughout the reconfiguration. They compute their
    /// clients' replies themselves, so the leader does not send them.
    pub(crate) steady: Vec<u32>,
    /// The shard that should have each bucket, and the group of each shard. Empty unless buckets
    /// move.
    pub(crate) owners: Vec<u16>,
    pub(crate) shards: Vec<GroupId>,
}

impl Assignment {
    /// Returns each bucket with the group that should have it, if buckets move.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (u16, GroupId)> {
        let group =
            |(bucket, shard): (u16, &u16)| Some((bucket, *self.shards.get(usize::from(*shard))?));
        (0..u16::MAX).zip(&self.owners).filter_map(group)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.number(self.version);
        out.numbers(&self.voters);
        out.push(self.drops_replicas.into());
        out.numbers(&self.steady);
        out.numbers(&self.owners);
        out.numbers(&self.shards);
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            version: from.number()?,
            voters: from.numbers()?,
            drops_replicas: from.flag()?,
            steady: from.numbers()?,
            owners: from.numbers()?,
            shards: from.numbers()?,
        })
    }
}
