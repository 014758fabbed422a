//! Replays programs in the harness of each SDK.

use super::{Facts, Imitation, Line, Played};
use crate::puppet::{Call, Other, Puppet};
use crate::server::FIRST_DATE;
use chatroom_entity::testing::Harness;
use chatroom_entity::{Error, Result, Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

/// Changes the text of a call's steps, so that the harness seems to break a rule.
type Bug = (&'static str, &'static str);

pub(super) const RUST_BUGS: [(&str, Bug); 5] = [
    ("a cancellation does nothing", ("cancel a", "reach")),
    (
        "a timer does not replace its namesake",
        ("timer b", "after"),
    ),
    (
        "a deferred call is never refused",
        ("dismiss p", "dismiss none"),
    ),
    ("a task is not repeated", ("flaky", "refuse no")),
    ("timers have a higher limit", ("repeat 400", "repeat 390")),
];

#[derive(Default)]
pub(super) struct InRust {
    pub(super) bug: Option<Bug>,
}

impl Imitation for InRust {
    fn replay(&mut self, program: &[Played]) -> Option<Vec<Facts>> {
        let mut harness =
            Harness::<Puppet>::new("ann").with_date(UNIX_EPOCH + Duration::from_millis(FIRST_DATE));
        let mut caller = "";
        let mut all = Vec::new();
        for Played { line, callback, .. } in program {
            let mut outcomes = Vec::new();
            let mut time = Duration::ZERO;
            match line {
                Line::Call {
                    times,
                    key: "",
                    arguments,
                } if !arguments.contains("every - ") => {
                    let arguments = self.bug.map_or(arguments.clone(), |(right, wrong)| {
                        arguments.replace(right, wrong)
                    });
                    for _ in 0..*times {
                        let call = serde_json::from_str(&format!("{{\"run\":{arguments}}}"));
                        outcomes.push(harness.call(call.unwrap()));
                    }
                }
                Line::Query(steps) => outcomes.push(harness.call(Call::Look {
                    steps: steps.clone(),
                })),
                Line::Caller(name) => caller = name,
                Line::Wait(millis) => time = Duration::from_millis(*millis),
                Line::Answer { refuses, .. } => {
                    if let Some(run) = callback {
                        let result = if *refuses {
                            Err(Error::refused("no"))
                        } else {
                            Ok("yes".to_owned())
                        };
                        harness.set_caller(&run.caller);
                        let call = Call::Resume {
                            result,
                            steps: run.steps.clone(),
                        };
                        outcomes.extend(harness.call(call).err().map(Err));
                    }
                }
                Line::Hold(hold) => harness.hold_tasks(*hold),
                Line::Call { .. } | Line::Outage(_) | Line::Subscribe(_) => return None,
            }
            harness.set_caller(caller);
            advance(&mut harness, time, &mut outcomes);
            all.push(facts(&mut harness, outcomes));
        }
        Some(all)
    }

    /// This harness tells neither whose result it has, nor a deferred call from one without a value.
    fn reduce(&self, fact: String) -> Option<String> {
        match fact.split_once('|') {
            Some((_, "ok: null")) => None,
            Some((subject, outcome)) if subject == "dead" || subject.starts_with("result") => {
                Some(format!("result|{outcome}"))
            }
            Some(_) | None => Some(fact),
        }
    }
}

/// Goes on after each error, at which the harness stops its clock.
fn advance(harness: &mut Harness<Puppet>, mut time: Duration, outcomes: &mut Vec<Result<Value>>) {
    let date = |harness: &mut Harness<Puppet>| {
        let steps = "date".to_owned();
        Duration::from_millis(
            harness
                .call(Call::Look { steps })
                .unwrap()
                .as_u64()
                .unwrap(),
        )
    };
    let end = date(harness) + time;
    while let Err(error) = harness.advance(time) {
        outcomes.push(Err(error));
        time = end - date(harness);
    }
}

fn facts(harness: &mut Harness<Puppet>, outcomes: Vec<Result<Value>>) -> Facts {
    let mut facts = Vec::new();
    for outcome in outcomes.into_iter().chain(harness.take_replies()) {
        facts.push(match outcome {
            Ok(value) => format!("result|ok: {value}"),
            Err(error) => format!("result|{error}"),
        });
    }
    facts.extend(
        harness
            .take_events()
            .iter()
            .map(|event| format!("event|{event}")),
    );
    for (key, call) in harness.take_sends::<Other>() {
        facts.push(format!("Other|{key}|run|{}", json!(call)["run"]));
    }
    facts.extend(
        harness
            .take_asks()
            .iter()
            .map(|(route, text)| format!("{route}|{text}")),
    );
    let state = harness.stored().map(|state| state.to_string());
    facts.push(format!("state|{}", state.unwrap_or_default()));
    for item in harness.state().notes.iter() {
        let (key, value) = item.unwrap();
        facts.push(format!("item|{key} {value}"));
    }
    facts
}

/// A process that runs python/tests/replay.py. It ends with its input.
pub(super) struct InPython {
    child: Child,
    output: BufReader<ChildStdout>,
    /// The names of the bugs that it can inject.
    pub(super) bugs: Vec<String>,
    /// One of them, or empty.
    pub(super) bug: String,
}

impl InPython {
    pub(super) fn start() -> Self {
        let package = concat!(env!("CARGO_MANIFEST_DIR"), "/../../python");
        let mut child = Command::new("python3")
            .arg(format!("{package}/tests/replay.py"))
            .env("PYTHONPATH", package)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this test needs python3");
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut python = Self {
            child,
            output,
            bugs: Vec::new(),
            bug: String::new(),
        };
        python.bugs = serde_json::from_str(&python.receive()).unwrap();
        python
    }

    fn receive(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "replay.py has ended");
        line
    }
}

impl Imitation for InPython {
    fn replay(&mut self, program: &[Played]) -> Option<Vec<Facts>> {
        let request = format!("{}\n", json!([self.bug, program]));
        self.child
            .stdin
            .as_ref()
            .unwrap()
            .write_all(request.as_bytes())
            .unwrap();
        Some(serde_json::from_str(&self.receive()).unwrap())
    }
}

impl Drop for InPython {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.child.wait();
    }
}
