//! Processes that die during a commit, and then again and again during their recovery.

use chatroom_machine::{Action, Incoming, Instant, ListenerId, Machine};
use chatroom_sim::disk::SimDisk;
use chatroom_sim::random::Choice;
use chatroom_storage::testing::{Counter, CounterConfig};
use chatroom_storage::{Batcher, Disk, Recovered, Store};

const NOW: Instant = Instant::ZERO;

/// A counter that stores its additions without an engine.
struct Process {
    counter: Counter,
    batcher: Batcher,
    store: Store<SimDisk>,
}

impl Process {
    fn start(disk: &SimDisk, segment: u64) -> Self {
        let mut counter = Counter::new(CounterConfig {
            snapshot_every: 4,
            keep_ids: false,
            ..CounterConfig::default()
        });
        let volumes = counter.volumes();
        let mut batcher = Batcher::new(volumes);
        let store = Store::open(disk.clone(), volumes, &mut |found| match found {
            Recovered::Record {
                volume,
                number,
                bytes,
            } => counter.handle_recovered(NOW, volume, number, bytes),
            Recovered::End { volume, next } => {
                batcher.set_next(volume, next);
                counter.handle_recovery_done(NOW, volume, next);
            }
        });
        let store = store.expect("nothing is damaged");
        counter.handle_start(NOW);
        Self {
            counter,
            batcher,
            store: store.with_segment_size(segment),
        }
    }

    /// Adds until the process dies, after `left` commits and in the middle of the next. Returns how
    /// many additions were acknowledged, and counts the files that were `reused`.
    fn add(mut self, disk: &SimDisk, mut left: u64, reused: &mut u64) -> u64 {
        let client = self
            .counter
            .handle_accepted(NOW, ListenerId(0), Incoming::default())
            .unwrap();
        loop {
            while let Some(action) = self.counter.poll() {
                match action {
                    Action::Store(volume) => assert!(self.batcher.store(volume)),
                    Action::Discard { volume, through } => {
                        assert!(self.batcher.discard(volume, through))
                    }
                    _ => {}
                }
            }
            let Some(batch) = self.batcher.take(&self.counter) else {
                self.counter
                    .handle_bytes(NOW, client, b"add 1 1\n")
                    .unwrap();
                continue;
            };
            if left == 0 {
                disk.interrupt(|| {
                    let _ = self.store.commit(&batch);
                });
                return self.counter.sum().count;
            }
            left -= 1;
            let before = self.store.disk().list().unwrap();
            self.store.commit(&batch).unwrap();
            let after = self.store.disk().list().unwrap();
            let is_reused = |name: &String| name.ends_with(".log.new") && !after.contains(name);
            *reused += u64::from(before.iter().any(is_reused));
            for (volume, count) in self.batcher.finish(batch) {
                self.counter.handle_stored(NOW, volume, count).unwrap();
                self.batcher.recheck(&self.counter, volume);
            }
        }
    }
}

#[test]
fn interrupted_recoveries_lose_nothing() {
    let mut reused = 0;
    for seed in 0..super::seeds(1_000) {
        let choice = Choice::seed(seed);
        let disk = SimDisk::new(choice.on("disk"));
        let volumes = Counter::new(CounterConfig::default()).volumes();
        let mut acknowledged = 0;
        for round in 0..6 {
            let choice = choice.at(round);
            for death in 0..choice.on("deaths").below(4) {
                if choice.on("power").at(death).chance(500) {
                    disk.lose_power();
                }
                disk.interrupt(|| {
                    let _ = Store::open(disk.clone(), volumes, &mut |_| {});
                });
            }
            let process = Process::start(&disk, choice.on("segment").below(4_000));
            let found = process.counter.sum().count;
            assert!(found >= acknowledged, "seed {seed}: {found} left");
            acknowledged = process.add(&disk, choice.on("commits").below(30), &mut reused);
        }
    }
    assert!(reused > super::seeds(1_000), "{reused} files were reused");
}
