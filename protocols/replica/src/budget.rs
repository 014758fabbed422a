//! How a server shares its disk between its state, its log and its next checkpoint, so that it
//! never has to exit for lack of space.
//!
//! A server's *capacity* is the free space plus its own files. It must hold the state twice, since a
//! checkpoint is complete before the files that it replaces are removed. The log may use what is
//! left, and is compacted when that runs out. The state may not: the server's [`Allowance`] falls,
//! and writes are refused before they enter the log, so that replicas stay deterministic.

use crate::room::Room;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::Credit;
use chatroom_core::{ProtocolGauge, Warning};
use chatroom_machine::{Duration, Instant};

/// The reason with which a write is refused, or has to wait. Clients look for "low on disk space".
pub const LOW_DISK: &str =
    "the servers are low on disk space: delete data, or free as much as `chatroom status` says";
/// About how many bytes the files of a log need for each sync, beyond its records.
const PADDING: u64 = 384;
/// If an idle disk reports no change for this long, the discarded records have freed no file.
const FREEING_TIME: Duration = Duration::from_millis(1_000);
/// How long a log waits for decisions that would let its checkpoint fit. After a change of leader,
/// they need it to accept the values again.
const DECISION_TIME: Duration = Duration::from_millis(1_000);
/// An allowance of this many [units](Room::unit) covers all the writes that can be in flight.
const PLENTY: u64 = 512;

/// Which writes a disk has room for. Each includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Allowance {
    /// None: the last bytes are kept for elections and for work that was accepted.
    Nothing,
    /// Those that add little to the log, which cannot be compacted.
    Deletes,
    /// Those that leave the state no larger.
    Overwrites,
    /// Also the growth of work that was accepted, and of calls while they wait.
    Reserve,
    /// Those that take up to this many bytes of the capacity.
    Growth(u64),
}

impl Allowance {
    /// That of a disk whose free space is unknown.
    pub const UNLIMITED: Self = Self::Growth(u64::MAX);

    /// Returns the allowance with which a state may grow by `bytes`.
    #[must_use]
    pub const fn for_growth(bytes: usize) -> Self {
        Self::Growth(with_copy(bytes as u64))
    }

    /// Returns the allowance with which any growth that this one covers leaves room for `bytes` more.
    #[must_use]
    pub const fn leaving(self, bytes: usize) -> Self {
        match self {
            Self::Growth(own) => Self::Growth(own.saturating_add(with_copy(bytes as u64))),
            Self::Nothing | Self::Deletes | Self::Overwrites | Self::Reserve => self,
        }
    }

    /// Returns the allowance that needs no further check of any write.
    #[must_use]
    pub const fn plenty(unit: u64) -> Self {
        Self::Growth(PLENTY * unit)
    }

    /// Returns the allowance of a group: the best one that a quorum has. `up` lists those of the
    /// voters that are up, and all of them count if they are too few.
    #[must_use]
    pub fn of_quorum(up: impl Iterator<Item = Self>, quorum: usize) -> Self {
        let mut all: Vec<_> = up.collect();
        all.sort_unstable();
        let index = all.len().saturating_sub(quorum);
        all.get(index).copied().unwrap_or(Self::UNLIMITED)
    }

    /// Encodes it so that earlier releases, which expect the free bytes, are no bolder than this one.
    #[must_use]
    pub fn to_number(self) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Deletes => 1,
            Self::Overwrites => 2,
            Self::Reserve => 3,
            Self::Growth(bytes) => bytes.max(4),
        }
    }

    /// The inverse of [`to_number`](Self::to_number).
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        match number {
            0 => Self::Nothing,
            1 => Self::Deletes,
            2 => Self::Overwrites,
            3 => Self::Reserve,
            bytes => Self::Growth(bytes),
        }
    }

    /// Returns whether a peer that was told this allowance need not be told `other`.
    #[must_use]
    pub fn is_close_to(self, other: Self) -> bool {
        self.to_number().abs_diff(other.to_number()) <= self.to_number() / 16
    }

    /// Returns whether a write of ordinary size, up to one `unit`, may be refused.
    #[must_use]
    pub fn refuses_writes(self, unit: u64) -> bool {
        self < Self::Growth(with_copy(unit))
    }
}

/// Returns how much capacity a state needs: for itself, for its next checkpoint, and for the log that
/// is written during that checkpoint and the previous one.
const fn with_copy(state: u64) -> u64 {
    state.saturating_mul(2).saturating_add(state / 4)
}

/// What a command does to the size of a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteSize {
    /// The bytes that it stores.
    pub added: usize,
    /// The bytes that it replaces or deletes.
    pub freed: usize,
}

impl WriteSize {
    /// Returns by how many bytes the state grows.
    #[must_use]
    pub const fn growth(self) -> usize {
        self.added.saturating_sub(self.freed)
    }

    /// Returns the allowance that the command needs, if each of `servers` may admit one like it.
    #[must_use]
    pub const fn needs(self, servers: usize) -> Allowance {
        if self.growth() > 0 {
            Allowance::for_growth(servers * self.growth())
        } else if self.added > self.freed / 2 {
            Allowance::Overwrites
        } else {
            Allowance::Deletes
        }
    }
}

/// Tracks a server's capacity, and decides what fits into it. `state` is always the size in bytes
/// that checkpoints of everything would have.
#[derive(Clone, Debug, Default, Hash)]
pub struct Budget {
    capacity: u64,
    /// About how many syncs have written the records that are not discarded.
    syncs: u64,
    /// Set while the driver may not have reported the space of discarded records as free.
    freeing: Option<Freeing>,
    /// How far the log had come, and the state's size, when it was last compacted for space.
    compacted_at: Option<(u64, u64)>,
    /// The same two figures when the current compaction began.
    before: (u64, u64),
    /// Since when only undecided values keep a checkpoint from fitting.
    undecided_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Freeing {
    /// The free bytes when the records were discarded.
    free: u64,
    /// After this many more syncs, the driver has certainly carried that out.
    syncs: u8,
    at: Instant,
}

impl Budget {
    /// Notes that records of the log have become durable.
    pub fn note_sync(&mut self, room: Room) {
        // A server that is not told its free space must not differ from another by its syncs.
        self.syncs += u64::from(room.free.is_some());
        self.freeing.take_if(|freeing| {
            freeing.syncs -= 1;
            freeing.syncs == 0
        });
    }

    /// Notes that a log of `before` records was cut down to `kept`.
    pub fn note_discard(&mut self, at: Instant, room: Room, kept: u64, before: u64) {
        self.syncs = self.syncs.saturating_mul(kept) / before.max(1);
        self.freeing = room.free.map(|free| Freeing { free, syncs: 2, at });
    }

    /// Measures the capacity, given the bytes of all `records` that are not discarded.
    /// `is_synced` says that they are durable, so only the driver can have changed the free space.
    pub fn measure(&mut self, now: Instant, room: Room, records: u64, is_synced: bool) {
        let Some(free) = room.free else { return };
        self.freeing.take_if(|freeing| {
            is_synced && (freeing.free < free || now.since(freeing.at) >= FREEING_TIME)
        });
        if self.freeing.is_none() {
            self.capacity = free.saturating_add(records + self.syncs * PADDING);
        }
    }

    /// Returns whether the last compaction has yet to show in the free space.
    #[must_use]
    pub const fn is_freeing(&self) -> bool {
        self.freeing.is_some()
    }

    /// Must be called whenever no compaction is in progress. `logged` counts the bytes that the log
    /// has ever had.
    pub const fn note_no_compaction(&mut self, logged: u64, state: u64) {
        self.before = (logged, state);
    }

    /// Returns whether the whole log must be compacted now, because soon that would not fit, or
    /// because a peer's snapshot `wants_room`. `is_due` says whether a checkpoint is about to begin
    /// anyway.
    pub fn begin_compaction(
        &mut self,
        room: Room,
        state: u64,
        wants_room: bool,
        logged: u64,
        is_due: impl FnOnce() -> bool,
    ) -> bool {
        let Some(free) = room.free else { return false };
        let spare = free.saturating_sub(room.margin(state) + room.unit);
        if spare >= with_copy(state).max(1) && !wants_room
            || self.freeing.is_some()
            || self.compacted_at == Some((logged, state))
            || room.missing_to_compact(state) > 0
        {
            return false;
        }
        let obsolete = self.capacity.saturating_sub(free).saturating_sub(state);
        // The padding of a log that was recovered is unknown, so the first attempt needs no gain.
        let is_worthwhile = self.compacted_at.is_none() || obsolete >= room.unit.max(state / 16);
        // One shard's checkpoint may free nothing, and leave no room for those of the others.
        let begins = (wants_room || spare <= state + state / 8) && is_worthwhile || is_due();
        if begins {
            self.compacted_at = Some((logged, state));
        }
        begins
    }

    /// Returns how much the log may grow without taking the room of a compaction: of the current one,
    /// if that has `left` bytes to write, and of the next. A checkpoint has the `applied` state and
    /// the `undecided` values.
    pub fn credit(
        &mut self,
        now: Instant,
        room: Room,
        (applied, undecided): (u64, u64),
        logged: u64,
        left: Option<u64>,
    ) -> Credit {
        let Some(free) = room.free else {
            return Credit::UNLIMITED;
        };
        let state = applied + undecided;
        let awaits_decisions = left.is_none()
            && room.missing_to_compact(applied) == 0
            && room.missing_to_compact(state) > 0;
        self.undecided_since = awaits_decisions.then_some(self.undecided_since.unwrap_or(now));
        let accepts = self
            .undecided_since
            .is_none_or(|since| now.since(since) >= DECISION_TIME);
        let (logged_before, state_before) = self.before;
        // Each byte of the log may also join the state.
        let credit = |margin: u64| match left {
            Some(left) => {
                // After a crash, the compaction begins again with all that was added meanwhile.
                let for_this = left + state.saturating_sub(state_before) + margin;
                let for_next = 2 * state + state / 16 + (logged - logged_before) + margin;
                let spare = free.saturating_sub(for_this);
                spare.min(self.capacity.saturating_sub(for_next)) / 2
            }
            // Deletes must pass even if no checkpoint fits.
            None => (free.saturating_sub(state + margin) / 2).max(room.unit / 2),
        };
        let margin = room.margin(state);
        Credit {
            proposing: if accepts { credit(margin) } else { 0 },
            storing: credit(margin / 2),
            accepts,
        }
    }

    /// Returns which writes fit, and how many more bytes must be free before all ordinary ones do.
    /// While the log `is_compacting`, the space that its checkpoints take will come back.
    #[must_use]
    pub fn allowance(&self, room: Room, state: u64, is_compacting: bool) -> (Allowance, u64) {
        let Some(free) = room.free else {
            return (Allowance::UNLIMITED, 0);
        };
        let is_compacting = is_compacting || self.is_freeing();
        let to_compact = if is_compacting {
            0
        } else {
            room.missing_to_compact(state)
        };
        let margin = room.margin(state);
        let needed = with_copy(state) + margin + 4 * room.unit;
        let for_overwrites = 2 * state + state / 8 + margin / 4 * 3;
        let allowance = match self.capacity.checked_sub(needed) {
            _ if free < room.unit / 2 && !is_compacting => Allowance::Nothing,
            _ if to_compact > 0 || self.capacity < for_overwrites => Allowance::Deletes,
            // What a roomy disk reports is the same as in earlier releases, whose recordings replay.
            Some(spare) if spare >= free - free / 16 => Allowance::Growth(free),
            Some(spare) => Allowance::Growth(spare),
            None if self.capacity >= for_overwrites.midpoint(needed) => Allowance::Reserve,
            None => Allowance::Overwrites,
        };
        let to_grow = (needed + with_copy(room.unit)).saturating_sub(self.capacity);
        (allowance, to_grow.max(to_compact))
    }
}

/// What a server tells its operator about a lack of disk space.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Shortage {
    /// Whether it refuses writes, because of its own disk or those of its peers.
    pub refuses_writes: bool,
    /// How many more bytes must be free on its disk for the state to grow.
    pub for_writes: u64,
    /// The same for the checkpoint, snapshot transfer or rewrite that waits.
    pub for_maintenance: u64,
}

impl Shortage {
    /// Returns the fields of the status, each after a space, or nothing if all is well.
    #[must_use]
    pub fn describe(self) -> String {
        let missing = self.for_writes.max(self.for_maintenance);
        let states = [
            ("writes-refused", self.refuses_writes),
            ("low", self.for_writes > 0 && !self.refuses_writes),
            ("maintenance-waits", self.for_maintenance > 0),
        ];
        let states = states.iter().filter(|(_, holds)| *holds);
        let states: Vec<_> = states.map(|(name, _)| *name).collect();
        if states.is_empty() {
            return String::new();
        }
        format!(" disk=[{}] disk-missing-bytes={missing}", states.join(","))
    }

    /// Returns its metrics.
    #[must_use]
    pub fn gauges(self) -> [ProtocolGauge; 3] {
        [
            ProtocolGauge::new(
                "disk_missing_bytes",
                "Further free bytes that a waiting checkpoint, snapshot transfer or rewrite needs",
                self.for_maintenance,
            ),
            ProtocolGauge::new(
                "disk_missing_for_writes_bytes",
                "Further free bytes that this server needs before its state may grow",
                self.for_writes,
            ),
            ProtocolGauge::new(
                "disk_refuses_writes",
                "Whether writes are refused because servers are low on disk space",
                u64::from(self.refuses_writes),
            ),
        ]
    }

    /// Returns the warnings for the server's log.
    pub fn warnings(self) -> impl Iterator<Item = Warning> {
        let writes = self.refuses_writes.then_some(Warning::DiskRefusesWrites);
        let maintenance = (self.for_maintenance > 0).then_some(Warning::DiskTooFull);
        writes.into_iter().chain(maintenance)
    }
}

/// Returns the reason for a service whose quota's error begins with `full`. Clients without error
/// codes know it by that beginning.
#[must_use]
pub fn refusal_for_disk(full: &str) -> String {
    format!("{full}. The quota is not the cause; {LOW_DISK}")
}

#[cfg(test)]
mod tests;
