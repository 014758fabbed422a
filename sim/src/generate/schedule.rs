//! The ways in which a plan arranges its faults. Each finds bugs that the others rarely reach.

use super::{Commands, Families, Profile};
use crate::random::Choice;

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
    /// A seed of small runs costs several long runs. Evaluate any change to these shares with
    /// `tools/bench/detection.py`.
    pub(super) fn draw<C: Commands>(profile: Profile, choice: Choice) -> Self {
        match (profile, choice.on("has rounds").below(100)) {
            (Profile::Calm | Profile::Bytes, _) => Self::Scattered,
            _ if C::SMALL_WORK > 0 && choice.on("is small").chance(60) => Self::Small,
            (_, ..20) => Self::Storm,
            (_, 20..50) => Self::Majority,
            (_, 50..75) => Self::Interruptions,
            (_, 75..) => Self::Scattered,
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
