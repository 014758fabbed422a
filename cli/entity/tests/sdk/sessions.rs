//! Workloads that wait, with the test in the role of the simulator.

use crate::fixture::{Call, SECOND, Till, Worker, assert_contains};
use chatroom_entity::{App, Value, json};
use std::env;

fn start() -> Worker {
    if env::var_os("CHATROOM_WORKER").is_some() {
        App::new()
            .entity::<Till>()
            .workload(|workload, _| {
                workload.wait(SECOND);
                workload.call::<Till>("bob", Call::Get);
            })
            .session("doubler", async |client, random| {
                let key = random.number(0..=1 << 40).to_string();
                let amount = client.call::<Till, i64>(&key, Call::Get).await?;
                client.sleep(SECOND * 60).await;
                let ann = client.with_caller("ann");
                let total: i64 = ann.call::<Till, _>("sum", Call::Add { amount }).await?;
                assert_eq!(total, 2 * amount);
                Ok(())
            })
            .run();
    }
    let mut worker = Worker::spawn(
        "sessions::sessions_are_planned_beside_calls_and_waits",
        "test",
    );
    worker.expect_greeting("Till");
    worker
}

#[test]
fn sessions_are_planned_beside_calls_and_waits() {
    let mut worker = start();
    let answer = worker.ask("workload|1|40");
    let steps: Vec<Value> = serde_json::from_str(&answer["calls|".len()..]).unwrap();
    assert!(steps.contains(&json!({"session": "doubler"})), "{answer}");
    assert_contains(
        answer,
        r#"{"wait":1000},{"arguments":{},"handler":"get","key":"bob","#,
    );
    assert_eq!(worker.ask("session|tripler|1|0"), "unknown");
    worker.finish();
}

#[test]
fn sessions_take_turns_and_only_a_panic_is_a_violation() {
    let mut worker = start();
    let first = worker.ask("session|doubler|1|0");
    assert_ne!(
        worker.ask("session|doubler|2|0").replace(":1,", ":0,"),
        first
    );
    assert_eq!(worker.ask("resume|1|0|refused|closed"), "steps|[]");
    assert_eq!(
        worker.ask("resume|0|0|ok|7"),
        r#"steps|[{"step":2,"wait":60000}]"#
    );
    assert_contains(
        worker.ask("resume|2|0|ok|"),
        r#"[{"step":3,"arguments":{"amount":7},"caller":"ann","handler":"add","#,
    );
    assert_contains(
        worker.ask("resume|3|0|ok|15"),
        "violated|doubler|assertion `left == right` failed, left: 15, right: 14 at ",
    );
    worker.ask("reset|5");
    assert_eq!(worker.ask("session|doubler|1|0"), first);
    assert_contains(
        worker.ask("resume|0|0|ok|null"),
        "violated|doubler|can't read the reply null of Till",
    );
    assert_eq!(worker.finish(), "");
}
