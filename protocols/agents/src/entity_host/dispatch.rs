//! Hands the calls that are ready to run to this server's supervisors, as *tasks*.
//!
//! The replicated state gives each such call a *ticket*, which stays valid until a result is
//! applied. This server only remembers which tickets it has handed out, so a new leader, or the new
//! owner of a bucket of keys, needs nothing from the old one.

use super::batches::{BatchSizes, entity_of, send_task};
use super::declarations::Declarations;
use super::early::EarlyRuns;
use super::executors::Executors;
use super::server::{Server, Shard};
use super::supervisors::{Run, Supervisors, Work};
use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::format::Format;
use crate::keys::GroupId;
use crate::replica::Replica;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use chatroom_entity_protocol::{Batch, Ticket};
use core::ops::Bound::{Excluded, Unbounded};

/// A run whose report is on its way through the log.
#[derive(Debug)]
struct Logging {
    run: Run,
    group: GroupId,
    growth: usize,
}

#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    /// The tickets of the runs that are with a supervisor, in `logging` or in `unsettled`.
    taken: BTreeSet<(BucketAddress, Ticket)>,
    /// By request number.
    logging: BTreeMap<u64, Logging>,
    /// By how many bytes those reports will grow each replica group.
    growth: BTreeMap<GroupId, usize>,
    /// The runs whose reports may be lost. Their calls are handed out again after a pause.
    unsettled: Vec<Run>,
    /// The buckets that may have tickets to hand out, each with its replica group.
    backlog: BTreeSet<(GroupId, u16)>,
    /// The bucket that was served last. Buckets take turns while the supervisors are busy.
    cursor: (GroupId, u16),
    /// Whether tickets were released, so that unchanged buckets may have some to hand out.
    must_rescan: bool,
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
    ) -> Vec<(GroupId, u16)> {
        if !supervisors.are_present() {
            return Vec::new();
        }
        let changed = self.collect_changes(server, executors);
        self.backlog.extend(&changed);
        for _ in 0..self.backlog.len() {
            if !supervisors.have_room(cx) {
                break;
            }
            let Some((id, bucket)) = self.next_bucket() else {
                break;
            };
            let is_done = match server.directory().find_group(id) {
                Some(group) if executors.is_local(server, group) => {
                    self.dispatch_bucket(cx, server, supervisors, declarations, (group, bucket))
                }
                Some(group) => {
                    // All buckets are looked at again when this server next executes the group.
                    server.mark_changed(group);
                    true
                }
                None => true,
            };
            if is_done {
                self.backlog.remove(&(id, bucket));
            }
        }
        changed
    }

    fn collect_changes(
        &mut self,
        server: &mut impl Server,
        executors: &Executors,
    ) -> Vec<(GroupId, u16)> {
        let mut changes = Vec::new();
        if core::mem::take(&mut self.must_rescan) {
            for group in 0..server.directory().groups.len() {
                server.mark_changed(group);
            }
        }
        for &id in executors.own() {
            if let Some(group) = server.directory().find_group(id)
                && executors.is_local(server, group)
            {
                let changed = server.take_changed(group).into_iter();
                changes.extend(changed.map(|bucket| (id, bucket)));
            }
        }
        changes
    }

    fn next_bucket(&mut self) -> Option<(GroupId, u16)> {
        let next = self
            .backlog
            .range((Excluded(self.cursor), Unbounded))
            .next();
        self.cursor = *next.or(self.backlog.first())?;
        Some(self.cursor)
    }

    /// Hands out the tickets of a bucket. Returns `false` if some must wait for a supervisor.
    fn dispatch_bucket(
        &mut self,
        cx: &mut Cx<'_>,
        server: &impl Server,
        supervisors: &mut Supervisors,
        declarations: &Declarations,
        (group, bucket): (usize, u16),
    ) -> bool {
        let Some(Replica { state, .. }) = server.replica(group) else {
            return true;
        };
        let Some(entities) = state.entities(bucket) else {
            return true;
        };
        let agent = server.directory().agent_of(group);
        let address = BucketAddress {
            agent: agent.id,
            bucket,
        };
        let epoch = state.buckets[&bucket].epoch;
        let shard = Shard {
            agent,
            group: server.directory().group(group).id,
            state,
            entities,
        };
        let batches = state.format >= Format::V3 && declarations.is_free_of_io(&agent.name);
        for (number, key) in entities.tickets() {
            let ticket = Ticket { epoch, number };
            if self.taken.contains(&(address, ticket)) || self.early.covers(entity_of(address, key))
            {
                continue;
            }
            let further = if batches {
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
            self.taken.insert((address, ticket));
            let first = entities
                .task(&agent.name, key)
                .expect("a ticket has a call");
            let batch = Batch {
                first,
                is_early: false,
                further,
            };
            send_task(cx, (client, id), batch, state.format);
        }
        true
    }

    /// Notes that the request `number` carries the report of a run, which will grow its group by
    /// `growth` bytes.
    pub(super) fn begin_logging(&mut self, number: u64, run: Run, group: GroupId, growth: usize) {
        *self.growth.entry(group).or_default() += growth;
        self.logging.insert(number, Logging { run, group, growth });
    }

    /// Handles the end of a request. Returns `false` if it did not carry a report.
    pub(super) fn end_logging(&mut self, server: &impl Server, number: u64) -> bool {
        let Some(Logging { run, group, growth }) = self.logging.remove(&number) else {
            return false;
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
            self.taken.remove(&(run.address, ticket));
        }
        true
    }

    pub(super) fn growth_of(&self, group: GroupId) -> usize {
        self.growth.get(&group).copied().unwrap_or(0)
    }

    /// Lets the calls of `runs` be handed out again, if their tickets are still valid.
    pub(super) fn release(&mut self, runs: impl IntoIterator<Item = Run>) {
        for run in runs {
            if let Work::Queued { ticket, .. } = run.work {
                self.taken.remove(&(run.address, ticket));
                self.must_rescan = true;
            } else if let Some(group) = self.early.end(run.entity()) {
                self.backlog.insert((group, run.address.bucket));
            }
        }
    }

    pub(super) fn release_unsettled(&mut self) {
        let runs = core::mem::take(&mut self.unsettled);
        self.release(runs);
    }
}
