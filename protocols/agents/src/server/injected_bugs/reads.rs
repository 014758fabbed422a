//! Injected bugs in reads and watches.

use super::{Defect, Flawed};
use crate::event::Cx;

impl Flawed {
    pub(super) fn inject_read_bug(&mut self, cx: &mut Cx<'_>) {
        if self.defect == Some(Defect::StaleRead) {
            self.agents.clients().start_reads(cx);
            self.replicas()
                .for_each(|replica| replica.queries.set_index(u64::MAX, 0, 0));
        } else if self.defect == Some(Defect::WatchNeverWoken) {
            self.replicas()
                .for_each(|replica| replica.queries.inject_lost_wakeups());
        } else if self.defect == Some(Defect::StaleDenial) {
            let (mut clients, entities, denials) = self.agents.split();
            denials.finish(cx, &mut clients, entities, u64::MAX);
        }
    }
}
