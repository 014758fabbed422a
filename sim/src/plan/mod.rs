//! A plan: everything that one run of the simulator does, as plain data. Plans can be printed,
//! saved, parsed, edited by hand and shrunk.
//!
//! # Notes
//!
//! docs/reference/plans.md describes the text of a plan, and the notes that users write. These are
//! the other notes that apply to any protocol:
//!
//! - `most-down`: How many servers may be down at once. A line that would crash or stop one more,
//!   or make its disk fail, does nothing.
//! - `heal-repairs-net`: With 1, the first `heal` also raises `buffer` and `backlog` to their
//!   defaults, and ends `short-write` and `timer-late`. Until then, those settings count as a fault.
//! - `loses-disks`: How many disks the trial run could take. A replicated log then begins only with
//!   all of its members, as in any plan with `lose-disk`.
//! - `clogs-pass-dials`: With 1, a dial over a clogged direction succeeds. If the dialler's
//!   direction is clogged, the listener gets the connection after `unclog`.
//! - `split-batches`: How many of 1000 crashes during a write find that the write had only the
//!   first few records of each volume, or none; 0 by default.
//! - `recall`: The first words of the replies that clients remember. With `note recall lease`,
//!   `{lease 2/0}` in a `say` stands for the second word of client 2/0's last such reply.
//! - `profile`: The profile from which the plan was generated.
//! - `options`: The options with which the plan failed. If it passes without them, `sim replay`
//!   says so.
//! - `explore`, `path`: The bounds of a search by `sim explore`, and the steps that it found. Such a
//!   plan has no events.
//! - `finds`, `reaches`, `counts`, `violates`, `waives`, `driver`: The purpose of a plan in this
//!   repository. See docs/internals/testing.md.
//!
//! Chatroom's own protocols also read these:
//!
//! - `text`, `masters`: Every chat server's `--max-message` and `--max-clients`.
//! - `unidentified`, `accepts`, `high-water`, `lag`, `replies`, `watch`, `log`: Its `--max-KEY`.
//! - `no-hello`: A bit mask of the chat servers that do not resume sessions. Server `ID` adds 2^ID.
//! - `pipeline`, `durability`, `times`: The servers' options of the same names.
//! - `snapshot-bytes`: The minimum size of the commands between two snapshots; 2000 by default.
//! - `small-disks`: For `kv` and `entities`, the capacity of each disk, from 200000 to 10000000
//!   bytes. The run is then a scenario that fills the disks, deletes everything and fills them again.
//!
//! The notes of agents are documented in protocols/checkers/agents/src/agents/generate.rs, and those
//! of entities where the crate in cli/test declares them.

mod advice;
mod disk;
mod limits;
mod line;
mod message;
mod slow;
mod stored_drafts;
mod text;

pub(crate) use disk::add_old_disk;
pub use disk::{DiskFamilies, DiskFault, add_disk_faults};
pub(crate) use limits::{
    FLOOD_LIMIT_NOTE, HEAL_NET_NOTE, INVARIANT_INTERVAL_NOTE, MOST_DOWN_NOTE, SAVED_FOR_NOTE,
    SPLIT_BATCHES_NOTE,
};
pub use limits::{
    LOSES_DISKS_NOTE, MAX_DRIFT, MAX_HOSTS, MAX_MOMENT, MAX_NOTE, MAX_SAY, MAX_TEXT, PlanError,
    fault,
};
pub(crate) use limits::{MAX_EVENTS, MAX_NOTES};
pub use line::excerpt;
pub(crate) use line::wrong;
pub use message::MessageFault;

use crate::names::{Client, Host};
use chatroom_machine::ListenerId;
use chatroom_machine::{Duration, Instant};
use std::collections::BTreeMap;

/// The complete input of one simulated run: a seed, the network's settings, and a schedule of
/// faults and client actions, called changes.
///
/// Any list of changes within the bounds is a valid plan: a change that is impossible when its time
/// comes (such as starting a running host or killing a dead one) does nothing. A shrinker can
/// therefore remove any change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of all choices that the plan leaves open.
    pub seed: u64,
    /// The number of hosts: 1 to [`MAX_HOSTS`].
    pub hosts: u16,
    /// When the phases of the run end.
    pub phases: Phases,
    /// The behaviour of the network without faults.
    pub net: Net,
    /// Protocol-specific settings, such as a profile or a variant. Each key is one word, and its
    /// value is the rest of the line. The engine itself reads only `recall` (which replies contain
    /// ids that clients send back), `flood-limit` (how much work servers may do beyond what the
    /// plan explains), `invariant-interval` (how often the servers' state is checked), `most-down`
    /// (how many servers may be down at once), `split-batches` (how many of 1000 crashes fall
    /// between the records of a write) and `heal-repairs-net` (whether a heal also ends the settings
    /// of [`Net`] that limit throughput).
    pub notes: BTreeMap<String, String>,
    /// The changes. Changes with the same time are applied in list order.
    pub events: Vec<ScheduledChange>,
}

/// The times that divide a run into phases. The engine uses only [`heal`](Phases::heal) and
/// [`end`](Phases::end); the others are for checkers and generators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phases {
    /// The end of the warm-up, in which the grid starts. Before it, generated plans have only a
    /// few [early faults](crate::generate::FaultModel::early_faults).
    pub warm_up: Instant,
    /// The end of the period in which faults are injected.
    pub trouble: Instant,
    /// When the engine ends the ongoing faults of the network, the clocks and the disks, and
    /// resumes paused hosts, as [`Change::Heal`] does. Dead hosts stay dead: the plan must start
    /// them.
    pub heal: Instant,
    /// The end of the run, and the deadline for liveness properties.
    pub end: Instant,
}

/// The default behaviour of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Net {
    /// The minimum latency between hosts; at least 1 µs.
    pub latency: Duration,
    /// The maximum random delay added to a chunk's latency, drawn uniformly.
    pub jitter: Duration,
    /// The minimum latency between clients and hosts; at least 1 µs.
    pub client_latency: Duration,
    /// The maximum random addition to `client_latency`, drawn uniformly.
    pub client_jitter: Duration,
    /// How many of 1000 writes are split into chunks that travel separately.
    pub split: u32,
    /// How many of 1000 writes the transport accepts only in part at first.
    pub short_write: u32,
    /// The buffer size in bytes for one direction of a connection, counting the sender's and the
    /// receiver's kernel buffers together. At least 1.
    pub buffer: u32,
    /// The maximum number of bytes that a machine receives in one read; at least 1.
    pub read: u32,
    /// The maximum time that a connection takes to retransmit lost data after a cut is repaired.
    pub resend: Duration,
    /// How late a timer may fire.
    pub timer_late: Duration,
    /// How many connections may wait to be accepted at a listener.
    pub backlog: u32,
}

/// A change and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledChange {
    /// When it happens.
    pub at: Instant,
    /// What happens.
    pub change: Change,
}

/// An action that a plan schedules: a fault or repair of a host, disk or link, or something that a
/// client does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Starts the next incarnation of a host that is down.
    Start(Host),
    /// Kills a host. A prefix of the bytes that it has in flight arrives, then its connections end
    /// as the crash mode says.
    Kill(Host, CrashMode),
    /// Pauses a host (SIGSTOP). Its kernel continues, but its machine receives no input.
    Pause(Host),
    /// Resumes a paused host. It first handles the input that has arrived, and then its overdue
    /// timers.
    Resume(Host),
    /// Asks a host to shut down gracefully (SIGTERM).
    Stop(Host),
    /// Moves a host's clock ahead.
    Jump(Host, Duration),
    /// Makes a host's clock run fast (positive) or slow by parts per million, at most ±500,000. The
    /// next incarnation starts without drift.
    Drift(Host, i32),
    /// While the flag is on, a host has no file descriptors left and cannot accept connections. The
    /// next incarnation starts with the flag off.
    ExhaustDescriptors(Host, bool),
    /// Tells a host that the grid now has this many servers, because the highest-numbered servers
    /// left or others joined. A host that is down or paused is told when it starts or resumes.
    /// Machines that do not support this ignore it.
    Resize(Host, u16),
    /// Drops everything that one host sends to the other. TCP retransmits it after
    /// [`Mend`](Change::Mend).
    Cut(Direction),
    /// Repairs a [`Cut`](Change::Cut).
    Mend(Direction),
    /// Holds back everything that one host sends to the other until [`Unclog`](Change::Unclog).
    Clog(Direction),
    /// Ends a clog: everything that was held back arrives in one burst.
    Unclog(Direction),
    /// Adds latency to a direction; zero ends the fault.
    Lag(Direction, Duration),
    /// Sets the outcome of dials in a direction.
    Connects(Direction, Connects),
    /// Breaks all connections between the two hosts, and tells both sides.
    Reset(Direction),
    /// Breaks all connections between the two hosts, but tells only `to`. What `from` sends
    /// on those connections is lost.
    HalfOpen(Direction),
    /// Flips a bit in this many of 1000 chunks in a direction; zero ends the fault. Only for tests
    /// of robustness: TCP's checksum keeps such damage rare.
    Damage(Direction, u32),
    /// Loses, duplicates or delays the next message in a direction. Generated plans have these faults
    /// only [on request](crate::generate::FaultModel::unreliable_messages).
    Message(Direction, MessageFault),
    /// Sets the buffer size, in bytes, of connections in a direction; zero restores the default.
    /// Bytes already in flight are not lost.
    Buffer(Direction, u32),
    /// A fault of a host's disk.
    Disk(Host, DiskFault),
    /// Ends all ongoing network and disk faults, clock drift and file descriptor exhaustion, and
    /// resumes paused hosts. It does not undo clock jumps or damage to files, start dead hosts, or
    /// make clients read again.
    Heal,
    /// Connects a client to a listener of its host. A connected client first closes the connection
    /// it has.
    Open(Client, ListenerId),
    /// Sends bytes from a client. Does nothing if the client is neither connected nor connecting,
    /// or has ended its stream.
    Say(Client, Vec<u8>),
    /// Ends a client's stream (FIN). The client reads until the host closes.
    Finish(Client),
    /// Closes a client's connection, without reading any more.
    Leave(Client),
    /// While the flag is on, a client reads nothing, which causes backpressure.
    StopReading(Client, bool),
}

/// The traffic from one host to another, to which a network fault applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Direction {
    /// The sender.
    pub from: Host,
    /// The receiver.
    pub to: Host,
    /// Whether the opposite direction is included.
    pub both: bool,
}

/// How the connections of a killed host end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CrashMode {
    /// The kernel closes the connections gracefully, with a FIN.
    Fin,
    /// The kernel resets the connections.
    Rst,
    /// The connections are abandoned: the host answers nothing, not even dials, as if its cable
    /// were unplugged. The next incarnation answers again.
    Silence,
}

/// What happens when one host dials another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Connects {
    /// Connection attempts succeed.
    Work,
    /// Connection attempts are refused.
    Refused,
    /// Connection attempts get no answer.
    Hang,
}

impl Default for Net {
    /// A quiet local network: a latency of 1 to 5 ms, no split writes, 64 KiB of buffers.
    fn default() -> Self {
        Self {
            latency: Duration::from_micros(1000),
            jitter: Duration::from_micros(4000),
            client_latency: Duration::from_micros(50),
            client_jitter: Duration::from_micros(50),
            split: 0,
            short_write: 0,
            buffer: 65_536,
            read: 16_384,
            resend: Duration::from_micros(200_000),
            timer_late: Duration::ZERO,
            backlog: 128,
        }
    }
}

impl Net {
    /// Returns these settings without those that limit throughput, if there are any. Split writes
    /// and short reads cost no time beyond the jitter.
    pub(crate) fn repaired(self) -> Option<Self> {
        let plain = Self::default();
        let repaired = Self {
            buffer: self.buffer.max(plain.buffer),
            backlog: self.backlog.max(plain.backlog),
            short_write: plain.short_write,
            timer_late: plain.timer_late,
            ..self
        };
        (repaired != self).then_some(repaired)
    }
}

impl Plan {
    /// Creates a plan for `hosts` hosts, without changes, that ends at `end`.
    #[must_use]
    pub fn new(seed: u64, hosts: u16, end: Instant) -> Self {
        Self {
            seed,
            hosts,
            phases: Phases {
                warm_up: end,
                trouble: end,
                heal: end,
                end,
            },
            net: Net::default(),
            notes: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    /// Adds a change. Changes may be added in any order: the engine sorts them by time, and keeps
    /// changes with the same time in the order in which they were added.
    pub fn push(&mut self, at: Instant, change: Change) {
        self.events.push(ScheduledChange { at, change });
    }

    /// Moves the end of the run, and with it the phases that would end later.
    pub(crate) fn end_at(&mut self, end: Instant) {
        let phases = &mut self.phases;
        phases.end = end;
        phases.heal = phases.heal.min(end);
        phases.trouble = phases.trouble.min(end);
        phases.warm_up = phases.warm_up.min(end);
    }

    /// Sets a note, unless the plan has as many as it may.
    pub(crate) fn add_note(&mut self, key: &str, value: impl ToString) {
        if self.notes.len() < MAX_NOTES {
            self.notes.insert(key.to_owned(), value.to_string());
        }
    }

    /// Returns whether the plan flips bits on a link, as in the profile `bytes`. Servers without
    /// checksums may then accept corrupted messages, so a checker should not enforce the protocol's
    /// guarantees from [that change](Change::corrupts_link) on.
    #[must_use]
    pub(crate) fn corrupts_links(&self) -> bool {
        self.events.iter().any(|event| event.change.corrupts_link())
    }

    /// Returns the property that the plan violated when it was saved. A replay that does not check
    /// that property proves nothing, and fails.
    #[must_use]
    pub fn saved_for(&self) -> Option<&str> {
        self.notes.get(SAVED_FOR_NOTE).map(String::as_str)
    }

    /// Sets [`saved_for`](Self::saved_for), if a note can hold the property's name.
    pub fn save_for(&mut self, property: &str) {
        if property.trim() == property && !property.contains(['\n', '\r']) {
            self.add_note(SAVED_FOR_NOTE, property);
        }
    }
}

impl Change {
    /// Returns whether the change makes a link flip bits.
    #[must_use]
    pub const fn corrupts_link(&self) -> bool {
        matches!(self, Self::Damage(_, 1..))
    }

    /// Returns the client that makes the change, or `None` if it is a change to the grid.
    #[must_use]
    pub fn client(&self) -> Option<Client> {
        match self {
            Self::Open(client, _)
            | Self::Say(client, _)
            | Self::Finish(client)
            | Self::Leave(client)
            | Self::StopReading(client, _) => Some(*client),
            Self::Start(_)
            | Self::Kill(..)
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Stop(_)
            | Self::Jump(..)
            | Self::Drift(..)
            | Self::ExhaustDescriptors(..)
            | Self::Resize(..)
            | Self::Cut(_)
            | Self::Mend(_)
            | Self::Clog(_)
            | Self::Unclog(_)
            | Self::Lag(..)
            | Self::Connects(..)
            | Self::Reset(_)
            | Self::HalfOpen(_)
            | Self::Damage(..)
            | Self::Message(..)
            | Self::Buffer(..)
            | Self::Disk(..)
            | Self::Heal => None,
        }
    }

    /// Returns the hosts that the change names: none, one or two.
    #[must_use]
    pub fn hosts(&self) -> [Option<Host>; 2] {
        match self {
            Self::Start(host)
            | Self::Kill(host, _)
            | Self::Pause(host)
            | Self::Resume(host)
            | Self::Stop(host)
            | Self::Jump(host, _)
            | Self::Drift(host, _)
            | Self::ExhaustDescriptors(host, _)
            | Self::Resize(host, _)
            | Self::Disk(host, _) => [Some(*host), None],
            Self::Cut(direction)
            | Self::Mend(direction)
            | Self::Clog(direction)
            | Self::Unclog(direction)
            | Self::Lag(direction, _)
            | Self::Connects(direction, _)
            | Self::Reset(direction)
            | Self::HalfOpen(direction)
            | Self::Damage(direction, _)
            | Self::Message(direction, _)
            | Self::Buffer(direction, _) => [Some(direction.from), Some(direction.to)],
            Self::Heal => [None, None],
            Self::Open(client, _)
            | Self::Say(client, _)
            | Self::Finish(client)
            | Self::Leave(client)
            | Self::StopReading(client, _) => [Some(client.host), None],
        }
    }
}
