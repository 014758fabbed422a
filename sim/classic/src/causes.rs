//! The causes of waivers that several of our checkers share, besides those of [`Cause`] itself.

use chatroom_sim::waiver::Cause;

/// Three-phase commit and chain replication assume that servers fail by stopping.
pub const BEYOND_CRASHES: Cause = Cause::new("a fault other than a crash occurred");
/// Times to live count by a server's clock.
pub const FAST_CLOCK: Cause = Cause::new("a clock jumped ahead or ran fast");
/// Servers need time to notice a fault, and to recover from it.
pub const RECENT_FAULT: Cause = Cause::new("a server, link or disk had just had a fault");
/// A change of members takes many rounds of consensus in a row.
pub const SLOW_CHANGE: Cause = Cause::new("members were changing over slow links or disks");
/// Nobody is left to remember what was decided.
pub const STATE_LOST: Cause = Cause::new("too many replicas lost their state");
