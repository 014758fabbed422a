//! One turn of an agent: it handles a message, and its replies, messages and timers are carried
//! out.
//!
//! A turn runs in one bucket. The bucket's *outbox* keeps its outgoing messages until they are
//! acknowledged.

use super::backlog::timer_size;
use super::marks::marks;
use super::{Bucket, Effects, Scope, State, Stop, bucket_address};
use crate::agent::{Address, BucketAddress, Origin, Output, Turn};
use crate::agent_type::{AnyAgent, Outcome};
use crate::directory::Agent;
use crate::event::Observed;
use crate::log_rules::LogRules;
use crate::message::{Endpoint, OutboxEntry, Refusal};
use crate::probe::Probe;
use crate::reply::Reply;
use crate::settings::Settings;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Duration;
use chatroom_store::KeyValue;
use chatroom_store::replica::StateMachine;
use chatroom_store::replica::sessions::RequestId;

/// Where a message comes from.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) sender: &'a Address,
    /// The sender's epoch, which changes when the sender loses its state.
    pub(super) sent_in: u64,
    /// Whether the leader must send the reply to the client's server, even if that server has its
    /// own replica.
    pub(super) wants_relay: bool,
    /// Set for a request in a client session. The session must record the reply for retries.
    pub(super) request: Option<RequestId>,
}

impl<'a> Source<'a> {
    pub(super) const fn new(sender: &'a Address, sent_in: u64) -> Self {
        Self {
            sender,
            sent_in,
            wants_relay: false,
            request: None,
        }
    }
}

/// Returns whether a store's reply tells the client to repeat a request that had no effect. The
/// session must not keep such a reply.
fn is_transient(reply: &[u8]) -> bool {
    let reason = reply
        .strip_prefix(b"error ")
        .and_then(|reason| str::from_utf8(reason).ok());
    reason.map(KeyValue::error_code) == Some(ErrorCode::Unavailable)
}

impl State {
    pub(super) fn handle(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        port: &str,
        source: Source<'_>,
        message: &[u8],
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        let extension = scope.agent.kind.extension();
        let unfinished_erasure = if let Some(extension) = extension
            && self.rules.has_admin_commands()
            && is_client(source.sender)
            && let Some(key) = extension.erased_key(message)
        {
            self.withdraw_replies(extension, id);
            self.unfinished_erasure(extension, bucket_address(scope, id), key)
        } else {
            None
        };
        let used = self.used();
        let delayed = extension.map(|_| self.delayed());
        let buckets = self.buckets.len();
        let Some(bucket) = self.buckets.get_mut(&id) else {
            return Ok(());
        };
        bucket.unshare(scope)?;
        let used_by_others = used - bucket.used();
        let delayed_others = delayed.map(|all| all - usize::from(bucket.has_delays()));
        let now = Duration::from_micros(self.now.wrapping_add(bucket.offset));
        let Source {
            sender, sent_in, ..
        } = source;
        // Built-in types answer every request.
        let is_probed = is_client(sender) && !scope.agent.kind.is_built_in;
        let probed = is_probed.then(|| Address(sender.0.clone(), Probe::armed()));
        let mut turn = Turn {
            rules: self.rules,
            address: bucket_address(scope, id),
            epoch: bucket.epoch,
            index: bucket.handled,
            now,
            used_by_others,
            buckets,
            port,
            sender: probed.as_ref().unwrap_or(sender),
            attributes: &self.settings.attributes,
            routes: &self.settings.routes,
            outputs: &mut effects.outputs,
            declared: None,
            warning: None,
        };
        let Agent { kind, name, .. } = scope.agent;
        let outcome = kind.handle(name, bucket.agent_mut(), &mut turn, message);
        if let Some(warning) = turn.warning {
            effects.warn(warning);
        }
        match outcome {
            Outcome::Done => {}
            Outcome::Panicked => effects.panicked = true,
            Outcome::EchoedError => effects.warn(format!(
                "it replied with an error to the error reply {} at its port {port:?}. That is dropped, since \
                 the exchange would never end: handle replies by `turn.port()`",
                crate::agent::echo(message)
            )),
        }
        if let Some(observed) = &mut effects.observed {
            observed.push(Observed {
                epoch: bucket.epoch,
                version: self.assignment.version,
                bucket: id,
                index: bucket.handled,
                now,
                port: port.into(),
                sender: sender.clone(),
                sent_in,
                message: message.into(),
                marks: marks(
                    (scope, &self.settings, id),
                    (sender, message),
                    &effects.outputs,
                ),
            });
        }
        bucket.handled += 1;
        if let Some(changed) = &mut self.changed {
            changed.insert(id);
        }
        effects.turns += 1;
        self.used = Some(used_by_others + bucket.used());
        self.delayed = delayed_others.map(|others| others + usize::from(bucket.has_delays()));
        let answer = if effects.outputs.is_empty() {
            None
        } else {
            self.carry_out(scope, id, sender, effects)
        };
        let answer = unfinished_erasure.or(answer);
        if let Some(batch) = &mut effects.batch {
            batch.record(
                answer.is_some().into(),
                answer.as_deref().unwrap_or_default(),
            );
        }
        let is_one_way = probed.is_some_and(|address| address.1.is_uncopied());
        if let Some(request) = source.request
            && !(answer.as_deref().is_some_and(is_transient) && self.kind(scope).is_store())
        {
            self.sessions
                .record(request, sender, answer.as_deref(), is_one_way);
        }
        self.reply_to_client(id, source, answer, is_one_way, effects);
        Ok(())
    }

    /// Tells the server of a client what bucket `id` has done with its request. Does nothing for
    /// other senders.
    pub(super) fn reply_to_client(
        &mut self,
        id: u16,
        source: Source<'_>,
        answer: Option<Vec<u8>>,
        is_one_way: bool,
        effects: &mut Effects,
    ) {
        let Origin::Client {
            server,
            incarnation,
            request,
        } = source.sender.0
        else {
            return;
        };
        effects
            .replied
            .add(server, answer.as_deref().unwrap_or_default());
        // A server that keeps its replica computes its clients' replies itself, so they skip the
        // outbox.
        if !source.wants_relay && self.assignment.steady.contains(&server) {
            if server == effects.server {
                let reply = if is_one_way {
                    Reply::OneWay
                } else {
                    Reply::Text(answer)
                };
                let held = effects.batch.as_mut().map(|batch| &mut batch.answers);
                held.unwrap_or(&mut effects.answers)
                    .push((incarnation, request, reply));
            }
        } else if is_one_way && self.rules.has_one_way_receipts() {
            let outgoing = OutboxEntry::OneWay {
                incarnation,
                request,
            };
            self.post(id, Endpoint::Server(server), outgoing, effects);
        } else {
            self.answer(id, source.sender, answer, effects);
        }
    }

    /// Queues the messages and timers that bucket `id` produced in its turn. Returns the reply to
    /// the sender, if that is a client.
    fn carry_out(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        sender: &Address,
        effects: &mut Effects,
    ) -> Option<Vec<u8>> {
        let mut outputs = core::mem::take(&mut effects.outputs);
        // Join several replies to the requesting client, so that each request gets a single reply.
        let mut answer: Option<Vec<u8>> = None;
        for output in outputs.drain(..) {
            match output {
                Output::Answer(to, text) if to == *sender && is_client(sender) => match &mut answer
                {
                    Some(lines) => {
                        lines.push(b'\n');
                        lines.extend(text);
                    }
                    None => answer = Some(text),
                },
                Output::Answer(mut to, text) => {
                    self.readdress(scope, id, &mut to);
                    for retry in self.sessions.answer_deferred(&to, &text) {
                        self.answer(id, &retry, Some(text.clone()), effects);
                    }
                    self.answer(id, &to, Some(text), effects);
                }
                Output::Send(route, body) => self.send(scope, id, &route, &body, effects),
                Output::Wake(after, message) => {
                    // Strictly later than now, or a timer that sets itself again would fire without
                    // end.
                    let at = self.now.saturating_add(after.as_micros().max(1));
                    if let Some(batch) = &mut effects.batch {
                        batch.record(at, &message);
                    }
                    self.set_timer(at, id, message);
                }
            }
        }
        effects.outputs = outputs;
        answer
    }

    /// Sets a timer of bucket `id` for the log time `at`.
    pub(super) fn set_timer(&mut self, at: u64, id: u16, message: Vec<u8>) {
        self.timers_set += 1;
        self.backlog.timers += timer_size(&message);
        self.timers.insert((at, self.timers_set), (id, message));
    }

    /// Runs a read-only request without the log. Returns the reply and a description of the state
    /// that was read, or `None` if this replica lacks the bucket or has outputs that the leader's
    /// checksum has yet to confirm, the group is being restored, the key may be migrating to
    /// another bucket, or the agent panics or gives no reply.
    pub(crate) fn peek(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        message: &[u8],
    ) -> Option<(Vec<u8>, Observed)> {
        if !self.takes_queries() || !self.holds(scope, id) || !self.audit.unconfirmed.is_empty() {
            return None;
        }
        let kind = self.kind(scope);
        // Use a temporary state for an unused bucket: all replicas must create it at the same log
        // position.
        let mut new = None;
        let bucket = match self.buckets.get_mut(&id) {
            Some(bucket) => bucket,
            None => new.insert(scope.call("default", || Bucket::new(kind, self.epoch))?),
        };
        bucket.unshare(scope).ok()?;
        let at = Observed {
            epoch: bucket.epoch,
            version: self.assignment.version,
            bucket: id,
            index: bucket.handled,
            now: Duration::from_micros(self.now.wrapping_add(bucket.offset)),
            port: Box::default(),
            sender: Address::new(Origin::Timer),
            sent_in: 0,
            message: Vec::new(),
            marks: Vec::new(),
        };
        let answer = read(
            scope.agent,
            &self.settings,
            self.rules,
            bucket.agent_mut(),
            &at,
            message,
        )?;
        Some((answer, at))
    }

    /// Tells a client that the group is full or being restored, so its request has no effect.
    pub(super) fn refuse(
        &mut self,
        scope: Scope<'_>,
        from: u16,
        client: &Address,
        effects: &mut Effects,
    ) {
        if let Origin::Client {
            server,
            incarnation,
            request,
        } = client.0
        {
            let reason = if self.is_restoring() {
                Refusal::Restoring
            } else {
                Refusal::Full(self.backlog.refusal(&scope.agent.name))
            };
            self.post(
                from,
                Endpoint::Server(server),
                OutboxEntry::Full {
                    incarnation,
                    request,
                    reason,
                },
                effects,
            );
        }
    }

    /// Queues a reply in the outbox of bucket `from`, where it stays until it is acknowledged.
    fn answer(&mut self, from: u16, to: &Address, text: Option<Vec<u8>>, effects: &mut Effects) {
        match &to.0 {
            Origin::Timer => {}
            Origin::Client {
                server,
                incarnation,
                request,
            } => {
                let outgoing = OutboxEntry::Answer {
                    incarnation: *incarnation,
                    request: *request,
                    text,
                };
                self.post(from, Endpoint::Server(*server), outgoing, effects);
            }
            Origin::Agent(address, port) => {
                let outgoing = OutboxEntry::Message {
                    port: port.clone(),
                    reply_port: "".into(),
                    body: text.unwrap_or_default(),
                };
                self.post(from, Endpoint::Agent(*address), outgoing, effects);
            }
        }
    }

    fn send(&mut self, scope: Scope<'_>, id: u16, route: &str, body: &[u8], effects: &mut Effects) {
        let settings = Arc::clone(&self.settings);
        let Some(targets) = settings.routes.get(scope.agent.kind.route_name(route)) else {
            // The route was removed after the server had checked it, and a callback may be waiting.
            if scope.agent.kind.is_entity_type() {
                let own = Address::new(Origin::Agent(bucket_address(scope, id), route.into()));
                self.answer(
                    id,
                    &own,
                    Some("error the route was removed".into()),
                    effects,
                );
            }
            let known: Vec<_> = settings.routes.keys().take(20).collect();
            return effects.warn(format!("a message by the route {route:?} is dropped: the grid's file gives it the routes {known:?}"));
        };
        for target in targets {
            if let Some(address) = scope.receiver(self.rules, target, body) {
                let outgoing = OutboxEntry::Message {
                    port: (*target.port).into(),
                    reply_port: route.into(),
                    body: body.into(),
                };
                self.post(id, Endpoint::Agent(address), outgoing, effects);
            } else {
                let error = unroutable(route, body);
                effects.warn(&error);
                if self.rules.reports_errors_to_agents() {
                    let own = Address::new(Origin::Agent(bucket_address(scope, id), route.into()));
                    self.answer(id, &own, Some(error.into()), effects);
                }
            }
        }
    }

    fn post(&mut self, from: u16, to: Endpoint, outgoing: OutboxEntry, effects: &mut Effects) {
        self.backlog.add(to, &outgoing);
        if let Some(batch) = &mut effects.batch {
            return batch.hold(from, to, outgoing);
        }
        self.enqueue(from, to, outgoing);
        effects.touched.insert((from, to));
    }
}

/// Returns the error reply that an agent gets if its message to a sharded receiver has no single
/// key.
pub(crate) fn unroutable(route: &str, message: &[u8]) -> String {
    let echo = crate::agent::echo(message);
    format!(
        "error {echo} was not sent by the route {route}: the receiver is sharded, and its `key` returns no single key for it"
    )
}

const fn is_client(sender: &Address) -> bool {
    matches!(sender.0, Origin::Client { .. })
}

/// Runs a read-only request, and returns the agent's reply. Returns `None` if it gives none or
/// panics. The request then goes through the log, so that all replicas see the same outcome.
pub(crate) fn read(
    spec: &Agent,
    settings: &Settings,
    rules: LogRules,
    agent: &mut dyn AnyAgent,
    at: &Observed,
    message: &[u8],
) -> Option<Vec<u8>> {
    let mut outputs = Vec::new();
    let mut turn = Turn {
        rules,
        address: BucketAddress {
            agent: spec.id,
            bucket: at.bucket,
        },
        epoch: at.epoch,
        index: at.index,
        now: at.now,
        used_by_others: 0,
        buckets: 1,
        port: "",
        sender: &Address::new(Origin::Timer),
        attributes: &settings.attributes,
        routes: &settings.routes,
        outputs: &mut outputs,
        declared: None,
        warning: None,
    };
    if spec.kind.handle(&spec.name, agent, &mut turn, message) == Outcome::Panicked {
        return None;
    }
    let answers = outputs.into_iter().filter_map(|output| match output {
        Output::Answer(_, text) => Some(text),
        Output::Send(..) | Output::Wake(..) => None,
    });
    answers.reduce(|lines, line| [lines, line].join(&b'\n'))
}
