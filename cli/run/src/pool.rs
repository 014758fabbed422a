//! Decides which worker runs a task, and which call is to blame when a worker fails. Does no I/O.
//!
//! Normally one *main* worker runs all tasks. To replace it, a new worker starts first, and the old
//! one then *drains*: it finishes its tasks and gets no more.
//!
//! When a worker exits or stops answering, any of its tasks may be the cause. A new main worker
//! takes the fresh tasks, while these *suspects* run again in a *quarantine* worker. They start
//! there one shortly after the other, and run concurrently. If that worker fails too, the suspect
//! that started last is the likeliest cause, and gets a worker to itself. The others are bisected,
//! which also finds a call that fails only after a while.
//!
//! A call is reported as `crashed` in two cases only: it was the only task that its worker ever had,
//! or it exceeded its deadline in a worker that still answered. From then on it is a *culprit*, and
//! always runs alone. A server parks a key after three reports, so never for another call's fault.

use crate::task::{ConnectionId, Task, first_field};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;
use tracing::{error, info, warn};

/// The longest interval between two calls of [`Pool::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// How long a worker may take to load its code.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a worker may take to answer a ping. Calls to other keys may wait meanwhile.
const PONG_TIMEOUT: Duration = Duration::from_secs(3);
/// The same in quarantine, where a hang is expected, and a mistake only splits the suspects further.
const QUARANTINE_PONG_TIMEOUT: Duration = Duration::from_secs(1);
/// The head start of each suspect, in which it can fail before the next one begins.
const STAGGER: Duration = Duration::from_millis(2);
/// The first and the longest pause between starts of a main worker that keeps failing by itself.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum numbers of workers. Culprits have their own, so that suspects never wait for them.
const MAX_QUARANTINE_WORKERS: usize = 8;
const MAX_CULPRIT_WORKERS: usize = 4;
const MAX_DRAINING_WORKERS: usize = 4;
/// Further culprits are handed back, so that they can't fill a server's window of tasks.
const MAX_WAITING_CULPRITS: usize = 256;
/// The size in bytes of the largest answer that a server accepts.
const MAX_ANSWER: usize = 1 << 20;
/// After this many `crashed` reports, a server parks the key.
const MAX_CRASHES: u32 = 3;

pub(crate) type WorkerId = u64;

/// Carries out a pool's decisions.
pub(crate) trait Io {
    /// Starts a worker. A failure is reported later, through [`Pool::handle_failure`].
    fn start(&mut self, worker: WorkerId);
    /// Ends a worker's process, unless it has already exited.
    fn end(&mut self, worker: WorkerId);
    fn tell_worker(&mut self, worker: WorkerId, message: fmt::Arguments<'_>);
    fn tell_server(&mut self, connection: ConnectionId, message: fmt::Arguments<'_>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Becomes the main worker once it has loaded its code.
    Successor,
    Main,
    Draining,
    Quarantine,
    Culprit,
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
struct Worker {
    role: Role,
    /// Whether it was started for a single task.
    is_alone: bool,
    started: Duration,
    /// The time of its `hello`, or of the last ping that it has answered. Results don't count: a
    /// worker with a blocked event loop may still run other handlers.
    heard: Option<Duration>,
    ping: Option<Ping>,
    next_ping: Duration,
    /// The tasks that it was started for, and has not got yet.
    unsent: VecDeque<Task>,
    /// Its tasks with their deadlines, by a number that increases.
    running: BTreeMap<u64, (Task, Duration)>,
    last_number: u64,
    highest_answered: u64,
}

impl Worker {
    fn run(&mut self, io: &mut impl Io, id: WorkerId, task: Task, deadline: Duration) {
        self.last_number += 1;
        let number = self.last_number;
        io.tell_worker(id, format_args!("task\t{number}\t{}", task.fields));
        self.running.insert(number, (task, deadline));
    }

    /// Extends the time for a pong, if the worker is merely working through a backlog.
    fn note_progress(&mut self, answered: u64, now: Duration) {
        if answered > self.highest_answered {
            self.highest_answered = answered;
            if let Some(ping) = self.ping.as_mut().filter(|ping| answered <= ping.behind) {
                ping.since = now;
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.unsent.is_empty()
    }

    fn ping_interval(&self) -> Duration {
        if self.heard.is_some() && self.ping.is_none() && !self.unsent.is_empty() {
            STAGGER
        } else {
            TICK
        }
    }

    /// Returns why the worker counts as hung, if it does.
    fn hang(&self, now: Duration, call_timeout: Duration) -> Option<String> {
        if self.heard.is_none() {
            let is_late = now >= self.started + START_TIMEOUT;
            return is_late.then(|| format!("sent no `hello` within {START_TIMEOUT:?}"));
        }
        // A call that is alone delays nobody, so it may block its worker until its deadline.
        if self.is_alone {
            let (_, deadline) = self.running.values().next()?;
            return (now >= *deadline).then(|| overrun(call_timeout));
        }
        let timeout = if self.role == Role::Quarantine {
            QUARANTINE_PONG_TIMEOUT
        } else {
            PONG_TIMEOUT
        };
        let is_silent = now >= self.ping.as_ref()?.since + timeout;
        is_silent.then(|| format!("did not answer for {timeout:?}"))
    }
}

/// The workers of one application, and their tasks. The servers' windows bound all its queues.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    call_timeout: Duration,
    /// The options with which `chatroom entity` reaches the servers, for the log.
    repair_options: String,
    now: Duration,
    workers: BTreeMap<WorkerId, Worker>,
    last_worker: WorkerId,
    /// The entity types of the latest main worker.
    types: Vec<String>,
    /// Why there is no main worker, if the last attempt to start one has failed.
    outage: Option<String>,
    /// When to start a new main worker.
    replace_at: Option<Duration>,
    backoff: Duration,
    /// Tasks that wait for a main worker.
    fresh: Vec<Task>,
    /// Groups of tasks that each wait for a quarantine worker.
    suspects: VecDeque<VecDeque<Task>>,
    culprits: VecDeque<Task>,
}

impl Pool {
    pub(crate) fn new(call_timeout: Duration, repair_options: String) -> Self {
        Self {
            call_timeout,
            repair_options,
            replace_at: Some(Duration::ZERO),
            ..Self::default()
        }
    }

    /// Returns the application's entity types, or none before the first worker has started.
    pub(crate) fn types(&self) -> &[String] {
        &self.types
    }

    /// Returns why the pool can't take tasks, if it can't.
    pub(crate) fn outage(&self) -> Option<&str> {
        self.outage.as_deref()
    }

    pub(crate) fn is_idle(&self) -> bool {
        let is_empty = self.fresh.is_empty() && self.suspects.is_empty();
        is_empty && self.culprits.is_empty() && self.workers.values().all(Worker::is_idle)
    }

    /// Returns how soon the next [`tick`](Self::tick) is due.
    pub(crate) fn timeout(&self) -> Duration {
        let intervals = self.workers.values().map(Worker::ping_interval);
        intervals.min().unwrap_or(TICK)
    }

    /// Advances the clock, and returns its time. A long gap counts only in part: this process was
    /// paused then, and its workers probably too.
    pub(crate) fn advance(&mut self, elapsed: Duration) -> Duration {
        self.now += elapsed.min(2 * TICK);
        self.now
    }

    /// Replaces the main worker by one with the current code.
    pub(crate) fn reload(&mut self, io: &mut impl Io) {
        // A worker that is starting may have read the previous code, or hang in it.
        let outdated = self.with_role(Role::Successor).next();
        if let Some(id) = outdated {
            self.workers.remove(&id);
            io.end(id);
        }
        self.replace_at = Some(self.now);
    }

    pub(crate) fn handle_task(&mut self, io: &mut impl Io, task: Task) {
        let mut workers = self.workers.iter_mut();
        if let Some(why) = &self.outage {
            hand_back(io, &task, why);
        } else if task.crashes > 0 && self.culprits.len() < MAX_WAITING_CULPRITS {
            self.culprits.push_back(task);
        } else if task.crashes > 0 {
            hand_back(io, &task, "too many calls wait for a worker of their own");
        } else if let Some((id, main)) = workers.find(|(_, worker)| worker.role == Role::Main) {
            main.run(io, *id, task, self.now + self.call_timeout);
        } else {
            self.fresh.push(task);
        }
    }

    /// Forgets the tasks of a closed connection, which the server hands out again. Those that are
    /// running keep their deadlines.
    pub(crate) fn handle_disconnect(&mut self, connection: ConnectionId) {
        let remains = |task: &Task| task.connection != Some(connection);
        self.fresh.retain(remains);
        self.culprits.retain(remains);
        self.suspects.retain_mut(|group| {
            group.retain(remains);
            !group.is_empty()
        });
        for worker in self.workers.values_mut() {
            worker.unsent.retain(remains);
            for (task, _) in worker.running.values_mut() {
                task.connection.take_if(|own| *own == connection);
            }
        }
    }

    /// Handles one line from a worker.
    pub(crate) fn handle_message(&mut self, io: &mut impl Io, id: WorkerId, message: &str) {
        if let Err(expected) = self.try_message(io, id, message) {
            let start: String = message.chars().take(200).collect();
            self.handle_failure(io, id, &format!("sent {start:?}: expected {expected}"));
        }
    }

    fn try_message(
        &mut self,
        io: &mut impl Io,
        id: WorkerId,
        message: &str,
    ) -> Result<(), &'static str> {
        let Some(worker) = self.workers.get_mut(&id) else {
            return Ok(());
        };
        let (word, rest) = first_field(message);
        let mut starts_next = true;
        if worker.heard.is_none() {
            let types = parse_hello(message)?;
            worker.heard = Some(self.now);
            if worker.role == Role::Successor {
                self.promote_successor(io, types);
                return Ok(());
            }
        } else if word == "pong" {
            // A late pong says nothing about the tasks that have waited behind its ping.
            worker.heard = worker.ping.take().map(|ping| ping.since).or(worker.heard);
        } else {
            let (number, effects) = first_field(rest);
            let ("done" | "again", Ok(number)) = (word, number.parse()) else {
                return Err("`done TASK`, `again TASK` or `pong`");
            };
            starts_next = number == worker.last_number && !worker.unsent.is_empty();
            worker.note_progress(number, self.now);
            match worker.running.remove(&number) {
                Some((task, _)) if message.len() > MAX_ANSWER => {
                    let size = message.len();
                    let why =
                        format!("the effects have {size} bytes: expected at most {MAX_ANSWER}");
                    answer(io, &task, "done", &format!("return\tfailed\t{why}"));
                }
                Some((task, _)) => answer(io, &task, word, effects),
                // The task has exceeded its deadline, and was reported.
                None => {}
            }
        }
        if starts_next {
            if let Some(task) = worker.unsent.pop_front() {
                worker.run(io, id, task, self.now + self.call_timeout);
            }
            worker.next_ping = self.now + worker.ping_interval();
        }
        Ok(())
    }

    fn promote_successor(&mut self, io: &mut impl Io, types: Vec<String>) {
        for worker in self.workers.values_mut() {
            match worker.role {
                Role::Main => worker.role = Role::Draining,
                Role::Successor => worker.role = Role::Main,
                Role::Draining | Role::Quarantine | Role::Culprit => {}
            }
        }
        if !self.types.is_empty() {
            info!("a new worker serves {}", types.join(", "));
        }
        (self.types, self.outage) = (types, None);
        for task in std::mem::take(&mut self.fresh) {
            self.handle_task(io, task);
        }
    }

    /// Gives up a worker. `what` completes a sentence that begins with "the worker".
    pub(crate) fn handle_failure(&mut self, io: &mut impl Io, id: WorkerId, what: &str) {
        let Some(worker) = self.workers.remove(&id) else {
            return;
        };
        io.end(id);
        if worker.heard.is_none() {
            return self.handle_failed_start(io, &worker, what);
        }
        if worker.role == Role::Main {
            // If a call may be the cause, a pause would let one key delay all others.
            if worker.is_idle() && self.now < worker.started + MAX_BACKOFF {
                self.increase_backoff();
            } else {
                self.backoff = Duration::ZERO;
            }
            self.replace_at = Some(self.now + self.backoff);
        }
        let tasks = worker.running.into_values().map(|(task, _)| task);
        let mut tasks: VecDeque<_> = tasks.filter(|task| task.connection.is_some()).collect();
        if worker.is_alone {
            tasks.iter().for_each(|task| self.blame(io, task, what));
        } else if worker.role == Role::Quarantine {
            let last = tasks.pop_back();
            for mut group in [worker.unsent, tasks] {
                let second_half = group.split_off(group.len() / 2);
                self.suspects.extend([group, second_half]);
            }
            self.suspects.push_back(last.into_iter().collect());
        } else {
            warn!("the worker {what}; calls to run again: {}", tasks.len());
            self.suspects.push_back(tasks);
        }
        self.suspects.retain(|group| !group.is_empty());
    }

    /// Gives up a worker that was killed from outside. If it was still loading its code, that says
    /// nothing about the code, so another one is started.
    pub(crate) fn handle_kill(&mut self, io: &mut impl Io, id: WorkerId, what: &str) {
        if self.with_role(Role::Successor).all(|other| other != id) {
            return self.handle_failure(io, id, what);
        }
        warn!("a starting worker {what}; trying again");
        self.workers.remove(&id);
        io.end(id);
        self.increase_backoff();
        self.replace_at = Some(self.now + self.backoff);
    }

    fn handle_failed_start(&mut self, io: &mut impl Io, worker: &Worker, what: &str) {
        let why = format!("the code does not start: its worker {what}");
        if worker.role != Role::Successor {
            for task in &worker.unsent {
                hand_back(io, task, &why);
            }
        } else if self.with_role(Role::Main).next().is_some() {
            warn!("{why}; the previous worker keeps running");
        } else {
            // The owner of the pool reports a failure of the very first worker.
            if !self.types.is_empty() {
                error!("{why}; trying again");
            }
            for task in self.fresh.drain(..) {
                hand_back(io, &task, &why);
            }
            self.outage = Some(why);
            self.increase_backoff();
            self.replace_at = Some(self.now + self.backoff);
        }
    }

    fn increase_backoff(&mut self) {
        self.backoff = (2 * self.backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
    }

    fn blame(&self, io: &mut impl Io, task: &Task, what: &str) {
        answer(io, task, "crashed", &format!("the worker {what}"));
        let [kind, key, handler] = task.names();
        let (key, options) = (shell_quoted(key), &self.repair_options);
        if task.crashes < MAX_CRASHES - 1 || task.connection.is_none() {
            warn!("{kind} {key}: in {handler}, the worker {what}");
        } else {
            let separator = if key.starts_with("'-") { " --" } else { "" };
            error!(
                "{kind} {key} is parked: in {handler}, the worker {what}. Fix the code and run \
                 `chatroom entity retry {options}{separator} {kind} {key}`, or use `skip` to fail the call"
            );
        }
    }

    /// Enforces deadlines, and starts and ends workers. Call it after each batch of input.
    pub(crate) fn tick(&mut self, io: &mut impl Io) {
        let (mut hung, mut overdue) = (Vec::new(), Vec::new());
        self.workers.retain(|id, worker| {
            // A worker that has answered a ping from after a call's deadline got to run that call.
            while let Some(oldest) = worker.running.first_entry()
                && Some(oldest.get().1) <= worker.heard
            {
                overdue.push(oldest.remove().0);
                if worker.role == Role::Main {
                    // Only the end of its process stops the handler.
                    self.replace_at = Some(self.now);
                }
            }
            if worker.is_idle() && !matches!(worker.role, Role::Main | Role::Successor) {
                io.end(*id);
                return false;
            }
            if worker.ping.is_none() && worker.heard.is_some() && worker.next_ping <= self.now {
                worker.ping = Some(Ping {
                    since: self.now,
                    behind: worker.last_number,
                });
                io.tell_worker(*id, format_args!("ping"));
            }
            hung.extend(
                worker
                    .hang(self.now, self.call_timeout)
                    .map(|what| (*id, what)),
            );
            true
        });
        for task in overdue {
            self.blame(io, &task, &overrun(self.call_timeout));
        }
        for (id, what) in hung {
            self.handle_failure(io, id, &what);
        }
        self.start_workers(io);
    }

    fn start_workers(&mut self, io: &mut impl Io) {
        if self.replace_at.is_some_and(|time| time <= self.now)
            && (self.with_role(Role::Draining).count() < MAX_DRAINING_WORKERS
                || self.with_role(Role::Main).next().is_none())
        {
            self.replace_at = None;
            if self.with_role(Role::Successor).next().is_none() {
                self.start(io, Role::Successor, VecDeque::new());
            }
        }
        while self.with_role(Role::Quarantine).count() < MAX_QUARANTINE_WORKERS
            && let Some(group) = self.suspects.pop_front()
        {
            self.start(io, Role::Quarantine, group);
        }
        while self.with_role(Role::Culprit).count() < MAX_CULPRIT_WORKERS
            && let Some(task) = self.culprits.pop_front()
        {
            self.start(io, Role::Culprit, [task].into());
        }
    }

    fn start(&mut self, io: &mut impl Io, role: Role, tasks: VecDeque<Task>) {
        self.last_worker += 1;
        let worker = Worker {
            role,
            is_alone: tasks.len() == 1,
            started: self.now,
            heard: None,
            ping: None,
            next_ping: self.now,
            unsent: tasks,
            running: BTreeMap::new(),
            last_number: 0,
            highest_answered: 0,
        };
        self.workers.insert(self.last_worker, worker);
        io.start(self.last_worker);
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = WorkerId> {
        let workers = self.workers.iter();
        workers.filter_map(move |(id, worker)| (worker.role == role).then_some(*id))
    }
}

/// Returns the types in a worker's first message, or what was expected instead.
fn parse_hello(message: &str) -> Result<Vec<String>, &'static str> {
    let types = message.strip_prefix("hello\t1\t");
    let types = types.ok_or("`hello 1` and at least one entity type")?;
    let mut types: Vec<_> = types.split('\t').map(str::to_owned).collect();
    types.sort();
    types.dedup();
    // The names become keys in a grid file.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_name = |name: &String| (1..=63).contains(&name.len()) && name.bytes().all(is_allowed);
    if !types.iter().all(is_name) {
        return Err("type names of 1 to 63 ASCII letters, digits, `_` or `-`");
    }
    Ok(types)
}

fn overrun(call_timeout: Duration) -> String {
    format!("did not finish the call within {call_timeout:?} (--call-timeout)")
}

fn answer(io: &mut impl Io, task: &Task, word: &str, rest: &str) {
    if let Some(connection) = task.connection {
        io.tell_server(connection, format_args!("{word}\t{}\t{rest}", task.number));
    }
}

/// Lets the server retry a task later, without counting that against its call.
fn hand_back(io: &mut impl Io, task: &Task, why: &str) {
    answer(io, task, "again", why);
}

/// Quotes a word for a command that an operator may paste into a shell.
pub(crate) fn shell_quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:@".contains(&byte);
    if word.bytes().all(is_plain) && !word.starts_with('-') {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests;
