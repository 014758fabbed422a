//! Runs a pool against a model of its workers and of a server. A call's handler says what it does.

use super::mains::MAX_DRAINING_WORKERS;
use super::*;
use crate::workers::Source;
use chatroom_entity_protocol::ToWorker;
use chatroom_entity_protocol::limits::MAX_UNLOGGED;

const STEP: Duration = Duration::from_millis(2);
const LOAD_TIME: Duration = Duration::from_millis(100);
const LARGE_RESULT: usize = 200_000;
const CONCURRENCY: usize = 4096;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

fn first_field(message: &str) -> (&str, &str) {
    message.split_once('\t').unwrap_or((message, ""))
}

#[derive(Default)]
struct Process {
    /// What it will say, and when. `exit` ends it.
    script: VecDeque<(Duration, String)>,
    blocked_until: Duration,
    /// How many tasks it has not answered.
    load: usize,
    /// The version of its code.
    version: u32,
}

#[derive(Default)]
struct Model {
    now: Duration,
    /// Whether the code on disk does not start.
    is_broken: bool,
    saves_code: bool,
    /// The versions of the code on disk, and of the saved code.
    version: u32,
    saved_version: u32,
    /// What workers with the saved code say in place of their `hello`.
    saved_hello: Option<&'static str>,
    /// How many main workers there are besides the first.
    copies: usize,
    /// Whether its workers send no manifest.
    is_too_old: bool,
    /// The version of the code in each run.
    versions: Vec<u32>,
    /// The load at which a worker declines tasks.
    threads: Option<usize>,
    /// When the service is back for which the handlers `need` and `cling` wait.
    outage_until: Duration,
    runs: usize,
    highest_load: usize,
    processes: BTreeMap<WorkerId, Process>,
    answers: Vec<String>,
    /// The reads that servers got, and the data that workers got.
    reads: Vec<String>,
    /// The reports whose receipts were asked for.
    receipts: Vec<Claim>,
}

impl Workers for Model {
    fn start(&mut self, worker: WorkerId, source: Source) {
        let (failure, version) = match source {
            Source::Disk => (self.is_broken.then_some("exit"), self.version),
            Source::Saved => (self.saved_hello, self.saved_version),
        };
        let first = failure.unwrap_or("hello\t1\tT");
        let process = self.processes.entry(worker).or_default();
        process.version = version;
        let manifest = (!self.is_too_old).then_some("manifest\t{}");
        for line in manifest.into_iter().chain([first]) {
            process
                .script
                .push_back((self.now + LOAD_TIME, line.into()));
        }
        let limit = 2 + MAX_QUARANTINE_WORKERS + MAX_CULPRIT_WORKERS + MAX_DRAINING_WORKERS;
        assert!(self.processes.len() <= limit + MAX_SLOW_WORKERS + 6 * self.copies);
    }

    fn end(&mut self, worker: WorkerId) {
        assert_eq!(self.processes.remove(&worker).unwrap().load, 0);
    }

    fn kill(&mut self, worker: WorkerId) {
        self.processes.remove(&worker).unwrap();
    }

    fn tell_worker(&mut self, worker: WorkerId, message: ToWorker<'_>) {
        if let ToWorker::Data(data) = message {
            return self.reads.push(data.to_string());
        }
        let process = self.processes.get_mut(&worker).unwrap();
        let message = message.to_string();
        let mut time = self.now.max(process.blocked_until);
        let mut line = "pong".to_owned();
        if let ["task", number, .., handler] = message.split('\t').collect::<Vec<_>>()[..] {
            let (action, seconds) = handler.split_once(' ').unwrap();
            let mut end = time + Duration::from_secs(seconds.parse().unwrap());
            if matches!(action, "need" | "cling") {
                end = end.max(self.outage_until);
            }
            if self.threads == Some(process.load) {
                line = format!("again\t{number}\tno thread\tfull");
            } else {
                time = end;
                line = format!("done\t{number}\treturn\tok\t{worker}");
                match action {
                    "wait" | "need" => {}
                    "large" => line += &"0".repeat(LARGE_RESULT),
                    "block" | "cling" => process.blocked_until = time,
                    other => line = other.into(),
                }
                process.load += 1;
                self.runs += 1;
                self.versions.push(process.version);
                self.highest_load = self.highest_load.max(process.load);
            }
        }
        let index = process.script.partition_point(|(other, _)| *other <= time);
        process.script.insert(index, (time, line));
    }
}

impl Io for Model {
    fn save_code(&mut self, worker: WorkerId) -> bool {
        self.saved_version = self.processes[&worker].version;
        self.saves_code
    }

    fn ask_server(&mut self, claim: Claim, read: &str) {
        self.reads.push(format!("{}: {read}", claim.connection));
    }

    fn ask_receipt(&mut self, claim: Claim) {
        self.receipts.push(claim);
    }

    fn tell_server(&mut self, claim: Claim, report: Report<'_>) {
        self.answers.push(report.encode(claim.number));
    }
}

struct Call {
    handler: &'static str,
    crashes: u64,
    overruns: u32,
    /// The `done` that it got, or an `again` that says that the code does not start.
    answer: String,
}

struct World {
    pool: Pool,
    model: Model,
    calls: Vec<Call>,
    /// When each call that was handed back comes again.
    retries: VecDeque<(Duration, usize)>,
}

impl World {
    fn new() -> Self {
        Self::with(Model::default())
    }

    fn with(model: Model) -> Self {
        let mut world = Self {
            pool: Pool::new(1 + model.copies, CALL_TIMEOUT, CONCURRENCY, String::new()),
            model,
            calls: Vec::new(),
            retries: VecDeque::new(),
        };
        world.run(1);
        world
    }

    fn with_three_mains() -> Self {
        Self::with(Model {
            saves_code: true,
            copies: 2,
            ..Model::default()
        })
    }

    /// Returns the version of the code in each process.
    fn versions(&self) -> Vec<u32> {
        let processes = self.model.processes.values();
        processes.map(|process| process.version).collect()
    }

    fn call(&mut self, count: usize, handler: &'static str) {
        for _ in 0..count {
            self.calls.push(Call {
                handler,
                crashes: 0,
                overruns: 0,
                answer: String::new(),
            });
            self.hand_out(self.calls.len() - 1);
        }
    }

    fn hand_out(&mut self, number: usize) {
        let Call {
            handler, crashes, ..
        } = self.calls[number];
        let fields = format!("{number}\tT\tkey\tid{number}\t0\t{crashes}\tclient\t{handler}");
        self.offer(1, &fields);
    }

    fn offer(&mut self, connection: ConnectionId, fields: &str) {
        let (number, fields) = first_field(fields);
        let number = TaskId(number.parse().unwrap());
        let task = Task::parse(fields).unwrap();
        let claim = Claim { connection, number };
        self.pool.handle_task(&mut self.model, claim, task);
    }

    /// Lets the first worker send a line.
    fn say(&mut self, line: &str) {
        self.pool.handle_message(&mut self.model, 1, line);
        self.pool.tick(&mut self.model);
    }

    fn main(&self) -> WorkerId {
        self.pool.with_role(Role::Main).next().unwrap()
    }

    fn run(&mut self, seconds: u64) {
        self.run_for(Duration::from_secs(seconds));
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.model.now + time;
        while self.model.now < end {
            self.pool.tick(&mut self.model);
            self.model.now += STEP;
            self.pool.advance(STEP);
            let now = self.model.now;
            let mut lines = Vec::new();
            for (id, process) in &mut self.model.processes {
                let is_due = |(time, _): &(Duration, _)| process.blocked_until.max(*time) <= now;
                let due = process.script.partition_point(is_due);
                for (_, line) in process.script.drain(..due) {
                    process.load -= usize::from(line.starts_with("done"));
                    lines.push((*id, line));
                }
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
                } else if answer.starts_with("again") && !answer.contains("does not start") {
                    call.overruns += u32::from(answer.contains("did not finish"));
                    self.retries
                        .push_back((now + Duration::from_secs(1), number));
                } else {
                    call.answer = answer;
                }
            }
            while let Some((time, number)) = self.retries.front().copied()
                && time <= now
            {
                self.retries.pop_front();
                self.hand_out(number);
            }
        }
    }

    /// Asserts that all calls except those of `faulty` have succeeded without blame.
    #[track_caller]
    fn assert_others_done(&self, faulty: &str) {
        for call in self.calls.iter().filter(|call| call.handler != faulty) {
            assert_eq!(
                (first_field(&call.answer).0, call.crashes, call.overruns),
                ("done", 0, 0),
                "{faulty}"
            );
        }
    }

    /// Asserts that the calls of `faulty` are parked if they crash, and still retried if they hang.
    #[track_caller]
    fn assert_stuck(&self, faulty: &str) {
        let hangs = faulty.ends_with("9999");
        for call in self.calls.iter().filter(|call| call.handler == faulty) {
            assert_eq!(
                call.crashes,
                if hangs { 0 } else { MAX_CRASHES },
                "{faulty}"
            );
            assert_eq!(call.overruns > 1, hangs, "{faulty}");
        }
        assert!(hangs || self.pool.is_idle());
        assert!(self.model.processes.len() <= 1 + self.model.copies + usize::from(hangs));
    }

    #[track_caller]
    fn assert_all_done(&self) {
        for call in &self.calls {
            assert_eq!((first_field(&call.answer).0, call.crashes), ("done", 0));
        }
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
            world.assert_stuck(faulty);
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
    world.assert_stuck("exit 0");
}

#[test]
fn a_short_deadline_blames_no_call_in_a_blocked_worker() {
    let mut world = World::new();
    world.pool.call_timeout = Duration::from_millis(500);
    world.call(1, "block 9999");
    world.call(5, "wait 0");
    world.run(10);
    world.assert_others_done("block 9999");
    world.assert_stuck("block 9999");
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
        // Calls of one handler would wait in the pool instead.
        (0..backlog).for_each(|zeros| world.call(1, &"wait 0000000000"[..6 + zeros]));
        world.pool.tick(&mut world.model);
        for number in 1..=10 {
            world.run(1);
            world.call(1, "wait 0");
            world.pool.tick(&mut world.model);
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
    for number in 0..MAX_WAITING_CULPRITS + 10 {
        world.calls.push(Call {
            handler: "wait 9999",
            crashes: 1,
            overruns: 0,
            answer: String::new(),
        });
        world.hand_out(number);
    }
    assert_eq!(world.model.answers.len(), 10);
    world.call(1, "wait 1");
    world.pool.tick(&mut world.model);
    let main = world.main();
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
        world.pool.tick(&mut world.model);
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
fn code_that_does_not_start_is_replaced_by_the_last_that_did() {
    for is_reloaded in [true, false] {
        let mut world = World::with(Model {
            saves_code: true,
            ..Model::default()
        });
        world.model.is_broken = true;
        if is_reloaded {
            world.pool.reload(&mut world.model);
            world.run(1);
        }
        let main = world.main();
        world.pool.handle_failure(&mut world.model, main, "exited");
        world.run(1);
        world.call(1, "exit 0");
        world.call(1, "wait 1");
        world.run(5);
        world.assert_others_done("exit 0");
        world.assert_stuck("exit 0");
        world.model.is_broken = false;
        world.pool.reload(&mut world.model);
        world.run(1);
        assert_eq!(world.pool.workers[&world.main()].source, Source::Disk);
    }
}

#[test]
fn calls_go_on_soon_after_an_outage_of_any_length() {
    for handler in ["need 0", "cling 0"] {
        for seconds in [10, 40, 200] {
            let mut world = World::new();
            world.model.outage_until = Duration::from_secs(seconds);
            world.call(200, handler);
            world.run(seconds + 2);
            world.assert_all_done();
        }
    }
}

#[test]
fn calls_that_hang_for_ever_leave_the_main_worker_and_the_window_to_others() {
    for (count, faulty) in [(3000, "wait 9999"), (3, "block 9999")] {
        let mut world = World::new();
        world.call(count, faulty);
        world.run(45);
        let main = world.main();
        for _ in 0..8 {
            world.call(1, "wait 0");
            world.run(10);
            world.assert_others_done(faulty);
            assert!(count - world.retries.len() <= MAX_SLOW_CALLS);
        }
        assert_eq!(world.main(), main);
    }
}

#[test]
fn a_run_past_its_deadline_is_not_doubled_and_its_result_counts() {
    let mut world = World::new();
    world.call(1, "wait 35");
    world.run(20);
    world.call(1, "wait 20");
    world.run(21);
    world.assert_all_done();
    assert_eq!((world.calls[0].overruns, world.model.runs), (1, 2));
}

#[test]
fn a_task_that_comes_again_shares_its_run_or_gets_its_result() {
    for pause in [1, 7] {
        let mut world = World::new();
        world.call(1, "wait 5");
        world.run(1);
        world.pool.handle_disconnect(&mut world.model, 1);
        world.run(pause);
        world.hand_out(0);
        world.run(15);
        world.assert_all_done();
        assert_eq!((world.model.runs, world.pool.last_worker), (1, 1));
    }
}

#[test]
fn only_equal_tasks_share_a_run_and_each_server_gets_the_answer() {
    let mut world = World::new();
    for (number, state) in [(7, "old"), (8, "old"), (9, "new")] {
        let fields = format!("{number}\tT\tkey\tid\t0\t0\tclient\t{state}\twait 5");
        world.offer(number, &fields);
    }
    world.pool.tick(&mut world.model);
    assert_eq!(world.model.runs, 2);
    world
        .pool
        .handle_message(&mut world.model, 1, "done\t1\tdefer");
    assert_eq!(world.model.answers, ["done\t7\tdefer", "done\t8\tdefer"]);
}

#[test]
fn a_run_that_no_server_claims_again_is_stopped() {
    let mut world = World::new();
    world.call(1, "wait 9999");
    world.run(1);
    world.pool.handle_disconnect(&mut world.model, 1);
    world.run(RECLAIM_TIMEOUT.as_secs() + 1);
    assert!(world.model.processes.keys().eq([&2]));
    assert!(world.pool.is_idle() && world.retries.is_empty());
}

#[test]
fn the_wait_for_room_does_not_count_against_a_deadline() {
    for (concurrency, threads) in [(5, None), (CONCURRENCY, Some(5))] {
        let mut world = World::new();
        world.pool.concurrency = concurrency;
        world.model.threads = threads;
        world.call(50, "wait 10");
        world.run(101);
        world.assert_others_done("");
        assert_eq!((world.model.runs, world.model.highest_load), (50, 5));
    }
}

#[test]
fn a_backlog_of_hanging_calls_delays_other_handlers_by_one_deadline() {
    let mut world = World::new();
    world.pool.concurrency = 5;
    world.call(50, "wait 9999");
    world.call(1, "wait 0");
    world.run(CALL_TIMEOUT.as_secs() + 2);
    world.assert_others_done("wait 9999");
}

#[test]
fn an_oversized_answer_fails_its_call() {
    let mut world = World::new();
    world.call(1, "wait 1");
    world.pool.tick(&mut world.model);
    let done = format!("done\t1\treturn\tok\t{}", "1".repeat(MAX_REPORT));
    world.pool.handle_message(&mut world.model, 1, &done);
    assert!(world.model.answers[0].starts_with("done\t0\treturn\tfailed\tthe effects have"));
}

#[test]
fn a_wrong_schedule_fails_its_call() {
    for (zone, start) in [("UTC", "every"), ("Mars", "return\tfailed\tzone \"Mars\"")] {
        let mut world = World::new();
        world.call(1, "wait 1");
        world.pool.tick(&mut world.model);
        world.say(&format!(
            "done\t1\tevery\tn\t@daily\t{zone}\t0\th\t{{}}\tdefer"
        ));
        assert!(world.model.answers[0].starts_with(&format!("done\t0\t{start}")));
    }
}

#[test]
fn a_read_follows_a_task_to_its_next_claim_but_a_run_uses_only_one() {
    let fields = "0\tT\tkey\tid\t0\t0\tclient\twait 99";
    let mut world = World::new();
    world.offer(1, fields);
    world.pool.tick(&mut world.model);
    world.say("read\t1\tfirst");
    world.pool.handle_disconnect(&mut world.model, 1);
    world.offer(2, fields);
    world.pool.tick(&mut world.model);
    let claim = Claim {
        connection: 2,
        number: TaskId(0),
    };
    world.pool.handle_data(&mut world.model, claim, "ok\t0");
    assert_eq!(
        world.model.reads,
        ["1: first", "2: first", "data\t1\tok\t0"]
    );

    world.pool.handle_disconnect(&mut world.model, 2);
    world.offer(3, fields);
    world.say("read\t1\tsecond");
    assert!(world.model.reads[3].starts_with("data\t1\tunavailable"));
    world.say("done\t1\tdefer");
    assert_eq!((world.model.answers.len(), world.model.runs), (0, 2));
    world.say("done\t2\tdefer");
    assert_eq!(world.model.answers, ["done\t0\tdefer"]);
}

#[test]
fn a_read_that_no_server_claims_fails() {
    let mut world = World::new();
    world.call(1, "wait 99");
    world.pool.tick(&mut world.model);
    world.pool.handle_disconnect(&mut world.model, 1);
    world.say("read\t1\tfirst");
    world.run(4);
    assert!(world.model.reads.is_empty());
    world.run(2);
    assert!(world.model.reads[0].starts_with("data\t1\tunavailable"));
}

#[test]
fn a_query_that_crashes_or_hangs_fails_once() {
    for handler in ["exit 0", "wait 9999", "block 9999"] {
        let mut world = World::new();
        world.calls.push(Call {
            handler,
            crashes: 0,
            overruns: 0,
            answer: String::new(),
        });
        world.offer(1, &format!("0\tT\tkey\tid\t0\t0\tquery\t{handler}"));
        world.call(3, "wait 1");
        world.run(40);
        world.assert_others_done(handler);
        assert!(world.calls[0].answer.starts_with("done\t0\treturn\tfailed"));
        assert!(world.pool.is_idle() && world.model.processes.len() == 1);
    }
}

#[test]
fn only_a_reload_or_another_manifest_is_a_deploy() {
    let mut world = World::new();
    let first = Arc::clone(world.pool.manifest().unwrap());
    assert!(first.types.keys().eq(["T"]));
    world.pool.handle_failure(&mut world.model, 1, "exited");
    world.run(1);
    assert!(Arc::ptr_eq(&first, world.pool.manifest().unwrap()));
    world.pool.reload(&mut world.model);
    world.run(1);
    assert!(!Arc::ptr_eq(&first, world.pool.manifest().unwrap()));

    world.pool.handle_failure(&mut world.model, 3, "exited");
    while world.pool.last_worker < 4 {
        world.run_for(STEP);
    }
    let script = &mut world.model.processes.get_mut(&4).unwrap().script;
    script[0].1 = "manifest\t{\"authorizes\": true}".into();
    world.run(1);
    assert!(world.pool.manifest().unwrap().authorizes);
}

#[test]
fn a_task_goes_to_the_main_worker_that_has_the_fewest_and_room() {
    let mut world = World::with_three_mains();
    let loads = |world: &World| {
        world
            .model
            .processes
            .values()
            .map(|each| each.load)
            .collect::<Vec<_>>()
    };
    world.pool.concurrency = 4;
    world.call(2, "wait 9");
    for _ in 0..3 {
        world.call(1, "wait 0");
        world.run(1);
        assert!(world.calls.last().unwrap().answer.ends_with("ok\t3"));
    }
    world.call(20, "wait 2");
    world.run(1);
    assert_eq!(loads(&world), [4, 4, 4]);
    world.run(7);
    world.assert_others_done("");
    assert_eq!((world.model.highest_load, world.pool.last_worker), (4, 3));
}

#[test]
fn a_reload_gives_all_main_workers_one_version_whenever_the_files_change_again() {
    for (is_broken, reloads) in [(false, false), (false, true), (true, false), (true, true)] {
        for delay in (1..12).map(|quarters| quarters * LOAD_TIME / 4) {
            let mut world = World::with_three_mains();
            world.call(6, "wait 2");
            world.model.version = 1;
            world.pool.reload(&mut world.model);
            world.run_for(delay);
            world.model.version = 2;
            world.model.is_broken = is_broken;
            if reloads {
                world.pool.reload(&mut world.model);
            }
            for _ in 0..30 {
                world.call(3, "wait 1");
                world.run_for(LOAD_TIME / 5);
            }
            world.run(2);
            world.assert_others_done("");
            assert_eq!(world.model.runs, world.calls.len());
            assert!(world.model.versions.is_sorted());
            let expected = match (reloads, is_broken) {
                (true, false) => 2,
                (true, true) if delay < LOAD_TIME => 0,
                _ => 1,
            };
            assert_eq!(world.versions(), [expected; 3], "{delay:?}");
        }
    }
}

#[test]
fn a_faulty_call_costs_one_main_worker_which_is_replaced_by_the_code_of_the_others() {
    for faulty in ["exit 0", "exit 1", "block 9999", "wait 9999"] {
        let mut world = World::with_three_mains();
        world.model.version = 1;
        world.call(1, faulty);
        world.call(30, "wait 2");
        world.run(110);
        world.assert_others_done(faulty);
        world.assert_stuck(faulty);
        let mains: Vec<_> = world.pool.with_role(Role::Main).collect();
        assert!(matches!(mains[..], [2, 3, _]), "{faulty}: {mains:?}");
        assert_eq!(world.model.processes[&mains[2]].version, 0);
        assert!(!world.model.versions.contains(&1), "{faulty}");
    }
}

#[test]
fn faulty_calls_in_all_main_workers_leave_them_with_one_version() {
    for faulty in ["exit 0", "wait 9999"] {
        let mut world = World::with_three_mains();
        world.model.version = 1;
        world.call(3, faulty);
        world.call(30, "wait 2");
        world.run(110);
        world.assert_others_done(faulty);
        world.assert_stuck(faulty);
        let mains = world.pool.with_role(Role::Main);
        let versions: Vec<_> = mains.map(|id| world.model.processes[&id].version).collect();
        assert_eq!(versions, [0; 3], "{faulty}");
    }
}

#[test]
fn a_copy_that_fails_or_has_other_types_gets_no_task_and_is_tried_again() {
    for line in ["exit", "hello\t1\tT\tU"] {
        let mut world = World::with(Model {
            saves_code: true,
            copies: 1,
            saved_hello: Some(line),
            ..Model::default()
        });
        world.call(4, "wait 1");
        world.run(20);
        assert!(
            world
                .calls
                .iter()
                .all(|call| call.answer.ends_with("ok\t1"))
        );
        assert!(world.pool.outage().is_none() && world.pool.last_worker < 15);
        world.model.saved_hello = None;
        world.run(6);
        assert_eq!(world.pool.count(Role::Main), 2);
    }
}

#[test]
fn code_that_cannot_be_saved_has_one_main_worker() {
    let mut world = World::with_three_mains();
    world.model.saves_code = false;
    world.model.version = 1;
    world.pool.reload(&mut world.model);
    world.run(1);
    assert_eq!(world.versions(), [1]);
}

#[test]
fn a_worker_without_a_manifest_is_refused_and_the_deployed_one_stays() {
    let mut world = World::new();
    world.model.is_too_old = true;
    world.model.version = 1;
    world.pool.reload(&mut world.model);
    world.run(20);
    assert_eq!((world.versions(), world.pool.last_worker), (vec![0], 2));

    let fresh = World::with(Model {
        is_too_old: true,
        ..Model::default()
    });
    assert!(fresh.pool.outage().unwrap().contains("rebuild it"));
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
fn a_call_overtakes_a_burst_that_keeps_its_worker_busy() {
    let mut world = World::new();
    world.call(1_000, "block 1");
    world.run(3);
    let before = world.model.runs;
    assert!(before <= 8, "the worker has got {before} tasks");
    world.call(1, "wait 0");
    world.pool.tick(&mut world.model);
    assert_eq!(world.model.runs, before + 1);
}

#[test]
fn a_whole_window_of_slow_calls_runs_at_once() {
    let mut world = World::new();
    world.call(CONCURRENCY, "wait 5");
    world.run(1);
    assert_eq!(world.model.highest_load, CONCURRENCY);
}

#[test]
fn an_early_task_runs_only_in_code_that_is_declared_free_of_io() {
    let early = "7\tT\tkey\te1\t0\t0\tclient\th\t{}\t\t\t\t\t\t\tearly\twait 0";
    for (io, runs) in [(true, 0), (false, 1)] {
        let mut world = World::new();
        let manifest = Manifest::parse(&format!(r#"{{"types":{{"T":{{"io":{io}}}}}}}"#));
        world.pool.mains.manifest = Some(Arc::new(manifest.unwrap()));
        world.offer(1, early);
        world.pool.tick(&mut world.model);
        assert_eq!(world.model.runs, runs);
        assert_eq!(world.model.answers.concat().starts_with("again\t7"), io);
    }
}

#[test]
fn a_batch_is_never_blamed_and_ends_before_a_wrong_schedule() {
    let batch =
        "7\tT\tkey\ta\t0\t0\tclient\th\t{}\t\t\t\t\t\t\tthen\tb\t0\tclient\th\t{}\t\t\t\t\twait 9";
    let mut world = World::new();
    world.offer(1, batch);
    world.pool.tick(&mut world.model);
    world.say("done\t1\tdefer\tthen\tb\tdefer\tevery\tt\tnever\tUTC\t0\th\t{}");
    world.offer(1, batch);
    world.pool.tick(&mut world.model);
    world.pool.handle_failure(&mut world.model, 1, "exited");
    assert_eq!(world.model.answers, ["done\t7\tdefer", "again\t7\t"]);
    assert!(world.pool.is_idle());
}

#[test]
fn a_crowd_of_queries_delays_no_other_client_and_those_that_are_cancelled_never_begin() {
    let mut world = World::new();
    world.pool.concurrency = 4;
    for number in 0..=100 {
        let handler = "wait 1";
        world.calls.push(Call {
            handler,
            crashes: 0,
            overruns: 0,
            answer: String::new(),
        });
        let client = number / 100;
        world.offer(
            1,
            &format!("{number}\tT\tkey\tq0.{client}-{number}\t0\t0\tquery\t{handler}"),
        );
        world.run_for(STEP);
    }
    world.run(2);
    assert!(world.calls[100].answer.starts_with("done"));

    for number in (0..100).map(TaskId) {
        let claim = Claim {
            connection: 1,
            number,
        };
        world
            .pool
            .handle_data(&mut world.model, claim, "cancelled\tgone");
    }
    world.pool.tick(&mut world.model);
    assert!(world.pool.fresh.is_empty());
    assert_eq!(world.model.runs + world.model.answers.len(), 101);
}

#[test]
fn results_without_a_receipt_stop_only_their_own_handler() {
    let mut world = World::new();
    world.call(200, "large 0");
    while world.model.runs < 200 {
        world.run(1);
        let receipts = mem::take(&mut world.model.receipts);
        assert!(!receipts.is_empty());
        assert!(receipts.len() * LARGE_RESULT <= 3 * MAX_UNLOGGED);
        for claim in receipts {
            world.pool.handle_receipt(&mut world.model, claim);
        }
    }

    world.call(200, "large 0");
    world.run(1);
    let runs = world.model.runs;
    world.call(1, "wait 0");
    world.run(1);
    assert_eq!(world.model.runs, runs + 1);

    world.pool.handle_disconnect(&mut world.model, 1);
    world.call(1, "large 0");
    world.run(1);
    assert_eq!(world.model.runs, runs + 2);
}

#[test]
fn large_results_of_calls_that_ran_at_once_reach_the_server_a_few_at_a_time() {
    let mut world = World::new();
    world.call(200, "large 1");
    world.run(2);
    assert_eq!(world.model.runs, 200);
    assert!(!world.pool.is_idle());
    for _ in 0..200 {
        assert!(world.model.receipts.len() <= MAX_UNLOGGED / LARGE_RESULT + 1);
        let claim = world.model.receipts.remove(0);
        world.pool.handle_receipt(&mut world.model, claim);
    }
    assert!(world.pool.is_idle() && world.model.receipts.is_empty());

    world.call(200, "large 1");
    world.run(2);
    world.pool.handle_disconnect(&mut world.model, 1);
    assert!(world.pool.is_idle());
}
