//! The grid of agents that the page starts: the simulator's [`shop`], with traffic and a judge.
//!
//! The judge needs every event, also the last ones of a server that is killed, and causes before their
//! effects. So all servers write their events to one socket, before they send anything that follows.

use super::judge::Judge;
use crate::connection::Connection;
use crate::grid::{Grid, host};
use chatroom_agents::examples::fill;
use chatroom_agents::flaws::{Flaw, Flawed, Options};
use chatroom_agents::{Agents, AgentsEvent, Composition, Reference};
use chatroom_core::{Config, MASTERS, Node, Protocol};
use chatroom_serve::Serve;
use chatroom_serve::failure::Failure;
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::AnySubject;
use chatroom_worlds::agents::{SHOP, broken_servers, shop};
use rustix::io::Errno;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};
use smol::future::{or, yield_now};
use smol::io::{AsyncWriteExt, copy, sink};
use smol::{Async, Timer};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The first argument with which the page starts its own program as a server of the shop.
pub const SERVE_SHOP: &str = "serve-shop";
/// The largest event in bytes. Those of the shop have at most a client's line, or the table.
const MAX_EVENT: usize = 256 << 10;
/// The interval between two requests of the traffic, in the whole grid.
const TRAFFIC: Duration = Duration::from_millis(20);
/// The client of a plan that sends them.
const CUSTOMER: u8 = 1;
/// How long a plan is looked for that fails like the real servers, and how many requests it has more.
const SEARCH: Duration = Duration::from_secs(5);
const MORE_TRAFFIC: u64 = 50;

/// What the servers of the shop share.
#[derive(Debug)]
pub(crate) struct Workshop {
    pub(crate) flaw: Option<Flaw>,
    /// The ends of the socket for events. Each datagram has the id of a server, and its event.
    writer: UnixDatagram,
    reader: Async<UnixDatagram>,
}

impl Workshop {
    pub(crate) fn new(flaw: Option<Flaw>) -> io::Result<Self> {
        let (writer, reader) = UnixDatagram::pair()?;
        set_socket_send_buffer_size(&writer, MAX_EVENT)?;
        set_socket_recv_buffer_size(&reader, MAX_EVENT)?;
        let reader = Async::new(reader)?;
        Ok(Self {
            flaw,
            writer,
            reader,
        })
    }

    /// Makes a command run a server of the shop, once it has the options of `serve`.
    pub(crate) fn prepare(&self, command: &mut Command, state: &Path, id: usize) -> io::Result<()> {
        command.args([SERVE_SHOP, self.flaw.map_or("", Flaw::name)]);
        command.arg(state.join(id.to_string()));
        command.stdout(OwnedFd::from(self.writer.try_clone()?));
        Ok(())
    }
}

/// Runs a server of the shop, with the arguments after [`SERVE_SHOP`]: the name of a flaw or an empty
/// text, its directory, and the options of `serve`.
///
/// # Errors
/// The arguments are wrong, or the system denied a resource.
pub fn serve_shop(mut arguments: impl Iterator<Item = String>) -> Result<ExitCode, Failure> {
    let flaw = arguments.next().unwrap_or_default();
    let state = arguments.next().map(PathBuf::from);
    let options: Vec<_> = arguments.collect();
    let id = options.first().and_then(|id| id.parse().ok()).unwrap_or(0);
    let serve = Serve::of(options)?;
    match Flaw::ALL.iter().copied().find(|it| it.name() == flaw) {
        None => run::<Agents>(&serve, id, state, |composition| composition),
        flaw => run::<Flawed>(&serve, id, state, |composition| Options {
            composition,
            flaw,
        }),
    }
}

fn run<P: Protocol<Event = AgentsEvent>>(
    serve: &Serve,
    id: u8,
    state: Option<PathBuf>,
    options: impl FnOnce(Composition) -> P::Options,
) -> Result<ExitCode, Failure>
where
    Node<P>: Send,
{
    let make = |id, servers, incarnation| {
        let mut config = Config::new(id, servers);
        (config.incarnation, config.observe) = (incarnation, true);
        config.protocol = options(shop(servers as u16));
        Node::<P>::new(config)
    };
    serve.run_tapped(state, make, move |event| {
        let Some(event) = event.to_bytes() else {
            return;
        };
        let datagram = [&[id], &*event].concat();
        // Linux waits for room, macOS does not. After any other error the page is gone.
        while let Err(Errno::INTR | Errno::NOBUFS) = rustix::io::write(io::stdout(), &datagram) {
            std::thread::yield_now();
        }
    })
}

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
        Timer::after(super::AGAIN).await;
    }
}

async fn buy(grid: &Grid, id: usize, (reads, mut writes): Connection) -> io::Result<u64> {
    let client = customer_of(id);
    grid.record_action(Change::Open(client, MASTERS));
    let shop = shop(grid.settings.servers);
    let asking = async {
        loop {
            Timer::after(TRAFFIC * grid.n() as u32).await;
            let is_open = |it: &super::Composed| {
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
