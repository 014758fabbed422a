//! Decides which worker runs a task, and which call is to blame when a worker fails. Does no I/O.
//!
//! Normally the *main* workers run all tasks, and a task goes to the one that has the fewest. A main
//! worker that is [replaced](mains) *drains*: it finishes its tasks and gets no more. A task's
//! deadline begins when a worker has room for it, and its [`pace`] and [`receipts`] allow.
//!
//! When a worker exits or stops answering, any of its tasks may be the cause. Other main workers
//! take the fresh tasks, while these *suspects* run again in a *quarantine* worker. They start
//! there one shortly after the other, and run concurrently. If that worker fails too, the suspect
//! that started last is the likeliest cause, and gets a worker to itself. The others are bisected,
//! which also finds a call that fails only after a while.
//!
//! A call is reported as `crashed` only if it was the only task that its worker ever had. From then
//! on it is a *culprit*, and always runs alone. A server parks a key after three reports, so never
//! for another call's fault.
//!
//! A call that exceeds its deadline may only be waiting for a service that is down, so it is handed
//! back, and its server retries it without end. Its run is *abandoned*: only the end of its process
//! stops a handler, so the worker drains and is then killed. The call's next runs stay out of the
//! main workers. Such slow calls share a worker, but one that has blocked its worker is a culprit.
//!
//! A query, or a question to the gateway's hook, is isolated in the same way. But it blocks no key,
//! and someone waits for it, so its first crash or missed deadline ends it. Once nobody waits for
//! it, it is not begun.

mod claims;
mod mains;
mod pace;
mod reads;
mod receipts;
mod worker;

use crate::connection::ConnectionId;
use crate::task::{Overrun, Task};
use crate::workers::{WorkerId, Workers, unexpected};
use chatroom_entity_protocol::limits::{MAX_CRASHES, MAX_REPORT};
use chatroom_entity_protocol::{
    CallEffects, Code, EXPECTED_MANIFEST, Effect, FromWorker, Hello, MANIFEST, OriginKind, Outcome,
    Report, TaskId,
};
use chatroom_host::output::shell_word;
use chatroom_manifest::{Manifest, next_date};
pub(crate) use claims::Claim;
use claims::Claims;
use mains::Mains;
use pace::Backlog;
use reads::Reads;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use tracing::{error, warn};
use worker::{Role, Worker, with_role};

/// The longest interval between two calls of [`Pool::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// How long the runs of a closed connection go on, unless a server hands out their tasks again. By
/// then another host has them.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(10);
const PURGE_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum numbers of workers. Each role has its own, so that it never waits for another.
const MAX_QUARANTINE_WORKERS: usize = 8;
const MAX_CULPRIT_WORKERS: usize = 4;
const MAX_SLOW_WORKERS: usize = 2;
/// Further ones are handed back, so that they can't fill a server's window of tasks.
const MAX_WAITING_CULPRITS: usize = 256;
const MAX_SLOW_CALLS: usize = 2048;

/// Carries out a pool's decisions.
pub(crate) trait Io: Workers {
    /// Makes a worker's code the [saved](crate::workers::Source::Saved) one. Returns
    /// whether that is possible.
    fn save_code(&mut self, worker: WorkerId) -> bool;
    fn tell_server(&mut self, claim: Claim, report: Report<'_>);
    /// Asks to be told when that report has been logged. The answer goes to [`Pool::handle_receipt`].
    fn ask_receipt(&mut self, claim: Claim);
    /// Passes a handler's read on. The answer goes to [`Pool::handle_data`].
    fn ask_server(&mut self, claim: Claim, read: &str);
}

/// The workers of one application, and their tasks. The servers' windows bound all its queues.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    call_timeout: Duration,
    /// The most calls that one worker gets at a time, and the most questions to the hook.
    concurrency: usize,
    /// The options with which `chatroom entity` reaches the servers, for the log.
    repair_options: String,
    has_gateway: bool,
    now: Duration,
    claims: Claims,
    reads: Reads,
    /// The claims whose tasks must not begin, and when to look for those tasks in the queues.
    cancelled: BTreeSet<Claim>,
    purge_at: Duration,
    /// When to abandon the runs for which no server waits.
    abandon_at: Option<Duration>,
    workers: BTreeMap<WorkerId, Worker>,
    last_worker: WorkerId,
    mains: Mains,
    /// Tasks that wait for room in a main worker.
    fresh: Backlog,
    /// Groups of tasks that each wait for a quarantine worker.
    suspects: VecDeque<VecDeque<Task>>,
    culprits: VecDeque<Task>,
    slow_calls: VecDeque<Task>,
}

impl Pool {
    pub(crate) fn new(
        main_workers: usize,
        call_timeout: Duration,
        concurrency: usize,
        repair_options: String,
    ) -> Self {
        Self {
            call_timeout,
            concurrency,
            repair_options,
            mains: Mains::new(main_workers),
            ..Self::default()
        }
    }

    /// Refuses from now on any code that has lost the hook.
    pub(crate) const fn guard_gateway(&mut self) {
        self.has_gateway = true;
    }

    /// Returns what the code declares, once the first worker has started. It has exactly the types
    /// of the worker's `hello`. Each deploy makes a new `Arc`.
    pub(crate) const fn manifest(&self) -> Option<&Arc<Manifest>> {
        self.mains.manifest.as_ref()
    }

    pub(crate) const fn has_saved_code(&self) -> bool {
        self.mains.has_saved_code
    }

    /// Returns why the pool can't take tasks, if it can't.
    pub(crate) fn outage(&self) -> Option<&str> {
        self.mains.outage.as_deref()
    }

    pub(crate) fn is_idle(&self) -> bool {
        let mut queues = [&self.culprits, &self.slow_calls].into_iter();
        let is_empty =
            queues.all(VecDeque::is_empty) && self.fresh.is_empty() && self.suspects.is_empty();
        is_empty
            && !self.claims.receipts.holds_results()
            && self.workers.values().all(Worker::is_idle)
    }

    /// Returns how soon the next [`tick`](Self::tick) is due.
    pub(crate) fn timeout(&self) -> Duration {
        let workers = self.workers.values();
        let intervals = workers.map(|worker| worker.ping_interval(self.concurrency));
        intervals.min().unwrap_or(TICK)
    }

    /// Advances the clock, and returns its time. A long gap counts only in part: this process was
    /// paused then, and its workers probably too.
    pub(crate) fn advance(&mut self, elapsed: Duration) -> Duration {
        self.now += elapsed.min(2 * TICK);
        self.now
    }

    /// Replaces the main workers by ones with the code on disk.
    pub(crate) fn reload(&mut self, io: &mut impl Io) {
        self.mains.reload(io, &mut self.workers, self.now);
    }

    pub(crate) fn handle_task(&mut self, io: &mut impl Io, claim: Claim, task: Task) {
        if let Some(task) = self.claims.add(io, claim, task) {
            self.enqueue(io, task);
        }
    }

    /// Handles a server's answer to [`Io::ask_server`], or its word that a task is cancelled.
    pub(crate) fn handle_data(&mut self, io: &mut impl Io, claim: Claim, result: &str) {
        if let Ok(Outcome::Error(Code::Cancelled, _)) = Outcome::parse(result) {
            return self.cancel(claim);
        }
        self.reads.handle_data(io, &mut self.workers, claim, result);
    }

    /// Handles a server's answer to [`Io::ask_receipt`].
    pub(crate) fn handle_receipt(&mut self, io: &mut impl Io, claim: Claim) {
        self.claims.receipts.receive(io, claim);
    }

    /// Hands a task back soon, unless it has begun.
    pub(crate) fn cancel(&mut self, claim: Claim) {
        self.cancelled.insert(claim);
    }

    /// This looks at all waiting tasks, so it is done only once in a [`PURGE_INTERVAL`].
    fn purge_cancelled(&mut self, io: &mut impl Io) {
        if self.cancelled.is_empty() || self.now < self.purge_at {
            return;
        }
        self.purge_at = self.now + PURGE_INTERVAL;
        let cancelled = mem::take(&mut self.cancelled);
        self.filter_waiting(|claims, tasks| claims.keep_uncancelled(io, tasks, &cancelled));
    }

    /// Replaces each queue of tasks that have not begun by what `keep` leaves of it.
    fn filter_waiting(
        &mut self,
        mut keep: impl FnMut(&mut Claims, VecDeque<Task>) -> VecDeque<Task>,
    ) {
        let kept = keep(&mut self.claims, self.fresh.take().into());
        self.fresh.extend(kept);
        let queues = [&mut self.culprits, &mut self.slow_calls].into_iter();
        let unsent = self.workers.values_mut().map(|worker| &mut worker.unsent);
        for queue in queues.chain(&mut self.suspects).chain(unsent) {
            *queue = keep(&mut self.claims, mem::take(queue));
        }
        self.suspects.retain(|group| !group.is_empty());
    }

    fn enqueue(&mut self, io: &mut impl Io, task: Task) {
        if let Some(why) = &self.mains.outage {
            return self.claims.hand_back(io, task, why);
        }
        if task.crashes > 0 || task.overrun == Some(Overrun::Blocked) {
            if self.culprits.len() < MAX_WAITING_CULPRITS {
                return self.culprits.push_back(task);
            }
            let why = "too many calls wait for a worker of their own";
            self.claims.hand_back(io, task, why);
        } else if task.overrun.is_some() {
            let workers = self.with_role(Role::Slow);
            let running: usize = workers.map(|id| self.workers[&id].load()).sum();
            if running + self.slow_calls.len() < MAX_SLOW_CALLS {
                return self.slow_calls.push_back(task);
            }
            let why = "too many calls have exceeded their deadline (--call-timeout)";
            self.claims.hand_back(io, task, why);
        } else {
            self.fresh.push_back(task);
        }
    }

    /// Forgets the waiting tasks of a closed connection, which the server hands out again.
    pub(crate) fn handle_disconnect(&mut self, io: &mut impl Io, connection: ConnectionId) {
        self.claims.disconnect(io, connection);
        self.reads.disconnect(connection, self.now);
        self.filter_waiting(|claims, tasks| claims.keep_claimed(io, tasks));
        self.abandon_at = Some(self.now + RECLAIM_TIMEOUT);
    }

    /// Handles one line from a worker.
    pub(crate) fn handle_message(&mut self, io: &mut impl Io, id: WorkerId, message: &str) {
        if let Err(expected) = self.try_message(io, id, message) {
            self.handle_failure(io, id, &unexpected(message, &expected));
        }
    }

    /// Returns what was expected, if the line is something else.
    fn try_message(&mut self, io: &mut impl Io, id: WorkerId, line: &str) -> Result<(), String> {
        let Some(worker) = self.workers.get_mut(&id) else {
            return Ok(());
        };
        if worker.heard.is_none() {
            if let Some(json) = line.strip_prefix(MANIFEST) {
                // Only a main worker decides what is deployed.
                let manifest = if matches!(worker.role, Role::Successor | Role::Copy) {
                    Manifest::parse(json)
                } else {
                    Ok(Manifest::default())
                };
                worker.manifest = Some(manifest.map_err(|why| format!("a valid manifest: {why}"))?);
                return Ok(());
            }
            return self.handle_hello(io, id, parse_hello(line)?);
        }
        match FromWorker::parse(line).ok_or(FromWorker::EXPECTED)? {
            FromWorker::Done { task, effects } => {
                self.handle_answer(io, id, task, Report::Done { effects });
            }
            FromWorker::Again { task, reason } => {
                self.handle_answer(io, id, task, Report::Again { reason });
            }
            FromWorker::Declined { task, .. } => {
                if let Some(task) = worker.take(task.0, self.now) {
                    self.handle_declined(io, id, task);
                }
            }
            FromWorker::Read { task, read } => self.reads.add(id, task, read, self.now),
            FromWorker::Emit { .. } => return Err("`emit` only from a job".into()),
            FromWorker::Pong => {
                worker.note_pong(self.now);
                self.send_next(io, id);
            }
        }
        Ok(())
    }

    /// Returns what was expected, if the worker has sent no manifest, has the wrong types, or has
    /// lost the hook.
    fn handle_hello(
        &mut self,
        io: &mut impl Io,
        id: WorkerId,
        types: Vec<String>,
    ) -> Result<(), String> {
        let worker = self.workers.get_mut(&id).expect("it has just spoken");
        let mut manifest = worker.manifest.take().ok_or(EXPECTED_MANIFEST)?;
        manifest.types.retain(|name, _| types.contains(name));
        for name in types {
            manifest.types.entry(name).or_default();
        }
        if worker.role == Role::Copy && !self.mains.admit(worker, &manifest) {
            return Err("the types that were deployed, until the next reload".into());
        }
        let deployed = self.mains.manifest.as_ref();
        let needs_hook = self.has_gateway && deployed.is_some_and(|own| own.authorizes);
        if needs_hook && !manifest.authorizes && matches!(worker.role, Role::Successor | Role::Copy)
        {
            return Err("the hook that guards the HTTP gateway; only a restart removes it".into());
        }
        worker.heard = Some(self.now);
        if worker.role == Role::Successor {
            self.mains
                .promote(io, &mut self.workers, id, manifest, self.now);
        }
        self.send_next(io, id);
        Ok(())
    }

    /// Passes a worker's answer on to the servers.
    fn handle_answer(
        &mut self,
        io: &mut impl Io,
        id: WorkerId,
        TaskId(number): TaskId,
        report: Report<'_>,
    ) {
        let worker = self.workers.get_mut(&id).expect("it has just answered");
        let Some(mut task) = worker.take(number, self.now) else {
            return;
        };
        let ends_head_start = number == worker.last_number && !worker.unsent.is_empty();
        task.overrun = None;
        let checked = check_report(report).map_err(|why| failed(&why));
        let report = match &checked {
            Ok(report) => *report,
            Err(effects) => Report::Done { effects },
        };
        if let Some(claim) = task.reader {
            self.claims.report_to(io, &task, claim, report);
            self.enqueue_again(io, [task].into_iter());
        } else {
            self.claims.close(io, task, report);
        }
        if ends_head_start {
            self.send_next(io, id);
        }
    }

    /// Lets a task wait again for which its worker had no thread.
    fn handle_declined(&mut self, io: &mut impl Io, id: WorkerId, task: Task) {
        let worker = self.workers.get_mut(&id).expect("it has just answered");
        if worker.note_full() {
            let load = worker.load();
            warn!("a worker's limits allow no further thread; calls wait while it runs {load}");
        }
        for task in self.claims.keep_claimed(io, [task]) {
            match worker.role {
                Role::Successor | Role::Copy | Role::Main | Role::Draining => {
                    self.fresh.push_front(task)
                }
                Role::Quarantine | Role::Culprit => worker.unsent.push_front(task),
                Role::Slow => self.slow_calls.push_front(task),
            }
        }
    }

    /// Sends a worker the next of the tasks that it was given.
    fn send_next(&mut self, io: &mut impl Io, id: WorkerId) {
        let worker = self.workers.get_mut(&id).expect("it is in the pool");
        if worker.has_room_for_first(&worker.unsent, self.concurrency)
            && let Some(task) = worker.unsent.pop_front()
        {
            worker.run(io, task, self.now + self.call_timeout);
        }
        worker.schedule_ping(self.now, self.concurrency);
    }

    /// Gives up a worker. `what` completes a sentence that begins with "the worker".
    pub(crate) fn handle_failure(&mut self, io: &mut impl Io, id: WorkerId, what: &str) {
        let Some(worker) = self.workers.remove(&id) else {
            return;
        };
        io.kill(id);
        if worker.heard.is_none() {
            return self.handle_failed_start(io, worker, what);
        }
        if worker.role == Role::Main {
            self.mains.handle_loss(&self.workers, &worker, self.now);
        }
        self.enqueue_again(io, worker.abandoned.into_values());
        let lost = worker.running.len();
        let running = worker.running.into_values().map(|(task, _)| task);
        let mut tasks = self.claims.keep_claimed(io, running);
        if worker.is_alone && worker.last_number == 1 {
            for task in tasks {
                self.blame(io, task, what);
            }
            self.give_to_another(worker.role, worker.unsent);
        } else if worker.is_alone {
            tasks.extend(worker.unsent);
            self.give_to_another(worker.role, tasks);
        } else if worker.role == Role::Quarantine {
            let last = tasks.pop_back();
            for mut group in [worker.unsent, tasks] {
                let second_half = group.split_off(group.len() / 2);
                self.suspects.extend([group, second_half]);
            }
            self.suspects.push_back(last.into_iter().collect());
        } else {
            warn!("the worker {what}; calls to run again: {lost}");
            self.suspects.push_back(tasks);
        }
        self.suspects.retain(|group| !group.is_empty());
    }

    fn enqueue_again(&mut self, io: &mut impl Io, tasks: impl Iterator<Item = Task>) {
        for task in self.claims.keep_claimed(io, tasks) {
            self.enqueue(io, task);
        }
    }

    /// Lets the tasks of a quarantine or culprit worker wait for the next one.
    fn give_to_another(&mut self, role: Role, mut tasks: VecDeque<Task>) {
        if role == Role::Culprit {
            tasks.append(&mut self.culprits);
            self.culprits = tasks;
        } else if !tasks.is_empty() {
            self.suspects.push_front(tasks);
        }
    }

    /// Gives up a worker that was killed from outside. If it was still loading its code, that says
    /// nothing about the code, so another one is started.
    pub(crate) fn handle_kill(&mut self, io: &mut impl Io, id: WorkerId, what: &str) {
        if self.with_role(Role::Successor).all(|other| other != id) {
            return self.handle_failure(io, id, what);
        }
        warn!("a starting worker {what}; trying again");
        self.workers.remove(&id);
        io.kill(id);
        self.mains.retry(self.now);
    }

    fn handle_failed_start(&mut self, io: &mut impl Io, worker: Worker, what: &str) {
        let why = format!("the code does not start: its worker {what}");
        self.mains
            .handle_failed_start(&self.workers, &worker, &why, self.now);
        let mut tasks = worker.unsent;
        match worker.role {
            Role::Slow => tasks.append(&mut self.slow_calls),
            Role::Quarantine | Role::Culprit => warn!("{why}"),
            Role::Successor if self.mains.outage.is_some() => tasks.extend(self.fresh.take()),
            Role::Successor | Role::Copy | Role::Main | Role::Draining => {}
        }
        for task in tasks {
            self.claims.hand_back(io, task, &why);
        }
    }

    fn blame(&mut self, io: &mut impl Io, task: Task, what: &str) {
        let [kind, key, handler] = task.names();
        let key = shell_word(key);
        let options = &self.repair_options;
        if task.crashes < MAX_CRASHES - 1 {
            warn!("{}, the worker {what}", task.place());
        } else {
            let separator = if key.starts_with("'-") { " --" } else { "" };
            error!(
                "{kind} {key} is parked: in {handler}, the worker {what}. Fix the code and run \
                 `chatroom entity retry {options}{separator} {kind} {key}`, or use `skip` to fail the call"
            );
        }
        let reason = &format!("the worker {what}");
        if task.origin == OriginKind::Query {
            let effects = &failed(reason);
            self.claims.close(io, task, Report::Done { effects });
        } else {
            self.claims.close(io, task, Report::Crashed { reason });
        }
    }

    /// Enforces deadlines, starts and ends workers, and sends them tasks. Call it after each batch
    /// of input.
    pub(crate) fn tick(&mut self, io: &mut impl Io) {
        self.abandon_runs(io);
        self.purge_cancelled(io);
        self.reads
            .flush(io, &mut self.workers, &self.claims, self.now);
        self.feed_mains(io);
        let ids: Vec<_> = self.workers.keys().copied().collect();
        for id in ids {
            self.feed(io, id);
            let worker = self.workers.get_mut(&id).expect("it is in the pool");
            let is_needed = match worker.role {
                Role::Successor | Role::Copy | Role::Main => true,
                _ if worker.is_draining() => !worker.running.is_empty(),
                Role::Slow => !worker.is_idle() || !self.slow_calls.is_empty(),
                Role::Draining | Role::Quarantine | Role::Culprit => !worker.is_idle(),
            };
            if !is_needed {
                self.retire(io, id);
            } else if let Some(what) = worker.hang(self.now) {
                self.handle_failure(io, id, &what);
            } else {
                worker.ping_if_due(io, self.now);
            }
        }
        self.start_workers(io);
    }

    /// Abandons the runs that have exceeded their deadlines, and those that another host has taken.
    fn abandon_runs(&mut self, io: &mut impl Io) {
        let ends_reclaim = self.abandon_at.take_if(|time| *time <= self.now).is_some();
        let timeout = self.call_timeout;
        let mut overdue = BTreeSet::new();
        let mut spoiled = Vec::new();
        for (id, worker) in &mut self.workers {
            let mut has_abandoned =
                ends_reclaim && worker.abandon_unless(|task| self.claims.is_claimed(task));
            while let Some(task) = worker.abandon_overdue(self.now) {
                let why = format!(
                    "the worker did not finish the call within {timeout:?} (--call-timeout)"
                );
                let [kind, _, handler] = task.names();
                warn!("{}, {why}", task.place());
                overdue.insert([kind, handler].map(str::to_owned));
                if task.origin == OriginKind::Query {
                    let effects = &failed(&why);
                    self.claims.report(io, task, Report::Done { effects });
                } else {
                    self.claims.report(io, task, Report::Again { reason: &why });
                }
                has_abandoned = true;
            }
            if has_abandoned && worker.role == Role::Main {
                spoiled.push(*id);
            }
        }
        for id in spoiled {
            self.mains.replace(&mut self.workers, id, self.now);
        }
        // Their other calls may hang too, and would then take the room of all others again.
        for names in overdue {
            let mut tasks = self.fresh.take();
            tasks.sort_by_cached_key(|task| {
                let [kind, _, handler] = task.names();
                names == [kind, handler]
            });
            self.fresh.extend(tasks);
        }
    }

    /// Gives each fresh task to the main worker that has the fewest, while one has room.
    fn feed_mains(&mut self, io: &mut impl Io) {
        for worker in self.workers.values_mut() {
            worker.pace.advance(self.now);
        }
        let has_room = |worker: &Worker, claims: &Claims, flow| {
            worker.role == Role::Main
                && worker.has_room(flow, self.concurrency)
                && claims.receipts.admit(flow)
        };
        let admits = |worker: &Worker, claims: &Claims, flow| {
            has_room(worker, claims, flow) && worker.pace.admits(flow)
        };
        while let Some(worker) = self
            .workers
            .values_mut()
            .filter(|worker| self.fresh.has(|flow| admits(worker, &self.claims, flow)))
            .min_by_key(|worker| worker.load())
            && let Some(task) = self
                .fresh
                .pop(&worker.pace, |flow| admits(worker, &self.claims, flow))
        {
            // The server may have sent it for the code before a deploy.
            let is_allowed = |manifest: &Arc<Manifest>| manifest.is_free_of_io(task.entity_type());
            if task.is_early && !self.mains.manifest.as_ref().is_some_and(is_allowed) {
                self.claims.hand_back(io, task, "the type may do I/O");
            } else {
                worker.run(io, task, self.now + self.call_timeout);
            }
        }
        for worker in self.workers.values_mut() {
            if self.fresh.has(|flow| has_room(worker, &self.claims, flow)) {
                worker.hasten_ping();
            }
        }
    }

    /// Gives a worker that isolates tasks the waiting ones that it has room for.
    fn feed(&mut self, io: &mut impl Io, id: WorkerId) {
        let worker = self.workers.get_mut(&id).expect("it is in the pool");
        match worker.role {
            Role::Slow => {
                while worker.has_room_for_first(&self.slow_calls, self.concurrency)
                    && let Some(task) = self.slow_calls.pop_front()
                {
                    worker.run(io, task, self.now + self.call_timeout);
                }
            }
            // After an outage, a new process for each call would take too long.
            role @ (Role::Quarantine | Role::Culprit) => {
                if worker.is_idle() && !worker.is_draining() && self.assign(id, role) {
                    self.send_next(io, id);
                }
            }
            Role::Successor | Role::Copy | Role::Main | Role::Draining => {}
        }
    }

    /// Gives a worker the next culprit, or the next group of suspects. Returns whether there was one.
    fn assign(&mut self, id: WorkerId, role: Role) -> bool {
        let worker = self.workers.get_mut(&id).expect("it is in the pool");
        if role == Role::Culprit {
            worker.unsent.extend(self.culprits.pop_front());
        } else {
            worker.unsent = self.suspects.pop_front().unwrap_or_default();
        }
        worker.is_alone = worker.unsent.len() == 1;
        !worker.unsent.is_empty()
    }

    /// Ends a worker that runs nothing but abandoned tasks.
    fn retire(&mut self, io: &mut impl Io, id: WorkerId) {
        let worker = self.workers.remove(&id).expect("it is in the pool");
        if worker.abandoned.is_empty() && worker.heard.is_some() {
            io.end(id);
        } else {
            io.kill(id);
        }
        self.give_to_another(worker.role, worker.unsent);
        self.enqueue_again(io, worker.abandoned.into_values());
    }

    fn start_workers(&mut self, io: &mut impl Io) {
        while let Some(role) = self.mains.take_due(&self.workers, self.now) {
            self.start(io, role);
        }
        while !self.suspects.is_empty() && self.count(Role::Quarantine) < MAX_QUARANTINE_WORKERS {
            let id = self.start(io, Role::Quarantine);
            self.assign(id, Role::Quarantine);
        }
        while !self.culprits.is_empty() && self.count(Role::Culprit) < MAX_CULPRIT_WORKERS {
            let id = self.start(io, Role::Culprit);
            self.assign(id, Role::Culprit);
        }
        if !self.slow_calls.is_empty()
            && self.count(Role::Slow) < MAX_SLOW_WORKERS
            && self
                .with_role(Role::Slow)
                .all(|id| self.workers[&id].is_draining())
        {
            self.start(io, Role::Slow);
        }
    }

    fn start(&mut self, io: &mut impl Io, role: Role) -> WorkerId {
        self.last_worker += 1;
        let id = self.last_worker;
        let source = self.mains.source(role);
        let worker = Worker::new(id, role, source, self.now);
        self.workers.insert(id, worker);
        io.start(id, source);
        id
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = WorkerId> {
        with_role(&self.workers, role)
    }

    fn count(&self, role: Role) -> usize {
        self.with_role(role).count()
    }
}

/// Checks what a server can't: a report that is too large to reach it, and the rules of schedules.
/// A batch ends before a call that breaks them, which then fails alone.
fn check_report(report: Report<'_>) -> Result<Report<'_>, String> {
    let size = report.rest().len();
    if size > MAX_REPORT {
        return Err(format!(
            "the effects have {size} bytes: expected at most {MAX_REPORT}"
        ));
    }
    // Most effects need not be parsed.
    if let Report::Done { effects } = report
        && effects.contains("every\t")
    {
        let mut earlier = None;
        for call in CallEffects::parse_each(effects).flatten() {
            for effect in call.effects {
                if let Effect::Every { schedule, .. } = effect
                    && let Err(why) = next_date(schedule, schedule.from)
                {
                    return earlier.ok_or(why);
                }
            }
            earlier = Some(Report::Done {
                effects: call.so_far,
            });
        }
    }
    Ok(report)
}

/// Returns the effects of a call that has failed.
fn failed(why: &str) -> String {
    Effect::Return(Outcome::Error(Code::Failed, why)).to_string()
}

/// Returns the types in a worker's `hello`, or what was expected instead.
fn parse_hello(message: &str) -> Result<Vec<String>, String> {
    let types: BTreeSet<_> = Hello::parse(message)?.types.into_iter().collect();
    Ok(types.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests;
