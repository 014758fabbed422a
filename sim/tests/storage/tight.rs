//! A store on a disk with a capacity: it starts again after filling the disk, and frees the space
//! of abandoned records without losing any other.

use chatroom_machine::{
    Abandoned, Action, ApiMisuse, Conn, Dialled, Disconnect, Incoming, Instant, LOG_BARRIER,
    ListenerId, Machine, Refused, Timeout, Volume, VolumeId, VolumeKind,
};
use chatroom_sim::disk::SimDisk;
use chatroom_sim::random::Choice;
use chatroom_storage::testing::Counter;
use chatroom_storage::{BLOCK_SIZE, Batcher, Disk, Recovered, Store};

const NOW: Instant = Instant::ZERO;
const LOG: VolumeId = VolumeId(0);
const VOLUMES: &[Volume] = &[Volume {
    name: "log",
    kind: VolumeKind::Log,
}];
const RECORD_SIZE: usize = 3_000;
/// What an operator frees. It is less than any copy of a segment with one record.
const LITTLE: u64 = 5 * BLOCK_SIZE as u64;

fn record(number: u64) -> Vec<u8> {
    vec![number as u8; RECORD_SIZE]
}

/// A machine that only offers records to a driver.
#[derive(Default)]
struct Source {
    unsaved: Option<Vec<u8>>,
    abandoned: Abandoned,
}

impl Machine for Source {
    type Event = <Counter as Machine>::Event;

    fn unsaved(&self, _: VolumeId, skip: usize) -> Option<&[u8]> {
        self.unsaved.as_deref().filter(|_| skip == 0)
    }

    fn take_abandoned(&mut self) -> Abandoned {
        std::mem::take(&mut self.abandoned)
    }

    fn handle_accepted(&mut self, _: Instant, _: ListenerId, _: Incoming) -> Result<Conn, Refused> {
        Err(Refused)
    }

    fn handle_dialled(&mut self, _: Instant, _: Conn, _: Dialled) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_bytes(&mut self, _: Instant, _: Conn, _: &[u8]) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_sent(&mut self, _: Instant, _: Conn, _: usize) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn handle_disconnected(&mut self, _: Instant, _: Conn, _: Disconnect) -> Result<(), ApiMisuse> {
        Err(ApiMisuse::Stale)
    }

    fn poll(&mut self) -> Option<Action<Self::Event>> {
        None
    }

    fn pending(&self, _: Conn, _: usize) -> &[u8] {
        &[]
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        None
    }

    fn handle_start(&mut self, _: Instant) {}
    fn handle_accept_failed(&mut self, _: Instant, _: ListenerId) {}
    fn handle_timeout(&mut self, _: Instant) {}
    fn handle_shutdown(&mut self, _: Instant) {}
}

struct Process {
    source: Source,
    batcher: Batcher,
    store: Store<SimDisk>,
    /// The recovered records that are not abandoned yet, and the number of the next record.
    kept: Vec<u64>,
    next: u64,
}

impl Process {
    fn start(disk: &SimDisk, segment: u64) -> Self {
        let mut kept = Vec::new();
        let mut end = 0;
        let store = Store::open(disk.clone(), VOLUMES, &mut |found| match found {
            Recovered::Record { bytes, .. } if bytes == LOG_BARRIER => {}
            Recovered::Record { number, bytes, .. } => {
                assert_eq!(bytes, record(number));
                kept.push(number);
            }
            Recovered::End { next, .. } => end = next,
        });
        let mut batcher = Batcher::new(VOLUMES);
        batcher.set_next(LOG, end);
        let mut process = Self {
            source: Source::default(),
            batcher,
            store: store.expect("the store opens").with_segment_size(segment),
            kept,
            next: end,
        };
        process.report_free_space();
        process
    }

    fn report_free_space(&mut self) {
        let bytes = self.store.free_space().unwrap();
        self.batcher.report_free_space(&mut self.source, NOW, bytes);
    }

    /// Commits batches until none is due. Returns false if one fails or stalls.
    fn settle(&mut self) -> bool {
        self.batcher.plan_upkeep(&mut self.source, NOW);
        while let Some(batch) = self.batcher.take(&self.source) {
            if self.store.commit(&batch).is_err() || batch.is_stalled() {
                return false;
            }
            self.batcher.finish(batch);
            self.next += u64::from(self.source.unsaved.take().is_some());
            self.report_free_space();
        }
        true
    }

    fn append(&mut self) -> bool {
        self.source.unsaved = Some(record(self.next));
        self.batcher.store(LOG);
        self.settle()
    }
}

#[test]
fn a_store_that_filled_its_disk_starts_and_frees_abandoned_records() {
    for seed in 0..super::seeds(300) {
        let choice = Choice::seed(seed);
        let mut disk = SimDisk::new(choice.on("disk"));
        let segment = choice.on("segment").between(1, 20_000);
        disk.set_free_space(choice.on("capacity").between(100_000, 150_000));
        let mut process = Process::start(&disk, segment);
        while process.append() {}
        let stored = process.next;
        // The first records stay, and so do a few among the last.
        let is_abandoned = |number: &u64| {
            *number >= 3 && (*number < 16 || choice.on("abandoned").at(*number).chance(700))
        };
        let restart = |disk: &SimDisk| {
            let mut process = Process::start(disk, segment);
            assert!(process.next >= stored, "seed {seed}");
            let mut needed = (0..stored).filter(|number| !is_abandoned(number));
            assert!(
                needed.all(|number| process.kept.contains(&number)),
                "seed {seed}"
            );
            let abandoned = process.kept.iter().copied().filter(is_abandoned);
            process.source.abandoned = abandoned.map(|number| (LOG, number)).collect();
            process
        };

        disk.set_free_space(LITTLE);
        for death in 0..choice.on("deaths").below(4) {
            let mut process = restart(&disk);
            disk.interrupt(|| {
                process.settle();
            });
            if choice.on("power").at(death).chance(500) {
                disk.lose_power();
            }
        }
        let mut process = restart(&disk);
        assert!(process.settle(), "seed {seed}");
        assert!(
            disk.free_space() > Some(5 * RECORD_SIZE as u64),
            "seed {seed}"
        );

        disk.set_free_space(1 << 20);
        let mut process = restart(&disk);
        let end = process.next;
        // Only the next segment lets the last one be copied.
        for _ in 0..end {
            assert!(process.append(), "seed {seed}");
        }
        disk.lose_power();
        let mut left = restart(&disk).kept;
        left.retain(|number| *number < end && is_abandoned(number));
        assert_eq!(left, [], "seed {seed}");
    }
}
