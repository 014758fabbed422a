//! The grid of agents that the page starts: the simulator's [`shop`], with traffic and a judge.
//!
//! The judge needs every event, also the last ones of a server that is killed, and causes before their
//! effects. So all servers write their events to one socket, before they send anything that follows.

use super::judge::Judge;
use super::shop_server::{MAX_EVENT, Workshop};
use super::state::Composed;
use crate::connection::Connection;
use crate::grid::{Grid, host};
use chatroom_agents::examples::fill;
use chatroom_agents::flaws::Flaw;
use chatroom_agents::{AgentsEvent, Composition, Reference};
use chatroom_core::MASTERS;
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::AnySubject;
use chatroom_worlds::agents::{SHOP, broken_servers, shop};
use smol::Timer;
use smol::future::{or, yield_now};
use smol::io::{AsyncWriteExt, copy, sink};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The interval between two requests of the traffic, in the whole grid.
const TRAFFIC: Duration = Duration::from_millis(20);
/// The client of a plan that sends them.
const CUSTOMER: u8 = 1;
/// How long a plan is looked for that fails like the real servers, and how many requests it has more.
const SEARCH: Duration = Duration::from_secs(5);
const MORE_TRAFFIC: u64 = 50;
/// The pause before the traffic generator reconnects to a server.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);

impl Grid {
    /// Begins to judge the shop and to send it requests, if this grid is one.
    pub(super) fn open_shop(self: &Rc<Self>) {
        if self.workshop.is_none() {
            return;
        }
        let servers = self.settings.servers;
        let reference = Reference::new(&shop(servers), servers.into(), false);
        let it = &mut *self.composed.borrow_mut();
        it.judge = Some(Judge::new(reference.expect("the shop has no mistakes")));
        it.has_traffic = true;
        self.spawn(judge(Rc::clone(self)));
        (0..self.n()).for_each(|id| self.spawn(customer(Rc::clone(self), id)));
    }

    /// Returns a plan for the servers of the shop, if this grid is one: one that fails if they have.
    pub(crate) async fn for_shop(&self, mut plan: Plan) -> Plan {
        let Some(&Workshop { flaw, .. }) = self.workshop.as_ref() else {
            return plan;
        };
        let broken = flaw.map(|it| ("broken", it.name()));
        let notes = broken.into_iter().chain([SHOP]);
        plan.notes
            .extend(notes.map(|(name, value)| (name.into(), value.into())));
        let has_failed = self
            .composed
            .borrow()
            .judge
            .as_ref()
            .is_some_and(Judge::has_failed);
        let Some(flaw) = flaw.filter(|_| has_failed) else {
            return plan;
        };
        let saved = plan.clone();
        let failing = smol::unblock(move || failing(plan, flaw)).await;
        failing.unwrap_or_else(|| {
            let text = "the simulator does not fail with this plan: let the traffic run, and save it again";
            self.report(None, "warn", text);
            saved
        })
    }

    pub(crate) fn set_traffic(&self, is_on: bool) {
        self.composed.borrow_mut().has_traffic = is_on;
    }
}

/// Returns the plan with a seed for which it fails. Simulated servers have other timings and leaders than
/// the real ones had, so the traffic also goes on for a while.
fn failing(mut plan: Plan, flaw: Flaw) -> Option<Plan> {
    let (shop, end) = (shop(plan.hosts), Instant::now() + SEARCH);
    for number in 0..MORE_TRAFFIC {
        let client = customer_of(number as usize % usize::from(plan.hosts));
        let after = chatroom_machine::Duration::from_micros(number * TRAFFIC.as_micros() as u64);
        let lines = example(&shop, Choice::seed(number));
        plan.push(plan.phases.heal + after, Change::Say(client, lines.into()));
    }
    let servers = broken_servers(flaw);
    while servers.judge(&plan).ok()?.verdict.violation.is_none() {
        if Instant::now() > end {
            return None;
        }
        plan.seed += 1;
        let latency = Choice::seed(plan.seed).between(20, 2_000);
        let latency = chatroom_machine::Duration::from_micros(latency);
        (plan.net.latency, plan.net.jitter) = (latency, latency);
    }
    Some(plan)
}

fn customer_of(id: usize) -> Client {
    Client {
        host: host(id),
        number: CUSTOMER,
    }
}

async fn judge(grid: Rc<Grid>) {
    let mut datagram = vec![0; MAX_EVENT];
    while let Some(workshop) = &grid.workshop
        && let Ok(length) = workshop.reader.recv(&mut datagram).await
    {
        yield_now().await;
        let it = &mut *grid.composed.borrow_mut();
        if let Some((id, event)) = datagram[..length].split_first()
            && let Some((event, judge)) = AgentsEvent::from_bytes(event).zip(it.judge.as_mut())
            && let Some(violation) = judge.observe((*id).into(), &event)
        {
            grid.report(None, "error", violation);
            // The plan should end here.
            it.has_traffic = false;
        }
    }
}

/// Sends the examples of the agents to one server, while the traffic is on.
async fn customer(grid: Rc<Grid>, id: usize) {
    loop {
        if let Ok(connection) = grid.connect(id).await {
            // The trace shows what became of the requests.
            let _ = buy(&grid, id, connection).await;
        }
        Timer::after(REDIAL_PAUSE).await;
    }
}

async fn buy(grid: &Grid, id: usize, (reads, mut writes): Connection) -> io::Result<u64> {
    let client = customer_of(id);
    grid.record_action(Change::Open(client, MASTERS));
    let shop = shop(grid.settings.servers);
    let asking = async {
        loop {
            Timer::after(TRAFFIC * grid.n() as u32).await;
            let is_open = |it: &Composed| {
                it.has_traffic && it.table().is_some_and(|table| table.version() > 0)
            };
            if !is_open(&grid.composed.borrow()) {
                continue;
            }
            let lines = example(&shop, Choice::seed(grid.micros() as u64));
            if !grid.record_action(Change::Say(client, lines.clone().into())) {
                grid.set_traffic(false);
            }
            writes.write_all(lines.as_bytes()).await?;
        }
    };
    or(copy(reads, sink()), asking).await
}

/// Returns any message to any agent, after the line that chooses it.
fn example(shop: &Composition, choice: Choice) -> String {
    let mut draws = 0;
    let mut draw = |limit: u64| {
        draws += 1;
        choice.at(draws).below(limit)
    };
    let agent = &shop.agents[draw(shop.agents.len() as u64) as usize];
    let kind = shop.types.iter().find(|it| it.name == agent.kind);
    let messages = kind.map_or(&[""][..], |it| it.messages);
    let message = messages[draw(messages.len() as u64) as usize];
    format!("agent {}\n{}\n", agent.name, fill(message, draw, "0"))
}
