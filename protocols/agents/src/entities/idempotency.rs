//! Stores the results of calls with an idempotency key, of which a shard may have millions.
//!
//! A deadline for each would double its size. So the records are grouped into *generations* that
//! expire together. A record's key begins with its generation's expiry, and one record without a
//! name has the deadline, and the time of the latest attempt.
//! A call without a result is in the generation 0, which never expires.

use super::Entities;
use super::records::Kind;
use super::timers::coarse_deadline;
use crate::agent::Turn;
use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_core::units::parse_duration;
use chatroom_machine::Duration;

/// The attribute that says how long a result is kept after the last attempt of its call. It is also
/// the payload of the timer that follows its change.
pub(crate) const RETENTION: &str = "retention";
pub(crate) const EXPECTED_RETENTION: &str =
    "expected a time from 1s to 3650d, such as 90s, 10m, 24h or 7d";
const SECOND: u64 = 1_000_000;
const DAY: u64 = 86_400;
/// The retention spans this many generations. More would expire records sooner, but make each call
/// look in more places.
const GENERATIONS: u64 = 8;
/// How many records expire in one step.
const MAX_EXPIRED: usize = 16;
/// The length of a generation's prefix: the kind, a zero byte, and the expiry in seconds.
const PREFIX: usize = 6;

pub(crate) fn parse_retention(text: &str) -> Option<Duration> {
    let seconds = parse_duration(text)?.as_secs();
    (1..=3_650 * DAY)
        .contains(&seconds)
        .then(|| Duration::from_micros(seconds * SECOND))
}

pub(super) fn retention(turn: &Turn<'_>) -> Duration {
    turn.attribute(RETENTION)
        .and_then(parse_retention)
        .unwrap_or(Duration::from_micros(DAY * SECOND))
}

fn record_in(generation: u32, name: &[u8]) -> Vec<u8> {
    Kind::Idempotent.with("", [&generation.to_be_bytes(), name].concat())
}

impl Entities {
    /// Returns the key of the record with this name or, if there is none, that for a new call.
    pub(super) fn idempotent_record(&self, name: &str) -> Vec<u8> {
        self.generations()
            .map(|generation| record_in(generation, name.as_bytes()))
            .find(|record| self.records.get(record).is_some())
            .unwrap_or_else(|| record_in(0, name.as_bytes()))
    }

    /// Returns the keys of the records whose names have a prefix.
    pub(super) fn idempotent_records(&self, prefix: &str) -> impl Iterator<Item = Vec<u8>> {
        self.generations()
            .flat_map(|generation| {
                self.records
                    .with_prefix(record_in(generation, prefix.as_bytes()))
            })
            .map(|pair| pair.key.to_vec())
    }

    fn generations(&self) -> impl Iterator<Item = u32> {
        core::iter::successors(self.first_generation(0), |generation| {
            self.first_generation(generation.checked_add(1)?)
        })
    }

    fn first_generation(&self, from: u32) -> Option<u32> {
        let first = self.records.starting_at(&record_in(from, &[])).next()?;
        let generation = first.key.strip_prefix(&[Kind::Idempotent as u8, 0])?;
        Some(u32::from_be_bytes(*generation.first_chunk()?))
    }

    /// Moves a record to the generation that outlasts the retention from now on.
    pub(super) fn renew_idempotent(&mut self, turn: &Turn<'_>, record: &[u8]) {
        let retention = retention(turn);
        let step = (retention.as_micros() / GENERATIONS).next_multiple_of(SECOND);
        let expiry = coarse_deadline(turn, retention, Duration::from_micros(step));
        let generation = u32::try_from(expiry / SECOND).unwrap_or(u32::MAX);
        let value = Vec::from(self.records.get(record).expect("the record exists"));
        self.records.remove(record);
        self.records
            .put(&record_in(generation, &record[PREFIX..]), &value);
        let mut latest = Vec::new();
        latest.number(turn.now().as_micros());
        self.records
            .put_until(&record_in(generation, &[]), &latest, expiry);
    }

    /// Applies a changed retention to the results that are already kept.
    pub(super) fn follow_retention(&mut self, turn: &Turn<'_>) {
        for generation in self
            .generations()
            .filter(|generation| *generation > 0)
            .collect::<Vec<_>>()
        {
            let record = record_in(generation, &[]);
            let latest = Vec::from(self.records.get(&record).expect("it has a deadline"));
            let attempt = (&*latest).number().expect("the time was encoded here");
            self.records
                .put_until(&record, &latest, attempt + retention(turn).as_micros());
        }
    }

    /// Removes some records of the expired generation `prefix`, and at last its deadline.
    pub(super) fn expire_generation(&mut self, prefix: &[u8]) {
        let records = self.records.starting_at(prefix).skip(1);
        let expired = records
            .take_while(|record| record.key.starts_with(prefix))
            .take(MAX_EXPIRED)
            .map(|record| Vec::from(record.key));
        let expired: Vec<_> = expired.into_iter().collect();
        for record in &expired {
            self.remove_result(record);
        }
        if expired.len() < MAX_EXPIRED {
            self.records.remove(prefix);
        }
    }
}
