//! What a test across a deploy, or from a backup, needs of the worker.

use crate::fixture::{Worker, assert_contains, rerun};
use chatroom_entity::testing::{Random, Rehearsal, World};
use chatroom_entity::{App, Context, Entity, Error, Map, Reply, Result, Service, Value};
use chatroom_entity::{json, reply};
use serde::{Deserialize, Serialize};
use std::env;
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
struct Purse<const IS_OTHER: bool = false> {
    cents: u64,
}

type Other = Purse<true>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Pay { cents: u64 },
}

impl<const IS_OTHER: bool> Entity for Purse<IS_OTHER> {
    const NAME: &str = if IS_OTHER { "Other" } else { "Purse" };
    const VERSION: u32 = 2;
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, Call::Pay { cents }: Call) -> Result<Reply> {
        self.cents += ctx.call(Charge(cents)).unwrap_or_default();
        reply(())
    }

    fn upgrade(state: &mut Map<String, Value>, _: u32) -> Result<()> {
        let euros = state["euros"].as_u64().expect("whole euros");
        state.insert("cents".into(), json!(euros * 100));
        Ok(())
    }
}

struct Charge(u64);

impl Service for Charge {
    type Response = u64;

    fn call(self) -> Result<u64> {
        Ok(self.0)
    }
}

/// Reads what the keys of `Purse` at the end say, and fails if there is any.
fn nosy(world: &World<'_>) {
    let purses = world.entities::<Purse>();
    let mut seen = Vec::new();
    for key in purses.keys() {
        seen.push(match &**key {
            "calls" => json!(world.calls::<Purse>().len()),
            "events" => json!(world.events::<Purse>("ann")),
            "mock" => json!(world.memory::<u8>()),
            "other" => json!(world.entities::<Other>().len()),
            "start" => {
                let start = world.start();
                let cents = start.entities::<Purse>()["ann"].cents;
                json!([cents, start.stored::<Purse>(), start.events::<Purse>("ann")])
            }
            _ => Value::Null,
        });
    }
    assert!(purses.is_empty(), "{}", json!(seen));
}

fn start() -> Worker {
    if env::var_os("CHATROOM_WORKER").is_some() {
        let app = App::new().entity::<Purse>().entity::<Other>();
        app.mock(|Charge(cents), _: &mut u8, _: &mut Random| match cents {
            0 => Err(Error::failed("no reply")),
            _ => Ok(cents),
        })
        .accept_warning("invariant-set-aside:nosy")
        .at_rest("nosy", nosy)
        .at_rest("no others", |world| {
            assert!(world.entities::<Other>().is_empty());
        })
        .run();
    }
    let mut worker = Worker::spawn("rehearsal::each_checked_state_is_read", "test");
    worker.expect_greeting("Other|Purse");
    worker
}

fn report(answer: &str) -> Value {
    serde_json::from_str(answer.strip_prefix("holds|").expect(answer)).unwrap()
}

#[test]
fn the_simulator_learns_which_warnings_are_accepted() {
    let answer = start().ask("check|-|-|{}");
    assert_eq!(
        report(&answer)["accepted"],
        json!(["invariant-set-aside:nosy"])
    );
}

#[test]
fn each_checked_state_is_read() {
    let mut worker = start();
    let unservable = "violated|servable|can't read the state: ";
    let cases = [
        (r#"Purse|a|{"euros":1}"#, "holds", ""),
        (r#"Purse|a|{"euros":0.5}"#, unservable, "whole euros"),
        (r#"Purse|a|{"$version":3}"#, unservable, "it has version 3"),
        (r#"Purse|a|{"$version":2,"cents":""}"#, unservable, "cents"),
        ("Purse|a|", "holds", ""),
        ("Gone|a|[]", "holds", ""),
    ];
    for (check, ..) in cases {
        worker.send(&format!("check|{check}"));
    }
    for (_, verdict, reason) in cases {
        let answer = worker.receive();
        assert_contains(answer.strip_prefix(verdict).expect(&answer), reason);
    }
    assert_eq!(worker.finish(), "");
}

#[test]
fn an_invariant_is_set_aside_only_if_it_could_not_know_better() {
    let mut worker = start();
    let past = json!({
        "entities": {"Purse": {"ann": {"euros": 2}}},
        "events": {"Purse": {"ann": [7]}},
    });
    let backup = json!({"start": past});
    let sample = json!({"start": past, "sample": true});
    let empty = json!({"start": {"entities": {"Purse": {}}}});
    let own_mocks = json!({"own_mocks": true});
    let call = |code| json!({"calls": [{"type": "Purse", "key": "a", "handler": "tip", "arguments": {}, "code": code}]});
    let start = r#"[0,[200,{"ann":{"euros":2}},[7]]]"#;
    for (rest, reads, expected) in [
        (&backup, "calls", Ok("world.start()")),
        (&backup, "events", Ok("world.start()")),
        (&backup, "mock", Ok("world.start()")),
        (&sample, "other", Ok("world.start()")),
        (&own_mocks, "mock", Ok("each executable")),
        (&call("ok"), "calls", Ok("Purse.tip")),
        (&backup, "calls start", Err(start)),
        (&backup, "other", Err("[0]")),
        (&sample, "states", Err("[null]")),
        (&empty, "calls", Err("[0]")),
        (&own_mocks, "calls", Err("[0]")),
        (&call("ok"), "events", Err("[[]]")),
        (&call("not-found"), "calls", Err("[0]")),
    ] {
        let mut rest = rest.clone();
        rest["entities"]["Gone"]["ann"] = json!([]);
        for key in reads.split(' ') {
            rest["entities"]["Purse"][key] = json!({"euros": 0});
        }
        worker.ask("reset|1");
        let answer = worker.ask(&format!("rest|{rest}"));
        match expected {
            Err(seen) => assert_contains(answer, &format!("violated|nosy|{seen}")),
            Ok(reason) => {
                let report = report(&answer);
                assert_eq!(report["invariants"], json!([["nosy", 0], ["no others", 1]]));
                assert_contains(&report["set_aside"][0], "[invariant-set-aside:nosy]");
                assert_contains(&report["set_aside"][0], reason);
                // The next invariant has no share in the excuse.
                rest["entities"]["Other"]["bob"] = json!({"euros": 0});
                assert_contains(worker.ask(&format!("rest|{rest}")), "violated|no others|");
            }
        }
    }
    worker.finish();
}

#[test]
fn the_calls_and_errors_of_mocks_are_counted() {
    let mut worker = start();
    for _ in 0..2 {
        worker.ask("reset|1");
        for cents in 0..3 {
            worker.ask(&format!(
                r#"task|1|Purse|ann|id|0|0|client|pay|{{"cents":{cents}}}"#
            ));
        }
        let mocks = &report(&worker.ask("rest|{}"))["mocks"];
        assert_eq!(*mocks, json!([["sdk::rehearsal::Charge", 3, 1]]));
    }
    worker.finish();
}

#[test]
fn a_rehearsal_passes_its_options_on_and_shows_the_summary() {
    if env::var_os("REHEARSE").is_some() {
        let rehearsal = Rehearsal::new("new").old("old").rollback().backup("file");
        return rehearsal
            .share("out")
            .horizon(Duration::from_secs(9))
            .run(7);
    }
    let output = rerun("rehearsal::a_rehearsal_passes_its_options_on_and_shows_the_summary")
        .envs([("REHEARSE", "1"), ("CHATROOM_TEST_BINARY", "echo")])
        .output()
        .unwrap();
    assert_contains(
        String::from_utf8_lossy(&output.stdout),
        "test new --old old --rollback --from file --share out --horizon 9000ms --seeds 7\n",
    );
}
