//! The faults that make a cluster change its leader, each with its repair.

use super::{Families, MS};
use crate::names::Host;
use crate::plan::{Change, CrashMode, Direction, DiskFault, Plan};
use crate::random::Choice;
use chatroom_machine::Instant;
use std::ops::Range;

/// How long a sync may stall before a crash. This is too short for the disk to count as failed.
const LONGEST_STALL: u64 = 300 * MS;

/// A kind of fault, which is centred on one host, the victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The victim is killed or loses power.
    Crash,
    /// The victim and most other hosts crash together.
    Blackout,
    /// The victim shuts down gracefully.
    Stop,
    Pause,
    /// The victim can reach nobody.
    Isolate,
    /// The cluster splits in two, with the victim on the smaller side.
    Split,
    /// Like a split, but one host still reaches both sides.
    Bridge,
    /// The victim can only send, or only receive.
    OneWay,
    /// What the victim sends, or also what it receives, is held back and arrives late.
    Hold,
    /// The victim's connections break, and what is in flight is lost.
    Reset,
}

/// The changes with which a fault begins and ends.
#[derive(Debug)]
pub(super) struct Fault {
    begin: Vec<Change>,
    end: Vec<Change>,
}

impl Kind {
    pub(super) const ALL: [Self; 10] = [
        Self::Crash,
        Self::Blackout,
        Self::Stop,
        Self::Pause,
        Self::Isolate,
        Self::Split,
        Self::Bridge,
        Self::OneWay,
        Self::Hold,
        Self::Reset,
    ];

    /// Returns the kinds in `families`, each as many times as its weight.
    pub(super) fn weighted(families: Families) -> Vec<Self> {
        let copies = |kind| {
            let (is_enabled, weight) = match kind {
                Self::Crash => (families.crash, 6),
                Self::Blackout => (families.crash, 2),
                Self::Stop => (families.stop, 1),
                Self::Pause => (families.pause, 3),
                Self::Isolate => (families.cut, 3),
                Self::Split | Self::Bridge | Self::OneWay => (families.cut, 1),
                Self::Hold => (families.clog, 3),
                Self::Reset => (families.reset, 1),
            };
            vec![kind; if is_enabled { weight } else { 0 }]
        };
        Self::ALL.into_iter().flat_map(copies).collect()
    }

    /// Returns whether faults of this kind begin with such a change.
    pub(super) const fn begins_with(self, change: &Change) -> bool {
        match self {
            Self::Crash | Self::Blackout => matches!(change, Change::Kill(..)),
            Self::Stop => matches!(change, Change::Stop(_)),
            Self::Pause => matches!(change, Change::Pause(_)),
            Self::Isolate | Self::Split | Self::Bridge | Self::OneWay => {
                matches!(change, Change::Cut(_))
            }
            Self::Hold => matches!(change, Change::Clog(_)),
            Self::Reset => matches!(change, Change::Reset(_)),
        }
    }

    pub(super) fn draw(self, hosts: u16, victim: Host, choice: Choice) -> Fault {
        let mut order: Vec<_> = (0..hosts).map(Host).collect();
        order.swap(0, victim.index());
        choice.on("others").shuffle(&mut order[1..]);
        let (alone, others) = order.split_at(1);
        let (minority, majority) = order.split_at(order.len() / 2);
        let cut = |links: Vec<Direction>| Fault {
            begin: links.iter().copied().map(Change::Cut).collect(),
            end: links.into_iter().map(Change::Mend).collect(),
        };
        let crash_all = |hosts: &[Host]| Fault {
            begin: hosts
                .iter()
                .flat_map(|&host| crash(host, choice.on("fate")))
                .collect(),
            end: hosts.iter().copied().map(Change::Start).collect(),
        };
        let count = |least: usize, of: &[Host]| {
            let drawn = choice.on("count").between(least as u64, of.len() as u64);
            of.len().min(drawn as usize)
        };
        match self {
            Self::Crash => crash_all(alone),
            Self::Blackout => crash_all(&order[..count(majority.len(), &order)]),
            Self::Stop => Fault {
                begin: vec![Change::Stop(victim)],
                end: vec![Change::Start(victim)],
            },
            Self::Pause => Fault {
                begin: vec![Change::Pause(victim)],
                end: vec![Change::Resume(victim)],
            },
            Self::Isolate => cut(links(alone, others, true)),
            Self::Split => cut(links(minority, majority, true)),
            Self::Bridge => cut(links(minority, &majority[1..], true)),
            Self::OneWay if choice.on("outward").chance(500) => cut(links(alone, others, false)),
            Self::OneWay => cut(links(others, alone, false)),
            Self::Hold => {
                let both = choice.on("both").chance(600);
                let peers = if both {
                    others
                } else {
                    &others[..count(1, others)]
                };
                let held = links(alone, peers, both);
                Fault {
                    begin: held.iter().copied().map(Change::Clog).collect(),
                    end: held.into_iter().map(Change::Unclog).collect(),
                }
            }
            Self::Reset => Fault {
                begin: links(alone, others, true)
                    .into_iter()
                    .map(Change::Reset)
                    .collect(),
                end: Vec::new(),
            },
        }
    }

    /// Draws how long a fault lasts, in microseconds. The ranges end before the peers react, around
    /// a typical election timeout, and after the default suspicion timeout.
    pub(super) fn length(self, choice: Choice) -> u64 {
        let is_crash = self == Self::Crash;
        let (least, most) = match choice.on("scale").below(10) {
            // A server that is still shutting down would miss its start.
            _ if self == Self::Stop => (1_100, 1_500),
            0..4 if is_crash => (1, 20),
            scale if scale < 5 || is_crash && scale < 8 => (100, 800),
            _ => (900, 2_000),
        };
        choice.on("length").between(least * MS, most * MS)
    }
}

impl Fault {
    /// Returns the changes with their times.
    ///
    /// Disks often stall before a crash, so that whatever a server says before its sync is heard and
    /// then forgotten. Often all repairs but one come early, so that a majority can form without the
    /// host that knows the most.
    pub(super) fn schedule(self, mut during: Range<u64>, choice: Choice) -> Vec<(u64, Change)> {
        let mut changes = Vec::new();
        let mut stalled = Vec::new();
        if choice.on("stalls").chance(500) {
            stalled = self.crashing_hosts();
        }
        let hang = |at, is_on| {
            stalled
                .iter()
                .map(move |&host| (at, Change::Disk(host, DiskFault::Hang(is_on))))
        };
        changes.extend(hang(during.start, true));
        if !stalled.is_empty() {
            let stall = choice.on("stall").between(MS, LONGEST_STALL);
            during.start += stall.min(during.end.saturating_sub(during.start + 1));
        }
        changes.extend(self.begin.into_iter().map(|change| (during.start, change)));
        changes.extend(hang(during.start, false));

        let is_gradual = choice.on("gradual").chance(600);
        let mut repairs = self.end;
        choice.on("repairs").shuffle(&mut repairs);
        let middle = during.start.midpoint(during.end);
        let repairs = (0..).zip(repairs).map(|(index, repair)| {
            let early = choice.at(index).between(during.start + 1, middle);
            (
                if is_gradual && index > 0 {
                    early
                } else {
                    during.end
                },
                repair,
            )
        });
        changes.extend(repairs);
        changes
    }

    fn crashing_hosts(&self) -> Vec<Host> {
        let kills = self
            .begin
            .iter()
            .filter(|change| matches!(change, Change::Kill(..)));
        kills.filter_map(|kill| kill.hosts()[0]).collect()
    }
}

/// Adds one random crash, pause or partition from `families` to a plan, for workloads that schedule
/// their own faults. The fault lasts for the range `during`, in microseconds. No client is
/// reconnected.
pub fn add_fault(plan: &mut Plan, families: Families, during: Range<u64>, choice: Choice) {
    if let Some(kind) = choice.on("kind").pick(&Kind::weighted(families)) {
        let victim = any_host(plan.hosts, choice);
        for (at, change) in kind
            .draw(plan.hosts, victim, choice)
            .schedule(during, choice)
        {
            plan.push(Instant::from_micros(at), change);
        }
    }
}

pub(super) fn any_host(hosts: u16, choice: Choice) -> Host {
    Host(choice.on("host").below(hosts.into()) as u16)
}

/// Returns the changes of a crash. Half of all crashes are followed by a power cut, which is a line
/// of its own so that the shrinker can show whether a failure needs it.
pub(super) fn crash(host: Host, choice: Choice) -> Vec<Change> {
    let mode = match choice.below(4) {
        0 | 1 => CrashMode::Fin,
        2 => CrashMode::Rst,
        _ => CrashMode::Silence,
    };
    let mut changes = vec![Change::Kill(host, mode)];
    if choice.on("power").chance(500) {
        changes.push(Change::Disk(host, DiskFault::PowerCut));
    }
    changes
}

pub(super) fn links(senders: &[Host], receivers: &[Host], both: bool) -> Vec<Direction> {
    let from_one = |&from| {
        receivers
            .iter()
            .map(move |&to| Direction { from, to, both })
    };
    let all = senders.iter().flat_map(from_one);
    all.filter(|link| link.from != link.to).collect()
}
