//! The simulated supervisors, one beside each server. They take tasks from their server, run the
//! application's handlers, and delay or repeat those runs on purpose.

mod ahead;

use crate::application::Application;
use crate::calendar::Schedule;
use crate::directive::Fault;
use crate::effect::{Answer, Due, Effect, PendingRequest, millis};
use crate::endless::{DROPPED_TIMER, end_schedule};
use crate::faults::{Faults, SLOW_RUN};
use crate::grid::Grid;
use crate::history::{Entry, History, Reading, Run};
use crate::message::{Origin, Place, Task, fields};
use crate::network::{BACKGROUND_TASKS, Network, SUPERVISOR};
use crate::past::{BackupLoader, SETUP_CLIENT};
use crate::read::Read;
use crate::runner::Runner;
use crate::{Checked, MS, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use std::collections::{BTreeMap, BTreeSet};

/// A call or background task that has asked for this many retries is stuck.
pub(crate) const MAX_RETRIES: usize = 50;

/// A task that waits for its run. A connection has at most a window of them.
struct Queued {
    task: Task,
    /// `None` for a query or an early task.
    delivery: Option<usize>,
    client: Client,
    connection: Option<u64>,
    run_at: u64,
    /// What it has yet to read, the last first, and whether it waits for that one's data.
    reads: Vec<Read>,
    is_reading: bool,
    /// Why a read has failed.
    error: Option<String>,
}

#[derive(Clone, Default)]
struct Supervisor {
    connect_at: u64,
    ping_at: u64,
    /// What it has declared on its connection.
    declared: Vec<String>,
}

pub(crate) struct Supervisors<'a> {
    grid: &'a Grid,
    choice: Choice,
    pub(crate) faults: Faults,
    pub(crate) runner: Runner,
    /// Only a run from a backup has one.
    pub(crate) loader: Option<BackupLoader>,
    supervisors: Vec<Supervisor>,
    queue: Vec<Queued>,
    /// When each slow delivery runs.
    slow: BTreeMap<usize, u64>,
    /// The ids of the calls that have been put off once, since an early run may yet end them.
    put_off: BTreeSet<String>,
}

impl<'a> Supervisors<'a> {
    pub(crate) fn new(plan: &Plan, grid: &'a Grid) -> Result<Self, PlanError> {
        Ok(Self {
            grid,
            choice: Choice::seed(plan.seed).on("supervisors"),
            faults: Faults::new(plan)?,
            runner: Runner::new(plan),
            loader: None,
            supervisors: vec![Supervisor::default(); plan.hosts.into()],
            queue: Vec::new(),
            slow: BTreeMap::new(),
            put_off: BTreeSet::new(),
        })
    }

    pub(crate) fn disconnect(&mut self, network: &mut Network, host: Host, until: u64) {
        network.close(Client {
            host,
            number: SUPERVISOR,
        });
        self.supervisors[host.index()].connect_at = until;
    }

    /// Connects to the servers that run, pings them, and tells them of changed `declarations`.
    pub(crate) fn keep_alive(
        &mut self,
        network: &mut Network,
        history: &mut History,
        declarations: &[String],
    ) {
        for (host, supervisor) in (0..).map(Host).zip(&mut self.supervisors) {
            let client = Client {
                host,
                number: SUPERVISOR,
            };
            if network.connection(client).is_some() {
                if history.clock() >= supervisor.ping_at {
                    supervisor.ping_at = history.clock() + SECOND;
                    match history.calendar.tell(host, history.clock()) {
                        Some(date) => network.send(client, format!("ping\tping\t{}", date / MS)),
                        None => network.send(client, "ping\tping"),
                    }
                }
            } else if network.admits(host) && history.now >= supervisor.connect_at {
                supervisor.connect_at = history.now + 50 * MS;
                let window = if self.choice.on("window").chance(200) {
                    2
                } else {
                    64
                };
                network.send(
                    client,
                    format!("work\twork\t{window}\t{}", self.grid.kinds.join("\t")),
                );
                supervisor.declared.clear();
            }
            if network.connection(client).is_some() && supervisor.declared != declarations {
                supervisor.declared = declarations.into();
                for declaration in declarations {
                    network.send(client, declaration);
                }
            }
        }
    }

    pub(crate) fn receive(
        &mut self,
        client: Client,
        message: &str,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        if client.number == BACKGROUND_TASKS {
            return self
                .runner
                .receive(message, history, application, &mut self.faults);
        }
        if client == SETUP_CLIENT {
            return Ok(());
        }
        if let Some(mut task) = Task::parse(message) {
            if let Some(loader) = &mut self.loader {
                if let Some(answer) = loader.intercept(&task, history, application)? {
                    if network.connection(client).is_some() {
                        network.send(client, answer);
                    }
                    return Ok(());
                }
                loader.adapt(&mut task, &history.past);
            }
            return self.take(task, client, network, history, application);
        }
        match fields(message) {
            ["work" | "ping" | "declare" | "next", "ok", _] | ["next", "unavailable", _] => {}
            ["work" | "ping" | "declare", "unavailable", _] => network.close(client),
            ["data", task, result] => {
                let connection = network.connection(client);
                let has_asked = |queued: &&mut Queued| {
                    queued.connection == connection && task.parse() == Ok(queued.task.number)
                };
                if let Some(queued) = self.queue.iter_mut().find(has_asked) {
                    queued.receive_data(result, history);
                }
            }
            ["when", question, schedule] => {
                let date = next_date(schedule).map(|date| (date / MS).to_string());
                let date = date.unwrap_or_default();
                if network.connection(client).is_some() {
                    network.send(client, format!("next\tnext\t{question}\t{date}"));
                }
            }
            _ => {
                let text = format!("a supervisor got {message:?}: expected a task");
                return violated("protocol", text);
            }
        }
        Ok(())
    }

    fn take(
        &mut self,
        task: Task,
        client: Client,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        if let Origin::BackgroundTask(offer) = task.origin.clone() {
            self.runner.offer(
                client.host,
                task,
                offer,
                history,
                &mut self.faults,
                application.is_traceable(),
            );
            return Ok(());
        }
        let mut delay = 0;
        let delivery = if task.origin == Origin::Query {
            None
        } else if task.place == Place::Early {
            delay = self.admit_early(&task, history, application)?;
            None
        } else if let Some(delivery) = history.find(&task)? {
            Some(delivery)
        } else if self.may_end_without_run(&task, history, application.is_traceable()) {
            if network.connection(client).is_some() {
                network.send(client, Answer::Again("not yet".into()).encode(&task));
            }
            return Ok(());
        } else {
            application.catch_up(history, task.entity(), &task.state, Some(&task.id))?;
            delay = self.plan_purge(&task, history, application);
            Some(self.admit(&task, history)?)
        };
        if application.is_traceable() && application.may_run_ahead(&task, history) {
            // So that calls queue up behind it, or overtake an early one.
            let choice = self.choice.on("duration").on(&task.id);
            delay += u64::from(choice.on("long").chance(500)) * choice.below(100 * MS);
        }
        let usual = self.setup_ends_at(history.now).max(history.now)
            + delay
            + self.choice.on(&task.call.encode()).below(10 * MS);
        let slow = delivery.and_then(|delivery| self.slow.get(&delivery));
        self.queue.push(Queued {
            reads: application.reads(&task),
            is_reading: false,
            error: None,
            task,
            delivery,
            client,
            connection: network.connection(client),
            run_at: slow.map_or(usual, |slow| usual.max(*slow)),
        });
        Ok(())
    }

    /// Returns when the past is in place, so that handlers may run.
    pub(crate) fn setup_ends_at(&self, now: u64) -> u64 {
        self.loader
            .as_ref()
            .map_or(0, |loader| loader.setup_ends_at(now))
    }

    /// Records the first task of a call, and decides whether it is slow.
    fn admit(&mut self, task: &Task, history: &mut History) -> Checked<usize> {
        let delivery = history.deliver(task)?;
        history.rounds.observe(&task.origin);
        self.faults.draw_for_handler(&task.call.target);
        let is_open = history.now >= self.setup_ends_at(history.now);
        if is_open && self.faults.is_slow(&task.call.target, history.now) {
            self.slow.insert(delivery, history.now + SLOW_RUN);
            history.record(Entry::Fault(format!("{} is slow", task.call)));
        }
        Ok(delivery)
    }

    /// Runs the tasks that are due, and sends their reads or answers.
    pub(crate) fn run_due(
        &mut self,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        loop {
            self.queue.retain(|queued| {
                queued.connection.is_some()
                    && queued.connection == network.connection(queued.client)
            });
            let is_due = |queued: &Queued| queued.run_at <= history.now && !queued.is_reading;
            let Some(index) = self.queue.iter().position(is_due) else {
                return self.runner.work(network, history, application);
            };
            let queued = &mut self.queue[index];
            if let Some(read) = queued.reads.last() {
                queued.is_reading = true;
                network.send(
                    queued.client,
                    format!("read\t{}\t{read}", queued.task.number),
                );
                continue;
            }
            let queued = self.queue.remove(index);
            match queued.delivery {
                Some(delivery) => self.run_call(queued, delivery, network, history, application)?,
                None if queued.task.place == Place::Early => {
                    let answer = self.run_early(&queued, history, application)?;
                    network.send(queued.client, answer.encode(&queued.task));
                }
                None => self.run_query(&queued, network, history, application)?,
            }
        }
    }

    fn run_query(
        &self,
        queued: &Queued,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        let task = &queued.task;
        history.rollout.begin_query(&task.call);
        let answer = queued.answer(0, history, application);
        history.record(Entry::Query(task.clone().into(), answer.clone().ok()));
        let answer = answer?;
        for effect in answer.effects() {
            self.check_effect(task, effect, application)?;
        }
        network.send(queued.client, answer.encode(task));
        Ok(())
    }

    fn run_call(
        &mut self,
        mut queued: Queued,
        delivery: usize,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        let runs = &history.deliveries[delivery].runs;
        let first_result = runs.iter().position(Run::may_commit);
        let repeats = runs.is_empty() && self.faults.has(Fault::Repeat, &queued.task.call.target);
        let races = application.is_traceable();
        let further = std::mem::take(&mut queued.task.further);
        if repeats && !races {
            self.run(&queued, delivery, history, application)?
                .is_discarded = true;
        }
        if races || first_result.is_none() {
            queued.task.further = ahead::followers(further, delivery, history, races);
        }
        let run = self.run(&queued, delivery, history, application)?;
        let message = match first_result {
            // Nothing would tell which result the servers commit, so the first always wins.
            Some(first) if !races => {
                run.is_discarded = true;
                history.deliveries[delivery].runs[first]
                    .answer
                    .encode(&queued.task)
            }
            _ => self.run_batch(&queued.task, delivery, history, application)?,
        };
        network.send(queued.client, message);
        if repeats && races {
            self.disconnect(network, queued.client.host, history.now);
        }
        Ok(())
    }

    fn run<'h>(
        &mut self,
        queued: &Queued,
        index: usize,
        history: &'h mut History,
        application: &mut dyn Application,
    ) -> Checked<&'h mut Run> {
        let task = &queued.task;
        let at = history.clock();
        let attempt = history.deliveries[index].runs.len();
        history.rollout.begin_run(&task.call, attempt);
        history.record(Entry::Run {
            delivery: index,
            run: attempt,
        });
        let mut answer = match end_schedule(history, &history.deliveries[index]) {
            Some(answer) => {
                history.counts.hit(DROPPED_TIMER);
                answer
            }
            None => queued.answer(attempt, history, application)?,
        };
        let failures = history.deliveries[index].failures();
        let verdict = match &mut answer {
            Answer::Done(effects) => self.prepare(task, attempt, effects, history, application),
            Answer::Again(reason) if failures + 1 >= MAX_RETRIES => violated(
                "stuck",
                format!(
                    "{} can't run: {reason} (still after {MAX_RETRIES} attempts)",
                    task.call.brief()
                ),
            ),
            Answer::Again(_) => {
                history.progress_at = history.now;
                Ok(())
            }
            Answer::Crashed => Ok(()),
        };
        let runs = &mut history.deliveries[index].runs;
        runs.push(Run::new(at, task, answer));
        verdict.map(|()| &mut runs[attempt])
    }

    /// Makes the effects of a run fit for the servers, and checks them.
    fn prepare(
        &self,
        task: &Task,
        attempt: usize,
        effects: &mut Vec<Effect>,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        if let Some(loader) = &self.loader {
            loader.translate(task.entity(), effects, &mut history.past, application);
        }
        let today = history.date();
        if history.rounds.limit(task, attempt == 0, effects, today) {
            history.counts.hit(DROPPED_TIMER);
        }
        history.calendar.is_needed |= effects.iter().any(
            |effect| matches!(effect, Effect::Timer { due, .. } if !matches!(due, Due::After(_))),
        );
        effects
            .iter()
            .try_for_each(|effect| self.check_effect(task, effect, application))
    }

    fn check_effect(
        &self,
        task: &Task,
        effect: &Effect,
        application: &mut dyn Application,
    ) -> Checked {
        let kind = &task.entity().kind;
        if let Effect::Return(reply) = effect
            && reply.code == "failed"
            && !application.may_fail()
        {
            return match application.explain_exception() {
                Some(violation) => Err(violation),
                None => violated(
                    "no-exception",
                    format!("{} failed: {}", task.call, reply.value),
                ),
            };
        }
        if let Effect::Ask { route, .. } = effect
            && !self.grid.has_route(kind, route)
        {
            return violated(
                "routes",
                format!(
                    "{kind} has no route {route:?}: pass a grid file that declares it with --grid"
                ),
            );
        }
        if let Effect::Timer {
            due: Due::Every(schedule),
            ..
        } = effect
            && let Err(error) = schedule.next(schedule.from)
        {
            return violated("schedules", format!("{}: {error}", task.call));
        }
        if let Effect::Send { call, .. } | Effect::PendingRequest(PendingRequest { call, .. }) =
            effect
            && !self.grid.kinds.contains(&call.target.entity.kind)
            && !self.grid.has_route(kind, &call.target.entity.kind)
        {
            return violated(
                "routes",
                format!(
                    "{kind} sends {call}, but the application has no such type or task: import it by name in the main file"
                ),
            );
        }
        Ok(())
    }
}

impl Queued {
    fn receive_data(&mut self, result: &str, history: &mut History) {
        self.is_reading = false;
        match (fields(result), self.reads.pop()) {
            (["ok", data], Some(read)) => history.readings.push(Reading {
                task: self.task.clone(),
                read,
                data: data.into(),
            }),
            ([_, reason], _) => {
                self.reads.clear();
                self.error = Some(reason.into());
            }
        }
    }

    fn answer(
        &self,
        attempt: usize,
        history: &History,
        application: &mut dyn Application,
    ) -> Checked<Answer> {
        match &self.error {
            Some(reason) => Ok(Answer::Again(reason.clone())),
            None => application.run(&self.task, attempt, history),
        }
    }
}

/// Answers the fields `RULE ZONE DATE AFTER` of a `when`.
fn next_date(question: &str) -> Option<u64> {
    let [rule, zone, from, after] = fields(question);
    let schedule = Schedule::new(rule, zone, millis(from)?);
    schedule.next(millis(after)?).ok()
}
