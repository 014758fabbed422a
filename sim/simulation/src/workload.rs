//! What the clients of a [`Simulation`] send, and how long its runs last.

use crate::conflicts::{Classify, Conflicts};
use crate::simulation::{Request, Simulation};
use crate::slowness::Slowness;
use chatroom_core::{MASTERS, Protocol};
use chatroom_machine::{Duration, ListenerId};
use chatroom_sim::generate::{
    Commands, Draft, FaultModel, MS, PlanBuilder, Profile, Shares, generate, generate_for,
};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;
use std::cell::{Cell, OnceCell};

/// The client that connects after the faults have ended. Client 0 is connected throughout.
const FINAL_CLIENT: u8 = 1;
/// The first of the clients that leave without waiting for their replies.
const IMPATIENT_CLIENTS: u8 = 2;
/// How many requests the final client sends to each server.
const FINAL_REQUESTS: u64 = 4;
/// How many client 0 sends at the same time, on a connection that may have lived through faults.
const OLD_CLIENTS_REQUESTS: u64 = 2;
/// How many of 1,000 writes half of the runs keep. Frequent writes race, but each covers the damage
/// of the last.
const RARE_WRITES: u32 = 200;
/// How often a request is drawn again, at most.
const REDRAWS: u64 = 8;
/// More than a client needs to connect, or to send a request.
const CLIENT_DELAY: Duration = Duration::from_millis(100);

struct Workload<'a> {
    request: Request,
    next_id: Cell<u64>,
    faults: FaultModel,
    slowness: Slowness,
    model: Option<&'a dyn Classify>,
    /// How many of 1,000 writes are sent.
    kept_writes: u32,
    /// Draws the key of a small run.
    key: Choice,
    conflicts: OnceCell<Conflicts<'a>>,
}

impl<'a> Workload<'a> {
    fn next_id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    fn conflicts(&self) -> Option<&Conflicts<'a>> {
        let model = self.model?;
        let new = || Conflicts::new(model, self.request.clone(), self.key);
        Some(self.conflicts.get_or_init(new))
    }

    /// Draws a request, and another one in place of each write that this run drops.
    fn line(&self, choice: Choice) -> String {
        let id = self.next_id();
        let draw = |choice| (self.request)(id, choice);
        let mut line = draw(choice);
        for attempt in (0..REDRAWS).map(|index| choice.on("redraw").at(index)) {
            let is_write = |conflicts: &Conflicts<'_>| conflicts.is_write(&line);
            if attempt.on("keeps").chance(self.kept_writes)
                || !self.conflicts().is_some_and(is_write)
            {
                break;
            }
            line = draw(attempt);
        }
        line
    }
}

/// Draws `count` lines, and returns them with their newlines.
fn joined(choice: Choice, count: u64, line: impl Fn(Choice) -> String) -> Vec<u8> {
    let mut lines = String::new();
    for index in 0..count {
        lines += &line(choice.at(index));
        lines.push('\n');
    }
    lines.into_bytes()
}

pub(crate) fn draft<P: Protocol + 'static>(
    simulation: &Simulation<P>,
    seed: u64,
    profile: Profile,
) -> Draft<'_> {
    let setup = |plan: &mut Plan, _, choice: Choice| {
        simulation.slowness.draw(plan, profile, choice.on("slow"));
        Workload {
            request: simulation.request.clone(),
            next_id: Cell::new(1),
            faults: simulation.faults,
            slowness: simulation.slowness,
            model: simulation.model.as_deref(),
            kept_writes: if choice.on("rare writes").chance(500) {
                RARE_WRITES
            } else {
                1000
            },
            key: choice.on("key"),
            conflicts: OnceCell::new(),
        }
    };
    let mut draft = match simulation.servers {
        Some(count) => generate_for(count, seed, profile, setup),
        None => generate(seed, profile, setup),
    };
    let plan = &mut draft.plan;
    let patience = simulation.faults.recovery_time + simulation.slowness.allowance(plan);
    // Last until the liveness deadline.
    for event in &plan.events {
        if matches!(event.change, Change::Start(_) | Change::Say(..)) {
            let deadline = event.at + CLIENT_DELAY + patience;
            plan.phases.end = plan.phases.end.max(deadline);
        }
    }
    draft
}

impl Commands for Workload<'_> {
    const NAME: &'static str = "simulation";
    const LISTENER: ListenerId = MASTERS;
    // The core is not under test. For the same CPU time, storms and bare majorities find a protocol's own
    // bugs more often than scattered faults do, and a grid of three finds more than a larger one.
    const SHARES: Shares = Shares {
        storm: 33,
        majority: 42,
        interruptions: 15,
        three_servers: 80,
        small_work: 9,
    };

    fn faults(&self) -> FaultModel {
        self.faults
    }

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        joined(choice, count, |choice| self.line(choice))
    }

    fn small_request(&self, is_read: bool, choice: Choice) -> Vec<u8> {
        let Some(conflicts) = self.conflicts() else {
            return self.burst(0, choice, 1);
        };
        (conflicts.request(|| self.next_id(), is_read, choice) + "\n").into_bytes()
    }

    /// Adds clients that close their connection, or its sending side, with a request under way. The
    /// later ones get the connection slots of the earlier ones.
    fn add_crowd(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64, choice: Choice) {
        for number in IMPATIENT_CLIENTS..IMPATIENT_CLIENTS + 4 {
            let choice = choice.at(number.into());
            let client = Client { host, number };
            let end = (at + choice.on("end").between(2 * MS, 40 * MS)).min(builder.heal);
            let begin = end - choice.on("stay").between(MS, 2 * MS);
            builder.open(host, number, begin);
            builder.say(host, number, begin, self.burst(number, choice, 1));
            if choice.on("reads on").chance(500) {
                builder.push(end, Change::Finish(client));
            } else {
                builder.push(end, Change::Leave(client));
            }
        }
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("requests").at(host.0.into());
        for index in 0..choice.on("count").between(4, 24) {
            let at = builder.moment(choice.on("at").at(index));
            builder.say(host, 0, at, self.burst(0, choice.at(index), 2));
        }
    }

    /// Sends these requests once the servers must have recovered, so that they have no reason to
    /// refuse them.
    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("final").at(host.0.into());
        let patience = self.faults.recovery_time + self.slowness.allowance(&builder.plan);
        let at = builder.heal + 200 * MS + patience.as_micros();
        builder.open(host, FINAL_CLIENT, at);
        for (number, count) in [(FINAL_CLIENT, FINAL_REQUESTS), (0, OLD_CLIENTS_REQUESTS)] {
            // Writes are not rare here, or some runs would not show that they are possible again.
            let line = |choice| (self.request)(self.next_id(), choice);
            let requests = joined(choice.at(number.into()), count, line);
            builder.say(host, number, at + CLIENT_DELAY.as_micros(), requests);
        }
    }
}
