//! The faults that a protocol claims to tolerate.

use super::{Families, RECOVERY_TIME};
use crate::plan::Net;
use chatroom_machine::Duration;

/// The faults that a protocol claims to tolerate. Neither the generator nor a trial run injects any
/// others.
///
/// The default suits a protocol that keeps its state in memory, and needs a majority of its servers
/// to make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultModel {
    /// The families of faults that a profile may choose from, by default all.
    pub families: Families,
    /// Whether faults may also strike during the warm-up, from the first moment on. By default they
    /// may.
    pub early_faults: bool,
    /// Whether disks also fill up, fail to sync, and hang while their server keeps running. If
    /// false, a protocol still gets power cuts, slow disks, and hangs of up to 300 ms that end in a
    /// crash.
    pub has_volumes: bool,
    /// Whether servers detect that a disk was replaced by an older copy. If so, plans may restore an
    /// old image of a disk.
    pub notices_old_disks: bool,
    /// Whether a cluster of three or more servers survives damage to one server's files.
    pub damaged_files: bool,
    /// How many times in one run a server may come back with an empty disk.
    pub lost_disks: u8,
    /// How many servers may be down at once, if there is a limit. A fault that would crash or stop
    /// one more does nothing. Paused and partitioned servers do not count.
    pub most_down: Option<u16>,
    /// How many servers must be running for progress, if not a majority. Some plans leave the others
    /// down for good.
    pub progresses_with: Option<u16>,
    /// Whether messages between servers may be [lost, duplicated and
    /// reordered](crate::plan::MessageFault) within a session. The servers must frame their messages
    /// as the core does.
    pub unreliable_messages: bool,
    /// Whether servers may leave and join the grid while it runs.
    pub can_resize: bool,
    /// How long servers may need to recover from a fault. If that is more than the default of 4
    /// seconds, the generator stretches the period of faults, with all that the workload has put
    /// into it, so that some faults last about as long. It does not extend the time after the heal.
    pub recovery_time: Duration,
}

impl Default for FaultModel {
    fn default() -> Self {
        Self {
            families: Families::ALL,
            early_faults: true,
            has_volumes: false,
            notices_old_disks: false,
            damaged_files: false,
            lost_disks: 0,
            most_down: None,
            progresses_with: None,
            unreliable_messages: false,
            can_resize: false,
            recovery_time: RECOVERY_TIME,
        }
    }
}

impl FaultModel {
    /// Returns how many of `hosts` servers must be running for progress.
    #[must_use]
    pub fn needed_servers(&self, hosts: u16) -> u16 {
        self.progresses_with
            .map_or(hosts / 2 + 1, |count| count.min(hosts))
    }

    /// Resets the network's settings that belong to a family outside the model. They are drawn before
    /// the workload exists, since it may depend on them.
    pub(super) fn restrict(&self, net: &mut Net) {
        let plain = Net::default();
        if !self.families.split {
            net.split = plain.split;
            net.short_write = plain.short_write;
            net.read = plain.read;
        }
        if !self.families.small_buffers {
            net.buffer = plain.buffer;
            net.backlog = plain.backlog;
        }
        if !self.families.clocks {
            net.timer_late = plain.timer_late;
        }
    }
}
