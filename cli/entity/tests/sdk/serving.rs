//! The worker as `chatroom run` sees it.

use crate::fixture::{Worker, assert_contains};
use std::io::Write;
use std::net::Shutdown;

/// Runs a table in which each task is followed by its answer.
fn check(table: &str) {
    let mut worker = Worker::start("serve");
    for pair in table.lines().map(str::trim).collect::<Vec<_>>().chunks(2) {
        assert_eq!(worker.task(pair[0]), pair[1]);
    }
    assert_eq!(worker.finish(), "");
}

#[test]
fn effects_are_encoded() {
    check(
        r#"client|get|{}
            done|1|return|ok|0
        client|add|{"amount":2}|{"total":3}
            done|1|return|ok|5|event|7|state|{"caller":"","total":5}
        client|add|{"amount":-1}
            done|1|return|refused|too little left
        client|forward|{"to":"bob"}
            done|1|defer|send|Till|bob|get|{}|forwarded|{"bonus":1}|state|{"caller":"id","total":0}
        callback|forwarded|{"bonus":1}|{"caller":"c"}|ok|4
            done|1|return|ok|0|reply|c|ok|5
        callback|forwarded|{"bonus":1}|{"caller":"c"}|not-found|gone
            done|1|return|ok|0|reply|c|refused|not-found: gone
        client|do|{"action":"timers"}
            done|1|return|ok|null|timer|id/0|2000|add|{"amount":1}|timer|named|1000|add|{"amount":10}
        timer|do|{"action":"cancel"}
            done|1|return|ok|null|cancel|named
        entity|do|{"action":"delete"}
            done|1|return|ok|null|delete
        client|do|{"action":"ask"}
            done|1|return|ok|null|ask|store|get tea||
        client|do|{"action":"retry"}
            again|1|id
        client|do|{"action":"roll"}
            done|1|return|ok|0
        client|do|{"action":"stdin"}
            done|1|return|ok|"""#,
    );
}

#[test]
fn wrong_arguments_name_the_field() {
    check(
        r#"client|add|{"amount":"5"}
            done|1|return|invalid|Till.add: field `amount`: invalid type: string "5", expected i64
        client|add|{"amuont":5}
            done|1|return|invalid|Till.add: unknown field `amuont`; missing field `amount`
        client|get|{"all":true}
            done|1|return|invalid|Till.get: unknown field `all`
        client|sell|{"item":{"count":1,"parts":[{"count":1,"size":2}]}}
            done|1|return|invalid|Till.sell: unknown field `item.parts.0.size`
        client|sell|{"item":{"count":1,"parts":[{}]}}
            done|1|return|invalid|Till.sell: field `item.parts[0]`: missing field `count`
        client|add|[5]
            done|1|return|invalid|Till.add: the arguments must be a JSON object
        client|add|x
            done|1|return|invalid|the arguments are not JSON: expected value at line 1 column 1"#,
    );
}

#[test]
fn clients_reach_no_internal_handler_even_by_its_alias() {
    let mut worker = Worker::start("serve");
    for handler in ["forwarded", "answered", "missing"] {
        let task = format!(r#"client|{handler}|{{"result":{{"Ok":1}},"bonus":1}}"#);
        let answer = worker.task(&task);
        assert_contains(&answer, "done|1|return|not-found|");
        // The manifest has the same list.
        let public = "clients may call: get, add, sell, forward, do";
        assert!(answer.ends_with(public), "{answer}");
    }
    worker.finish();
}

#[test]
fn an_argument_without_a_fraction_is_an_integer() {
    check(
        r#"client|add|{"amount":2.0}|{"total":3}
            done|1|return|ok|5|event|7|state|{"caller":"","total":5}
        client|add|{"amount":-1e2}
            done|1|return|refused|too little left
        client|sell|{"item":{"count":1.0,"parts":[{"count":2.0,"size":2}]}}
            done|1|return|invalid|Till.sell: unknown field `item.parts.0.size`
        client|add|{"amount":2.5}
            done|1|return|invalid|Till.add: field `amount`: invalid type: floating point `2.5`, expected i64
        client|add|{"amount":9007199254740993.0}
            done|1|return|invalid|Till.add: field `amount`: invalid type: floating point `9007199254740992.0`, expected i64"#,
    );
}

#[test]
fn what_newer_code_may_have_written_waits() {
    let mut worker = Worker::start("serve");
    for (task, reason) in [
        ("timer|missing|{}", "Till has no handler `missing`"),
        (r#"entity|get|{"new":1}"#, "Till.get: unknown field `new`"),
        (
            r#"callback|forwarded|{"bonus":1}||ok|[]"#,
            "Till.forwarded: field `result",
        ),
        (
            r#"client|get|{}|{"$version":2}"#,
            "can't read the state: it has version 2",
        ),
        (
            r#"client|get|{}|{"total":[]}"#,
            "can't read the state: total: invalid type",
        ),
    ] {
        assert_contains(worker.task(task), &format!("again|1|{reason}"));
    }
    worker.finish();
}

#[test]
fn a_panic_fails_its_call_and_is_logged_once() {
    let mut worker = Worker::start("serve");
    assert_eq!(
        worker.act("panic"),
        "done|1|return|failed|panic: out of paper"
    );
    assert_eq!(worker.task("client|get|{}"), "done|1|return|ok|0");
    let log = worker.finish();
    assert_eq!(log.matches("out of paper").count(), 1, "{log}");
    for part in [r#"Till("ann").do failed at "#, "fixture.rs:", "  1: "] {
        assert_contains(&log, part);
    }
}

#[test]
fn hanging_handlers_delay_no_other_key_nor_the_exit() {
    let mut worker = Worker::start("serve");
    for key in 2..200 {
        worker.send(&format!(
            r#"task|{key}|Till|{key}|id|0|0|client|do|{{"action":"hang"}}"#
        ));
    }
    assert_eq!(worker.ask("ping"), "pong");
    assert_eq!(worker.task("client|get|{}"), "done|1|return|ok|0");
    worker.finish();
}

#[test]
fn a_truncated_task_does_not_run() {
    let mut worker = Worker::start("test");
    let socket = worker.socket.get_mut();
    write!(socket, "task\t1\tTill\tann\tid\t0\t0\tclient\tget\t{{}}\t").unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    assert_eq!(worker.receive(), "");
    worker.finish();
}
