//! The worker as `chatroom test` sees it.

use crate::fixture::{Worker, assert_contains, rerun};
use chatroom_entity::{Value, json, testing};
use std::collections::BTreeSet;

#[test]
fn generated_calls_are_valid_repeatable_and_cover_the_public_handlers() {
    let mut worker = Worker::start("test");
    let answer = worker.ask("workload|1|200");
    assert_ne!(answer, worker.ask("workload|2|200"));
    assert_eq!(answer, worker.ask("workload|1|200"));
    let calls: Vec<Value> = serde_json::from_str(&answer["calls|".len()..]).unwrap();
    assert_eq!(calls.len(), 200);
    let all = |path| {
        calls
            .iter()
            .filter_map(|call| call.pointer(path)?.as_str())
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(
        all("/handler"),
        ["add", "do", "forward", "get", "sell"].into()
    );
    assert_eq!(all("/key"), all("/arguments/to"));
    for call in &calls {
        let handler = call["handler"].as_str().unwrap();
        let arguments = &call["arguments"];
        let answer = worker.task(&format!(r#"client|{handler}|{arguments}|{{"total":100}}"#));
        assert!(
            answer.contains("|return|ok|") || answer.contains("|defer|"),
            "{answer}"
        );
    }
    worker.finish();
}

#[test]
fn mocks_begin_anew_with_each_seed() {
    let mut worker = Worker::start("test");
    let [first, other, again] = [1, 2, 1].map(|seed| {
        assert_eq!(worker.ask(&format!("reset|{seed}")), "ready");
        worker.ask("check|Other|ann|{}");
        // `Till.answered` is only an alias.
        let handlers = ["add", "do", "forward", "forwarded", "get", "sell"];
        let report = json!({
            "invariants": [["small", 0], ["empty", 1], ["no rolls", 1]],
            "warnings": [],
            "set_aside": [],
            "handlers": handlers.map(|name| format!("Till.{name}")),
            "mocks": [["sdk::fixture::Roll", 0, 0]],
        });
        assert_eq!(worker.ask("rest|{}"), format!("holds|{report}"));
        let rolls = [worker.act("roll"), worker.act("roll")];
        assert_contains(worker.ask("rest|{}"), "left: 2, right: 0");
        rolls
    });
    assert_eq!(first, again);
    assert_ne!(first, other);
    assert_ne!(first[0], first[1]);
    worker.finish();
}

#[test]
fn violations_are_named_and_not_logged() {
    let mut worker = Worker::start("test");
    assert_eq!(worker.ask(r#"check|Other|ann|{"total":9}"#), "holds");
    assert_contains(
        worker.ask(r#"check|Till|ann|{"total":9}"#),
        "violated|small|ann is full at ",
    );
    let call = |code| json!({"type": "Till", "key": "ann", "handler": "get", "arguments": {}, "code": code});
    let world = json!({
        "entities": {"Till": {"ann": {"total": 3}}},
        "events": {"Till": {"ann": [1, 2]}},
        "calls": [call("ok"), call("refused")],
    });
    assert_contains(
        worker.ask(&format!("rest|{world}")),
        r#"violated|empty|[("ann", 3)] [(Get, true), (Get, false)] 2"#,
    );
    worker.act("panic");
    assert_contains(worker.ask("check|Till|ann|{}"), "violated|no-exception|");
    worker.ask("reset|1");
    assert_eq!(worker.ask("check|Till|ann|{}"), "holds");
    assert_eq!(worker.finish(), "");
}

#[test]
fn simulate_fails_unless_the_program_succeeds() {
    if std::env::var_os("SIMULATE").is_some() {
        return testing::simulate("app", 7);
    }
    for (program, report) in [
        ("true", ""),
        ("false", r#""test" "app" "--seeds" "7" ended with"#),
        ("./missing", "put `chatroom` on PATH"),
    ] {
        let output = rerun("simulation::simulate_fails_unless_the_program_succeeds")
            .envs([("SIMULATE", "1"), ("CHATROOM_TEST_BINARY", program)])
            .output()
            .unwrap();
        assert_eq!(output.status.success(), report.is_empty());
        assert_contains(String::from_utf8_lossy(&output.stderr), report);
    }
}
