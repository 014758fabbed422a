//! Runs [`BackgroundTasks`] against a model of its workers and of a grid. A background task's
//! arguments say what it does.

use super::leases::MAX_BACKLOG;
use super::*;
use chatroom_entity_protocol::job::{Ending, Held, Tickets};
use chatroom_entity_protocol::limits::LEASE;
use chatroom_entity_protocol::{Inbound, Operation, Request, Syntax};
use std::collections::VecDeque;
use std::mem;

const STEP: Duration = Duration::from_millis(50);
const LOAD_TIME: Duration = Duration::from_millis(200);
const SERVERS: usize = 3;
const TIMEOUT_SECONDS: u64 = 100;

struct Run {
    action: String,
    ends: Duration,
}

#[derive(Default)]
struct Process {
    /// When it says `hello`.
    loaded: Option<Duration>,
    deadline: Option<Duration>,
    runs: BTreeMap<TaskId, Run>,
    lines: VecDeque<String>,
    owes_pong: bool,
}

#[derive(Default)]
struct BackgroundTask {
    function: &'static str,
    script: String,
    attempts: u64,
    crashes: u64,
    ticket: u64,
    lease: Option<Duration>,
    is_cancelled: bool,
    events: Vec<String>,
    /// The code with which each attempt has ended.
    ends: Vec<String>,
    is_over: bool,
}

#[derive(Default)]
struct Model {
    now: Duration,
    is_broken: bool,
    /// The servers that take no request, and those whose replies are lost.
    down: BTreeSet<usize>,
    mute: BTreeSet<usize>,
    starts: Vec<Source>,
    processes: BTreeMap<WorkerId, Process>,
    background_tasks: Vec<BackgroundTask>,
    last_ticket: u64,
    holds: usize,
    replies: Vec<(u64, String)>,
}

impl Workers for Model {
    fn start(&mut self, worker: WorkerId, source: Source) {
        self.starts.push(source);
        self.processes.entry(worker).or_default().loaded = Some(self.now + LOAD_TIME);
    }

    fn end(&mut self, worker: WorkerId) {
        assert!(self.processes.remove(&worker).unwrap().runs.is_empty());
    }

    fn kill(&mut self, worker: WorkerId) {
        self.processes.remove(&worker).unwrap();
    }

    fn tell_worker(&mut self, worker: WorkerId, message: ToWorker<'_>) {
        let process = self.processes.get_mut(&worker).unwrap();
        let runs = &mut process.runs;
        match message {
            ToWorker::Task(Assignment { id, task }) => {
                let script = Task::parse(task).unwrap().invocation.arguments;
                let (action, seconds) = script.split_once(' ').unwrap();
                let ends = self.now + Duration::from_secs(seconds.parse().unwrap());
                let action = action.to_owned();
                runs.insert(id, Run { action, ends });
            }
            ToWorker::Cancel(id) => {
                if let Some(run) = runs
                    .get_mut(&id)
                    .filter(|run| !["cling", "block"].contains(&&*run.action))
                {
                    run.ends = self.now;
                }
            }
            ToWorker::Ping => process.owes_pong = true,
            ToWorker::Data(_) => panic!("{message}"),
        }
    }
}

impl Io for Model {
    fn ask(&mut self, route: usize, request: &str) {
        let server = route % SERVERS;
        let Ok(Inbound::Request { tag, request }) = Inbound::parse(request.as_bytes()) else {
            panic!("{request}");
        };
        let Ok(Request::Entity { operation, .. }) = request.unwrap().parse(Syntax::V3) else {
            panic!("expected a valid request to an entity");
        };
        if !self.down.contains(&server) {
            let result = self.apply(operation);
            if !self.mute.contains(&server) {
                self.replies.push((tag.parse().unwrap(), result));
            }
        }
    }

    fn set_deadline(&mut self, worker: WorkerId, deadline: Option<Duration>) {
        self.processes.get_mut(&worker).unwrap().deadline = deadline;
    }
}

impl Model {
    fn background_task(&mut self, ticket: u64) -> Option<&mut BackgroundTask> {
        let mut background_tasks = self.background_tasks.iter_mut();
        background_tasks
            .find(|background_task| background_task.ticket == ticket && !background_task.is_over)
    }

    fn apply(&mut self, operation: Operation<'_>) -> String {
        let now = self.now;
        let mut tickets = Vec::new();
        if let Operation::Hold(hold) = operation {
            self.holds += 1;
            tickets.extend(hold.tickets.numbers());
            for ticket in &tickets {
                if let Some(background_task) = self.background_task(*ticket) {
                    background_task.lease = Some(now + LEASE);
                }
            }
        } else if let Operation::Emit(lease, progress) = operation {
            tickets.push(lease.ticket.number);
            let events = &mut self.background_task(lease.ticket.number).unwrap().events;
            assert!(progress.earlier <= events.len() as u64);
            if progress.earlier == events.len() as u64 {
                events.extend(progress.events.split('\t').map(str::to_owned));
            }
        } else if let Operation::End(lease, ending) = operation {
            self.end_attempt(lease.ticket.number, ending);
        }
        let [running, cancelled] = [false, true].map(|is_cancelled| {
            let is_so =
                |background_task: &mut BackgroundTask| background_task.is_cancelled == is_cancelled;
            let tickets = tickets.iter().copied();
            Tickets::encode(
                tickets.filter(|ticket| self.background_task(*ticket).is_some_and(is_so)),
            )
        });
        let held = Held {
            running: Tickets::parse(&running).unwrap(),
            cancelled: Tickets::parse(&cancelled).unwrap(),
        };
        held.encode()
    }

    fn end_attempt(&mut self, ticket: u64, ending: Ending<'_>) {
        self.last_ticket += 1;
        let next = self.last_ticket;
        let Some(background_task) = self.background_task(ticket) else {
            return;
        };
        let code = ending.to_string().split('\t').next().unwrap().to_owned();
        background_task.attempts -= u64::from(code != "again");
        background_task.crashes += u64::from(code == "crashed");
        background_task.is_over =
            background_task.attempts == 0 || background_task.is_cancelled || code == "ok";
        background_task.ends.push(code);
        background_task.ticket = next;
        background_task.lease = None;
    }

    /// Lets the processes work, and returns those that have exited.
    fn work(&mut self) -> Vec<WorkerId> {
        let mut exited = Vec::new();
        for (id, process) in &mut self.processes {
            if process.loaded.take_if(|time| *time <= self.now).is_some() {
                if self.is_broken {
                    exited.push(*id);
                } else {
                    let greeting = ["manifest\t{}", "hello\t1\tT"];
                    process.lines.extend(greeting.map(str::to_owned));
                }
            }
            let blocks = |run: &Run| run.action == "block" && run.ends > self.now;
            if process.runs.values().any(blocks) {
                continue;
            }
            if mem::take(&mut process.owes_pong) {
                process.lines.push_back("pong".into());
            }
            let runs = mem::take(&mut process.runs).into_iter();
            let (ended, running) = runs.partition(|(_, run)| run.ends <= self.now);
            process.runs = running;
            for (task, run) in ended {
                if run.action == "exit" {
                    exited.push(*id);
                    continue;
                }
                if run.action == "emit" {
                    let lines = events().map(|event| format!("emit\t{task}\t{event}"));
                    process.lines.extend(lines);
                }
                let code = if run.action == "mistype" {
                    "invalid"
                } else {
                    "ok"
                };
                let done = format!("done\t{task}\treturn\t{code}\tnull");
                process.lines.push_back(done);
            }
            assert!(process.runs.is_empty() || process.deadline > Some(self.now));
        }
        exited
    }

    fn running(&self) -> usize {
        self.processes.values().map(|each| each.runs.len()).sum()
    }
}

fn events() -> impl Iterator<Item = String> {
    (0..300).map(|number| format!("{number:010000}"))
}

#[derive(Default)]
struct World {
    background_tasks: BackgroundTasks,
    model: Model,
}

impl World {
    fn new() -> Self {
        Self {
            background_tasks: BackgroundTasks::new("me".into()),
            model: Model::default(),
        }
    }

    fn start(&mut self, function: &'static str, attempts: u64, script: &str) {
        self.model.last_ticket += 1;
        self.model.background_tasks.push(BackgroundTask {
            function,
            script: script.into(),
            attempts,
            ticket: self.model.last_ticket,
            ..BackgroundTask::default()
        });
    }

    /// Declares the function `f`.
    fn deploy(&mut self, attempts: u64) {
        let timeout = TIMEOUT_SECONDS * 1_000;
        let options =
            format!(r#""attempts":{attempts},"timeout":{timeout},"backoff":0,"concurrency":100"#);
        let manifest = Manifest::parse(&format!(r#"{{"tasks":{{"f":{{{options}}}}}}}"#));
        self.background_tasks.deploy(&manifest.unwrap(), false);
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            // A server may repeat an offer that is already held.
            for background_task in self
                .model
                .background_tasks
                .iter()
                .filter(|background_task| !background_task.is_over)
            {
                let name = background_task.function;
                let timeout = TIMEOUT_SECONDS * 1_000;
                let number = 1 + background_task
                    .ends
                    .iter()
                    .filter(|code| *code != "again")
                    .count();
                let call = format!("task\t{name}\t{}\t\t\t\t\t\t", background_task.script);
                self.background_tasks.handle_offer(&format!(
                    "task-{name}\t{name}\tid\t0\t{}\t{call}\t1\t{}\t{number}\t{timeout}\tann",
                    background_task.crashes, background_task.ticket
                ));
            }
            for _ in 0..1_000 / STEP.as_millis() {
                self.step();
            }
        }
    }

    fn step(&mut self) {
        let Self {
            background_tasks,
            model,
        } = self;
        background_tasks.tick(model);
        model.now += STEP;
        background_tasks.set_time(model.now);
        for id in model.work() {
            background_tasks.handle_failure(model, id, "exited");
        }
        for id in model.processes.keys().copied().collect::<Vec<_>>() {
            while !background_tasks.is_congested(id)
                && let Some(line) = model.processes.get_mut(&id).unwrap().lines.pop_front()
            {
                background_tasks.handle_message(model, id, &line);
            }
        }
        for (tag, result) in mem::take(&mut model.replies) {
            background_tasks.handle_reply(model, tag, &result);
        }
        let leased = model
            .background_tasks
            .iter()
            .filter(|background_task| background_task.lease > Some(model.now));
        assert!(model.running() <= leased.count(), "a run has no lease");
    }

    /// Returns how the attempts of each background task have ended.
    fn ends(&self) -> Vec<String> {
        self.model
            .background_tasks
            .iter()
            .map(|background_task| background_task.ends.join(" "))
            .collect()
    }
}

#[test]
fn a_mistyped_result_ends_as_invalid() {
    let mut world = World::new();
    world.start("f", 1, "mistype 1");
    world.run(4);
    assert_eq!(world.ends(), ["invalid"]);
}

#[test]
fn each_function_has_one_worker_and_one_hold_a_second_until_it_is_idle() {
    let mut world = World::new();
    for function in ["f", "g"].repeat(20) {
        world.start(function, 1, "wait 50");
    }
    world.run(50);
    assert_eq!((world.model.running(), world.model.holds), (40, 2 * 50));
    world.run(1);
    assert_eq!(world.ends(), ["ok"; 40]);
    assert!(world.background_tasks.is_idle());
    assert_eq!(world.model.processes.len(), 2);
    world.run(IDLE_TIMEOUT.as_secs());
    assert_eq!(
        (world.model.processes.len(), world.model.starts.len()),
        (0, 2)
    );
}

#[test]
fn an_attempt_survives_while_any_server_answers() {
    let mut world = World::new();
    world.start("f", 1, "wait 60");
    world.run(1);
    for down in [[0, 1], [2, 0], [1, 2]] {
        world.model.down = down.into();
        world.run(25);
    }
    assert_eq!(world.ends(), ["ok"]);
}

#[test]
fn without_servers_an_attempt_ends_before_its_lease_and_a_result_is_kept() {
    let mut world = World::new();
    world.start("f", 1, "cling 60");
    world.start("g", 1, "wait 60");
    world.start("h", 1, "wait 5");
    world.run(2);
    world.model.down = (0..SERVERS).collect();
    world.run(10);
    assert_eq!(world.model.running(), 2);
    world.run(30);
    world.model.down.clear();
    world.run(4);
    assert_eq!(world.ends(), ["failed", "failed", "ok"]);
}

#[test]
fn a_result_after_a_cancel_or_a_timeout_does_not_count() {
    let mut world = World::new();
    world.start("f", 2, "wait 999");
    world.start("f", 2, "wait 999");
    world.run(2);
    world.model.background_tasks[0].is_cancelled = true;
    world.run(TIMEOUT_SECONDS - 2);
    assert_eq!(world.ends(), ["cancelled", ""]);
    world.run(TIMEOUT_SECONDS + 3);
    assert_eq!(world.ends(), ["cancelled", "timeout timeout"]);
    assert_eq!(world.model.starts.len(), 1);
}

#[test]
fn an_attempt_that_ignores_its_cancel_is_killed_after_its_neighbours() {
    let mut world = World::new();
    world.start("f", 1, "cling 999");
    world.start("f", 1, "wait 30");
    world.run(1);
    world.model.background_tasks[0].is_cancelled = true;
    world.run(5);
    world.start("f", 1, "wait 60");
    world.run(20);
    assert_eq!(world.ends(), ["", "", ""]);
    world.run(6);
    assert_eq!(world.ends(), ["cancelled", "ok", ""]);
    assert_eq!(world.model.running(), 1);
}

#[test]
fn a_poisonous_background_task_costs_its_neighbours_one_attempt() {
    let mut world = World::new();
    world.start("f", 5, "exit 1");
    for _ in 0..20 {
        world.start("f", 2, "wait 3");
    }
    for _ in 0..30 {
        world.run(1);
        assert!(world.model.running() == 21 || world.model.processes.len() <= MAX_ALONE);
    }
    assert_eq!(world.ends()[0], ["crashed"; 5].join(" "));
    assert_eq!(world.ends()[1..], ["crashed ok"; 20]);
    assert!(world.model.processes.is_empty());
}

#[test]
fn a_background_task_that_misbehaves_costs_those_beside_it_one_attempt_and_later_ones_nothing() {
    for (action, last_code) in [
        ("block", "timeout"),
        ("cling", "timeout"),
        ("exit", "crashed"),
    ] {
        // These end within the grace after their timeout, just after it, and never.
        for seconds in [TIMEOUT_SECONDS + 1, TIMEOUT_SECONDS + 3, 999] {
            let mut world = World::new();
            world.deploy(2);
            let seconds = if action == "exit" { 1 } else { seconds };
            world.start("f", 2, &format!("{action} {seconds}"));
            world.start("f", 2, "wait 3");
            world.run(2);
            world.start("f", 2, "wait 1");
            world.run(GRACE.as_secs() + 2);
            assert_eq!(world.ends()[2], "ok", "{action} {seconds}");
            world.run(2 * TIMEOUT_SECONDS + 10);
            let ends = world.ends();
            assert!(ends[0].ends_with(last_code), "{action} {seconds}: {ends:?}");
            assert!(ends[1].ends_with("ok"), "{action} {seconds}: {ends:?}");
        }
    }
}

#[test]
fn workers_stay_few_however_long_cancelled_attempts_go_on() {
    for action in ["cling", "block"] {
        for seconds in [4, 7, 30, 999] {
            let mut world = World::new();
            for _ in 0..2 * MAX_SHARED {
                world.start("f", 1, "wait 60");
                world.start("f", 1, &format!("{action} {seconds}"));
                world.run(1);
                world
                    .model
                    .background_tasks
                    .last_mut()
                    .unwrap()
                    .is_cancelled = true;
                world.run(4);
                let limit = if seconds < 5 { 1 } else { MAX_SHARED };
                assert!(world.model.processes.len() <= limit, "{action} {seconds}");
            }
            world.run(2 * TIMEOUT_SECONDS);
            assert!(world.background_tasks.is_idle(), "{action} {seconds}");
            assert!(world.model.processes.is_empty(), "{action} {seconds}");
        }
    }
}

#[test]
fn a_deploy_lets_attempts_finish_in_their_worker() {
    let mut world = World::new();
    world.start("f", 1, "wait 10");
    world.run(1);
    world.background_tasks.deploy(&Manifest::default(), true);
    world.start("f", 1, "wait 1");
    world.run(11);
    assert_eq!(world.ends(), ["ok", "ok"]);
    assert_eq!(world.model.starts, [Source::Disk, Source::Saved]);
    assert!(world.model.processes.keys().eq([&(FIRST_WORKER + 2)]));
}

#[test]
fn code_that_does_not_start_costs_no_attempt() {
    let mut world = World::new();
    world.background_tasks.deploy(&Manifest::default(), true);
    world.model.is_broken = true;
    world.start("f", 1, "wait 0");
    world.run(1);
    world.model.is_broken = false;
    world.run(1);
    assert_eq!(world.ends(), ["again ok"]);
    assert_eq!(world.model.starts, [Source::Saved, Source::Disk]);
}

#[test]
fn events_arrive_once_and_in_order_and_their_backlog_is_bounded() {
    let mut world = World::new();
    world.start("f", 1, "emit 1");
    world.run(1);
    world.model.mute = (0..SERVERS).collect();
    world.run(5);
    let lines = &world.model.processes[&(FIRST_WORKER + 1)].lines;
    let unread = lines.iter().filter(|line| *line != "pong").count();
    assert_eq!(300 - unread, MAX_BACKLOG / 10_000);
    world.model.mute.clear();
    world.run(5);
    assert!(events().eq(world.model.background_tasks[0].events.iter().cloned()));
    assert_eq!(world.ends(), ["ok"]);
}

#[test]
fn a_shutdown_begins_nothing_and_reports_what_it_stops() {
    let mut world = World::new();
    for script in ["wait 5", "wait 99", "cling 99"] {
        world.start("f", 9, script);
    }
    world.run(1);
    world.background_tasks.close(&mut world.model);
    world.start("f", 9, "wait 0");
    world.run(10);
    world.background_tasks.stop_all(&mut world.model);
    world.run(GRACE.as_secs() + 1);
    assert_eq!(world.ends(), ["ok", "failed", "failed", ""]);
    assert!(world.background_tasks.is_idle() && world.model.processes.is_empty());
}
