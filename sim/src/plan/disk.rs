//! Faults of a host's disk, and the generation of plans with such faults.

use super::line::Line;
use super::text::{FLAGS, word_of};
use super::{Change, CrashMode, Plan, PlanError};
use crate::generate::Profile;
use crate::names::Host;
use crate::random::Choice;
use chatroom_machine::{Duration, Instant};
use std::fmt;

/// A fault of a host's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// A power cut: the host dies as with [`CrashMode::Silence`], and only a part of the unsynced
    /// data survives. If the host is down, unsynced data of its last incarnation may still be lost.
    PowerCut,
    /// The host dies as with [`CrashMode::Silence`], and its next incarnation finds an empty disk.
    Lose,
    /// Takes an image of the disk, for a later [`Restore`](Self::Restore). The host is not
    /// affected.
    Copy,
    /// The host dies as with [`CrashMode::Silence`], and its next incarnation finds the image from
    /// the last [`Copy`](Self::Copy). Nothing happens if there is no image.
    Restore,
    /// Each commit takes longer by this duration; zero restores the normal speed.
    Slow(Duration),
    /// While the flag is on, the disk hangs and no commit completes.
    Hang(bool),
    /// While the flag is on, the disk is full, and writes that lengthen a file fail partway through.
    Full(bool),
    /// The next sync fails.
    FailSync,
    /// A stored bit flips: the one with this number, modulo the number of stored bits.
    Flip(u64),
    /// A file is truncated before the stored byte with this number, modulo the number of stored
    /// bytes.
    CutFile(u64),
    /// Removes the file that contains the stored byte with this number, modulo the number of stored
    /// bytes.
    LoseFile(u64),
}

impl DiskFault {
    /// Formats the fault as in a plan.
    pub(super) fn write(self, host: Host, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PowerCut => write!(f, "power-cut {host}"),
            Self::Lose => write!(f, "lose-disk {host}"),
            Self::Copy => write!(f, "copy-disk {host}"),
            Self::Restore => write!(f, "restore-disk {host}"),
            Self::Slow(by) => write!(f, "slow-disk {host} {}", by.as_micros()),
            Self::Hang(on) => write!(f, "hang-disk {host} {}", word_of(FLAGS, &on)),
            Self::Full(on) => write!(f, "full-disk {host} {}", word_of(FLAGS, &on)),
            Self::FailSync => write!(f, "fail-sync {host}"),
            Self::Flip(bit) => write!(f, "flip-bit {host} {bit}"),
            Self::CutFile(byte) => write!(f, "cut-file {host} {byte}"),
            Self::LoseFile(byte) => write!(f, "lose-file {host} {byte}"),
        }
    }

    /// Returns a random corruption of stored data: a flipped bit in half of the cases, otherwise a
    /// truncated or removed file.
    #[must_use]
    pub(crate) fn damage(choice: Choice) -> Self {
        let number = choice.on("bit").bits();
        match choice.on("damage").below(4) {
            0 => Self::CutFile(number),
            1 => Self::LoseFile(number),
            _ => Self::Flip(number),
        }
    }
}

impl Line<'_> {
    /// Parses the rest of a disk fault that starts with `word`. Returns `None` if `word` is the
    /// start of another change.
    pub(super) fn disk_fault(&mut self, word: &str) -> Result<Option<Change>, PlanError> {
        Ok(Some(match word {
            "power-cut" => Change::Disk(self.host()?, DiskFault::PowerCut),
            "lose-disk" => Change::Disk(self.host()?, DiskFault::Lose),
            "copy-disk" => Change::Disk(self.host()?, DiskFault::Copy),
            "restore-disk" => Change::Disk(self.host()?, DiskFault::Restore),
            "slow-disk" => {
                let host = self.host()?;
                let by = self.number("a duration in microseconds")?;
                Change::Disk(host, DiskFault::Slow(Duration::from_micros(by)))
            }
            "hang-disk" => Change::Disk(self.host()?, DiskFault::Hang(self.one_of(FLAGS)?)),
            "full-disk" => Change::Disk(self.host()?, DiskFault::Full(self.one_of(FLAGS)?)),
            "fail-sync" => Change::Disk(self.host()?, DiskFault::FailSync),
            "flip-bit" => {
                let host = self.host()?;
                let bit = self.number("the number of a bit")?;
                Change::Disk(host, DiskFault::Flip(bit))
            }
            "cut-file" => {
                let host = self.host()?;
                let byte = self.number("the number of a byte")?;
                Change::Disk(host, DiskFault::CutFile(byte))
            }
            "lose-file" => {
                let host = self.host()?;
                let byte = self.number("the number of a byte")?;
                Change::Disk(host, DiskFault::LoseFile(byte))
            }
            _ => return Ok(None),
        }))
    }
}

/// The families of disk and process faults that [`add_disk_faults`] may add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFamilies {
    /// Power cuts.
    pub power_cuts: bool,
    /// Killed processes.
    pub kills: bool,
    /// Disks that are slow or hang.
    pub slow: bool,
    /// Full disks.
    pub full: bool,
    /// Failed syncs.
    pub fail_sync: bool,
    /// Flipped bits, and files that are truncated or removed.
    pub flips: bool,
}

impl DiskFamilies {
    /// All faults.
    pub const ALL: Self = Self {
        power_cuts: true,
        kills: true,
        slow: true,
        full: true,
        fail_sync: true,
        flips: true,
    };

    /// No faults.
    pub const NONE: Self = Self {
        power_cuts: false,
        kills: false,
        slow: false,
        full: false,
        fail_sync: false,
        flips: false,
    };

    /// Returns the kinds of disk faults that a fault profile allows.
    #[must_use]
    pub fn of(profile: Profile, choice: Choice) -> Self {
        match profile {
            Profile::Calm => Self::NONE,
            Profile::Crash | Profile::Members => Self {
                power_cuts: true,
                kills: true,
                ..Self::NONE
            },
            // A host whose disk is corrupt stays down, so the grid could not recover completely.
            Profile::Chaos => Self {
                flips: false,
                ..Self::ALL
            },
            Profile::Bytes => Self {
                flips: true,
                ..Self::NONE
            },
            Profile::Swarm => Self {
                flips: false,
                ..Self::some(choice)
            },
        }
    }

    /// Enables each fault with a chance of one half.
    #[must_use]
    pub fn some(choice: Choice) -> Self {
        let on = |name| choice.on(name).chance(500);
        Self {
            power_cuts: on("power-cuts"),
            kills: on("kills"),
            slow: on("slow"),
            full: on("full"),
            fail_sync: on("fail-sync"),
            flips: on("flips"),
        }
    }
}

/// In one out of eight plans, restores one host's disk from an earlier image during the period of
/// faults, and restarts the host.
pub(crate) fn add_old_disk(plan: &mut Plan, choice: Choice) {
    if !choice.on("happens").chance(125) {
        return;
    }
    let host = Host(u16::try_from(choice.on("host").below(plan.hosts.into())).unwrap_or(0));
    let begin = plan.phases.warm_up.as_micros();
    let heal = plan.phases.heal.as_micros();
    let restored = choice.on("restored").between(begin, heal);
    let copied = choice.on("copied").between(begin / 2, restored);
    let again = restored + choice.on("again").between(1, 300_000);
    plan.push(
        Instant::from_micros(copied),
        Change::Disk(host, DiskFault::Copy),
    );
    plan.push(
        Instant::from_micros(restored),
        Change::Disk(host, DiskFault::Restore),
    );
    plan.push(Instant::from_micros(again), Change::Start(host));
}

/// Adds disk faults for a host between the warm-up and the heal, along with the crashes and
/// restarts that they involve, and one more start after the heal. For a server that stores nothing
/// on disk, a power cut is an ordinary crash, and other disk faults have no effect.
pub fn add_disk_faults(plan: &mut Plan, host: Host, families: DiskFamilies, choice: Choice) {
    let begin = plan.phases.warm_up.as_micros();
    let heal = plan.phases.heal.as_micros();
    let count = choice.on("count").between(2, 12);
    let moment = |choice: Choice| Instant::from_micros(choice.between(begin, heal));
    for index in 0..count {
        let choice = choice.at(index);
        let at = moment(choice.on("at"));
        let until = moment(choice.on("until")).max(at);
        let again = at + Duration::from_micros(choice.on("again").between(1, 300_000));
        let disk = |fault| Change::Disk(host, fault);
        match choice.on("what").below(8) {
            0..=1 if families.power_cuts => {
                plan.push(at, disk(DiskFault::PowerCut));
                plan.push(again, Change::Start(host));
            }
            2 if families.kills => {
                plan.push(at, Change::Kill(host, CrashMode::Fin));
                // The power may fail before the system has written what the process gave it.
                if families.power_cuts && choice.on("then").chance(500) {
                    plan.push(at + Duration::from_micros(1), disk(DiskFault::PowerCut));
                }
                plan.push(again, Change::Start(host));
            }
            3 if families.slow && choice.on("hangs").chance(300) => {
                plan.push(at, disk(DiskFault::Hang(true)));
                plan.push(until, disk(DiskFault::Hang(false)));
            }
            3 if families.slow => {
                let by = Duration::from_micros(choice.on("by").between(1_000, 300_000));
                plan.push(at, disk(DiskFault::Slow(by)));
                plan.push(until, disk(DiskFault::Slow(Duration::ZERO)));
            }
            4 if families.full => {
                plan.push(at, disk(DiskFault::Full(true)));
                plan.push(until, disk(DiskFault::Full(false)));
                plan.push(until, Change::Start(host));
            }
            5..=6 if families.fail_sync => {
                plan.push(at, disk(DiskFault::FailSync));
                plan.push(again, Change::Start(host));
                // A power cut clears the cache, and shows what the failed sync did not write.
                if families.power_cuts {
                    let cut = again + Duration::from_micros(choice.on("cut").between(1, 300_000));
                    let cut = cut.min(plan.phases.heal);
                    plan.push(cut, disk(DiskFault::PowerCut));
                    plan.push(cut + Duration::from_millis(10), Change::Start(host));
                }
            }
            7 if families.flips && choice.on("flips").chance(300) => {
                // Only while the host is down, as a running process does not read its files again.
                plan.push(at, Change::Kill(host, CrashMode::Fin));
                plan.push(at, disk(DiskFault::damage(choice)));
                // At once, since a power failure before that could hide that a file is incomplete.
                plan.push(at, Change::Start(host));
                plan.push(again, Change::Start(host));
            }
            _ => {}
        }
    }
    plan.push(
        Instant::from_micros(heal) + Duration::from_millis(50),
        Change::Start(host),
    );
}
