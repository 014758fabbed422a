//! The hosts' disks: what machines store, when it becomes durable, and what the next incarnation
//! finds.

use super::host::HostState;
use super::queue::Kind;
use super::{Flow, Run};
use crate::disk::{DiskError, SimDisk};
use crate::names::Host;
use crate::observer::{DiskEvent, Ending, Event, volume_name};
use crate::plan::{CrashMode, DiskFault};
use crate::random::Choice;
use crate::waiver::Cause;
use chatroom_machine::{Duration, Instant, Machine, VolumeId};
use chatroom_storage::{Batch, Batcher, Disk, Error, Recovered, Store};

/// A host's disk, across all incarnations.
pub(super) struct DiskState {
    pub(super) disk: SimDisk,
    /// How the current incarnation uses it.
    in_use: Option<DiskUse>,
    commits: u32,
    /// Whether a fault has replaced, shortened or removed files since the disk was last empty.
    is_tampered: bool,
}

/// An incarnation's use of its disk.
struct DiskUse {
    store: Store<Box<dyn Disk<Error = DiskError>>>,
    batcher: Batcher,
    batch: Option<Batch>,
    /// Whether a commit became due while the host was paused or its disk hung, and still has to
    /// complete.
    ended: bool,
}

impl DiskState {
    fn new(seed: u64, host: usize) -> Box<Self> {
        let choice = Choice::seed(seed).on("disk").at(host as u64);
        Box::new(Self {
            disk: SimDisk::new(choice),
            in_use: None,
            commits: 0,
            is_tampered: false,
        })
    }
}

impl HostState {
    fn using(&mut self) -> Option<&mut DiskUse> {
        self.disk.as_mut()?.in_use.as_mut()
    }
}

impl Run<'_> {
    fn report_disk_event(&mut self, host: usize, event: DiskEvent<'_>) -> Flow {
        let who = self.who(host);
        let event = Event::Disk { who, event };
        self.reporter.report(self.now, &self.machines, &event)
    }

    fn disk(&mut self, host: usize) -> &mut DiskState {
        let seed = self.plan.seed;
        self.hosts[host]
            .disk
            .get_or_insert_with(|| DiskState::new(seed, host))
    }

    /// Returns a host's disk, for a process that uses it directly.
    pub(super) fn host_disk(&mut self, host: usize) -> SimDisk {
        self.disk(host).disk.clone()
    }

    /// Reports the contents of the volumes to a new incarnation, or ends it if they are unusable.
    pub(super) fn recover(&mut self, host: usize) -> Flow {
        let Some(machine) = self.machines[host].as_ref() else {
            return Ok(());
        };
        let volumes = machine.volumes();
        if volumes.is_empty() {
            // A process that uses the disk directly recovers by itself.
            if self.hosts[host]
                .disk
                .as_ref()
                .is_some_and(|disk| disk.is_tampered)
            {
                self.rollback.reach(host);
            }
            return Ok(());
        }
        let disk = self.disk(host).disk.clone();
        let name = self.who(host).host;
        let disk = self.world.disk(name, disk);
        let mut found = Vec::new();
        let opened = Store::open(disk, volumes, &mut |each| {
            found.push(match each {
                Recovered::Record {
                    volume,
                    number,
                    bytes,
                } => (volume, number, Some(bytes.to_vec())),
                Recovered::End { volume, next } => (volume, next, None),
            });
        });
        let store = match opened {
            Ok(store) => store,
            Err(error) => return self.store_failed(host, &error),
        };
        // Some runs use a file for each batch, others put several into one.
        let choice = Choice::seed(self.plan.seed).on("segment");
        let segment = if choice.on("each").chance(400) {
            1
        } else {
            choice.between(200, 4_000)
        };
        // Snapshots are small here, but some are written in chunks too.
        let blocks = choice.on("piece").between(1, 8) as usize;
        let mut batcher = Batcher::new(volumes).with_pieces_of(blocks);
        for (volume, number, bytes) in found {
            let event = match &bytes {
                Some(bytes) => DiskEvent::Recovered {
                    volume,
                    number,
                    bytes,
                },
                None => DiskEvent::RecoveryDone {
                    volume,
                    next: number,
                },
            };
            self.report_disk_event(host, event)?;
            let Some((machine, now)) = self.call(host, "handle_recovered") else {
                return Ok(());
            };
            match bytes {
                Some(bytes) => machine.handle_recovered(now, volume, number, &bytes),
                None => {
                    batcher.set_next(volume, number);
                    machine.handle_recovery_done(now, volume, number);
                }
            }
        }
        self.check_refusal(host)?;
        if self.machines[host].is_none() {
            return Ok(());
        }
        if self.disk(host).is_tampered {
            self.rollback.reach(host);
        }
        self.disk(host).in_use = Some(DiskUse {
            store: store.with_segment_size(segment),
            batcher,
            batch: None,
            ended: false,
        });
        self.report_free_space(host);
        Ok(())
    }

    fn report_free_space(&mut self, host: usize) {
        let now = self.hosts[host].clock.local(self.now);
        if let Some(machine) = &mut self.machines[host]
            && let Some(using) = self.hosts[host].using()
            && let Some(bytes) = using.store.free_space()
        {
            using.batcher.report_free_space(machine, now, bytes);
        }
    }

    pub(super) fn store(&mut self, host: usize, volume: VolumeId) -> Flow {
        let using = self.hosts[host].using();
        if using.is_some_and(|using| using.batcher.store(volume)) {
            return Ok(());
        }
        let text = format!("host {host} wants to store in volume {volume}, which it does not have");
        self.fail("bad-handle", text)
    }

    pub(super) fn discard(&mut self, host: usize, volume: VolumeId, through: u64) -> Flow {
        let using = self.hosts[host].using();
        if using.is_some_and(|using| using.batcher.discard(volume, through)) {
            return Ok(());
        }
        let volumes = self.machines[host].as_ref().map(Machine::volumes);
        let volume = volume_name(volumes.unwrap_or_default(), volume);
        let text = format!(
            "host {host} discards record {through} of volume {volume}, which is no log or has no \
             such record stored"
        );
        self.fail("bad-handle", text)
    }

    /// Begins a commit if there is something to store and no commit is in progress.
    pub(super) fn commit(&mut self, host: usize) -> Flow {
        let Some(machine) = self.machines[host].as_mut() else {
            return Ok(());
        };
        let state = &mut self.hosts[host];
        let now = state.clock.local(self.now);
        let Some(disk) = state.disk.as_mut() else {
            return Ok(());
        };
        let Some(using) = disk.in_use.as_mut() else {
            return Ok(());
        };
        using.batcher.plan_upkeep(machine, now);
        let index = u16::try_from(host).unwrap_or(u16::MAX);
        let Some(batch) = using.batcher.take(machine) else {
            if using.batch.is_none()
                && let Some(at) = using.batcher.retry_at()
            {
                disk.commits += 1;
                let stamp = disk.commits;
                let at = self.now + at.since(now).as_micros();
                self.queue.push(at, Kind::Commit { host: index, stamp });
            }
            return Ok(());
        };
        let latency = disk.disk.latency().as_micros();
        disk.commits += 1;
        let stamp = disk.commits;
        let records: Vec<_> = batch.records().filter(|_| !batch.is_stalled()).collect();
        using.batch = Some(batch);
        let at = self.now + latency;
        self.queue.push(at, Kind::Commit { host: index, stamp });
        for (volume, first, count) in records {
            let event = DiskEvent::Storing {
                volume,
                first,
                count,
            };
            self.report_disk_event(host, event)?;
        }
        Ok(())
    }

    /// Completes a commit. All its writes happen at this moment; until then the disk is unchanged.
    /// If the incarnation ends first, `release_disk` decides how much is written.
    pub(super) fn finish_commit(&mut self, host: u16, stamp: u32) -> Flow {
        let host = usize::from(host);
        let paused = self.hosts[host].paused;
        let Some(disk) = self.hosts[host].disk.as_mut() else {
            return Ok(());
        };
        if disk.commits != stamp {
            return Ok(());
        }
        let Some(using) = disk.in_use.as_mut() else {
            return Ok(());
        };
        if paused || disk.disk.is_hanging() {
            using.ended = true;
            return Ok(());
        }
        let Some(batch) = using.batch.take() else {
            // It is time to try again what has found no space.
            return self.commit(host);
        };
        if let Err(error) = using.store.commit(&batch) {
            return self.store_failed(host, &error);
        }
        let numbers: Vec<_> = batch.records().map(|(_, first, _)| first).collect();
        let stored = using.batcher.finish(batch);
        self.report_free_space(host);
        for ((volume, count), first) in stored.into_iter().zip(numbers) {
            let event = DiskEvent::Stored {
                volume,
                first,
                count,
            };
            self.report_disk_event(host, event)?;
            if let Some((machine, now)) = self.call(host, "handle_stored")
                && let Err(misuse) = machine.handle_stored(now, volume, count)
            {
                let volume = volume_name(machine.volumes(), volume);
                let text = format!("host {host}: handle_stored({volume}, {count}): {misuse}");
                return self.fail("misuse", text);
            }
            if let Some(machine) = self.machines[host].as_ref()
                && let Some(using) = self.hosts[host].using()
            {
                using.batcher.recheck(machine, volume);
            }
        }
        self.drain(host)
    }

    /// Completes a commit that was due while the host was paused or its disk hung.
    pub(super) fn resume_commit(&mut self, host: usize) -> Flow {
        let Some(disk) = self.hosts[host].disk.as_mut() else {
            return Ok(());
        };
        let stamp = disk.commits;
        if disk
            .in_use
            .as_mut()
            .is_some_and(|using| std::mem::take(&mut using.ended))
        {
            let host = u16::try_from(host).unwrap_or(u16::MAX);
            return self.finish_commit(host, stamp);
        }
        Ok(())
    }

    /// Terminates a process that refuses to run with the contents of its disk. That is a violation
    /// unless an injected fault explains it, such as tampered files or a corrupted byte. For a
    /// machine without a disk, the observer decides whether the refusal is justified.
    pub(super) fn check_refusal(&mut self, host: usize) -> Flow {
        let Some(machine) = &self.machines[host] else {
            return Ok(());
        };
        let stores = !machine.volumes().is_empty();
        let Some(reason) = machine.refusal().map(str::to_owned) else {
            return Ok(());
        };
        if stores {
            let cause = if self.disk(host).is_tampered {
                Cause::DAMAGED_FILES
            } else if self.rollback.has_reached(host) && self.disk(host).in_use.is_some() {
                // A slot may have been decided twice, and this host outvoted. It must still read
                // its own files.
                Cause::DAMAGED_FILES
            } else if self.damage.has_reached(host) {
                Cause::CORRUPTION
            } else if self.world.may_refuse(&reason) {
                Cause::new("another program wrote the server's files")
            } else {
                let text = format!("host {host} refuses its own files: {reason}");
                return self.fail("refused", text);
            };
            let now = Instant::from_micros(self.now);
            self.waivers.excuse("refused", cause, now);
        }
        self.disk_failed(host, &reason)
    }

    fn store_failed(&mut self, host: usize, error: &Error<DiskError>) -> Flow {
        if *error == Error::Disk(DiskError::Full) {
            return self.fail("disk-space", format!("host {host} exits: {error}"));
        }
        self.disk_failed(host, &error.to_string())
    }

    fn disk_failed(&mut self, host: usize, error: &str) -> Flow {
        self.report_disk_event(host, DiskEvent::Failed { error })?;
        self.end(host, Ending::Failed)
    }

    /// Releases the disk of an incarnation that ends. If a commit is in progress, a random part of
    /// it is written.
    pub(super) fn release_disk(&mut self, host: usize, how: Ending) {
        let Some(disk) = self.hosts[host].disk.as_mut() else {
            return;
        };
        if let Some(mut using) = disk.in_use.take()
            && let Some(mut batch) = using.batch
        {
            // A real batch ends between two records once it is large, which a simulated one never is.
            let choice = Choice::seed(self.plan.seed)
                .on("split")
                .at(host as u64)
                .at(disk.commits.into());
            if how != Ending::Done && choice.below(1000) < self.plan.split_batches() {
                batch.truncate(|volume, count| {
                    choice.at(volume.0.into()).between(0, count as u64) as usize
                });
            }
            let mut commit = || {
                // Nobody is left to be told the result.
                let _ = using.store.commit(&batch);
            };
            // An orderly shutdown waits for the commit.
            match how {
                Ending::Done => commit(),
                Ending::Killed(_) | Ending::Crashed | Ending::Failed => {
                    disk.disk.interrupt(commit);
                }
            }
        }
    }

    pub(super) fn disk_fault(&mut self, host: Host, fault: DiskFault) -> Flow {
        let host = host.index();
        match fault {
            DiskFault::PowerCut => {
                self.end(host, Ending::Killed(CrashMode::Silence))?;
                self.disk(host).disk.lose_power();
            }
            DiskFault::Slow(by) => self.disk(host).disk.set_slow(by),
            DiskFault::Lose => {
                self.end(host, Ending::Killed(CrashMode::Silence))?;
                self.disk(host).disk.clear();
                self.disk(host).is_tampered = false;
            }
            DiskFault::Copy => self.disk(host).disk.copy(),
            DiskFault::Restore if self.disk(host).disk.is_copied() => {
                self.end(host, Ending::Killed(CrashMode::Silence))?;
                self.disk(host).disk.restore();
                self.disk(host).is_tampered = true;
            }
            DiskFault::Restore => {}
            DiskFault::Hang(on) => self.hang_disk(host, on)?,
            DiskFault::Full(full) => self.disk(host).disk.set_full(full),
            DiskFault::FailSync => self.disk(host).disk.fail_sync(true),
            DiskFault::Flip(bit) => self.disk(host).disk.flip(bit),
            DiskFault::CutFile(byte) => {
                self.disk(host).disk.cut_file(byte);
                self.disk(host).is_tampered = true;
            }
            DiskFault::LoseFile(byte) => {
                self.disk(host).disk.lose_file(byte);
                self.disk(host).is_tampered = true;
            }
        }
        Ok(())
    }

    fn hang_disk(&mut self, host: usize, on: bool) -> Flow {
        self.disk(host).disk.set_hanging(on);
        if !on {
            self.resume_commit(host)?;
            // A process that uses the disk directly has a timeout now.
            self.rearm(host);
        }
        Ok(())
    }

    /// Ends all disk faults that last: slowness, hanging, lack of space, and a sync that is about
    /// to fail.
    pub(super) fn heal_disk(&mut self, host: usize) -> Flow {
        if let Some(disk) = &mut self.hosts[host].disk {
            disk.disk.set_slow(Duration::ZERO);
            disk.disk.set_full(false);
            disk.disk.fail_sync(false);
            if disk.disk.is_hanging() {
                return self.hang_disk(host, false);
            }
        }
        Ok(())
    }
}
