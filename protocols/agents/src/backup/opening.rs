//! Opens a backup for a reader of its entities, which know nothing of the buckets around them.

use crate::backup_format::Manifest;
use crate::codec::Read;
use crate::entities::entity_type;
use crate::entities::saved::{Entry, SavedEntities, Streams};
use crate::state::Bucket;
use alloc::string::String;
use alloc::vec::Vec;

impl SavedEntities {
    /// Decodes a backup from its manifest and its parts.
    ///
    /// # Errors
    /// The backup is damaged, comes from a later release or has no entities. The text continues a
    /// sentence that begins with the name of the file.
    pub fn read(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Self, String> {
        Self::read_with(manifest, parts, read_streams)
    }

    /// Passes each entry of a backup to `visit`, with the type and the key of its entity. Unlike
    /// [`read`](Self::read), it keeps only one bucket and the pending messages and jobs in memory.
    /// Returns the backup's [date](Self::date).
    ///
    /// # Errors
    /// The first error of `visit`, or one of `read`, except that entity types may be empty.
    pub fn export<E: From<String>>(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        visit: impl FnMut(&str, &str, Entry<'_>) -> Result<(), E>,
    ) -> Result<Option<u64>, E> {
        Self::export_with(manifest, parts, read_streams, visit)
    }
}

/// Decodes a [`Packed`](crate::state::Packed) bucket. This needs none of its agent's code, which the
/// program may lack.
fn read_streams(mut packed: &[u8]) -> Option<Streams> {
    let from = &mut packed;
    let _kind = from.text()?;
    let now = from.number()?;
    let _timers = from.list(|from| Some((from.number()?, from.bytes()?)))?;
    let _blank_state = from.bytes()?;
    let bucket = Bucket::read(&entity_type(), from)?;
    let former_ids = bucket.former_ids().collect();
    let outbox = bucket.outbox.into_iter();
    Some(Streams {
        now,
        epoch: bucket.epoch,
        former_ids,
        inbox: bucket.inbox,
        outbox: outbox
            .map(|(to, stream)| (to, stream.last, stream.waiting))
            .collect(),
    })
}
