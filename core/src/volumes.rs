//! The records of a protocol that the driver has not reported as durable yet, by storage volume.

use crate::outputs::Outputs;
use crate::timers::Timer;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{
    Abandoned, Action, ApiMisuse, Duration, Instant, RECORD_MAX, Volume, VolumeId,
};

/// The cap on the disk's stall timeout, unless the suspicion timeout is longer.
const MAX_STALL_TIMEOUT: Duration = Duration::from_millis(60_000);

/// Estimated memory overhead of a queued record in bytes: its queue entry and its allocation.
const OVERHEAD: usize = 64;

/// An unsaved record.
#[derive(Clone, Debug, Hash)]
enum Record {
    Foreground(Vec<u8>),
    /// A background record, which does not count towards backpressure.
    Background(Arc<Vec<u8>>),
    /// A snapshot in the background that the driver need not write. It keeps its number, since
    /// its last write may be in progress.
    Abandoned(Arc<Vec<u8>>),
}

impl Record {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Foreground(bytes) => bytes,
            Self::Background(bytes) | Self::Abandoned(bytes) => bytes,
        }
    }

    const fn cost(&self) -> usize {
        match self {
            Self::Foreground(bytes) => bytes.len() + OVERHEAD,
            Self::Background(_) | Self::Abandoned(_) => 0,
        }
    }
}

/// The records that must be durable before an output is released: for some volumes, the index and
/// the number of the last such record.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Barrier(Vec<(usize, u64)>);

impl Barrier {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The unsaved records of one volume.
#[derive(Clone, Debug, Default, Hash)]
struct Unsaved {
    /// The number of the next record.
    next: u64,
    /// If records are not stored anywhere: the number below which the protocol was told that they
    /// are durable.
    reported: u64,
    records: VecDeque<Record>,
}

impl Unsaved {
    /// Returns the number of the first record that is not durable.
    fn first(&self) -> u64 {
        self.next - self.records.len() as u64
    }

    /// Returns the number of the last unsaved record that is not a background record.
    fn last_foreground(&self) -> Option<u64> {
        let is_foreground = |record: &Record| matches!(record, Record::Foreground(_));
        let index = self.records.iter().rposition(is_foreground)?;
        Some(self.first() + index as u64)
    }
}

/// The unsaved records of all volumes of a protocol. Clients that add to them are not read from
/// while more than [`Limits::high_water`](crate::Limits::high_water) bytes are unsaved; what peers
/// add is not bounded here.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Volumes {
    volumes: Vec<Unsaved>,
    /// Whether records are not stored anywhere and count as durable at once.
    ephemeral: bool,
    /// The size in bytes of all unsaved records with their overhead, except background records.
    cost: usize,
    /// The size in bytes of all unsaved records, including background records.
    bytes: usize,
    /// The free bytes on the disk, if the driver reports them.
    free_space: Option<u64>,
    /// The abandoned records that the driver has not taken. Bounded by the logs, since discarded
    /// records are dropped from it.
    abandoned: Abandoned,
    /// Since when writes have been outstanding without any completing.
    since: Option<Instant>,
    /// How long the disk may make no progress before it counts as stalled. Starts at the suspicion
    /// timeout and doubles after each stall, so that a grid whose disks are all slow still makes
    /// progress. See also `expect_slow_writes`. Fast writes lower it again.
    stall_timeout: Duration,
    suspicion: Duration,
    /// Whether the disk has exceeded the stall timeout and completed no write since.
    stalled: bool,
    /// The estimated write latency. It jumps to a slower sample, and moves halfway towards a faster
    /// one.
    latency: Duration,
}

impl Volumes {
    pub(crate) fn new(list: &'static [Volume], ephemeral: bool, suspicion: Duration) -> Self {
        Self {
            since: None,
            stall_timeout: suspicion,
            suspicion,
            stalled: false,
            ephemeral,
            volumes: list.iter().map(|_| Unsaved::default()).collect(),
            cost: 0,
            bytes: 0,
            free_space: None,
            abandoned: Vec::new(),
            latency: Duration::ZERO,
        }
    }

    pub(crate) const fn is_ephemeral(&self) -> bool {
        self.ephemeral
    }

    /// If records are not stored anywhere: returns the next volume with records that the protocol
    /// has not been told are durable, and the number of its next record.
    pub(crate) fn next_ephemeral(&mut self) -> Option<(VolumeId, u64)> {
        if !self.ephemeral {
            return None;
        }
        let mut volumes = (0..).map(VolumeId).zip(&mut self.volumes);
        let (volume, due) = volumes.find(|(_, volume)| volume.reported < volume.next)?;
        due.reported = due.next;
        Some((volume, due.next))
    }

    pub(crate) const fn cost(&self) -> usize {
        self.cost
    }

    pub(crate) const fn set_free_space(&mut self, bytes: u64) {
        self.free_space = Some(bytes);
    }

    /// Returns how many bytes will be free once all unsaved records are written.
    pub(crate) fn free_space(&self) -> Option<u64> {
        Some(self.free_space?.saturating_sub(self.bytes as u64))
    }

    pub(crate) fn abandon(&mut self, volume: VolumeId, number: u64) {
        if self.free_space.is_some() {
            self.abandoned.push((volume, number));
        }
    }

    pub(crate) fn abandon_snapshot(&mut self, volume: VolumeId) {
        let unsaved = &mut self.volumes[volume.index()];
        if self.free_space.is_some()
            && let Some(last) = unsaved.records.back_mut()
            && let Record::Background(bytes) = last
        {
            self.bytes -= bytes.len();
            *last = Record::Abandoned(Arc::clone(bytes));
            self.abandoned.push((volume, unsaved.next - 1));
            // No driver goes back to an earlier one, so a volume holds the memory of only one.
            for earlier in unsaved.records.iter_mut().rev().skip(1) {
                if let Record::Abandoned(bytes) = earlier {
                    *bytes = Arc::default();
                }
            }
        }
    }

    pub(crate) fn take_abandoned(&mut self) -> Abandoned {
        core::mem::take(&mut self.abandoned)
    }

    pub(crate) fn note_discarded(&mut self, volume: VolumeId, through: u64) {
        self.abandoned
            .retain(|(of, number)| *of != volume || *number > through);
    }

    /// Returns the estimated write latency, or the age of the outstanding write if that is greater.
    pub(crate) fn storing_time(&self, now: Instant) -> Duration {
        let waits = self.since.map(|since| now.since(since));
        waits.unwrap_or_default().max(self.latency)
    }

    /// Sets the number of the next record of a volume after its recovery.
    pub(crate) fn continue_at(&mut self, volume: VolumeId, next: u64) {
        if let Some(unsaved) = self.volumes.get_mut(volume.index()) {
            unsaved.next = next;
        }
    }

    /// Returns how many records of all volumes were ever durable.
    pub(crate) fn durable(&self) -> u64 {
        self.volumes.iter().map(Unsaved::first).sum()
    }

    /// Returns the barrier behind the protocol's unsaved records, except background records.
    pub(crate) fn barrier(&self) -> Barrier {
        // The last volume is the node's own, for rollback detection.
        let volumes = self.volumes[..self.volumes.len() - 1].iter().enumerate();
        let last = volumes.filter_map(|(index, volume)| Some((index, volume.last_foreground()?)));
        Barrier(last.collect())
    }

    /// Returns whether all records before `barrier` are durable.
    pub(crate) fn is_past(&self, barrier: &Barrier) -> bool {
        let mut records = barrier.0.iter();
        records.all(|&(index, number)| number < self.volumes[index].first())
    }

    /// Queues a record and returns its number.
    pub(crate) fn store(
        &mut self,
        out: &mut Outputs,
        volume: VolumeId,
        record: impl AsRef<[u8]> + Into<Vec<u8>>,
    ) -> u64 {
        let length = record.as_ref().len();
        self.push(out, volume, length, || Record::Foreground(record.into()))
    }

    /// Queues a background record, which causes no backpressure, and returns its number.
    pub(crate) fn store_aside(
        &mut self,
        out: &mut Outputs,
        volume: VolumeId,
        record: Arc<Vec<u8>>,
    ) -> u64 {
        self.push(out, volume, record.len(), || Record::Background(record))
    }

    fn push(
        &mut self,
        out: &mut Outputs,
        volume: VolumeId,
        length: usize,
        record: impl FnOnce() -> Record,
    ) -> u64 {
        assert!(
            length <= RECORD_MAX,
            "a record of {length} bytes: expected at most {RECORD_MAX}"
        );
        let unsaved = &mut self.volumes[volume.index()];
        if self.ephemeral {
            unsaved.next += 1;
            return unsaved.next - 1;
        }
        let record = record();
        if unsaved.records.is_empty() {
            out.push(Action::Store(volume));
        }
        if self.cost == 0 && record.cost() > 0 {
            self.since = Some(out.now);
            out.timers
                .set_at_latest(Timer::Disk, out.now + self.stall_timeout);
        }
        self.cost += record.cost();
        self.bytes += length;
        unsaved.records.push_back(record);
        unsaved.next += 1;
        unsaved.next - 1
    }

    pub(crate) fn unsaved(&self, volume: VolumeId, skip: usize) -> Option<&[u8]> {
        let unsaved = self.volumes.get(volume.index())?;
        unsaved.records.get(skip).map(Record::bytes)
    }

    /// Removes the first `count` unsaved records, which are durable. Returns the number of the
    /// first record that is not.
    pub(crate) fn stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<u64, ApiMisuse> {
        let unsaved = self.volumes.get_mut(volume.index());
        let unsaved = unsaved.ok_or(ApiMisuse::TooMuch)?;
        if count > unsaved.records.len() {
            return Err(ApiMisuse::TooMuch);
        }
        for record in unsaved.records.drain(..count) {
            self.cost -= record.cost();
            if !matches!(record, Record::Abandoned(_)) {
                self.bytes -= record.bytes().len();
            }
        }
        let latency = self.since.map_or(Duration::ZERO, |since| now.since(since));
        // Volumes that were synced together are reported at the same instant. Only the first is a
        // latency sample.
        if latency > Duration::ZERO {
            let mean = (self.latency + latency).as_micros() / 2;
            self.latency = latency.max(Duration::from_micros(mean));
            if latency.times(4) < self.stall_timeout {
                let half = Duration::from_micros(self.stall_timeout.as_micros() / 2);
                self.stall_timeout = half.max(self.suspicion);
            }
        }
        self.since = (self.cost > 0).then_some(now);
        Ok(unsaved.first())
    }
}

impl Volumes {
    /// Checks the stall timeout, and returns true if the disk has newly become stalled.
    pub(crate) fn detect_stall(&mut self, out: &mut Outputs) -> bool {
        let Some(since) = self.since.filter(|_| !self.stalled) else {
            return false;
        };
        if out.now < since + self.stall_timeout {
            out.timers
                .set_at_latest(Timer::Disk, since + self.stall_timeout);
            return false;
        }
        self.stalled = true;
        self.stall_timeout = self
            .stall_timeout
            .times(2)
            .min(MAX_STALL_TIMEOUT.max(self.suspicion));
        true
    }

    /// Raises the stall timeout above the latency of the write that has just ended a stall, so that
    /// a lastingly slow disk stalls once instead of at each doubling.
    pub(crate) fn expect_slow_writes(&mut self) {
        let expected = Duration::from_micros(self.latency.as_micros() * 3 / 2);
        self.stall_timeout = self.stall_timeout.max(expected.min(MAX_STALL_TIMEOUT));
    }

    pub(crate) const fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Clears the stall after a completed write. Returns whether the disk was stalled.
    pub(crate) const fn clear_stall(&mut self) -> bool {
        core::mem::replace(&mut self.stalled, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, SUSPICION};
    use alloc::vec;
    use chatroom_machine::VolumeKind;

    static LIST: [Volume; 1] = [Volume {
        name: "log",
        kind: VolumeKind::Log,
    }];
    const LOG: VolumeId = VolumeId(0);

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn record_numbers_continue_after_recovery() {
        let mut out = Outputs::new(&Config::<()>::new(0, 1));
        let mut volumes = Volumes::new(&LIST, false, SUSPICION);
        volumes.continue_at(LOG, 7);
        assert_eq!(volumes.store(&mut out, LOG, b"a"), 7);
        assert_eq!(volumes.store(&mut out, LOG, b"bc"), 8);
        assert_eq!(out.actions.len(), 1, "the driver is told once");
        assert_eq!(volumes.cost(), 3 + 2 * OVERHEAD);
        assert_eq!(volumes.unsaved(LOG, 1), Some(&b"bc"[..]));
        assert_eq!(volumes.stored(at(0), LOG, 3), Err(ApiMisuse::TooMuch));
        assert_eq!(
            volumes.stored(at(0), VolumeId(1), 0),
            Err(ApiMisuse::TooMuch)
        );
        assert_eq!(volumes.stored(at(0), LOG, 1), Ok(8));
        assert_eq!(volumes.unsaved(LOG, 0), Some(&b"bc"[..]));
        assert_eq!(volumes.stored(at(0), LOG, 1), Ok(9));
        assert_eq!((volumes.unsaved(LOG, 0), volumes.cost()), (None, 0));
        volumes.store(&mut out, LOG, b"d");
        assert_eq!(out.actions.len(), 2);
    }

    #[test]
    fn nobody_waits_for_a_record_aside() {
        let mut out = Outputs::new(&Config::<()>::new(0, 1));
        let mut volumes = Volumes::new(&LIST, false, SUSPICION);
        let record = Arc::new(vec![b'x'; 9_000]);
        assert_eq!(volumes.store_aside(&mut out, LOG, record), 0);
        assert_eq!((volumes.cost(), volumes.durable()), (0, 0));
        assert_eq!(volumes.storing_time(at(9_000)), Duration::ZERO);
        volumes.store(&mut out, LOG, b"a");
        assert_eq!(volumes.unsaved(LOG, 0).map(<[u8]>::len), Some(9_000));
        assert_eq!(volumes.stored(at(1), LOG, 1), Ok(1));
        assert_eq!(volumes.cost(), 1 + OVERHEAD);
    }

    #[test]
    fn time_to_store_is_measured() {
        let mut out = Outputs::new(&Config::<()>::new(0, 1));
        let mut volumes = Volumes::new(&LIST, false, SUSPICION);
        let ms = Duration::from_millis;
        out.now = at(100);
        volumes.store(&mut out, LOG, b"a");
        assert_eq!(volumes.storing_time(at(107)), ms(7), "it still waits");
        volumes.store(&mut out, LOG, b"b");
        assert_eq!(volumes.stored(at(140), LOG, 1), Ok(1));
        assert_eq!(volumes.storing_time(at(150)), ms(40));
        assert_eq!(volumes.stored(at(160), LOG, 1), Ok(2));
        assert_eq!(volumes.storing_time(at(900)), ms(30), "nothing waits");
    }

    #[test]
    fn slow_disk_gets_twice_as_long_each_time() {
        let mut out = Outputs::new(&Config::<()>::new(0, 1));
        let mut volumes = Volumes::new(&LIST, false, SUSPICION);
        let ms = Duration::from_millis;
        for (waits, reported) in [
            (10, false),
            (900, true),
            (1799, false),
            (1800, true),
            (900, false),
            (10, false),
            (10, false),
            (900, true),
        ] {
            volumes.store(&mut out, LOG, b"a");
            out.now = out.now + ms(waits);
            assert_eq!(volumes.detect_stall(&mut out), reported, "{waits}");
            assert!(!volumes.detect_stall(&mut out));
            assert_eq!(volumes.clear_stall(), reported);
            volumes.stored(out.now, LOG, 1).expect("there is one");
            assert!(!volumes.clear_stall());
        }
    }

    #[test]
    fn ephemeral_records_are_durable_at_once() {
        let mut out = Outputs::new(&Config::<()>::new(0, 1));
        let mut volumes = Volumes::new(&LIST, true, SUSPICION);
        assert_eq!(volumes.next_ephemeral(), None);
        assert_eq!(volumes.store(&mut out, LOG, b"a"), 0);
        assert_eq!(volumes.store(&mut out, LOG, b"b"), 1);
        assert_eq!(volumes.next_ephemeral(), Some((LOG, 2)));
        assert_eq!(volumes.next_ephemeral(), None);
        assert_eq!((out.actions.len(), volumes.cost()), (0, 0));
    }
}
