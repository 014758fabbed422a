//! Decides when to call [`Machine::check_invariants`]: after a host starts, at regular intervals, and
//! at the end of the run. Intervals are counted in inputs, so a replay checks the same states.

use super::Run;
use crate::waiver::Cause;
use chatroom_machine::{Instant, Machine};

/// The name of the call. A panic in it violates `invariant` instead of `panic`.
pub(super) const CALL: &str = "check_invariants";
pub(crate) const PROPERTY: &str = "invariant";
pub(super) const TURNED_OFF: Cause = Cause::new("the note invariant-interval is 0");

impl Run<'_> {
    /// Counts an input that a host has handled, and checks its invariants if that is due.
    pub(super) fn sample_invariants(&mut self, host: usize) {
        let left = &mut self.hosts[host].inputs_until_check;
        *left = left.saturating_sub(1);
        if *left == 0 {
            *left = self.invariant_interval.map_or(u64::MAX, u64::from);
            self.check_invariants(host);
        }
    }

    /// Returns the fault that may have broken the assumptions of a host's protocol, if any.
    fn why_unsound(&self, host: usize) -> Option<Cause> {
        if self.damage.has_reached(host) {
            return Some(Cause::CORRUPTION);
        }
        self.rollback
            .has_reached(host)
            .then_some(Cause::DAMAGED_FILES)
    }

    /// Checks the invariants of a host, if it is up.
    pub(super) fn check_invariants(&mut self, host: usize) {
        if self.invariant_interval.is_none() {
            return;
        }
        if let Some(cause) = self.why_unsound(host) {
            let now = Instant::from_micros(self.now);
            if (0..self.hosts.len()).all(|host| self.why_unsound(host).is_some()) {
                self.waivers.waive(PROPERTY, cause, now);
            }
            return self.waivers.excuse(PROPERTY, cause, now);
        }
        let last_call = self.last_call;
        if let Some((machine, _)) = self.call(host, CALL) {
            machine.check_invariants();
        }
        self.last_call = last_call;
    }
}
