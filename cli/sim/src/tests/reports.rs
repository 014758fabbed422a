//! The reports of real protocols: what they explain, and what they leave out.

use super::Setup;
use chatroom_sim::failure::Failure;
use chatroom_sim::plan::Plan;
use chatroom_sim::shrink::Budget;

const STALE_READ: &str = r#"
at 500000 open 0/0 1
at 500000 open 2/0 1
at 1000000 cut 0=2
at 1000000 cut 1=2
at 3000000 say 0/0 "put tea 3\n"
at 5000000 say 2/0 "get tea\n"
"#;

fn plan(changes: &str) -> Plan {
    let start = "chatroom-plan 1\nseed 1\nhosts 3\nend 6000000\njitter 0\n\
                 at 0 start 0\nat 0 start 1\nat 0 start 2\n";
    Plan::parse([start, changes].concat().as_bytes()).unwrap()
}

const NO_SHRINKING: Budget = Budget {
    runs: 0,
    time: std::time::Duration::ZERO,
};

#[test]
fn a_stale_read_is_explained_without_noise() {
    let setup = Setup::new(&["--protocol=kv", "--broken=read-locally"]);
    let subject = setup.servers.subject().unwrap();
    let failure = Failure::of_plan(&*subject, &plan(STALE_READ), NO_SHRINKING, "");
    let timeline = failure.unwrap().unwrap().lines.join("\n");
    let mut lines = timeline.lines();
    for part in [
        "leading",
        "cut 0=2, cut 1=2",
        "sends: put tea 3",
        "gets: ok",
        "sends: get tea",
        "> 5.000",
    ] {
        assert!(lines.any(|line| line.contains(part)), "{part}:\n{timeline}");
    }
    for noise in ["ping", "hello", "dial", " up on "] {
        assert!(!timeline.contains(noise), "{noise}:\n{timeline}");
    }
}

#[test]
fn a_long_text_is_shown_briefly() {
    let subject = Setup::new(&["--broken=gap"]).servers.subject().unwrap();
    let long = "k".repeat(6000);
    let say = format!("at 1000000 say 0/0 \"broadcast {long}\\nbroadcast b\\n\"");
    let plan = plan(&format!("read 4096\nat 500000 open 0/0 1\n{say}"));
    let failure = Failure::of_plan(&*subject, &plan, NO_SHRINKING, "");
    let report = failure.unwrap().unwrap().to_string();
    assert!(report.contains("k… (6010 bytes)"), "{report}");
    assert!(!report.contains(&long[..41]), "{report}");
}

#[test]
fn disk_faults_count_if_the_protocol_stores_records() {
    let mut plan = plan("at 0 slow-disk 0 100\nat 1000000 lose-disk 1\n");
    // The disk is slow before its server starts.
    plan.events.swap(0, 3);
    let subject = Setup::new(&["--protocol=kv"]).servers.subject().unwrap();
    let activity = subject.verdict(&plan).unwrap().sometimes.activity;
    let injected: Vec<_> = activity.faults().filter(|(_, count)| *count > 0).collect();
    assert_eq!(injected, [("lose-disk", 1), ("slow-disk", 1)]);
}

#[test]
fn entities_report_calls_instead_of_frames() {
    let setup = Setup::new(&["--protocol=entities", "--broken=forgets-retries"]);
    let subject = setup.servers.subject().unwrap();
    let failure = (0..100).find_map(|seed| {
        Failure::of_seed(&*subject, seed, setup.profile(&*subject), NO_SHRINKING, "")
    });
    let timeline = failure.unwrap().lines.join("\n");
    assert!(
        timeline.contains("worker") && !timeline.contains("sends: "),
        "{timeline}"
    );

    let subject = Setup::new(&["--protocol=entities"])
        .servers
        .subject()
        .unwrap();
    let plan = plan(r#"at 1000000 say 0/0 "call\tLeft\tann\tstep\t{\"depth\":0,\"id\":1}""#);
    let activity = subject.verdict(&plan).unwrap().sometimes.activity;
    assert_eq!(
        (activity.sent, activity.answered, activity.unsent),
        (1, 1, 0)
    );
}
