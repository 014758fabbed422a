//! Profiles: the families of faults that a plan may contain.

use crate::random::Choice;
use std::fmt;
use std::str::FromStr;

/// Selects which kinds of faults a generated plan contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Profile {
    /// No random crashes or network failures. Writes are still split, and reads are short. Some
    /// protocols also make links or disks slow for a whole run.
    Calm,
    /// Servers crash or lose power, and restart. The network does not fail. Some protocols add slow
    /// links, disks that are slow, lost, damaged or rolled back, and membership changes in a
    /// replicated log.
    Crash,
    /// Like [`Crash`](Self::Crash), but servers also leave and rejoin the grid.
    Members,
    /// All faults except data corruption on links and servers leaving or joining.
    Chaos,
    /// Bytes are corrupted, split and delayed. Only robustness is checked.
    Bytes,
    /// The seed selects a random subset of the fault families of `Chaos`.
    Swarm,
}

impl Profile {
    /// All profiles.
    pub const ALL: [Self; 6] = [
        Self::Calm,
        Self::Crash,
        Self::Members,
        Self::Chaos,
        Self::Bytes,
        Self::Swarm,
    ];

    /// Returns the profile's name on the command line and in plans.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Crash => "crash",
            Self::Members => "members",
            Self::Chaos => "chaos",
            Self::Bytes => "bytes",
            Self::Swarm => "swarm",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|profile| profile.name() == name);
        found.ok_or_else(|| {
            format!("{name:?} is no profile: expected calm, crash, members, chaos, bytes or swarm")
        })
    }
}

macro_rules! families {
    ($($(#[$doc:meta])* $name:ident: $calm:literal $crash:literal $members:literal $chaos:literal $bytes:literal,)*) => {
        /// The kinds (*families*) of faults that a plan may contain.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Families {
            $($(#[$doc])* pub $name: bool,)*
        }

        impl Families {
            /// Every family.
            pub const ALL: Self = Self { $($name: true,)* };

            /// Returns the families that are in both sets.
            pub(super) const fn and(self, other: Self) -> Self {
                Self { $($name: self.$name && other.$name,)* }
            }

            /// Returns the kinds of faults that `profile` enables. For [`Profile::Swarm`], `choice`
            /// selects a random subset.
            #[must_use]
            pub fn of(profile: Profile, choice: Choice) -> Self {
                match profile {
                    Profile::Calm => Self { $($name: $calm,)* },
                    Profile::Crash => Self { $($name: $crash,)* },
                    Profile::Members => Self { $($name: $members,)* },
                    Profile::Chaos => Self { $($name: $chaos,)* },
                    Profile::Bytes => Self { $($name: $bytes,)* },
                    Profile::Swarm => {
                        // About one plan in sixteen has no faults at all.
                        let any = choice.on("any").chance(940);
                        Self { $($name: any && $chaos && choice.on(stringify!($name)).chance(500),)* }
                    }
                }
            }
        }
    };
}

families! {
    /// Writes are split, and reads are short.
    split: true true true true true,
    /// Servers are killed, or told to crash, and started again.
    crash: false true true true false,
    /// The last server is removed from the grid and added again. Each other server is told at a
    /// different moment.
    members: false false true false false,
    /// Servers are asked to shut down gracefully, and started again.
    stop: false false false true false,
    /// Servers are paused for a while.
    pause: false false false true false,
    /// All servers are paused at the same time, as if they ran on one computer that was suspended.
    freeze: false false false true false,
    /// Many clients connect, send one command and leave; more connect than there are connection
    /// slots. Other clients connect to the port for servers.
    crowd: false false false true false,
    /// Hosts are partitioned, in one or both directions.
    cut: false false false true false,
    /// Sent bytes are held back.
    clog: false false false true false,
    /// Latency from one host to another is high.
    lag: false false false true false,
    /// Connections are reset.
    reset: false false false true false,
    /// Connections break for one side only.
    half_open: false false false true false,
    /// Dials are refused or hang.
    connects: false false false true false,
    /// Clocks drift and jump, and timers fire late.
    clocks: false false false true false,
    /// Servers run out of file descriptors.
    starve: false false false true false,
    /// Clients send requests and do not read the replies.
    deaf: false false false true true,
    /// Connections have small buffers.
    small_buffers: false false false true true,
    /// The servers' limits are small.
    small_limits: false false false true false,
    /// The chat log has a small size limit.
    small_log: false false false true false,
    /// Bytes are corrupted on links.
    damage: false false false false true,
}
