//! The simulated supervisors, one beside each server. They take tasks from their server, run the
//! application's handlers, and delay or repeat those runs on purpose.

use crate::application::Application;
use crate::directive::Directive;
use crate::grid::{Grid, REPEATS, SLOW};
use crate::history::{Entry, History, Run};
use crate::message::{Address, Answer, Effect, Origin, Target, Task, fields};
use crate::network::{Network, SUPERVISOR};
use crate::{Checked, HOUR, MS, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

/// How long a slow handler takes, not counting the time that is skipped meanwhile.
const SLOW_RUN: u64 = 800 * MS;
/// The maximum number of slow calls in a run.
const MAX_SLOW_CALLS: usize = 6;
/// A call that has asked for this many retries is stuck.
const MAX_RETRIES: usize = 50;
/// How many calls of an entity may set timers after the last call from any client. Later timers are
/// dropped, so that an application with a periodic timer comes to rest.
const MAX_TIMER_ROUNDS: u32 = 50;
/// Longer timers are dropped.
const MAX_TIMER: u64 = 10 * 366 * 24 * HOUR;
/// The name under which dropped timers are counted.
pub(crate) const DROPPED_TIMER: &str = "dropped a timer";

/// A task that waits for its run. A connection has at most a window of them.
struct Queued {
    task: Task,
    delivery: usize,
    client: Client,
    connection: Option<u64>,
    run_at: u64,
}

#[derive(Clone, Default)]
struct Supervisor {
    connect_at: u64,
    ping_at: u64,
}

pub(crate) struct Supervisors<'a> {
    grid: &'a Grid,
    choice: Choice,
    repeat_rate: u32,
    slow_rate: u32,
    /// The `Repeat` and `Slow` directives in force: the plan's, and those drawn at the two rates.
    pub(crate) handler_faults: BTreeSet<Directive>,
    supervisors: Vec<Supervisor>,
    queue: Vec<Queued>,
    /// When each slow delivery runs.
    slow: BTreeMap<usize, u64>,
    /// When timers should overtake a slow handler.
    pub(crate) overtake_at: Option<u64>,
    timer_rounds: BTreeMap<Address, u32>,
}

impl<'a> Supervisors<'a> {
    pub(crate) fn new(plan: &Plan, grid: &'a Grid) -> Result<Self, PlanError> {
        Ok(Self {
            grid,
            choice: Choice::seed(plan.seed).on("supervisors"),
            repeat_rate: REPEATS.get(plan)?,
            slow_rate: SLOW.get(plan)?,
            handler_faults: BTreeSet::new(),
            supervisors: vec![Supervisor::default(); plan.hosts.into()],
            queue: Vec::new(),
            slow: BTreeMap::new(),
            overtake_at: None,
            timer_rounds: BTreeMap::new(),
        })
    }

    pub(crate) fn disconnect(&mut self, network: &mut Network, host: Host, until: u64) {
        network.close(Client {
            host,
            number: SUPERVISOR,
        });
        self.supervisors[host.index()].connect_at = until;
    }

    /// Connects to the servers that run, and pings them.
    pub(crate) fn keep_alive(&mut self, network: &mut Network, history: &History) {
        for (host, supervisor) in (0..).map(Host).zip(&mut self.supervisors) {
            let client = Client {
                host,
                number: SUPERVISOR,
            };
            if network.connection(client).is_some() {
                if history.clock() >= supervisor.ping_at {
                    supervisor.ping_at = history.clock() + SECOND;
                    network.send(client, "ping\tping");
                }
            } else if network.is_running(host) && history.now >= supervisor.connect_at {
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
        let Some(task) = Task::parse(message) else {
            match fields(message) {
                ["work" | "ping", "ok", _] => {}
                ["work" | "ping", "unavailable", _] => network.close(client),
                _ => {
                    return violated(
                        "protocol",
                        format!("a supervisor got {message:?}: expected a task"),
                    );
                }
            }
            return Ok(());
        };
        let delivery = match history.find(&task)? {
            Some(delivery) => delivery,
            None => {
                application.settle(history, task.entity(), &task.state)?;
                self.admit(&task, history)?
            }
        };
        let usual = history.now + self.choice.on(&task.call.encode()).below(10 * MS);
        let run_at = self
            .slow
            .get(&delivery)
            .map_or(usual, |slow| usual.max(*slow));
        self.queue.push(Queued {
            task,
            delivery,
            client,
            connection: network.connection(client),
            run_at,
        });
        Ok(())
    }

    /// Records the first task of a call, and decides whether it is slow.
    fn admit(&mut self, task: &Task, history: &mut History) -> Checked<usize> {
        let delivery = history.deliver(task)?;
        if task.origin == Origin::Client {
            self.timer_rounds.clear();
        }
        let target = &task.call.target;
        self.draw_faults(target);
        if self.slow.len() < MAX_SLOW_CALLS
            && self
                .handler_faults
                .contains(&Directive::Slow(target.clone()))
        {
            self.slow.insert(delivery, history.now + SLOW_RUN);
            self.overtake_at.get_or_insert(history.now + SLOW_RUN / 4);
            history.record(Entry::Fault(format!("{} is slow", task.call)));
        }
        Ok(delivery)
    }

    /// The draw depends only on the seed and the handler, so a plan that lists the drawn faults
    /// has the same run, and a shrinker can remove them one by one.
    fn draw_faults(&mut self, target: &Target) {
        let choice = self.choice.on(&target.encode());
        if choice.on("repeat").chance(self.repeat_rate) {
            self.handler_faults
                .insert(Directive::Repeat(target.clone()));
        }
        if choice.on("slow").chance(self.slow_rate) {
            self.handler_faults.insert(Directive::Slow(target.clone()));
        }
    }

    /// Runs the tasks that are due, and sends their answers.
    pub(crate) fn run_due(
        &mut self,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        while let Some(index) = self
            .queue
            .iter()
            .position(|queued| queued.run_at <= history.now)
        {
            let queued = self.queue.remove(index);
            if queued.connection.is_none() || queued.connection != network.connection(queued.client)
            {
                continue;
            }
            let runs = &history.deliveries[queued.delivery].runs;
            let first_result = runs.iter().position(Run::may_commit);
            let repeats = runs.is_empty()
                && self
                    .handler_faults
                    .contains(&Directive::Repeat(queued.task.call.target.clone()));
            let races = application.is_traceable();
            if repeats && !races {
                self.run(&queued, history, application)?.is_discarded = true;
            }
            let run = self.run(&queued, history, application)?;
            let answer = match first_result {
                // Nothing would tell which result the servers commit, so the first always wins.
                Some(first) if !races => {
                    run.is_discarded = true;
                    &history.deliveries[queued.delivery].runs[first].answer
                }
                _ => &run.answer,
            };
            network.send(queued.client, answer.encode(queued.task.number));
            if repeats && races {
                self.disconnect(network, queued.client.host, history.now);
            }
        }
        Ok(())
    }

    fn run<'h>(
        &mut self,
        queued: &Queued,
        history: &'h mut History,
        application: &mut dyn Application,
    ) -> Checked<&'h mut Run> {
        let (task, at) = (&queued.task, history.clock());
        let attempt = history.deliveries[queued.delivery].runs.len();
        history.record(Entry::Run {
            delivery: queued.delivery,
            run: attempt,
        });
        let mut answer = application.run(task, attempt)?;
        let delivery = &mut history.deliveries[queued.delivery];
        let verdict = match &mut answer {
            Answer::Done(effects) => {
                self.limit_timers(task, attempt, effects, &mut history.counts);
                effects
                    .iter()
                    .try_for_each(|effect| self.check_effect(task, effect, application))
            }
            Answer::Again(reason) if delivery.failures() + 1 >= MAX_RETRIES => violated(
                "stuck",
                format!(
                    "{} still can't run after {MAX_RETRIES} attempts: {reason}",
                    task.call
                ),
            ),
            Answer::Again(_) => {
                history.progress_at = history.now;
                Ok(())
            }
            Answer::Crashed => Ok(()),
        };
        delivery.runs.push(Run {
            at,
            state: task.state.clone(),
            answer,
            is_discarded: false,
        });
        verdict.map(|()| &mut delivery.runs[attempt])
    }

    fn limit_timers(
        &mut self,
        task: &Task,
        attempt: usize,
        effects: &mut [Effect],
        counts: &mut Sometimes,
    ) {
        if !effects
            .iter()
            .any(|effect| matches!(effect, Effect::Timer { .. }))
        {
            return;
        }
        let rounds = self.timer_rounds.entry(task.entity().clone()).or_default();
        *rounds += u32::from(attempt == 0);
        for effect in effects {
            if let Effect::Timer { name, delay, .. } = effect
                && (*rounds > MAX_TIMER_ROUNDS || *delay > MAX_TIMER)
            {
                *effect = Effect::Cancel(std::mem::take(name));
                counts.hit(DROPPED_TIMER);
            }
        }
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
        if let Effect::Send { call, .. } = effect
            && !self.grid.kinds.contains(&call.target.entity.kind)
            && !self.grid.has_route(kind, &call.target.entity.kind)
        {
            return violated(
                "routes",
                format!("{kind} sends {call}, but the application has no such type"),
            );
        }
        Ok(())
    }
}
