//! Hands the calls that are ready to run to this server's supervisors, as *tasks*.
//!
//! The replicated state gives each such call a *ticket*, which stays valid until a result is
//! applied. This server only remembers which tickets it has handed out, so a new leader, or the new
//! owner of a bucket of keys, needs nothing from the old one.

use super::send;
use crate::agent::BucketAddress;
use crate::keys::GroupId;
use crate::server::{Agents, Cx};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::{Assignment, TaskId};
use core::ops::Bound::{Excluded, Unbounded};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub(super) address: BucketAddress,
    /// Identifies the bucket's history. Numbers repeat after a state loss or a restore.
    pub(super) epoch: u64,
    pub(super) number: u64,
}

#[derive(Debug)]
pub(super) struct Task {
    pub(super) ticket: Ticket,
    pub(super) key: String,
}

#[derive(Debug)]
struct Logging {
    task: Task,
    group: GroupId,
    growth: usize,
}

#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    last_task: u64,
    /// The tickets of the tasks that are with a supervisor, in `logging` or in `unsettled`.
    pub(super) taken: BTreeSet<Ticket>,
    /// The tasks whose results are on their way through the log, by request number.
    logging: BTreeMap<u64, Logging>,
    /// By how many bytes those results will grow each replica group.
    growth: BTreeMap<GroupId, usize>,
    /// The tasks whose results may be lost. They are handed out again after a pause.
    pub(super) unsettled: Vec<Task>,
    /// The buckets that may have tickets to hand out, each with its replica group.
    backlog: BTreeSet<(GroupId, u16)>,
    /// The bucket that was served last. Buckets take turns while the supervisors are busy.
    cursor: (GroupId, u16),
    /// Whether tickets were released, so that unchanged buckets may have some to hand out.
    must_rescan: bool,
}

impl Dispatcher {
    /// Lets the calls of `tasks` be handed out again, if their tickets are still valid.
    pub(super) fn release(&mut self, tasks: impl IntoIterator<Item = Task>) {
        for task in tasks {
            self.taken.remove(&task.ticket);
            self.must_rescan = true;
        }
    }

    pub(super) fn begin_logging(
        &mut self,
        request: u64,
        task: Task,
        group: GroupId,
        growth: usize,
    ) {
        *self.growth.entry(group).or_default() += growth;
        self.logging.insert(
            request,
            Logging {
                task,
                group,
                growth,
            },
        );
    }

    /// Returns the task whose result a request carried, if any.
    pub(super) fn end_logging(&mut self, request: u64) -> Option<Task> {
        let Logging {
            task,
            group,
            growth,
        } = self.logging.remove(&request)?;
        match self.growth_of(group) - growth {
            0 => self.growth.remove(&group),
            left => self.growth.insert(group, left),
        };
        Some(task)
    }

    pub(super) fn growth_of(&self, group: GroupId) -> usize {
        self.growth.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn release_unsettled(&mut self) {
        let tasks = core::mem::take(&mut self.unsettled);
        self.release(tasks);
    }

    fn next_bucket(&mut self) -> Option<(GroupId, u16)> {
        let next = self
            .backlog
            .range((Excluded(self.cursor), Unbounded))
            .next();
        self.cursor = *next.or(self.backlog.first())?;
        Some(self.cursor)
    }
}

impl Agents {
    /// Returns whether this server should hand out the calls of a replica group now.
    fn executes(&self, group: usize) -> bool {
        self.shutdown.is_none()
            && self.replicas[group]
                .as_ref()
                .is_some_and(|replica| replica.takes_results())
            && self.executor(group) == Some(self.id)
    }

    pub(super) fn dispatch_tasks(&mut self, cx: &mut Cx<'_>) {
        if !self.entities.supervisors.are_present() {
            return;
        }
        self.collect_backlog();
        for _ in 0..self.entities.dispatcher.backlog.len() {
            if self.entities.supervisors.with_room(cx).next().is_none() {
                break;
            }
            if let Some((id, bucket)) = self.entities.dispatcher.next_bucket()
                && (self.directory.find_group(id))
                    .is_none_or(|group| self.dispatch_bucket(cx, group, bucket))
            {
                self.entities.dispatcher.backlog.remove(&(id, bucket));
            }
        }
    }

    /// Adds the changed buckets of the groups that this server executes to the backlog.
    fn collect_backlog(&mut self) {
        if core::mem::take(&mut self.entities.dispatcher.must_rescan) {
            for replica in self.replicas.iter_mut().flatten() {
                replica.state.changed = None;
            }
        }
        for &id in &self.peers[self.id as usize].runnable {
            if let Some(group) = self.directory.find_group(id)
                && self.executes(group)
                && let Some(replica) = &mut self.replicas[group]
            {
                let changed = replica.state.take_changed().into_iter();
                self.entities
                    .dispatcher
                    .backlog
                    .extend(changed.map(|bucket| (id, bucket)));
            }
        }
    }

    /// Hands out the tickets of a bucket. Returns `false` if some must wait for a supervisor.
    fn dispatch_bucket(&mut self, cx: &mut Cx<'_>, group: usize, bucket: u16) -> bool {
        let (agent, executes) = (self.directory.agent_of(group), self.executes(group));
        let Some(replica) = &mut self.replicas[group] else {
            return true;
        };
        if !executes {
            // All buckets are looked at again when this server next executes the group.
            replica.state.changed = None;
            return true;
        }
        let Some(entities) = replica.state.entities(bucket) else {
            return true;
        };
        let address = BucketAddress {
            agent: agent.id,
            bucket,
        };
        let (epoch, dispatcher) = (
            replica.state.buckets[&bucket].epoch,
            &mut self.entities.dispatcher,
        );
        for (number, key) in entities.tickets() {
            let ticket = Ticket {
                address,
                epoch,
                number,
            };
            if dispatcher.taken.contains(&ticket) {
                continue;
            }
            let least_busy = (self.entities.supervisors.with_room(cx))
                .filter(|(_, supervisor)| supervisor.types.contains(&*agent.name))
                .min_by_key(|(_, supervisor)| supervisor.tasks.len());
            let Some((&client, supervisor)) = least_busy else {
                return false;
            };
            dispatcher.last_task += 1;
            dispatcher.taken.insert(ticket);
            supervisor.tasks.insert(
                dispatcher.last_task,
                Task {
                    ticket,
                    key: key.into(),
                },
            );
            let task = entities
                .task(&agent.name, key)
                .expect("a ticket has a call");
            let id = TaskId(dispatcher.last_task);
            send(
                cx,
                client,
                &[Assignment { id, task }.to_string().as_bytes()],
            );
        }
        true
    }
}
