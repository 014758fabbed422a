//! Passes the events of a run to all checkers, and compares what clients read with what the agents'
//! own code says.
//!
//! The wallet agent has two releases of its handler that behave differently.

use super::availability::{Availability, TRUE_ERRORS};
use super::clients::{Exchange, ONE_REPLY, Pipeline, Request};
use super::decoder::AgentsDecoder;
use super::history::History;
use super::locks::Locks;
use super::reads::Reads;
use super::retries::Retries;
use super::scenario::{Scenario, is_deployed};
use super::servers::Servers;
use super::writes::Writes;
use chatroom_agents::reasons::Unanswered;
use chatroom_agents::{Address, AgentsEvent, Answer, Composition, Fault, Reference};
use chatroom_core::{CloseReason, ErrorCode, NodeEvent};
use chatroom_machine::{Conn, Instant, Machine};
use chatroom_replication_checker::monitor::Monitor;
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::{Client, Incarnation, Peer};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Property: while a replica group has no fault, messages sent to it arrive, its timers fire, and
/// its clients get replies.
pub(crate) const PROGRESS: &str = "progress";
/// Property: no server queues more for a peer than its limit, which would close their link.
const BOUNDED: &str = "bounded";
/// The properties that the reference model checks.
const OF_REFERENCE: [&str; 7] = [
    Reference::AGREEMENT,
    Reference::DURABILITY,
    Reference::DELIVERY,
    Reference::ONCE,
    Reference::TIMERS,
    Reference::READS,
    Reference::ANSWERS,
];
const TWO_HANDLERS: Cause = Cause::new("an agent's replicas ran different code");
const NO_ANSWER: Cause = Cause::new("the agent handled a request without replying");

/// The checker for agents. It compares a run with the [`Reference`] model, which executes the
/// agents' own code, and independently checks what clients read against the simulator's clock and
/// the plan's faults.
#[derive(Debug)]
pub struct Judge {
    reference: Reference,
    availability: Availability,
    locks: Locks,
    retries: Retries,
    /// Only in the scenarios whose keys never change.
    reads: Option<Reads>,
    writes: Writes,
    history: History,
    /// Only in the scenario in which servers join and leave.
    servers: Option<Servers>,
    /// The agent of clients that choose none. `None` for a user's agents, whose replies have no
    /// known form.
    first_agent: Option<String>,
    /// A bit mask of the incarnations (successive processes of a server) that run the changed
    /// wallet handler.
    deploys: u64,
    /// Whether a server with the changed handler has started. The reference model can't know which
    /// handler processed a message, so from then on the checks of client replies replace it.
    has_two_handlers: bool,
    /// Whether a link has begun to flip bits. Servers trust TCP's checksum, so they may then say
    /// anything.
    is_damaged: bool,
    /// The link of each connection between a server and a client, by either end.
    accepted: BTreeMap<(Incarnation, Conn), u64>,
    links: BTreeMap<Client, u64>,
    connections: BTreeMap<u64, Connection>,
    /// The requests that servers have passed on and not answered.
    asked: BTreeMap<Address, Request>,
    /// The requests that took effect and, in `refused`, those whose clients were told that they
    /// never will. Each has the step (the number of the simulator's event) at which that happened.
    handled: BTreeMap<Address, u64>,
    refused: BTreeMap<Address, u64>,
    /// The versions of the placement table in which a reconfiguration was in progress.
    unsettled: BTreeSet<u64>,
    monitor: Option<Monitor<AgentsDecoder>>,
    sometimes: Sometimes,
}

#[derive(Debug, Default)]
struct Connection {
    pipeline: Pipeline,
    /// Replies that the server has reported in events and the client has not read yet.
    announced: VecDeque<Announced>,
    /// How many requests for error codes the node has yet to confirm, which it does without an event.
    awaited_codes: usize,
    has_left: bool,
}

#[derive(Debug)]
struct Announced {
    answer: Answer,
    sender: Address,
}

/// Returns an error reply as its agent wrote it, before the server added a code and a cause.
fn without_code(line: &[u8]) -> Option<Vec<u8>> {
    let (code, reason) = ErrorCode::split(str::from_utf8(line).ok()?.strip_prefix("error ")?)?;
    let sentence = chatroom_core::Cause::sentence(code, reason);
    Some(format!("error {sentence}").into())
}

impl Connection {
    /// Compares a line with what the agents' code says. Returns the answer that it completes, if
    /// any.
    fn compare(&mut self, line: &[u8]) -> Result<Option<Announced>, String> {
        if line == b"codes" && self.awaited_codes > 0 {
            self.awaited_codes -= 1;
            return Ok(None);
        }
        match &mut self.announced.front_mut().ok_or("no agent sent it")?.answer {
            Answer::Error if !line.starts_with(b"error") => return Err("expected an error".into()),
            Answer::Own | Answer::Error => {}
            Answer::Text(texts) => {
                let rest = |text: &Vec<u8>| match text
                    .strip_prefix(line)
                    .or_else(|| text.strip_prefix(&*without_code(line)?))?
                {
                    [] => Some(Vec::new()),
                    [b'\n', rest @ ..] => Some(rest.to_vec()),
                    _ => None,
                };
                let rests: Vec<_> = texts.iter().filter_map(rest).collect();
                if rests.is_empty() {
                    let expected = texts.iter().map(|text| String::from_utf8_lossy(text));
                    return Err(format!(
                        "expected one of {:?}",
                        expected.collect::<Vec<_>>()
                    ));
                } else if !rests.iter().any(Vec::is_empty) {
                    *texts = rests;
                    return Ok(None);
                }
            }
        }
        Ok(self.announced.pop_front())
    }
}

impl Judge {
    /// Creates a checker. `known_agents` is given only for this crate's own agents, which reply to
    /// each request with one line and so allow more checks.
    pub(super) fn new(
        plan: &Plan,
        reference: Reference,
        known_agents: Option<&Composition>,
        deploys: u64,
    ) -> Self {
        let mut sometimes = Sometimes::new();
        for name in [
            "answered",
            "read locally",
            "an error instead of an answer",
            "judged progress",
            "went on with a peer's state",
            "lost a state that was not stored",
            "finished a change",
            "replaced an unfinished change",
        ] {
            sometimes.expect(name);
        }
        if known_agents.is_some() {
            sometimes.expect("a lock was held");
            sometimes.expect("a lock had another holder");
        }
        Self {
            reference,
            availability: Availability::new(plan),
            locks: Locks::default(),
            retries: Retries::default(),
            reads: matches!(
                Scenario::of(plan),
                Ok(Some(Scenario::Reads | Scenario::Cuts))
            )
            .then(Reads::default),
            writes: Writes::default(),
            history: History::default(),
            servers: matches!(Scenario::of(plan), Ok(Some(Scenario::Servers)))
                .then(Servers::default),
            first_agent: known_agents.map(|known| known.agents[0].name.clone()),
            deploys,
            has_two_handlers: false,
            is_damaged: false,
            accepted: BTreeMap::new(),
            links: BTreeMap::new(),
            connections: BTreeMap::new(),
            asked: BTreeMap::new(),
            handled: BTreeMap::new(),
            refused: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            monitor: None,
            sometimes,
        }
    }

    /// Also checks the rules of Paxos, for servers whose configuration `decoder` describes.
    pub(super) fn with_monitor(mut self, decoder: AgentsDecoder) -> Self {
        self.monitor = Some(Monitor::new(decoder));
        self
    }

    pub(super) fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    fn check_end(&mut self, end: Instant) -> Result<(), Violation> {
        self.sometimes.hit("judged progress");
        let mut unanswered = Vec::new();
        for ((who, conn), link) in &self.accepted {
            let connection = self.connections.entry(*link).or_default();
            if connection.has_left {
                // A server may read a client's messages after the client has left.
                self.reference.left(who.host.0.into(), *conn);
            } else {
                unanswered.extend(connection.pipeline.unanswered());
            }
        }
        if !self.has_two_handlers {
            for pending in self.reference.pending() {
                self.availability
                    .check_pending(pending, end, &mut self.sometimes)?;
            }
        }
        for mut request in unanswered {
            if let Some(reads) = &self.reads {
                reads.allow_wait(&mut request);
            }
            request.refresh(&self.reference);
            let (_, deadline) = self.availability.deadline(&request);
            if end <= deadline {
                self.sometimes.waive(PROGRESS, Cause::EARLY_END, end);
            }
            let checked = self
                .availability
                .check_wait(&request, end, &mut self.sometimes);
            self.unless_handlers_differ(&request, end, checked)?;
        }
        if let Some(servers) = &self.servers {
            servers.check_end(end, &self.availability.faults, &mut self.sometimes)?;
        }
        if let Some(reads) = &self.reads {
            reads.check_end(&mut self.sometimes)?;
        }
        Ok(())
    }

    /// Exempts the wallet from progress once its replicas have different handlers: they must stop
    /// rather than disagree.
    fn unless_handlers_differ(
        &mut self,
        request: &Request,
        now: Instant,
        checked: Result<(), Violation>,
    ) -> Result<(), Violation> {
        match checked {
            Err(violation) if self.has_two_handlers && request.agent == "wallet" => {
                self.sometimes.excuse(violation.property, TWO_HANDLERS, now);
                Ok(())
            }
            checked => checked,
        }
    }

    /// Checks that a request has not both taken effect and been refused.
    fn check_refusal(&self, sender: &Address) -> Result<(), Violation> {
        let steps = [self.handled.get(sender), self.refused.get(sender)];
        Violation::unless(
            steps.contains(&None),
            TRUE_ERRORS,
            steps.into_iter().flatten().copied(),
            || "a request took effect, though the code of its error says that it has none".into(),
        )
    }

    /// Checks a reply of one of this crate's agents.
    fn check_reply(&mut self, exchange: &Exchange<'_>) -> Result<(), Violation> {
        let availability = &self.availability;
        let counts = &mut self.sometimes;
        self.locks.check(exchange, availability, counts)?;
        self.retries.check(exchange, counts)?;
        if let Some(reads) = &mut self.reads {
            reads.check(exchange, counts)?;
        }
        self.writes.check(exchange, counts)?;
        self.history.check(exchange)?;
        if self.has_two_handlers && exchange.reply.starts_with("payments") {
            counts.hit("read the history after a deploy");
        }
        let checked = availability.check_wait(&exchange.request, exchange.received, counts);
        self.unless_handlers_differ(&exchange.request, exchange.received, checked)
    }

    fn count(&mut self, event: &AgentsEvent) {
        match event {
            AgentsEvent::Restored { .. } => self.sometimes.hit("went on with a peer's state"),
            AgentsEvent::Read { .. } => self.sometimes.hit("read locally"),
            AgentsEvent::Lost { .. } => self.sometimes.hit("lost a state that was not stored"),
            AgentsEvent::Table(table) => {
                let version = table.version();
                if !table.is_settled() {
                    self.unsettled.insert(version);
                } else if self.unsettled.contains(&(version - 1)) {
                    self.sometimes.hit("finished a change");
                }
                if (0..3).all(|back| self.unsettled.contains(&version.saturating_sub(back))) {
                    self.sometimes.hit("replaced an unfinished change");
                }
            }
            _ => {}
        }
    }

    fn emitted(
        &mut self,
        step: u64,
        now: Instant,
        who: Incarnation,
        event: &AgentsEvent,
    ) -> Result<(), Violation> {
        self.count(event);
        if let Some(servers) = &mut self.servers {
            servers.emitted(step, now, event);
        }
        let server = who.host.0.into();
        self.availability.note(step, now, server, event);
        if self.has_two_handlers
            && !matches!(
                event,
                AgentsEvent::Table(_) | AgentsEvent::Disagreement { .. }
            )
        {
            return Ok(());
        }
        let answer = self.reference.observe(step, server, event);
        let answer = answer.map_err(|fault: Fault| Violation {
            property: fault.property,
            text: fault.text,
            events: fault.steps,
        })?;
        if let AgentsEvent::Asked {
            sender,
            agent,
            message,
            ..
        } = event
        {
            let request = Request::new(&self.reference, server, agent, message, step, now);
            self.asked.insert(sender.clone(), request);
        } else if let AgentsEvent::Handled { observed, .. } = event {
            self.handled.insert(observed.sender.clone(), step);
            self.check_refusal(&observed.sender)?;
        } else if let (Some(answer), AgentsEvent::Answered { client, sender, .. }) = (answer, event)
            && let Some(link) = self.accepted.get(&(who, *client))
        {
            let connection = self.connections.entry(*link).or_default();
            let sender = sender.clone();
            connection.announced.push_back(Announced { answer, sender });
        }
        Ok(())
    }
}

impl<M: Machine<Event = NodeEvent<AgentsEvent>>> LineObserver<M> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let link = self.links.get(&client).copied().unwrap_or(u64::MAX);
        let connection = self.connections.entry(link).or_default();
        connection.awaited_codes += usize::from(line == b"codes");
        if let Some(servers) = &mut self.servers {
            servers.client_sent(&String::from_utf8_lossy(line));
        }
        if let Some(first_agent) = &self.first_agent {
            let server = client.host.0.into();
            let agent = connection.pipeline.receiver(line, first_agent);
            let request = Request::new(
                &self.reference,
                server,
                agent,
                line,
                context.step,
                context.now,
            );
            self.locks.sent(&request);
            self.retries.sent(&request);
            if let Some(reads) = &mut self.reads {
                reads.sent(&request);
            }
            connection.pipeline.sent(request);
        }
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if self.is_damaged {
            return Ok(());
        }
        let step = context.step;
        let received = context.now;
        let reply = &*String::from_utf8_lossy(line);
        if let Some(servers) = &mut self.servers {
            servers.client_received(step, received, client.host.0.into(), reply);
        }
        let link = self.links.get(&client).copied().unwrap_or(u64::MAX);
        let connection = self.connections.entry(link).or_default();
        let announced = if self.has_two_handlers {
            Ok(None)
        } else {
            connection.compare(line)
        };
        let announced = announced.map_err(|problem| Violation {
            property: Reference::ANSWERS,
            text: format!("client {client} got {reply:?}: {problem}"),
            events: vec![step],
        })?;
        let mut request = announced
            .as_ref()
            .and_then(|announced| self.asked.remove(&announced.sender));
        let is_known = self.first_agent.is_some();
        if is_known {
            let next = connection.pipeline.received(reply, step, received)?;
            let is_next = request.is_none_or(|meant| meant.line == next.line);
            Violation::unless(is_next, ONE_REPLY, [next.step, step], || {
                format!("{next} got {reply:?}, which the server meant for another request")
            })?;
            request = Some(next);
        }
        let Some(mut request) = request.filter(|request| !request.agent.is_empty()) else {
            return Ok(());
        };
        request.refresh(&self.reference);
        if let Some(reads) = &self.reads {
            reads.allow_wait(&mut request);
        }
        let exchange = Exchange {
            request,
            reply,
            step,
            received,
        };
        let failed = announced.filter(|announced| announced.answer == Answer::Error);
        // The other codes are about the request, which a plan may get wrong.
        let is_transient = matches!(
            exchange.code(),
            Some(ErrorCode::Uncertain | ErrorCode::Unavailable | ErrorCode::Full)
        );
        let is_handled = failed
            .as_ref()
            .is_some_and(|failed| self.handled.contains_key(&failed.sender));
        if !is_known && is_handled && Unanswered::of_reply(reply) == Some(Unanswered::Deferred) {
            self.sometimes.excuse(PROGRESS, NO_ANSWER, received);
        } else if failed.is_some() || is_known && is_transient {
            self.sometimes.hit("an error instead of an answer");
            let checked = self
                .availability
                .check_error(&exchange, &mut self.sometimes);
            self.unless_handlers_differ(&exchange.request, exchange.received, checked)?;
        } else {
            self.sometimes.hit("answered");
        }
        if let Some(Announced { sender, .. }) = failed.filter(|_| exchange.is_refusal()) {
            self.refused.insert(sender.clone(), step);
            self.check_refusal(&sender)?;
        }
        if is_known {
            self.check_reply(&exchange)?;
        }
        Ok(())
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.check_event(context, event)?;
        match &mut self.monitor {
            Some(monitor) => monitor.observe(context, event, &mut self.sometimes),
            None => Ok(()),
        }
    }
}

impl Judge {
    /// Checks the end-to-end properties.
    fn check_event<M: Machine<Event = NodeEvent<AgentsEvent>>>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if self.is_damaged {
            return Ok(());
        }
        self.availability.observe(context.now, event);
        let faults = self.availability.faults.recovery.struck();
        if faults.iter().any(Change::corrupts_link) {
            self.is_damaged = true;
            self.sometimes
                .waive(PROTOCOL, Cause::CORRUPTION, context.now);
        }
        match event {
            Event::Started { who } => {
                self.has_two_handlers |= is_deployed(self.deploys, who.number);
                for property in OF_REFERENCE.into_iter().filter(|_| self.has_two_handlers) {
                    self.sometimes.waive(property, TWO_HANDLERS, context.now);
                }
            }
            Event::Ended { who, .. } => {
                self.accepted.retain(|(of, _), _| of != who);
                self.reference.ended(who.host.0.into(), false);
            }
            Event::Change {
                change: Change::Disk(host, DiskFault::Lose),
            } => self.reference.ended(host.0.into(), true),
            Event::Opened {
                who,
                conn,
                link,
                peer: Peer::Client(_),
                ..
            } => {
                self.accepted.insert((*who, *conn), *link);
            }
            Event::ClientClosed { link, .. } | Event::ClientLost { link, .. } => {
                self.connections.entry(*link).or_default().has_left = true
            }
            Event::ClientOpened { client, link } => {
                if let Some(replaced) = self.links.insert(*client, *link) {
                    self.connections.entry(replaced).or_default().has_left = true;
                }
            }
            Event::Emitted { who, event, .. } => match event {
                NodeEvent::Protocol(event) => {
                    return self.emitted(context.step, context.now, *who, event);
                }
                NodeEvent::Down { peer, reason, .. } => {
                    return Violation::unless(
                        *reason != CloseReason::FellBehind,
                        BOUNDED,
                        [context.step],
                        || {
                            format!(
                                "server {who} queued more for server {peer} than its limit, and closed their link"
                            )
                        },
                    );
                }
                _ => {}
            },
            Event::Over => return self.check_end(context.now),
            _ => {}
        }
        Ok(())
    }
}
