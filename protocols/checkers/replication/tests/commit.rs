//! Atomic commit on the simulator: the production protocols violate no property.

use chatroom_commit::{Broken, PaxosCommit};
use chatroom_core::Node;
use chatroom_replication_checker::commit::{
    AGREEMENT, Defect, SPLIT, broken_paxos_servers, broken_servers, paxos_servers, servers,
};
use chatroom_sim::engine::{Spawn, World, run};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{Subject, judge, record, run_seed};
use chatroom_sim::trace::RecordKind;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use std::fs;
use std::path::PathBuf;

#[test]
#[ignore = "slow: a large sweep"]
fn crashes_break_nothing_and_cover_all_cases() {
    let mut sometimes = Sometimes::new();
    for profile in [Profile::Calm, Profile::Crash] {
        for seed in 0..150 {
            let judged = run_seed(&servers(), seed, profile);
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&judged.verdict.sometimes);
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
}

/// Only a server that never heard of the others may begin without them.
#[test]
fn members_that_a_server_heard_of_are_waited_for() {
    let splits = |name: &str| {
        let plan = fs::read(folder().join("found").join(name)).unwrap();
        let judged = judge(&servers(), &Plan::parse(&plan).unwrap()).unwrap();
        judged.verdict.sometimes.get(SPLIT) > 0
    };
    assert!(!splits("members-heard-of-before-their-death.plan"));
    assert!(splits("decided-on-its-return-after-another-grid.plan"));
}

#[test]
#[ignore = "slow: a large sweep"]
fn paxos_commit_survives_all_faults() {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..60 {
            for faults in [None, Some(0)] {
                let judged = run_seed(&paxos_servers(faults), seed, profile);
                let broke = judged.verdict.violation;
                assert_eq!(broke, None, "{profile} {seed}, {faults:?} may fail");
                sometimes.merge(&judged.verdict.sometimes);
            }
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/commit")
}

fn violation<S: Subject>(subject: &S, plan: &Plan) -> Option<Violation> {
    let judged = judge(subject, plan).expect("the plan is in its bounds");
    judged.verdict.violation
}

/// Returns the violations with an injected bug and without it.
fn check_both(bug: Defect, plan: &Plan) -> [Option<Violation>; 2] {
    if bug.is_of_paxos_commit() {
        [
            violation(&broken_paxos_servers(bug), plan),
            violation(&paxos_servers(None), plan),
        ]
    } else {
        [
            violation(&broken_servers(bug), plan),
            violation(&servers(), plan),
        ]
    }
}

fn with_events(plan: &Plan, events: &str) -> Plan {
    Plan::parse(format!("{plan}{events}").as_bytes()).expect("it is a plan")
}

#[test]
fn faults_that_no_server_acts_on_hide_no_bug() {
    for &bug in Defect::ALL {
        let plan = fs::read(folder().join(format!("{bug}.plan"))).unwrap();
        let plan = Plan::parse(&plan).unwrap();
        let last = plan.phases.end.as_micros() - 1;
        let idle = format!(
            "at 0 damage 0=1 1000\nat 0 damage 0=1 0\nat 0 restore-disk 0\n\
             at {last} flip-bit 0 9\nat {last} cut-file 0 9\nat {last} lose-file 0 9\n"
        );
        let property = |plan: &Plan| {
            check_both(bug, plan)[0]
                .as_ref()
                .map(|found| found.property)
        };
        if plan.hosts > 1 {
            assert_eq!(
                property(&with_events(&plan, &idle)),
                property(&plan),
                "{bug}"
            );
        }
    }
}

/// Three servers that commit a song after one second.
fn one_song(events: &str) -> Plan {
    let plan = format!(
        "chatroom-plan 1\nseed 1\nhosts 3\nend 6000000\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
         at 50000 open 0/0 1\nat 1000000 say 0/0 \"add song url\\n\"\n{events}"
    );
    Plan::parse(plan.as_bytes()).expect("it is a plan")
}

#[test]
fn an_old_disk_that_is_refused_exempts_only_its_server() {
    let events = "at 900000 copy-disk 2\nat 2000000 restore-disk 2\nat 2100000 start 2\n\
        at 4000000 say 0/0 \"vote NO\\nadd other url\\n\"\n";
    let verdict = judge(&paxos_servers(None), &one_song(events))
        .unwrap()
        .verdict;
    assert_eq!(verdict.violation, None);
    let waivers = verdict.sometimes.waivers();
    let waivers = waivers
        .filter(|waiver| waiver.cause == Cause::DAMAGED_FILES && waiver.property != "invariant");
    let waivers = waivers.map(|waiver| (waiver.property, waiver.is_partial));
    let expected = ["refused", PROTOCOL].map(|property| (property, true));
    assert_eq!(waivers.collect::<Vec<_>>(), expected);
    assert!(
        verdict.sometimes.get("aborted") > 0,
        "the others are still checked"
    );
}

#[test]
fn an_old_disk_is_refused_at_every_start() {
    // The pauses let the first start become durable before a peer objects.
    let events = "at 900000 copy-disk 2\nat 2000000 restore-disk 2\nat 2050000 pause 0\nat 2050000 pause 1\n\
        at 2100000 start 2\nat 2300000 resume 0\nat 2300000 resume 1\nat 4000000 start 2\nat 5000000 start 2\n";
    let (recorder, violation) = record(&paxos_servers(None), &one_song(events)).unwrap();
    assert_eq!(violation, None);
    let refusals = recorder
        .records
        .iter()
        .filter(|record| record.kind == RecordKind::DiskFailed);
    assert_eq!(refusals.count(), 3);
}

/// Servers that restart with other acceptors, and therefore refuse their files.
struct Misconfigured;

impl World for Misconfigured {
    type Machine = Node<PaxosCommit<Broken>>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        paxos_servers((args.incarnation > 0).then_some(0)).spawn(args)
    }
}

#[test]
fn only_an_earlier_fault_that_reached_a_server_excuses_its_refusal() {
    for (events, is_excused) in [
        ("", false),
        ("at 2000000 restore-disk 2\n", false),
        ("at 2000000 copy-disk 1\nat 2000000 restore-disk 1\n", false),
        ("at 2000000 cut-file 1 9\nat 2000000 lose-file 0 9\n", false),
        (
            "at 5000000 cut-file 2 9\nat 5000000 damage 1=2 1000\n",
            false,
        ),
        ("at 3100000 damage 0=1 1000\n", false),
        ("at 2000000 copy-disk 2\nat 2000000 restore-disk 2\n", true),
        ("at 2000000 damage 1>2 1000\n", true),
        ("at 2000000 damage 0>1 1000\n", true),
    ] {
        let plan = one_song(&format!(
            "{events}at 3000000 kill 2 fin\nat 4000000 start 2\n"
        ));
        let found = run(&Misconfigured, &plan, ())
            .violation
            .map(|found| found.property);
        assert_eq!(found, (!is_excused).then_some("refused"), "{events}");
    }
}

fn shown(name: &str) -> Plan {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/plans/commit");
    let text = fs::read(folder.join(name)).expect("it is there");
    Plan::parse(&text).expect("it is a plan")
}

#[test]
fn partition_splits_only_three_phase_commit() {
    let plan = shown("split.plan");
    let broke = violation(&servers(), &plan).map(|violation| violation.property);
    assert_eq!(broke, Some(AGREEMENT));
    assert_eq!(violation(&paxos_servers(None), &plan), None);
    assert_eq!(violation(&paxos_servers(Some(0)), &plan), None);
}

/// Returns whether a client receives `reply`.
fn receives<S: Subject>(subject: &S, plan: &Plan, reply: &str) -> bool {
    let (recorder, broke) = record(subject, plan).expect("the plan is in its bounds");
    assert_eq!(broke, None);
    let mut records = recorder.records.iter();
    records.any(|record| record.kind == RecordKind::Received && record.text.contains(reply))
}

/// Returns whether the client of server 1, which sends its request after server 0 has died, gets an
/// answer.
fn answers<S: Subject>(subject: &S, plan: &Plan) -> bool {
    receives(subject, plan, "ack commit")
}

/// A participant that dies before its vote aborts the transaction.
#[test]
fn crash_armed_before_catching_up_applies_to_the_next_transaction() {
    let text = fs::read(folder().join("armed-before-catching-up.plan")).expect("it is there");
    let plan = Plan::parse(&text).expect("it is a plan");
    assert!(receives(&paxos_servers(None), &plan, "ack abort"));
    assert!(receives(&servers(), &plan, "ack abort"));
}

#[test]
fn dead_coordinator_blocks_only_two_phase_commit() {
    let plan = shown("blocked.plan");
    assert!(!answers(&paxos_servers(Some(0)), &plan));
    assert!(answers(&paxos_servers(None), &plan));
    assert!(answers(&servers(), &plan));
}

/// The other servers are down, so the restarted server can't learn the song again.
#[test]
fn restarted_server_still_has_acknowledged_songs() {
    let text = fs::read(folder().join("restarted-alone.plan")).expect("it is there");
    let plan = Plan::parse(&text).expect("it is a plan");
    for faults in [None, Some(0)] {
        let servers = paxos_servers(faults);
        assert!(receives(&servers, &plan, "resp A"), "{faults:?}");
        assert!(receives(&servers, &plan, "resp B"), "{faults:?}");
    }
    assert!(receives(&servers(), &plan, "resp A"));
    assert!(receives(&servers(), &plan, "resp B"));
}

#[test]
fn disks_lost_in_turn_lose_no_song() {
    let text = fs::read(folder().join("disks-lost-in-turn.plan")).expect("it is there");
    let plan = Plan::parse(&text).expect("it is a plan");
    for faults in [None, Some(0)] {
        assert!(
            receives(&paxos_servers(faults), &plan, "resp url"),
            "{faults:?}"
        );
    }
    assert!(receives(&servers(), &plan, "resp url"));
}

/// One server misses a song. Then both others end, and it is back together with one that has lost
/// its disk.
fn lost_beside_one_that_lags(seed: u64, lost: u16) -> Plan {
    let lags = 1;
    let knows = 2 - lost;
    // The servers meet before, while and after they store their first records.
    let disks = (0..3).map(|host| format!("at 0 slow-disk {host} {}\n", seed * (300 + 100 * host)));
    let disks: String = disks.collect();
    let plan = format!(
        "chatroom-plan 1\nseed {seed}\nhosts 3\nwarm-up 50000\ntrouble 9000000\nheal 9000000\n\
         end 14000000\nlatency 1000\njitter 900\n{disks}at 0 start 0\nat 0 start 1\nat 0 start 2\n\
         at 50000 open 0/0 1\nat 900000 kill {lags} fin\nat 1000000 say 0/0 \"add song url\\n\"\n\
         at 2000000 kill {knows} fin\nat 2500000 lose-disk {lost}\n\
         at 3000000 start {lags}\nat 3100000 start {lost}\n\
         at 3500000 kill {lost} fin\nat 3600000 start {lost}\n\
         at 4000000 open {lags}/0 1\nat 4100000 say {lags}/0 \"add other one\\n\"\n\
         at 8000000 start {knows}\n\
         at 12000000 open {lags}/1 1\nat 12100000 say {lags}/1 \"get song\\n\"\n"
    );
    Plan::parse(plan.as_bytes()).expect("it is a plan")
}

#[test]
fn a_server_that_lost_its_disk_waits_for_one_that_knows() {
    for (seed, lost) in (0..20).flat_map(|seed| [(seed, 0), (seed, 2)]) {
        let plan = lost_beside_one_that_lags(seed, lost);
        for faults in [None, Some(0)] {
            let servers = paxos_servers(faults);
            assert_eq!(violation(&servers, &plan), None, "{seed} {lost} {faults:?}");
            assert!(
                receives(&servers, &plan, "resp url"),
                "{seed} {lost} {faults:?}"
            );
        }
        assert!(receives(&servers(), &plan, "resp url"), "{seed} {lost}");
    }
}

#[test]
fn acceptors_that_all_but_one_lost_their_disks_go_on_together() {
    let plan = "chatroom-plan 1\nseed 1\nhosts 3\nwarm-up 50000\ntrouble 3000000\nheal 3000000\n\
        end 12000000\nlatency 1000\njitter 0\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
        at 50000 open 2/0 1\nat 1000000 say 2/0 \"add song url\\n\"\n\
        at 2000000 lose-disk 0\nat 2000000 lose-disk 1\nat 2100000 start 0\nat 2100000 start 1\n\
        at 9000000 open 0/1 1\nat 9000100 say 0/1 \"get song\\n\"\n";
    let plan = Plan::parse(plan.as_bytes()).expect("it is a plan");
    assert_eq!(violation(&paxos_servers(None), &plan), None);
    assert!(receives(&paxos_servers(None), &plan, "resp url"));
}

/// The disk of one server stores nothing for some seconds. The others go on without it, and it
/// learns what they did once it is back.
#[test]
fn hung_disk_stops_nobody_else() {
    for hangs in 0..3 {
        let others = [(hangs + 1) % 3, (hangs + 2) % 3];
        let plan = format!(
            "chatroom-plan 1\nseed 1\nhosts 3\nwarm-up 50000\ntrouble 9000000\nheal 9000000\n\
             end 12000000\nlatency 1000\njitter 0\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
             at 50000 open 0/0 1\nat 50000 open 1/0 1\nat 50000 open 2/0 1\n\
             at 900000 hang-disk {hangs} on\n\
             at 1000000 say {0}/0 \"add a A\\n\"\n\
             at 3000000 say {1}/0 \"add b B\\n\"\nat 3500000 say {0}/0 \"get b\\n\"\n\
             at 4000000 hang-disk {hangs} off\n\
             at 6000000 say {hangs}/0 \"get b\\n\"\n",
            others[0], others[1]
        );
        let plan = Plan::parse(plan.as_bytes()).expect("it is a plan");
        let check = |answers: Vec<(u64, String)>, name: &str| {
            let until = |at: u64, text: &str| {
                let mut before = answers.iter().filter(|(when, _)| *when <= at);
                before.any(|(_, answer)| answer.contains(text))
            };
            // The first coordinator is server 0, whose answers are lost with it.
            assert!(
                hangs == 0 || until(2_500_000, "ack commit"),
                "{name} {hangs}: {answers:?}"
            );
            assert!(until(3_600_000, "resp B"), "{name} {hangs}: {answers:?}");
            let last = answers.last().expect("there are some");
            assert!(last.1.contains("resp B"), "{name} {hangs}: {answers:?}");
        };
        check(answers_of(&servers(), &plan), "three-phase commit");
        check(answers_of(&paxos_servers(None), &plan), "Paxos Commit");
        if hangs > 0 {
            check(
                answers_of(&paxos_servers(Some(0)), &plan),
                "two-phase commit",
            );
        }
    }
}

/// Returns what clients receive, with the time in microseconds.
fn answers_of<S: Subject>(subject: &S, plan: &Plan) -> Vec<(u64, String)> {
    let (recorder, broke) = record(subject, plan).expect("the plan is in its bounds");
    assert_eq!(broke, None);
    let received = recorder
        .records
        .iter()
        .filter(|record| record.kind == RecordKind::Received);
    let answers = received
        .filter(|record| record.text.contains("ack commit") || record.text.contains("resp "));
    answers
        .map(|record| (record.at.as_micros(), record.text.clone()))
        .collect()
}
