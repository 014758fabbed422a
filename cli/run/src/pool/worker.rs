//! What a pool knows of one worker: its tasks, its room for more, and whether it still answers.

use super::pace::Pace;
use super::{Io, TICK};
use crate::task::{Flow, HOOK_FLOW, Overrun, Task};
use crate::workers::{START_TIMEOUT, Source, WorkerId};
use chatroom_entity_protocol::{Assignment, TaskId, ToWorker};
use chatroom_manifest::Manifest;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long a worker may take to answer a ping. Calls to other keys may wait meanwhile.
const PONG_TIMEOUT: Duration = Duration::from_secs(3);
/// The same where a hang is expected, and a mistake only isolates a task further.
const SUSPECT_PONG_TIMEOUT: Duration = Duration::from_secs(1);
/// The head start of each suspect, in which it can fail before the next one begins.
const STAGGER: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Replaces the main workers once it has loaded its code.
    Successor,
    /// Joins the main workers once it has loaded their code.
    Copy,
    Main,
    Draining,
    Quarantine,
    Culprit,
    Slow,
}

pub(super) fn with_role(
    workers: &BTreeMap<WorkerId, Worker>,
    role: Role,
) -> impl Iterator<Item = WorkerId> {
    let workers = workers.values();
    workers.filter_map(move |worker| (worker.role == role).then_some(worker.id))
}

/// A ping that has no answer yet.
#[derive(Debug)]
struct Ping {
    /// When it was sent, or when the worker last got further through the tasks ahead of it.
    since: Duration,
    /// The number of the last task ahead of it.
    behind: u64,
}

#[derive(Debug)]
pub(super) struct Worker {
    id: WorkerId,
    pub(super) role: Role,
    pub(super) source: Source,
    pub(super) started: Duration,
    /// What it has declared before its `hello`. This is empty unless it is a successor or a copy.
    pub(super) manifest: Option<Manifest>,
    /// Whether the code was reloaded since its start.
    pub(super) is_outdated: bool,
    /// Whether it was last given a single task.
    pub(super) is_alone: bool,
    /// The time of its `hello`, or of the last ping that it has answered. Results don't count: a
    /// worker with a blocked event loop may still run other handlers.
    pub(super) heard: Option<Duration>,
    ping: Option<Ping>,
    next_ping: Duration,
    /// The tasks that it was given, and has not got yet.
    pub(super) unsent: VecDeque<Task>,
    /// Its tasks with their deadlines, by a number that increases.
    pub(super) running: BTreeMap<u64, (Task, Duration)>,
    /// Further tasks that it still runs, but that don't keep it alive.
    pub(super) abandoned: BTreeMap<u64, Task>,
    pub(super) last_number: u64,
    highest_answered: u64,
    /// How many tasks it can hold. As in congestion control, this falls when it declines a task,
    /// and rises by one with each other message.
    capacity: usize,
    pub(super) pace: Pace,
}

impl Worker {
    pub(super) fn new(id: WorkerId, role: Role, source: Source, now: Duration) -> Self {
        Self {
            id,
            role,
            source,
            started: now,
            manifest: None,
            is_outdated: false,
            is_alone: false,
            heard: None,
            ping: None,
            next_ping: now,
            unsent: VecDeque::new(),
            running: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            last_number: 0,
            highest_answered: 0,
            capacity: usize::MAX,
            pace: Pace::default(),
        }
    }

    pub(super) fn load(&self) -> usize {
        self.running.len() + self.abandoned.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.unsent.is_empty()
    }

    /// Returns whether it only finishes its tasks. A main worker goes on until it is replaced.
    pub(super) fn is_draining(&self) -> bool {
        match self.role {
            Role::Successor | Role::Copy | Role::Main => false,
            Role::Draining => true,
            Role::Quarantine | Role::Culprit | Role::Slow => {
                self.is_outdated || !self.abandoned.is_empty()
            }
        }
    }

    /// Returns whether it can take a task of a flow. The hook may wait for a call, so its questions
    /// and the calls each have `concurrency` to themselves.
    pub(super) fn has_room(&self, flow: Flow, concurrency: usize) -> bool {
        let questions = self.pace.load(HOOK_FLOW);
        let taken = if flow == HOOK_FLOW {
            questions
        } else {
            self.load() - questions
        };
        self.heard.is_some()
            && !self.is_draining()
            && self.load() < self.capacity
            && taken < concurrency
    }

    pub(super) fn has_room_for_first(&self, queue: &VecDeque<Task>, concurrency: usize) -> bool {
        queue
            .front()
            .is_some_and(|task| self.has_room(task.flow, concurrency))
    }

    pub(super) fn run(&mut self, io: &mut impl Io, mut task: Task, deadline: Duration) {
        task.reader = None;
        self.last_number += 1;
        let number = self.last_number;
        let assignment = Assignment {
            id: TaskId(number),
            task: &*task.fields,
        };
        io.tell_worker(self.id, ToWorker::Task(assignment));
        self.pace.note_sent(number, task.flow);
        self.running.insert(number, (task, deadline));
    }

    /// Returns a task that the worker has not answered.
    pub(super) fn task(&mut self, TaskId(number): TaskId) -> Option<&mut Task> {
        let running = self.running.get_mut(&number).map(|(task, _)| task);
        running.or_else(|| self.abandoned.get_mut(&number))
    }

    /// Takes a task that the worker has answered.
    pub(super) fn take(&mut self, number: u64, now: Duration) -> Option<Task> {
        self.capacity = self.capacity.saturating_add(1);
        self.pace.note_begun(number, now);
        // A worker that is merely working through a backlog gets more time for its pong.
        if number > self.highest_answered {
            self.highest_answered = number;
            if let Some(ping) = self.ping.as_mut().filter(|ping| number <= ping.behind) {
                ping.since = now;
            }
        }
        let running = self.running.remove(&number).map(|(task, _)| task);
        let task = running.or_else(|| self.abandoned.remove(&number))?;
        self.pace.note_answered(task.flow);
        Some(task)
    }

    /// Lowers the capacity to the present load. Returns whether that happens for the first time.
    pub(super) fn note_full(&mut self) -> bool {
        let load = self.load();
        std::mem::replace(&mut self.capacity, load) == usize::MAX
    }

    pub(super) fn note_pong(&mut self, now: Duration) {
        self.capacity = self.capacity.saturating_add(1);
        if let Some(ping) = self.ping.take() {
            // A late pong says nothing about the tasks that have waited behind its ping.
            self.heard = Some(ping.since);
            self.pace.note_begun(ping.behind, now);
        }
    }

    pub(super) fn ping_interval(&self, concurrency: usize) -> Duration {
        if self.ping.is_none() && self.has_room_for_first(&self.unsent, concurrency) {
            STAGGER
        } else {
            TICK
        }
    }

    pub(super) fn schedule_ping(&mut self, now: Duration, concurrency: usize) {
        self.next_ping = now + self.ping_interval(concurrency);
    }

    /// Asks to be told when its tasks have begun.
    pub(super) const fn hasten_ping(&mut self) {
        self.next_ping = Duration::ZERO;
    }

    pub(super) fn ping_if_due(&mut self, io: &mut impl Io, now: Duration) {
        if self.ping.is_none() && self.heard.is_some() && self.next_ping <= now {
            self.ping = Some(Ping {
                since: now,
                behind: self.last_number,
            });
            io.tell_worker(self.id, ToWorker::Ping);
        }
    }

    fn is_silent(&self, now: Duration, timeout: Duration) -> bool {
        self.ping
            .as_ref()
            .is_some_and(|ping| now >= ping.since + timeout)
    }

    /// Abandons the oldest task if it has exceeded its deadline by its own fault, and returns it.
    pub(super) fn abandon_overdue(&mut self, now: Duration) -> Option<&Task> {
        let (_, (_, deadline)) = self.running.first_key_value()?;
        // A worker that has answered a ping from after a call's deadline got to run that call.
        let how = if Some(*deadline) <= self.heard {
            Overrun::Waited
        } else if self.is_alone && *deadline <= now && self.is_silent(now, SUSPECT_PONG_TIMEOUT) {
            Overrun::Blocked
        } else {
            return None;
        };
        let (number, (mut task, _)) = self.running.pop_first()?;
        task.overrun = Some(how);
        Some(self.abandoned.entry(number).or_insert(task))
    }

    /// Abandons the tasks that are not wanted. Returns whether there were any.
    pub(super) fn abandon_unless(&mut self, is_wanted: impl Fn(&Task) -> bool) -> bool {
        let before = self.abandoned.len();
        for (number, (task, deadline)) in std::mem::take(&mut self.running) {
            if is_wanted(&task) {
                self.running.insert(number, (task, deadline));
            } else {
                self.abandoned.insert(number, task);
            }
        }
        self.abandoned.len() > before
    }

    /// Returns why the worker counts as hung, if it does.
    pub(super) fn hang(&self, now: Duration) -> Option<String> {
        if self.heard.is_none() {
            let is_late = now >= self.started + START_TIMEOUT;
            return is_late.then(|| format!("sent no `hello` within {START_TIMEOUT:?}"));
        }
        // A call that is alone delays nobody, so it may block its worker until its deadline.
        if self.is_alone && !self.running.is_empty() {
            return None;
        }
        let timeout = if self.role == Role::Quarantine {
            SUSPECT_PONG_TIMEOUT
        } else {
            PONG_TIMEOUT
        };
        let is_silent = self.is_silent(now, timeout);
        is_silent.then(|| format!("did not answer for {timeout:?}"))
    }
}
