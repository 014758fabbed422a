//! Runs clients' calls of *queries*, the handlers that only read, without the log or a mailbox.
//!
//! 1. The shard gives an [`Observation`] of the entity by read index, so it is as new as any reply that
//!    preceded the call.
//! 2. One of this server's own supervisors gets a task without a ticket. If the local replica is at
//!    least as new as the observation, the task has its state, and a copy of the bucket answers the
//!    task's reads. That copy shares the replica's tree.
//! 3. The supervisor's report goes straight to the client.
//!
//! Without such a replica, the task has the observation's state. If it then reads, the call is logged
//! like any other. A query has no effect, so whatever else goes wrong, its client repeats it.
//!
//! Connections take turns at the supervisors, and a query ends when its client no longer waits.

mod backoff;
mod table;

use super::Waiter;
use super::calls::Unlogged;
use super::connections::{Connections, send};
use super::declarations::Declarations;
use super::recent::{Ended, Verdict};
use super::request::EntityRequest;
use super::server::{Server, Shard};
use super::supervisors::Supervisors;
use crate::agent::BucketAddress;
use crate::codec::to_text;
use crate::entities::Entities;
use crate::entities::traces::trace_of;
use crate::event::Cx;
use crate::query::{Observation, Query, QueryResult};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use backoff::Backoff;
use chatroom_core::Cause;
use chatroom_entity_protocol::read::{Data, Read};
use chatroom_entity_protocol::{
    Assignment, Code, Effect, Failure, Operation, Outcome, Report, Task, TaskId,
};
use chatroom_machine::{Conn, Instant};
use table::{Awaits, Open, Running, Table};

/// How many queries a server has open, and how many bytes of their calls and states it keeps.
const MAX_OPEN: usize = 16_384;
const MAX_BYTES: usize = 64 << 20;
/// For how many sweeps, one a second, a query waits for its observation and a supervisor.
const MAX_WAIT: u32 = 5;
/// After how many it fails. Its copy of the bucket keeps all that was overwritten since in memory.
const MAX_LIFE: u32 = 65;

#[derive(Debug, Default)]
pub(super) struct Queries {
    table: Table,
    backoff: Backoff,
    /// The calls that must be logged after all.
    diverted: Vec<Unlogged>,
    /// The queries whose clients have stopped waiting since the last dispatch.
    cancelled: Vec<u64>,
}

impl Queries {
    /// Returns whether a request is a call that a supervisor of this server can run as a query.
    pub(super) fn can_run(
        server: &impl Server,
        supervisors: &Supervisors,
        declarations: &Declarations,
        request: &EntityRequest<'_>,
    ) -> bool {
        let Operation::Call(call) = request.operation else {
            return false;
        };
        let name = &server.directory().agents[request.agent].name;
        let mut candidates = declarations.with_query(name, call.invocation.handler);
        candidates.any(|client| supervisors.takes_queries(client, name)) && !server.is_stopping()
    }

    /// Begins a call that [can run](Self::can_run) as a query.
    pub(super) fn start(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: EntityRequest<'_>,
    ) -> Result<(), Failure> {
        if self.table.len() >= MAX_OPEN || self.table.bytes() > MAX_BYTES {
            return Err(self.overload());
        }
        let admitted = server.admit(request.agent, request.command.as_bytes());
        let address = admitted.map_err(|(_, reason)| Failure::new(Code::Unavailable, reason))?;
        let group = server.group_of(address).ok_or_else(out_of_reach)?;
        let query = Query::Entity {
            bucket: address.bucket,
            command: request.command.clone(),
        };
        let batch = server.query(cx, group..group + 1, &query);
        let open = Open {
            number: batch,
            entity_type: Arc::clone(&server.directory().agents[request.agent].name),
            // Supervisors let the clients take turns, which they tell by the part before the dash.
            id: to_text(format_args!(
                "q{}.{}-{batch}",
                server.id(),
                waiter.client.slot()
            )),
            size: request.command.len(),
            call: Unlogged {
                waiter: waiter.clone(),
                address,
                command: request.command,
            },
            sweeps: 0,
        };
        if let Some(shard) = server.local_shard(address)
            && shard.entities.injects_stale_queries()
            && let Some(observation) =
                shard
                    .state
                    .sight(&shard.agent.kind, address.bucket, &open.call.command, 0)
        {
            self.table.insert(open, Awaits::Observation);
            self.table.observe(batch, observation);
        } else {
            self.table.insert(open, Awaits::Observation);
        }
        Ok(())
    }

    fn overload(&self) -> Failure {
        let reason = format!(
            "the server has too many open queries, of {} bytes: expected at most {MAX_OPEN} queries and {MAX_BYTES} bytes",
            self.table.bytes()
        );
        Failure::new(Code::Unavailable, reason)
    }

    /// Handles a shard's result, if `batch` belongs to a query.
    pub(super) fn handle_observation(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        batch: u64,
        result: &QueryResult,
    ) {
        if !self.table.awaits_observation(batch) {
            return;
        }
        let QueryResult::Entity(observation) = result else {
            return self.abort(cx, connections, batch, &out_of_reach());
        };
        if !observation.is_logged && self.table.bytes_beside(batch) <= MAX_BYTES {
            return self.table.observe(batch, observation.clone());
        }
        let (open, _) = self.table.remove(batch).expect("it is open");
        if observation.is_logged {
            self.diverted.push(open.call);
        } else {
            connections.fail(cx, &open.call.waiter, &self.overload());
        }
    }

    /// Returns the calls that must go through the log.
    pub(super) fn take_diverted(&mut self) -> Vec<Unlogged> {
        core::mem::take(&mut self.diverted)
    }

    pub(super) fn cancel(&mut self, waiter: Waiter) {
        self.cancelled.extend(self.table.of_waiter(waiter));
    }

    pub(super) fn disconnect(&mut self, client: Conn) {
        self.cancelled.extend(self.table.of_client(client));
    }

    /// Fails a query. If a supervisor has it, that is told not to begin it.
    fn abort(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        number: u64,
        why: &Failure,
    ) {
        let Some((open, awaits)) = self.table.remove(number) else {
            return;
        };
        connections.fail(cx, &open.call.waiter, why);
        if let Awaits::Report(task, running) = awaits
            && connections.contains(running.supervisor)
        {
            // Unasked data tells the supervisor that nobody waits for the query any more.
            let result = &Outcome::Error(Code::Cancelled, &why.reason).encode();
            send(
                cx,
                running.supervisor,
                Data { task, result }.to_string().into(),
            );
        }
    }

    /// Ends the queries that have lost their supervisor or client, and hands out those that wait.
    pub(super) fn dispatch(
        &mut self,
        cx: &mut Cx<'_>,
        server: &impl Server,
        connections: &mut Connections,
        supervisors: &mut Supervisors,
        declarations: &Declarations,
    ) {
        let lost = || Failure::new(Code::Unavailable, "the query's supervisor has gone");
        for id in supervisors.take_lost_queries() {
            if let Some((open, _)) = self.table.take_running(id) {
                connections.fail(cx, &open.call.waiter, &lost());
            }
        }
        for number in core::mem::take(&mut self.cancelled) {
            let why = Failure::new(Code::Unavailable, "the query's client no longer waits");
            self.abort(cx, connections, number, &why);
        }
        let mut passed_over = Vec::new();
        while !supervisors.are_busy_with_queries(cx)
            && let Some((open, observation)) = self.table.dequeue()
        {
            let number = open.number;
            let task = open.task(observation.now / 1_000, &observation.state);
            let candidates = declarations.with_query(task.entity_type, task.invocation.handler);
            let able: Vec<_> = candidates
                .filter(|id| supervisors.takes_queries(*id, task.entity_type))
                .collect();
            match supervisors.assign_query(cx, &able) {
                Some((supervisor, id)) => {
                    let running = Running {
                        supervisor,
                        began: cx.now(),
                        snapshot: snapshot(server, open.call.address, observation),
                        needs_log: false,
                    };
                    send_query(cx, &running, id, task);
                    self.table.run(number, id, running);
                }
                None if able.is_empty() => self.abort(cx, connections, number, &lost()),
                None => passed_over.push(number),
            }
        }
        for number in passed_over {
            self.table.enqueue(number);
        }
    }

    /// Returns the result of a query's read, with a page of about `size` bytes. Returns `None` if the
    /// query has ended or has no snapshot.
    pub(super) fn read(
        &mut self,
        server: &impl Server,
        id: TaskId,
        read: Read<'_>,
        size: usize,
    ) -> Option<String> {
        let (open, running) = self.table.running_mut(id)?;
        running.needs_log = running.snapshot.is_none();
        let (epoch, snapshot) = running.snapshot.as_ref()?;
        let entities = match server.local_shard(open.call.address) {
            Some(shard) if snapshot.injects_late_reads() => shard.entities,
            Some(_) | None => snapshot,
        };
        Some(entities.read(*epoch, open.call.key(), read, size))
    }

    /// Answers a query's client or begins its pause, and returns the run that has ended.
    pub(super) fn handle_report(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        id: TaskId,
        report: Result<Report<'_>, Failure>,
    ) -> Option<Ended> {
        let (mut open, running) = self.table.take_running(id)?;
        if running.needs_log {
            self.diverted.push(open.call);
            return None;
        }
        let began = running.began;
        if let Ok(report @ Report::Again { reason }) = report
            && !running
                .snapshot
                .is_some_and(|(_, entities)| entities.injects_failover_on_retry())
        {
            let ended = Ended::new(
                &open.task(0, ""),
                began,
                cx.now(),
                Verdict::of_report(report),
            );
            let at = cx.now() + self.backoff.next_pause(&open.call);
            let reason = String::from(reason);
            open.size = open.call.command.len() + reason.len();
            self.table.insert(open, Awaits::Retry { at, reason });
            return Some(ended);
        }
        let checked = report.and_then(|report| Ok((result_of(report)?, report)));
        let verdict = match &checked {
            Ok((result, report)) => {
                connections.answer(cx, &open.call.waiter, result);
                Verdict::of_report(*report)
            }
            Err(Failure { reason, .. }) => {
                connections.fail(cx, &open.call.waiter, &Failure::new(Code::Failed, reason));
                Verdict::of_result(Outcome::Error(Code::Failed, reason))
            }
        };
        Some(Ended::new(&open.task(0, ""), began, cx.now(), verdict))
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.table.next_retry()
    }

    /// Tells the clients of the queries whose pause is over to repeat them.
    pub(super) fn end_pauses(&mut self, cx: &mut Cx<'_>, connections: &mut Connections) {
        while let Some((open, reason)) = self.table.take_due(cx.now()) {
            // Another host may have newer code. But a client that is sent there may close its
            // connection, and so lose its other queries.
            let waiter = &open.call.waiter;
            let failure = match self.table.of_client(waiter.client).next() {
                Some(_) => {
                    // Clients of 0.1.6 know no causes, and look for these first words.
                    let sentence = format!("the query is retried: {reason}");
                    Failure::new(Code::Pending, Cause::QueryRetried.append_to(&sentence))
                }
                None => Failure::new(Code::Unavailable, reason),
            };
            connections.fail(cx, waiter, &failure);
        }
    }

    pub(super) fn sweep(&mut self, cx: &mut Cx<'_>, connections: &mut Connections) {
        self.backoff.sweep();
        for (number, why) in self.table.age(expiry) {
            self.abort(cx, connections, number, &why);
        }
    }
}

/// Returns the epoch and a copy of a bucket, if this server has it as new as an observation.
fn snapshot(
    server: &impl Server,
    address: BucketAddress,
    observation: &Observation,
) -> Option<(u64, Entities)> {
    let shard = server.local_shard(address);
    match shard.filter(|shard| is_as_new(shard, address, observation)) {
        Some(shard) => Some((observation.epoch, shard.entities.clone())),
        None if observation.handled == 0 => Some((observation.epoch, Entities::default())),
        None => None,
    }
}

/// Sends a task to its supervisor, with a trace and with the state of its snapshot.
fn send_query(cx: &mut Cx<'_>, running: &Running, id: TaskId, observed: Task<'_>) {
    let trace = trace_of(observed.id, observed.lineage.trace);
    let mut task = observed;
    task.lineage.trace = &trace;
    if let Some((_, entities)) = &running.snapshot {
        task.state = entities.state(task.key);
    }
    send(
        cx,
        running.supervisor,
        to_text(Assignment { id, task }).into(),
    );
}

/// Returns why a query fails at this age, if it does.
fn expiry(awaits: &Awaits, sweeps: u32) -> Option<Failure> {
    match awaits {
        Awaits::Observation => (sweeps >= MAX_WAIT).then(out_of_reach),
        Awaits::Supervisor(_) => (sweeps >= MAX_WAIT).then(no_room),
        Awaits::Report(..) => (sweeps >= MAX_LIFE).then(too_slow),
        Awaits::Retry { .. } => None,
    }
}

fn no_room() -> Failure {
    let reason = "the supervisors of this server have no room for another query";
    Failure::new(Code::Unavailable, reason)
}

fn too_slow() -> Failure {
    Failure::new(
        Code::Failed,
        "the query takes too long: expected at most a minute",
    )
}

fn out_of_reach() -> Failure {
    let reason = "the key's shard has not answered, or the key is moving between shards";
    Failure::new(Code::Unavailable, reason)
}

/// Returns whether the local replica has applied all that an observation has seen.
fn is_as_new(shard: &Shard<'_>, address: BucketAddress, observation: &Observation) -> bool {
    let bucket = &shard.state.buckets[&address.bucket];
    shard.state.takes_queries()
        && bucket.epoch == observation.epoch
        && bucket.handled >= observation.handled
}

/// Returns what a query's client gets for a report, or why that is invalid.
fn result_of(report: Report<'_>) -> Result<String, Failure> {
    let mut effects = match report {
        Report::Done { effects } => Effect::parse_all(effects)?,
        Report::Again { reason } => return Ok(Failure::new(Code::Unavailable, reason).to_result()),
        Report::Crashed { reason } => return Ok(Failure::new(Code::Failed, reason).to_result()),
    };
    effects.retain(|effect| !matches!(effect, Effect::Trace(_)));
    if let [Effect::Return(result)] = *effects {
        return Ok(result.encode());
    }
    let names: Vec<_> = effects.iter().map(|effect| effect.kind().name()).collect();
    let expected = "only return, since the handler is a query";
    Err(Failure::unexpected("effects", &names.join(", "), expected))
}
