//! The soak test for agents: runs the simulator's test application (the shop) under the same faults
//! as the store, while its replicas, shards and kind of replication change.
//!
//! `chatroom up` runs the simulator's checker on all events of the servers. That checker reads the
//! time from the replicated log, so additional clients check locks and leases by the wall clock
//! (`locks.rs`).

use super::client::{ask, ask_once, connect};
use super::grid::UpGrid;
use super::locks::{self, CalmClock, Contest};
use super::progress::{self, Probe};
use super::{Report, Settings, TICK, inject_faults};
use crate::lock;
use chatroom_agents::examples::fill;
use chatroom_agents::{AgentSpec, Composition};
use chatroom_agents_checker::agents::shop;
use chatroom_kit::{TIMEOUT, retry};
use fastrand::Rng;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

/// The interval between reconfigurations. The previous one may still be in progress.
const CHANGE: Duration = Duration::from_secs(1);

/// One progress probe for each agent that exists throughout the soak.
const PROBES: &[Probe] = &[
    probe("agent till\nsales"),
    probe("agent stock\ncount a"),
    probe("agent ledger\npages"),
    probe("agent locks\nlock probe 0"),
    probe("agent doors\nlock probe 0"),
    probe("agent gates\nlock probe 0"),
    probe("agent leases\nput probe 0"),
];

const fn probe(request: &'static str) -> Probe {
    Probe {
        request,
        is_success: |reply| !reply.starts_with("error"),
    }
}

/// Asks a server to change the grid's agents. The error is its reply.
fn apply(address: SocketAddr, agents: &Composition) -> Result<(), String> {
    match ask_once(address, &(agents.to_orders() + "@grid apply")) {
        Some(reply) if reply.starts_with("applied ") => Ok(()),
        reply => Err(reply.unwrap_or_else(|| "no reply".into())),
    }
}

/// Adds the agents that the lock clients compete on, and waits until they serve requests, so that
/// later reconfigurations can't delay their creation.
fn add_contested_agents(address: SocketAddr, mut shop: Composition) -> io::Result<()> {
    shop.agents.extend(locks::agents());
    let attempt = || {
        // After a lost reply the change may have been made all the same.
        let applied = apply(address, &shop);
        let limit = if applied.is_ok() { TIMEOUT } else { CHANGE };
        let served = progress::wait(&[address], PROBES, limit);
        served.map(drop).map_err(|why| applied.err().unwrap_or(why))
    };
    retry(TIMEOUT, attempt)
        .map_err(|why| io::Error::other(format!("cannot add agents for locks and leases: {why}")))
}

/// Runs the shop with its clients, changes and faults.
///
/// # Errors
/// If processes cannot be started or reached. Violations are in the report.
pub fn run(settings: &Settings) -> io::Result<Report> {
    let grid = UpGrid::start(settings, "agents")?;
    let shop = shop(settings.servers as u16);
    add_contested_agents(grid.addresses[0], shop.clone())?;
    let frames = grid.frames()?;
    let is_over = AtomicBool::new(false);
    let unanswered = AtomicU64::new(0);
    let goes_on = || !is_over.load(Ordering::Acquire);
    let mut report = Report::default();
    let verdict = Mutex::new(serde_json::Value::Null);
    let rng = |number: usize| Rng::with_seed(settings.seed ^ (number as u64 + 1) << 32);
    let calm = CalmClock::default();
    let changes = thread::scope(|scope| {
        scope.spawn(|| {
            for mut frame in frames.take_while(|_| goes_on()) {
                if let Some(judged) = frame.get_mut("j") {
                    *lock(&verdict) = judged.take();
                }
            }
        });
        for number in 0..settings.clients {
            let address = grid.addresses[number % settings.servers];
            let mut rng = rng(number);
            let shop = &shop;
            let unanswered = &unanswered;
            scope.spawn(move || {
                let mut connection = None;
                while goes_on() {
                    connection = connection.or_else(|| connect(address));
                    let answer = connection
                        .as_mut()
                        .map(|connection| ask(connection, &example(shop, &mut rng)));
                    if !matches!(answer, Some(Some(_))) {
                        unanswered.fetch_add(answer.is_some().into(), Ordering::Relaxed);
                        connection = None;
                        sleep(TICK);
                    }
                    sleep(settings.pause);
                }
            });
        }
        let operator = scope.spawn(|| {
            let mut rng = rng(settings.clients);
            let mut count = 0;
            while goes_on() {
                let agents = changed(&shop, settings.servers, &mut rng);
                let address = grid.addresses[rng.usize(..settings.servers)];
                count += u64::from(apply(address, &agents).is_ok());
                sleep(CHANGE);
            }
            count
        });
        let agents = locks::agents().into_iter().cycle().take(locks::CONTESTS);
        let start_contest = |(number, agent)| {
            let rng = rng(settings.clients + 1 + number);
            let contest = Contest {
                agent,
                addresses: &grid.addresses,
                calm: &calm,
                is_over: &is_over,
                rng,
            };
            scope.spawn(move || contest.run())
        };
        let contests: Vec<_> = agents.enumerate().map(start_contest).collect();
        let result = inject_faults(settings, &grid, PROBES, || calm.run(), &mut report);
        is_over.store(true, Ordering::Release);
        for contest in contests {
            let found = contest.join().expect("a contest does not panic");
            report.violations.extend(found.violations);
            report.locks += found.locks;
            report.leases += found.leases;
            report.overdue = report.overdue.max(found.overdue);
        }
        result.map(|()| operator.join().unwrap_or_default())
    })?;
    let verdict = lock(&verdict);
    report.changes = changes;
    report.unanswered = unanswered.into_inner();
    report.answered = verdict["explained"].as_u64().unwrap_or_default();
    if report.answered == 0 || !verdict["violation"].is_null() {
        report.violations.push(format!("the judge says {verdict}"));
    }
    if report.locks == 0 || report.leases == 0 {
        let locks = report.locks;
        let leases = report.leases;
        report.violations.push(format!(
            "{locks} locks and {leases} leases were checked: expected some of each"
        ));
    }
    Ok(report)
}

/// Returns a line that selects a random agent, followed by a random message for it. The agent
/// `copy` may not exist at the time.
fn example(shop: &Composition, rng: &mut Rng) -> String {
    let agent = &shop.agents[rng.usize(..shop.agents.len())];
    let kind = shop.types.iter().find(|kind| kind.name == agent.kind);
    let messages = kind.map_or(&[""][..], |kind| kind.messages);
    let message = messages[rng.usize(..messages.len())];
    let name = if agent.name == "ledger" && rng.bool() {
        "copy"
    } else {
        &agent.name
    };
    format!(
        "agent {name}\n{}",
        fill(message, |limit| rng.u64(..limit), "0")
    )
}

/// Returns the shop with random replicas and shards, a second ledger under chain replication, and
/// the agents that the lock clients compete on.
fn changed(shop: &Composition, servers: usize, rng: &mut Rng) -> Composition {
    let mut shop = shop.clone();
    shop.agents.push(AgentSpec {
        by_chain: true,
        ..AgentSpec::new("copy", "ledger")
    });
    shop.agents.extend(locks::agents());
    for agent in &mut shop.agents {
        agent.voters = [1, 3, 3][rng.usize(..3)];
        agent.servers = rng
            .choose_multiple(0..servers as u32, 3)
            .into_iter()
            .collect();
        agent.shards = agent.shards.map(|_| rng.u32(1..=4));
    }
    shop
}
