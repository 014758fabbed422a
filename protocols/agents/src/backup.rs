//! Backups of agents as a client sees them: a [`Manifest`] that lists the contents, and *parts* that
//! hold the data.

#[cfg(feature = "simulation")]
mod opening;

pub use crate::backup_format::{Manifest, SavedAgent};
#[cfg(feature = "simulation")]
pub use crate::entities::saved;

use crate::agent::BucketAddress;
use crate::backup_format::MAX_PART;
use crate::state::{BucketExport, Garbage, Packed};
use crate::types::{Store, canonical_bucket};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::checksum;
use chatroom_store::KeyValue;

const KIND: &str = "kv";

/// Converts a backup of the standalone key-value store (`--protocol kv`). Returns the manifest and
/// the parts that restore `store` into the agent `name`, of the type `kv`.
#[must_use]
pub fn import(store: &KeyValue, name: &str, is_sharded: bool) -> (Manifest, Vec<Vec<u8>>) {
    let mut manifest = Manifest {
        is_isolated: true,
        first_id: if is_sharded { store.revision() } else { 0 },
        ..Manifest::default()
    };
    let stores = if is_sharded {
        store.split(canonical_bucket)
    } else {
        [(0, store.with_deadlines())].into()
    };
    if is_sharded && store.has_leases() {
        manifest.notes.push(format!(
            "not restored: leases, because {name} is sharded. Their keys expire after the lease's time, unless they are written again"
        ));
    }
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut buckets = BTreeMap::new();
    for (bucket, store) in stores {
        buckets.insert(bucket, store.used() as u64);
        let (store, alarm) = Store::adopting(store);
        let packed = Packed::new(KIND, Arc::new(store), alarm.into_iter().collect::<Vec<_>>());
        let address = BucketAddress { agent: 0, bucket };
        let mut export = BucketExport::new(address, packed, Arc::new(Store::default()));
        while !export.write(MAX_PART, &mut part, &mut Garbage::default()) {
            parts.push(core::mem::take(&mut part));
        }
    }
    parts.push(part);
    manifest.id = parts.iter().fold(0, |sum, part| checksum::add(sum, part));
    manifest.agents.push(SavedAgent {
        name: name.into(),
        id: 0,
        kind: KIND.into(),
        needs: None,
        is_sharded,
        buckets,
        has_data: store.used() > 0,
    });
    (manifest, parts)
}
