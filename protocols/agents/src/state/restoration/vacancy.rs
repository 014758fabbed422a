//! Keeps an agent that a backup lacks empty, so that it can be restored from an older backup.
//!
//! Its groups are *vacant*: they serve clients, but leave the messages of other agents with their
//! senders. These messages arrive after the second restore.

use super::Stage;
use crate::backup_format::VACANCY;
use crate::message::Endpoint;
use crate::state::{Effects, Scope, State};

impl State {
    /// Returns the log time at which a vacant group opens by itself.
    pub(crate) fn vacant_until(&self) -> Option<u64> {
        let latest = self.restoration.as_ref()?;
        (latest.stage == Stage::Vacant).then(|| latest.began + VACANCY.as_micros())
    }

    /// Returns whether a restore leaves the messages of `sender` with it for now.
    pub(crate) fn restore_delays(&self, scope: Scope<'_>, sender: Endpoint) -> bool {
        let Endpoint::Agent(sender) = sender else {
            return false;
        };
        self.is_restoring() || self.vacant_until().is_some() && sender.agent != scope.agent.id
    }

    /// Opens a vacant group that has waited long enough, or that is in use.
    pub(in crate::state) fn check_vacancy(&mut self, scope: Scope<'_>, effects: &mut Effects) {
        if let Some(end) = self.vacant_until()
            && (end <= self.now || effects.turns > 0 && self.has_data(scope))
        {
            self.end_vacancy();
            effects.resumed = true;
        }
    }

    pub(crate) const fn end_vacancy(&mut self) {
        if let Some(latest) = &mut self.restoration
            && matches!(latest.stage, Stage::Vacant)
        {
            latest.stage = Stage::Finished;
        }
    }
}
