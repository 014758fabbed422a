//! The checker for chain replication. Only [`PROGRESS`] must hold under network faults. The other
//! properties are checked for as long as servers only crash, stop and restart.

use crate::causes::{BEYOND_CRASHES, STATE_LOST};
use crate::kv::{Call, Operation, check_key};
use chatroom_chain::{Broken, Chain, ChainEvent, Update};
use chatroom_core::{DIAL, Node, NodeEvent};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Property: an update that is stable (committed) at any server is at the same position in the
/// history of every replica that has caught up.
pub const PROPAGATION: &str = "update-propagation";
/// Property: a client is told `ack commit` only for an update that became stable after it was sent.
pub const ACKNOWLEDGED: &str = "acknowledged";
/// Property: a query is answered from a history that was the stable one between its request and its
/// reply. The replies to clients must also be linearizable by themselves, whatever servers report.
pub const LINEARIZABLE: &str = "linearizable";
/// Property: no new, empty chain is started while a replica that has caught up is alive.
pub const ONE_CHAIN: &str = "one-chain";
/// Property: once faults are over, all running servers form one chain with one stable history, and
/// requests are answered.
pub const PROGRESS: &str = "progress";
const AMBIGUOUS_REPLIES: Cause =
    Cause::new("a client asked for a snapshot, which hides its replies");

/// How long after the last fault the chain must be repaired: the time to notice a silent death, to
/// start a new chain, and for all to join it.
pub(super) const REPAIR: Duration = Duration::from_millis(3_500);
/// How long a repaired chain may take to reply.
const ANSWER: Duration = Duration::from_millis(800);

/// The answer to a query for a song that does not exist.
const NO_URL: &str = "NONE";

const CASES: [&str; 7] = [
    "acknowledged",
    "answered a query",
    "copied a history",
    "lost all complete replicas",
    "lost the head with updates under way",
    "lost a middle with updates under way",
    "lost the tail with updates under way",
];

type Server = Node<Chain<Broken>>;

/// The state of a live server, as reconstructed from its events.
#[derive(Debug, Default)]
struct Replica {
    members: Vec<u32>,
    history: Vec<Update>,
    stable: usize,
    is_complete: bool,
}

#[derive(Debug)]
struct Request {
    line: String,
    step: u64,
    /// The number of stable updates when the request was sent.
    stable: usize,
    /// The song, and the request's index among that song's calls.
    call: Option<(String, usize)>,
}

/// Returns the URL of a song after these updates.
fn url_after<'a>(updates: &'a [Update], song: &str) -> &'a str {
    let last = updates.iter().rfind(|update| *update.song == *song);
    last.and_then(|update| update.url.as_deref())
        .unwrap_or(NO_URL)
}

/// Returns the operation that gives a song its first URL in a new chain.
fn reset(step: u64, url: &str) -> Call {
    Call {
        operation: Operation::Put(url.into()),
        called: step,
        returned: Some((step, "ok".into())),
    }
}

/// The checker for chain replication: observes a run, and checks its safety and progress.
#[derive(Debug)]
pub struct Judge {
    /// Whether servers have only crashed, stopped and restarted so far.
    crashes_only: bool,
    recovery: Recovery,
    /// Why no time would repair the chain, if links have done more than TCP allows.
    stays_broken: Option<Cause>,
    replicas: BTreeMap<Host, Replica>,
    /// The longest history that was stable since the chain was started.
    stable: Vec<Update>,
    /// The server that has founded a chain and not yet reported its history, with the stable
    /// history of the previous chain.
    founder: Option<(Host, Vec<Update>)>,
    unanswered: BTreeMap<Client, VecDeque<Request>>,
    /// The operations on each song, as clients saw them.
    calls: BTreeMap<String, Vec<Call>>,
    /// Clients that asked for a snapshot, whose reply can't be told from snapshots that come
    /// unasked.
    unchecked: BTreeSet<Client>,
    sometimes: Sometimes,
}

impl Judge {
    /// Creates a checker for a run of this plan.
    #[must_use]
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut sometimes = Sometimes::new();
        let mut changes = plan.events.iter().map(|event| &event.change);
        if changes.any(|change| matches!(change, Change::Kill(..))) {
            CASES.into_iter().for_each(|case| sometimes.expect(case));
        }
        Self {
            crashes_only: true,
            recovery: Recovery::new(plan, REPAIR)
                .answering_within(ANSWER)
                .opening_within(DIAL)
                .needing(1),
            stays_broken: None,
            replicas: BTreeMap::new(),
            stable: Vec::new(),
            founder: None,
            unanswered: BTreeMap::new(),
            calls: BTreeMap::new(),
            unchecked: BTreeSet::new(),
            sometimes,
        }
    }

    /// Takes the coverage counters, which say how often each interesting case occurred in the run.
    pub(crate) fn sometimes(&mut self) -> Sometimes {
        std::mem::take(&mut self.sometimes)
    }

    fn complete(&self) -> impl Iterator<Item = (&Host, &Replica)> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.is_complete)
    }

    fn emitted(
        &mut self,
        step: u64,
        now: Instant,
        host: Host,
        event: &ChainEvent,
    ) -> Result<(), Violation> {
        let replica = self.replicas.entry(host).or_default();
        match event {
            ChainEvent::Founded => return self.founded(step, host),
            ChainEvent::Configured(members) => replica.members.clone_from(members),
            ChainEvent::Appended(update) => replica.history.push(update.clone()),
            ChainEvent::Left => *replica = Replica::default(),
            ChainEvent::Complete => {
                replica.is_complete = true;
                self.sometimes
                    .add("copied a history", (!replica.history.is_empty()).into());
                if let Some((_, lost)) = self.founder.take_if(|(founder, _)| *founder == host) {
                    self.begin_history(step, now, host, &lost);
                }
                return self.check_propagation(step);
            }
            ChainEvent::Stable(count) => {
                replica.stable = *count;
                let new = replica.history.get(self.stable.len()..*count);
                self.stable.extend_from_slice(new.unwrap_or_default());
                return self.check_propagation(step);
            }
            other => unreachable!("the judge does not know the event {other}"),
        }
        Ok(())
    }

    fn founded(&mut self, step: u64, host: Host) -> Result<(), Violation> {
        if let Some((other, _)) = self.complete().next().filter(|_| self.crashes_only) {
            let text =
                format!("server {host} founded a chain, but server {other} has the history of one");
            return Violation::unless(false, ONE_CHAIN, [step], || text);
        }
        self.sometimes.add(
            "lost all complete replicas",
            (!self.stable.is_empty()).into(),
        );
        self.founder = Some((host, std::mem::take(&mut self.stable)));
        self.unanswered
            .values_mut()
            .flatten()
            .for_each(|request| request.stable = 0);
        Ok(())
    }

    /// Continues with the updates that the founder of a chain has kept from an earlier one.
    fn begin_history(&mut self, step: u64, now: Instant, founder: Host, previous: &[Update]) {
        let kept = &self.replicas[&founder].history;
        if kept.starts_with(previous) {
            return;
        }
        self.sometimes.excuse(LINEARIZABLE, STATE_LOST, now);
        for (song, calls) in &mut self.calls {
            calls.push(reset(step, url_after(kept, song)));
        }
    }

    fn check_propagation(&self, step: u64) -> Result<(), Violation> {
        for (host, replica) in self.complete().filter(|_| self.crashes_only) {
            let mut stable = self.stable.iter().enumerate();
            if let Some((number, update)) =
                stable.find(|(at, update)| replica.history.get(*at) != Some(update))
            {
                let text =
                    format!("update {number}, {update}, is stable, but server {host} lacks it");
                return Violation::unless(false, PROPAGATION, [step], || text);
            }
        }
        Ok(())
    }

    fn ended(&mut self, host: Host) {
        let under_way = self
            .complete()
            .any(|(_, replica)| replica.stable < replica.history.len());
        let members = self.replicas.remove(&host).unwrap_or_default().members;
        let id = u32::from(host.0);
        let case = match members[..] {
            [] | [_] => return,
            [head, ..] if head == id => "lost the head with updates under way",
            [.., tail] if tail == id => "lost the tail with updates under way",
            _ => "lost a middle with updates under way",
        };
        self.sometimes.add(case, under_way.into());
    }

    /// Records a request if it is an operation, and returns its place in `calls`.
    fn add_call(&mut self, step: u64, line: &str) -> Option<(String, usize)> {
        let (song, operation) = match line.split(' ').collect::<Vec<_>>()[..] {
            ["add", song, url] => (song, Operation::Put(url.into())),
            ["delete", song] => (song, Operation::Put(NO_URL.into())),
            ["get", song] => (song, Operation::Get),
            _ => return None,
        };
        let calls = self.calls.entry(song.into());
        let calls = calls.or_insert_with(|| vec![reset(0, NO_URL)]);
        calls.push(Call::unanswered(operation, step));
        Some((song.into(), calls.len() - 1))
    }

    fn complete_call(&mut self, step: u64, request: &Request, answer: String) {
        if let Some((song, index)) = &request.call
            && let Some(calls) = self.calls.get_mut(song)
        {
            calls[*index].returned = Some((step, answer));
        }
    }

    /// Checks the reply to a request.
    fn answered(&mut self, step: u64, request: &Request, reply: &str) -> Result<(), Violation> {
        let Request { line, stable, .. } = request;
        let (holds, property) = if reply == "ack commit" {
            self.sometimes.hit("acknowledged");
            self.complete_call(step, request, "ok".into());
            let mut since = self.stable[*stable..].iter();
            (
                since.any(|update| update.to_string() == *line),
                ACKNOWLEDGED,
            )
        } else if let Some(url) = reply.strip_prefix("resp ") {
            self.sometimes.hit("answered a query");
            self.complete_call(step, request, format!("value {url}"));
            let song = line.strip_prefix("get ").unwrap_or_default();
            let explains = |count| url_after(&self.stable[..count], song) == url;
            ((*stable..=self.stable.len()).any(explains), LINEARIZABLE)
        } else {
            return Ok(());
        };
        Violation::unless(holds, property, [request.step, step], || {
            format!("{line:?} was answered with {reply:?}, which the stable updates do not explain")
        })
    }

    /// Stops the checks of safety once a fault is outside the fail-stop model of chain replication.
    fn follow_faults(&mut self, now: Instant) -> Result<(), Violation> {
        let faults = self.recovery.struck();
        if faults.iter().any(Change::corrupts_link) {
            self.stays_broken = Some(Cause::CORRUPTION);
        } else if faults
            .iter()
            .any(|fault| matches!(fault, Change::Message(..)))
        {
            // Nothing repeats a message that a standing session has lost.
            self.stays_broken.get_or_insert(BEYOND_CRASHES);
        }
        let is_tolerated = |fault| matches!(fault, &Change::Stop(_) | &Change::StopReading(..));
        let fault = (!faults.iter().all(is_tolerated)).then_some(BEYOND_CRASHES);
        let Some(cause) = self.recovery.why_no_links().or(fault) else {
            return Ok(());
        };
        // The fault explains no reply that came before it.
        self.check_replies(now)?;
        self.crashes_only = false;
        for property in [PROPAGATION, ACKNOWLEDGED, LINEARIZABLE, ONE_CHAIN] {
            self.sometimes.waive(property, cause, now);
        }
        Ok(())
    }

    fn check_replies(&mut self, now: Instant) -> Result<(), Violation> {
        for (song, calls) in self.calls.iter().filter(|_| self.crashes_only) {
            if !check_key(song, calls, &mut self.sometimes)? {
                self.sometimes.waive(LINEARIZABLE, Cause::UNDECIDED, now);
            }
        }
        Ok(())
    }

    fn check_end(&mut self, now: Instant, step: u64) -> Result<(), Violation> {
        if let Some(cause) = self.stays_broken.or(self.recovery.why_not_due(now)) {
            self.sometimes.waive(PROGRESS, cause, now);
            return Ok(());
        }
        let Some((one, first)) = self.replicas.first_key_value() else {
            return Ok(());
        };
        for (host, replica) in &self.replicas {
            let Replica {
                members,
                history,
                stable,
                is_complete,
            } = replica;
            let is_whole = members.len() == self.replicas.len() && *members == first.members;
            let is_alike = *is_complete && *history == first.history && *stable == history.len();
            Violation::unless(is_whole && is_alike, PROGRESS, [step], || {
                format!(
                    "server {host} ends in the chain {members:?} with {stable} of {} updates stable, server \
                     {one} in {:?} with {} updates, and {} servers are up",
                    history.len(),
                    first.members,
                    first.history.len(),
                    self.replicas.len()
                )
            })?;
        }
        for (client, requests) in &self.unanswered {
            if let Some(request) = requests
                .front()
                .filter(|_| self.replicas.contains_key(&client.host))
            {
                let text = format!("client {client} got no answer to {:?}", request.line);
                return Violation::unless(false, PROGRESS, [request.step], || text);
            }
        }
        Ok(())
    }
}

impl LineObserver<Server> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, Server>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        let line = line.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let call = self.add_call(context.step, &line);
        if line == "snapshot" {
            self.unchecked.insert(client);
        }
        if self.unchecked.contains(&client) {
            let pending = self.unanswered.remove(&client).unwrap_or_default();
            if call.is_some() || pending.iter().any(|request| request.call.is_some()) {
                for property in [ACKNOWLEDGED, LINEARIZABLE] {
                    self.sometimes
                        .excuse(property, AMBIGUOUS_REPLIES, context.now);
                }
            }
            return Ok(());
        }
        // These get no reply, or one that can overtake others.
        let silent = [
            "",
            "status",
            "crash",
            "crashAfterReceiving",
            "crashAfterSending",
        ];
        if !silent.contains(&&*line) {
            let step = context.step;
            let stable = self.stable.len();
            self.unanswered
                .entry(client)
                .or_default()
                .push_back(Request {
                    line,
                    step,
                    stable,
                    call,
                });
        }
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, Server>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let reply = String::from_utf8_lossy(line);
        if reply.starts_with("status ") || reply.starts_with("snapshot ") {
            return Ok(());
        }
        match self
            .unanswered
            .get_mut(&client)
            .and_then(VecDeque::pop_front)
        {
            Some(request) if self.crashes_only => self.answered(context.step, &request, &reply),
            Some(_) | None => Ok(()),
        }
    }

    fn observe(
        &mut self,
        context: &Context<'_, Server>,
        event: &Event<'_, NodeEvent<ChainEvent>>,
    ) -> Result<(), Violation> {
        self.recovery.observe(context.now, event);
        self.follow_faults(context.now)?;
        match event {
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => return self.emitted(context.step, context.now, who.host, event),
            // Its peers may see its links close before its process ends.
            Event::Emitted {
                who,
                event: NodeEvent::Ending,
                ..
            } => self.replicas.entry(who.host).or_default().is_complete = false,
            Event::Started { who } => {
                self.replicas.insert(who.host, Replica::default());
                self.unanswered.retain(|client, _| client.host != who.host);
            }
            Event::Ended { who, .. } => self.ended(who.host),
            Event::ClientOpened { client, .. }
            | Event::ClientClosed { client, .. }
            | Event::ClientLost { client, .. } => {
                self.unanswered.remove(client);
            }
            Event::Over => {
                self.check_replies(context.now)?;
                return self.check_end(context.now, context.step);
            }
            _ => {}
        }
        Ok(())
    }
}
