//! The fault commands of the lab's scripts. Lines are separated by `; ` here.

use chatroom_chat_world::chat::script::{self, ErrorKind};
use chatroom_chat_world::chat::{ChatServers, server};
use chatroom_sim::subject::record;

const GRID: &str = "# check: chat; 0 start 3 10000; 1 start 3 10001; 2 start 3 10002; sleep 1000";

fn on_grid(commands: &str) -> Vec<u8> {
    format!("{GRID}; {commands}").replace("; ", "\n").into()
}

fn joined(lines: &[u8]) -> String {
    let text = String::from_utf8_lossy(lines);
    text.lines()
        .map(str::trim_end)
        .collect::<Vec<_>>()
        .join("; ")
}

#[test]
fn faults_act_as_on_real_servers() {
    for (commands, output) in [
        (
            "0 broadcast a; 0 get; 0 crash; 1 get",
            "messages a; messages a",
        ),
        (
            "0 broadcast a; 0 get; 0 cut 1; 1 get",
            "messages a; messages a",
        ),
        ("1 pause; 1 kill; 1 start 3 10001; 1 alive", "alive 0,1,2"),
        (
            "0 cut 1; 0 heal 1 one-way; 1 alive; 1 heal 0 one-way; 1 alive",
            "alive 1,2; alive 0,1,2",
        ),
        (
            "0 hold 1; 0 broadcast a; sleep 100; 1 get; 0 release 1; sleep 100; 1 get",
            "messages; messages a",
        ),
        (
            "0 hold 1; 0 heal 1; sleep 1500; 1 alive; 0 release 1; 1 alive",
            "alive 1,2; alive 0,1,2",
        ),
        (
            "0 hold 1; 1 crash; 1 start 3 10001; sleep 300; 0 alive; 1 alive; 0 release 1",
            "alive 0,1,2; alive 1,2",
        ),
        (
            "0 hold 1 after 1; 0 broadcast a; sleep 20; 0 broadcast b; sleep 100; 1 get; 2 get",
            "messages a; messages a,b",
        ),
        (
            "0 kill after 1; 0 broadcast a; sleep 100; 1 alive; 0 kill; 1 get; 2 get",
            "alive 1,2; messages a; messages",
        ),
        (
            "0 kill after 3; 0 broadcast a; sleep 1000; 0 broadcast b; sleep 100; 0 kill; 1 get; 2 get",
            "messages a,b; messages a",
        ),
        // An acknowledgement counts, and heartbeats do not.
        (
            "0 kill after 1; 1 broadcast a; sleep 2000; 1 alive",
            "alive 1,2",
        ),
        (
            "0 kill after 2; 1 broadcast a; sleep 2000; 1 alive; 0 kill; 1 alive",
            "alive 0,1,2; alive 1,2",
        ),
        (
            "0 kill writing; 0 broadcast a; sleep 100; 1 alive; 0 kill; 1 alive",
            "alive 0,1,2; alive 1,2",
        ),
        ("0 burst 2 6 a; sleep 100; 1 get", "messages a.01xx,a.02xx"),
    ] {
        for seed in 0..20 {
            let run = script::record(&on_grid(commands), seed);
            assert_eq!(joined(&run.printed.errors), "", "{commands} under {seed}");
            assert_eq!(
                joined(&run.printed.output),
                output,
                "{commands} under {seed}"
            );
            let (_, violation) = record(&ChatServers::new(server), &run.plan).expect("in bounds");
            assert_eq!(
                run.printed.violation.or(violation),
                None,
                "{commands} under {seed}"
            );
        }
    }
}

#[test]
fn a_hold_counts_from_the_start_of_its_peer() {
    // The greeting is one message or two, depending on when the peer's own arrives.
    for (after, logs) in [(1, ["", ""]), (2, [" a", ""]), (3, [" a,b", " a"])] {
        let script = format!(
            "0 start 2 10000\n0 hold 1 after {after}\n1 start 2 10001\n0 broadcast a\n0 broadcast b\n\
             0 broadcast c\nsleep 300\n1 get\n"
        );
        for seed in 0..20 {
            let printed = script::run(script.as_bytes(), seed);
            let output = joined(&printed.output);
            assert_eq!(joined(&printed.errors), "");
            assert!(
                logs.contains(&&output["messages".len()..]),
                "{seed}: {output}"
            );
        }
    }
}

#[test]
fn impossible_faults_get_the_errors_of_the_master() {
    const IMPOSSIBLE: &str = "Master or testcase error!";
    for (commands, error) in [
        ("0 cut 0", "Invalid pid: 0"),
        ("0 hold 3", "Invalid pid: 3"),
        ("0 cut 1 oneway", "Invalid command: 0 cut 1 oneway"),
        (
            "0 release 1 after 1",
            "Invalid command: 0 release 1 after 1",
        ),
        ("0 kill after 0", "Invalid count: 0"),
        ("0 kill writing x", "Invalid count: x"),
        ("0 resume", IMPOSSIBLE),
        ("0 pause; 0 get", IMPOSSIBLE),
        ("0 kill; 0 kill", IMPOSSIBLE),
        ("0 release 1", IMPOSSIBLE),
        ("0 hold 1; 0 hold 1 after 2", IMPOSSIBLE),
        (
            "0 kill after 1; 0 broadcast a; sleep 100; 0 get; 0 kill",
            IMPOSSIBLE,
        ),
        (
            "0 kill after 1; 0 broadcast a; sleep 100; 0 start 3 10000",
            IMPOSSIBLE,
        ),
    ] {
        assert_eq!(
            joined(&script::run(&on_grid(commands), 0).errors),
            error,
            "{commands}"
        );
    }
}

#[test]
fn every_command_in_the_masters_help_is_known() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../lab/master_commands.py"
    );
    let source = std::fs::read_to_string(path).expect("the master's commands");
    let listed = source.lines().filter(|line| line.starts_with("  ID "));
    let listed = listed.filter_map(|line| Some(line.get(2..22)?.trim_end()));
    let quoted = source.split('`').filter(|part| part.starts_with("ID "));
    let rows = include_str!("../src/chat/script/queries.txt").lines();
    let rows = rows.filter(|row| !row.starts_with('#'));
    let rows = rows.filter_map(|row| Some(format!("ID {}", row.split_once('|')?.0.trim())));
    let forms: Vec<_> = listed.chain(quoted).map(String::from).chain(rows).collect();
    assert!(forms.len() >= 17, "{forms:?}");
    let all = script::diagnose(b"0 unknown", 0).1[0].expected;
    for form in forms {
        let line = form
            .replacen("ID", "0", 1)
            .replace("ID", "1")
            .replace('N', "2");
        let (_, errors) = script::diagnose(line.replace("PORT", "10000").as_bytes(), 0);
        assert!(
            errors
                .iter()
                .all(|error| error.kind != ErrorKind::InvalidCommand),
            "{form}"
        );
        assert!(
            all.contains(form.split(' ').nth(1).expect("a verb")),
            "{form}"
        );
    }
}
