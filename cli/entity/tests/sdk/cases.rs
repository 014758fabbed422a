//! Runs tests/cases.txt, which the SDK in Python must pass too, on both kinds of worker, in a
//! [`Harness`] and on a [`Server`].

use crate::fixture::Worker;
use crate::puppet::{self, Call, Other, Puppet, expand, first_word};
use crate::server::{FIRST_DATE, Server};
use chatroom_entity::testing::Harness;
use chatroom_entity::{Error, ErrorKind, Result, Value, json};
use chatroom_entity_protocol::read::{Direction, History, Items, Read};
use chatroom_entity_protocol::{EffectKind, limits};
use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, mem};

const CASES: &str = include_str!("../cases.txt");
const RUNNERS: [&str; 9] = [
    "python",
    "rust",
    "workers",
    "harnesses",
    "tests",
    "test-workers",
    "python-run",
    "rust-run",
    "servers",
];

/// A line's first word, and the rest.
type Line = (&'static str, &'static str);

fn lines() -> impl Iterator<Item = Line> {
    let lines = CASES.lines().map(first_word);
    lines.filter(|(word, _)| !matches!(*word, "" | "#"))
}

/// Returns the lines of each case for a runner with these names. Prints the name of each in turn,
/// so that the output of a failed test ends with it.
fn cases_for(names: &[&str]) -> impl Iterator<Item = Vec<Line>> {
    let mut cases = Vec::<(&str, Vec<Line>, bool)>::new();
    for (word, rest) in lines().filter(|(word, _)| *word != "limit") {
        if word == "case" {
            cases.push((rest, Vec::new(), true));
            continue;
        }
        let (name, lines, is_ours) = cases.last_mut().unwrap();
        if word == "only" {
            let (runners, _reason) = rest.split_once(": ").expect(name);
            assert!(
                runners.split(' ').all(|runner| RUNNERS.contains(&runner)),
                "{name}"
            );
            *is_ours = runners.split(' ').any(|runner| names.contains(&runner));
        } else {
            lines.push((word, rest));
        }
    }
    let ours = cases.into_iter().filter(|(.., is_ours)| *is_ours);
    ours.map(|(name, lines, _)| {
        println!("case {name}");
        lines
    })
}

fn fields(text: &str) -> Vec<String> {
    text.split('|').map(expand).collect()
}

#[track_caller]
fn check(found: &[String], expected: &[String]) {
    let fits = |(field, pattern): (&String, &String)| match pattern.strip_prefix('~') {
        Some(part) => field.contains(part),
        None => field == pattern,
    };
    let brief = |fields: &[String]| {
        fields
            .iter()
            .map(|field| format!("{field:.200}"))
            .collect::<Vec<_>>()
    };
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(fits),
        "expected {:?}, got {:?}",
        brief(expected),
        brief(found)
    );
}

/// What a server would have stored of the expected answers.
#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) state: String,
    notes: BTreeMap<String, String>,
    events: Vec<String>,
}

impl Stored {
    pub(crate) fn apply(&mut self, effect: &[String]) {
        match effect.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["state", state] => state.clone_into(&mut self.state),
            ["delete"] => {
                self.state.clear();
                self.notes.clear();
            }
            ["put", "notes", key, value] => drop(self.notes.insert(key.into(), value.into())),
            ["remove", "notes", key] => drop(self.notes.remove(key)),
            ["clear", "notes"] => self.notes.clear(),
            ["event" | "emit", event] => self.events.push(event.into()),
            _ => {}
        }
    }

    pub(crate) fn read(&self, read: &str) -> String {
        match Read::parse(&read.replace('|', "\t")).unwrap() {
            Read::Items {
                map,
                from,
                to,
                direction,
                limit,
            } => {
                assert_eq!(map, "notes");
                let items = self
                    .notes
                    .iter()
                    .map(|(key, value)| (key.as_str(), value.as_str()));
                let mut page: Vec<_> = items.filter(|(key, _)| (from, to).contains(key)).collect();
                if direction == Direction::Descending {
                    page.reverse();
                }
                let count = page.len() as u64;
                page.truncate(limit.min(2) as usize);
                Items { count, page }.encode()
            }
            Read::Events { after, limit } => {
                let events = self.events.iter().map(String::as_str).skip(after as usize);
                let events = events.take(limit.min(2) as usize).collect();
                History {
                    newest: self.events.len() as u64,
                    first: after + 1,
                    events,
                }
                .encode()
            }
        }
    }
}

fn play_on_worker(worker: &mut Worker, lines: &[Line]) {
    let mut stored = Stored::default();
    let mut time = 0;
    let mut lineage = "|".to_owned();
    let mut unreadable = None;
    let mut number = 0;
    let mut answers = Vec::new();
    for &(word, rest) in lines {
        match word {
            "stored" => rest.clone_into(&mut stored.state),
            "at" => time = rest.parse().unwrap(),
            "from" if rest.contains('|') => lineage = rest.to_owned(),
            "from" => lineage = format!("{rest}|"),
            "unreadable" => unreadable = Some(rest.to_owned()),
            "answered" | "sent" => {}
            "=>" => {
                let found = mem::take(&mut answers).join("|");
                let found: Vec<_> = found.split('|').map(str::to_owned).collect();
                let (first, further) = rest.split_at(rest.find(", then|").unwrap_or(rest.len()));
                let expected = first
                    .split(", ")
                    .map(|effect| match effect.split_once('|') {
                        Some((verb @ ("emit" | "again"), text)) => {
                            format!("{verb}|{number}|{text}")
                        }
                        Some(("return", _)) => format!("done|{number}|{effect}"),
                        None if effect == "defer" => format!("done|{number}|{effect}"),
                        _ => effect.to_owned(),
                    });
                check(
                    &found,
                    &fields(
                        &(expected.collect::<Vec<_>>().join("|") + &further.replace(", ", "|")),
                    ),
                );
                rest.split(", ")
                    .for_each(|effect| stored.apply(&fields(effect)));
            }
            _ => {
                number += 1;
                let inherited = format!("{lineage}|{}", FIRST_DATE + time);
                let task = if word == "attempt" {
                    let [id, attempt, steps] = rest.split('|').collect::<Vec<_>>()[..] else {
                        panic!("attempt {rest}");
                    };
                    let call = format!("task|work|{}", json!({ "steps": steps }));
                    format!(
                        "task-work|work|{id}|{time}|0|{call}||||{inherited}|1|1|{attempt}|60000|ann"
                    )
                } else {
                    let mut calls = rest.split('|');
                    let mut task = match word {
                        "batch" => task_of("client", calls.next().unwrap()),
                        _ => task_of(word, rest),
                    };
                    if task.len() <= 6 {
                        task.resize(6, String::new());
                        task.push(inherited.clone());
                    }
                    for (steps, at) in calls.filter(|_| word == "batch").zip(2..) {
                        let call = task_of("client", steps)[1..].join("|");
                        task.push(format!(
                            "then|call-{number}.{at}|{time}|{call}|||{inherited}"
                        ));
                    }
                    let call = task[1..4].join("|");
                    let further = task[4..].join("|");
                    format!(
                        "{}|ann|call-{number}|{time}|0|{call}|{}|{further}",
                        task[0], stored.state
                    )
                };
                worker.send(&format!("task|{number}|{task}"));
                loop {
                    let message = worker.receive();
                    if let Some(read) = message.strip_prefix(&format!("read|{number}|")) {
                        let data = unreadable.clone().unwrap_or_else(|| stored.read(read));
                        worker.send(&format!("data|{number}|{data}"));
                        continue;
                    }
                    let is_last = !message.starts_with("emit|");
                    answers.push(message);
                    if is_last {
                        break;
                    }
                }
            }
        }
    }
}

/// Returns the fields of the line `task` that a line stands for.
fn task_of(word: &str, rest: &str) -> Vec<String> {
    let arguments = |steps| json!({ "steps": steps });
    let task = match (word, &rest.split('|').collect::<Vec<_>>()[..]) {
        ("client" | "timer", [steps]) => format!("Puppet|{word}|run|{}", arguments(steps)),
        ("query", [steps]) => format!("Puppet|query|look|{}", arguments(steps)),
        ("callback" | "result", [code, result, steps]) => {
            format!(
                "Puppet|callback|resume|{}|{code}|{result}",
                arguments(steps)
            )
        }
        ("task", _) => expand(rest),
        _ => panic!("a worker can't play the line `{word} {rest}`"),
    };
    task.split('|').map(str::to_owned).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// The results of calls and callbacks, and the errors of timers.
    Results,
    Answered,
    Events,
    Sends,
    Asks,
}

#[derive(Default)]
struct Observations(BTreeMap<Subject, Vec<String>>);

impl Observations {
    fn add(&mut self, subject: Subject, fields: impl IntoIterator<Item = impl ToString>) {
        let fields = fields.into_iter().map(|field| field.to_string());
        self.0.entry(subject).or_default().extend(fields);
    }

    fn add_result(&mut self, subject: Subject, result: Result<Value>) {
        match result {
            Ok(value) => self.add(subject, ["ok", &value.to_string()]),
            Err(error) => self.add(subject, error.to_string().splitn(2, ": ")),
        }
    }
}

/// Plays one case, and collects what it expects and what the harness shows.
struct HarnessRun {
    harness: Harness<Puppet>,
    time: Duration,
    /// The first word of the last task's line.
    task: &'static str,
    state: Option<Value>,
    /// `None` while a stored state may have items that have not been moved.
    notes: Option<Stored>,
    expected: Observations,
    found: Observations,
}

impl HarnessRun {
    fn play(lines: &[Line]) {
        let mut run = Self {
            harness: Harness::new("ann").with_date(UNIX_EPOCH + Duration::from_millis(FIRST_DATE)),
            time: Duration::ZERO,
            task: "",
            state: None,
            notes: Some(Stored::default()),
            expected: Observations::default(),
            found: Observations::default(),
        };
        for &(word, rest) in lines {
            run = run.play_line(word, rest);
        }
        run.advance(Duration::from_millis(2 * limits::MAX_DELAY));
        run.compare();
    }

    fn play_line(mut self, word: &'static str, rest: &str) -> Self {
        match (word, &rest.split('|').collect::<Vec<_>>()[..]) {
            ("stored", _) => {
                let state: Value = rest.parse().unwrap();
                self.state = Some(state.clone());
                self.notes = None;
                self.harness = self.harness.with_stored(state);
            }
            ("at", _) => self.advance(Duration::from_millis(rest.parse().unwrap())),
            ("client", [steps]) => {
                let steps = (*steps).to_owned();
                self.call(Call::Run { steps });
            }
            ("query", [steps]) => {
                let steps = (*steps).to_owned();
                self.call(Call::Look { steps });
            }
            ("from", [caller]) => self.harness.set_caller(caller),
            ("sent", [key, steps]) => {
                let arguments = json!({ "steps": steps }).to_string();
                self.expected
                    .add(Subject::Sends, ["Other", key, "run", &arguments]);
            }
            ("callback", [code @ ("ok" | "refused"), result, steps]) => {
                let result = match *code {
                    "ok" => Ok(serde_json::from_str(result).unwrap()),
                    _ => Err(Error::refused(result)),
                };
                let steps = (*steps).to_owned();
                self.call(Call::Resume { result, steps });
            }
            ("timer" | "result" | "attempt", _) => self.task = word,
            ("=>", ["again", reason]) => self.expected.add(Subject::Results, ["retry", reason]),
            ("=>", _) => rest
                .split(", ")
                .for_each(|effect| self.expect(&fields(effect))),
            ("answered", _) => self.expected.add(Subject::Answered, fields(rest)),
            _ => panic!("a harness can't play the line `{word} {rest}`"),
        }
        self
    }

    fn call(&mut self, call: Call) {
        self.compare();
        self.task = "client";
        let result = self.harness.call(call);
        self.found.add_result(Subject::Results, result);
    }

    fn advance(&mut self, time: Duration) {
        let step = time - mem::replace(&mut self.time, time);
        let mut result = self.harness.advance(step);
        // It stops at a timer's error, and the cases have those only at the end of a step.
        while let Err(error) = result {
            assert_ne!(error.kind(), ErrorKind::Retry, "a timer would never end");
            self.found.add_result(Subject::Results, Err(error));
            result = self.harness.advance(Duration::ZERO);
        }
    }

    fn expect(&mut self, effect: &[String]) {
        let (verb, values) = effect.split_first().unwrap();
        if let Some(notes) = &mut self.notes {
            notes.apply(effect);
        }
        if verb == "emit" {
            return self.expected.add(Subject::Events, values);
        }
        match EffectKind::parse(verb).expect(verb) {
            EffectKind::Return if self.task == "attempt" => {}
            EffectKind::Return if self.task != "client" && values[0] == "ok" => {}
            EffectKind::Return => self.expected.add(Subject::Results, values),
            EffectKind::Defer => self.expected.add(Subject::Results, ["ok", "null"]),
            EffectKind::State => self.state = Some(values[0].parse().unwrap()),
            EffectKind::Delete => self.state = None,
            EffectKind::Send => self.expected.add(Subject::Sends, &values[..4]),
            EffectKind::Ask => self.expected.add(Subject::Asks, &values[..2]),
            EffectKind::Event => self.expected.add(Subject::Events, values),
            // What these bring about has lines of its own.
            EffectKind::Timer | EffectKind::Cancel | EffectKind::Reply => {}
            EffectKind::At | EffectKind::Every | EffectKind::Post | EffectKind::Start => {}
            EffectKind::Put | EffectKind::Remove | EffectKind::Clear | EffectKind::Trace => {}
        }
    }

    fn compare(&mut self) {
        let Self { harness, found, .. } = self;
        found.add(Subject::Events, harness.take_events());
        for result in harness.take_replies() {
            found.add_result(Subject::Answered, result);
        }
        for (key, call) in harness.take_sends::<Other>() {
            let arguments = json!(call)["run"].to_string();
            found.add(Subject::Sends, ["Other", &key, "run", &arguments]);
        }
        for (route, message) in harness.take_asks() {
            found.add(Subject::Asks, [route, message]);
        }
        assert!(harness.stored() == self.state, "another state is stored");
        if let Some(Stored { notes, .. }) = &self.notes {
            let items = harness.state().notes;
            let items = items.iter().map(Result::unwrap);
            assert_eq!(
                *notes,
                items.map(|(key, value)| (key, value.to_string())).collect()
            );
        }
        let mut expected = mem::take(&mut self.expected.0);
        for (subject, found) in mem::take(&mut found.0) {
            check(&found, &expected.remove(&subject).unwrap_or_default());
        }
        assert!(expected.is_empty(), "nothing came of {:?}", expected.keys());
    }
}

/// Plays one case. The server must make its tasks and no others, and keep what their answers say.
fn play_on_server(worker: &mut Worker, lines: &[Line]) {
    let mut server = Server::new();
    let mut caller = "";
    let mut stored = Stored::default();
    let mut runs = Vec::new();
    let mut messages = Vec::new();
    // The result of each client's call, which is empty until it has one.
    let mut results = Vec::<Vec<String>>::new();
    let mut task = "";
    for &(word, rest) in lines {
        match (word, &rest.split('|').collect::<Vec<_>>()[..]) {
            ("stored", _) => {
                server.set_state(rest);
                rest.clone_into(&mut stored.state);
            }
            ("at", _) => server.wait_until(worker, rest.parse().unwrap()),
            ("from", [name]) => caller = name,
            ("client", [steps]) => {
                server.call(worker, &json!({ "steps": steps }).to_string(), caller, "")
            }
            ("query", [steps]) => server.query(worker, steps, caller),
            ("callback", [code, result, _]) => {
                server.answer(worker, server.messages.len() - 1, code, result)
            }
            ("timer" | "result" | "attempt", _) => {}
            ("sent", [key, steps]) => {
                messages.push(format!("Other|{key}|run|{}", json!({ "steps": steps })))
            }
            ("answered", _) => {
                *results.iter_mut().find(|result| result.is_empty()).unwrap() = fields(rest)
            }
            ("=>", _) => {
                for effect in rest.split(", ").map(fields) {
                    stored.apply(&effect);
                    match effect[0].as_str() {
                        "return" if matches!(task, "client" | "query") => {
                            *results.last_mut().unwrap() = effect[1..].into()
                        }
                        "send" => messages.push(effect[1..5].join("|")),
                        "ask" => messages.push(effect[1..3].join("|")),
                        _ => {}
                    }
                    runs.extend(effect);
                }
            }
            _ => panic!("a server can't play the line `{word} {rest}`"),
        }
        if matches!(
            word,
            "client" | "query" | "callback" | "result" | "timer" | "attempt"
        ) {
            task = word;
            let origin = match word {
                "result" => "callback",
                "attempt" => "task",
                _ => word,
            };
            runs.extend([origin, rest.rsplit('|').next().unwrap()].map(expand));
        }
        if matches!(word, "client" | "query") {
            results.push(Vec::new());
            server.pause();
        }
    }
    if !lines.last().unwrap().1.starts_with("again|") {
        server.wait_until(worker, 2 * limits::MAX_DELAY);
    }
    let found = server.runs.iter().flat_map(|run| {
        let answer = run.answer.split('\t').map(str::to_owned);
        [run.origin.to_owned(), expand(&run.steps)]
            .into_iter()
            .chain(answer)
    });
    check(&found.collect::<Vec<_>>(), &runs);
    for (number, expected) in results.iter().enumerate() {
        let found = server
            .result(number)
            .map(|result| result.split('\t').map(str::to_owned));
        check(&found.into_iter().flatten().collect::<Vec<_>>(), expected);
    }
    let mut found: Vec<_> = server
        .messages
        .iter()
        .map(|message| message.text.clone())
        .collect();
    // Only the messages to one receiver have an order.
    for messages in [&mut found, &mut messages] {
        messages.sort_by_key(|text| text.starts_with("Other|"));
    }
    check(&found, &messages);
    check(&server.events, &stored.events);
    check(&[server.state().to_owned()], &[stored.state]);
    assert_eq!(server.items(), stored.notes);
}

pub(crate) fn spawn_puppet(mode: &str) -> Worker {
    if env::var_os("CHATROOM_WORKER").is_some() {
        puppet::app().run();
    }
    Worker::spawn("cases::on_a_worker_of_chatroom_run", mode)
}

pub(crate) fn start_puppet(mode: &str) -> Worker {
    let mut worker = spawn_puppet(mode);
    worker.expect_greeting("Puppet");
    worker
}

fn run_worker(mode: &str, names: &[&str]) {
    let mut worker = start_puppet(mode);
    for lines in cases_for(&[&["rust", "workers"], names].concat()) {
        play_on_worker(&mut worker, &lines);
    }
    worker.finish();
}

#[test]
fn on_a_worker_of_chatroom_run() {
    run_worker("serve", &["rust-run"]);
}

#[test]
fn on_a_worker_of_chatroom_test() {
    run_worker("test", &["tests", "test-workers"]);
}

#[test]
fn in_a_harness() {
    for lines in cases_for(&["rust", "harnesses", "tests"]) {
        HarnessRun::play(&lines);
    }
}

#[test]
fn on_a_server() {
    let mut worker = start_puppet("serve");
    for lines in cases_for(&["rust", "servers"]) {
        play_on_server(&mut worker, &lines);
    }
    worker.finish();
}

#[test]
fn each_effect_has_a_case_for_all_runners() {
    let cases = CASES.split("\ncase ").skip(1);
    let common = cases.filter(|case| !case.contains("\nonly "));
    let answers = common
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("=> "));
    let effects = answers.flat_map(|answer| answer.split(", "));
    let verbs: Vec<_> = effects
        .filter_map(|effect| effect.split('|').next())
        .collect();
    // A harness has no traces.
    for kind in EffectKind::ALL
        .iter()
        .filter(|kind| **kind != EffectKind::Trace)
    {
        assert!(
            verbs.contains(&kind.name()),
            "tests/cases.txt has no case with the effect `{kind}`"
        );
    }
}

#[test]
fn the_limits_are_those_of_the_protocol() {
    for (_, limit) in lines().filter(|(word, _)| *word == "limit") {
        let (name, value) = first_word(limit);
        let ours = match name {
            "MAX_TYPE_NAME" => limits::MAX_TYPE_NAME.to_string(),
            "MAX_NAME" => limits::MAX_NAME.to_string(),
            "MAX_PAYLOAD" => limits::MAX_PAYLOAD.to_string(),
            "MAX_CONTEXT" => limits::MAX_CONTEXT.to_string(),
            "MAX_REPORT" => limits::MAX_REPORT.to_string(),
            "MAX_REASON" => limits::MAX_REASON.to_string(),
            "MAX_DEPTH" => limits::MAX_DEPTH.to_string(),
            "MAX_MAILBOX" => limits::MAX_MAILBOX.to_string(),
            "MAX_WINDOW" => limits::MAX_WINDOW.to_string(),
            "MAX_PENDING" => limits::MAX_PENDING.to_string(),
            "MAX_DELAY" => limits::MAX_DELAY.to_string(),
            "MAX_PAGE" => limits::MAX_PAGE.to_string(),
            "MAX_INDEXES" => limits::MAX_INDEXES.to_string(),
            "MAX_JOB_BACKOFF" => limits::MAX_JOB_BACKOFF.as_millis().to_string(),
            "MIN_BACKOFF" => limits::MIN_BACKOFF.as_millis().to_string(),
            "MAX_BACKOFF" => limits::MAX_BACKOFF.as_millis().to_string(),
            _ => panic!("the protocol has no limit {name}"),
        };
        assert_eq!(ours, value, "{name}");
    }
}
