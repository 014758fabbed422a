//! Batches, compared with the same calls one by one, and the declaration that allows them.

use crate::cases::{Stored, start_puppet};
use crate::fixture::{Roll, Worker, assert_contains, roll};
use chatroom_entity::testing::Harness;
use chatroom_entity::{App, Context, Entity, Reply, Result, json, reply};
use chatroom_entity_protocol::CallEffects;
use serde::{Deserialize, Serialize};
use std::env;
use std::hash::{DefaultHasher, Hasher};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// Hands out calls as one task, commits the answer, and returns the effects of each call in it.
fn run(worker: &mut Worker, stored: &mut Stored, calls: &[String]) -> Vec<String> {
    let call = |steps| format!("client|run|{}", json!({ "steps": steps }));
    let mut task = format!(
        "task|1|Puppet|ann|id|0|0|{}|{}|||||",
        call(&calls[0]),
        stored.state
    );
    for steps in &calls[1..] {
        task += &format!("|then|id|0|{}|||||", call(steps));
    }
    let mut answer = worker.ask(&task);
    while let Some(read) = answer.strip_prefix("read|1|") {
        answer = worker.ask(&format!("data|1|{}", stored.read(read)));
    }
    let done = answer.strip_prefix("done|1|").expect(&answer);
    for call in CallEffects::parse_each(&done.replace('|', "\t")) {
        for effect in call.unwrap().effects {
            stored.apply(
                &effect
                    .to_string()
                    .split('\t')
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            );
        }
    }
    done.split("|then|id|").map(str::to_owned).collect()
}

struct Random(DefaultHasher);

impl Random {
    fn number(&mut self, range: RangeInclusive<usize>) -> usize {
        self.0.write_u8(0);
        range.start() + self.0.finish() as usize % (range.end() - range.start() + 1)
    }

    fn choose(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.number(0..=choices.len() - 1)]
    }
}

fn random_call(random: &mut Random) -> String {
    const KEYS: [&str; 13] = [
        "-", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l",
    ];
    let mut steps = Vec::new();
    for _ in 0..random.number(0..=3) {
        let key = random.choose(&KEYS[1..]);
        steps.push(match random.number(0..=149) {
            0 => "delete".to_owned(),
            1..=3 => "clear".to_owned(),
            4..=9 => "publish 1".to_owned(),
            value @ 10..=19 => format!("set {value}"),
            20..=59 => format!("remove {key}"),
            value => format!("put {key} {value}"),
        });
    }
    let [from, to] = [(); 2].map(|()| random.choose(&KEYS));
    let direction = random.choose(&["asc", "desc"]);
    let limit = random.choose(&["-", "1", "3", "5"]);
    steps.push(match random.number(0..=15) {
        0 => "last 3".to_owned(),
        1 => "refuse no".to_owned(),
        2 => "get".to_owned(),
        3..=5 => "count".to_owned(),
        6..=8 => format!("item {from}"),
        9..=11 => format!("items - - {direction} {limit}"),
        _ => format!("items {from} {to} {direction} {limit}"),
    });
    steps.join("; ")
}

#[test]
fn random_calls_have_the_same_effects_as_one_by_one() {
    let mut worker = start_puppet("test");
    let mut random = Random(DefaultHasher::new());
    let mut tasks = 0;
    for round in 0..20 {
        let calls: Vec<_> = (0..100).map(|_| random_call(&mut random)).collect();
        let mut batched = Stored::default();
        let mut found = Vec::new();
        while found.len() < calls.len() {
            let end = calls.len().min(found.len() + random.number(1..=20));
            found.extend(run(&mut worker, &mut batched, &calls[found.len()..end]));
            tasks += 1;
        }
        let mut single = Stored::default();
        for (call, effects) in calls.chunks(1).zip(found) {
            assert_eq!(
                run(&mut worker, &mut single, call),
                [effects],
                "round {round}: {call:?}"
            );
        }
    }
    assert!(tasks < 20 * 100 / 5, "{tasks} tasks");
    worker.finish();
}

#[derive(Default, Serialize, Deserialize)]
struct Counter<const IO: bool> {
    count: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Add,
    Compute,
    Roll,
}

impl<const IO: bool> Entity for Counter<IO> {
    const NAME: &str = if IO { "Noisy" } else { "Pure" };
    const IO: bool = IO;
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        let began = Instant::now();
        match call {
            Call::Add => {}
            Call::Compute => while began.elapsed() <= Duration::from_millis(10) {},
            Call::Roll => drop(ctx.call(Roll)),
        }
        self.count += 1;
        reply(())
    }
}

fn start_counters(mode: &str) -> Worker {
    if env::var_os("CHATROOM_WORKER").is_some() {
        let app = App::new().entity::<Counter<true>>();
        app.entity::<Counter<false>>().mock(roll).run();
    }
    let mut worker = Worker::spawn("batches::a_mock_violates_no_io", mode);
    let manifest = worker.receive();
    let manifest: chatroom_entity::Value = manifest["manifest|".len()..].parse().unwrap();
    let declared = ["Noisy", "Pure"].map(|name| manifest["types"][name]["io"].as_bool());
    assert_eq!(declared, [Some(true), Some(false)]);
    assert_eq!(worker.receive(), "hello|1|Noisy|Pure");
    worker
}

#[test]
fn a_batch_ends_after_its_time_or_the_first_call_of_a_type_with_io() {
    let mut worker = start_counters("serve");
    let mut run = |name, handler| {
        worker.ask(&format!(
            "task|1|{name}|ann|a|0|0|client|{handler}||||||||then|b|0|client|add"
        ))
    };
    let first = r#"done|1|return|ok|null|state|{"count":1}"#;
    assert_eq!(run("Noisy", "add"), first);
    assert_eq!(run("Pure", "compute"), first);
    // A busy machine may stop any one batch.
    let both = (0..100)
        .map(|_| run("Pure", "add"))
        .find(|answer| answer != first);
    assert_eq!(
        both.unwrap(),
        format!(r#"{first}|then|b|return|ok|null|state|{{"count":2}}"#)
    );
    worker.finish();
}

#[test]
fn a_mock_violates_no_io() {
    let mut worker = start_counters("test");
    worker.ask("task|1|Noisy|ann|a|0|0|client|roll");
    assert_eq!(worker.ask("check|-|-|{}"), r#"holds|{"mocks":"ok"}"#);
    worker.ask("task|2|Pure|ann|a|0|0|client|roll");
    let verdict = worker.ask("check|-|-|{}");
    assert_contains(
        &verdict,
        r#"violated|no-io|Pure("ann").roll calls the service "#,
    );
    assert_contains(&verdict, "do that in a `Task`");
    assert_contains(&verdict, "batches.rs:");
    worker.finish();
}

#[test]
#[should_panic = "but Pure is declared with `IO = false`"]
fn a_harness_panics_at_a_mock() {
    let _ = Harness::<Counter<false>>::new("ann")
        .mock(roll)
        .call(Call::Roll);
}
