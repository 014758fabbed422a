//! The open queries, with an index for each way in which they are looked up.

use crate::entities::Entities;
use crate::entity_host::Waiter;
use crate::entity_host::calls::Unlogged;
use crate::query::Observation;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_entity_protocol::{Origin, Task, TaskId};
use chatroom_machine::{Conn, Instant};
use core::fmt::Write;
use core::ops::Bound::{Excluded, Unbounded};

/// A client's call that has no reply yet.
#[derive(Debug)]
pub(super) struct Open {
    /// The number of the batch that asks for its observation.
    pub(super) number: u64,
    pub(super) call: Unlogged,
    pub(super) entity_type: Arc<str>,
    pub(super) id: String,
    /// The bytes of its call, and of its state or its reason to pause.
    pub(super) size: usize,
    pub(super) sweeps: u32,
}

impl Open {
    pub(super) fn task<'a>(&'a self, time: u64, state: &'a str) -> Task<'a> {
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
pub(super) struct Running {
    pub(super) supervisor: Conn,
    pub(super) began: Instant,
    /// The epoch and the copy of the entity's bucket, unless this server lacks it.
    pub(super) snapshot: Option<(u64, Entities)>,
    /// Whether it has asked for what only a snapshot has.
    pub(super) needs_log: bool,
}

/// What a query waits for.
#[derive(Debug)]
pub(super) enum Awaits {
    Observation,
    Supervisor(Observation),
    Report(TaskId, Running),
    Retry { at: Instant, reason: String },
}

#[derive(Debug, Default)]
pub(super) struct Table {
    by_number: BTreeMap<u64, Box<(Open, Awaits)>>,
    /// A client may use a tag more than once.
    by_waiter: BTreeSet<(Waiter, u64)>,
    /// The queries that do not pause.
    active: BTreeSet<(Conn, u64)>,
    queued: BTreeSet<(Conn, u64)>,
    running: BTreeMap<TaskId, u64>,
    paused: BTreeSet<(Instant, u64)>,
    /// The client whose query has last left the queue.
    last_turn: Option<Conn>,
    bytes: usize,
}

impl Table {
    /// Returns the size of all queries but one.
    pub(super) fn bytes_beside(&self, number: u64) -> usize {
        self.bytes - self.by_number[&number].0.size
    }

    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    /// Returns the total [size](Open::size).
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, open: Open, awaits: Awaits) {
        let number = open.number;
        match awaits {
            Awaits::Observation => {}
            Awaits::Supervisor(_) => _ = self.queued.insert((open.call.waiter.client, number)),
            Awaits::Report(task, _) => _ = self.running.insert(task, number),
            Awaits::Retry { at, .. } => _ = self.paused.insert((at, number)),
        }
        if !matches!(awaits, Awaits::Retry { .. }) {
            self.active.insert((open.call.waiter.client, number));
        }
        self.by_waiter.insert((open.call.waiter.clone(), number));
        self.bytes += open.size;
        self.by_number.insert(number, Box::new((open, awaits)));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<(Open, Awaits)> {
        let (open, awaits) = *self.by_number.remove(&number)?;
        match awaits {
            Awaits::Observation => {}
            Awaits::Supervisor(_) => _ = self.queued.remove(&(open.call.waiter.client, number)),
            Awaits::Report(task, _) => _ = self.running.remove(&task),
            Awaits::Retry { at, .. } => _ = self.paused.remove(&(at, number)),
        }
        self.active.remove(&(open.call.waiter.client, number));
        self.by_waiter.remove(&(open.call.waiter.clone(), number));
        self.bytes -= open.size;
        Some((open, awaits))
    }

    pub(super) fn awaits_observation(&self, number: u64) -> bool {
        let query = self.by_number.get(&number);
        query.is_some_and(|query| matches!(query.1, Awaits::Observation))
    }

    /// Lets a query that [awaits its observation](Self::awaits_observation) wait for a supervisor.
    pub(super) fn observe(&mut self, number: u64, observation: Observation) {
        let (open, awaits) = &mut **self.by_number.get_mut(&number).expect("it is open");
        // The batch's number repeats after a restart, but the log's time does not.
        _ = write!(open.id, "-{:x}", observation.now);
        open.size += observation.state.len();
        self.bytes += observation.state.len();
        *awaits = Awaits::Supervisor(observation);
        self.enqueue(number);
    }

    pub(super) fn enqueue(&mut self, number: u64) {
        let (open, _) = &*self.by_number[&number];
        self.queued.insert((open.call.waiter.client, number));
    }

    /// Returns the next client's oldest query that waits for a supervisor. It must then be run, removed
    /// or enqueued again.
    pub(super) fn dequeue(&mut self) -> Option<(&Open, &Observation)> {
        let after = self
            .last_turn
            .map_or(Unbounded, |client| Excluded((client, u64::MAX)));
        let next = self.queued.range((after, Unbounded)).next();
        let &(client, number) = next.or_else(|| self.queued.first())?;
        self.last_turn = Some(client);
        self.queued.remove(&(client, number));
        let (open, Awaits::Supervisor(observation)) = &*self.by_number[&number] else {
            unreachable!("it is queued");
        };
        Some((open, observation))
    }

    /// Notes that a supervisor has got a query that was [dequeued](Self::dequeue).
    pub(super) fn run(&mut self, number: u64, task: TaskId, running: Running) {
        let (_, awaits) = &mut **self.by_number.get_mut(&number).expect("it is open");
        *awaits = Awaits::Report(task, running);
        self.running.insert(task, number);
    }

    pub(super) fn running_mut(&mut self, task: TaskId) -> Option<(&Open, &mut Running)> {
        let (open, Awaits::Report(_, running)) =
            &mut **self.by_number.get_mut(self.running.get(&task)?)?
        else {
            unreachable!("it is running");
        };
        Some((open, running))
    }

    pub(super) fn take_running(&mut self, task: TaskId) -> Option<(Open, Running)> {
        let (open, Awaits::Report(_, running)) = self.remove(*self.running.get(&task)?)? else {
            unreachable!("it is running");
        };
        Some((open, running))
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.paused.first().map(|(at, _)| *at)
    }

    /// Takes a query whose pause is over, with the reason for that pause.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(Open, String)> {
        let &(_, number) = self.paused.first().filter(|(at, _)| *at <= now)?;
        let (open, Awaits::Retry { reason, .. }) = self.remove(number)? else {
            unreachable!("it is paused");
        };
        Some((open, reason))
    }

    /// Returns the numbers of a client's queries that do not pause.
    pub(super) fn of_client(&self, client: Conn) -> impl Iterator<Item = u64> {
        let own = self.active.range((client, 0)..=(client, u64::MAX));
        own.map(|(_, number)| *number)
    }

    /// Returns the numbers of the queries with one tag.
    pub(super) fn of_waiter(&self, waiter: Waiter) -> impl Iterator<Item = u64> {
        let own = self
            .by_waiter
            .range((waiter.clone(), 0)..=(waiter, u64::MAX));
        own.map(|(_, number)| *number)
    }

    /// Counts a sweep, and returns the queries for which `expiry` then has a result.
    pub(super) fn age<T>(&mut self, expiry: fn(&Awaits, u32) -> Option<T>) -> Vec<(u64, T)> {
        let expired = self.by_number.values_mut().filter_map(|query| {
            let (open, awaits) = &mut **query;
            open.sweeps += 1;
            Some((open.number, expiry(awaits, open.sweeps)?))
        });
        expired.collect()
    }
}
