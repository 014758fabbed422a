//! Records that survive crashes: the format of a volume's files, and the order of writes, syncs and
//! renames that keeps them intact. `no_std`, without I/O of its own: a [`Store`] runs on any
//! [`Disk`], such as a driver's directory or a simulator's disk. A *volume* is one named log or
//! snapshot of a server.
//!
//! A *machine* is a server's logic without I/O, and the *driver* does that I/O.
//!
//! # Files
//!
//! A log `NAME` consists of segments, `NAME-NUMBER.log`, where `NUMBER` is the number of the
//! segment's first record, in 20 digits. Only the last segment is written to, and only at its end;
//! once it has [`SEGMENT_SIZE`] bytes, the next batch begins a new one. Segments whose records were
//! all discarded are removed, except the last; up to four are instead zeroed under the name
//! `NAME-NUMBER.log.new`, and reused as later segments. A
//! [barrier](chatroom_machine::LOG_BARRIER) begins a segment too, and removes at once all such
//! files that are not zeroed yet.
//!
//! A snapshot `NAME` is one file, `NAME.snapshot`; a new one is written to `NAME.snapshot.new`,
//! synced and renamed over it. A large one is written and synced in chunks, with records of logs in
//! between, and its first block last. A segment with a torn end is replaced in the same way, or
//! zeroed in place if the copy might not fit.
//!
//! A segment with [abandoned](chatroom_machine::Machine::take_abandoned) records is replaced by a
//! copy that has a barrier in place of each. A disk that is nearly full keeps no spare files,
//! and has smaller segments.
//!
//! # A full disk
//!
//! If a write fails for lack of space, the store removes the files that it can spare, among them
//! an unfinished snapshot, which begins again later. If that is not enough, the batch
//! [stalls](Batch::is_stalled), and the [`Batcher`] offers it again until it is durable.
//!
//! # The format, version 3
//!
//! A file consists of blocks of 512 bytes. Integers are little-endian. `crc` is CRC-32C
//! (Castagnoli), 4 bytes.
//!
//! ```text
//! file    = header batch*                      a snapshot has one batch with one record
//! header  = magic version kind name first crc  one block
//! magic   = "chatvol\n"                        8 bytes
//! version = 3                                  1 byte
//! kind    = 0 log, 1 snapshot                  1 byte
//! name    = the volume's name, zero-padded     32 bytes
//! first   = the number of the first record     8 bytes
//! batch   = record*                            one or more blocks; everything written with one sync
//! record  = length crc bytes                   8 bytes more than the record itself
//! length  = the number of bytes, plus 1        4 bytes
//!           the crc is over the record's number (8 bytes), the length and the bytes
//! block   = content mark                       511 bytes, zero-padded, and 1 byte
//! mark    = the bits 11, the batch's number modulo 15 (4 bits), whether the block is its last, and
//!           a bit that makes the number of ones odd
//! ```
//!
//! A record's number is not stored but counted from `first`, so a record that was omitted,
//! duplicated or moved has a wrong checksum.
//!
//! Space after a log's end is preallocated by writing zeros, which later batches overwrite. A sync
//! then has no metadata to write, so it is faster and seldom waits for the file system's journal.
//! That is left out while batches are large, or the disk is nearly full.
//!
//! # Torn batches and corruption
//!
//! A disk writes a block completely or not at all, but it may write the blocks of an unsynced batch
//! in any order. After a power failure some of them may be missing: their mark is zero, or the file
//! ends before them. A batch with a missing block is *torn* if no later batch was written. Recovery
//! drops a torn batch. Such a batch was never reported as stored, unless the disk lost a block of
//! the last synced batch.
//!
//! # Lost files
//!
//! A truncated or deleted file can look like a torn last batch. To tell them apart, a small
//! *extents file* records what each volume must contain, and recovery fails if it finds less.
//! Without that file, as in directories of the first 0.1.0 release, the check is skipped.
//!
//! The file is named `NAME-18446744073709551615.log.new` after the first volume. It holds two
//! copies of a header and one record, in the format above. For each volume, the record has the
//! length of its name (1 byte), the name, and four 8-byte integers: the number of the first record,
//! the number after the last record, the number of the last segment's first record, and that
//! segment's length in bytes.
//!
//! Writes to an open file succeed even after it was deleted. About once a second, a commit
//! therefore checks that no segment or snapshot is [lost](Disk::is_lost).
//!
//! # Corruption
//!
//! Any other difference from what was written is *corruption*: an error that names the file and the
//! offset. Corrupt records are never skipped or cut off, since later records were promised to be
//! durable (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod abandoned;
mod batch;
mod checksum;
mod disk;
mod error;
mod extent;
mod format;
mod patient;
mod preallocation;
mod spares;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use batch::{Batch, Batcher};
pub use disk::Disk;
pub use error::Error;
pub use format::{
    BLOCK_SIZE, Damage, Header, NAME_MAX, RECORD_OVERHEAD, Record, Scan, encode_batch,
    encode_header, encode_record,
};
pub use store::{Recovered, SEGMENT_SIZE, Store, check_volumes};
