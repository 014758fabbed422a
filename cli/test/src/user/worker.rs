//! The application as the simulation sees it: the handlers and invariants of its one or two
//! versions, which run in worker processes.

use super::console::{Breakpoints, Debugger, Snapshot};
use super::coverage::state_warnings;
use super::limits::Limits;
use super::process::{Greeting, Process, SETUP_TIMEOUT, Spawn, setup_error, unexpected};
use super::tasks::{FailedAttempt, TaskCall, has_raised};
use super::warning::{Acceptance, Name, Warning, Warnings};
use super::workload::{Begun, MAX_STEPS, generate};
use super::{Backup, Coverage};
use crate::application::{Application, Steps};
use crate::directive::{Directive, Session};
use crate::effect::{Answer, Effect, Further};
use crate::history::{Attempt, History, Version};
use crate::message::{Address, Origin, Reply, Target, Task, fields};
use crate::read;
use crate::rollout::Code;
use crate::{Checked, violated};
use chatroom_sim::observer::Violation;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The property of all the application's invariants. The text is the name, a tab and the reason.
pub(super) const INVARIANT: &str = "invariant";
pub(super) const NO_EXCEPTION: &str = "no-exception";
pub(super) const NO_NETWORK: &str = "no-network";
pub(super) const NO_IO: &str = "no-io";
pub(super) const SERVABLE: &str = "servable";
/// A `check` of no type, which tells only whether a handler has raised an exception.
pub(super) const CHECK_NOTHING: &str = "check\t-\t-\t{}\n";

/// How many events an attempt of a background task may have, so that one which emits for ever is
/// noticed.
const MAX_EVENTS: usize = 100_000;
/// An entity of a backup with more items is checked once in a run, and not after each call.
pub(super) const MAX_CHECKED_ITEMS: usize = 5_000;

/// Where the old version runs.
enum Home {
    /// In the new version's process, which loads this file.
    Shared(String),
    Own(Spawn, Process),
}

/// What the worker knows of the current run.
#[derive(Default)]
pub(super) struct Run {
    /// The version whose invariants hold, or `None` before the deploy.
    pub(super) checked_version: Option<Code>,
    /// Whether the old version runs throughout, to show what it does by itself.
    pub(super) is_control: bool,
    /// Whether the new version has checked it at rest.
    pub(super) has_rested: bool,
    /// The version of the last handler or task, and all that have had one.
    pub(super) running: Code,
    pub(super) have_run: BTreeSet<Code>,
    /// The entities with very many items that each version has checked.
    huge: BTreeSet<(Code, Address)>,
    /// The handlers and tasks that have failed, in order.
    pub(super) failures: Vec<(Code, String)>,
    /// An attempt of each task that has failed in a version since the deploy.
    pub(super) failed_attempts: BTreeMap<(Code, TaskCall), FailedAttempt>,
    pub(super) sessions: Vec<Begun>,
    /// What the worker has answered for the further calls of the last task.
    further: Further,
}

pub(super) struct Worker {
    spawn: Spawn,
    process: Process,
    new: Greeting,
    old: Option<(Greeting, Home)>,
    /// The messages that each process gets first, each with what it does then.
    setup: Vec<(String, String)>,
    /// What the worker has said of this run's invariants.
    pub(super) coverage: Option<Coverage>,
    /// The warnings of all runs so far.
    pub(super) warnings: Warnings,
    /// What the new version's tests accept, once the worker has been asked.
    pub(super) acceptances: Option<Vec<Acceptance>>,
    /// The tasks whose failure is a violation in the runs of the current plan, unless it is one of
    /// these that the old code has too.
    pub(super) broken_tasks: BTreeMap<TaskCall, BTreeSet<String>>,
    /// The version that clients and servers know, and what it declares to them.
    pub(super) serving: Code,
    declarations: Vec<String>,
    /// The seed of the current run.
    pub(super) seed: u64,
    pub(super) run: Run,
    pub(super) limits: Limits,
    pub(super) backup: Option<Arc<Backup>>,
    /// How long a handler or an invariant may take, in real time.
    pub(super) timeout: Duration,
    /// Present if each process has its own copy of the files.
    pub(super) snapshot: Option<Snapshot>,
    pub(super) debugger: Option<Debugger>,
}

impl Worker {
    pub(super) fn start(mut spawn: Spawn, timeout: Duration) -> io::Result<Self> {
        let (process, new) = Process::start(&mut spawn)?;
        Ok(Self {
            spawn,
            process,
            new,
            old: None,
            setup: Vec::new(),
            coverage: None,
            warnings: Warnings::default(),
            acceptances: None,
            broken_tasks: BTreeMap::new(),
            serving: Code::New,
            declarations: Vec::new(),
            seed: 0,
            run: Run::default(),
            limits: Limits::default(),
            backup: None,
            timeout,
            snapshot: None,
            debugger: None,
        })
    }

    pub(super) fn load_old(&mut self, file: &str) -> io::Result<()> {
        self.old = Some((self.process.load_old(file)?, Home::Shared(file.into())));
        Ok(())
    }

    pub(super) fn spawn_old(&mut self, mut spawn: Spawn) -> io::Result<()> {
        let (process, greeting) = Process::start(&mut spawn)?;
        self.old = Some((greeting, Home::Own(spawn, process)));
        Ok(())
    }

    pub(super) const fn has_old(&self) -> bool {
        self.old.is_some()
    }

    pub(super) const fn greeting(&self, code: Code) -> &Greeting {
        match (code, &self.old) {
            (Code::Old, Some((old, _))) => old,
            _ => &self.new,
        }
    }

    /// Returns the process that has a version, ready for a message to it.
    pub(super) fn process(&mut self, code: Code) -> &mut Process {
        match &mut self.old {
            Some((_, Home::Own(_, process))) if code == Code::Old => return process,
            Some((_, Home::Shared(_))) => self.process.select(code),
            Some(_) | None => {}
        }
        &mut self.process
    }

    /// Returns the entity types of both versions, with those for their background tasks.
    pub(super) fn all_kinds(&self) -> Vec<String> {
        let mut kinds = Vec::new();
        for version in [Code::New, Code::Old].map(|code| self.greeting(code)) {
            for kind in version
                .kinds
                .iter()
                .cloned()
                .chain(version.manifest.job_types())
            {
                if !kinds.contains(&kind) {
                    kinds.push(kind);
                }
            }
        }
        kinds
    }

    /// Sends a message whose answer is `ready`, now and to each later process.
    pub(super) fn set_up(&mut self, message: String, activity: String) -> io::Result<()> {
        self.process.prepare(&message, &activity)?;
        self.setup.push((message, activity));
        Ok(())
    }

    /// Prepares a simulated run, in which a debugger may stop.
    pub(super) fn begin_run(&mut self, seed: u64) -> io::Result<()> {
        self.restore_files();
        let breakpoints = match &mut self.debugger {
            Some(debugger) if debugger.stops_in_next_run => {
                debugger.stops_in_next_run = false;
                Breakpoints::Stop(debugger.prompt.clone())
            }
            Some(_) | None => self.idle_breakpoints(),
        };
        self.reset_with(seed, breakpoints)
    }

    /// Waits for the last words of a process that has failed. Fails if the user has quit.
    pub(super) fn end_run(&mut self) -> io::Result<()> {
        for process in self.processes().filter(|process| process.has_failed) {
            process.end();
        }
        if self.process.has_quit {
            return Err(io::Error::other("the replay was ended in the debugger"));
        }
        Ok(())
    }

    /// Prepares a run, with new processes in place of those that have failed, and with their private
    /// files as they were at first.
    pub(super) fn reset(&mut self, seed: u64) -> io::Result<()> {
        self.restore_files();
        self.reset_keeping_files(seed)
    }

    /// Does the same but for the files, since a survey can't afford that for each entity.
    pub(super) fn reset_keeping_files(&mut self, seed: u64) -> io::Result<()> {
        self.reset_with(seed, self.idle_breakpoints())
    }

    const fn idle_breakpoints(&self) -> Breakpoints {
        match self.debugger {
            Some(_) => Breakpoints::Skip,
            None => Breakpoints::Fail,
        }
    }

    fn restore_files(&mut self) {
        self.processes().for_each(Process::restore_files);
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        let own = match &mut self.old {
            Some((_, Home::Own(_, process))) => Some(process),
            Some(_) | None => None,
        };
        own.into_iter().chain([&mut self.process])
    }

    fn reset_with(&mut self, seed: u64, breakpoints: Breakpoints) -> io::Result<()> {
        if self.process.has_failed {
            self.process = Process::start(&mut self.spawn)?.0;
            if let Some((_, Home::Shared(file))) = &self.old {
                self.process.load_old(file)?;
            }
            for (message, activity) in &self.setup {
                self.process.prepare(message, activity)?;
            }
        }
        if let Some((_, Home::Own(spawn, process))) = &mut self.old {
            if process.has_failed {
                *process = Process::start(spawn)?.0;
            }
            process.reset(seed, Breakpoints::Fail)?;
        }
        self.coverage = None;
        self.seed = seed;
        self.begin_with(Code::New, false);
        self.process.reset(seed, breakpoints)?;
        if let Some(snapshot) = self.snapshot {
            for process in self.processes() {
                process.remember_files(snapshot);
            }
        }
        Ok(())
    }

    /// Asks once, after a reset, which warnings the new version's tests accept.
    pub(super) fn read_acceptances(&mut self) -> io::Result<()> {
        if self.acceptances.is_some() {
            return Ok(());
        }
        let answer = self
            .process(Code::New)
            .exchange(CHECK_NOTHING, SETUP_TIMEOUT, "listing accepted warnings")
            .map_err(setup_error)?;
        let [_, report] = fields(&answer);
        let report: Value = serde_json::from_str(report).unwrap_or_default();
        let texts = report["accepted"].as_array().into_iter().flatten();
        let parsed = texts.map(|text| {
            let acceptance = text.as_str().unwrap_or_default().parse::<Acceptance>();
            acceptance
                .map_err(|error| io::Error::other(format!("the tests accept {text}: {error}")))
        });
        self.acceptances = Some(parsed.collect::<io::Result<_>>()?);
        Ok(())
    }

    /// Warns with one example for each name and subject.
    pub(super) fn warn(&mut self, name: Name, subject: &str, text: String) {
        let warning = Warning::new(name, subject, text);
        self.warnings.add_example(String::new(), warning);
    }

    /// Sets the version with which the run begins. In a control, it stays.
    pub(super) fn begin_with(&mut self, code: Code, is_control: bool) {
        self.run = Run {
            checked_version: (code == Code::New || is_control).then_some(code),
            is_control,
            ..Run::default()
        };
        self.serve(code);
    }

    /// Returns whether only the old version has run so far.
    pub(super) const fn is_before_deploy(&self) -> bool {
        self.run.checked_version.is_none()
    }

    fn serve(&mut self, code: Code) {
        let types = self.greeting(code).manifest.types.iter();
        // With two versions, an empty declaration may have to replace the other's.
        let declaring = types.filter(|(_, declared)| {
            let has_queries = declared.handlers.values().any(|handler| handler.query);
            has_queries || !declared.indexes.is_empty() || !declared.io || self.has_old()
        });
        let declarations = declaring.map(|(name, declared)| declared.declaration(name, "declare"));
        self.declarations = declarations.collect();
        self.serving = code;
    }

    pub(super) fn workload(
        &mut self,
        code: Code,
        seed: u64,
        count: u64,
    ) -> io::Result<Vec<Directive>> {
        self.reset(seed)?;
        generate(self.process(code), seed, count)
    }

    /// Returns the version whose turn it is.
    const fn code(&self, history: &History) -> Code {
        if self.run.is_control {
            Code::Old
        } else {
            history.rollout.running
        }
    }

    /// Has a task run by the version whose turn it is, and returns the events that it has emitted
    /// and its answer.
    fn perform(&mut self, task: &Task, history: &History) -> Checked<(Vec<String>, Answer)> {
        let code = self.code(history);
        self.run.running = code;
        self.run.further.clear();
        self.limits.failure = None;
        self.run.have_run.insert(code);
        for session in &mut self.run.sessions {
            session.observe(code);
        }
        let entity = task.entity();
        // Clients can't know which version they reach, so their calls don't wait for the other.
        let is_clients = matches!(task.origin, Origin::Client | Origin::Query);
        if is_clients && !self.greeting(code).kinds.contains(&entity.kind) {
            let reply = Reply::new("not-found", &format!("there is no type {}", entity.kind));
            return Ok((Vec::new(), Answer::Done(vec![Effect::Return(reply)])));
        }
        // The servers stand still while the worker runs, so the model answers its reads.
        let data = |read: &read::Read| history.answer(task, read);
        let mut task = Cow::Borrowed(task);
        if !task.further.is_empty() && !self.may_run_ahead(&task, history) {
            task.to_mut().further.clear();
        }
        let (events, answer) = self.converse(code, &task, history.date(), &data)?;
        self.note_failure(&task, &answer)?;
        Ok((events, answer))
    }

    fn note_failure(&mut self, task: &Task, answer: &Answer) -> Checked {
        let Target { entity, handler } = &task.call.target;
        let is_background_task = matches!(task.origin, Origin::BackgroundTask(_));
        if let [Effect::Return(reply)] = answer.effects()
            && (reply.code == "failed" || is_background_task && has_raised(reply))
        {
            let name = format!("{}.{handler}", entity.kind);
            let is_old_codes = self.limits.failure.is_none();
            if self.may_fail() {
                let violation = self.explain_exception();
                let reason = match &violation {
                    Some(violation) if violation.text.starts_with(NO_NETWORK) => {
                        return Err(violation.clone());
                    }
                    Some(violation) => Some(fields::<2>(&violation.text)[1]),
                    // A task's other exceptions are judged after the run.
                    None => (is_old_codes && !is_background_task).then_some(&*reply.value),
                };
                if let Some(reason) = reason {
                    let subject = if is_background_task { handler } else { &name };
                    let text = format!(
                        "the old code raises an exception by itself, so what follows from {subject} was not rehearsed: {reason}"
                    );
                    self.warn(Name::OldCodeFails, subject, text);
                }
            }
            self.run.failures.push((self.run.running, name));
        }
        Ok(())
    }

    /// Sends a task, and answers its reads with `data`.
    pub(super) fn converse(
        &mut self,
        code: Code,
        task: &Task,
        date: u64,
        data: &dyn Fn(&read::Read) -> String,
    ) -> Checked<(Vec<String>, Answer)> {
        let timeout = self.timeout;
        let process = self.process(code);
        let mut request = format!("{}\n", task.batch_at(date));
        let mut events = Vec::new();
        loop {
            let line = process.exchange(&request, timeout, "running a handler")?;
            let [verb, number, rest] = fields(&line);
            let is_own = number.parse() == Ok(task.number);
            if let Some(read) = read::Read::parse(rest).filter(|_| is_own && verb == "read") {
                request = format!("data\t{number}\tok\t{}\n", data(&read));
            } else if is_own && verb == "emit" && events.len() < MAX_EVENTS {
                request.clear();
                events.push(rest.into());
            } else if let Some((answer, further)) = Answer::parse(&line, task.number) {
                self.run.further = further;
                return Ok((events, answer));
            } else {
                // Whatever else it sends would be taken for the answers to later messages.
                process.has_failed = true;
                let expected =
                    format!("`done` or `again` for its task, after at most {MAX_EVENTS} events");
                return violated("protocol", unexpected(&line, &expected));
            }
        }
    }

    pub(super) fn maps(&self, code: Code, kind: &str) -> &[String] {
        let declared = self.greeting(code).manifest.types.get(kind);
        declared.map_or(&[], |declared| &declared.maps)
    }

    fn check(&mut self, code: Code, request: &str) -> Checked {
        let timeout = self.timeout;
        let answer = self
            .process(code)
            .exchange(request, timeout, "checking invariants")?;
        match fields(&answer) {
            ["holds", report, _] => {
                self.coverage = Coverage::parse(report).filter(|_| code == Code::New);
                if code == Code::New {
                    self.warnings.extend(state_warnings(report));
                }
                Ok(())
            }
            ["violated", name, reason] => violated(INVARIANT, format!("{name}\t{reason}")),
            _ => violated("protocol", unexpected(&answer, "`holds` or `violated`")),
        }
    }

    /// Checks that a version has not lost sight of stored data by renaming its type or map. A name
    /// that is only gone may have been removed on purpose, so the user can accept that.
    fn check_names(&mut self, code: Code, entity: &Address, version: &Version) -> Checked {
        let (other, name) = match code {
            Code::New => (Code::Old, "new"),
            Code::Old => (Code::New, "old"),
        };
        let kind = &entity.kind;
        let [kinds, maps] = [
            [code, other].map(|code| &*self.greeting(code).kinds),
            [code, other].map(|code| self.maps(code, kind)),
        ];
        let filled = version.maps.iter().filter(|(_, items)| !items.is_empty());
        let stored = filled.map(|(map, _)| ("map", map, maps));
        for (what, used, [own, others]) in [("type", kind, kinds)].into_iter().chain(stored) {
            if !own.contains(used)
                && let Some(added) = own.iter().find(|own| !others.contains(own))
            {
                return violated(
                    SERVABLE,
                    format!(
                        "the {name} code has no {what} {used}, so the data of {entity} is out of reach: it does not move to {added}"
                    ),
                );
            }
        }
        if code == Code::New {
            self.warn_of_removed_names(entity, version);
        }
        Ok(())
    }

    fn warn_of_removed_names(&mut self, entity: &Address, version: &Version) {
        let kind = &entity.kind;
        if !self.greeting(Code::Old).kinds.contains(kind) {
            return;
        }
        if !self.new.kinds.contains(kind) {
            let text = format!("the new code has no type {kind}, so it can't reach {entity}");
            return self.warn(Name::UnknownType, kind, text);
        }
        for (map, _) in version.maps.iter().filter(|(_, items)| !items.is_empty()) {
            if self.maps(Code::Old, kind).contains(map) && !self.maps(Code::New, kind).contains(map)
            {
                let text = format!(
                    "the new code has no map {kind}.{map}, so it can't reach those items of {entity}"
                );
                self.warn(Name::UnknownMap, &format!("{kind}.{map}"), text);
            }
        }
    }

    fn check_world(&mut self, code: Code, history: &History) -> Checked {
        let is_apart = matches!(self.old, Some((_, Home::Own(..))));
        let own_mocks = is_apart && self.run.have_run.iter().any(|other| *other != code);
        self.check(code, &self.rest_request(code, history, own_mocks))
    }
}

impl Application for Worker {
    fn is_traceable(&self) -> bool {
        false
    }

    fn declarations(&self) -> &[String] {
        &self.declarations
    }

    fn is_query(&self, target: &Target) -> bool {
        let declared = self
            .greeting(self.serving)
            .manifest
            .types
            .get(&target.entity.kind);
        let handler = declared.and_then(|declared| declared.handlers.get(&target.handler));
        handler.is_some_and(|handler| handler.query)
    }

    fn is_new(&self, entity: &Address) -> bool {
        self.backup
            .as_ref()
            .is_some_and(|backup| backup.get(entity).is_none())
    }

    fn run(&mut self, task: &Task, attempt: usize, history: &History) -> Checked<Answer> {
        let answer = self.perform(task, history)?.1;
        Ok(self.limits.apply(task, attempt, answer, history))
    }

    fn may_run_ahead(&self, task: &Task, history: &History) -> bool {
        let manifest = &self.greeting(self.code(history)).manifest;
        // A lowered limit fails a call only after the worker has run the next one on its state.
        manifest.is_free_of_io(&task.entity().kind) && !self.limits.are_lowered()
    }

    fn run_further(&mut self, task: &Task, history: &History) -> Checked<Option<Answer>> {
        let Some((id, answer)) = self.run.further.pop_front() else {
            return Ok(None);
        };
        if id != task.id {
            let expected = format!("`then {}`, the next call of its batch", task.id);
            return violated("protocol", unexpected(&format!("then {id}"), &expected));
        }
        self.limits.failure = None;
        self.note_failure(task, &answer)?;
        Ok(Some(self.limits.apply(task, 0, answer, history)))
    }

    fn run_background_task(
        &mut self,
        attempt: &Attempt,
        history: &History,
    ) -> Checked<(Vec<String>, Reply)> {
        let (events, answer) = self.perform(&attempt.task, history)?;
        match (&answer, answer.effects()) {
            (Answer::Again(reason), _) => Ok((events, Reply::new("again", reason))),
            (_, [Effect::Return(reply)]) => Ok((events, reply.clone())),
            _ => violated(
                "protocol",
                format!("the worker answered {attempt} with {answer:?}: expected only `return`"),
            ),
        }
    }

    fn attempted(&mut self, attempt: &Attempt, date: u64) -> Checked {
        self.note_attempt(attempt, date)
    }

    fn is_unservable(&mut self, reason: &str) -> Checked<bool> {
        // Only another version can have started such a background task, and the old one may wait
        // for the new.
        if self.run.running == Code::Old || !self.has_old() && self.backup.is_none() {
            return Ok(false);
        }
        match self.check(Code::New, CHECK_NOTHING) {
            Ok(()) => Ok(false),
            Err(violation) if violation.text.contains(reason) => Ok(true),
            Err(earlier) => Err(earlier),
        }
    }

    fn emitted(&mut self, history: &mut History, index: usize, events: Range<usize>) -> Checked {
        let attempt = &history.attempts[index];
        // The events of all calls that have committed with its starter come first.
        let is_known = |starter: &usize| {
            let delivery = &history.deliveries[*starter];
            delivery.committed.is_some() || delivery.runs.iter().all(|run| run.next.is_none())
        };
        let Some(starter) = history.starter(attempt).filter(is_known) else {
            history.unplaced.push((index, events));
            return Ok(());
        };
        let mut cancelled = history
            .pending_requests
            .iter()
            .filter(|background_task| background_task.cancelled.is_some());
        if cancelled.any(|background_task| {
            background_task.id == attempt.task.id && background_task.set_by == starter
        }) {
            return Ok(());
        }
        let events = attempt.events[events].to_vec();
        let delivery = &history.deliveries[starter];
        let owner = delivery.task.entity().clone();
        // The call that has started the background task has committed, so its own events come first.
        if history.entities[&owner].current == Some(starter)
            && let Some(run) = delivery.runs.iter().find(|run| run.may_commit())
        {
            let state = run.answer.state_after(&run.state).to_owned();
            self.settle(history, &owner, &state)?;
        }
        history.entity(&owner).add_progress(starter, events);
        Ok(())
    }

    // A worker may report an exception, with its place in the code, as the verdict of the next check.
    fn explain_exception(&mut self) -> Option<Violation> {
        if let Some(Err(violation)) = self.limits.failure.take() {
            return Some(violation);
        }
        let violation = self
            .check_world(self.run.running, &History::default())
            .err()?;
        matches!(
            fields(&violation.text),
            [NO_EXCEPTION | NO_NETWORK | NO_IO, _]
        )
        .then_some(violation)
    }

    fn begin_session(&mut self, session: &Session, history: &History) -> Checked<Steps> {
        self.begin(session, history)
    }

    fn resume_session(
        &mut self,
        session: usize,
        step: u64,
        result: &Reply,
        history: &History,
    ) -> Checked<Steps> {
        self.resume(session, step, result, history)
    }

    fn stop_session(&mut self, Session { name, steps, .. }: &Session) {
        if *steps == MAX_STEPS {
            let text = format!(
                "the workload {name} was stopped after {steps} steps, so the rest of it did not run"
            );
            self.warn(Name::WorkloadUnfinished, name, text);
        }
    }

    // The deploy may be the fix for it.
    fn may_fail(&self) -> bool {
        match &self.limits.failure {
            Some(verdict) => verdict.is_ok(),
            None => self.is_before_deploy() || self.run.is_control,
        }
    }

    fn roll_out(&mut self, history: &History) -> Checked {
        if self.run.is_control {
            return Ok(());
        }
        let rollout = &history.rollout;
        self.serve(rollout.target);
        // The old invariants can't know what the new code writes while it still runs.
        let checked_version = rollout.overlap_until.map_or(rollout.target, |_| Code::New);
        if self.run.checked_version.replace(checked_version) == Some(checked_version) {
            return Ok(());
        }
        let mut entities = history.entities.iter();
        entities.try_for_each(|(address, entity)| match &*entity.state {
            "" => Ok(()),
            _ => self.check_state(address, entity.versions.latest()),
        })
    }

    fn check_state(&mut self, entity: &Address, version: &Version) -> Checked {
        let Some(code) = self.run.checked_version else {
            return Ok(());
        };
        self.check_names(code, entity, version)?;
        let Address { kind, key } = entity;
        if !self.greeting(code).kinds.contains(kind) {
            return Ok(());
        }
        let items = version.maps.values().map(BTreeMap::len).sum::<usize>();
        let is_huge = self.backup.is_some() && items > MAX_CHECKED_ITEMS;
        if is_huge && !self.run.huge.insert((code, entity.clone())) {
            let text = format!(
                "{entity} has over {MAX_CHECKED_ITEMS} items, so its invariants were checked once in a run, and not after each call"
            );
            self.warn(Name::LargeEntity, kind, text);
            return Ok(());
        }
        self.check(code, &self.check_request(code, kind, key, version))
    }

    fn check_at_rest(&mut self, history: &History) -> Checked {
        let code = self.run.checked_version.unwrap_or_default();
        self.run.has_rested = code == Code::New;
        self.check_world(code, history)
    }
}
