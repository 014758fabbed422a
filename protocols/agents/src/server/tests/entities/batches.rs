//! Batches and early runs, for types without I/O.

use super::super::STEP;
use super::{End, Grid};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::Batch;

/// These take little time, since a server releases its held calls once a second.
impl Grid {
    fn hear(&mut self, client: End) -> Vec<String> {
        let mut steps = (0..12).map(|_| self.news_within(client, STEP));
        steps.find(|news| !news.is_empty()).unwrap_or_default()
    }

    fn tell(&mut self, client: End, message: &str) -> Vec<String> {
        self.say(client, &(message.replace('|', "\t") + "\n"));
        self.hear(client)
    }
}

/// A client and a supervisor at one server.
struct Pair {
    grid: Grid,
    client: End,
    supervisor: End,
    /// A client of another server.
    other: End,
    last_call: u64,
}

/// What a test needs of a message `task`.
struct Sent {
    number: String,
    is_early: bool,
    state: String,
    /// The id and the handler of each call.
    calls: Vec<(String, String)>,
}

impl Sent {
    fn parse(message: &str) -> Self {
        let [_, number, task] = *message.splitn(3, '|').collect::<Vec<_>>() else {
            panic!("{message}");
        };
        let task = task.replace('|', "\t");
        let batch = Batch::parse(&task).unwrap();
        let calls = [&batch.first].into_iter().chain(&batch.further);
        Self {
            number: number.into(),
            is_early: batch.is_early,
            state: batch.first.state.into(),
            calls: calls
                .map(|call| (call.id.into(), call.invocation.handler.into()))
                .collect(),
        }
    }

    fn handlers(&self) -> String {
        self.calls
            .iter()
            .map(|(_, handler)| &**handler)
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn done(&self, effects: &[&str]) -> String {
        let mut message = format!("done|{}|{}", self.number, effects[0]);
        for ((id, _), effects) in self.calls.iter().zip(effects).skip(1) {
            message += &format!("|then|{id}|{effects}");
        }
        message
    }
}

impl Pair {
    fn new(io: u8) -> Self {
        let mut grid = Grid::with_entities();
        let other = grid.greet(2);
        let client = grid.greet(1);
        let supervisor = grid.supervise(1);
        grid.tell(supervisor, &format!("declare|w|A||{io}"));
        let mut pair = Self {
            grid,
            client,
            supervisor,
            other,
            last_call: 0,
        };
        // A bucket exists from its first call on.
        pair.call("begin");
        pair.grid.run(300);
        let task = pair.task();
        assert_eq!(pair.report(&task.done(&["return|ok|0"])), ["begin|ok|0"]);
        pair
    }

    /// Calls handlers of `ann` at once. Each one's name is also its tag.
    fn call(&mut self, handlers: &str) {
        let mut lines = String::new();
        for handler in handlers.split(' ') {
            self.last_call += 1;
            let number = self.last_call;
            lines += &format!("call\t{handler}\tA\tann\t{handler}\t{{}}\tc\t{number}\t1\n");
        }
        self.grid.say(self.client, &lines);
    }

    fn task(&mut self) -> Sent {
        let tasks = self.grid.hear(self.supervisor);
        assert_eq!(tasks.len(), 1, "{tasks:?}");
        Sent::parse(&tasks[0])
    }

    /// Sends a report, and returns the client's replies.
    fn report(&mut self, message: &str) -> Vec<String> {
        let line = message.replace('|', "\t") + "\n";
        self.grid.say(self.supervisor, &line);
        self.grid.hear(self.client)
    }

    /// Returns the task that follows the first of some calls.
    fn queue(&mut self, handlers: &str) -> Sent {
        self.call(&format!("first {handlers}"));
        let first = self.task();
        assert_eq!(self.report(&first.done(&["return|ok|0"])), ["first|ok|0"]);
        self.task()
    }

    /// Returns how many calls the mailbox has, without releasing a held one.
    fn logged(&mut self) -> String {
        let shown = self.grid.tell(self.other, "show|s|A|ann").concat();
        shown.split('|').nth(4).unwrap().into()
    }
}

#[test]
fn a_type_that_may_do_io_runs_one_logged_call_at_a_time() {
    let mut pair = Pair::new(1);
    let task = pair.queue("a b");
    assert_eq!((task.handlers(), task.is_early), ("a".into(), false));
}

#[test]
fn a_single_call_is_logged_with_its_effects_and_keeps_the_id_that_its_handler_saw() {
    let mut pair = Pair::new(0);
    pair.call("wait");
    let waiting = pair.task();
    assert!(waiting.is_early);
    assert_eq!(pair.logged(), "0");
    assert_eq!(
        pair.report(&waiting.done(&["defer|state|{\"n\":1}"])),
        [""; 0]
    );
    pair.call("wake");
    let task = pair.task();
    assert_eq!((task.is_early, &*task.state), (true, "{\"n\":1}"));
    let effects = format!("return|ok|2|reply|{}|ok|1", waiting.calls[0].0);
    assert_eq!(
        pair.report(&task.done(&[&effects])),
        ["wake|ok|2", "wait|ok|1"]
    );
    assert_eq!(pair.grid.hear(pair.supervisor), [""; 0]);
}

#[test]
fn of_two_servers_that_run_early_on_one_state_only_the_first_commits() {
    let mut pair = Pair::new(0);
    let client = pair.other;
    let supervisor = pair.grid.supervise(2);
    pair.grid.tell(supervisor, "declare|w|A||0");
    pair.grid.tell(client, "call|late|A|ann|add|{}|d|1|1");
    let late = Sent::parse(&pair.grid.hear(supervisor)[0]);
    pair.call("add");
    let first = pair.task();
    assert!(late.is_early && first.is_early);
    assert_eq!(
        pair.report(&first.done(&["return|ok|1|state|1"])),
        ["add|ok|1"]
    );
    let mut again = pair
        .grid
        .tell(supervisor, &late.done(&["return|ok|1|state|1"]));
    again.extend(pair.grid.hear(pair.supervisor));
    assert_eq!(pair.grid.hear(client), [""; 0]);
    let again = Sent::parse(&again[0]);
    assert_eq!((again.is_early, &*again.state), (false, "1"));
}

#[test]
fn queued_calls_run_together_and_each_ends_on_its_own() {
    let mut pair = Pair::new(0);
    let batch = pair.queue("a b c d");
    assert_eq!(batch.handlers(), "a b c d");
    let done = batch.done(&[
        "return|ok|1|state|1",
        "return|refused|no",
        "return|ok|3|state|3",
    ]);
    assert_eq!(pair.report(&done), ["a|ok|1", "b|refused|no", "c|ok|3"]);
    let rest = pair.task();
    assert_eq!((rest.handlers(), &*rest.state), ("d".into(), "3"));
    let recent = pair.grid.tell(pair.client, "recent|r|A|ann").concat();
    assert_eq!(recent.matches("|client|").count(), 5, "{recent}");
}

#[test]
fn a_batch_ends_before_a_call_that_has_left_the_mailbox_or_needs_a_verdict() {
    let mut pair = Pair::new(0);
    let batch = pair.queue("a b c");
    let number = batch.calls[1].0.rsplit('-').next().unwrap();
    pair.grid
        .tell(pair.other, &format!("purge|p|A|ann|{number}|{number}"));
    assert!(pair.grid.hear(pair.client)[0].starts_with("b|failed|"));
    let done = batch.done(&[
        "return|ok|1|state|1",
        "return|ok|2|state|2",
        "return|ok|3|state|3",
    ]);
    assert_eq!(pair.report(&done), ["a|ok|1"]);
    assert_eq!(pair.task().state, "1");

    let mut pair = Pair::new(0);
    let batch = pair.queue("a b c");
    let misspelt = "return|ok|2|send|B|k|h|{}||";
    assert_eq!(
        pair.report(&batch.done(&["return|ok|1", misspelt, "return|ok|3"])),
        ["a|ok|1"]
    );
    let alone = pair.task();
    assert!(pair.report(&alone.done(&[misspelt]))[0].starts_with("b|failed|route \"B\""));
}

#[test]
fn a_batch_that_crashes_blames_no_call_and_its_calls_then_run_one_by_one() {
    let mut pair = Pair::new(0);
    let batch = pair.queue("a b c");
    pair.call("d e f g h i j");
    pair.grid.run(100);
    pair.report(&format!("crashed|{}|why", batch.number));
    for handlers in ["a", "b", "c", "d e", "f g h i"] {
        let batch = pair.task();
        assert_eq!(batch.handlers(), handlers);
        assert_eq!(pair.grid.tell(pair.client, "keys|k|A|stuck"), ["k|ok"]);
        pair.report(&batch.done(&["return|ok|0"; 4]));
    }
}

#[test]
fn an_early_run_that_is_handed_back_or_slow_lets_its_call_into_the_log() {
    let mut pair = Pair::new(0);
    pair.call("a");
    let early = pair.task();
    pair.report(&format!("again|{}|the type may do I/O", early.number));
    let logged = pair.task();
    assert!(early.is_early && !logged.is_early);
    assert_eq!(pair.report(&logged.done(&["return|ok|1"])), ["a|ok|1"]);

    pair.call("b");
    let slow = pair.task();
    pair.grid.run(1_000);
    assert_eq!(pair.logged(), "1");
    assert_eq!(pair.report(&slow.done(&["return|ok|2"])), ["b|ok|2"]);
    assert_eq!(pair.grid.hear(pair.supervisor), [""; 0]);
}

#[test]
fn a_call_is_not_lost_with_its_client_or_its_supervisor() {
    let mut pair = Pair::new(0);
    pair.call("a");
    assert!(pair.task().is_early);
    assert_eq!(pair.grid.tell(pair.client, "bye|b"), ["b|ok"]);
    assert_eq!(
        pair.logged(),
        "1",
        "it must not follow its client's goodbye"
    );
    pair.grid.run(7_000);
    pair.supervisor = pair.grid.supervise(1);
    pair.grid.run(300);
    assert_eq!(pair.task().handlers(), "a");
}
