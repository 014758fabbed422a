//! The properties that every run of the replicated key-value store must have.

use super::changes::{Changes, WATCH};
use super::fencing::{FENCING, Fencing};
use super::ids::{Ids, UNIQUE};
use super::leases::{EXPIRY, LEASE, Leases};
use super::linear::{Call, Operation, check_key, parse_operation};
use super::losses::Losses;
use super::pipelines::{ORDER, Pipelines};
use super::replies::{Pending, REPLY, Replies};
use super::scope::Scope;
use crate::monitor::{LogDecoder, Monitor};
use crate::paxos::{Availability, Doubt, LAST, PROGRESS};
use chatroom_machine::{Instant, Machine};
use chatroom_paxos::reasons::Unanswered;
use chatroom_paxos::{KeyValue, NodeEvent, PaxosEvent};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::Client;
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use std::collections::BTreeMap;

/// Property: there is an order of all operations that explains every answer, and in which each
/// takes effect between its call and its answer.
pub const LINEARIZABLE: &str = "linearizable";
/// Property: a command that is repeated in a session gets the same answer each time. That it also
/// took effect only once follows from [`LINEARIZABLE`], which counts all its calls as one.
pub const ONCE: &str = "once";
/// The properties that compare a reply with the earlier ones of its history.
const OF_HISTORY: [&str; 7] = [LINEARIZABLE, ORDER, ONCE, WATCH, FENCING, LEASE, EXPIRY];
const INTERRUPTED_RESTORE: Cause = Cause::new("the restore of a backup was interrupted");
const UNKNOWN_REQUEST: Cause = Cause::new("the store's model does not understand a request");

/// A request and its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange<'a> {
    pub(super) request: &'a str,
    pub(super) reply: &'a str,
    pub(super) sent: Instant,
    pub(super) received: Instant,
    /// The index of the history in which the request was sent. A new history begins whenever all
    /// servers have lost their state.
    pub(super) history: usize,
}

/// A violation that the current event shows.
#[derive(Debug)]
pub(super) struct Finding {
    property: &'static str,
    text: String,
}

impl Finding {
    pub(super) const fn new(property: &'static str, text: String) -> Self {
        Self { property, text }
    }

    fn at(self, step: u64) -> Violation {
        Violation {
            property: self.property,
            text: self.text,
            events: vec![step],
        }
    }
}

/// What clients saw of a group, from its start until all servers lost their state.
#[derive(Clone, Debug)]
struct History {
    ops: BTreeMap<String, Vec<Call>>,
    /// Maps a session id and sequence number to the operation's key and its index in `ops`, so that
    /// retries count as one operation.
    numbered: BTreeMap<String, (String, usize)>,
    changes: Changes,
    leases: Leases,
    /// The keys with a time to live.
    ttls: Leases,
    fencing: Fencing,
    pipelines: Pipelines,
    /// Whether the restore of a backup has begun and its completion is not acknowledged yet.
    is_restoring: bool,
    /// The fault, if any, that excused this history's replies from checks when it ended.
    final_doubt: Option<Doubt>,
}

impl History {
    fn new(plan: &Plan) -> Self {
        Self {
            ops: BTreeMap::new(),
            numbered: BTreeMap::new(),
            changes: Changes::default(),
            leases: Leases::new(plan),
            ttls: Leases::new(plan),
            fencing: Fencing::default(),
            pipelines: Pipelines::default(),
            is_restoring: false,
            final_doubt: None,
        }
    }
}

/// The checker for the key-value store: observes a run, and checks linearizability, sessions,
/// watches, leases and progress.
#[derive(Clone, Debug)]
pub struct Judge {
    availability: Availability,
    losses: Losses,
    /// All histories so far. The last is the current one.
    histories: Vec<History>,
    empty_history: History,
    ids: Ids,
    replies: Replies,
    /// `None` after a request outside it, which may change any key and get any replies.
    scope: Option<Scope>,
    monitor: Option<Monitor<LogDecoder>>,
    sometimes: Sometimes,
}

impl Judge {
    /// Creates a checker for a run of this plan.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let mut sometimes = Sometimes::new();
        for name in [
            "answered",
            "no quorum",
            "judged a key",
            "judged progress",
            "answered again in a session",
            "read within a pipeline",
            "saw a revision again",
            "answered a subscription",
            "refused a stale revision",
            "wrote at a known revision",
            "saw a lease end",
            "judged an expiry",
            "began a new history",
            "refused an id of an earlier history",
        ] {
            sometimes.expect(name);
        }
        Self {
            availability: Availability::new(plan),
            losses: Losses::default(),
            histories: vec![History::new(plan)],
            empty_history: History::new(plan),
            ids: Ids::default(),
            replies: Replies::default(),
            scope: Some(Scope::default()),
            monitor: None,
            sometimes,
        }
    }

    /// Also checks the rules of Paxos, for servers whose configuration `decoder` describes.
    pub(super) fn with_monitor(mut self, decoder: LogDecoder) -> Self {
        self.monitor = Some(Monitor::new(decoder));
        self
    }

    /// Takes the coverage counters, which say how often each interesting case occurred in the run.
    pub fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    /// Stops judging replies. Those up to now are still checked at the end.
    fn leave_scope(&mut self, now: Instant) {
        self.scope = None;
        self.sometimes.waive(PROTOCOL, UNKNOWN_REQUEST, now);
    }

    /// Checks whether the answers so far are linearizable.
    fn check_answers(&mut self, now: Instant) -> Result<(), Violation> {
        for (key, ops) in self.histories.iter().flat_map(|history| &history.ops) {
            let is_decided = check_key(key, ops, &mut self.sometimes)?;
            self.sometimes.add("judged a key", is_decided.into());
            if !is_decided {
                self.sometimes.waive(LINEARIZABLE, Cause::UNDECIDED, now);
            }
        }
        Ok(())
    }

    /// Returns why no amount of time would make the group answer, if none would.
    fn why_unhealthy(&self) -> Option<Cause> {
        let doubt = self.availability.doubt().map(Doubt::cause);
        doubt.or_else(|| self.availability.why_stalled())
    }

    /// Checks at the end of a run that no request has waited too long.
    fn check_unanswered(&mut self, now: Instant) -> Result<(), Finding> {
        let recovery = &self.availability.recovery;
        let unhealthy = self.why_unhealthy();
        let is_overdue = |since| recovery.why_not_caught_up(since, now).is_none();
        if let Some(cause) = unhealthy.or(recovery.why_not_caught_up(Instant::ZERO, now)) {
            self.sometimes.waive(PROGRESS, cause, now);
        } else {
            self.sometimes.hit("judged progress");
            for (client, request) in self.replies.pending() {
                let is_late =
                    recovery.why_not_recovered(request.sent).is_none() && is_overdue(request.sent);
                if is_late && client.number == LAST && self.availability.is_up(client.host) {
                    let waited = now.since(request.sent);
                    let why = format!("client {client} has no answer after {waited}");
                    return Err(Finding::new(PROGRESS, why));
                }
            }
        }
        for (client, request, since) in self.replies.owed() {
            if !is_overdue(since) {
                continue;
            }
            let Some(cause) = unhealthy else {
                let why = format!("client {client} has no reply to {:?}", request.line);
                return Err(Finding::new(REPLY, why));
            };
            // While a server knows a leader, its timeout is longer than a run.
            self.sometimes.excuse(REPLY, cause, now);
        }
        Ok(())
    }

    /// Checks an error in reply to one of the final operations.
    fn check_late_error(&mut self, client: Client, exchange: &Exchange<'_>) -> Result<(), Finding> {
        let reply = exchange.reply;
        let is_restoring = reply.strip_prefix("error ") == Some(KeyValue::RESTORING)
            && self.histories[exchange.history].is_restoring;
        let cause = is_restoring
            .then_some(INTERRUPTED_RESTORE)
            .or(self.why_unhealthy())
            .or(self.availability.recovery.why_not_recovered(exchange.sent));
        let Some(cause) = cause else {
            let why = format!("client {client} got {reply:?} although a majority is up");
            return Err(Finding::new(PROGRESS, why));
        };
        self.sometimes.excuse(PROGRESS, cause, exchange.received);
        Ok(())
    }

    /// Checks a reply by itself. Returns its request if the reply also counts for linearizability.
    fn check_reply(
        &mut self,
        client: Client,
        reply: &str,
        now: Instant,
    ) -> Result<Option<Pending>, Finding> {
        let request = self.replies.pair(client, reply, now);
        if self.availability.doubt() == Some(Doubt::Damaged) {
            self.sometimes.waive(PROTOCOL, Cause::CORRUPTION, now);
            return Ok(None);
        }
        let request = request?;
        if request.is_pushed {
            self.sometimes.hit("answered a subscription");
        }
        let exchange = Exchange {
            request: &request.line,
            reply,
            sent: request.sent,
            received: now,
            history: request.history,
        };
        let is_error = reply.starts_with("error");
        if Unanswered::of_reply(reply).is_some_and(|why| why != Unanswered::Missed) {
            self.sometimes.hit("no quorum");
        }
        if is_error && request.operation.is_some() && client.number == LAST {
            self.check_late_error(client, &exchange)?;
        }
        let recovered = self.availability.recovery.deadline().ok();
        let healthy_since = recovered.filter(|_| self.why_unhealthy().is_none());
        let history = &mut self.histories[request.history];
        let sometimes = &mut self.sometimes;
        let doubt = history.final_doubt.or(self.availability.doubt());
        if doubt == Some(Doubt::RolledBack) {
            sometimes.waive(UNIQUE, Cause::DAMAGED_FILES, now);
        } else {
            self.ids.check(&exchange, sometimes)?;
        }
        if let Some(doubt) = doubt {
            for property in OF_HISTORY.into_iter().filter(|_| !is_error) {
                sometimes.waive(property, doubt.cause(), now);
            }
            return Ok(None);
        }
        history.pipelines.check(&exchange, sometimes)?;
        history.fencing.check(&exchange, sometimes)?;
        history
            .ttls
            .check_ttl(&exchange, healthy_since, sometimes)?;
        history.leases.check(&exchange, healthy_since, sometimes)?;
        history
            .changes
            .check(&exchange, &mut history.leases, sometimes)?;
        if reply == "ok" && request.line.starts_with("restore ") && request.line.contains(" end ") {
            history.is_restoring = false;
            sometimes.hit("restored a backup");
        }
        // After an error, the command may still have taken effect.
        Ok((!is_error).then_some(request))
    }
}

/// Splits a command in a session into `@ID NUMBER` (the session's id and the command's number) and
/// the rest.
pub(super) fn split_session(line: &str) -> (Option<&str>, &str) {
    let mut spaces = line.match_indices(' ').map(|(at, _)| at);
    match (line.starts_with('@'), spaces.nth(1)) {
        (true, Some(end)) => (Some(&line[..end]), &line[end + 1..]),
        _ => (None, line),
    }
}

impl<M: Machine<Event = NodeEvent>> LineObserver<M> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        // These get no reply.
        if line.starts_with("crash") || matches!(line.trim(), "" | "watch") {
            return Ok(());
        }
        let (name, command) = split_session(&line);
        if !self
            .scope
            .as_mut()
            .is_some_and(|scope| scope.admit(command))
        {
            self.leave_scope(context.now);
            return Ok(());
        }
        // Reads ignore their number in a session: each may get another answer.
        let parsed = parse_operation(command);
        let name = name.filter(|_| !matches!(parsed, None | Some((_, Operation::Get))));
        let current = self.histories.len() - 1;
        let history = &mut self.histories[current];
        history.leases.note_attempt(command, context.now);
        history.is_restoring |= command == "restore";
        let operation = match name.and_then(|name| history.numbered.get(name)) {
            Some(known) => Some(known.clone()),
            None => parsed.map(|(key, operation)| {
                let ops = history.ops.entry(key.to_owned()).or_default();
                ops.push(Call::unanswered(operation, context.step));
                let new = (key.to_owned(), ops.len() - 1);
                if let Some(name) = name {
                    history.numbered.insert(name.to_owned(), new.clone());
                }
                new
            }),
        };
        let request = Pending {
            line: line.into_owned(),
            sent: context.now,
            history: current,
            operation,
            is_pushed: false,
        };
        self.replies.push(client, request);
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let answer = String::from_utf8_lossy(line).into_owned();
        // These are events for a client that sent a bare `watch`.
        if answer.starts_with("up ") || answer.starts_with("down ") {
            return Ok(());
        }
        if self.scope.is_none() {
            return Ok(());
        }
        let checked = self.check_reply(client, &answer, context.now);
        let Some(request) = checked.map_err(|finding| finding.at(context.step))? else {
            return Ok(());
        };
        self.sometimes.hit("answered");
        let Some((key, index)) = request.operation else {
            return Ok(());
        };
        let ops = &mut self.histories[request.history].ops;
        let call = ops.get_mut(&key).and_then(|ops| ops.get_mut(index));
        let Some(call) = call else {
            return Ok(());
        };
        let Some((step, first)) = &call.returned else {
            call.returned = Some((context.step, answer));
            return Ok(());
        };
        self.sometimes.hit("answered again in a session");
        Violation::unless(*first == answer, ONCE, [*step, context.step], || {
            format!(
                "client {client} got {answer:?} for {:?}, repeated in a session, which was answered \
                 with {first:?} before",
                call.operation
            )
        })
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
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
    fn check_event<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        self.availability.observe(context.now, event);
        self.replies.observe(event);
        let has_ended = self
            .losses
            .observe(event, !self.availability.is_ephemeral());
        let doubt = self.availability.doubt();
        if doubt.is_none() {
            self.availability.check_refusal(context, event)?;
        }
        if has_ended {
            if let Some(history) = self.histories.last_mut() {
                history.final_doubt = doubt;
            }
            self.availability.start_anew();
            self.histories.push(self.empty_history.clone());
            self.sometimes.hit("began a new history");
        }
        match event {
            Event::Over => {
                self.check_answers(context.now)?;
                if self.scope.is_some() {
                    self.check_unanswered(context.now)
                        .map_err(|finding| finding.at(context.step))?;
                }
            }
            // This client sends frames instead of lines.
            Event::ClientSent {
                offset: 0,
                bytes: [b'0'..=b'9', ..],
                ..
            } => self.leave_scope(context.now),
            Event::Emitted {
                event: NodeEvent::Protocol(PaxosEvent::Restored { .. }),
                ..
            } => self.sometimes.hit("installed a peer's snapshot"),
            _ => {}
        }
        Ok(())
    }
}
