//! Stretches the period of faults for a protocol with long timeouts. The servers are idle for the
//! added time, and there are no more faults or requests than before.

use super::{Commands, PlanBuilder, RECOVERY_TIME, WARM_UP};
use chatroom_machine::Instant;

impl<C: Commands> PlanBuilder<'_, C> {
    /// Draws a factor, stretches the plan by it, and returns it. At the largest factor, a long fault
    /// lasts about as long as the protocol may take to recover.
    pub(super) fn stretch(&mut self) -> u64 {
        let ratio = 2 * self.faults.recovery_time.as_micros() / RECOVERY_TIME.as_micros();
        // The protocol may have shorter timeouts too.
        let halvings = self.choice.on("stretch").below(4);
        let scale = (ratio.saturating_sub(1) >> halvings).max(1);
        let heal = self.heal;
        let phases = &mut self.plan.phases;
        let changes = self.plan.events.iter_mut().map(|event| &mut event.at);
        for at in changes.chain([&mut phases.trouble, &mut phases.heal, &mut phases.end]) {
            let amid_faults = at.as_micros().clamp(WARM_UP, heal) - WARM_UP;
            *at = Instant::from_micros(at.as_micros() + amid_faults * (scale - 1));
        }
        self.heal += (heal - WARM_UP) * (scale - 1);
        scale
    }
}
