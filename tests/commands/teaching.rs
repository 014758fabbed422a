//! The commands of the teaching material: injecting bugs by name, and drawing and saving lab
//! scripts.

use crate::server::{chatroom, folder};
use std::fs;
use std::process::Output;

fn sim(arguments: &[&str]) -> Output {
    let mut command = chatroom("sim");
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(arguments).output().expect("it runs")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_manual_shows_the_real_output() {
    let manual = [
        include_str!("../../docs/internals/testing.md"),
        include_str!("../../docs/labs/teaching.md"),
    ]
    .concat();
    for arguments in [
        "replay --broken twice docs/plans/hello-twice.plan",
        "replay docs/plans/hello-twice.plan",
        "broken",
    ] {
        let command = format!("$ chatroom sim {arguments}\n");
        let shown = manual.split(&command).nth(1).expect("the command");
        let output = sim(&arguments.split(' ').collect::<Vec<_>>());
        // The hash and the number of events change with the server's code.
        let plain = |text: &str| text.split(" in ").next().map(str::to_owned);
        let printed = String::from_utf8_lossy(&output.stderr).into_owned() + &said(&output);
        for (line, shown) in printed.lines().zip(shown.lines()) {
            assert_eq!(plain(line), plain(shown), "{arguments}");
        }
        assert_eq!(output.status.success(), !arguments.contains("--broken"));
    }
}

#[test]
fn every_broken_server_is_caught_and_replayable() {
    let folder = folder();
    let list = said(&sim(&["broken"]));
    assert!((3..=6).contains(&list.lines().count()), "{list}");
    for line in list.lines() {
        let name = line.split(' ').next().expect("a name");
        let failures = folder.to_str().expect("a path in UTF-8");
        let sweep = sim(&[
            "sweep",
            "--broken",
            name,
            "--seeds",
            "300",
            "--failures",
            failures,
        ]);
        assert_eq!(sweep.status.code(), Some(1), "{name}");
        let sweep = said(&sweep);
        let (_, verdict) = sweep.split_once(" violates ").expect("a violation");
        let property = verdict.lines().next().expect("its property");
        assert!(line.contains(property), "{line}: {property}");
        let replay = sweep
            .lines()
            .find_map(|line| line.strip_prefix("replay: chatroom sim "));
        let replay: Vec<&str> = replay.expect("a command").split(' ').collect();
        assert_eq!(replay[..3], ["replay", "--broken", name]);
        assert_eq!(sim(&replay).status.code(), Some(1), "{name}");
        assert!(sim(&["replay", replay[3]]).status.success(), "{name}");
    }
    let unknown = sim(&["run", "--seed", "1", "--broken", "twise"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("cut-short, twice, gap"));
}

#[test]
fn a_script_is_drawn_saved_and_replayed() {
    let folder = folder();
    let plan = folder.join("message.plan");
    let plan = plan.to_str().expect("a path in UTF-8");
    let script = "tests/message.input";
    let drawn = sim(&["script", script, "--format", "svg", "--output", plan]);
    assert!(drawn.status.success() && said(&drawn).starts_with("<svg "));
    let saved = sim(&["script", script, "--output", plan]);
    assert_eq!(said(&saved), include_str!("../message.output"));
    assert!(sim(&["replay", plan]).status.success());
    let text = fs::read_to_string(plan).expect("it was saved");
    fs::write(plan, text.replace("get\\n\"", "get\"")).expect("there is room");
    let warned = sim(&["replay", plan]);
    let warning = String::from_utf8_lossy(&warned.stderr).into_owned();
    assert!(warning.contains("has no newline at its end"), "{warning}");
    let many = sim(&["script", script, script, "--output", plan]);
    assert_eq!(many.status.code(), Some(1));
    let seeds = sim(&["script", script, "--seeds", "0..2", "--format", "html"]);
    assert_eq!(seeds.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&seeds.stderr).contains("--seeds 0..1"));
}
