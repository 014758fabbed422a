//! The ways in which a plan arranges its faults. Each finds bugs that the others rarely reach.

use super::{Commands, Families, Profile};
use crate::random::Choice;

/// How a sweep is divided between [the schedules](super). Long runs are divided by their number, and small
/// runs get a budget of events. Evaluate any change to these shares with `tools/bench/detection.py` and
/// `tools/bench/versus_release.py`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// The percentage of long runs that are storms.
    pub storm: u8,
    /// The percentage that exchange the members of a bare majority.
    pub majority: u8,
    /// The percentage with interruptions. The remaining long runs have scattered faults.
    pub interruptions: u8,
    /// The percentage of the runs of those three schedules that get three servers. The others draw their
    /// number, which may be three too.
    pub three_servers: u8,
    /// Some seeds try small runs, until those have had as many events as this many long runs. That
    /// budget is scaled by the fraction of replies that complete an operation, or halved without a model.
    /// 0 turns small runs off.
    ///
    /// A small run has no steady clients, and none of the [`add_requests`](Commands::add_requests).
    /// Instead, client 0 of each host connects when it has a [`small_request`](Commands::small_request)
    /// to send. The last of those read at every server, before and after a restart.
    pub small_work: u8,
}

impl Shares {
    /// For servers whose links, buffers and storage are under test too. Their bugs need scattered faults.
    pub const BROAD: Self = Self {
        storm: 20,
        majority: 30,
        interruptions: 25,
        three_servers: 60,
        small_work: 4,
    };

    /// Like [`BROAD`](Self::BROAD), without small runs.
    pub const LONG_RUNS: Self = Self {
        small_work: 0,
        ..Self::BROAD
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Schedule {
    /// Independent faults of every family.
    Scattered,
    /// Rounds of faults, and further ones that are aimed at state changes. Elections are interrupted
    /// and logs diverge.
    Storm,
    /// A bare majority whose members are exchanged just after state changes. Each decision then rests
    /// on a single server's memory.
    Majority,
    /// A bare majority in which the same step is [interrupted](super::interruptions) again and again.
    Interruptions,
    /// The restore of an old disk image, and the restarts that make it matter.
    Rollback,
    /// Several [small runs](super::small). They find the races whose damage later writes would cover.
    Small,
}

impl Schedule {
    pub(super) fn draw<C: Commands>(profile: Profile, choice: Choice) -> Self {
        let shares = C::SHARES;
        match (profile, choice.on("has rounds").below(100) as u8) {
            (Profile::Calm | Profile::Bytes, _) => Self::Scattered,
            _ if shares.small_work > 0 && choice.on("is small").chance(60) => Self::Small,
            (_, at) if at < shares.storm => Self::Storm,
            (_, at) if at < shares.storm + shares.majority => Self::Majority,
            (_, at) if at < shares.storm + shares.majority + shares.interruptions => {
                Self::Interruptions
            }
            _ => Self::Scattered,
        }
    }

    /// Draws whether a rollback replaces this schedule. That is a second step, because it depends on
    /// the workload, which is set up for the families of the first.
    pub(super) fn yields_to_rollback(self, choice: Choice) -> bool {
        matches!(self, Self::Storm | Self::Majority) && choice.on("rolls back").chance(80)
    }

    /// Switches on the families that this schedule needs, as far as `profile` allows them.
    pub(super) fn adjust(self, families: &mut Families, profile: Profile, choice: Choice) {
        match self {
            // Most consensus bugs need crashes or partitions, and many need both.
            Self::Storm if profile == Profile::Swarm => {
                families.crash |= choice.on("crashes").chance(700);
                families.cut |= !families.crash || choice.on("partitions").chance(500);
            }
            Self::Majority | Self::Interruptions if profile == Profile::Swarm => {
                Self::Storm.adjust(families, profile, choice);
                families.crash |= choice.on("restarts").chance(500);
                families.connects = true;
                families.reset = true;
            }
            // Each run chooses among these by itself, and its messages arrive whole.
            Self::Small => {
                if profile == Profile::Swarm {
                    *families = Families::of(Profile::Chaos, choice);
                }
                families.split = false;
                families.small_buffers = false;
            }
            // The workload's own crashes could hide the rollback.
            Self::Rollback => families.crash = false,
            Self::Storm | Self::Majority | Self::Interruptions | Self::Scattered => {}
        }
    }
}
