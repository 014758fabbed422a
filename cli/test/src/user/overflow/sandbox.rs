//! Runs an application's calls on the servers' own entities, without a grid, faults or invariants.
//! That is cheap enough for the thousands of calls that fill a state.
//!
//! Each run passes its number on as its trace, so the entities tell which run has caused a task.

use crate::directive::ClientCall;
use crate::effect::{Answer, Due, Effect};
use crate::message::{Address, Origin, Reply, Task, timer_tag};
use crate::read::Read;
use crate::rollout::Code;
use crate::user::worker::Worker;
use crate::{HOUR, MS, calendar};
use chatroom_agents::driver::{Driver, Run};
use chatroom_entity_protocol::{self as protocol, Assignment, Invocation, Lineage, Report, TaskId};
use chatroom_machine::Duration;
use std::collections::BTreeMap;

/// How many calls may follow from one client's call, or from the timers that fire together.
const MAX_STEPS: usize = 1_000;
/// How often the clock stops for what is due, in a round that looks closely.
pub(super) const MAX_STOPS: usize = 200;
/// In how many leaps the rest of a round passes, so that timers which keep setting timers let it end.
const LEAPS: u64 = 3;
/// A send without a callback is dropped if its receiver has a larger state. Otherwise a second index
/// would make each round slower than the last.
const LARGE_STATE: usize = 8 << 10;

/// The worker has failed, or the calls don't end.
pub(super) struct Aborted;

/// A call that has committed.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) task: Task,
    pub(super) after: String,
    pub(super) changes_maps: bool,
    /// The client's call from which it follows, and the entities that have had a call since.
    pub(super) root: usize,
    pub(super) chain: Vec<Address>,
    /// The time since the round has begun, and how often the clock has stopped in it.
    pub(super) delay: Duration,
    pub(super) stops: usize,
    /// The number of the step that has caused it.
    parent: Option<usize>,
}

#[derive(Default)]
struct Round {
    began_at: Duration,
    stops: usize,
    /// The number of its first step.
    first: usize,
    steps: Vec<Step>,
    /// The client's call that was made last.
    root: usize,
}

pub(super) struct Sandbox<'a> {
    worker: &'a mut Worker,
    code: Code,
    driver: Driver,
    /// The round of each entity's first call.
    pub(super) born: BTreeMap<Address, u64>,
    /// Each round begins at least an hour after the last.
    pub(super) round: u64,
    /// The bytes of state that handlers have got.
    pub(super) work: usize,
    steps: usize,
    /// The name of each schedule and the step that has set it, since its runs inherit no trace.
    schedules: BTreeMap<(Address, u64), (String, usize)>,
}

impl<'a> Sandbox<'a> {
    pub(super) fn new(worker: &'a mut Worker, code: Code, seed: u64) -> Result<Self, Aborted> {
        worker.reset(seed).map_err(|_| Aborted)?;
        Ok(Self {
            worker,
            code,
            driver: Driver::new(calendar::START / MS, |schedule, after| {
                chatroom_manifest::next_date(schedule, after).ok()
            }),
            born: BTreeMap::new(),
            round: 0,
            work: 0,
            steps: 0,
            schedules: BTreeMap::new(),
        })
    }

    pub(super) fn state(&self, entity: &Address) -> &str {
        self.driver.state(&entity.kind, &entity.key)
    }

    pub(super) fn set_state(&mut self, entity: &Address, state: &str) {
        self.driver.set_state(&entity.kind, &entity.key, state);
    }

    fn now(&self) -> Duration {
        self.driver.now()
    }

    /// Runs a round: these calls, and all that follows from them within `round_length`. The clock
    /// stops on time so many `stops`, and then leaps.
    pub(super) fn play(
        &mut self,
        calls: &[ClientCall],
        round_length: Duration,
        stops: usize,
    ) -> Result<Vec<Step>, Aborted> {
        self.round += 1;
        let hour = self.now().as_micros().div_ceil(HOUR).max(self.round);
        let mut round = Round {
            began_at: Duration::from_micros(hour * HOUR),
            first: self.steps,
            ..Round::default()
        };
        self.advance(round.began_at, &mut round)?;
        for (root, ClientCall { call, lineage, .. }) in calls.iter().enumerate() {
            let Address { kind, key } = &call.target.entity;
            let invocation = Invocation {
                handler: &call.target.handler,
                arguments: &call.arguments,
            };
            let lineage = Lineage {
                caller: &lineage.caller,
                trace: "",
            };
            self.driver.call(kind, key, invocation, lineage);
            round.root = root;
            self.drain(&mut round)?;
        }
        // Timers with the same delay are microseconds apart.
        let end = round.began_at + round_length + Duration::from_millis(1);
        while let Some(due) = self.driver.next_due()
            && due <= end
            && self.now() < end
        {
            let leap = if round.stops < stops {
                Duration::ZERO
            } else {
                Duration::from_micros(round_length.as_micros() / LEAPS)
            };
            round.stops += 1;
            self.advance(due.max(self.now() + leap).min(end), &mut round)?;
        }
        Ok(round.steps)
    }

    fn advance(&mut self, time: Duration, round: &mut Round) -> Result<(), Aborted> {
        self.driver.advance_to(time);
        self.drain(round)
    }

    fn drain(&mut self, round: &mut Round) -> Result<(), Aborted> {
        let limit = self.steps + MAX_STEPS;
        while let Some(run) = self.driver.next_run() {
            if self.steps == limit {
                return Err(Aborted);
            }
            let mut task = run.task();
            let traced = step_of(std::mem::take(&mut task.lineage.trace));
            let id = TaskId(self.steps as u64 + 1);
            let task = Task::parse(&Assignment { id, task }.to_string()).ok_or(Aborted)?;
            let mut schedule = None;
            if let (Origin::Timer { tag }, None) = (&task.origin, traced) {
                schedule = self.schedules.get(&(task.entity().clone(), *tag));
            }
            let parent = traced.or(schedule.map(|(_, step)| *step));
            // What an earlier round has left never happens: its items are no longer in the state.
            let is_stale = parent.is_some_and(|step| step < round.first);
            let is_unheard = task.origin == Origin::Entity && !run.is_heard;
            if is_stale || is_unheard && task.state.len() > LARGE_STATE {
                let mut effects = vec![Effect::Return(Reply::new("ok", "null"))];
                effects.extend(schedule.map(|(name, _)| Effect::Cancel(name.clone())));
                self.report(&run, &task, &Answer::Done(effects));
            } else {
                let step = self.step(&run, task, parent, round)?;
                round.steps.push(step);
                self.steps += 1;
            }
        }
        Ok(())
    }

    /// Runs a task, and commits it.
    fn step(
        &mut self,
        run: &Run,
        task: Task,
        parent: Option<usize>,
        round: &Round,
    ) -> Result<Step, Aborted> {
        let entity = task.entity();
        self.born.entry(entity.clone()).or_insert(self.round);
        let mut answer = self.run(&task, self.now())?;
        if let Answer::Done(effects) = &mut answer {
            effects.retain(|effect| !matches!(effect, Effect::Trace(_)));
            // An error must be the only effect.
            if !matches!(effects[..], [Effect::Return(_)]) {
                effects.push(Effect::Trace(trace_of(self.steps)));
            }
        }
        let mut changes_maps = false;
        for effect in answer.effects() {
            changes_maps |= matches!(effect, Effect::Map { .. });
            if let Effect::Timer {
                name,
                due: Due::Every(_),
                ..
            } = effect
            {
                let schedule = (entity.clone(), timer_tag(name));
                self.schedules.insert(schedule, (name.clone(), self.steps));
            }
        }
        self.report(run, &task, &answer);
        let cause = parent.and_then(|step| round.steps.get(step - round.first));
        let mut chain = Vec::new();
        if let Some(cause) = cause {
            chain.clone_from(&cause.chain);
            chain.push(cause.task.entity().clone());
        }
        if let Origin::Callback(_) = task.origin {
            // One of these has replied.
            let receivers = round.steps.iter().filter(|step| step.parent == parent);
            chain.extend(receivers.map(|step| step.task.entity().clone()));
        }
        Ok(Step {
            after: self.state(entity).into(),
            changes_maps,
            root: cause.map_or(round.root, |cause| cause.root),
            chain,
            delay: self.now() - round.began_at,
            stops: round.stops,
            parent,
            task,
        })
    }

    fn report(&mut self, run: &Run, task: &Task, answer: &Answer) {
        let effects = &answer.encode_effects(&task.id);
        let report = match answer {
            Answer::Done(_) => Report::Done { effects },
            Answer::Again(reason) => Report::Again { reason },
            Answer::Crashed => Report::Crashed { reason: "" },
        };
        self.driver.report(run, report);
    }

    /// Runs a step's handler again on `state`, at a time that is `ahead`. Nothing commits.
    pub(super) fn repeat(
        &mut self,
        step: &Step,
        state: &str,
        ahead: Duration,
    ) -> Result<Answer, Aborted> {
        let time = self.now() + ahead;
        let mut task = step.task.clone();
        task.show(Task::TIME, &(time.as_micros() / MS).to_string());
        task.show(Task::STATE, state);
        task.state = state.into();
        task.date = None;
        self.run(&task, time)
    }

    fn run(&mut self, task: &Task, time: Duration) -> Result<Answer, Aborted> {
        self.work += task.state.len();
        let Address { kind, key } = task.entity();
        let data = |read: &Read| {
            let read = read.to_string();
            let read = protocol::read::Read::parse(&read).ok();
            let result = read.map(|read| self.driver.read(kind, key, read));
            result.unwrap_or_default().replacen("ok\t", "", 1)
        };
        let date = calendar::START + time.as_micros();
        let (_, answer) = self
            .worker
            .converse(self.code, task, date, &data)
            .map_err(|_| Aborted)?;
        Ok(answer)
    }
}

/// Begins the traces that name a step. Its number follows, from 1, since a span's id can't be 0.
const TRACE: &str = "00-00000000000000000000000000000001-";

fn trace_of(step: usize) -> String {
    format!("{TRACE}{:016x}-01", step + 1)
}

fn step_of(trace: &str) -> Option<usize> {
    let number = trace.strip_prefix(TRACE)?.strip_suffix("-01")?;
    usize::from_str_radix(number, 16).ok()?.checked_sub(1)
}
