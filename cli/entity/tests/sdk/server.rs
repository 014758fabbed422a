//! The servers' own `Entities`, with a real worker that runs the `Puppet` named `ann`.
//!
//! The test stands in for the supervisor, which takes no time, and for the receivers of messages.

mod races;

use crate::fixture::Worker;
use chatroom_agents::Address;
use chatroom_agents::driver::{Driver, Run};
use chatroom_entity::{Value, json};
use chatroom_entity_protocol::job::{Ending, Held, Hold, Progress, Tickets};
use chatroom_entity_protocol::read::{Direction, History, Items, Read};
use chatroom_entity_protocol::reply::{DeadLetter, Events};
use chatroom_entity_protocol::{
    After, CallId, ClientCall, Code, Effect, Invocation, Lineage, Operation, Origin, Outcome,
    Position, Report, Task,
};
use chatroom_machine::Duration;
use races::Races;
use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::Unbounded;

pub(crate) const FIRST_DATE: u64 = 1_000_000_000_000;
const TYPE: &str = "Puppet";
const KEY: &str = "ann";
/// In milliseconds, like all times here: how often a lease is renewed.
const RENEWAL: u64 = 10_000;

/// A task that the worker has run.
#[derive(Clone)]
pub(crate) struct Ran {
    pub(crate) origin: &'static str,
    pub(crate) steps: String,
    pub(crate) caller: String,
    /// Its effects after any `emit`, or `again` and the reason.
    pub(crate) answer: String,
}

#[derive(Clone)]
pub(crate) struct Message {
    /// The route, then the key, handler and arguments of a send or the text of an ask.
    pub(crate) text: String,
    /// Is `None` unless a result is wanted, and has yet to be given.
    pub(crate) receiver: Option<Receiver>,
}

#[derive(Clone)]
pub(crate) enum Receiver {
    Agent(Address),
    /// An `Other` that has deferred the call.
    Entity {
        key: String,
        id: String,
    },
}

#[derive(Clone)]
enum Request {
    Logged(u64),
    Answered(String),
}

#[derive(Clone)]
pub(crate) struct Server {
    driver: Driver,
    /// The calls' ids, in the order of the tasks. The worker sees `call-1` and so on in their place.
    ids: Vec<String>,
    requests: Vec<Request>,
    /// The attempts that are being held, each with the time of its timeout.
    held: Vec<(Run, u64)>,
    holds_tasks: bool,
    last_dead_letter: u64,
    /// Whether the step `reach` asks for a retry.
    pub(crate) is_down: bool,
    /// How many more times a wait may stop to run something.
    pub(crate) stops_left: u64,
    pub(crate) races: Races,
    pub(crate) runs: Vec<Ran>,
    pub(crate) messages: Vec<Message>,
    /// What a subscriber has got who was there from the start.
    pub(crate) events: Vec<String>,
}

impl Server {
    pub(crate) fn new() -> Self {
        Self {
            driver: Driver::new(FIRST_DATE, |schedule, after| {
                chatroom_manifest::next_date(schedule, after).ok()
            }),
            ids: Vec::new(),
            requests: Vec::new(),
            held: Vec::new(),
            holds_tasks: false,
            last_dead_letter: 0,
            is_down: false,
            stops_left: u64::MAX,
            races: Races::default(),
            runs: Vec::new(),
            messages: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        self.driver.date() - FIRST_DATE
    }

    /// Calls `run` as a client. The idempotency key may be empty.
    pub(crate) fn call(&mut self, worker: &mut Worker, arguments: &str, caller: &str, key: &str) {
        let invocation = Invocation {
            handler: "run",
            arguments,
        };
        let lineage = Lineage { caller, trace: "" };
        let request = if key.is_empty() {
            self.driver.call(TYPE, KEY, invocation, lineage)
        } else {
            let call = ClientCall {
                invocation,
                id: CallId::Idempotent(key),
                oldest: 0,
                lineage,
            };
            self.driver.request(TYPE, KEY, Operation::Call(call))
        };
        self.requests.push(Request::Logged(request));
        self.settle(worker);
    }

    /// Runs `look` beside the log.
    pub(crate) fn query(&mut self, worker: &mut Worker, steps: &str, caller: &str) {
        let state = self.state().to_owned();
        let task = Task {
            entity_type: TYPE,
            key: KEY,
            id: &format!("query-{}", self.ids.len()),
            time: self.now(),
            crashes: 0,
            origin: Origin::Query,
            invocation: Invocation {
                handler: "look",
                arguments: &json!({ "steps": steps }).to_string(),
            },
            state: &state,
            lineage: Lineage { caller, trace: "" },
            date: None,
        };
        let (_, answer) = self.ask_worker(worker, task);
        let result = answer.strip_prefix("return\t").expect(&answer);
        self.requests.push(Request::Answered(result.to_owned()));
    }

    /// Gives a message its result, whose code is `ok` or `refused`.
    pub(crate) fn answer(&mut self, worker: &mut Worker, message: usize, code: &str, result: &str) {
        match self.messages[message].receiver.take().unwrap() {
            Receiver::Agent(address) if code == "ok" => {
                self.driver.answer(&address, result.trim_matches('"'))
            }
            Receiver::Agent(address) => self.driver.answer(&address, &format!("error {result}")),
            Receiver::Entity { key, id } => {
                let invocation = Invocation {
                    handler: "reply",
                    arguments: "{}",
                };
                self.driver
                    .call("Other", &key, invocation, Lineage::default());
                let run = self.driver.next_run().unwrap();
                let effects = &format!("return\tok\tnull\treply\t{id}\t{code}\t{result}");
                self.driver.report(&run, Report::Done { effects });
            }
        }
        self.settle(worker);
    }

    /// Does what the method of this name does in a harness.
    pub(crate) fn hold_tasks(&mut self, worker: &mut Worker, hold: bool) {
        self.holds_tasks = hold;
        if !hold {
            self.races
                .note_release(self.held.iter().map(|(run, _)| run.task().id));
            for (run, _) in mem::take(&mut self.held) {
                self.run(worker, &run);
            }
            self.settle(worker);
        }
    }

    /// Lets a few microseconds pass, as between any two calls of a real client.
    pub(crate) fn pause(&mut self) {
        self.driver
            .advance_to(self.driver.now() + Duration::from_micros(10));
    }

    pub(crate) fn wait_until(&mut self, worker: &mut Worker, end: u64) {
        while self.now() < end && self.stops_left > 0 {
            let due = self.driver.next_due().map(|due| due.as_micros() / 1_000);
            let renewal = self.now() + RENEWAL;
            let timeouts = self.held.iter().map(|(_, timeout)| renewal.min(*timeout));
            let time = timeouts.chain(due).fold(end, u64::min);
            self.driver.advance_to(Duration::from_millis(time));
            let timed_out: Vec<_> = self
                .held
                .extract_if(.., |(_, timeout)| *timeout <= time)
                .collect();
            self.races.note_time(time, !timed_out.is_empty());
            for (run, _) in timed_out {
                let ending = Ending::Result(Outcome::Error(Code::Timeout, "it took too long"));
                self.request("task-work", "work", Operation::End(run.lease(), ending));
            }
            self.renew_leases();
            let earlier = self.runs.len();
            self.settle(worker);
            self.stops_left -= u64::from(self.runs.len() > earlier);
        }
    }

    /// Does all that is due within the present millisecond.
    fn settle(&mut self, worker: &mut Worker) {
        let now = self.now();
        let next_due = |driver: &Driver| {
            driver
                .next_due()
                .filter(|due| due.as_micros() / 1_000 == now)
        };
        loop {
            while let Some(due) = next_due(&self.driver) {
                self.driver.advance_to(due);
            }
            self.races.note_fired(now);
            let runs = self.take_runs();
            if runs.is_empty() {
                return;
            }
            self.drain(worker, runs);
        }
    }

    /// Runs tasks until the mailbox is empty or waits for a retry.
    fn drain(&mut self, worker: &mut Worker, mut runs: Vec<Run>) {
        while !runs.is_empty() {
            let (attempts, calls): (Vec<_>, Vec<_>) = runs
                .into_iter()
                .partition(|run| run.task().entity_type != TYPE);
            self.races
                .note_ready(&attempts, !calls.is_empty(), self.holds_tasks);
            for run in attempts {
                if let Origin::Job(attempt) = run.task().origin
                    && self.holds_tasks
                {
                    let timeout = self.now() + attempt.timeout;
                    self.held.push((run, timeout));
                } else {
                    self.run(worker, &run);
                }
            }
            for run in calls {
                self.run(worker, &run);
                self.renew_leases();
            }
            runs = self.take_runs();
        }
    }

    /// Receives the messages that have left, and returns the other tasks that are ready.
    fn take_runs(&mut self) -> Vec<Run> {
        for (route, text, address) in mem::take(&mut self.driver.asks) {
            let text = format!("{route}|{text}");
            self.messages.push(Message {
                text,
                receiver: Some(Receiver::Agent(address)),
            });
        }
        let mut runs = Vec::new();
        while let Some(run) = self.driver.next_run() {
            let Task {
                entity_type,
                key,
                id,
                invocation,
                ..
            } = run.task();
            if entity_type != "Other" {
                runs.push(run);
                continue;
            }
            self.messages.push(Message {
                text: format!(
                    "Other|{key}|{}|{}",
                    invocation.handler, invocation.arguments
                ),
                receiver: run.is_heard.then(|| Receiver::Entity {
                    key: key.to_owned(),
                    id: id.to_owned(),
                }),
            });
            self.driver.report(&run, Report::Done { effects: "defer" });
        }
        runs
    }

    /// Also ends the attempts that are cancelled.
    fn renew_leases(&mut self) {
        for (run, timeout) in mem::take(&mut self.held) {
            let lease = run.lease();
            let ticket = lease.ticket.number.to_string();
            let hold = Hold {
                holder: lease.holder,
                epoch: lease.ticket.epoch,
                tickets: Tickets::parse(&ticket).unwrap(),
                policy: None,
            };
            let reply = self
                .request("task-work", "work", Operation::Hold(hold))
                .unwrap();
            if Held::parse(fields(&reply))
                .unwrap()
                .cancelled
                .numbers()
                .count()
                == 0
            {
                self.held.push((run, timeout));
            } else {
                self.races.note_interruption();
                self.driver.report(
                    &run,
                    Report::Again {
                        reason: "cancelled",
                    },
                );
            }
        }
    }

    fn run(&mut self, worker: &mut Worker, run: &Run) {
        let task = run.task();
        let (emitted, answer) = self.ask_worker(worker, task);
        for (event, earlier) in emitted.iter().zip(0..) {
            let progress = Progress {
                earlier,
                events: event,
            };
            self.request(
                task.entity_type,
                task.key,
                Operation::Emit(run.lease(), progress),
            );
            self.take_events();
        }
        if let Some(reason) = answer.strip_prefix("again\t") {
            return self.driver.report(run, Report::Again { reason });
        }
        let effects = Effect::parse_all(&answer).unwrap();
        if task.entity_type == TYPE {
            self.races.note_commit(self.driver.now(), &task, &effects);
        }
        let effects = effects.into_iter().map(|mut effect| {
            if let Effect::Reply { id, .. } = &mut effect
                && let Some(number) = id.strip_prefix("call-")
                && let Some(real) = self.ids.get(number.parse::<usize>().unwrap() - 1)
            {
                *id = real;
            }
            effect.to_string()
        });
        let effects = &effects.collect::<Vec<_>>().join("\t");
        self.driver.report(run, Report::Done { effects });
        self.take_events();
    }

    /// Returns the events that a task emits, and its answer.
    fn ask_worker(&mut self, worker: &mut Worker, task: Task<'_>) -> (Vec<String>, String) {
        self.ids.push(task.id.to_owned());
        let (call, background_task) = task.id.split_at(task.id.find('.').unwrap_or(task.id.len()));
        let number = self.ids.iter().position(|id| id == call).unwrap() + 1;
        let id = format!("call-{number}{background_task}");
        let date = task.date.or(Some(self.driver.date()));
        let task = Task {
            id: &id,
            date,
            ..task
        };
        let mut line = format!("task\t1\t{task}");
        if self.is_down {
            line = line.replace("\"reach", "\"retry down");
        }
        let mut emitted = Vec::new();
        let mut message = worker.ask(&line).replace('|', "\t");
        let answer = loop {
            let (verb, rest) = message.split_once("\t1\t").expect(&message);
            match verb {
                "read" => {
                    let data = self.driver.read(TYPE, KEY, Read::parse(rest).unwrap());
                    worker.send(&format!("data\t1\t{data}"));
                }
                "emit" => emitted.push(rest.to_owned()),
                "again" => break format!("again\t{rest}"),
                _ => break rest.to_owned(),
            }
            message = worker.receive().replace('|', "\t");
        };
        let arguments: Value = task.invocation.arguments.parse().unwrap();
        let emits = emitted.iter().map(|event| format!("emit\t{event}\t"));
        self.runs.push(Ran {
            origin: task.origin.kind().name(),
            steps: arguments["steps"].as_str().unwrap().to_owned(),
            caller: task.lineage.caller.to_owned(),
            answer: emits.collect::<String>() + &answer,
        });
        (emitted, answer)
    }

    fn take_events(&mut self) {
        let read = Read::Events { after: 0, limit: 0 };
        let history = self.driver.read(TYPE, KEY, read);
        let newest = History::parse(fields(&history)).unwrap().newest;
        while (self.events.len() as u64) < newest {
            let page = self.subscribe(self.events.len() as u64).unwrap();
            let page = Events::parse(fields(&page)).unwrap();
            self.events
                .extend(page.events.into_iter().map(str::to_owned));
            assert_eq!(
                self.events.len() as u64,
                page.last,
                "an event was never seen"
            );
        }
    }

    /// Returns the reply, if it comes at once.
    fn request(&mut self, kind: &str, key: &str, operation: Operation<'_>) -> Option<String> {
        let request = self.driver.request(kind, key, operation);
        self.driver.replies.remove(&request)
    }

    /// Returns how many calls and queries clients have made.
    pub(crate) fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Returns the result of one of them, if it has come.
    pub(crate) fn result(&self, request: usize) -> Option<&str> {
        match &self.requests[request] {
            Request::Logged(number) => self.driver.replies.get(number).map(String::as_str),
            Request::Answered(result) => Some(result),
        }
    }

    /// Returns the reply to a new subscriber, unless it would have to wait.
    pub(crate) fn subscribe(&mut self, after: u64) -> Option<String> {
        let position = Position {
            after: After::Event(after),
            history: None,
        };
        self.request(TYPE, KEY, Operation::Events(position))
    }

    /// Returns the code and reason of each new dead letter.
    pub(crate) fn take_dead_letters(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        loop {
            let after = self.last_dead_letter;
            let page = self.request(TYPE, KEY, Operation::Dead { after }).unwrap();
            let letters = DeadLetter::parse_page(fields(&page)).unwrap();
            let Some(last) = letters.last() else {
                return errors;
            };
            self.last_dead_letter = last.number;
            errors.extend(
                letters
                    .iter()
                    .map(|letter| format!("{}: {}", letter.code, letter.reason)),
            );
        }
    }

    pub(crate) fn state(&self) -> &str {
        self.driver.state(TYPE, KEY)
    }

    pub(crate) fn set_state(&mut self, state: &str) {
        self.driver.set_state(TYPE, KEY, state);
    }

    pub(crate) fn items(&self) -> BTreeMap<String, String> {
        let read = Read::Items {
            map: "notes",
            from: Unbounded,
            to: Unbounded,
            direction: Direction::Ascending,
            limit: u64::MAX,
        };
        let page = self.driver.read(TYPE, KEY, read);
        let items = Items::parse(fields(&page)).unwrap().page.into_iter();
        items
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }
}

/// Returns the fields after the `ok` of a reply.
fn fields(reply: &str) -> &str {
    let rest = reply.strip_prefix("ok").expect(reply);
    rest.strip_prefix('\t').unwrap_or(rest)
}
