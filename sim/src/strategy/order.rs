//! Varies the order in which the messages and requests of a calm plan arrive.
//!
//! The period of faults is divided into rounds. The requests of a round move to its beginning,
//! where they race each other, and some links are held or delayed while the servers process the
//! requests. Everything has arrived by the end of the round, so delays never add up. Times are in
//! microseconds.

use crate::generate::MS;
use crate::names::{Client, Host};
use crate::plan::{Change, Direction, Plan};
use crate::random::Choice;
use chatroom_machine::{Duration, Instant};
use std::collections::BTreeSet;
use std::ops::Range;

/// The longest delay. With the heartbeat interval and the jitter, it stays below the default
/// suspicion timeout.
const MAX_DELAY: u64 = 400 * MS;
/// The most rounds, which bounds the size of a plan.
const MAX_ROUNDS: u64 = 32;

/// Returns `plan` with concurrent requests and delayed links.
pub(super) fn vary(mut plan: Plan) -> Result<Plan, String> {
    let Some(rounds) = Rounds::draw(&plan) else {
        return Err(format!(
            "the calm plan of seed {} leaves no time to reorder messages: expected `trouble` ({}) to \
             be later than `warm_up` ({})",
            plan.seed, plan.phases.trouble, plan.phases.warm_up
        ));
    };
    // Requests that move to the same moment must keep their order.
    plan.events.sort_by_key(|event| event.at);
    rounds.gather_requests(&mut plan);
    rounds.delay_links(&mut plan);
    plan.events.sort_by_key(|event| event.at);
    Ok(plan)
}

/// Counts the hosts that miss the warm-up, and the links that are held for too long. The shrinker
/// creates these when it removes a start or a release.
pub(super) fn outages(plan: &Plan) -> usize {
    let happens = |change: Change, from: Instant, to: Instant| {
        let mut events = plan.events.iter();
        events.any(|event| event.change == change && (from..=to).contains(&event.at))
    };
    let absent = (0..plan.hosts).filter(|&host| {
        !happens(
            Change::Start(Host(host)),
            Instant::ZERO,
            plan.phases.warm_up,
        )
    });
    let stuck = plan.events.iter().filter(|event| {
        let latest = event.at + Duration::from_micros(MAX_DELAY);
        matches!(event.change, Change::Clog(link) if !happens(Change::Unclog(link), event.at, latest))
    });
    absent.count() + stuck.count()
}

struct Rounds {
    period: Range<u64>,
    length: u64,
    choice: Choice,
}

impl Rounds {
    fn draw(plan: &Plan) -> Option<Self> {
        let choice = Choice::seed(plan.seed).on("order");
        let begin = plan.phases.warm_up.as_micros();
        let span = plan.phases.trouble.as_micros().saturating_sub(begin);
        let wanted = choice.on("length").between(150 * MS, 4 * MAX_DELAY);
        let count = (span / wanted).clamp(1, MAX_ROUNDS);
        let length = span / count;
        (length > 0).then_some(Self {
            period: begin..begin + count * length,
            length,
            choice,
        })
    }

    /// Draws a time of at most a third of a round. Short times are the most likely, since a race is
    /// often decided within one message's latency.
    fn time(&self, choice: Choice) -> u64 {
        let most = MAX_DELAY.min(self.length / 3);
        choice.below(most >> choice.on("scale").below(6))
    }

    fn gather_requests(&self, plan: &mut Plan) {
        // A request that moved past a reconnection could be lost, so such a client keeps its times.
        let unsteady: BTreeSet<Client> = plan
            .events
            .iter()
            .filter(|event| self.period.contains(&event.at.as_micros()))
            .filter(|event| !matches!(event.change, Change::Say(..)))
            .filter_map(|event| event.change.client())
            .collect();
        for event in &mut plan.events {
            let at = event.at.as_micros();
            if let Change::Say(client, _) = event.change
                && self.period.contains(&at)
                && !unsteady.contains(&client)
            {
                let elapsed = (at - self.period.start) % self.length;
                let begin = at - elapsed;
                let choice = self.choice.on("requests").at(begin);
                let spread = self.time(choice.on("spread"));
                let own = choice.at(client.host.0.into()).at(client.number.into());
                let offset = own.below(spread) + elapsed * spread / self.length;
                event.at = Instant::from_micros(begin + offset);
            }
        }
    }

    fn delay_links(&self, plan: &mut Plan) {
        // With many hosts, a round still disturbs only a few links.
        let hosts = u64::from(plan.hosts);
        let most = self.choice.on("links").between(1, 2 * hosts);
        let mut begin = self.period.start;
        while begin < self.period.end {
            let choice = self.choice.on("delays").at(begin);
            let link = |nth| {
                let host = |end| Host(choice.at(nth).on(end).below(hosts) as u16);
                Direction {
                    from: host("from"),
                    to: host("to"),
                    both: false,
                }
            };
            let links: BTreeSet<_> = (0..most).map(link).collect();
            for link in links.into_iter().filter(|link| link.from != link.to) {
                let choice = choice.at(link.from.0.into()).at(link.to.0.into());
                self.delay(plan, link, begin, choice);
            }
            begin += self.length;
        }
    }

    /// Holds a link or makes it lag, in the round that starts at `round`.
    fn delay(&self, plan: &mut Plan, link: Direction, round: u64, choice: Choice) {
        let mut begin = round;
        // A later beginning lets the first steps of an exchange through.
        if choice.on("is late").chance(500) {
            begin += self.time(choice.on("begin"));
        }
        let end = begin + self.time(choice.on("end"));
        let (fault, repair) = if choice.on("is held").chance(600) {
            (Change::Clog(link), Change::Unclog(link))
        } else {
            let lag = Duration::from_micros(self.time(choice.on("lag")));
            (Change::Lag(link, lag), Change::Lag(link, Duration::ZERO))
        };
        plan.push(Instant::from_micros(begin), fault);
        plan.push(Instant::from_micros(end), repair);
    }
}
