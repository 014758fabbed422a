//! The extents file, which records the range of records that each storage volume (a log or a
//! snapshot) must contain. Recovery uses it to detect truncated or deleted files.
//!
//! Most commits overwrite preallocated zeros and leave the segment's length unchanged. Recording
//! that length is enough to detect truncation, so the extents file is rewritten only at startup and
//! when a file is created, replaced, extended or discarded.
//!
//! Releases that don't know this file remove it when they start.

use crate::format::{BLOCK_SIZE, Scan, encode_batch, encode_header, encode_record};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Volume;

/// The minimum that recovery must find in a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The number of the first record that was not discarded.
    pub(crate) first: u64,
    /// The number after the last record.
    pub(crate) next: u64,
    /// The number of the first record in the last segment of a log. `length` is the size of that
    /// segment's file in bytes.
    pub(crate) segment: u64,
    pub(crate) length: u64,
}

/// Returns the name of the extents file, which looks like a temporary segment with an impossible
/// number. Older releases, which would not keep the file up to date, delete temporary files at
/// startup. A downgrade therefore never leaves stale extents behind.
pub(crate) fn name(volumes: &[Volume]) -> Option<String> {
    let first = volumes.first()?;
    Some(format!("{}-{}.log.new", first.name, u64::MAX))
}

/// Appends the contents of the file to the empty `file`: a header, and one record with the extent of
/// each volume. Both are there twice, so that a write which is interrupted leaves one copy whole.
pub(crate) fn encode(
    volumes: &[Volume],
    extents: impl Iterator<Item = Extent>,
    file: &mut Vec<u8>,
) {
    let mut record = Vec::with_capacity(BLOCK_SIZE);
    let mut batch = Vec::new();
    for (volume, extent) in volumes.iter().zip(extents) {
        record.push(u8::try_from(volume.name.len()).unwrap_or(u8::MAX));
        record.extend_from_slice(volume.name.as_bytes());
        let numbers = [extent.first, extent.next, extent.segment, extent.length];
        record.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }
    if let Some(first) = volumes.first() {
        encode_header(first, 0, file);
        encode_record(0, &record, &mut batch);
        encode_batch(1, &batch, file);
    }
    file.extend_from_within(..);
}

/// Decodes the extent of each volume, or `None` for a volume that the file does not describe.
///
/// The file is not always synced, so after a power failure it may be old, incomplete or empty. A
/// damaged file is therefore ignored.
pub(crate) fn decode(volumes: &[Volume], file: &[u8]) -> Vec<Option<Extent>> {
    let mut extents = alloc::vec![None; volumes.len()];
    let read = |copy| Some(Scan::new(copy).ok()?.next().ok()??.bytes.to_vec());
    let record = read(file).or_else(|| read(&file[file.len() / 2..]));
    let mut rest = record.as_deref().unwrap_or_default();
    while let Some((name, extent, others)) = split(rest) {
        if let Some(at) = volumes.iter().position(|v| v.name.as_bytes() == name) {
            extents[at] = Some(extent);
        }
        rest = others;
    }
    extents
}

fn split(bytes: &[u8]) -> Option<(&[u8], Extent, &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (name, mut rest) = rest.split_at_checked(usize::from(*length))?;
    let mut number = || {
        let (number, others) = rest.split_first_chunk()?;
        rest = others;
        Some(u64::from_le_bytes(*number))
    };
    let extent = Extent {
        first: number()?,
        next: number()?,
        segment: number()?,
        length: number()?,
    };
    Some((name, extent, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_machine::VolumeKind;

    #[test]
    fn an_interrupted_write_leaves_the_old_extents_or_the_new() {
        let name = "log";
        let kind = VolumeKind::Log;
        let volumes = [Volume { name, kind }];
        let extents = [7, 1 << 40].map(|next| Extent {
            next,
            ..Extent::default()
        });
        let [old, new] = extents.map(|extent| {
            let mut file = Vec::new();
            encode(&volumes, [extent].into_iter(), &mut file);
            file
        });
        for written in 0..=new.len() {
            let found = decode(&volumes, &[&new[..written], &old[written..]].concat());
            assert!(
                found[0].is_some_and(|extent| extents.contains(&extent)),
                "{written}"
            );
        }
        assert_eq!(decode(&volumes, &new[..new.len() / 2]), [Some(extents[1])]);
    }
}
