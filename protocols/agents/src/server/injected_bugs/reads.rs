//! Injected bugs in reads and watches.

use super::{Flaw, Flawed};
use crate::event::Cx;

impl Flawed {
    pub(super) fn inject_read_bug(&mut self, cx: &mut Cx<'_>) {
        if self.bug == Some(Flaw::StaleRead) {
            self.agents.clients().start_reads(cx);
            self.replicas()
                .for_each(|replica| replica.queries.set_index(u64::MAX, 0, 0));
        } else if self.bug == Some(Flaw::WatchNeverWoken) {
            self.replicas()
                .for_each(|replica| replica.queries.inject_lost_wakeups());
        } else if self.bug == Some(Flaw::StaleDenial) {
            let (mut clients, entities, denials) = self.agents.split();
            denials.finish(cx, &mut clients, entities, u64::MAX);
        }
    }
}
