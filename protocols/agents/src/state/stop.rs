//! The reasons for which a replica stops applying its log.

use alloc::sync::Arc;
use core::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The replica's replies, messages or timers for `slot` don't match the leader's logged
    /// checksum.
    OutputsDiffer { slot: u64 },
    /// The replica's state after `slot` doesn't match the leader's logged checksum.
    StateDiffers { slot: u64 },
    /// The replica has applied different values than its leader.
    LogDiffers,
    /// The log needs a type, or a conversion to it, that this program lacks.
    MissingType { name: Arc<str> },
    /// A function of the agent other than its handler panicked, which leaves no usable state.
    Panicked { function: &'static str },
    /// The operator has suspended the agent with `--suspend-agent`.
    Suspended,
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CAUSE: &str = "so its handler has changed or is not deterministic";
        match self {
            Self::OutputsDiffer { slot } => {
                write!(
                    f,
                    "it computes other replies or messages for slot {slot} than its log records, {CAUSE}"
                )
            }
            Self::StateDiffers { slot } => {
                write!(
                    f,
                    "it computes another state after slot {slot} than its log records, {CAUSE}"
                )
            }
            Self::LogDiffers => f.write_str(
                "its log differs from the leader's, as after a restore from an old disk image",
            ),
            Self::MissingType { name } => {
                write!(
                    f,
                    "its log needs the type {name} or the upgrade to it, which this program lacks"
                )
            }
            Self::Panicked { function } => {
                write!(
                    f,
                    "its `{function}` panicked: its data is kept for a corrected program"
                )
            }
            Self::Suspended => f.write_str("it is suspended with --suspend-agent"),
        }
    }
}
