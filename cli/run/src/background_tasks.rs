//! Runs the attempts of background tasks. Does no I/O.
//!
//! A server offers an attempt, and it begins once [`leases`] holds its ticket. Each function has a
//! worker of its own, so that a background task harms no handler. A deploy *retires* that worker:
//! it finishes its attempts, and gets no more.
//!
//! An attempt is *stopped* when it is cancelled, exceeds its timeout, or is about to lose its lease.
//! Its worker is asked first, but only the end of a process stops code that won't listen. So such a
//! worker is killed once its other attempts are over. The end of an attempt is reported only when it
//! no longer runs, and no worker outlasts a lease, so attempts of a background task never overlap.
//!
//! One background task must not take its neighbours down:
//!
//! - An attempt begins only when its worker has answered a ping. While a worker is not
//!   [healthy](Health), further attempts go to another, of which there are [a few](MAX_SHARED).
//!   Silence kills no worker, since a background task may keep it busy for hours.
//! - Nobody knows which attempt has crashed or blocked a worker. So the background tasks that fail
//!   there run alone from then on, and the one at fault costs each of the others one attempt at
//!   most.

mod leases;

use crate::workers::{START_TIMEOUT, Source, WorkerId, Workers, unexpected};
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use chatroom_entity_protocol::{
    Assignment, Code, Effect, FromWorker, Hello, MANIFEST, Origin, Outcome, Task, TaskId, ToWorker,
};
use chatroom_host::output::shell_word;
use chatroom_manifest::Manifest;
use leases::{End, Leases, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// How long an attempt gets to stop by itself, and a worker to answer a ping.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// How long before the end of a lease its worker is killed.
const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// How long a worker waits for another attempt.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest interval between two searches for what has timed out.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// How many attempts of one function run alone at a time. Further offers come again.
const MAX_ALONE: usize = 8;
/// How many workers of one function are open to further attempts.
const MAX_SHARED: usize = 4;
/// The pool's workers have the ids below this one.
pub(crate) const FIRST_WORKER: WorkerId = 1 << 63;
const SHUTDOWN: &str = "its supervisor has stopped";

/// Also the number of the attempt's task in its worker.
type AttemptId = u64;

/// Carries out the decisions of [`BackgroundTasks`].
pub(crate) trait Io: Workers {
    /// Sends a request, if there is a connection. Consecutive routes lead to different servers.
    fn ask(&mut self, route: usize, request: &str);
    /// Has a worker killed at a time, even if this process is paused then.
    fn set_deadline(&mut self, worker: WorkerId, deadline: Option<Duration>);
}

#[derive(Debug)]
enum Phase {
    /// It waits for its lease, and then for its worker.
    Waiting,
    Running {
        deadline: Duration,
    },
    /// Its worker has been told to stop it. What it returns may be incomplete, so `end` counts.
    Stopping {
        since: Duration,
        end: End,
    },
}

#[derive(Debug)]
struct Attempt {
    /// The encoded [`Task`].
    fields: String,
    function: Rc<str>,
    /// Its number among its background task's attempts, from 1.
    number: u64,
    timeout: Duration,
    is_alone: bool,
    /// Whether its worker was silent for long enough to have caused its failure.
    was_blocked: bool,
    /// When its lease ends at the earliest.
    expires: Duration,
    worker: Option<WorkerId>,
    phase: Phase,
}

impl Attempt {
    const fn has_begun(&self) -> bool {
        !matches!(self.phase, Phase::Waiting)
    }

    fn is_losing_lease(&self, now: Duration) -> bool {
        now + GRACE + LEASE_MARGIN >= self.expires
    }

    fn ignores_cancel(&self, now: Duration) -> bool {
        matches!(self.phase, Phase::Stopping { since, .. } if now >= since + GRACE)
    }

    fn warn(&self, what: &str) {
        if let Ok(task) = Task::parse(&self.fields)
            && let Origin::Job(attempt) = task.origin
        {
            let function = &self.function;
            let owner = shell_word(attempt.owner);
            warn!(
                "task {function} of {owner}: attempt {}: {what}",
                attempt.number
            );
        }
    }
}

/// How fit a worker is for a further attempt, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It does not answer its ping, as when a coroutine blocks its event loop.
    Blocked,
    /// It has an attempt that ignores its cancel, and each further one puts off the kill.
    Draining,
    Healthy,
}

#[derive(Debug)]
struct Worker {
    function: Rc<str>,
    source: Source,
    is_ready: bool,
    /// Whether it gets no further attempts.
    is_retired: bool,
    /// As of the last scan.
    health: Health,
    /// When the ping was sent that it has not answered.
    pinged: Option<Duration>,
    /// When it was started, or last ended an attempt.
    since: Duration,
    attempts: BTreeSet<AttemptId>,
    /// What [`Io::set_deadline`] was last told.
    deadline: Option<Duration>,
}

impl Worker {
    fn ping(&mut self, io: &mut impl Io, id: WorkerId, now: Duration) {
        if self.is_ready && self.pinged.is_none() {
            self.pinged = Some(now);
            io.tell_worker(id, ToWorker::Ping);
        }
    }
}

/// The attempts at this supervisor, and their workers. Each function's concurrency bounds both.
#[derive(Debug, Default)]
pub(crate) struct BackgroundTasks {
    /// Unlike the pool's clock, this one counts a pause of the process, as leases do.
    now: Duration,
    next_scan: Duration,
    leases: Leases,
    attempts: BTreeMap<AttemptId, Attempt>,
    last_attempt: AttemptId,
    workers: BTreeMap<WorkerId, Worker>,
    last_worker: WorkerId,
    has_saved_code: bool,
    /// The code for the next worker.
    source: Source,
    is_closed: bool,
}

impl BackgroundTasks {
    /// `holder` is a name that no other supervisor has, or has had.
    pub(crate) fn new(holder: String) -> Self {
        Self {
            leases: Leases::new(holder),
            last_worker: FIRST_WORKER,
            ..Self::default()
        }
    }

    pub(crate) const fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Returns whether nothing runs, and the servers know it.
    pub(crate) fn is_idle(&self) -> bool {
        self.attempts.is_empty() && self.leases.is_empty()
    }

    /// Returns whether a worker's messages must wait until the servers have taken its events.
    pub(crate) fn is_congested(&self, worker: WorkerId) -> bool {
        let congested = self.leases.congested.iter();
        congested
            .filter_map(|id| self.attempts.get(id))
            .any(|attempt| {
                attempt.worker == Some(worker) && matches!(attempt.phase, Phase::Running { .. })
            })
    }

    /// Gives further attempts the code of the pool's new main worker, and its options.
    pub(crate) fn deploy(&mut self, manifest: &Manifest, has_saved_code: bool) {
        let functions = manifest.tasks.iter();
        let policies = functions.map(|(name, function)| (name.clone(), function.policy()));
        self.leases.policies = policies.collect();
        self.has_saved_code = has_saved_code;
        // A worker may start hours after a deploy, when the files have changed again.
        self.source = if has_saved_code {
            Source::Saved
        } else {
            Source::Disk
        };
        for worker in self.workers.values_mut() {
            worker.is_retired = true;
        }
    }

    /// Begins no further attempt.
    pub(crate) fn close(&mut self, io: &mut impl Io) {
        self.is_closed = true;
        self.stop_where(io, |attempt| {
            attempt.worker.is_some() && !attempt.has_begun()
        });
    }

    /// Stops the attempts that still run after [`close`](Self::close).
    pub(crate) fn stop_all(&mut self, io: &mut impl Io) {
        self.stop_where(io, |attempt| attempt.worker.is_some());
    }

    fn stop_where(&mut self, io: &mut impl Io, is_meant: impl Fn(&Attempt) -> bool) {
        let meant = self.attempts.iter().filter(|(_, each)| is_meant(each));
        for id in meant.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.stop(io, id, Code::Failed, SHUTDOWN);
        }
    }

    pub(crate) fn handle_offer(&mut self, fields: &str) {
        let Ok(task) = Task::parse(fields) else {
            return;
        };
        let Origin::Job(offer) = task.origin else {
            return;
        };
        let function = Rc::from(task.key);
        let is_alone = task.crashes > 0;
        let others = self.attempts.values();
        let alone = others.filter(|other| other.is_alone && other.function == function);
        if self.is_closed || is_alone && alone.count() >= MAX_ALONE {
            return;
        }
        self.last_attempt += 1;
        if self.leases.take(self.last_attempt, &function, offer.ticket) {
            let attempt = Attempt {
                fields: fields.to_owned(),
                function,
                number: offer.number,
                timeout: Duration::from_millis(offer.timeout),
                is_alone,
                was_blocked: false,
                expires: Duration::ZERO,
                worker: None,
                phase: Phase::Waiting,
            };
            self.attempts.insert(self.last_attempt, attempt);
        }
    }

    /// Handles the reply to a request of [`Io::ask`].
    pub(crate) fn handle_reply(&mut self, io: &mut impl Io, tag: u64, result: &str) {
        for (id, verdict) in self.leases.handle_reply(tag, result) {
            let Some(attempt) = self.attempts.get_mut(&id) else {
                continue;
            };
            if let Verdict::Held(until) | Verdict::Cancelled(until) = verdict {
                attempt.expires = attempt.expires.max(until);
            }
            match verdict {
                Verdict::Held(_) if attempt.worker.is_some() => {}
                Verdict::Held(_) if self.is_closed => self.stop(io, id, Code::Failed, SHUTDOWN),
                Verdict::Held(_) => self.place(io, id),
                Verdict::Cancelled(_) => self.stop(io, id, Code::Cancelled, "it was cancelled"),
                Verdict::Lost => self.stop(io, id, Code::Failed, "it has lost its lease"),
                Verdict::EventsRefused(why) => self.stop(io, id, Code::Failed, &why),
            }
        }
    }

    /// Returns the worker for an attempt, or `None` if it needs a new one.
    fn choose_worker(&self, attempt: &Attempt) -> Option<WorkerId> {
        let shared = self.workers.iter().filter(|(_, worker)| {
            !attempt.is_alone && !worker.is_retired && worker.function == attempt.function
        });
        // Among equals this is the newest, so the older ones run empty.
        let (id, best) = shared.clone().max_by_key(|(_, worker)| worker.health)?;
        (best.health == Health::Healthy || shared.count() >= MAX_SHARED).then_some(*id)
    }

    /// Gives an attempt that has its lease to a worker.
    fn place(&mut self, io: &mut impl Io, id: AttemptId) {
        let chosen = self.choose_worker(&self.attempts[&id]);
        let worker_id = chosen.unwrap_or(self.last_worker + 1);
        let attempt = self.attempts.get_mut(&id).expect("it has a lease");
        if let Some(policy) = self.leases.policies.get(&*attempt.function) {
            attempt.timeout = Duration::from_millis(policy.timeout);
        }
        let worker = self.workers.entry(worker_id).or_insert_with(|| {
            self.last_worker = worker_id;
            io.start(worker_id, self.source);
            Worker {
                function: Rc::clone(&attempt.function),
                source: self.source,
                is_ready: false,
                is_retired: attempt.is_alone,
                health: Health::Healthy,
                pinged: None,
                since: self.now,
                attempts: BTreeSet::new(),
                deadline: None,
            }
        });
        worker.attempts.insert(id);
        attempt.worker = Some(worker_id);
        worker.ping(io, worker_id, self.now);
    }

    /// Returns a worker's attempts that have not begun.
    fn waiting(&self, worker: WorkerId) -> Vec<AttemptId> {
        let attempts = self.workers[&worker].attempts.iter().copied();
        attempts
            .filter(|id| !self.attempts[id].has_begun())
            .collect()
    }

    fn begin_waiting(&mut self, io: &mut impl Io, worker: WorkerId) {
        for attempt in self.waiting(worker) {
            self.begin(io, worker, attempt);
        }
    }

    fn move_waiting(&mut self, io: &mut impl Io, from: WorkerId) {
        for attempt in self.waiting(from) {
            let worker = self.workers.get_mut(&from).expect("it is alive");
            worker.attempts.remove(&attempt);
            self.place(io, attempt);
        }
    }

    fn begin(&mut self, io: &mut impl Io, worker_id: WorkerId, id: AttemptId) {
        let attempt = self.attempts.get_mut(&id).expect("its worker has it");
        if attempt.is_losing_lease(self.now) {
            return self.finish(id, End::Again("its lease came too late".into()));
        }
        let worker = self.workers.get_mut(&worker_id).expect("it is ready");
        if worker.deadline.is_none_or(|time| attempt.expires < time) {
            worker.deadline = Some(attempt.expires);
            io.set_deadline(worker_id, worker.deadline);
        }
        let deadline = self.now.saturating_add(attempt.timeout);
        attempt.phase = Phase::Running { deadline };
        let assignment = Assignment {
            id: TaskId(id),
            task: &*attempt.fields,
        };
        io.tell_worker(worker_id, ToWorker::Task(assignment));
    }

    /// Stops an attempt. One that has not begun does not count.
    fn stop(&mut self, io: &mut impl Io, id: AttemptId, code: Code, why: &str) {
        let attempt = self.attempts.get_mut(&id).expect("it has not finished");
        match (&attempt.phase, attempt.worker) {
            (Phase::Running { .. }, Some(worker)) => {
                if code != Code::Cancelled {
                    attempt.warn(why);
                }
                attempt.phase = Phase::Stopping {
                    since: self.now,
                    end: End::Error(code, why.to_owned()),
                };
                io.tell_worker(worker, ToWorker::Cancel(TaskId(id)));
            }
            (Phase::Stopping { .. }, _) => {}
            _ => self.finish(id, End::Again(why.to_owned())),
        }
    }

    /// Reports an attempt that no longer runs.
    fn finish(&mut self, id: AttemptId, end: End) {
        let attempt = self.attempts.remove(&id).expect("it has not finished");
        if let Some(worker) = attempt.worker.and_then(|id| self.workers.get_mut(&id)) {
            worker.attempts.remove(&id);
            if worker.is_ready {
                worker.since = self.now;
            }
        }
        let end = match attempt.phase {
            Phase::Stopping { end, .. } => end,
            Phase::Waiting | Phase::Running { .. } => end,
        };
        let policy = self.leases.policies.get(&*attempt.function);
        let is_last = policy.is_none_or(|policy| attempt.number >= policy.attempts);
        // Servers remember a crash, so every host runs the background task alone. The last code is
        // its result.
        if let End::Error(Code::Timeout | Code::Failed, why) = &end
            && attempt.was_blocked
            && !is_last
        {
            self.leases.end(id, End::Crashed(why.clone()));
        } else {
            self.leases.end(id, end);
        }
    }

    /// Handles one line from a worker.
    pub(crate) fn handle_message(&mut self, io: &mut impl Io, id: WorkerId, line: &str) {
        if let Err(expected) = self.try_message(io, id, line) {
            self.handle_failure(io, id, &unexpected(line, &expected));
        }
    }

    /// Returns what was expected, if the line is something else.
    fn try_message(&mut self, io: &mut impl Io, id: WorkerId, line: &str) -> Result<(), String> {
        let Some(worker) = self.workers.get_mut(&id) else {
            return Ok(());
        };
        if !worker.is_ready {
            if !line.starts_with(MANIFEST) {
                Hello::parse(line)?;
                worker.is_ready = true;
                self.begin_waiting(io, id);
            }
            return Ok(());
        }
        let (TaskId(attempt), end) = match FromWorker::parse(line) {
            Some(FromWorker::Done { task, effects }) => (task, read_result(effects)),
            Some(FromWorker::Again { task, reason } | FromWorker::Declined { task, reason }) => {
                (task, End::Again(reason.to_owned()))
            }
            Some(FromWorker::Emit { task, event }) => {
                if worker.attempts.contains(&task.0) {
                    self.emit(io, task.0, event);
                }
                return Ok(());
            }
            Some(FromWorker::Pong) => {
                worker.pinged = None;
                self.begin_waiting(io, id);
                return Ok(());
            }
            Some(FromWorker::Read { .. }) | None => {
                return Err("`done TASK`, `again TASK`, `emit TASK` or `pong`".into());
            }
        };
        if worker.attempts.contains(&attempt) {
            self.finish(attempt, end);
        }
        Ok(())
    }

    fn emit(&mut self, io: &mut impl Io, id: AttemptId, event: &str) {
        let size = event.len();
        if !(1..=MAX_PAYLOAD).contains(&size) || event.contains('\t') {
            let why =
                format!("an event of {size} bytes: expected compact JSON up to {MAX_PAYLOAD}");
            self.stop(io, id, Code::Failed, &why);
        } else if matches!(self.attempts[&id].phase, Phase::Running { .. }) {
            self.leases.emit(id, event);
        }
    }

    /// Gives up a worker. `what` completes a sentence that begins with "the worker".
    pub(crate) fn handle_failure(&mut self, io: &mut impl Io, id: WorkerId, what: &str) {
        let Some(worker) = self.workers.get(&id) else {
            return;
        };
        if worker.is_ready {
            return self.kill(io, id, &End::Crashed(format!("the worker {what}")));
        }
        if self.has_saved_code {
            self.source = worker.source.other();
        }
        let why = format!("the code does not start: its worker {what}");
        warn!("task {}: {why}", worker.function);
        self.kill(io, id, &End::Again(why));
    }

    fn kill(&mut self, io: &mut impl Io, id: WorkerId, end: &End) {
        io.kill(id);
        let worker = self.workers.remove(&id).expect("it is alive");
        for attempt in worker.attempts {
            if worker.is_ready && !self.attempts[&attempt].has_begun() {
                self.place(io, attempt);
                continue;
            }
            if let End::Crashed(why) | End::Error(_, why) = end {
                self.attempts[&attempt].warn(why);
            }
            self.finish(attempt, end.clone());
        }
    }

    /// Enforces timeouts and leases, ends workers, and sends requests. Call it after each batch of
    /// input, and several times a second.
    pub(crate) fn tick(&mut self, io: &mut impl Io) {
        if self.now >= self.next_scan {
            self.next_scan = self.now + SCAN_INTERVAL;
            for id in self.workers.keys().copied().collect::<Vec<_>>() {
                self.stop_overdue(io, id);
                self.check_health(io, id);
                self.review(io, id);
            }
        }
        self.leases.flush(io, self.now);
    }

    fn stop_overdue(&mut self, io: &mut impl Io, worker: WorkerId) {
        for id in self.workers[&worker].attempts.clone() {
            let attempt = &self.attempts[&id];
            if matches!(attempt.phase, Phase::Running { deadline } if deadline <= self.now) {
                let why = format!("it did not finish within {:?}", attempt.timeout);
                self.stop(io, id, Code::Timeout, &why);
            } else if attempt.is_losing_lease(self.now) {
                self.stop(io, id, Code::Failed, "no server has renewed its lease");
            }
        }
    }

    /// Checks a worker, and spares the waiting attempts one that is blocked.
    fn check_health(&mut self, io: &mut impl Io, id: WorkerId) {
        let worker = self.workers.get_mut(&id).expect("it is alive");
        let silence = self.now.saturating_sub(worker.pinged.unwrap_or(self.now));
        let mut is_busy = false;
        worker.health = Health::Healthy;
        for attempt in &worker.attempts {
            let attempt = self.attempts.get_mut(attempt).expect("its worker has it");
            if attempt.has_begun() {
                is_busy = true;
                attempt.was_blocked |= silence >= GRACE.min(attempt.timeout / 4);
            }
            if attempt.ignores_cancel(self.now) {
                worker.health = Health::Draining;
            }
        }
        if silence >= GRACE {
            worker.health = Health::Blocked;
            // No timeout would end a block that an earlier attempt has left behind.
            worker.is_retired |= !is_busy;
            self.move_waiting(io, id);
        } else if is_busy {
            worker.ping(io, id, self.now);
        }
    }

    /// Ends a worker that is no longer needed, or must not go on.
    fn review(&mut self, io: &mut impl Io, id: WorkerId) {
        let now = self.now;
        let worker = self.workers.get_mut(&id).expect("it is alive");
        if !worker.is_ready {
            if now >= worker.since + START_TIMEOUT {
                let what = format!("sent no `hello` within {START_TIMEOUT:?}");
                self.handle_failure(io, id, &what);
            }
            return;
        }
        let attempts = || worker.attempts.iter().map(|id| &self.attempts[id]);
        let deadline = attempts().map(|attempt| attempt.expires).min();
        let ignoring = attempts().filter(|each| each.ignores_cancel(now)).count();
        let begun = attempts().filter(|each| each.has_begun()).count();
        if deadline.is_some_and(|time| now + LEASE_MARGIN >= time) {
            let why = "its worker was killed, because a lease was about to end";
            return self.kill(io, id, &End::Error(Code::Failed, why.into()));
        }
        if ignoring > 0 && ignoring == begun {
            let why = format!("its worker was killed, because it did not stop within {GRACE:?}");
            return self.kill(io, id, &End::Error(Code::Failed, why));
        }
        if worker.deadline != deadline {
            worker.deadline = deadline;
            io.set_deadline(id, deadline);
        }
        if worker.attempts.is_empty() && (worker.is_retired || now >= worker.since + IDLE_TIMEOUT) {
            self.workers.remove(&id);
            io.end(id);
        }
    }
}

/// Reads the effects of an attempt.
fn read_result(effects: &str) -> End {
    match Effect::parse_all(effects).as_deref() {
        Ok([Effect::Return(Outcome::Ok(value))]) => End::Value((*value).into()),
        Ok([Effect::Return(Outcome::Error(code @ (Code::Refused | Code::Invalid), why))]) => {
            End::Error(*code, (*why).into())
        }
        Ok([Effect::Return(Outcome::Error(_, why))]) => End::Error(Code::Failed, (*why).into()),
        Ok(_) => End::Error(Code::Failed, "expected `return` as the only effect".into()),
        Err(failure) => End::Error(Code::Invalid, failure.plain_reason()),
    }
}

#[cfg(test)]
mod tests;
