//! A reference model for checking a grid: some single order of messages must explain everything
//! that clients and agents received.
//!
//! The replicas' logs supply that order, so no search is needed and the work is linear in the
//! number of messages. The model runs its own copy of each agent on the messages that replicas
//! report, and so learns which messages and replies must follow.
//!
//! The server image and `./build --lab` leave this module out.

mod progress;
mod reads;
mod retries;

pub use progress::{Dependency, Pending};

use crate::agent::{Address, BucketAddress, Origin, Output, Turn};
use crate::agent_type::AnyAgent;
use crate::composition::{Composition, Mistake};
use crate::directory::{Agent, Directory};
use crate::event::{AgentsEvent, Observed};
use crate::keys::{GroupId, hash};
use crate::probe::Probe;
use crate::reply::NO_LINES;
use crate::settings::Settings;
use crate::table::Table;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Duration};
use chatroom_store::replica::sessions::RequestId;
use retries::{Retries, RetryKey};

/// How many recent messages from each bucket to each other one the model keeps even after delivery,
/// and how many past states of a key bucket it keeps to check local reads.
const KEPT: u64 = 1_000;

/// A reference model that checks a grid's behaviour by running the agents' own code.
///
/// Enable [`Config::observe`](chatroom_core::Config::observe) on all servers, and pass all their
/// events to [`observe`](Self::observe) in causal order. The caller gives each event a step number,
/// by which a [`Fault`] refers to it.
#[derive(Debug)]
pub struct Reference {
    /// The latest version of the placement table that any server has.
    directory: Arc<Directory>,
    /// Every table version, with the step at which a server first reported it.
    versions: BTreeMap<u64, (u64, Arc<Directory>)>,
    is_ephemeral: bool,
    groups: BTreeMap<GroupId, Group>,
    /// The servers that have lost a disk.
    lost_disks: BTreeSet<u32>,
    buckets: BTreeMap<BucketAddress, Bucket>,
    server_runs: BTreeMap<(u32, u64), ServerRun>,
    retries: Retries,
    /// The version of the table that each running server has.
    known: BTreeMap<u32, Arc<Directory>>,
}

/// A violation that the [`Reference`] model has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The name of the violated property, such as [`Reference::AGREEMENT`].
    pub property: &'static str,
    /// A sentence that says what is wrong.
    pub text: String,
    /// The step numbers of the events that show the violation.
    pub steps: Vec<u64>,
}

/// The reply that the reference model expects a client to read next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Any one of these payloads, followed by a newline.
    Text(Vec<Vec<u8>>),
    /// One line, which begins with `error`.
    Error,
    /// One line that the model does not predict, such as the server's own reply to `status`.
    Own,
}

#[derive(Clone, Debug, Default)]
struct Group {
    agent: u64,
    /// The servers that ever had a replica. `voters` is the lowest number of voters that the group
    /// had.
    servers: BTreeSet<u32>,
    voters: usize,
    /// The group's epochs, oldest first. There are several only if it has lost its state.
    epochs: Vec<u64>,
    /// The servers whose replicas have forgotten the state at some time.
    forgot: BTreeSet<u32>,
    /// How many times a replica has lost its state.
    losses: usize,
    /// Whether a replica has lost its state since the first message of the latest epoch.
    forgot_again: bool,
    /// Whether the group has handled a message. Until then it may need all of its initial voters.
    has_begun: bool,
    /// The step at which the last table version that changed this group was first reported.
    changed: Option<u64>,
}

/// The model of one bucket: a history for each epoch.
type Bucket = Vec<History>;

/// The model of a bucket during one epoch, from its first message on.
#[derive(Debug)]
struct History {
    epoch: u64,
    agent: Box<dyn AnyAgent>,
    /// The latest settings, as (table version, settings).
    settings: (u64, Arc<Settings>),
    now: Duration,
    /// Each handled message, as (checksum, step).
    handled: Vec<(u64, u64)>,
    /// Recent states for checking local reads, as (index of the next message, settings, state).
    past: VecDeque<(u64, Arc<Settings>, Arc<dyn AnyAgent>)>,
    /// The pending timers: (due time, creation order) maps to (step that set it, payload).
    timers: BTreeMap<(Duration, u64), (u64, Vec<u8>)>,
    timers_set: u64,
    sent: BTreeMap<BucketAddress, Sent>,
    /// The number of the next message from each epoch of each sender.
    next: BTreeMap<(BucketAddress, u64), u64>,
    /// The numbers of the requests handled from each (server, incarnation), with their clients.
    requests: BTreeMap<(u32, u64), BTreeMap<u64, Option<Conn>>>,
}

/// The messages sent to one bucket. The oldest are dropped once they can't be delivered again.
#[derive(Debug, Default)]
struct Sent {
    forgotten: u64,
    messages: VecDeque<Message>,
}

#[derive(Debug)]
struct Message {
    step: u64,
    port: Box<str>,
    /// The port (the label of an agent's input) at which the sender receives answers.
    answers: Box<str>,
    body: Vec<u8>,
}

/// The clients of one incarnation of a server.
#[derive(Debug, Default)]
struct ServerRun {
    /// Requests by number, starting at `forgotten + 1`.
    requests: VecDeque<Option<Request>>,
    forgotten: u64,
    /// The requests of each client that are not answered, in order.
    clients: BTreeMap<Conn, VecDeque<u64>>,
    /// The newest state that each client has seen of each bucket with local reads.
    told: BTreeMap<(Conn, BucketAddress), Seen>,
    /// Whether the server's process has exited.
    is_over: bool,
}

/// Identifies a state of a bucket, as (epoch, number of messages handled).
type Seen = (u64, u64);

/// The bucket that replied, and how many epochs its group had had by then.
type Author = (BucketAddress, usize);

#[derive(Debug)]
struct Request {
    step: u64,
    /// The step at which the request last made progress.
    advanced: u64,
    client: Conn,
    /// The target agent and bucket, according to the table version of the client's server.
    agent: Option<(Arc<str>, BucketAddress)>,
    message: Vec<u8>,
    /// Set for a request in a session.
    retry: Option<RetryKey>,
    /// Whether the client was sent an error. The message may take effect nevertheless.
    is_over: bool,
    /// Whether the agent neither replied nor kept the sender's address. Later replies don't wait
    /// for such a request.
    is_one_way: bool,
    /// For agents with local reads: the state after the request, and whether it was a local read.
    seen: Option<(Seen, bool)>,
    /// What the agents answered so far. `None` if one handled the message without an answer.
    answers: Vec<(Author, Option<Vec<u8>>)>,
}

impl Group {
    /// Returns whether the state may have been lost since its latest epoch began.
    fn is_lost(&self) -> bool {
        self.most_forgot() && self.forgot_again
    }

    fn most_forgot(&self) -> bool {
        self.forgot.len() > self.voters.saturating_sub(1) / 2
    }
}

impl ServerRun {
    fn get(&mut self, request: u64) -> Option<&mut Request> {
        let index = request.checked_sub(self.forgotten + 1)?;
        self.requests.get_mut(index as usize)?.as_mut()
    }

    fn remove(&mut self, request: u64) -> Option<Request> {
        let index = request.checked_sub(self.forgotten + 1)?;
        let removed = self.requests.get_mut(index as usize)?.take();
        while let Some(None) = self.requests.front() {
            self.requests.pop_front();
            self.forgotten += 1;
        }
        removed
    }
}

impl Sent {
    fn get(&self, number: u64) -> Option<&Message> {
        self.messages
            .get(number.checked_sub(self.forgotten)? as usize)
    }

    fn end(&self) -> u64 {
        self.forgotten + self.messages.len() as u64
    }
}

fn check(
    holds: bool,
    property: &'static str,
    steps: impl IntoIterator<Item = u64>,
    text: impl FnOnce() -> String,
) -> Result<(), Fault> {
    if holds {
        Ok(())
    } else {
        Err(Fault {
            property,
            text: text(),
            steps: steps.into_iter().collect(),
        })
    }
}

fn echo(bytes: &[u8]) -> String {
    crate::agent::echo(bytes)
}

impl Reference {
    /// All replicas handle the same message at each index, at the same time of the log, and skip
    /// none.
    pub const AGREEMENT: &'static str = "agreement";
    /// An agent keeps its state as long as a majority of its replicas do. A durable agent that has
    /// lost its state does not silently restart empty, unless the table of agents is lost too.
    pub const DURABILITY: &'static str = "durability";
    /// Messages between agents are applied exactly once and in order, and only if they were sent.
    pub const DELIVERY: &'static str = "delivery";
    /// Clients' messages take effect at most once, and those of one connection in order.
    pub const ONCE: &'static str = "once";
    /// A timer never fires early, and fires before any message that is handled after its due time.
    pub const TIMERS: &'static str = "timers";
    /// A local read never returns an older state than its client has already seen.
    pub const READS: &'static str = "reads";
    /// Every reply is the one that the agents' code computes, and a client's replies come in
    /// request order.
    pub const ANSWERS: &'static str = "answers";

    /// Creates the model of a grid with `servers` servers. `is_ephemeral` means that they have no
    /// disks.
    ///
    /// # Errors
    /// The first mistake in the composition.
    pub fn new(
        composition: &Composition,
        servers: u32,
        is_ephemeral: bool,
    ) -> Result<Self, Mistake> {
        if let Some(mistake) = composition.mistakes(servers).into_iter().next() {
            return Err(mistake);
        }
        // This can't fail: validation has already rejected unknown types.
        let table = Arc::new(Table::of(
            &composition.clone().with_implicit_routes(),
            servers,
        ));
        let directory = Directory::new(table, &composition.types).unwrap_or_default();
        let mut reference = Self {
            directory: Arc::default(),
            versions: BTreeMap::new(),
            is_ephemeral,
            groups: BTreeMap::new(),
            lost_disks: BTreeSet::new(),
            buckets: BTreeMap::new(),
            server_runs: BTreeMap::new(),
            retries: Retries::default(),
            known: BTreeMap::new(),
        };
        reference.add_version(0, directory.into());
        Ok(reference)
    }

    fn add_version(&mut self, step: u64, directory: Arc<Directory>) {
        for group in 0..directory.groups.len() {
            let placed = directory.group(group);
            let known = self.groups.entry(placed.id).or_insert_with(|| Group {
                agent: directory.agent_of(group).id,
                voters: placed.voters.len(),
                ..Group::default()
            });
            known.servers.extend(placed.hosts());
            let before = self.directory.find_group(placed.id);
            let is_same = before.is_some_and(|before| self.directory.group(before) == placed);
            // Groups begin with the first version that is decided.
            if directory.register.is_some() && (!is_same || self.directory.table.version == 0) {
                known.changed = Some(step);
            }
            // A chain may shrink to one replica.
            let is_chain = placed.chain.is_some() && !self.is_ephemeral;
            known.voters = known
                .voters
                .min(if is_chain { 1 } else { placed.voters.len() });
        }
        let version = directory.table.version;
        if version >= self.directory.table.version {
            self.directory = Arc::clone(&directory);
        }
        self.versions.insert(version, (step, directory));
    }

    /// Records that a server has installed a table version, and checks that all servers agree on
    /// it.
    fn installed(&mut self, step: u64, server: u32, table: &Arc<Table>) -> Result<(), Fault> {
        let version = table.version;
        if !self.versions.contains_key(&version) {
            let directory = Directory::new(Arc::clone(table), &self.directory.types);
            self.add_version(step, directory.unwrap_or_default().into());
        }
        let (first, directory) = self.versions.get(&version).cloned().unwrap_or_default();
        let agrees = directory.table == *table;
        self.known.insert(server, directory);
        check(agrees, Self::AGREEMENT, [first, step], || {
            format!("server {server} has another version {version} of the table than others")
        })
    }

    /// Returns whether an agent's replicas and buckets can move. If so, epochs are tracked only per
    /// bucket, not per group.
    fn may_move(&self, agent: &Agent) -> bool {
        self.directory.register.is_some() && self.is_kept(agent)
    }

    /// Returns whether at least half of the voters of a group of an agent may have lost their
    /// disks.
    fn is_fragile(&self, agent: u64) -> bool {
        let mut groups = self.groups.values().filter(|group| group.agent == agent);
        groups.any(|group| {
            group.servers.intersection(&self.lost_disks).count() > (group.voters - 1) / 2
        })
    }

    /// Returns whether the metadata agent has kept its state, so that the grid can tell a group
    /// that lost its disks from a new group.
    fn remembers_groups(&self) -> bool {
        let register = self.directory.register;
        register.is_some_and(|agent| !self.is_fragile(self.directory.agents[agent].id))
    }

    /// Returns the group of a bucket, if its agent exists and can't move.
    fn fixed_group(&self, address: BucketAddress) -> Option<GroupId> {
        let group = self.directory.home_of(address)?;
        (!self.may_move(self.directory.agent_of(group))).then(|| self.directory.group(group).id)
    }

    /// Records that a server's process has exited. `lost_disk` means that its stored data is gone
    /// too.
    pub fn ended(&mut self, server: u32, lost_disk: bool) {
        let server_runs = self.server_runs.range_mut((server, 0)..=(server, u64::MAX));
        server_runs.for_each(|(_, server_run)| server_run.is_over = true);
        self.known.remove(&server);
        self.lost_disks.extend(lost_disk.then_some(server));
        for index in 0..self.directory.groups.len() {
            let is_stored = self.is_kept(self.directory.agent_of(index));
            if let Some(group) = self.groups.get_mut(&self.directory.group(index).id)
                && group.servers.contains(&server)
                && (lost_disk || !is_stored)
            {
                group.forgot.insert(server);
                group.losses += 1;
                group.forgot_again = true;
            }
        }
    }

    /// Records that a client's connection to a server has closed.
    pub fn left(&mut self, server: u32, client: Conn) {
        let mut server_runs = self.server_runs.range_mut((server, 0)..=(server, u64::MAX));
        if let Some((_, server_run)) = server_runs.next_back() {
            server_run.clients.remove(&client);
            server_run.told.retain(|(of, _), _| *of != client);
        }
    }

    /// Checks an event of `server`, which the caller numbers `step`. For an
    /// [`Answered`](AgentsEvent::Answered) event, returns the reply that its client must read next.
    ///
    /// # Errors
    /// The event violates a property of the model.
    pub fn observe(
        &mut self,
        step: u64,
        server: u32,
        event: &AgentsEvent,
    ) -> Result<Option<Answer>, Fault> {
        match event {
            AgentsEvent::Asked {
                client,
                sender,
                agent,
                message,
            } => self.ask(step, *client, sender, agent, message),
            AgentsEvent::Answered {
                client,
                sender,
                is_error,
                text,
            } => {
                return self
                    .answered(step, *client, sender, *is_error, text)
                    .map(Some);
            }
            AgentsEvent::InSession {
                sender,
                session,
                number,
            } => self.note_session(
                sender,
                RequestId {
                    session: *session,
                    number: *number,
                },
            ),
            AgentsEvent::Handled {
                agent, observed, ..
            } => self.handled(step, server, agent, observed)?,
            AgentsEvent::Read {
                client,
                agent,
                observed,
            } => self.read(step, *client, agent, observed)?,
            AgentsEvent::Disagreement { agent, slot } => {
                return check(false, Self::AGREEMENT, [step], || {
                    format!("server {server} has another value for slot {slot} of {agent}")
                })
                .map(|()| None);
            }
            AgentsEvent::Table(table) => self.installed(step, server, table)?,
            AgentsEvent::Unreadable { agent } => check(false, Self::DURABILITY, [step], || {
                format!("{agent} can't restore a bucket that moves")
            })?,
            AgentsEvent::Stopped { agent, reason, .. } => {
                check(false, Self::AGREEMENT, [step], || {
                    format!("server {server} has stopped its replica of {agent}: {reason}")
                })?
            }
            AgentsEvent::Leading { .. }
            | AgentsEvent::Outdated
            | AgentsEvent::Warning { .. }
            | AgentsEvent::Panicked { .. }
            | AgentsEvent::Receiving { .. }
            | AgentsEvent::Tunnel { .. }
            | AgentsEvent::Shrunk { .. }
            | AgentsEvent::Restored { .. }
            | AgentsEvent::Lost { .. }
            | AgentsEvent::Differs { .. } => {}
        }
        Ok(None)
    }

    /// Returns the table of agents that a server last reported, or else the initial one.
    fn directory_of(&self, server: u32) -> Arc<Directory> {
        let first = self.versions.get(&0).map(|(_, directory)| directory);
        self.known
            .get(&server)
            .or(first)
            .cloned()
            .unwrap_or_default()
    }

    fn ask(&mut self, step: u64, client: Conn, sender: &Address, agent: &str, message: &[u8]) {
        let Origin::Client {
            server,
            incarnation,
            request,
        } = sender.0
        else {
            return;
        };
        let directory = self.directory_of(server);
        // In the entities' protocol, replies carry a tag and have no order.
        let is_ordered = directory
            .find(agent)
            .is_none_or(|index| !directory.agents[index].kind.is_entity_type());
        let agent = directory.find(agent).and_then(|index| {
            Some((
                Arc::clone(&directory.agents[index].name),
                directory.address(index, message)?,
            ))
        });
        let server_run = self.server_runs.entry((server, incarnation)).or_default();
        // The server answers other requests itself.
        while server_run.forgotten + (server_run.requests.len() as u64) < request {
            server_run.requests.push_back(None);
        }
        if let Some(last) = server_run.requests.back_mut() {
            *last = Some(Request {
                step,
                advanced: step,
                client,
                agent,
                message: message.into(),
                is_over: false,
                is_one_way: false,
                retry: None,
                seen: None,
                answers: Vec::new(),
            });
        }
        server_run
            .clients
            .entry(client)
            .or_default()
            .extend(is_ordered.then_some(request));
    }

    fn answered(
        &mut self,
        step: u64,
        client: Conn,
        sender: &Address,
        is_error: bool,
        reply: &[u8],
    ) -> Result<Answer, Fault> {
        let Origin::Client {
            server,
            incarnation,
            request,
        } = sender.0
        else {
            return Ok(Answer::Own);
        };
        let server_run = self.server_runs.entry((server, incarnation)).or_default();
        let mut open = server_run
            .clients
            .get_mut(&client)
            .map(core::mem::take)
            .unwrap_or_default();
        while let Some(first) = open.front().copied().filter(|first| *first <= request) {
            let has_no_reply = server_run
                .get(first)
                .is_none_or(|earlier| earlier.is_one_way);
            check(
                first == request || has_no_reply,
                Self::ANSWERS,
                [step],
                || format!("{sender} is answered before request {first} of the same client"),
            )?;
            open.pop_front();
        }
        // Unless the client has left.
        if let Some(asked) = server_run.clients.get_mut(&client) {
            *asked = open;
        }
        let Some(found) = server_run.get(request) else {
            return Ok(Answer::Own);
        };
        if is_error {
            found.is_over = true;
            return Ok(Answer::Error);
        }
        let mut texts: Vec<_> = found
            .answers
            .iter()
            .filter_map(|(_, text)| text.clone())
            .collect();
        if texts.is_empty()
            && found
                .retry
                .is_some_and(|key| self.retries.allows(key, reply))
        {
            texts.push(reply.into());
        }
        check(!texts.is_empty(), Self::ANSWERS, [found.step, step], || {
            let sender = sender.describe();
            let message = echo(&found.message);
            format!("{sender}, {message}, is answered, though no agent has answered it")
        })?;
        if let Some(request) = server_run.remove(request) {
            server_run.tell(step, &request)?;
        }
        Ok(Answer::Text(texts))
    }

    fn handled(
        &mut self,
        step: u64,
        server: u32,
        agent: &str,
        observed: &Observed,
    ) -> Result<(), Fault> {
        // Use the table version that the agent's settings came from. The agent may not be open to
        // clients in that version yet.
        let version = self.versions.get(&observed.version);
        let directory = version
            .map(|(_, directory)| Arc::clone(directory))
            .unwrap_or_default();
        let spec = directory.find(agent).map(|index| &directory.agents[index]);
        let Some(spec) =
            spec.or_else(|| directory.agents.iter().find(|other| *other.name == *agent))
        else {
            return check(false, Self::AGREEMENT, [step], || {
                format!("server {server} runs {agent} by a table that nobody has decided")
            });
        };
        let address = BucketAddress {
            agent: spec.id,
            bucket: observed.bucket,
        };
        let mut histories = self.buckets.get(&address).into_iter().flatten();
        let at = histories.position(|history| history.epoch == observed.epoch);
        if at.is_none() {
            self.begin(step, spec, address, observed.epoch)?;
        }
        let histories = self.buckets.entry(address).or_default();
        let at = at.unwrap_or_else(|| {
            histories.push(History::new(observed, spec));
            histories.len() - 1
        });
        let is_last = at + 1 == histories.len();
        let history = &mut histories[at];
        let checksum = checksum(observed);
        let length = history.handled.len() as u64;
        if let Some((known, first)) = history.handled.get(observed.index as usize) {
            return check(*known == checksum, Self::AGREEMENT, [*first, step], || {
                format!(
                    "server {server} handled {} as message {} of {agent}, where others handled something \
                     else, or at another time",
                    echo(&observed.message),
                    observed.index
                )
            });
        }
        check(observed.index == length, Self::AGREEMENT, [step], || {
            format!(
                "server {server} handled message {} of {agent}, though only {length} came before",
                observed.index
            )
        })?;
        check(is_last, Self::AGREEMENT, [step], || {
            format!("server {server} goes on with a state of {agent} that was replaced")
        })?;
        history.handled.push((checksum, step));
        check(observed.now >= history.now, Self::TIMERS, [step], || {
            format!("the time of {agent} went back to {}", observed.now)
        })?;
        history.now = observed.now;
        check(
            observed.version >= history.settings.0,
            Self::AGREEMENT,
            [step],
            || {
                format!(
                    "{agent} went back to the settings of version {}",
                    observed.version
                )
            },
        )?;
        history.keep_state(observed.index);
        if history.settings.1.kind != spec.settings.kind
            && let Some(upgraded) = spec.kind.upgrade(&*history.agent)
        {
            history.agent = upgraded;
        }
        history.settings = (observed.version, Arc::clone(&spec.settings));
        self.receive(step, (spec, address, at), observed)?;
        self.run(step, (spec, address, at), observed);
        Ok(())
    }

    /// Records the first message of a bucket in an epoch. Fails if the bucket restarts empty
    /// although its state should have survived.
    fn begin(
        &mut self,
        step: u64,
        agent: &Agent,
        address: BucketAddress,
        epoch: u64,
    ) -> Result<(), Fault> {
        let home = self.directory.home_of(address);
        let home = home.map(|home| self.directory.group(home).id);
        if let Some(group) = home.and_then(|id| self.groups.get_mut(&id)) {
            group.has_begun = true;
        }
        let id = self.fixed_group(address);
        let may_begin = match id.and_then(|id| self.groups.get_mut(&id)) {
            Some(group) if group.epochs.contains(&epoch) => true,
            Some(group) => {
                // The replicas may have exited before the lost epoch handled its first message.
                let may_begin = group.epochs.is_empty()
                    || group.most_forgot() && group.epochs.len() <= group.losses;
                group.epochs.push(epoch);
                group.forgot_again = false;
                may_begin
            }
            None => {
                !self.buckets.contains_key(&address)
                    || !self.is_kept(agent)
                    || self.is_fragile(agent.id) && !self.remembers_groups()
            }
        };
        check(may_begin, Self::DURABILITY, [step], || {
            format!(
                "{} begins again empty, though most of its replicas, or the table, kept their state",
                agent.name
            )
        })
    }

    /// Checks that the bucket may receive this message now: it was sent, and is in order.
    fn receive(
        &mut self,
        step: u64,
        (spec, address, at): (&Agent, BucketAddress, usize),
        observed: &Observed,
    ) -> Result<(), Fault> {
        let agent = &spec.name;
        let message = || echo(&observed.message);
        let histories = self.buckets.entry(address).or_default();
        let due = histories[at].timers.first_key_value();
        let due = due.map(|((at, _), (set, body))| (*at, *set, body));
        match &observed.sender.0 {
            Origin::Timer => {
                let fits = due.is_some_and(|(at, _, body)| {
                    at <= observed.now
                        && *body == observed.message
                        && *observed.port == *Turn::TIMER
                });
                let text = || match due {
                    Some((at, _, body)) => format!(
                        "{agent} got its timer {} at {}, though the next one is {}, due at {at}",
                        message(),
                        observed.now,
                        echo(body)
                    ),
                    None => format!("{agent} got a timer {}, which it had not set", message()),
                };
                let set = due.map(|(_, set, _)| set);
                check(fits, Self::TIMERS, set.into_iter().chain([step]), text)?;
                histories[at].timers.pop_first();
                return Ok(());
            }
            Origin::Client {
                server,
                incarnation,
                request,
            } => {
                let server_run = self.server_runs.entry((*server, *incarnation)).or_default();
                // A request that is forwarded to its key's bucket holds up only its own connection,
                // and only until it gets an error.
                let waiting = server_run.get(*request).filter(|asked| !asked.is_over);
                let client = waiting.map(|asked| asked.client);
                let handled = histories[at]
                    .requests
                    .entry((*server, *incarnation))
                    .or_default();
                let later = handled
                    .range(request..)
                    .rfind(|(number, of)| *number == request || client.is_some() && **of == client);
                check(later.is_none(), Self::ONCE, [step], || {
                    format!(
                        "{agent} handled {}, {}, after request {}",
                        observed.sender.describe(),
                        message(),
                        later.map_or(request, |(number, _)| number)
                    )
                })?;
                handled.insert(*request, client);
                let is_old = *request <= server_run.forgotten + server_run.requests.len() as u64;
                let is_known = match server_run.get(*request) {
                    Some(asked) => {
                        asked.agent.as_ref().is_some_and(|(_, to)| *to == address)
                            && asked.message == observed.message
                    }
                    // The request was answered before the bucket lost its state.
                    None => is_old && at > 0,
                };
                check(is_known, Self::ONCE, [step], || {
                    format!(
                        "{agent} handled {} of {}, which no client sent to it, or which was answered before",
                        message(),
                        observed.sender.describe()
                    )
                })?;
            }
            Origin::Agent(from, answers) => {
                let may_forget = histories.len() == 1;
                self.deliver((address, at), (*from, answers), observed)
                    .map_err(|expected| Fault {
                        property: Self::DELIVERY,
                        text: format!(
                            "{agent} received {} from {}: {expected}",
                            message(),
                            self.name(*from)
                        ),
                        steps: vec![step],
                    })?;
                if may_forget && self.is_kept(spec) {
                    self.forget(address, *from, observed.sent_in);
                }
            }
        }
        let due = self.buckets.get(&address).and_then(|histories| {
            let (at, _) = histories[at].timers.first_key_value()?.0;
            (*at <= observed.now).then_some(*at)
        });
        check(due.is_none(), Self::TIMERS, [step], || {
            format!(
                "{agent} handled {} at {}, before its timer of {}",
                message(),
                observed.now,
                due.unwrap_or_default()
            )
        })
    }

    const fn is_kept(&self, agent: &Agent) -> bool {
        agent.durable && !self.is_ephemeral
    }

    fn name(&self, address: BucketAddress) -> String {
        let mut versions = self.versions.values().rev();
        let agent = versions
            .find_map(|(_, directory)| Some(&directory.agents[directory.agent(address.agent)?]));
        agent.map_or_else(|| "nobody".into(), |agent| agent.name.to_string())
    }

    /// Returns how many epochs a bucket's group has had, or 0 if the bucket can move.
    fn epochs(&self, address: BucketAddress) -> usize {
        self.fixed_group(address)
            .map_or(0, |id| self.groups[&id].epochs.len())
    }

    /// Checks that a message is the next one that its sender sent to this bucket. The error
    /// describes the expected message.
    fn deliver(
        &mut self,
        (to, at): (BucketAddress, usize),
        (from, answers): (BucketAddress, &str),
        observed: &Observed,
    ) -> Result<(), String> {
        const NO_MORE: &str = "it has sent no more";
        let key = (from, observed.sent_in);
        let mut histories = self.buckets.get(&from).into_iter().flatten();
        let sender = histories.find(|history| history.epoch == observed.sent_in);
        let sent = sender
            .and_then(|history| history.sent.get(&to))
            .ok_or(NO_MORE)?;
        let next = self
            .buckets
            .get(&to)
            .and_then(|histories| histories[at].next.get(&key));
        let next = next.copied().unwrap_or_default().max(sent.forgotten);
        let expected = sent.get(next).ok_or(NO_MORE)?;
        let fits = |message: &Message| {
            message.body == observed.message
                && message.port == observed.port
                && *message.answers == *answers
        };
        // After a state loss the receiver may skip messages: those that it had acknowledged are not
        // sent again.
        let end = if at > 0 { sent.end() } else { next + 1 };
        let number = (next..end).find(|number| sent.get(*number).is_some_and(fits));
        let number =
            number.ok_or_else(|| format!("the next message is {}", echo(&expected.body)))?;
        if let Some(histories) = self.buckets.get_mut(&to) {
            histories[at].next.insert(key, number + 1);
        }
        Ok(())
    }

    /// Drops the delivered messages of a stream, except for the most recent ones.
    fn forget(&mut self, to: BucketAddress, from: BucketAddress, epoch: u64) {
        let next = self.buckets.get(&to).map(|histories| &histories[0].next);
        let next = next.and_then(|next| next.get(&(from, epoch))).copied();
        let mut histories = self.buckets.get_mut(&from).into_iter().flatten();
        let sender = histories.find(|history| history.epoch == epoch);
        if let Some((sent, next)) = sender
            .and_then(|history| history.sent.get_mut(&to))
            .zip(next)
        {
            // A receiver that loses its disk may get some of them again.
            let least = sent.end().saturating_sub(KEPT).min(next);
            while sent.forgotten < least && sent.messages.pop_front().is_some() {
                sent.forgotten += 1;
            }
        }
    }

    /// Runs the agent on a message, and notes what it sends.
    fn run(
        &mut self,
        step: u64,
        (spec, address, at): (&Agent, BucketAddress, usize),
        observed: &Observed,
    ) {
        let author = (address, self.epochs(address));
        let Some(history) = self
            .buckets
            .get_mut(&address)
            .map(|histories| &mut histories[at])
        else {
            return;
        };
        let settings = Arc::clone(&history.settings.1);
        let mut outputs = Vec::new();
        let sender = &Address(observed.sender.0.clone(), Probe::armed());
        let mut turn = Turn {
            rules: crate::log_rules::LogRules::LATEST,
            address,
            epoch: observed.epoch,
            index: observed.index,
            now: observed.now,
            used_by_others: 0,
            buckets: 1,
            port: &observed.port,
            sender,
            attributes: &settings.attributes,
            routes: &settings.routes,
            outputs: &mut outputs,
            declared: None,
            warning: None,
        };
        spec.kind.handle(
            &spec.name,
            &mut *history.agent,
            &mut turn,
            &observed.message,
        );
        let is_one_way = sender.1.is_uncopied();
        // Several replies to the requesting client in one turn are joined into one.
        let mut answer: Option<Vec<u8>> = None;
        let mut answers = Vec::new();
        let mut send = |to: BucketAddress, port: &str, answers: &str, body: Vec<u8>| {
            let message = Message {
                step,
                port: port.into(),
                answers: answers.into(),
                body,
            };
            history
                .sent
                .entry(to)
                .or_default()
                .messages
                .push_back(message);
        };
        for output in outputs {
            match output {
                Output::Answer(to, text) => match &to.0 {
                    Origin::Agent(address, port) => send(*address, port, "", text),
                    Origin::Client { .. } if to == *sender => match &mut answer {
                        Some(known) => {
                            known.push(b'\n');
                            known.extend(text);
                        }
                        None => answer = Some(text),
                    },
                    Origin::Client { .. } => answers.push((to, Some(text))),
                    Origin::Timer => {}
                },
                Output::Send(route, body) => {
                    for target in settings
                        .routes
                        .get(spec.kind.route_name(&route))
                        .into_iter()
                        .flatten()
                    {
                        if let Some(to) = self.directory.target(target, &body) {
                            send(to, &target.port, &route, body.clone());
                        } else {
                            send(
                                address,
                                &route,
                                "",
                                crate::state::unroutable(&route, &body).into(),
                            );
                        }
                    }
                }
                Output::Wake(after, message) => {
                    history.timers_set += 1;
                    let at = (observed.now + after).max(observed.now + Duration::from_micros(1));
                    history
                        .timers
                        .insert((at, history.timers_set), (step, message));
                }
            }
        }
        if matches!(sender.0, Origin::Client { .. }) {
            answers.push((sender.clone(), answer));
        }
        for (to, answer) in answers {
            if let Origin::Client {
                server,
                incarnation,
                request,
            } = to.0
                && let Some(server_run) = self.server_runs.get_mut(&(server, incarnation))
                && let Some(request) = server_run.get(request)
            {
                if let Some(key) = request.retry {
                    let receipt = (is_one_way && to == *sender).then_some(NO_LINES);
                    self.retries.record(key, answer.as_deref().or(receipt));
                }
                request.answers.push((author, answer));
                request.advanced = step;
                request.is_one_way |= is_one_way && to == *sender;
                if to == *sender && spec.local_reads {
                    request.seen = Some(((observed.epoch, observed.index + 1), false));
                }
            }
        }
    }
}

impl History {
    fn new(first: &Observed, agent: &Agent) -> Self {
        Self {
            epoch: first.epoch,
            agent: (agent.kind.new)(),
            settings: (first.version, Arc::clone(&agent.settings)),
            now: Duration::ZERO,
            handled: Vec::new(),
            past: VecDeque::new(),
            timers: BTreeMap::new(),
            timers_set: 0,
            sent: BTreeMap::new(),
            next: BTreeMap::new(),
            requests: BTreeMap::new(),
        }
    }
}

/// Returns a checksum of the parts of a handled message that all replicas must agree on.
fn checksum(observed: &Observed) -> u64 {
    let mut checksum = hash(&observed.message) ^ hash(observed.port.as_bytes());
    checksum = (checksum ^ observed.now.as_micros() ^ observed.version << 48)
        .wrapping_mul(0x100_0000_01b3);
    let sender = match &observed.sender.0 {
        Origin::Timer => 1,
        Origin::Client {
            server,
            incarnation,
            request,
        } => (incarnation ^ u64::from(*server) << 48).wrapping_mul(31) ^ request,
        Origin::Agent(address, port) => {
            address.agent ^ u64::from(address.bucket) ^ hash(port.as_bytes())
        }
    };
    (checksum ^ sender).wrapping_mul(0x100_0000_01b3)
}
