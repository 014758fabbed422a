//! Faults during the warm-up, which meet the first handshakes, elections and writes.

use super::faults::{Kind, links};
use super::messages::message_fault;
use super::{Commands, MS, PlanBuilder, WARM_UP};
use crate::names::Host;
use crate::plan::Change;

impl<C: Commands> PlanBuilder<'_, C> {
    /// Adds a few faults to some plans. They are over when the schedule's own faults begin.
    pub(super) fn add_early_faults(&mut self, has_message_faults: bool) {
        let choice = self.choice.on("early faults");
        if !self.faults.early_faults || !choice.chance(150) {
            return;
        }
        let mut kinds = Kind::weighted(self.families);
        // A shutdown may outlast the warm-up.
        kinds.retain(|kind| *kind != Kind::Stop);
        for choice in (0..choice.on("count").between(1, 3)).map(|index| choice.at(index)) {
            let Some(kind) = choice.on("kind").pick(&kinds) else {
                break;
            };
            let victim = self.any_host(choice);
            let mut events = self.plan.events.iter();
            let start = events.find(|event| event.change == Change::Start(victim));
            let start = start.map_or(0, |event| event.at.as_micros());
            // Anything from within the first sync to after the first election.
            let begin = start + choice.on("after").below(MS << choice.on("scale").below(10));
            let end = (begin + kind.length(choice)).min(WARM_UP - 1);
            let fault = kind.draw(self.plan.hosts, victim, choice);
            for (at, change) in fault.schedule(begin..end, choice) {
                self.push(at, change);
            }
        }
        let hosts: Vec<_> = (0..self.plan.hosts).map(Host).collect();
        for (index, link) in (0..).zip(links(&hosts, &hosts, false)) {
            let choice = choice.on("first message").at(index);
            if has_message_faults && choice.chance(500) {
                self.push(0, message_fault(link.from, link.to, choice));
            }
        }
    }
}
