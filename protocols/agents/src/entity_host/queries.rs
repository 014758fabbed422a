//! Runs clients' calls of *queries*, the handlers that only read, without the log or a mailbox.
//!
//! 1. The shard gives a [`Sighting`] of the entity by read index, so it is as new as any reply that
//!    preceded the call.
//! 2. One of this server's own supervisors gets a task without a ticket. If the local replica is at
//!    least as new as the sighting, the task has its state, and a copy of the bucket answers the
//!    task's reads. That copy shares the replica's tree.
//! 3. The supervisor's report goes straight to the client.
//!
//! Without such a replica, the task has the sighting's state. If it then reads, the call is logged
//! like any other. A query has no effect, so whatever else goes wrong, its client repeats it.

use super::Waiter;
use super::calls::{EntityRequest, Unlogged};
use super::connections::{Connections, send};
use super::declarations::Declarations;
use super::recent::{Ended, Verdict};
use super::server::{Server, Shard};
use super::supervisors::Supervisors;
use crate::agent::BucketAddress;
use crate::entities::Entities;
use crate::entities::traces::trace_of;
use crate::event::Cx;
use crate::format::Format;
use crate::query::{Query, QueryResult, Sighting};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_entity_protocol::read::Read;
use chatroom_entity_protocol::{
    Assignment, Code, Effect, Failure, Operation, Origin, Outcome, Report, Task, TaskId,
};
use chatroom_machine::{Conn, Instant};

/// How many queries a server has open, and how many bytes of their calls and states it keeps.
const MAX_OPEN: usize = 16_384;
const MAX_BYTES: usize = 64 << 20;
/// For how many sweeps, one a second, a query waits for its sighting and a supervisor.
const MAX_WAIT: u32 = 5;
/// After how many it fails. Its copy of the bucket keeps all that was overwritten since in memory.
const MAX_LIFE: u32 = 65;

#[derive(Debug, Default)]
pub(super) struct Queries {
    /// Those that wait for their sighting, by the number of its batch.
    asking: BTreeMap<u64, Open>,
    /// Those that wait for a supervisor, oldest first.
    waiting: VecDeque<(Open, Sighting)>,
    running: BTreeMap<TaskId, Running>,
    /// Those that must be logged after all.
    diverted: Vec<Unlogged>,
    /// The total [size](Open::size) of all but the last.
    bytes: usize,
}

/// A client's call that has no reply yet.
#[derive(Debug)]
struct Open {
    call: Unlogged,
    entity_type: Arc<str>,
    id: String,
    /// The bytes that it counts against [`MAX_BYTES`].
    size: usize,
    sweeps: u32,
}

impl Open {
    fn task<'a>(&'a self, time: u64, state: &'a str) -> Task<'a> {
        let (key, call) = self.call.parse();
        Task {
            entity_type: &self.entity_type,
            key,
            id: &self.id,
            time,
            crashes: 0,
            origin: Origin::Query,
            invocation: call.invocation,
            state,
            lineage: call.lineage,
            date: None,
        }
    }
}

#[derive(Debug)]
struct Running {
    open: Open,
    began: Instant,
    /// The epoch and the copy of the entity's bucket, unless this server lacks it.
    snapshot: Option<(u64, Entities)>,
    /// Whether it has asked for what only a snapshot has.
    needs_log: bool,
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
        candidates.any(|client| supervisors.takes_queries(client, name))
            && server.format() >= Format::V3
            && !server.is_stopping()
    }

    /// Begins a call that [can run](Self::can_run) as a query.
    pub(super) fn start(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        waiter: &Waiter,
        request: EntityRequest<'_>,
    ) -> Result<(), Failure> {
        let count = self.asking.len() + self.waiting.len() + self.running.len();
        if count >= MAX_OPEN || self.bytes > MAX_BYTES {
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
        self.bytes += request.command.len();
        let open = Open {
            entity_type: Arc::clone(&server.directory().agents[request.agent].name),
            id: format!("q{}-{batch}", server.id()),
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
            && let Some(sighting) = shard.state.sight(address.bucket, &open.call.command)
        {
            self.waiting.push_back((open, sighting));
        } else {
            self.asking.insert(batch, open);
        }
        Ok(())
    }

    fn overload(&self) -> Failure {
        let reason = format!(
            "the server has too many open queries, of {} bytes: expected at most {MAX_OPEN} queries and {MAX_BYTES} bytes",
            self.bytes
        );
        Failure::new(Code::Unavailable, reason)
    }

    /// Handles a shard's result, if `batch` belongs to a query.
    pub(super) fn handle_sighting(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        batch: u64,
        result: &QueryResult,
    ) {
        let Some(mut open) = self.asking.remove(&batch) else {
            return;
        };
        let QueryResult::Entity(sighting) = result else {
            return self.fail(cx, connections, &open, &out_of_reach());
        };
        if sighting.is_logged {
            self.divert(open);
        } else if self.bytes > MAX_BYTES {
            self.fail(cx, connections, &open, &self.overload());
        } else {
            open.size += sighting.state.len();
            self.bytes += sighting.state.len();
            self.waiting.push_back((open, sighting.clone()));
        }
    }

    fn divert(&mut self, open: Open) {
        self.bytes -= open.size;
        self.diverted.push(open.call);
    }

    /// Returns the calls that must go through the log.
    pub(super) fn take_diverted(&mut self) -> Vec<Unlogged> {
        core::mem::take(&mut self.diverted)
    }

    fn fail(&mut self, cx: &mut Cx<'_>, connections: &mut Connections, open: &Open, why: &Failure) {
        self.bytes -= open.size;
        connections.fail(cx, &open.call.waiter, why);
    }

    /// Ends the queries of lost supervisors, and hands out those that wait.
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
            if let Some(Running { open, .. }) = self.running.remove(&id) {
                self.fail(cx, connections, &open, &lost());
            }
        }
        let mut passed_over = Vec::new();
        while !supervisors.are_busy_with_queries(cx)
            && let Some((open, sighting)) = self.waiting.pop_front()
        {
            let handler = open.call.parse().1.invocation.handler;
            let candidates = declarations.with_query(&open.entity_type, handler);
            let able = candidates.filter(|id| supervisors.takes_queries(*id, &open.entity_type));
            let able = Vec::from_iter(able);
            match supervisors.assign_query(cx, &able) {
                Some((client, id)) => self.run(cx, server, (client, id), open, &sighting),
                None if able.is_empty() => self.fail(cx, connections, &open, &lost()),
                None => passed_over.push((open, sighting)),
            }
        }
        for query in passed_over.into_iter().rev() {
            self.waiting.push_front(query);
        }
    }

    fn run(
        &mut self,
        cx: &mut Cx<'_>,
        server: &impl Server,
        (client, id): (Conn, TaskId),
        mut open: Open,
        sighting: &Sighting,
    ) {
        let shard = server.local_shard(open.call.address);
        let snapshot = match shard.filter(|shard| is_as_new(shard, open.call.address, sighting)) {
            Some(shard) => Some((sighting.epoch, shard.entities.clone())),
            None if sighting.handled == 0 => Some((sighting.epoch, Entities::default())),
            None => None,
        };
        // The batch's number repeats after a restart, but the log's time does not.
        open.id += &format!("-{:x}", sighting.now);
        let state = match &snapshot {
            Some((_, entities)) => entities.state(open.call.parse().0),
            None => &sighting.state,
        };
        let mut task = open.task(sighting.now / 1_000, state);
        let trace = trace_of(task.id, task.lineage.trace);
        task.lineage.trace = &trace;
        send(cx, client, Assignment { id, task }.to_string().into());
        let running = Running {
            open,
            began: cx.now(),
            snapshot,
            needs_log: false,
        };
        self.running.insert(id, running);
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
        let running = self.running.get_mut(&id)?;
        running.needs_log = running.snapshot.is_none();
        let (epoch, snapshot) = running.snapshot.as_ref()?;
        let entities = match server.local_shard(running.open.call.address) {
            Some(shard) if snapshot.injects_late_reads() => shard.entities,
            Some(_) | None => snapshot,
        };
        Some(entities.read(*epoch, running.open.call.parse().0, read, size))
    }

    /// Answers a query's client, and returns the run that has ended.
    pub(super) fn handle_report(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        id: TaskId,
        report: Result<Report<'_>, Failure>,
    ) -> Option<Ended> {
        let Running {
            open,
            began,
            needs_log,
            ..
        } = self.running.remove(&id)?;
        if needs_log {
            self.divert(open);
            return None;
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
        self.bytes -= open.size;
        Some(Ended::new(&open.task(0, ""), began, cx.now(), verdict))
    }

    pub(super) fn sweep(&mut self, cx: &mut Cx<'_>, connections: &mut Connections) {
        let mut expired = Vec::new();
        let mut age = |open: &mut Open, most, why: fn() -> Failure| {
            open.sweeps += 1;
            if open.sweeps >= most {
                expired.push((open.call.waiter.clone(), why()));
                self.bytes -= open.size;
            }
            open.sweeps < most
        };
        self.asking
            .retain(|_, open| age(open, MAX_WAIT, out_of_reach));
        self.waiting
            .retain_mut(|(open, _)| age(open, MAX_WAIT, no_room));
        self.running
            .retain(|_, run| age(&mut run.open, MAX_LIFE, too_slow));
        for (waiter, failure) in expired {
            connections.fail(cx, &waiter, &failure);
        }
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

/// Returns whether the local replica has applied all that a sighting has seen.
fn is_as_new(shard: &Shard<'_>, address: BucketAddress, sighting: &Sighting) -> bool {
    let bucket = &shard.state.buckets[&address.bucket];
    shard.state.takes_queries()
        && bucket.epoch == sighting.epoch
        && bucket.handled >= sighting.handled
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
    let names = Vec::from_iter(effects.iter().map(|effect| effect.kind().name()));
    let expected = "only return, since the handler is a query";
    Err(Failure::unexpected("effects", &names.join(", "), expected))
}
