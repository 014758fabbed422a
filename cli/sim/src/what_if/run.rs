//! Sends recorded requests to a simulated grid.
//!
//! Requests keep their recorded spacing. A request also waits for every reply that preceded it in
//! the recording, so a slower simulation preserves the order that clients observed.

use super::ids::Ids;
use super::input::{Dialogue, Request, extend};
use super::syntax;
use chatroom_agents::AgentsEvent;
use chatroom_agents_checker::agents::AgentServers;
use chatroom_core::{ErrorCode, MASTERS, NodeEvent};
use chatroom_host::failure::Failure;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_sim::engine::Engine;
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, CrashMode, Direction, DiskFault, MAX_MOMENT, Plan};
use chatroom_sim::subject::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The time for the servers to start.
const START: Duration = Duration::from_millis(2_000);
/// How long a fault lasts: longer than a server lets clients wait for an agent without a majority.
const OUTAGE: Duration = Duration::from_millis(3_000);
/// How long a client waits for a reply. The server times out earlier, unless the agent sends no
/// reply to this request.
const REPLY_TIMEOUT: Duration = Duration::from_millis(40_000);
/// The latency of links, and how often a client that waits looks for its reply.
const LATENCY: Duration = Duration::from_micros(100);
/// The maximum number of simulated clients per server, which is below the server's limit. An idle
/// client is replaced when a new one is needed.
const CLIENTS: u8 = 24;

/// A fault that is injected halfway through the requests.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Crash(u16),
    Cut(u16),
    Power,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash(id) => write!(f, "server {id} crashes"),
            Self::Cut(id) => write!(f, "server {id} is cut off"),
            Self::Power => f.write_str("all servers lose power"),
        }
    }
}

impl Fault {
    /// Returns the changes that inject this fault, each paired with its repair.
    fn changes(self, hosts: u16) -> Vec<(Change, Change)> {
        let all = (0..hosts).map(Host);
        let cut = |from, to| {
            let both = true;
            let link = Direction { from, to, both };
            (Change::Cut(link), Change::Mend(link))
        };
        let power = |host| (Change::Disk(host, DiskFault::PowerCut), Change::Start(host));
        match self {
            Self::Crash(id) => vec![(
                Change::Kill(Host(id), CrashMode::Fin),
                Change::Start(Host(id)),
            )],
            Self::Cut(id) => all
                .filter(|peer| peer.0 != id)
                .map(|peer| cut(Host(id), peer))
                .collect(),
            Self::Power => all.map(power).collect(),
        }
    }
}

/// Returns the reason in a reply of the form `error CODE REASON`.
fn coded_reason(reply: &str) -> Option<&str> {
    Some(ErrorCode::split(reply.strip_prefix("error ")?)?.1)
}

/// What happened in a simulated grid.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// For each request: the length of `handled` when its reply arrived, and the reply.
    replies: Vec<Option<(usize, String)>>,
    /// Every message that took effect, in order, as (agent, message).
    handled: Vec<(Arc<str>, String)>,
    /// The agents that lost their state, each with the length that `handled` had then.
    lost: Vec<(usize, Arc<str>)>,
    /// For each bucket (one instance of an agent's state): its epochs, of which a new one begins
    /// whenever the state is lost, and the number of messages in each.
    epochs: BTreeMap<(Arc<str>, u16), BTreeMap<u64, u64>>,
    dialogues: BTreeMap<Client, Dialogue>,
    /// The requests that may still be answered.
    open: BTreeSet<usize>,
    up: BTreeSet<Host>,
    ids: Ids,
}

impl Replies {
    pub(super) fn text(&self, request: usize) -> Option<&str> {
        self.replies[request].as_ref().map(|(_, text)| &**text)
    }

    /// Returns the messages that had taken effect when a request was answered, as (agent, message).
    pub(super) fn before(&self, request: usize) -> &[(Arc<str>, String)] {
        &self.handled[..self.replies[request]
            .as_ref()
            .map_or(0, |(count, _)| *count)]
    }

    /// Returns the agents that had lost their state when `request` was answered.
    pub(super) fn lost_before(&self, request: usize) -> impl Iterator<Item = &str> {
        let end = self.before(request).len();
        let lost = self.lost.iter().take_while(move |(at, _)| *at < end);
        lost.map(|(_, agent)| &**agent)
    }

    /// Stops waiting for a request, and gives its reply the ids and the spelling of the recording.
    fn close(&mut self, index: usize, request: &Request) {
        self.open.remove(&index);
        if let (Some((_, replayed)), Some((_, recorded))) =
            (&mut self.replies[index], &request.reply)
        {
            if request.is_framed {
                *replayed = syntax::as_if_framed(replayed);
            }
            *replayed = self.ids.learn(replayed, recorded);
            // The code of a store's error depends on the release and on the session's header.
            if coded_reason(replayed).is_some_and(|reason| Some(reason) == coded_reason(recorded)) {
                replayed.clone_from(recorded);
            }
        }
    }

    /// Forgets the clients that match `is_meant`, and stops waiting for their replies.
    fn disconnect(&mut self, is_meant: impl Fn(&Client) -> bool) {
        let meant = self.dialogues.iter().filter(|(client, _)| is_meant(client));
        for request in meant.flat_map(|(_, dialogue)| dialogue.waiting.iter().flatten()) {
            self.open.remove(request);
        }
        self.dialogues.retain(|client, _| !is_meant(client));
    }
}

impl<M: Machine<Event = NodeEvent<AgentsEvent>>> LineObserver<M> for Replies {
    fn client_received(
        &mut self,
        _: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        if let Some(request) = self
            .dialogues
            .get_mut(&client)
            .and_then(|dialogue| dialogue.pair(&line))
        {
            extend(&mut self.replies[request], self.handled.len(), &line);
            self.open.remove(&request);
        }
        Ok(())
    }

    fn observe(
        &mut self,
        _: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if let Event::Started { who } = event {
            self.up.insert(who.host);
        } else if let Event::Ended { who, .. } = event {
            self.up.remove(&who.host);
            self.disconnect(|client| client.host == who.host);
        } else if let Event::ClientLost { client, .. } = event {
            self.disconnect(|other| other == client);
        } else if let Event::Emitted { event, .. } = event
            && let NodeEvent::Protocol(AgentsEvent::Handled {
                agent, observed, ..
            }) = event
        {
            let bucket = (Arc::clone(agent), observed.bucket);
            let epochs = self.epochs.entry(bucket).or_default();
            if !epochs.is_empty() && !epochs.contains_key(&observed.epoch) {
                self.lost.push((self.handled.len(), Arc::clone(agent)));
            }
            let next = epochs.entry(observed.epoch).or_default();
            if observed.index >= *next {
                *next = observed.index + 1;
                let message = String::from_utf8_lossy(&observed.message).into_owned();
                self.handled.push((Arc::clone(agent), message));
            }
        }
        Ok(())
    }
}

/// The clients of a simulated grid.
struct Clients<'a> {
    engine: Engine<'a, ByLine<Replies>>,
    hosts: u16,
    /// The recorded connection that each simulated client replays.
    connections: BTreeMap<Client, usize>,
    /// When the fault ends, and how.
    recovery: Option<(Instant, Vec<Change>)>,
}

impl Clients<'_> {
    fn with<T>(&mut self, look: impl FnOnce(&mut Replies) -> T) -> T {
        look(self.engine.observer().observer())
    }

    /// Lets time pass. Returns false if the run is over.
    fn run_until(&mut self, at: Instant) -> bool {
        if let Some((due, changes)) = self.recovery.take_if(|(due, _)| *due <= at) {
            self.engine.run_until(due);
            changes.iter().for_each(|change| self.engine.apply(change));
        }
        self.engine.run_until(at)
    }

    /// Advances the simulation while `holds` is true. Returns false on a timeout, or if the run is
    /// over.
    fn wait_while(&mut self, holds: impl Fn(&Replies) -> bool) -> bool {
        let mut now = self.engine.now();
        let end = now + REPLY_TIMEOUT;
        while self.with(|replies| holds(replies)) {
            now = now + LATENCY;
            if now > end || !self.run_until(now) {
                return false;
            }
        }
        true
    }

    fn wait_for(&mut self, index: usize, request: &Request) {
        self.wait_while(|replies| replies.open.contains(&index));
        self.with(|replies| replies.close(index, request));
    }

    /// Returns the client for a request. Like our own clients, one whose server is down uses the
    /// next.
    fn connect(&mut self, request: &Request) -> Client {
        let connected =
            self.with(|replies| replies.dialogues.keys().copied().collect::<BTreeSet<_>>());
        self.connections
            .retain(|client, _| connected.contains(client));
        let mut connections = self.connections.iter();
        if let Some((client, _)) =
            connections.find(|(_, connection)| **connection == request.connection)
        {
            return *client;
        }
        self.wait_while(|replies| replies.up.is_empty());
        let home = Host((request.server % u32::from(self.hosts)) as u16);
        let host = self.with(|replies| replies.up.range(home..).chain(&replies.up).next().copied());
        let host = host.unwrap_or(home);
        let all = || (0..CLIENTS).map(|number| Client { host, number });
        let free = |replies: &Replies| {
            let mut idle = all().filter(|client| {
                let dialogue = replies.dialogues.get(client);
                dialogue.is_none_or(|dialogue| dialogue.waiting.is_empty())
            });
            let unused = all().find(|client| !replies.dialogues.contains_key(client));
            unused.or_else(|| idle.next())
        };
        self.wait_while(|replies| free(replies).is_none());
        let client = self
            .with(|replies| free(replies))
            .unwrap_or(Client { host, number: 0 });
        self.with(|replies| replies.disconnect(|other| *other == client));
        self.engine.apply(&Change::Open(client, MASTERS));
        self.connections.insert(client, request.connection);
        if request.has_codes {
            self.say(client, None, "codes\n".into());
        }
        client
    }

    /// Sends `lines`, which get exactly one reply. `request` is the index of the recorded request
    /// that they replay, if any.
    fn say(&mut self, client: Client, request: Option<usize>, lines: String) {
        self.with(|replies| {
            let dialogue = replies.dialogues.entry(client).or_default();
            dialogue.waiting.push_back(request);
            replies.open.extend(request);
        });
        self.engine.apply(&Change::Say(client, lines.into()));
    }

    fn begin(&mut self, fault: Fault) {
        let (begin, end): (Vec<_>, _) = fault.changes(self.hosts).into_iter().unzip();
        begin.iter().for_each(|change| self.engine.apply(change));
        self.recovery = Some((self.engine.now() + OUTAGE, end));
    }
}

/// Sends all requests to new servers, and returns what they reply.
pub(super) fn replay(
    servers: &AgentServers,
    hosts: u16,
    requests: &[Request],
    fault: Option<Fault>,
) -> Result<Replies, Failure> {
    let failure = |why: String| {
        let hint = "`grid check FILE --simulate 60s` looks for a small plan that shows it";
        Failure::denied(format!("the simulated grid failed: {why}"), hint)
    };
    let mut plan = Plan::new(0, hosts, Instant::from_micros(MAX_MOMENT));
    plan.net.latency = LATENCY;
    plan.net.jitter = Duration::ZERO;
    // Requests that were sent one after the other arrive in that order.
    plan.net.client_jitter = Duration::ZERO;
    (0..hosts).for_each(|id| plan.push(Instant::ZERO, Change::Start(Host(id))));
    let (world, _) = servers
        .prepare(&plan)
        .map_err(|error| failure(error.to_string()))?;
    let replies = Replies {
        replies: vec![None; requests.len()],
        ..Replies::default()
    };
    let mut clients = Clients {
        engine: Engine::new(&world, &plan, ByLine::new(replies)),
        hosts,
        connections: BTreeMap::new(),
        recovery: None,
    };
    // The requests that were sent, by the time of their recorded replies.
    let mut awaited = BTreeSet::<(u64, usize)>::new();
    let mut last = (
        requests.first().map_or(0, |first| first.at),
        Instant::ZERO + START,
    );
    for (index, request) in requests.iter().enumerate() {
        while let Some((_, earlier)) = awaited.first().copied().filter(|(at, _)| *at < request.at) {
            awaited.pop_first();
            clients.wait_for(earlier, &requests[earlier]);
        }
        let due = last.1 + Duration::from_micros(request.at - last.0);
        clients.run_until(due.max(clients.engine.now()));
        if let Some(fault) = fault.filter(|_| index == requests.len() / 2) {
            clients.begin(fault);
        }
        let client = clients.connect(request);
        let choice = request
            .agent
            .as_ref()
            .map(|agent| format!("agent {agent}\n"));
        let message = clients.with(|replies| replies.ids.to_replayed(&request.message));
        let lines = format!("{}{message}\n", choice.unwrap_or_default());
        if request.is_one_way {
            clients.engine.apply(&Change::Say(client, lines.into()));
        } else {
            clients.say(client, Some(index), lines);
        }
        awaited.extend(request.reply.as_ref().map(|(at, _)| (*at, index)));
        last = (request.at, clients.engine.now());
    }
    for (_, index) in awaited {
        clients.wait_for(index, &requests[index]);
    }
    let mut outcome = clients.engine.finish();
    match outcome.violation {
        Some(violation) => Err(failure(violation.text)),
        None => Ok(std::mem::take(outcome.observer.observer())),
    }
}
