//! The records of all services, in one log: syncing one file for many services costs hardly more
//! than for one.
//!
//! Each record begins with its service, its volume within that service, and its number. The log can
//! only be truncated from the front, but the oldest records may still be live if their service
//! rarely writes. Such records are appended to the log again, which is why all live records are
//! also kept in memory.
//!
//! The log is compacted when its obsolete records outweigh its live records by more than
//! `Limits::high_water`, 1 MiB by default.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::LOG_BARRIER;
use memchr::memchr;

/// A record of the log.
#[derive(Debug)]
struct Entry {
    /// The index of the record's volume. `number` is the record's number within that volume.
    volume: usize,
    number: u64,
    /// Whether the record was recovered or rewritten by compaction, so that its service expects no
    /// acknowledgement.
    is_copy: bool,
    /// The record's length in the log, in bytes.
    length: usize,
    /// The encoded record, or `None` once it is obsolete.
    record: Option<Vec<u8>>,
}

/// The records of one volume of a service.
#[derive(Debug)]
struct Records {
    service: Arc<str>,
    volume: u8,
    /// The log position of each live record, by record number. The newest record always stays live,
    /// because numbering continues from it after a restart.
    at: BTreeMap<u64, u64>,
    barrier: Option<Barrier>,
}

/// The latest [`LOG_BARRIER`] of a volume.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    number: u64,
    /// The position of the log's own barrier, unless an earlier record was copied beyond it.
    position: Option<u64>,
}

/// Gets the start of the log off the disk, before a service hears that its barrier is stored.
#[derive(Debug, Default)]
struct Scrub {
    /// The position of the first record that may stay.
    until: u64,
    /// The positions of the two barriers that follow the compaction. The start of the log is
    /// discarded between them.
    barriers: Vec<u64>,
    /// For each volume that waits, how many durable records are not reported yet.
    unreported: BTreeMap<usize, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    /// By how many bytes obsolete records may outweigh live ones before compaction starts. Also the
    /// number of copied bytes after which a compaction step stops, to keep it short.
    slack: usize,
    volumes: Vec<Records>,
    /// All records that are in the log. The first one has the position `first`.
    entries: VecDeque<Entry>,
    first: u64,
    /// The position before which everything is durable.
    durable: u64,
    /// The total size of all entries in bytes. `needed` is the size of the live ones.
    length: usize,
    needed: usize,
    /// Pending truncations as `(after, through)`: once the log is durable before position `after`,
    /// it can be discarded through position `through`.
    discards: VecDeque<(u64, u64)>,
    scrub: Option<Scrub>,
}

/// Splits `SERVICE VOLUME NUMBER`, a newline and the service's own record.
fn parse(record: &[u8]) -> Option<(&str, u8, u64, &[u8])> {
    let (head, body) = record.split_at_checked(memchr(b'\n', record)? + 1)?;
    let mut words = core::str::from_utf8(head).ok()?.trim_end().split(' ');
    let service = words.next()?;
    let volume = words.next()?.parse().ok()?;
    let number = words.next()?.parse().ok()?;
    words
        .next()
        .is_none()
        .then_some((service, volume, number, body))
}

impl Journal {
    pub(super) fn new(slack: usize) -> Self {
        Self {
            slack,
            ..Self::default()
        }
    }

    /// Returns the index of a volume of a service.
    pub(super) fn volume(&mut self, service: &str, volume: u8) -> usize {
        let matches = |records: &Records| *records.service == *service && records.volume == volume;
        self.volumes.iter().position(matches).unwrap_or_else(|| {
            self.volumes.push(Records {
                service: service.into(),
                volume,
                at: BTreeMap::new(),
                barrier: None,
            });
            self.volumes.len() - 1
        })
    }

    /// Returns the position before which everything is durable.
    pub(super) const fn durable(&self) -> u64 {
        self.durable
    }

    /// Returns the position of the next record in the log.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn push(&mut self, volume: usize, number: u64, is_copy: bool, record: Vec<u8>) {
        let at = self.end();
        let length = record.len();
        self.length += length;
        self.needed += length;
        self.entries.push_back(Entry {
            volume,
            number,
            is_copy,
            length,
            record: Some(record),
        });
        if let Some(before) = self.volumes[volume].at.insert(number, at) {
            self.forget(before);
        }
    }

    /// Adds a barrier of the log itself, which no service needs, and returns its position.
    fn push_barrier(&mut self) -> u64 {
        self.entries.push_back(Entry {
            volume: 0,
            number: 0,
            is_copy: true,
            length: 0,
            record: None,
        });
        self.end() - 1
    }

    /// Passes on the barrier that is the record `number` of a volume.
    fn pass_on_barrier(&mut self, volume: usize, number: u64) {
        let position = self.push_barrier();
        let records = &mut self.volumes[volume];
        let barrier = Barrier {
            number,
            position: Some(position),
        };
        if let Some(earlier) = records.barrier.replace(barrier)
            && records.at.range(..earlier.number).next().is_none()
        {
            let scrub = self.scrub.get_or_insert_default();
            scrub.until = scrub.until.max(earlier.position.unwrap_or(position));
            scrub.barriers.clear();
            scrub.unreported.entry(volume).or_default();
        }
    }

    /// Notes that the record at a position is not needed any more.
    fn forget(&mut self, at: u64) {
        let entry = at.checked_sub(self.first);
        let entry = entry.and_then(|index| self.entries.get_mut(index as usize));
        if let Some(entry) = entry
            && entry.record.take().is_some()
        {
            self.needed -= entry.length;
        }
    }

    /// Handles a record that was recovered from the log. Returns whether its header is valid.
    pub(super) fn recover(&mut self, at: u64, record: &[u8]) -> bool {
        if self.entries.is_empty() {
            self.first = at;
        }
        if record == LOG_BARRIER {
            self.durable = self.push_barrier() + 1;
            return true;
        }
        let Some((service, volume, number, _)) = parse(record) else {
            return false;
        };
        let volume = self.volume(service, volume);
        self.push(volume, number, true, record.to_vec());
        self.durable = self.end();
        true
    }

    /// Returns the records that were recovered for a volume, with their numbers. Discarded ones may
    /// be among them, but none is missing between two others.
    pub(super) fn recovered(&mut self, volume: usize) -> Vec<(u64, &[u8])> {
        let at = &self.volumes[volume].at;
        let mut from = at.last_key_value().map_or(0, |(last, _)| *last);
        while from > 0 && at.contains_key(&(from - 1)) {
            from -= 1;
        }
        self.discard(volume, from.checked_sub(1));
        let record = |at: u64| self.entries[(at - self.first) as usize].record.as_deref();
        let body = |at| {
            record(at)
                .and_then(parse)
                .map_or(&[][..], |(.., body)| body)
        };
        let at = &self.volumes[volume].at;
        at.iter().map(|(number, at)| (*number, body(*at))).collect()
    }

    /// Returns the number of a volume's next record.
    pub(super) fn next(&self, volume: usize) -> u64 {
        let last = self.volumes[volume].at.last_key_value();
        last.map_or(0, |(number, _)| number + 1)
    }

    /// Adds the next record of a volume. `store` stores it in the log.
    pub(super) fn store(&mut self, volume: usize, body: &[u8], mut store: impl FnMut(&[u8])) {
        let number = self.next(volume);
        if body == LOG_BARRIER {
            store(LOG_BARRIER);
            self.pass_on_barrier(volume, number);
        }
        let Records {
            service,
            volume: id,
            ..
        } = &self.volumes[volume];
        let mut record = format!("{service} {id} {number}\n").into_bytes();
        record.extend_from_slice(body);
        store(&record);
        self.push(volume, number, false, record);
    }

    /// Records that the log is durable before position `next`. Returns the number of newly durable
    /// records per volume, and the position through which the log can now be discarded.
    pub(super) fn stored(&mut self, next: u64) -> (BTreeMap<usize, usize>, Option<u64>) {
        let mut counts = BTreeMap::new();
        for at in self.durable..next {
            let entry = &self.entries[(at - self.first) as usize];
            if !entry.is_copy {
                *counts.entry(entry.volume).or_default() += 1;
            }
        }
        self.durable = next;
        if let Some(scrub) = &mut self.scrub {
            for (volume, count) in &mut scrub.unreported {
                *count += counts.remove(volume).unwrap_or(0);
            }
            if matches!(*scrub.barriers, [_, last] if last < next) {
                counts.append(&mut scrub.unreported);
                self.scrub = None;
            }
        }
        let mut through = None;
        while let Some((_, up_to)) = self.discards.front().filter(|(after, _)| *after <= next) {
            through = Some(*up_to);
            self.discards.pop_front();
        }
        (counts, through)
    }

    /// Notes that the records of a volume are not needed up to this number, except for the latest.
    pub(super) fn discard(&mut self, volume: usize, through: Option<u64>) {
        let next = self.next(volume);
        let Some(through) = through.filter(|_| next > 0) else {
            return;
        };
        let at = &mut self.volumes[volume].at;
        let kept = at.split_off(&(through + 1).min(next - 1));
        for at in core::mem::replace(at, kept).into_values() {
            self.forget(at);
        }
    }

    /// Compacts the log if too much of it is obsolete: drops entries from its start, and appends
    /// the live ones among them again with `store`.
    pub(super) fn compact(&mut self, mut store: impl FnMut(&[u8])) {
        let mut copied = 0;
        let before = self.first;
        let until = self.scrub.as_ref().map_or(0, |scrub| scrub.until);
        while (self.length > 2 * self.needed + self.slack || self.first < until)
            && copied < self.slack
            && self.first < self.durable
            && let Some(entry) = self.entries.pop_front()
        {
            self.first += 1;
            self.length -= entry.length;
            if let Some(record) = entry.record {
                copied += entry.length;
                self.needed -= entry.length;
                store(&record);
                self.push(entry.volume, entry.number, true, record);
                if let Some(barrier) = &mut self.volumes[entry.volume].barrier
                    && entry.number < barrier.number
                {
                    barrier.position = None;
                }
            }
        }
        if self.first > before {
            let after = if copied > 0 { self.end() } else { self.durable };
            self.discards.push_back((after, self.first - 1));
        }
        let end = self.end();
        if let Some(scrub) = &mut self.scrub
            && self.first >= until
            && scrub.barriers.iter().all(|at| *at < self.durable)
        {
            scrub.barriers.push(end);
            store(LOG_BARRIER);
            self.push_barrier();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::collection::vec as vec_of;
    use proptest::prelude::*;

    const SLACK: usize = 200;

    /// A log on a disk, with the journal of its server.
    struct Disk {
        journal: Journal,
        log: BTreeMap<u64, Vec<u8>>,
        next: u64,
    }

    impl Disk {
        /// Makes everything durable, and repeats that until compaction writes nothing more.
        fn sync(&mut self) {
            loop {
                let before = self.next;
                let (_, through) = self.journal.stored(self.next);
                if let Some(through) = through {
                    self.log = self.log.split_off(&(through + 1));
                }
                let log = &mut self.log;
                let next = &mut self.next;
                self.journal.compact(|record| {
                    log.insert(*next, record.to_vec());
                    *next += 1;
                });
                if self.next == before && self.journal.discards.is_empty() {
                    return;
                }
            }
        }

        /// Loses everything after the first `kept` records that are not durable, and starts again.
        fn restart(&mut self, kept: u64) {
            self.next = self.next.min(self.journal.durable + kept);
            self.log.split_off(&self.next);
            self.journal = Journal::new(SLACK);
            for (at, record) in &self.log {
                assert!(self.journal.recover(*at, record));
            }
        }
    }

    proptest! {
        /// Live records survive crashes and compaction, and the log stays bounded.
        #[test]
        fn needed_records_survive(
            steps in vec_of((0usize..3, 0u8..10, 0u64..6), 1..300),
        ) {
            let mut disk = Disk {
                journal: Journal::new(SLACK),
                log: BTreeMap::new(),
                next: 0,
            };
            // The records of each volume, and up to which they were discarded.
            let mut volumes = vec![(Vec::<Vec<u8>>::new(), 0usize); 3];
            let mut durable = [0; 3];
            for (step, (at, what, count)) in (0u32..).zip(steps) {
                let volume = disk.journal.volume(["a", "b", "b"][at], (at / 2) as u8);
                let (records, discarded) = &mut volumes[at];
                match what {
                    0..=5 => {
                        let record = format!("{step} {}", "x".repeat(count as usize * 5)).into_bytes();
                        let log = &mut disk.log;
                        let next = &mut disk.next;
                        disk.journal.store(volume, &record, |record| {
                            log.insert(*next, record.to_vec());
                            *next += 1;
                        });
                        records.push(record);
                    }
                    // Only what is durable may make other records unnecessary.
                    6 => {
                        let through = durable[at].max(*discarded as u64 + count) - count;
                        if through > 0 {
                            disk.journal.discard(volume, Some(through - 1));
                            *discarded = (*discarded).max(through as usize);
                        }
                    }
                    7 | 8 => {
                        disk.sync();
                        durable = [0, 1, 2].map(|at| volumes[at].0.len() as u64);
                        let most = 2 * disk.journal.needed + SLACK;
                        prop_assert!(disk.log.values().map(Vec::len).sum::<usize>() <= most);
                    }
                    _ => {
                        disk.restart(count);
                        for (at, (records, discarded)) in volumes.iter_mut().enumerate() {
                            let volume = disk.journal.volume(["a", "b", "b"][at], (at / 2) as u8);
                            let next = disk.journal.next(volume);
                            prop_assert!(next >= durable[at] && next <= records.len() as u64);
                            records.truncate(next as usize);
                            let found = disk.journal.recovered(volume);
                            let first = found.first().map_or(next, |(number, _)| *number);
                            prop_assert!(first as usize <= *discarded || records.is_empty());
                            for (number, (at, record)) in (first..).zip(&found) {
                                prop_assert_eq!((*at, *record), (number, &records[number as usize][..]));
                            }
                            prop_assert_eq!(first + found.len() as u64, next);
                            durable[at] = next;
                        }
                    }
                }
            }
        }
    }
}
