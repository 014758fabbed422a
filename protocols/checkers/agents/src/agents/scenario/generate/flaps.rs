//! Generates plans with flapping links, which stay up long enough for an election to begin, but
//! seldom for its winner to decide anything.

use super::{Script, VARIANT};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::generate::{END, MS, WARM_UP};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Direction, Net};
use chatroom_sim::random::Choice;

/// When the flapping begins. The grid has started by then, even over slow links.
const BEGIN: u64 = 3 * WARM_UP;
/// For how long clients go on writing after the links have settled.
const AFTERWARDS: u64 = 5_000 * MS;

impl Script {
    /// Replaces the plan's faults.
    pub(super) fn add_flaps(&mut self, choice: Choice) {
        self.plan
            .events
            .retain(|event| event.at.as_micros() < WARM_UP);
        let latency = choice.on("latency").between(23 * MS, 27 * MS);
        self.plan.net = Net {
            latency: Duration::from_micros(latency),
            ..Net::default()
        };
        // A variant may have a single voter or a chain, and then no contested elections.
        self.plan.notes.remove(VARIANT);
        let heal = BEGIN + choice.on("length").between(40_000 * MS, 60_000 * MS);
        for from in (0..self.plan.hosts).map(Host) {
            for to in (0..from.0).map(Host) {
                let choice = choice.on("link").at(from.0.into()).at(to.0.into());
                let mut at = BEGIN;
                while at < heal {
                    let both = true;
                    self.push(at, Change::Reset(Direction { from, to, both }));
                    at += choice.at(at).between(6 * latency, 14 * latency);
                }
            }
        }
        for at in (BEGIN..heal + AFTERWARDS).step_by(200 * MS as usize) {
            let choice = choice.on("write").at(at);
            let key = choice.on("key").below(100);
            self.say(at, choice, "store", &format!("cas {key} - {at}"));
        }
        let phases = &mut self.plan.phases;
        [phases.trouble, phases.heal, phases.end] =
            [heal, heal, heal + AFTERWARDS + END].map(Instant::from_micros);
    }
}
