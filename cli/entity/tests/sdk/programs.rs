//! Random programs of `Puppet` must show the same on a [`Server`] and in the harnesses of both SDKs.
//!
//! The header of tests/cases.txt lists the differences that remain. `PROGRAM_SEEDS=FIRST..END`
//! chooses the seeds of the slow test.

mod generator;
mod harnesses;

use crate::cases::start_puppet;
use crate::fixture::Worker;
use crate::server::{Ran, Server};
use harnesses::{InPython, InRust};
use serde::Serialize;
use std::collections::BTreeSet;
use std::env;
use std::fmt::Write;
use std::ops::Range;

const QUICK_SEEDS: Range<u64> = 0..120;
/// How often a line may stop the clock to run something. A schedule has many dates in a day.
const MAX_STOPS: u64 = 25;

/// What a test does. Times are in milliseconds.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// Calls `run`. The idempotency key may be empty.
    Call {
        times: usize,
        key: &'static str,
        arguments: String,
    },
    Query(String),
    Caller(&'static str),
    Wait(u64),
    /// Answers one of the messages that wait for a result.
    Answer {
        message: usize,
        refuses: bool,
    },
    Hold(bool),
    /// Begins or ends a time in which the step `reach` asks for a retry.
    Outage(bool),
    /// Takes the first event of a subscription after this number.
    Subscribe(u64),
}

/// What a line has brought about: each result, dead letter, event and message, the state and the
/// items. Each begins with its subject and a `|`.
type Facts = Vec<String>;

/// A line as the server has played it.
#[derive(Clone, Serialize)]
struct Played {
    line: Line,
    /// The text of the message that it has answered.
    message: Option<String>,
    /// The run of that message's callback, unless the answer came too late.
    #[serde(skip)]
    callback: Option<Ran>,
    #[serde(skip)]
    facts: Facts,
}

trait Imitation {
    /// Returns the facts of each line, or `None` if the harness has no means to play the program.
    fn replay(&mut self, program: &[Played]) -> Option<Vec<Facts>>;

    /// Leaves out what the harness can't show.
    fn reduce(&self, fact: String) -> Option<String> {
        Some(fact)
    }
}

/// Leaves out the lines that race, would wait, or take too long.
fn play(worker: &mut Worker, program: &[Line]) -> Vec<Played> {
    let mut server = Server::new();
    let mut caller = "";
    let mut program_so_far = Vec::new();
    for line in program {
        if let Line::Caller(name) = line {
            caller = name;
        }
        let mut next = server.clone();
        next.stops_left = MAX_STOPS;
        if let Some(mut played) = play_line(worker, &mut next, line, caller)
            && !next.races.are_seen
            && next.stops_left > 0
        {
            played.facts.extend(facts(&server, &mut next));
            program_so_far.push(played);
            server = next;
            server.runs.clear();
        }
    }
    program_so_far
}

fn play_line(
    worker: &mut Worker,
    server: &mut Server,
    line: &Line,
    caller: &str,
) -> Option<Played> {
    let mut played = Played {
        line: line.clone(),
        message: None,
        callback: None,
        facts: Vec::new(),
    };
    match line {
        Line::Call {
            times,
            key,
            arguments,
        } => {
            for _ in 0..*times {
                server.call(worker, arguments, caller, key);
            }
        }
        Line::Query(steps) => server.query(worker, steps, caller),
        Line::Caller(_) => {}
        Line::Wait(time) => server.wait_until(worker, server.now() + time),
        Line::Answer { message, refuses } => {
            let open = || {
                server
                    .messages
                    .iter()
                    .enumerate()
                    .filter(|(_, message)| message.receiver.is_some())
            };
            let text = open().cycle().nth(*message)?.1.text.clone();
            let (oldest, _) = open().find(|(_, message)| message.text == text)?;
            let (code, result) = if *refuses {
                ("refused", "no")
            } else {
                ("ok", "\"yes\"")
            };
            server.answer(worker, oldest, code, result);
            played.message = Some(text);
            played.callback = server.runs.first().cloned();
        }
        Line::Hold(hold) => server.hold_tasks(worker, *hold),
        Line::Outage(is_down) => server.is_down = *is_down,
        Line::Subscribe(after) => {
            let reply = server.subscribe(*after)?;
            let fields: Vec<_> = reply.split('\t').collect();
            played.facts.push(match &fields[..] {
                ["ok", last, events @ ..] => {
                    let first = last.parse::<usize>().unwrap() + 1 - events.len();
                    format!("subscriber|{first} {}", events[0])
                }
                _ => format!("subscriber|{}", fields[0]),
            });
        }
    }
    Some(played)
}

fn facts(before: &Server, after: &mut Server) -> Facts {
    let letters = after.take_dead_letters().into_iter();
    let mut facts: Facts = letters.map(|error| format!("dead|{error}")).collect();
    for request in 0..after.requests() {
        let is_new = request >= before.requests() || before.result(request).is_none();
        if let Some(result) = after.result(request).filter(|_| is_new) {
            facts.push(format!(
                "result {request}|{}",
                result.replacen('\t', ": ", 1)
            ));
        }
    }
    let events = after.events[before.events.len()..].iter();
    facts.extend(events.map(|event| format!("event|{event}")));
    let messages = after.messages[before.messages.len()..].iter();
    facts.extend(messages.map(|message| message.text.clone()));
    facts.push(format!("state|{}", after.state()));
    facts.extend(
        after
            .items()
            .iter()
            .map(|(key, value)| format!("item|{key} {value}")),
    );
    facts
}

/// Leaves out the numbers of calls, and the reasons that the application has not chosen.
fn without_wording(fact: &str) -> String {
    let mut parts = fact.split("call-");
    let mut fact = parts.next().unwrap().to_owned();
    for part in parts {
        fact += "call-";
        fact += part.trim_start_matches(|c: char| c.is_ascii_digit());
    }
    for code in ["failed: ", "timeout: ", "invalid: ", "rejected: ", "full: "] {
        let mut parts = fact.split(code);
        let mut shorter = parts.next().unwrap().to_owned();
        for part in parts {
            let is_event = shorter.ends_with('"');
            shorter += code;
            shorter += part
                .find('"')
                .filter(|_| is_event)
                .map_or("", |end| &part[end..]);
        }
        fact = shorter;
    }
    fact
}

fn comparable(imitation: &dyn Imitation, facts: &[String]) -> Facts {
    let reduced = facts
        .iter()
        .filter_map(|fact| imitation.reduce(without_wording(fact)));
    let mut facts: Facts = reduced.collect();
    // Events, and the messages to one receiver, keep their order.
    facts.sort_by_key(|fact| match fact.split_once('|').unwrap() {
        (subject @ ("event" | "Other" | "kv"), _) => subject.to_owned(),
        _ => fact.clone(),
    });
    facts
}

/// Describes the program up to the first line whose facts differ.
fn difference(imitation: &mut dyn Imitation, program: &[Played]) -> Option<String> {
    let replayed = imitation.replay(program)?;
    assert_eq!(replayed.len(), program.len());
    let mut text = String::new();
    for (played, found) in program.iter().zip(replayed) {
        writeln!(text, "  {:?}", played.line).unwrap();
        let expected = comparable(imitation, &played.facts);
        let found = comparable(imitation, &found);
        if found != expected {
            let common = found
                .iter()
                .zip(&expected)
                .take_while(|(a, b)| a == b)
                .count();
            for (name, facts) in [("server", expected), ("harness", found)] {
                let facts: Vec<_> = facts[common..]
                    .iter()
                    .take(8)
                    .map(|fact| format!("{fact:.200}"))
                    .collect();
                writeln!(
                    text,
                    "after {common} equal facts, the {name} has {facts:#?}"
                )
                .unwrap();
            }
            return Some(text);
        }
    }
    None
}

/// Drops each line that the difference does not need.
fn shrink(worker: &mut Worker, imitation: &mut dyn Imitation, mut program: Vec<Line>) -> String {
    for index in (0..program.len()).rev() {
        let line = program.remove(index);
        if difference(imitation, &play(worker, &program)).is_none() {
            program.insert(index, line);
        }
    }
    difference(imitation, &play(worker, &program)).unwrap()
}

fn start_worker() -> Worker {
    // Like the harnesses, it fails the probable mistakes of which a server's worker only warns.
    let mut worker = start_puppet("test");
    worker.discard_log();
    worker
}

/// Returns what the server has played.
fn compare(worker: &mut Worker, python: &mut InPython, seed: u64) -> Vec<Played> {
    let program = generator::program(seed);
    let played = play(worker, &program);
    let imitations: [(_, &mut dyn Imitation); 2] =
        [("Rust", &mut InRust::default()), ("Python", python)];
    for (name, imitation) in imitations {
        if difference(imitation, &played).is_some() {
            let report = shrink(worker, imitation, program);
            panic!("seed {seed}: the harness in {name} differs from the server\n{report}");
        }
    }
    played
}

#[test]
fn the_harnesses_agree_with_the_server() {
    let mut worker = start_worker();
    let mut python = InPython::start();
    // `the_quick_programs_reveal_injected_bugs` compares them all.
    for seed in QUICK_SEEDS.take(40) {
        compare(&mut worker, &mut python, seed);
    }
}

#[test]
#[ignore = "slow: replays the quick programs for each bug"]
fn the_quick_programs_reveal_injected_bugs() {
    let mut worker = start_worker();
    let mut python = InPython::start();
    let mut programs: Vec<_> = QUICK_SEEDS
        .map(|seed| compare(&mut worker, &mut python, seed))
        .collect();
    programs.sort_by_cached_key(|program| {
        program
            .iter()
            .flat_map(|step| &step.facts)
            .map(String::len)
            .sum::<usize>()
    });
    let is_found = |imitation: &mut dyn Imitation| {
        programs
            .iter()
            .any(|program| difference(imitation, program).is_some())
    };
    let mut missed = BTreeSet::new();
    for bug in python.bugs.clone() {
        python.bug.clone_from(&bug);
        if !is_found(&mut python) {
            missed.insert(bug);
        }
    }
    for (name, bug) in harnesses::RUST_BUGS {
        if !is_found(&mut InRust { bug: Some(bug) }) {
            missed.insert(name.to_owned());
        }
    }
    assert!(missed.is_empty(), "no program reveals {missed:?}");
}

#[test]
#[ignore = "slow: 300 further programs, or 10,000 in .ci/release"]
fn the_harnesses_agree_with_the_server_on_many_programs() {
    let seeds = env::var("PROGRAM_SEEDS").unwrap_or_else(|_| "120..420".to_owned());
    let (first, end) = seeds
        .split_once("..")
        .expect("PROGRAM_SEEDS: expected FIRST..END");
    let mut worker = start_worker();
    let mut python = InPython::start();
    let mut generated = 0;
    let mut played = 0;
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        generated += generator::program(seed).len();
        played += compare(&mut worker, &mut python, seed).len();
    }
    println!("seeds {seeds}: {played} of {generated} lines were played");
    assert!(4 * played > 3 * generated, "too many lines were left out");
}
