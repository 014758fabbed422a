//! Runs a client's call of an idle entity without I/O before the call is logged.
//!
//! The call is *held* while its handler runs, and then logged together with the effects, so that one
//! sync serves both. Holding it is only a matter of speed: it may be logged at any moment, and is as
//! soon as anything else must follow it. The log decides whether the effects
//! [still apply](crate::entities::Entities::basis), so any server with a replica and a supervisor may do
//! this for its own clients.

use super::Waiter;
use super::batches::{Entity, entity_of, send_task};
use super::calls::Unlogged;
use super::recent::{Ended, Verdict};
use super::reports::{Checker, Entry};
use super::request::EntityRequest;
use super::server::{Server, Shard};
use super::supervisors::{Run, Supervisors, Work};
use crate::agent::BucketAddress;
use crate::codec::to_text;
use crate::event::Cx;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::{Batch, Command, EarlyRun, Effect, Operation, Origin, Task};
use chatroom_machine::Conn;

/// How many early runs a server has at a time. Further calls are logged first.
const MAX_RUNS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EarlyRuns {
    runs: BTreeMap<Entity, Early>,
    /// The calls that are no longer held, and must be logged before any other request.
    due: Vec<Unlogged>,
    /// The last request of each entity that is on its way through the log, and the reverse. Until it
    /// has arrived, the entity only seems idle.
    arriving: BTreeMap<Entity, u64>,
    logging: BTreeMap<u64, Entity>,
    count: u64,
}

#[derive(Debug)]
struct Early {
    call: Unlogged,
    is_held: bool,
    id: String,
    time: u64,
    basis: u64,
}

impl Early {
    fn task<'a>(&'a self, shard: Shard<'a>) -> Task<'a> {
        let (key, call) = self.call.parse();
        Task {
            entity_type: &shard.agent.name,
            key,
            id: &self.id,
            time: self.time,
            crashes: 0,
            origin: Origin::Client,
            invocation: call.invocation,
            state: shard.entities.state(key),
            lineage: call.lineage,
            date: None,
        }
    }

    fn release(&mut self) -> Option<Unlogged> {
        core::mem::take(&mut self.is_held).then(|| self.call.clone())
    }
}

/// How a call begins.
#[derive(PartialEq, Eq)]
pub(super) enum Start {
    RunsEarly,
    LogFirst,
}

impl EarlyRuns {
    /// Begins an early run for a request to a type without I/O, if it can.
    pub(super) fn start(
        &mut self,
        cx: &mut Cx<'_>,
        server: &impl Server,
        supervisors: &mut Supervisors,
        waiter: &Waiter,
        request: &EntityRequest<'_>,
    ) -> Start {
        let Operation::Call(call) = request.operation else {
            return Start::LogFirst;
        };
        let key = request.key;
        let Ok(address) = server.admit(request.agent, request.command.as_bytes()) else {
            return Start::LogFirst;
        };
        let replica = server
            .group_of(address)
            .and_then(|group| server.replica(group));
        let Some((replica, shard)) = replica.zip(server.local_shard(address)) else {
            return Start::LogFirst;
        };
        let entity = entity_of(address, key);
        let can_run = self.runs.len() < MAX_RUNS
            && !self.runs.contains_key(&entity)
            && !self.arriving.contains_key(&entity)
            && replica.takes_results()
            && !server.is_stopping()
            && shard.entities.is_idle(key)
            && !shard.entities.has_had(key, call)
            && shard.has_room_for(0)
            && shard.fits_on_disks(0, 0);
        if !can_run {
            return Start::LogFirst;
        }
        let run = Run {
            address,
            key: key.into(),
            work: Work::Early,
            began: cx.now(),
        };
        let bucket = &shard.state.buckets[&address.bucket];
        let time = replica.log_time(cx.now()).wrapping_add(bucket.offset) / 1_000;
        let Some(assigned) = supervisors.assign(cx, &shard.agent.name, run) else {
            return Start::LogFirst;
        };
        self.count += 1;
        let early = Early {
            call: Unlogged {
                waiter: waiter.clone(),
                address,
                command: request.command.clone(),
            },
            is_held: true,
            id: format!("e{}-{:x}-{}", server.id(), server.incarnation(), self.count),
            time,
            basis: shard.entities.basis(
                shard.state.rules,
                bucket.epoch,
                key,
                call.invocation,
                call.lineage,
            ),
        };
        let batch = Batch {
            first: early.task(shard),
            is_early: true,
            further: Vec::new(),
        };
        send_task(cx, assigned, batch);
        self.runs.insert(entity, early);
        Start::RunsEarly
    }

    /// Returns whether an entity's ticket should wait for an early run, which will probably void it.
    pub(super) fn covers(&self, address: BucketAddress, key: &str) -> bool {
        let early = self.runs.get(&entity_of(address, key));
        early.is_some_and(|early| early.call.key() == key)
    }

    /// Returns whether the local replica still has the entity as a run has seen it.
    pub(super) fn is_current(&self, run: &Run, shard: Shard<'_>) -> bool {
        self.runs.get(&run.entity()).is_some_and(|early| {
            let (key, call) = early.call.parse();
            let epoch = shard.state.buckets[&run.address.bucket].epoch;
            let rules = shard.state.rules;
            let basis = shard
                .entities
                .basis(rules, epoch, key, call.invocation, call.lineage);
            early.basis == basis
        })
    }

    /// Stops holding the call of the entity that a request is for, which must not overtake it.
    pub(super) fn make_way(&mut self, server: &impl Server, request: &EntityRequest<'_>) {
        if !self.runs.is_empty()
            && let Ok(address) = server.admit(request.agent, request.command.as_bytes())
        {
            self.release(entity_of(address, request.key));
        }
    }

    pub(super) fn release(&mut self, entity: Entity) {
        let early = self.runs.get_mut(&entity);
        self.due.extend(early.and_then(Early::release));
    }

    /// Stops holding the calls of the clients that `chooses`.
    pub(super) fn release_all(&mut self, chooses: impl Fn(Conn) -> bool) {
        let runs = self.runs.values_mut();
        let chosen = runs.filter(|early| chooses(early.call.waiter.client));
        self.due.extend(chosen.filter_map(Early::release));
    }

    pub(super) fn take_due(&mut self) -> Vec<Unlogged> {
        core::mem::take(&mut self.due)
    }

    /// Returns what to log for a run's effects, or `None` if the call must run again with a ticket.
    pub(super) fn entry_for(
        &self,
        cx: &Cx<'_>,
        checker: &Checker<'_>,
        effects: &str,
    ) -> Option<Entry> {
        let early = self.runs.get(&checker.run.entity())?;
        let parsed = Effect::parse_all(effects).ok()?;
        let growth = checker.check_tentative(&parsed, effects.len(), 0)?;
        let run = EarlyRun {
            basis: early.basis,
            id: &early.id,
            time: early.time,
            effects,
        };
        let key = &checker.run.key;
        let task = early.task(checker.shard);
        let verdict = Verdict::of_effects(&parsed);
        let ended = Ended::new(&task, checker.run.began, cx.now(), verdict);
        Some(Entry {
            command: to_text(Command::Early { key, run }),
            growth,
            runs: [ended].into(),
        })
    }

    /// Forgets a run whose effects have passed the log, or never will.
    pub(super) fn end(&mut self, entity: Entity) {
        self.release(entity);
        self.runs.remove(&entity);
    }

    /// Notes that a client's request for an entity without I/O is on its way through the log.
    pub(super) fn begin_logging(&mut self, request: u64, entity: Entity) {
        self.arriving.insert(entity, request);
        self.logging.insert(request, entity);
    }

    /// Notes the first reply to any request.
    pub(super) fn end_logging(&mut self, request: u64) {
        if let Some(entity) = self.logging.remove(&request)
            && self.arriving.get(&entity) == Some(&request)
        {
            self.arriving.remove(&entity);
        }
    }
}
