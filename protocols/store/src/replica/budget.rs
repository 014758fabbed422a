//! How a server shares its disk between its state, its log and its next checkpoint, so that it
//! never runs out of space.
//!
//! A server's *capacity* is the free space plus its own files. It must hold the state twice, since a
//! checkpoint is complete before the files that it replaces are removed. The log may use what is
//! left, and is compacted when that runs out. The state may not: the server's [`Allowance`] falls,
//! and writes are refused before they enter the log, so that replicas stay deterministic.
//! Before that, the changes that are kept for watches give way.
//!
//! A host passes its [`Figures`] to [`Budget::review`] after each batch of input, and does as the
//! [`Review`] says.

mod shortage;

pub use shortage::Shortage;

use crate::replica::room::Room;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::Credit;
use chatroom_core::Cause;
use chatroom_machine::{Duration, Instant};

/// The reason with which a write is refused, or has to wait.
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
/// This many units of history never give way, so that a prompt watcher gets even the largest value.
const MIN_HISTORY: u64 = 2;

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

    /// Encodes it as a number, which grows with what is allowed.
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

    /// Returns by how many bytes the state may grow.
    #[must_use]
    pub const fn headroom(self) -> u64 {
        match self {
            Self::Growth(bytes) => bytes / 9 * 4,
            Self::Nothing | Self::Deletes | Self::Overwrites | Self::Reserve => 0,
        }
    }

    /// Returns whether a write of the largest size is refused, if each of `writers` servers may
    /// admit one.
    #[must_use]
    pub fn refuses_writes(self, unit: u64, writers: usize) -> bool {
        self < Self::Growth(with_copy(largest_writes(unit, writers)))
    }
}

/// Returns the growth from one write of the largest size at each of `writers` servers. Its value has
/// one `unit`.
const fn largest_writes(unit: u64, writers: usize) -> u64 {
    writers as u64 * (unit + unit / 16)
}

/// Returns how much capacity a state needs: for itself, for its next checkpoint, and for the log that
/// is written during that checkpoint and the previous one.
const fn with_copy(state: u64) -> u64 {
    state.saturating_mul(2).saturating_add(state / 4)
}

/// Returns how many bytes of a `history` would give way to new data, and so count as headroom.
#[must_use]
pub const fn spare_history(history: u64, unit: u64) -> u64 {
    history.saturating_sub(MIN_HISTORY * unit)
}

/// The capacities that a state needs, in ascending order.
#[derive(Clone, Copy, Debug)]
struct Thresholds {
    /// For its checkpoint, beside the one that it replaces.
    compaction: u64,
    /// For the [allowances](Allowance) of these names.
    overwrites: u64,
    reserve: u64,
    growth: u64,
}

impl Thresholds {
    fn of(room: Room, state: u64) -> Self {
        let margin = room.margin(state);
        let overwrites = 2 * state + state / 8 + margin / 4 * 3;
        let growth = with_copy(state) + margin + 4 * room.unit;
        Self {
            compaction: 2 * state + state / 16 + margin / 2,
            overwrites,
            reserve: overwrites.midpoint(growth),
            growth,
        }
    }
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

/// What a host knows of its disk, in bytes. The size of a state is that of its next checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// The size of the state, as far as the log is applied.
    pub state: u64,
    /// The part of it that is kept only for watches.
    pub history: u64,
    /// The undecided values, which a checkpoint stores again.
    pub undecided: u64,
    /// All that the log has ever had.
    pub logged: u64,
    /// The records that are not discarded, unless the host cannot tell at the moment.
    pub records: Option<u64>,
    /// Whether they are durable, so that only the driver can have changed the free space.
    pub is_synced: bool,
    /// What the current compaction has yet to write, if there is one.
    pub left: Option<u64>,
    /// Whether a checkpoint is about to begin anyway.
    pub is_due: bool,
    /// Whether a peer's snapshot waits for room.
    pub wants_room: bool,
    /// How many servers may admit a write at the same time.
    pub writers: usize,
}

/// What a host must do about its disk, and what it may.
#[derive(Clone, Copy, Debug)]
pub struct Review {
    /// How many bytes of the history may stay. The host must forget the rest.
    pub history: u64,
    /// The size of the state without that rest.
    pub state: u64,
    /// Whether the whole log must be compacted now.
    pub compacts: bool,
    /// Which writes fit.
    pub allowance: Allowance,
    /// How many more bytes must be free before those of every size do.
    pub missing: u64,
    /// How much the log may grow.
    pub credit: Credit,
}

/// Tracks a server's capacity, and decides what fits into it.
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
    /// How much may still be undecided of what the log had at the start. No admission has counted that.
    recovered: Option<u64>,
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

    /// Decides what fits on the disk.
    pub fn review(&mut self, now: Instant, room: Room, mut figures: Figures) -> Review {
        let Some(free) = room.free else {
            return Review {
                history: figures.history,
                state: figures.state,
                compacts: false,
                allowance: Allowance::UNLIMITED,
                missing: 0,
                credit: Credit::UNLIMITED,
            };
        };
        if let Some(records) = figures.records {
            self.measure(now, free, records, figures.is_synced);
        }
        self.recovered = Some(figures.undecided.min(self.recovered.unwrap_or(u64::MAX)));
        let forgotten = self.excess_history(room, &figures);
        figures.state -= forgotten;
        figures.history -= forgotten;
        if figures.left.is_none() && (figures.is_due || !self.is_freeing()) {
            self.before = (figures.logged, figures.state);
        }
        let compacts = figures.left.is_none() && self.begin_compaction(room, free, &figures);
        if compacts {
            figures.left = Some(figures.state);
        } else if self.is_freeing() {
            figures.left.get_or_insert(0);
        }
        let (allowance, missing) = self.allowance(room, free, &figures);
        Review {
            history: figures.history,
            state: figures.state,
            compacts,
            allowance,
            missing,
            credit: self.credit(now, room, free, &figures),
        }
    }

    fn measure(&mut self, now: Instant, free: u64, records: u64, is_synced: bool) {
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

    /// Returns how many bytes of history must go. It leaves room for the writes that are admitted
    /// before the next review, or before the peers hear of it.
    fn excess_history(&self, room: Room, figures: &Figures) -> u64 {
        let state = figures.state + 2 * largest_writes(room.unit, figures.writers);
        let lack = Thresholds::of(room, state)
            .growth
            .saturating_sub(self.capacity);
        let spare = spare_history(figures.history, room.unit);
        Allowance::Growth(lack).headroom().min(spare)
    }

    /// Returns whether the whole log must be compacted now, because soon that would not fit, or
    /// because a peer's snapshot wants room.
    fn begin_compaction(&mut self, room: Room, free: u64, figures: &Figures) -> bool {
        let logged = figures.logged;
        let state = figures.state + figures.undecided;
        // The padding of a log that was recovered is unknown, and may be all that keeps writes out.
        let is_first = self.compacted_at.is_none();
        let wants_room = figures.wants_room || is_first && self.missing_to_grow(room, figures) > 0;
        let spare = free.saturating_sub(room.margin(state) + room.unit);
        if spare >= with_copy(state).max(1) && !wants_room
            || self.freeing.is_some()
            || self.compacted_at == Some((logged, state))
            || room.missing_to_compact(state) > 0
        {
            return false;
        }
        let obsolete = self.capacity.saturating_sub(free).saturating_sub(state);
        let is_worthwhile = is_first || obsolete >= room.unit.max(state / 16);
        // One shard's checkpoint may free nothing, and leave no room for those of the others.
        let begins = (wants_room || spare <= state + state / 8) && is_worthwhile || figures.is_due;
        if begins {
            self.compacted_at = Some((logged, state));
        }
        begins
    }

    /// Returns how much the log may grow without taking the room of the current compaction, or of
    /// the next.
    fn credit(&mut self, now: Instant, room: Room, free: u64, figures: &Figures) -> Credit {
        let Figures {
            state: applied,
            undecided,
            logged,
            left,
            ..
        } = *figures;
        let state = applied + undecided;
        let awaits_decisions = left.is_none()
            && room.missing_to_compact(applied) == 0
            && room.missing_to_compact(state) > 0;
        self.undecided_since = awaits_decisions.then_some(self.undecided_since.unwrap_or(now));
        let accepts = self
            .undecided_since
            .is_none_or(|since| now.since(since) >= DECISION_TIME);
        let (logged_before, state_before) = self.before;
        let margin = room.margin(state);
        let for_next = Thresholds::of(room, state).compaction + (logged - logged_before);
        // Each byte of the log may also join the state.
        let credit = |extra: u64| match left {
            Some(left) => {
                // After a crash, the compaction begins again with all that was added meanwhile.
                let for_this = left + state.saturating_sub(state_before) + margin / 2 + extra;
                let spare = free.saturating_sub(for_this);
                spare.min(self.capacity.saturating_sub(for_next + extra)) / 2
            }
            // Deletes must pass even if no checkpoint fits.
            None => (free.saturating_sub(state + margin / 2 + extra) / 2).max(room.unit / 2),
        };
        Credit {
            proposing: if accepts { credit(margin / 2) } else { 0 },
            storing: credit(0),
            accepts,
        }
    }

    /// Returns which writes fit, and how many more bytes must be free before all do. While the log
    /// is compacted, the space that its checkpoints take will come back.
    fn allowance(&self, room: Room, free: u64, figures: &Figures) -> (Allowance, u64) {
        let is_compacting = figures.left.is_some();
        let to_compact = if is_compacting {
            0
        } else {
            room.missing_to_compact(figures.state)
        };
        let needed = Thresholds::of(room, figures.state);
        let yielding = with_copy(spare_history(figures.history, room.unit));
        let recovered = with_copy(self.recovered.unwrap_or(0));
        let allowance = match self.capacity.checked_sub(needed.growth + recovered) {
            _ if free < room.unit / 2 && !is_compacting => Allowance::Nothing,
            _ if to_compact > 0 || self.capacity < needed.overwrites => Allowance::Deletes,
            Some(spare) => Allowance::Growth(spare + yielding),
            None if self.capacity >= needed.reserve => Allowance::Reserve,
            None => Allowance::Overwrites,
        };
        (
            allowance,
            self.missing_to_grow(room, figures).max(to_compact),
        )
    }

    /// Returns how much capacity is missing for writes of the largest size.
    fn missing_to_grow(&self, room: Room, figures: &Figures) -> u64 {
        let for_writes = with_copy(largest_writes(room.unit, figures.writers));
        (Thresholds::of(room, figures.state).growth + for_writes).saturating_sub(self.capacity)
    }
}

/// Returns the reason for a service whose quota's error begins with `full`. Clients without error
/// codes know it by that beginning.
#[must_use]
pub fn refusal_for_disk(full: &str) -> String {
    // Clients of 0.1.6 know no causes, and look for "low on disk space".
    Cause::LowDisk.append_to(&format!("{full}. The quota is not the cause; {LOW_DISK}"))
}

#[cfg(test)]
mod tests;
