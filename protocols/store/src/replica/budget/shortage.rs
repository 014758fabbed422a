//! What a server tells its operator about its disk space.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{ProtocolGauge, Warning};

/// How much room a server has left, and what it lacks.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Shortage {
    /// Whether it refuses writes, because of its own disk or those of its peers.
    pub refuses_writes: bool,
    /// How many more bytes must be free on its disk for the state to grow.
    pub for_writes: u64,
    /// The same for the checkpoint, snapshot transfer or rewrite that waits.
    pub for_maintenance: u64,
    /// By how many bytes its state may still grow, unless the free space is unknown.
    pub headroom: Option<u64>,
    /// The size of that state in bytes, without the history that would give way.
    pub state: u64,
}

impl Shortage {
    /// Returns the fields of the status, each after a space, or nothing if all is well.
    #[must_use]
    pub fn describe(self) -> String {
        let missing = self.for_writes.max(self.for_maintenance);
        let headroom = self.headroom.unwrap_or(u64::MAX);
        // As in the alert `ChatroomStateOutgrowsDisk`.
        let is_low = self.for_writes > 0 || headroom < self.state / 4;
        let states = [
            ("writes-refused", self.refuses_writes),
            ("low", is_low && !self.refuses_writes),
            ("maintenance-waits", self.for_maintenance > 0),
        ];
        let states = states.iter().filter(|(_, holds)| *holds);
        let states: Vec<_> = states.map(|(name, _)| *name).collect();
        if states.is_empty() {
            return String::new();
        }
        let states = states.join(",");
        let headroom = self
            .headroom
            .map(|bytes| format!(" disk-headroom-bytes={bytes}"));
        let headroom = headroom.unwrap_or_default();
        format!(" disk=[{states}] disk-missing-bytes={missing}{headroom}")
    }

    /// Returns its metrics.
    #[must_use]
    pub fn gauges(self) -> Vec<ProtocolGauge> {
        let mut gauges = Vec::from([
            ProtocolGauge::new(
                "disk_missing_bytes",
                "Further free bytes that a waiting checkpoint, snapshot transfer or rewrite needs",
                self.for_maintenance,
            ),
            ProtocolGauge::new(
                "disk_missing_for_writes_bytes",
                "Further free bytes that this server needs before its state may grow",
                self.for_writes,
            ),
            ProtocolGauge::new(
                "disk_refuses_writes",
                "Whether writes are refused because servers are low on disk space",
                u64::from(self.refuses_writes),
            ),
        ]);
        if let Some(headroom) = self.headroom {
            let about = "Bytes by which this server's disk lets its state still grow";
            gauges.push(ProtocolGauge::new("disk_headroom_bytes", about, headroom));
            let about = "Bytes of the state that this server keeps on its disk";
            gauges.push(ProtocolGauge::new("disk_state_bytes", about, self.state));
        }
        gauges
    }

    /// Returns the warnings for the server's log.
    pub fn warnings(self) -> impl Iterator<Item = Warning> {
        let writes = self.refuses_writes.then_some(Warning::DiskRefusesWrites);
        let maintenance = (self.for_maintenance > 0).then_some(Warning::DiskTooFull);
        writes.into_iter().chain(maintenance)
    }
}
