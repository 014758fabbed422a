//! A simulated disk, from which a server can recover.
// Not every test uses all of this.
#![allow(unreachable_pub, missing_docs)]

use chatroom_machine::{Instant, Machine, VolumeId};
use chatroom_paxos::{LOG, SNAPSHOT, SUM};

/// The newest snapshot and its checksum, if any, and the records of the log that were not
/// discarded, each with its number.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    snapshot: Option<(u64, Vec<u8>)>,
    sum: Option<(u64, Vec<u8>)>,
    pub log: Vec<(u64, Vec<u8>)>,
    next: u64,
}

impl Disk {
    pub fn of(records: &[&str]) -> Self {
        let log = (0..).zip(records.iter().map(|record| record.as_bytes().to_vec()));
        Self {
            snapshot: None,
            sum: None,
            log: log.collect(),
            next: records.len() as u64,
        }
    }

    /// Recovers a server from the disk, before the server starts.
    pub fn recover(&self, server: &mut impl Machine) {
        let now = Instant::ZERO;
        let mut next = 0;
        if let Some((number, snapshot)) = &self.snapshot {
            server.handle_recovered(now, SNAPSHOT, *number, snapshot);
            next = number + 1;
        }
        server.handle_recovery_done(now, SNAPSHOT, next);
        for (number, record) in &self.log {
            server.handle_recovered(now, LOG, *number, record);
        }
        server.handle_recovery_done(now, LOG, self.next);
        if let Some((number, sum)) = &self.sum {
            server.handle_recovered(now, SUM, *number, sum);
            server.handle_recovery_done(now, SUM, number + 1);
        }
    }

    /// Stores the unsaved records of a volume, and reports them as durable.
    pub fn sync(&mut self, server: &mut impl Machine, volume: VolumeId) {
        let mut count = 0;
        while let Some(record) = server.unsaved(volume, count) {
            let record = record.to_vec();
            count += 1;
            if volume == LOG {
                self.log.push((self.next, record));
                self.next += 1;
            } else {
                let newest = if volume == SUM {
                    &mut self.sum
                } else {
                    &mut self.snapshot
                };
                let number = newest.as_ref().map_or(0, |(number, _)| number + 1);
                *newest = Some((number, record));
            }
        }
        let stored = server.handle_stored(Instant::ZERO, volume, count);
        stored.expect("they were unsaved");
    }

    pub fn discard(&mut self, through: u64) {
        self.log.retain(|(number, _)| *number > through);
    }
}
