//! Keeps a run within the plan's limit on how many servers are down at once.
//!
//! The generator cannot do that alone. A trial run adds crashes, the shrinker removes restarts, and
//! nobody knows in advance when a server exits after a shutdown request or a disk failure.

use super::Run;
use super::host::HostState;
use crate::plan::{Change, DiskFault};

impl HostState {
    /// Returns whether the host is down, or may exit without a further fault.
    fn is_failing(&self) -> bool {
        let disk = self.disk.as_ref();
        !self.up || self.is_stopping || disk.is_some_and(|state| state.disk.is_failing())
    }
}

impl Run<'_> {
    /// Returns whether a change could take down one server too many.
    pub(super) fn exceeds_outages(&self, change: &Change) -> bool {
        use DiskFault::{FailSync, Full, Lose, PowerCut, Restore};
        let (Change::Kill(host, _)
        | Change::Stop(host)
        | Change::Disk(host, PowerCut | Lose | Restore | FailSync | Full(true))) = change
        else {
            return false;
        };
        self.plan.most_down().is_some_and(|most| {
            let failing = self.hosts.iter().filter(|host| host.is_failing());
            !self.hosts[host.index()].is_failing() && failing.count() as u64 >= most
        })
    }
}
