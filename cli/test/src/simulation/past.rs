//! What differs in a run from a backup: how it begins, and when it is over.

use super::Simulation;
use crate::directive::Directive;
use crate::network::Network;
use crate::past::SETUP_CLIENT;
use crate::{Checked, SECOND, waits};

impl Simulation<'_> {
    /// Puts the plan off until the past is in place.
    pub(super) fn load_past(&mut self, network: &mut Network) -> Checked {
        let now = self.history.now;
        let Some(loader) = &mut self.supervisors.loader else {
            return Ok(());
        };
        if now > loader.setup_ends_at(now) {
            return Ok(());
        }
        let calls = loader.advance(network, &mut self.history)?;
        self.script.begin_at(loader.setup_ends_at(now));
        let mut calls = calls.into_iter().map(Directive::Call);
        calls.try_for_each(|call| self.follow(network, SETUP_CLIENT.host, call))
    }

    /// Returns whether only deferred replies are pending, in a run that begins with real entities.
    /// Those may wait for a person, or for an entity outside the sample.
    pub(super) fn waits_for_outsiders(&self) -> bool {
        let history = &self.history;
        let has_past = !history.past.entities.is_empty() || !history.past.is_whole();
        has_past
            && history.now >= history.progress_at.max(self.calm_at()) + 2 * SECOND
            && history
                .entities
                .values()
                .any(|entity| !entity.deferred.is_empty())
            && self.is_idle()
            && history.is_quiet()
            && self.sessions.next_wake().is_none()
            && waits::all(history).next().is_none()
    }

    pub(super) fn check_at_rest(&mut self) -> Checked {
        let history = &self.history;
        // A call without a reply is not among those that invariants see, but has had effects.
        let lacks_call = history.past.is_from_backup() && history.unanswered().next().is_some();
        if lacks_call || !history.past.is_whole() {
            return Ok(());
        }
        self.history.past.has_rested = !history.past.entities.is_empty();
        self.application.check_at_rest(&self.history)
    }
}
