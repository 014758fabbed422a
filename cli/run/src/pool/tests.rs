//! Runs a pool against a model of its workers and of a server. A call's handler says what it does.

use super::*;

const STEP: Duration = Duration::from_millis(2);
const LOAD_TIME: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Process {
    /// What it will say, and when. `exit` ends it.
    script: VecDeque<(Duration, String)>,
    blocked_until: Duration,
}

#[derive(Default)]
struct Model {
    now: Duration,
    is_broken: bool,
    processes: BTreeMap<WorkerId, Process>,
    answers: Vec<String>,
}

impl Io for Model {
    fn start(&mut self, worker: WorkerId) {
        let first = if self.is_broken {
            "exit"
        } else {
            "hello\t1\tT"
        };
        let process = self.processes.entry(worker).or_default();
        process
            .script
            .push_back((self.now + LOAD_TIME, first.into()));
        let limit = 2 + MAX_QUARANTINE_WORKERS + MAX_CULPRIT_WORKERS + MAX_DRAINING_WORKERS;
        assert!(self.processes.len() <= limit);
    }

    fn end(&mut self, worker: WorkerId) {
        self.processes.remove(&worker).unwrap();
    }

    fn tell_worker(&mut self, worker: WorkerId, message: fmt::Arguments<'_>) {
        let (process, message) = (
            self.processes.get_mut(&worker).unwrap(),
            message.to_string(),
        );
        let (mut time, mut line) = (self.now.max(process.blocked_until), "pong".to_owned());
        if let ["task", number, .., handler] = message.split('\t').collect::<Vec<_>>()[..] {
            let (action, seconds) = handler.split_once(' ').unwrap();
            time += Duration::from_secs(seconds.parse().unwrap());
            line = format!("done\t{number}\treturn\tok\t{worker}");
            match action {
                "wait" => {}
                "block" => process.blocked_until = time,
                other => line = other.into(),
            }
        }
        let index = process.script.partition_point(|(other, _)| *other <= time);
        process.script.insert(index, (time, line));
    }

    fn tell_server(&mut self, _: ConnectionId, message: fmt::Arguments<'_>) {
        self.answers.push(message.to_string());
    }
}

struct Call {
    handler: &'static str,
    crashes: u32,
    /// The `done` or `again` that it got.
    answer: String,
}

struct World {
    pool: Pool,
    model: Model,
    calls: Vec<Call>,
}

impl World {
    fn new() -> Self {
        let (pool, model) = (Pool::new(CALL_TIMEOUT, String::new()), Model::default());
        let mut world = Self {
            pool,
            model,
            calls: Vec::new(),
        };
        world.run(1);
        world
    }

    fn call(&mut self, count: usize, handler: &'static str) {
        for _ in 0..count {
            self.calls.push(Call {
                handler,
                crashes: 0,
                answer: String::new(),
            });
            self.hand_out(self.calls.len() - 1);
        }
    }

    fn hand_out(&mut self, number: usize) {
        let Call {
            handler, crashes, ..
        } = self.calls[number];
        let fields = format!("{number}\tT\tkey\tid\t0\t{crashes}\tclient\t{handler}");
        self.pool
            .handle_task(&mut self.model, Task::parse(1, &fields).unwrap());
    }

    fn run(&mut self, seconds: u64) {
        let end = self.model.now + Duration::from_secs(seconds);
        while self.model.now < end {
            self.pool.tick(&mut self.model);
            self.model.now += STEP;
            self.pool.advance(STEP);
            let (now, mut lines) = (self.model.now, Vec::new());
            for (id, process) in &mut self.model.processes {
                let is_due = |(time, _): &(Duration, _)| process.blocked_until.max(*time) <= now;
                let due = process.script.partition_point(is_due);
                lines.extend(process.script.drain(..due).map(|(_, line)| (*id, line)));
            }
            for (id, line) in lines {
                match &*line {
                    "exit" => self.pool.handle_failure(&mut self.model, id, "exited"),
                    line => self.pool.handle_message(&mut self.model, id, line),
                }
            }
            for answer in std::mem::take(&mut self.model.answers) {
                let number: usize = answer.split('\t').nth(1).unwrap().parse().unwrap();
                let call = &mut self.calls[number];
                assert_eq!(call.answer, "", "a second answer: {answer}");
                if answer.starts_with("crashed") {
                    call.crashes += 1;
                    if call.crashes < MAX_CRASHES {
                        self.hand_out(number);
                    }
                } else {
                    call.answer = answer;
                }
            }
        }
    }

    /// Asserts that all calls except those of `faulty` have succeeded without blame.
    #[track_caller]
    fn assert_others_done(&self, faulty: &str) {
        for call in self.calls.iter().filter(|call| call.handler != faulty) {
            assert_eq!(
                (first_field(&call.answer).0, call.crashes),
                ("done", 0),
                "{faulty}"
            );
        }
    }

    #[track_caller]
    fn assert_parked(&self, faulty: &str) {
        for call in self.calls.iter().filter(|call| call.handler == faulty) {
            assert_eq!(call.crashes, MAX_CRASHES, "{faulty}");
        }
        assert!(self.pool.is_idle());
        assert_eq!(self.model.processes.len(), 1);
    }
}

#[test]
fn one_faulty_call_delays_hundreds_of_slow_ones_by_seconds() {
    let cases = [
        ("exit 0", 4),
        ("garbage 0", 4),
        ("exit 1", 16),
        ("block 9999", 9),
        ("wait 9999", 3),
    ];
    for (faulty, seconds) in cases {
        for position in [0, 1, 137, 300] {
            let mut world = World::new();
            world.call(position, "wait 2");
            world.call(1, faulty);
            world.call(300 - position, "wait 2");
            world.run(seconds);
            world.assert_others_done(faulty);
            world.run(100);
            world.assert_parked(faulty);
        }
    }
}

#[test]
fn many_faulty_calls_are_all_found() {
    let mut world = World::new();
    for _ in 0..50 {
        world.call(1, "exit 0");
        world.call(3, "wait 1");
    }
    world.run(30);
    world.assert_others_done("exit 0");
    world.assert_parked("exit 0");
}

#[test]
fn a_short_deadline_blames_no_call_in_a_blocked_worker() {
    let mut world = World::new();
    world.pool.call_timeout = Duration::from_millis(500);
    world.call(1, "block 9999");
    world.call(5, "wait 0");
    world.run(10);
    world.assert_others_done("block 9999");
    world.assert_parked("block 9999");
}

#[test]
fn a_late_pong_blames_no_call_that_waited_behind_its_ping() {
    let mut world = World::new();
    world.pool.call_timeout = Duration::from_millis(500);
    world.model.processes.get_mut(&1).unwrap().blocked_until = CALL_TIMEOUT;
    world.run(1);
    world.call(1, "wait 0");
    world.run(1);
    for line in ["pong", "done\t1\tdefer"] {
        world.pool.handle_message(&mut world.model, 1, line);
        world.pool.tick(&mut world.model);
    }
    assert_eq!(world.model.answers, ["done\t0\tdefer"]);
}

#[test]
fn only_answers_to_a_backlog_excuse_a_missing_pong() {
    for (backlog, is_replaced) in [(0, true), (10, false)] {
        let mut world = World::new();
        world.model.processes.get_mut(&1).unwrap().blocked_until = 100 * CALL_TIMEOUT;
        world.call(backlog, "wait 0");
        for number in 1..=10 {
            world.run(1);
            world.call(1, "wait 0");
            let done = format!("done\t{number}\tdefer");
            world.pool.handle_message(&mut world.model, 1, &done);
        }
        assert_eq!(world.pool.last_worker > 1, is_replaced);
    }
}

#[test]
fn a_call_may_block_its_worker_until_its_deadline() {
    let mut world = World::new();
    world.call(2, "block 20");
    world.run(30);
    world.assert_others_done("");
}

#[test]
fn suspects_do_not_wait_for_culprits_and_a_kill_blames_nobody() {
    let mut world = World::new();
    world.call(MAX_WAITING_CULPRITS + 10, "wait 9999");
    world.run(32);
    assert!(world.calls.last().unwrap().answer.starts_with("again"));
    world.call(1, "wait 1");
    let main = world.pool.with_role(Role::Main).next().unwrap();
    world
        .pool
        .handle_failure(&mut world.model, main, "was killed");
    world.run(2);
    world.assert_others_done("wait 9999");
}

#[test]
fn a_pause_of_the_supervisor_is_no_fault_of_its_worker() {
    let mut world = World::new();
    world.call(1, "wait 1");
    for _ in 0..2 {
        world.pool.advance(100 * CALL_TIMEOUT);
        world.pool.tick(&mut world.model);
    }
    world.run(2);
    world.assert_others_done("");
    assert_eq!(world.pool.last_worker, 1);
}

#[test]
fn a_reload_drains_the_old_worker_and_broken_code_keeps_it() {
    let mut world = World::new();
    for is_broken in [true, false] {
        world.model.is_broken = is_broken;
        world.pool.reload(&mut world.model);
        world.run(1);
        world.call(1, "wait 5");
    }
    world.run(6);
    assert_eq!(world.calls[0].answer, "done\t0\treturn\tok\t1");
    assert_eq!(world.calls[1].answer, "done\t1\treturn\tok\t3");
    assert!(world.model.processes.keys().eq([&3]));
}

#[test]
fn a_worker_that_is_killed_while_it_starts_is_replaced() {
    let mut world = World::new();
    world.pool.reload(&mut world.model);
    world.pool.tick(&mut world.model);
    world.pool.handle_kill(&mut world.model, 2, "was killed");
    world.run(1);
    assert!(world.model.processes.keys().eq([&3]));
}

#[test]
fn without_a_worker_tasks_are_handed_back_and_starts_back_off() {
    let mut world = World::new();
    world.model.is_broken = true;
    world.call(1, "exit 0");
    world.run(20);
    world.call(1, "wait 0");
    assert!(world.pool.outage().is_some() && world.pool.last_worker < 15);
    world.model.is_broken = false;
    world.run(6);
    assert_eq!(world.pool.outage(), None);
    assert!(
        world
            .calls
            .iter()
            .all(|call| call.answer.starts_with("again") && call.crashes == 0)
    );
}

#[test]
fn tasks_of_a_closed_connection_get_no_answer_but_keep_their_deadline() {
    let mut world = World::new();
    world.call(1, "wait 1");
    world.call(1, "wait 9999");
    world.pool.handle_disconnect(1);
    world.run(32);
    assert!(
        world
            .calls
            .iter()
            .all(|call| call.answer.is_empty() && call.crashes == 0)
    );
    assert!(world.model.processes.keys().eq([&2]));
}

#[test]
fn an_oversized_answer_fails_its_call() {
    let mut world = World::new();
    world.call(1, "wait 1");
    let done = format!("done\t1\treturn\tok\t{}", "1".repeat(MAX_ANSWER));
    world.pool.handle_message(&mut world.model, 1, &done);
    assert!(world.model.answers[0].starts_with("done\t0\treturn\tfailed\tthe effects have"));
}

#[test]
fn a_hello_needs_the_version_and_plain_names() {
    assert_eq!(parse_hello("hello\t1\tB\tA").unwrap(), ["A", "B"]);
    for wrong in [
        "hello\t1",
        "hello\t1\t",
        "hello\t2\tA",
        "hello\t1\tA]",
        "pong",
    ] {
        assert!(parse_hello(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn keys_are_quoted_for_the_shell() {
    assert_eq!(shell_quoted("ann-1"), "ann-1");
    assert_eq!(shell_quoted("it's $HOME"), r"'it'\''s $HOME'");
}
