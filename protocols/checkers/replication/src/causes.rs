//! The causes of waivers that several of our checkers share, besides those of [`Cause`] itself.

pub use chatroom_sim::recovery::RECENT_FAULT;
use chatroom_sim::waiver::Cause;

/// Three-phase commit and chain replication assume that servers fail by stopping.
pub(crate) const BEYOND_CRASHES: Cause = Cause::new("a fault other than a crash occurred");
/// Times to live count by a server's clock.
pub const FAST_CLOCK: Cause = Cause::new("a clock jumped ahead or ran fast");
/// A change of members takes many rounds of consensus in a row.
pub const SLOW_CHANGE: Cause = Cause::new("members were changing over slow links or disks");
/// Nobody is left to remember what was decided.
pub const STATE_LOST: Cause = Cause::new("too many replicas lost their state");
