//! Emulates the servers for one entity: runs its calls and background tasks, and commits their
//! effects.

use super::agenda::{Agenda, BackgroundTask, Entry, Send, Timer, Work};
use super::store::Store;
use crate::background_task::Supervisor;
use crate::call::Call;
use crate::effect::Effects;
use crate::error::from_outcome;
use crate::json::Json;
use crate::reader::Reader;
use crate::task::{Attempt, Registry, Type};
use crate::testing::mocks::Mocks;
use crate::{Entity, Error, ErrorKind, Result, TaskContext, Value, schedule};
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::job::{self, JOB_TYPE_PREFIX};
use chatroom_entity_protocol::limits::MAX_PENDING;
use chatroom_entity_protocol::{
    Effect, Fields, Invocation, Lineage, Origin, Outcome, Task, Ticket,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A schedule that fires at most this many milliseconds late has missed no date.
const GRACE: u64 = 2_000;

#[derive(Default)]
pub(super) struct Server {
    registry: Registry,
    entity_type: &'static str,
    key: String,
    pub(super) state: String,
    pub(super) store: Arc<Store>,
    pub(super) now: Duration,
    /// The date at time zero.
    pub(super) first_date: u64,
    finished_calls: u64,
    queued_background_tasks: u64,
    deletions: u64,
    pub(super) mocks: Mocks,
    pub(super) agenda: Agenda,
    pub(super) holds_background_tasks: bool,
    /// The tokens of the calls that wait for a reply.
    deferred: Vec<String>,
    /// The deferred calls for which no client waits. They have no limit, but the oldest are forgotten.
    unheard: Vec<String>,
    pub(super) replies: Vec<Result<Value>>,
    pub(super) sends: Vec<Send>,
    pub(super) asks: Vec<(String, String)>,
}

/// The events of an attempt, which nothing can cancel while it runs.
#[derive(Default)]
struct Emitted(RefCell<Vec<String>>);

impl Supervisor for Emitted {
    fn emit(&self, event: &str) {
        self.0.borrow_mut().push(event.to_owned());
    }
}

impl Server {
    pub(super) fn new<E: Entity>(key: &str) -> Self {
        let registry = Registry {
            types: [(E::NAME, Type::of::<E>())].into(),
            takes_any_function: true,
            ..Registry::default()
        };
        Self {
            registry,
            entity_type: E::NAME,
            key: key.to_owned(),
            ..Self::default()
        }
    }

    fn millis(&self) -> u64 {
        self.now.as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn date(&self) -> u64 {
        self.first_date.saturating_add(self.millis())
    }

    fn time_of(&self, date: u64) -> Duration {
        Duration::from_millis(date.saturating_sub(self.first_date)).max(self.now)
    }

    fn after(&self, delay: Duration) -> Option<Duration> {
        Some(self.now.saturating_add(delay))
    }

    /// `is_heard` says whether a client could wait for the result.
    pub(super) fn call(&mut self, call: &Call, caller: &str, is_heard: bool) -> Result<Value> {
        // The callback may make the same send again, or cancel this one's name.
        let answered = self.agenda.take_answered(call);
        let result = self.run(call, Origin::Entity, caller, None, is_heard);
        if let Some(entry) = answered.filter(|_| is_retry(&result)) {
            self.agenda.add(entry);
        }
        result
    }

    pub(super) fn advance(&mut self, time: Duration) -> Result<()> {
        let end = self.now.saturating_add(time);
        while let Some((due, entry)) = self.agenda.take_due(end) {
            self.now = due;
            let result = self.perform(entry.clone());
            if is_retry(&result) {
                self.agenda.put_back(entry);
            }
            result?;
        }
        self.now = end;
        Ok(())
    }

    fn perform(&mut self, entry: Entry) -> Result<()> {
        match (entry.work.clone(), &entry.callback) {
            (Work::Timer(timer), _) => {
                // Its call may cancel or replace the next date.
                self.plan_next(&entry, &timer)?;
                self.run(&timer.call, Origin::Timer, &entry.caller, timer.date, false)?;
            }
            (Work::Send(send), _) => self.send(entry, send),
            (Work::Reply, _) => {
                let reason = "no result came in time, so the call may have had its effect";
                self.end(entry, Err(Error::new(ErrorKind::Timeout, reason)));
            }
            (Work::BackgroundTask(background_task), _) => self.attempt(entry, background_task),
            (Work::Ended(result), Some(callback)) => {
                let value = result.as_ref().map(Json::to_string);
                let outcome = match &value {
                    Ok(value) => Outcome::Ok(value),
                    Err(error) => {
                        Outcome::Error(error.kind().code().expect("no retry"), error.reason())
                    }
                };
                self.run(
                    callback,
                    Origin::Callback(outcome),
                    &entry.caller,
                    None,
                    false,
                )?;
            }
            // A server would keep a failure as a dead letter.
            (Work::Ended(result), None) => drop(result?),
        }
        Ok(())
    }

    fn plan_next(&mut self, entry: &Entry, timer: &Timer) -> Result<()> {
        let Some(schedule) = &timer.schedule else {
            return Ok(());
        };
        let today = self.date();
        let in_time = timer
            .date
            .filter(|date| today.saturating_sub(*date) <= GRACE);
        let after = in_time.unwrap_or(today);
        let date = schedule::next_date(parse_schedule(schedule), after)?;
        // The calendar has ended.
        if date > after {
            self.agenda.add(Entry {
                due: Some(self.time_of(date)),
                work: Work::Timer(Timer {
                    date: Some(date),
                    ..timer.clone()
                }),
                ..entry.clone()
            });
        }
        Ok(())
    }

    fn send(&mut self, entry: Entry, send: Send) {
        if entry.callback.is_some() {
            let due = send.timeout.and_then(|timeout| self.after(timeout));
            self.agenda.add(Entry {
                due,
                work: Work::Reply,
                ..entry
            });
        }
        self.sends.push(send);
    }

    fn end(&mut self, entry: Entry, result: Result<Json>) {
        self.agenda.add(Entry {
            due: Some(self.now),
            work: Work::Ended(result),
            ..entry
        });
    }

    fn next_place(&mut self) -> u64 {
        self.queued_background_tasks += 1;
        self.queued_background_tasks
    }

    fn attempt(&mut self, entry: Entry, mut background_task: BackgroundTask) {
        background_task.place = background_task.place.or_else(|| Some(self.next_place()));
        let timeout = Duration::from_millis(background_task.function.policy.timeout);
        let result = if std::mem::take(&mut background_task.is_running) {
            Err(Error::new(
                ErrorKind::Timeout,
                format!("it took more than {timeout:?}"),
            ))
        } else if !self.agenda.has_room_for(&background_task) {
            return self.agenda.add(Entry {
                due: None,
                work: Work::BackgroundTask(background_task),
                ..entry
            });
        } else if self.holds_background_tasks {
            background_task.is_running = true;
            return self.agenda.add(Entry {
                due: self.after(timeout),
                work: Work::BackgroundTask(background_task),
                ..entry
            });
        } else {
            self.run_background_task(&background_task, &entry.caller)
        };
        self.agenda.wake_background_tasks(self.now);
        match result.map_err(|error| background_task.back_off(error)) {
            Ok(value) => self.end(entry, Ok(value)),
            Err(Err(error)) => self.end(entry, Err(error)),
            Err(Ok(pause)) => {
                self.agenda.add(Entry {
                    due: self.after(pause),
                    work: Work::BackgroundTask(background_task),
                    ..entry
                });
            }
        }
    }

    fn run_background_task(
        &mut self,
        background_task: &BackgroundTask,
        caller: &str,
    ) -> Result<Json> {
        let attempt = job::Attempt {
            ticket: Ticket {
                epoch: 0,
                number: 0,
            },
            number: u64::from(background_task.failures) + 1,
            timeout: background_task.function.policy.timeout,
            owner: &self.key,
        };
        let task = Task {
            entity_type: &format!("{JOB_TYPE_PREFIX}{}", background_task.call.handler),
            key: &background_task.call.handler,
            id: &background_task.id,
            time: self.millis(),
            crashes: 0,
            origin: Origin::Job(attempt),
            invocation: Invocation {
                handler: &background_task.call.handler,
                arguments: &background_task.call.arguments.to_string(),
            },
            state: "",
            lineage: Lineage { caller, trace: "" },
            date: None,
        };
        let emitted = Emitted::default();
        let mocks = Some(&mut self.mocks);
        let result =
            (background_task.function.run)(&mut TaskContext::new(&task, attempt, &emitted, mocks));
        let events = &mut Arc::make_mut(&mut self.store).events;
        for event in emitted.0.take() {
            events.publish(vec![event]);
            if background_task.deletions < self.deletions && self.state.is_empty() {
                events.close();
            }
        }
        result
    }

    fn run(
        &mut self,
        call: &Call,
        origin: Origin<'_>,
        caller: &str,
        date: Option<u64>,
        is_heard: bool,
    ) -> Result<Value> {
        let id = format!("call-{}", self.finished_calls + 1);
        let task = &Task {
            entity_type: self.entity_type,
            key: &self.key,
            id: &id,
            time: self.millis(),
            crashes: 0,
            origin,
            invocation: Invocation {
                handler: &call.handler,
                arguments: &call.arguments.to_string(),
            },
            state: &self.state,
            lineage: Lineage { caller, trace: "" },
            date,
        };
        let reader = Reader::new(self.store.clone());
        let attempt = Attempt {
            task,
            now: self.now,
            date: date.unwrap_or_else(|| self.date()),
            registry: &self.registry,
            reader: &reader,
        };
        let effects = (self.registry.types[self.entity_type].run)(attempt, Some(&mut self.mocks));
        if let Some(problem) = self.mocks.undeclared_io.take() {
            panic!("{problem}");
        }
        let effects = reader.check().and(effects);
        // The commit would otherwise copy the store.
        drop(reader);
        self.finished_calls += u64::from(!is_retry(&effects));
        self.commit(&id, caller, is_heard, effects?)
    }

    /// Checks how many timers and deferred replies the effects of the call `id` would leave.
    fn check_limits(&self, id: &str, effects: &[Effect<'_>]) -> Result<()> {
        if self.agenda.entries().count() + self.deferred.len() + effects.len() <= MAX_PENDING {
            return Ok(());
        }
        let mut timers: BTreeSet<_> = self.agenda.timers().collect();
        let mut deferred: BTreeSet<_> = self.deferred.iter().map(String::as_str).collect();
        for effect in effects {
            if let Effect::Timer { name, .. }
            | Effect::At { name, .. }
            | Effect::Every { name, .. } = *effect
            {
                timers.insert(name);
            } else if let Effect::Cancel(name)
            | Effect::Post { name, .. }
            | Effect::Start { name, .. } = *effect
            {
                timers.remove(name);
            } else if let Effect::Reply { id, .. } = *effect {
                deferred.remove(id);
            } else if *effect == Effect::Defer {
                deferred.insert(id);
            }
        }
        for (what, count) in [
            ("timers", timers.len()),
            ("deferred replies", deferred.len()),
        ] {
            if count > MAX_PENDING {
                return Err(Error::failed(format!(
                    "the entity would have {count} {what}: expected at most {MAX_PENDING}"
                )));
            }
        }
        Ok(())
    }

    /// Applies the effects of the call `id`, and returns its reply.
    fn commit(
        &mut self,
        id: &str,
        caller: &str,
        is_heard: bool,
        effects: Effects,
    ) -> Result<Value> {
        let parsed =
            Effect::parse_all(&effects.text).map_err(|failure| Error::failed(failure.reason))?;
        self.check_limits(id, &parsed)?;
        let deletes = parsed.contains(&Effect::Delete);
        let mut events = Vec::new();
        let mut delays = effects.exact_delays.into_iter();
        let mut functions = effects.functions.into_iter().zip(1..);
        let mut reply = Ok(Value::Null);
        let entry = |name: &str, due, callback: Option<Invocation<'_>>, work| {
            Ok::<_, Error>(Entry {
                name: name.to_owned(),
                due,
                caller: caller.to_owned(),
                callback: callback.map(Call::parse).transpose()?,
                work,
            })
        };
        let timer = |invocation, date, schedule| {
            Call::parse(invocation).map(|call| {
                Work::Timer(Timer {
                    call,
                    date,
                    schedule,
                })
            })
        };
        let send = |route: &str, key: &str, invocation, timeout: Option<u64>| {
            Call::parse(invocation).map(|call| Send {
                route: route.to_owned(),
                key: key.to_owned(),
                call,
                timeout: timeout.map(Duration::from_millis),
            })
        };
        self.agenda.begin_commit(self.now);
        for effect in parsed {
            match effect {
                Effect::Return(result) => reply = from_outcome(result)?,
                Effect::Defer if is_heard => self.deferred.push(id.to_owned()),
                Effect::Defer => {
                    if self.unheard.len() == MAX_PENDING {
                        self.unheard.remove(0);
                    }
                    self.unheard.push(id.to_owned());
                }
                Effect::Reply { id, result } => {
                    for tokens in [&mut self.deferred, &mut self.unheard] {
                        if let Some(index) = tokens.iter().position(|token| token == id) {
                            tokens.remove(index);
                            self.replies.push(from_outcome(result)?);
                        }
                    }
                }
                Effect::State(state) => state.clone_into(&mut self.state),
                Effect::Send {
                    route,
                    key,
                    invocation,
                    ..
                } => {
                    self.sends.push(send(route, key, invocation, None)?);
                }
                Effect::Ask { route, message, .. } => {
                    self.asks.push((route.to_owned(), message.to_owned()));
                }
                Effect::Post {
                    name,
                    delay,
                    timeout,
                    route,
                    key,
                    invocation,
                    callback,
                } => {
                    let send = send(route, key, invocation, timeout)?;
                    let due = self.after(Duration::from_millis(delay));
                    let entry = entry(name, due, callback, Work::Send(send.clone()))?;
                    if delay > 0 {
                        self.replace(entry);
                    } else {
                        self.agenda.cancel(name, self.now);
                        self.send(entry, send);
                    }
                }
                Effect::Start {
                    name,
                    delay,
                    invocation,
                    callback,
                    ..
                } => {
                    let (function, number) = functions.next().expect("each job has one");
                    let background_task = BackgroundTask {
                        id: format!("{id}.{number}"),
                        function,
                        call: Call::parse(invocation)?,
                        place: (delay == 0).then(|| self.next_place()),
                        deletions: self.deletions,
                        failures: 0,
                        retries: 0,
                        is_running: false,
                    };
                    let due = self.after(Duration::from_millis(delay));
                    self.replace(entry(
                        name,
                        due,
                        callback,
                        Work::BackgroundTask(background_task),
                    )?);
                }
                Effect::Timer {
                    name, invocation, ..
                } => {
                    let due = self.after(delays.next().expect("each timer has one"));
                    self.replace(entry(name, due, None, timer(invocation, None, None)?)?);
                }
                Effect::At {
                    name,
                    date,
                    invocation,
                } => {
                    let due = Some(self.time_of(date));
                    self.replace(entry(
                        name,
                        due,
                        None,
                        timer(invocation, Some(date), None)?,
                    )?);
                }
                Effect::Every {
                    name,
                    schedule,
                    invocation,
                } => {
                    if !self.has_schedule(name, schedule, &Call::parse(invocation)?) {
                        let date = schedule::next_date(schedule, schedule.from)?;
                        let timer = timer(invocation, Some(date), Some(schedule.to_string()))?;
                        self.replace(entry(name, Some(self.time_of(date)), None, timer)?);
                    }
                }
                Effect::Cancel(name) => self.agenda.cancel(name, self.now),
                Effect::Put { map, key, value } => {
                    drop(self.map(map).insert(key.into(), value.into()))
                }
                Effect::Remove { map, key } => drop(self.map(map).remove(key)),
                Effect::Clear(map) => self.map(map).clear(),
                Effect::Event(event) => events.push(event.to_owned()),
                Effect::Delete | Effect::Trace(_) => {}
            }
        }
        Arc::make_mut(&mut self.store).events.publish(events);
        if deletes {
            self.delete();
        }
        self.agenda.end_commit(self.now);
        reply
    }

    fn replace(&mut self, entry: Entry) {
        self.agenda.cancel(&entry.name, self.now);
        self.agenda.add(entry);
    }

    fn has_schedule(&self, name: &str, new: Schedule<'_>, call: &Call) -> bool {
        let named = self.agenda.entries().find(|entry| entry.name == name);
        named.and_then(Entry::timer).is_some_and(|timer| {
            let old = timer.schedule.as_deref().map(parse_schedule);
            old.is_some_and(|old| (old.rule, old.zone) == (new.rule, new.zone))
                && timer.call == *call
        })
    }

    fn map(&mut self, field: &str) -> &mut BTreeMap<String, String> {
        let maps = &mut Arc::make_mut(&mut self.store).maps;
        maps.entry(field.to_owned()).or_default()
    }

    pub(super) fn clear_maps(&mut self) {
        Arc::make_mut(&mut self.store).maps.clear();
    }

    fn delete(&mut self) {
        self.state.clear();
        self.clear_maps();
        self.agenda.cancel_timers();
        let failure = |_| Err(Error::failed("the entity was deleted"));
        let tokens = self.deferred.drain(..).chain(self.unheard.drain(..));
        self.replies.extend(tokens.map(failure));
        self.deletions += 1;
        Arc::make_mut(&mut self.store).events.close();
    }
}

fn parse_schedule(encoded: &str) -> Schedule<'_> {
    Schedule::parse(&mut Fields::new(encoded)).expect("it was parsed before")
}

fn is_retry<T>(result: &Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Retry)
}
