//! Runs tests/cases.txt, which the SDK in Python must pass too, on both kinds of worker and in a
//! [`Harness`].

use crate::fixture::Worker;
use crate::puppet::{Call, Other, Puppet, expand, first_word};
use chatroom_entity::testing::Harness;
use chatroom_entity::{App, Error, ErrorKind, Result, Value, json};
use chatroom_entity_protocol::{EffectKind, limits};
use std::collections::BTreeMap;
use std::time::Duration;
use std::{env, mem};

const CASES: &str = include_str!("../cases.txt");
const RUNNERS: [&str; 7] = [
    "python",
    "rust",
    "workers",
    "harnesses",
    "tests",
    "python-run",
    "rust-run",
];

/// A line's first word, and the rest.
type Line = (&'static str, &'static str);

fn lines() -> impl Iterator<Item = Line> {
    let lines = CASES.lines().map(first_word);
    lines.filter(|(word, _)| !matches!(*word, "" | "#"))
}

/// Returns the lines of each case for a runner with these names. Prints the name of each in turn,
/// so that the output of a failed test ends with it.
fn cases_for(names: [&str; 3]) -> impl Iterator<Item = Vec<Line>> {
    let mut cases = Vec::<(&str, Vec<Line>, bool)>::new();
    for (word, rest) in lines().filter(|(word, _)| *word != "limit") {
        if word == "case" {
            cases.push((rest, Vec::new(), true));
            continue;
        }
        let (name, lines, is_ours) = cases.last_mut().unwrap();
        if word == "only" {
            let (runners, _reason) = rest.split_once(": ").expect(name);
            assert!(runners.split(' ').all(|it| RUNNERS.contains(&it)), "{name}");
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
    let brief = |fields: &[String]| Vec::from_iter(fields.iter().map(|it| format!("{it:.200}")));
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(fits),
        "expected {:?}, got {:?}",
        brief(expected),
        brief(found)
    );
}

fn play_on_worker(worker: &mut Worker, lines: &[Line]) {
    let mut state = String::new();
    let mut time = "0";
    let mut number = 0;
    let mut answer = String::new();
    for &(word, rest) in lines {
        match word {
            "stored" => state = rest.to_owned(),
            "at" => time = rest,
            "answered" => {}
            "=>" => {
                let expected = match rest.strip_prefix("again|") {
                    Some(reason) => format!("again|{number}|{reason}"),
                    None => format!("done|{number}|{}", rest.replace(", ", "|")),
                };
                let found = Vec::from_iter(answer.split('|').map(str::to_owned));
                check(&found, &fields(&expected));
                match &fields(rest.rsplit(", ").next().unwrap())[..] {
                    [verb, new] if verb == "state" => state.clone_from(new),
                    [verb] if verb == "delete" => state.clear(),
                    _ => {}
                }
            }
            _ => {
                number += 1;
                let task = task_of(word, rest);
                let call = task[1..4].join("|");
                let result = task[4..].join("|");
                answer = worker.ask(&format!(
                    "task|{number}|{}|ann|call-{number}|{time}|0|{call}|{state}|{result}",
                    task[0]
                ));
            }
        }
    }
}

/// Returns the fields of the line `task` that a line stands for.
fn task_of(word: &str, rest: &str) -> Vec<String> {
    let arguments = |steps| json!({ "steps": steps });
    let task = match (word, &Vec::from_iter(rest.split('|'))[..]) {
        ("client" | "timer", [steps]) => format!("Puppet|{word}|run|{}", arguments(steps)),
        ("callback", [code, result, steps]) => {
            format!("Puppet|{word}|resume|{}|{code}|{result}", arguments(steps))
        }
        ("task", _) => expand(rest),
        _ => panic!("a worker can't play the line `{word} {rest}`"),
    };
    task.split('|').map(str::to_owned).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// Of calls and callbacks, and the errors of timers.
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
    /// Whether the last task is a timer's.
    is_timer: bool,
    state: Option<Value>,
    expected: Observations,
    found: Observations,
}

impl HarnessRun {
    fn play(lines: &[Line]) {
        let mut run = Self {
            harness: Harness::new("ann"),
            time: Duration::ZERO,
            is_timer: false,
            state: None,
            expected: Observations::default(),
            found: Observations::default(),
        };
        for &(word, rest) in lines {
            run = run.play_line(word, rest);
        }
        run.advance(Duration::from_millis(2 * limits::MAX_DELAY));
        run.compare();
    }

    fn play_line(mut self, word: &str, rest: &str) -> Self {
        match (word, &Vec::from_iter(rest.split('|'))[..]) {
            ("stored", _) => {
                let state: Value = rest.parse().unwrap();
                self.state = Some(state.clone());
                self.harness = self.harness.with_stored(state);
            }
            ("at", _) => self.advance(Duration::from_millis(rest.parse().unwrap())),
            ("client", [steps]) => {
                let steps = (*steps).to_owned();
                self.call(Call::Run { steps });
            }
            ("callback", [code @ ("ok" | "refused"), result, steps]) => {
                let result = match *code {
                    "ok" => Ok(serde_json::from_str(result).unwrap()),
                    _ => Err(Error::refused(result)),
                };
                let steps = (*steps).to_owned();
                self.call(Call::Resume { result, steps });
            }
            ("timer", _) => self.is_timer = true,
            ("=>", ["again", reason]) => self.expected.add(Subject::Results, ["retry", reason]),
            ("=>", _) => rest.split(", ").for_each(|it| self.expect(&fields(it))),
            ("answered", _) => self.expected.add(Subject::Answered, fields(rest)),
            _ => panic!("a harness can't play the line `{word} {rest}`"),
        }
        self
    }

    fn call(&mut self, call: Call) {
        self.compare();
        self.is_timer = false;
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
        match EffectKind::parse(verb).expect(verb) {
            EffectKind::At
            | EffectKind::Every
            | EffectKind::Post
            | EffectKind::Start
            | EffectKind::Put
            | EffectKind::Remove
            | EffectKind::Clear
            | EffectKind::Trace => todo!(),
            EffectKind::Return if self.is_timer && values[0] == "ok" => {}
            EffectKind::Return => self.expected.add(Subject::Results, values),
            EffectKind::Defer => self.expected.add(Subject::Results, ["ok", "null"]),
            EffectKind::State => self.state = Some(values[0].parse().unwrap()),
            EffectKind::Delete => self.state = None,
            EffectKind::Send => self.expected.add(Subject::Sends, &values[..4]),
            EffectKind::Ask => self.expected.add(Subject::Asks, &values[..2]),
            EffectKind::Event => self.expected.add(Subject::Events, values),
            // What these bring about has lines of its own.
            EffectKind::Timer | EffectKind::Cancel | EffectKind::Reply => {}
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
        let mut expected = mem::take(&mut self.expected.0);
        for (subject, found) in mem::take(&mut found.0) {
            check(&found, &expected.remove(&subject).unwrap_or_default());
        }
        assert!(expected.is_empty(), "nothing came of {:?}", expected.keys());
    }
}

fn run_worker(mode: &str, name: &str) {
    if env::var_os("CHATROOM_WORKER").is_some() {
        App::new().entity::<Puppet>().run();
    }
    let mut worker = Worker::spawn("cases::on_a_worker_of_chatroom_run", mode);
    assert_eq!(worker.receive(), "hello|1|Puppet");
    for lines in cases_for(["rust", "workers", name]) {
        play_on_worker(&mut worker, &lines);
    }
    worker.finish();
}

#[test]
fn on_a_worker_of_chatroom_run() {
    run_worker("serve", "rust-run");
}

#[test]
fn on_a_worker_of_chatroom_test() {
    run_worker("test", "tests");
}

#[test]
fn in_a_harness() {
    for lines in cases_for(["rust", "harnesses", "tests"]) {
        HarnessRun::play(&lines);
    }
}

#[test]
fn each_effect_has_a_case_for_all_runners() {
    let cases = CASES.split("\ncase ").skip(1);
    let common = cases.filter(|case| !case.contains("\nonly "));
    let answers = common
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("=> "));
    let effects = answers.flat_map(|answer| answer.split(", "));
    let verbs = Vec::from_iter(effects.filter_map(|effect| effect.split('|').next()));
    for kind in EffectKind::ALL {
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
            "MAX_DELAY" => limits::MAX_DELAY.to_string(),
            "MIN_BACKOFF" => limits::MIN_BACKOFF.as_millis().to_string(),
            "MAX_BACKOFF" => limits::MAX_BACKOFF.as_millis().to_string(),
            _ => panic!("the protocol has no limit {name}"),
        };
        assert_eq!(ours, value, "{name}");
    }
}
