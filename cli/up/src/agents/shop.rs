//! The demo of `chatroom up --protocol agents`: the simulator's [`shop`], with generated traffic
//! and a checker.
//!
//! The checker needs every event in causal order, including the last ones of a killed server. So
//! all servers write each event to one shared socket before they send any message that results from
//! it.

use super::checker::Checker;
use super::shop_server::{MAX_EVENT, ShopServers};
use super::state::AgentsState;
use crate::connection::Connection;
use crate::grid::{Grid, host};
use chatroom_agents::examples::fill;
use chatroom_agents::injected_bugs::Flaw;
use chatroom_agents::{AgentsEvent, Composition, Reference};
use chatroom_agents_checker::agents::{SHOP, broken_servers, shop};
use chatroom_core::MASTERS;
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::AnySubject;
use smol::Timer;
use smol::future::{or, yield_now};
use smol::io::{AsyncWriteExt, copy, sink};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The mean interval between two generated requests, over all servers.
const TRAFFIC: Duration = Duration::from_millis(20);
/// The number of the simulated client that sends the generated requests in an exported plan, the
/// script with which the simulator repeats this run.
const CUSTOMER: u8 = 1;
/// How long to search for a simulator seed that reproduces a violation of the real servers. The
/// search appends `MORE_TRAFFIC` requests to the plan.
const SEARCH: Duration = Duration::from_secs(15);
const MORE_TRAFFIC: u64 = 50;
/// The pause before the traffic generator reconnects to a server.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);

impl Grid {
    /// Starts the checker and the traffic generators, if this grid runs the demo shop.
    pub(super) fn open_shop(self: &Rc<Self>) {
        if self.shop_servers.is_none() {
            return;
        }
        let servers = self.settings.servers;
        let reference = Reference::new(&shop(servers), servers.into(), false);
        let agents = &mut *self.agents.borrow_mut();
        agents.checker = Some(Checker::new(reference.expect("the shop has no mistakes")));
        agents.has_traffic = true;
        self.spawn(checker(Rc::clone(self)));
        (0..self.n()).for_each(|id| self.spawn(customer(Rc::clone(self), id)));
    }

    /// Adapts an exported plan to the demo shop, if this grid runs it. If the checker has caught an
    /// injected bug, searches for a seed with which the simulator fails too.
    pub(crate) async fn for_shop(&self, mut plan: Plan) -> Plan {
        let Some(&ShopServers { injected_bug, .. }) = self.shop_servers.as_ref() else {
            return plan;
        };
        let broken = injected_bug.map(|bug| ("broken", bug.name()));
        let notes = broken.into_iter().chain([SHOP]);
        plan.notes
            .extend(notes.map(|(name, value)| (name.into(), value.into())));
        let has_failed = self
            .agents
            .borrow()
            .checker
            .as_ref()
            .is_some_and(Checker::has_failed);
        let Some(injected_bug) = injected_bug.filter(|_| has_failed) else {
            return plan;
        };
        let saved = plan.clone();
        let failing = smol::unblock(move || failing(plan, injected_bug)).await;
        failing.unwrap_or_else(|| {
            let text = "the simulator does not fail with this plan: let the traffic run, and save it again";
            self.report(None, "warn", text);
            saved
        })
    }

    pub(crate) fn set_traffic(&self, is_on: bool) {
        self.agents.borrow_mut().has_traffic = is_on;
    }
}

/// Searches for a seed with which the plan fails in the simulator. Simulated timings and leaders
/// differ from the real ones, so further requests are appended to give the bug more chances.
fn failing(mut plan: Plan, injected_bug: Flaw) -> Option<Plan> {
    let shop = shop(plan.hosts);
    let end = Instant::now() + SEARCH;
    for number in 0..MORE_TRAFFIC {
        let client = customer_of(number as usize % usize::from(plan.hosts));
        let after = chatroom_machine::Duration::from_micros(number * TRAFFIC.as_micros() as u64);
        let lines = example(&shop, Choice::seed(number));
        plan.push(plan.phases.heal + after, Change::Say(client, lines.into()));
    }
    let servers = broken_servers(injected_bug);
    while servers.judge(&plan).ok()?.verdict.violation.is_none() {
        if Instant::now() > end {
            return None;
        }
        plan.seed += 1;
        let latency = Choice::seed(plan.seed).between(20, 2_000);
        let latency = chatroom_machine::Duration::from_micros(latency);
        plan.net.latency = latency;
        plan.net.jitter = latency;
    }
    Some(plan)
}

fn customer_of(id: usize) -> Client {
    Client {
        host: host(id),
        number: CUSTOMER,
    }
}

async fn checker(grid: Rc<Grid>) {
    let mut datagram = vec![0; MAX_EVENT];
    while let Some(shop_servers) = &grid.shop_servers
        && let Ok(length) = shop_servers.reader.recv(&mut datagram).await
    {
        yield_now().await;
        let agents = &mut *grid.agents.borrow_mut();
        if let Some((id, event)) = datagram[..length].split_first()
            && let Some((event, checker)) =
                AgentsEvent::from_bytes(event).zip(agents.checker.as_mut())
            && let Some(violation) = checker.observe((*id).into(), &event)
        {
            grid.report(None, "error", violation);
            // Stop the traffic, so that the exported plan ends at the violation.
            agents.has_traffic = false;
        }
    }
}

/// Sends random example requests to one server while the traffic is on, and reconnects as needed.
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
            let is_open = |agents: &AgentsState| {
                agents.has_traffic && agents.table().is_some_and(|table| table.version() > 0)
            };
            if !is_open(&grid.agents.borrow()) {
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

/// Returns two lines: one that selects a random agent, and a random example message for it.
fn example(shop: &Composition, choice: Choice) -> String {
    let mut draws = 0;
    let mut draw = |limit: u64| {
        draws += 1;
        choice.at(draws).below(limit)
    };
    let agent = &shop.agents[draw(shop.agents.len() as u64) as usize];
    let kind = shop.types.iter().find(|kind| kind.name == agent.kind);
    let messages = kind.map_or(&[""][..], |kind| kind.messages);
    let message = messages[draw(messages.len() as u64) as usize];
    format!("agent {}\n{}\n", agent.name, fill(message, draw, "0"))
}
