//! Schedules faults one after the other, with time for progress between them. Most consensus bugs
//! need several leader changes in a row while writes are in flight.

use super::draft::Tactic;
use super::faults::{Kind, crash, links};
use super::{Commands, MS, PlanBuilder, WARM_UP};
use crate::names::Host;
use crate::plan::{Change, DiskFault};
use crate::random::Choice;
use chatroom_machine::Duration;

/// How much longer the period of faults is than in other plans.
pub(super) const EXTRA_TIME: u64 = 5_000 * MS;
/// The most requests that all steady clients of a plan send together.
const MAX_REQUESTS: u64 = 600;
/// The most bytes in those requests.
const MAX_REQUEST_BYTES: usize = 32 << 10;

impl<C: Commands> PlanBuilder<'_, C> {
    /// Adds the scheduled faults of a storm, and returns the kinds that a trial run may add.
    pub(super) fn add_storm(&mut self) -> Tactic {
        let choice = self.choice.on("rounds");
        let mut kinds = self.draw_kinds(choice.on("kinds"));
        self.add_delays(choice.on("delays"));
        self.add_rounds(&kinds, choice);
        // The trial run aims only the kinds that some round has.
        let events = &self.plan.events;
        kinds.retain(|kind| events.iter().any(|event| kind.begins_with(&event.change)));
        Tactic::Strikes(kinds)
    }

    /// Returns the requests for a trial run, each with the number of its client.
    pub(super) fn steady_requests(&self) -> Vec<(u8, Vec<u8>)> {
        if self.is_small {
            return Vec::new();
        }
        let clients = (0..self.commands.steady_clients()).cycle();
        let mut room = MAX_REQUEST_BYTES;
        let request = |(index, number)| {
            let choice = self.choice.on("steady requests").at(index);
            let request = self.commands.burst(number, choice, 1);
            room = room.checked_sub(request.len())?;
            (!request.is_empty()).then_some((number, request))
        };
        (0..MAX_REQUESTS).zip(clients).filter_map(request).collect()
    }

    /// Crashes a host for good while the last requests are in flight. Later requests or its return
    /// would repair whatever the others fail to finish.
    pub(super) fn add_last_crash(&mut self, victim: Host, choice: Choice) {
        for host in (0..self.plan.hosts).map(Host) {
            let request = self.commands.burst(0, choice.at(host.0.into()), 1);
            self.say(host, 0, self.heal - 2 * MS, request);
        }
        for change in crash(victim, choice.on("fate")) {
            self.push(self.heal - MS, change);
        }
    }

    /// Leaves out some kinds of faults, so that the others repeat more often.
    fn draw_kinds(&self, choice: Choice) -> Vec<Kind> {
        let mut kinds = Kind::weighted(self.families);
        let kept = choice.on("kept").pick(&kinds).copied();
        kinds.retain(|&kind| Some(kind) == kept || choice.at(kind as u64).chance(600));
        kinds
    }

    /// Slows down disks and links until the heal. Crashes then often hit a sync in progress, and
    /// elections overlap.
    fn add_delays(&mut self, choice: Choice) {
        let hosts: Vec<_> = (0..self.plan.hosts).map(Host).collect();
        let delay = |choice: Choice| Duration::from_micros(choice.on("by").between(MS, 100 * MS));
        if self.families.crash && choice.on("disks").chance(200) {
            for &host in &hosts {
                let choice = choice.on("disk").at(host.0.into());
                if choice.chance(600) {
                    self.push(WARM_UP, Change::Disk(host, DiskFault::Slow(delay(choice))));
                }
            }
        }
        if self.families.lag && choice.on("links").chance(250) {
            for (index, link) in (0..).zip(links(&hosts, &hosts, false)) {
                let choice = choice.on("link").at(index);
                if choice.chance(500) {
                    self.push(WARM_UP, Change::Lag(link, delay(choice)));
                }
            }
        }
    }

    fn add_rounds(&mut self, kinds: &[Kind], choice: Choice) {
        let longest_rest = choice.on("pace").between(100 * MS, 1_200 * MS);
        let mut at = WARM_UP;
        for choice in (0..).map(|round| choice.at(round)) {
            at += choice.on("rest").below(longest_rest);
            let Some(kind) = choice.on("kind").pick(kinds) else {
                return;
            };
            let end = at + kind.length(choice);
            if end >= self.heal {
                return;
            }
            let fault = kind.draw(self.plan.hosts, self.any_host(choice), choice);
            for (at, change) in fault.schedule(at..end, choice) {
                self.push(at, change);
            }
            at = end;
        }
    }
}
