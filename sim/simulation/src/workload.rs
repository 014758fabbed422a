//! What the clients of a [`Simulation`] send, and how long its runs last.

use crate::conflicts::{Classify, Conflicts};
use crate::simulation::{FaultModel, Request, Simulation};
use chatroom_core::{MASTERS, Protocol};
use chatroom_machine::{Duration, ListenerId};
use chatroom_sim::generate::{Commands, MS, PlanBuilder, Profile, generate, generate_for};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;
use std::cell::{Cell, OnceCell};

/// The client that connects after the faults have ended. Client 0 sends requests until then.
const FINAL_CLIENT: u8 = 1;
/// The first of the clients that leave without waiting for their replies.
const IMPATIENT_CLIENTS: u8 = 2;
/// How many requests the final client sends to each server.
const FINAL_REQUESTS: u64 = 4;
/// More than a client needs to connect, or to send a request.
const CLIENT_DELAY: Duration = Duration::from_millis(100);

struct Workload<'a> {
    request: Request,
    next_id: Cell<u64>,
    has_volumes: bool,
    can_resize: bool,
    recovery_time: Duration,
    faults: FaultModel,
    has_early_faults: bool,
    model: Option<&'a dyn Classify>,
    /// Draws the key of a small run.
    key: Choice,
    conflicts: OnceCell<Conflicts<'a>>,
}

impl Workload<'_> {
    fn next_id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }
}

pub(crate) fn plan<P: Protocol + 'static>(
    simulation: &Simulation<P>,
    seed: u64,
    profile: Profile,
) -> Plan {
    let recovery_time = simulation.recovery_time;
    let setup = |_: &mut Plan, _, choice: Choice| Workload {
        request: simulation.request.clone(),
        next_id: Cell::new(1),
        has_volumes: !P::VOLUMES.is_empty(),
        can_resize: P::RESIZES,
        recovery_time,
        faults: simulation.faults,
        has_early_faults: simulation.has_early_faults(),
        model: simulation.model.as_deref(),
        key: choice.on("key"),
        conflicts: OnceCell::new(),
    };
    let mut plan = match simulation.servers {
        Some(count) => generate_for(count, seed, profile, setup),
        None => generate(seed, profile, setup),
    };
    // Last until the liveness deadline.
    for event in &plan.events {
        if matches!(event.change, Change::Start(_) | Change::Say(..)) {
            let deadline = event.at + CLIENT_DELAY + recovery_time;
            plan.phases.end = plan.phases.end.max(deadline);
        }
    }
    plan
}

impl Commands for Workload<'_> {
    const NAME: &'static str = "simulation";
    const LISTENER: ListenerId = MASTERS;
    const SMALL_RUNS: u8 = 40;

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let line = |index| (self.request)(self.next_id(), choice.at(index)) + "\n";
        (0..count).map(line).collect::<String>().into_bytes()
    }

    fn small_request(&self, is_read: bool, choice: Choice) -> Vec<u8> {
        let Some(model) = self.model else {
            return self.burst(0, choice, 1);
        };
        let new = || Conflicts::new(model, self.request.clone(), self.key);
        let conflicts = self.conflicts.get_or_init(new);
        (conflicts.request(|| self.next_id(), is_read, choice) + "\n").into_bytes()
    }

    fn tolerates_early_faults(&self) -> bool {
        self.has_early_faults
    }

    fn has_volumes(&self) -> bool {
        self.has_volumes
    }

    fn can_resize(&self) -> bool {
        self.can_resize
    }

    fn tolerated_disk_losses(&self) -> u8 {
        self.faults.lost_disks
    }

    fn tolerated_outages(&self) -> Option<u16> {
        self.faults.most_down
    }

    fn needed_servers(&self, hosts: u16) -> u16 {
        self.faults.needed_servers(hosts)
    }

    fn tolerates_unreliable_messages(&self) -> bool {
        self.faults.has_unreliable_messages
    }

    fn recovery_time(&self) -> Duration {
        self.recovery_time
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
        let at = builder.heal + 200 * MS + self.recovery_time.as_micros();
        let requests = self.burst(FINAL_CLIENT, choice, FINAL_REQUESTS);
        builder.open(host, FINAL_CLIENT, at);
        builder.say(host, FINAL_CLIENT, at + CLIENT_DELAY.as_micros(), requests);
    }
}
