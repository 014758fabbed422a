//! Rollback detection: notices that a server's disk was replaced by an older copy, for example by
//! restoring a VM snapshot. Such a server has forgotten promises on which its peers rely.
//!
//! Each server has a [`DiskVersion`], called `age` on the wire, which increases with every start
//! and every durable record. Peers remember the highest version that a server has announced, and
//! echo it in each handshake. If a peer remembers a version from an earlier run that is newer than
//! the version recovered from disk, the server exits with an
//! [error](chatroom_machine::Machine::refusal).
//!
//! Before exiting, the server persists the missing range as a [`Gap`]. Otherwise the *epoch*, a
//! higher number that the server writes at each start, would make the disk look current at the next
//! start.
//!
//! A version is announced only once it is durable, so a crash never looks like a rollback. A server
//! with an empty disk may start, but its protocol [can learn](crate::Context::has_lost_files) that
//! it lost state. Peers persist a server's version when its epoch changes, and track later
//! increases in memory.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use chatroom_machine::{Duration, Instant, Volume, VolumeKind};
use core::fmt::{self, Write};
use core::str::FromStr;

/// The volume in which a node stores its own epoch and its peers' disk versions. Its id follows
/// those of the protocol's volumes.
pub(crate) const ROLLBACK_VOLUME: Volume = Volume {
    name: "witness",
    kind: VolumeKind::Snapshot,
};
/// The minimum interval between announcements of the disk version while records are being written.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// How far a server's durable state has advanced. Ordered by epoch, then by number of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DiskVersion {
    /// Identifies the last start. Later starts have higher epochs, unless the disk was lost or
    /// rolled back in between.
    pub(crate) epoch: u64,
    /// The number of durable records, in all volumes and since the files were created.
    pub(crate) records: u64,
}

impl fmt::Display for DiskVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.records)
    }
}

/// The disk versions that a server announces, written `CURRENT/RECOVERED`: `9.30/5.20`, or `9.30/-`
/// if it started with an empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VersionReport {
    /// The current durable version.
    pub(crate) current: DiskVersion,
    /// The version that the server recovered at its start, if any.
    pub(crate) recovered: Option<DiskVersion>,
}

impl VersionReport {
    /// Returns whether the sender was rolled back: `seen` is from another of its runs, and is newer
    /// than the version that it recovered.
    fn is_rolled_back(self, seen: DiskVersion) -> bool {
        let started_since = seen.epoch != self.current.epoch;
        started_since && self.recovered.is_some_and(|recovered| seen > recovered)
    }
}

impl FromStr for VersionReport {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (current, recovered) = text.split_once('/').ok_or(())?;
        let recovered = match recovered {
            "-" => None,
            recovered => Some(recovered.parse()?),
        };
        let current = current.parse()?;
        Ok(Self { current, recovered })
    }
}

impl FromStr for DiskVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (epoch, records) = text.split_once('.').ok_or(())?;
        Ok(Self {
            epoch: epoch.parse().map_err(|_| ())?,
            records: records.parse().map_err(|_| ())?,
        })
    }
}

/// The range of versions that a rollback erased: those after the recovered version, and before the
/// epoch of the start that recovered it.
#[derive(Clone, Copy, Debug, Hash)]
struct Gap {
    after: DiskVersion,
    until_epoch: u64,
}

impl Gap {
    fn parse(text: &str) -> Option<Self> {
        let (after, until_epoch) = text.split_once('-')?;
        Some(Self {
            after: after.parse().ok()?,
            until_epoch: until_epoch.parse().ok()?,
        })
    }

    fn contains(self, disk_version: DiskVersion) -> bool {
        disk_version > self.after && disk_version.epoch < self.until_epoch
    }
}

/// Tracks the disk versions of this server and its peers, to detect rollbacks.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct RollbackDetector {
    /// The version recovered at this start, or `None` if the disk held no epoch.
    recovered: Option<DiskVersion>,
    /// The number of servers in the grid of the last start; 0 if it is not known.
    pub(crate) servers: u32,
    /// The epoch of this start.
    epoch: u64,
    /// This server's current durable version.
    current: DiskVersion,
    /// The newest version that each peer has announced.
    peers: BTreeMap<u32, DiskVersion>,
    /// When `advance` last asked for an announcement, which it does once per `ANNOUNCE_INTERVAL` at
    /// most.
    announced_at: Option<Instant>,
    /// Whether this server started empty although a peer remembers an earlier state of its disk.
    pub(crate) has_lost_files: bool,
    /// The peer whose handshake revealed that this server was rolled back.
    pub(crate) detected_by: Option<u32>,
    /// The missing versions, if the previous run exited because of a rollback. The range is stored
    /// instead of a permanent verdict, because the reporting peer may have been wrong.
    gap: Option<Gap>,
}

impl RollbackDetector {
    /// Reads what an earlier incarnation (one run of a server) stored. Words that a later release
    /// may add are skipped.
    pub(crate) fn recover(&mut self, record: &[u8]) {
        for word in core::str::from_utf8(record).unwrap_or_default().split(' ') {
            match word.split_once('=') {
                Some(("servers", servers)) => self.servers = servers.parse().unwrap_or(0),
                Some(("epoch", epoch)) => self.current.epoch = epoch.parse().unwrap_or(0),
                Some(("gap", gap)) => self.gap = Gap::parse(gap),
                Some((id, disk_version)) => {
                    if let (Ok(id), Ok(disk_version)) = (id.parse(), disk_version.parse()) {
                        self.peers.insert(id, disk_version);
                    }
                }
                None => {}
            }
        }
    }

    /// Chooses the epoch for this run. `records` is the number of durable records at the start.
    pub(crate) fn start(&mut self, servers: u32, incarnation: u64, records: u64) {
        self.servers = servers;
        self.current.records = records;
        // Without an epoch, an earlier release wrote the files, or a first start was cut short.
        self.recovered = (self.current.epoch > 0).then_some(self.current);
        self.epoch = incarnation.max(self.current.epoch.saturating_add(1));
    }

    /// Encodes the state to persist: the grid's size, the epoch, the peers' versions and any gap.
    pub(crate) fn record(&self) -> String {
        let mut record = String::with_capacity(128);
        // Writing to a string does not fail.
        let _ = write!(record, "servers={} epoch={}", self.servers, self.epoch);
        for (id, disk_version) in &self.peers {
            let _ = write!(record, " {id}={disk_version}");
        }
        if let Some(after) = self.recovered.filter(|_| self.detected_by.is_some()) {
            let gap = self.gap.unwrap_or(Gap {
                after,
                until_epoch: self.epoch,
            });
            record += &format!(" gap={}-{}", gap.after, gap.until_epoch);
        }
        record
    }

    /// Returns the error with which the server must exit, if a rollback was detected.
    pub(crate) fn refusal(&self) -> Option<String> {
        let peer = self.detected_by?;
        Some(format!(
            "the files are an older copy, with which this server would break its promises (server {peer} \
             has seen a later state of them): bring the latest files back, or start with an empty directory"
        ))
    }

    /// Notes that the last [record](Self::record) is durable.
    pub(crate) const fn stored(&mut self) {
        self.current.epoch = self.epoch;
    }

    /// Updates the number of durable records. Returns whether an announcement to the peers is due.
    pub(crate) fn advance(&mut self, now: Instant, records: u64) -> bool {
        self.current.records = records;
        let due = self
            .announced_at
            .is_none_or(|announced_at| now.since(announced_at) >= ANNOUNCE_INTERVAL);
        let due = due && self.has_epoch();
        if due {
            self.announced_at = Some(now);
        }
        due
    }

    /// Returns the versions to announce. Until the new epoch is durable, the recovered version is
    /// announced as current, or `0.0` if there was none.
    pub(crate) fn report(&self) -> VersionReport {
        let recovered = self.gap.map(|gap| gap.after).or(self.recovered);
        let current = if self.has_epoch() {
            self.current
        } else {
            recovered.unwrap_or_default()
        };
        VersionReport { current, recovered }
    }

    /// Returns whether the epoch of this start is durable.
    pub(crate) const fn has_epoch(&self) -> bool {
        self.current.epoch == self.epoch
    }

    /// Returns the newest disk version that a peer has announced.
    pub(crate) fn disk_version_of(&self, peer: u32) -> Option<DiskVersion> {
        self.peers.get(&peer).copied()
    }

    /// Records a peer's announcement, and returns whether it has a new epoch that must be
    /// persisted. The announcement of a rolled-back peer is ignored, so that the evidence remains
    /// for its next handshake.
    pub(crate) fn observe(&mut self, peer: u32, report: VersionReport) -> bool {
        if report.current.epoch == 0 {
            return false;
        }
        let known = self.peers.entry(peer).or_default();
        let is_new = report.current.epoch != known.epoch && !report.is_rolled_back(*known);
        if is_new || report.current.epoch == known.epoch {
            *known = report.current.max(*known);
        }
        if is_new {
            // The new epoch can be lower, if the peer lost its disk and its clock went backwards.
            *known = report.current;
        }
        is_new
    }

    /// Returns whether this server was rolled back, given the newest version of its disk that a
    /// peer has `seen`.
    pub(crate) fn is_rolled_back(&self, seen: DiskVersion) -> bool {
        seen.epoch != self.epoch && self.recovered.is_some_and(|recovered| seen > recovered)
            || self.gap.is_some_and(|gap| gap.contains(seen))
    }

    /// Detects a lost disk: this server started empty, but a peer has `seen` a version from another
    /// run.
    pub(crate) fn detect_lost_disk(&mut self, seen: DiskVersion) {
        self.has_lost_files |= seen.epoch != self.epoch && self.recovered.is_none();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn disk_version(epoch: u64, records: u64) -> DiskVersion {
        DiskVersion { epoch, records }
    }

    #[test]
    fn older_copies_are_outdated() {
        let mut rollback = RollbackDetector::default();
        rollback.recover(b"epoch=5 1=3.9 later");
        assert_eq!(rollback.disk_version_of(1), Some(disk_version(3, 9)));
        rollback.start(3, 9, 20);
        assert!(
            !rollback.advance(Instant::ZERO, 25),
            "the epoch is not durable"
        );
        assert_eq!(rollback.report().current, disk_version(5, 20));
        rollback.stored();
        assert!(rollback.advance(Instant::ZERO, 30));
        assert!(!rollback.advance(Instant::ZERO, 31), "it was just told");
        assert_eq!(rollback.report().current, disk_version(9, 31));
        for (seen, outdated) in [
            (disk_version(5, 20), false),
            (disk_version(4, 90), false),
            (disk_version(9, 25), false),
            (disk_version(5, 21), true),
            (disk_version(6, 1), true),
            (disk_version(12, 1), true),
        ] {
            assert_eq!(rollback.is_rolled_back(seen), outdated, "{seen}");
        }
        let mut next = RollbackDetector::default();
        next.recover(rollback.record().as_bytes());
        assert_eq!(
            (next.current.epoch, next.disk_version_of(1)),
            (9, Some(disk_version(3, 9)))
        );
        assert_eq!(next.servers, 3);
        next.start(3, 2, 31);
        assert_eq!(next.epoch, 10, "the clock went backwards");
    }

    #[test]
    fn a_refused_copy_stays_outdated_unless_the_peer_was_wrong() {
        let mut record = String::from("epoch=5");
        for incarnation in 9..12 {
            let mut rollback = RollbackDetector::default();
            rollback.recover(record.as_bytes());
            rollback.start(3, incarnation, 20);
            rollback.stored();
            assert!(
                rollback.is_rolled_back(disk_version(7, 30))
                    && rollback.report().is_rolled_back(disk_version(7, 30))
            );
            assert!(
                !rollback.is_rolled_back(disk_version(5, 20))
                    && !rollback.is_rolled_back(disk_version(9, 20))
            );
            rollback.detected_by = Some(1);
            record = rollback.record();
        }
    }

    #[test]
    fn peers_remember_the_newest_disk_version() {
        let mut rollback = RollbackDetector::default();
        let mut tell = |report: &str| {
            let report: VersionReport = report.parse().expect("it is one");
            (rollback.observe(1, report), rollback.disk_version_of(1))
        };
        assert_eq!(tell("3.10/-"), (true, Some(disk_version(3, 10))));
        assert_eq!(tell("3.20/-"), (false, Some(disk_version(3, 20))));
        assert_eq!(
            tell("3.15/-"),
            (false, Some(disk_version(3, 20))),
            "it arrived late"
        );
        assert_eq!(tell("5.21/3.20"), (true, Some(disk_version(5, 21))));
        assert_eq!(
            tell("7.16/3.15"),
            (false, Some(disk_version(5, 21))),
            "a copy"
        );
        assert_eq!(
            tell("0.0/-"),
            (false, Some(disk_version(5, 21))),
            "not stored yet"
        );
        assert_eq!(
            tell("4.2/-"),
            (true, Some(disk_version(4, 2))),
            "without files"
        );
        for text in ["", "3.10", "3/-", "3.10/", "-/3.10"] {
            assert!(text.parse::<VersionReport>().is_err(), "{text}");
        }
    }
}
