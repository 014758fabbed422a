//! Hands the calls that are ready to run to this server's supervisors, as tasks.
//!
//! The replicated state gives each such call a ticket, which stays valid until a result is applied.
//! This server only remembers which tickets it has handed out, so a new leader, or the new owner of
//! a bucket of keys, needs nothing from the old one.

use super::batches::{BatchSizes, send_task};
use super::connections::Waiter;
use super::declarations::Declarations;
use super::early::EarlyRuns;
use super::executors::Executors;
use super::server::{Server, Shard};
use super::supervisors::{Run, Supervisors, Work};
use super::taken::{Handler, Taken};
use super::waiting::{Place, Waiting};
use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::keys::GroupId;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_WINDOW;
use chatroom_entity_protocol::{Batch, TaskId, Ticket};
use chatroom_machine::Conn;

/// While this many reports of a type wait for the log, none of its calls is handed out.
const MAX_LOGGING: usize = 2 * MAX_WINDOW;

/// A run whose report is on its way through the log.
#[derive(Debug)]
struct Logging {
    run: Run,
    group: GroupId,
    growth: usize,
    /// The supervisor, and its id for the task.
    task: (Conn, TaskId),
    receipt: Option<Waiter>,
}

#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    /// The tickets of the runs that are with a supervisor, in `logging` or in `unsettled`.
    taken: Taken,
    /// By request number.
    logging: BTreeMap<u64, Logging>,
    /// How many of them each agent has, unless that is 0.
    counts: BTreeMap<u64, usize>,
    /// By how many bytes those reports will grow each replica group.
    growth: BTreeMap<GroupId, usize>,
    /// The runs whose reports may be lost. Their calls are handed out again after a pause.
    unsettled: Vec<Run>,
    waiting: Waiting,
    /// The runs that have ended since the last dispatch, and whose keys may still have a ticket.
    released: Vec<Run>,
    pub(super) sizes: BatchSizes,
    pub(super) early: EarlyRuns,
}

impl Dispatcher {
    /// Returns the buckets that have changed since the last call, of the groups that this server
    /// executes.
    pub(super) fn dispatch(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        executors: &Executors,
        supervisors: &mut Supervisors,
        declarations: &Declarations,
    ) -> Vec<Place> {
        if !supervisors.are_present() {
            return Vec::new();
        }
        let changed = self.collect(server, executors);
        let mut passed = 0;
        while passed < self.waiting.flows()
            && supervisors.have_room(cx)
            && let Some(((id, bucket), ticket)) = self.waiting.peek()
        {
            let group = server.directory().find_group(id);
            let group = group.filter(|group| executors.is_local(server, *group));
            let Some(shard) = group.and_then(|group| server.shard(group, bucket)) else {
                // Another server or group runs the bucket's calls now, but it may come back.
                self.start_over(server);
                return [
                    changed,
                    self.dispatch(cx, server, executors, supervisors, declarations),
                ]
                .concat();
            };
            if self.hand_out(cx, supervisors, declarations, shard, bucket, ticket) {
                self.waiting.pop();
                passed = 0;
            } else {
                self.waiting.pass();
                passed += 1;
            }
        }
        changed
    }

    /// Forgets the waiting tickets, and has all buckets looked at again.
    fn start_over(&mut self, server: &mut impl Server) {
        self.waiting = Waiting::default();
        for group in 0..server.directory().groups.len() {
            server.mark_changed(group);
        }
    }

    /// Lets the released and the new tickets wait, and returns the buckets that have changed.
    fn collect(&mut self, server: &mut impl Server, executors: &Executors) -> Vec<Place> {
        let mut have_left = false;
        for Run { address, key, .. } in core::mem::take(&mut self.released) {
            let Some((group, shard)) = server.group_of(address).zip(server.local_shard(address))
            else {
                have_left = true;
                continue;
            };
            let place = (shard.group, address.bucket);
            if !executors.is_local(server, group) {
                // The bucket is looked at again when this server next executes the group.
                self.waiting.forget(place);
                server.mark_changed(group);
            } else if let Some(number) = shard.entities.ticket_of(&key) {
                let epoch = shard.state.buckets[&address.bucket].epoch;
                self.waiting
                    .push(place, Ticket { epoch, number }, shard.entities, &key);
            }
        }
        if have_left {
            self.start_over(server);
        }
        let mut changes = Vec::new();
        for &id in executors.own() {
            let group = server.directory().find_group(id);
            let Some(group) = group.filter(|group| executors.is_local(server, *group)) else {
                continue;
            };
            for bucket in server.take_changed(group) {
                changes.push((id, bucket));
                if let Some(shard) = server.shard(group, bucket) {
                    let epoch = shard.state.buckets[&bucket].epoch;
                    self.waiting.collect((id, bucket), epoch, shard.entities);
                }
            }
        }
        changes
    }

    /// Gives a ticket to a supervisor, unless it needs none. Returns `false` if none has room,
    /// or the log has none for its report.
    fn hand_out(
        &mut self,
        cx: &mut Cx<'_>,
        supervisors: &mut Supervisors,
        declarations: &Declarations,
        shard: Shard<'_>,
        bucket: u16,
        ticket: Ticket,
    ) -> bool {
        let Shard {
            agent,
            state,
            entities,
            ..
        } = shard;
        let address = BucketAddress {
            agent: agent.id,
            bucket,
        };
        let Some(key) = entities.holder_of(ticket.number) else {
            return true;
        };
        // A key's ticket waits again when a run of that key is released.
        if ticket.epoch != state.buckets[&bucket].epoch
            || self.taken.contains(address, ticket)
            || self.early.covers(address, key)
        {
            return true;
        }
        let (_, name) = entities.kind_of_call(key).expect("a ticket has a call");
        let handler = Handler::new(agent.id, name);
        if !self.taken.has_room_for(handler) || self.counts.get(&agent.id) >= Some(&MAX_LOGGING) {
            return false;
        }
        let further = if declarations.is_free_of_io(&agent.name) {
            self.sizes.further(shard, address, key)
        } else {
            Vec::new()
        };
        let run = Run {
            address,
            key: key.into(),
            work: Work::Queued {
                ticket,
                calls: 1 + further.len(),
            },
            began: cx.now(),
        };
        let Some((client, id)) = supervisors.assign(cx, &agent.name, run) else {
            return false;
        };
        let first = entities
            .task(&agent.name, key)
            .expect("a ticket has a call");
        let batch = Batch {
            first,
            is_early: false,
            further,
        };
        let size = send_task(cx, (client, id), batch);
        self.taken.insert(address, ticket, handler, size);
        true
    }

    /// Notes that the request `number` carries the report of a run, which will grow its group by
    /// `growth` bytes.
    pub(super) fn begin_logging(
        &mut self,
        number: u64,
        task: (Conn, TaskId),
        run: Run,
        group: GroupId,
        growth: usize,
    ) {
        *self.growth.entry(group).or_default() += growth;
        *self.counts.entry(run.address.agent).or_default() += 1;
        let logging = Logging {
            run,
            group,
            growth,
            task,
            receipt: None,
        };
        self.logging.insert(number, logging);
    }

    /// Keeps a request for a receipt. Returns `false` if the report does not wait for the log, or
    /// has such a request already.
    pub(super) fn await_logging(&mut self, task: TaskId, waiter: &Waiter) -> bool {
        // The request follows its report, which is therefore among the latest.
        let mut reports = self.logging.values_mut();
        let report = reports.rfind(|report| report.task == (waiter.client, task));
        let Some(report) = report.filter(|report| report.receipt.is_none()) else {
            return false;
        };
        report.receipt = Some(waiter.clone());
        true
    }

    /// Returns who waits for the end of the request `number`.
    pub(super) fn take_receipt(&mut self, number: u64) -> Option<Waiter> {
        self.logging.get_mut(&number)?.receipt.take()
    }

    /// Handles the end of a request. Returns `false` if it did not carry a report.
    pub(super) fn end_logging(&mut self, server: &impl Server, number: u64) -> bool {
        let Some(Logging {
            run, group, growth, ..
        }) = self.logging.remove(&number)
        else {
            return false;
        };
        let agent = run.address.agent;
        match self.counts[&agent] - 1 {
            0 => self.counts.remove(&agent),
            left => self.counts.insert(agent, left),
        };
        match self.growth_of(group) - growth {
            0 => self.growth.remove(&group),
            left => self.growth.insert(group, left),
        };
        let Work::Queued { ticket, .. } = run.work else {
            self.release([run]);
            return true;
        };
        let shard = server.local_shard(run.address);
        if shard.is_none_or(|shard| shard.entities.is_valid(ticket.number)) {
            self.unsettled.push(run);
        } else {
            self.taken.remove(run.address, ticket);
        }
        true
    }

    pub(super) fn growth_of(&self, group: GroupId) -> usize {
        self.growth.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn total_growth(&self) -> usize {
        self.growth.values().sum()
    }

    /// Lets the calls of `runs` be handed out again, if their tickets are still valid.
    pub(super) fn release(&mut self, runs: impl IntoIterator<Item = Run>) {
        for run in runs {
            if let Work::Queued { ticket, .. } = run.work {
                self.taken.remove(run.address, ticket);
            } else {
                self.early.end(run.entity());
            }
            self.released.push(run);
        }
    }

    pub(super) fn release_unsettled(&mut self) {
        let runs = core::mem::take(&mut self.unsettled);
        self.release(runs);
    }
}
