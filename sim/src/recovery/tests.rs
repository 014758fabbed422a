use super::*;
use crate::names::Incarnation;
use crate::observer::{DiskEvent, Ending};
use crate::plan::CrashMode;
use chatroom_machine::VolumeId;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000;

/// Each lasting fault of server 0 or its link to server 1, with its repair.
const LASTING: [[&str; 2]; 12] = [
    ["cut 0=1", "mend 0=1"],
    ["clog 0>1", "unclog 0>1"],
    ["lag 0>1 5", "lag 0=1 0"],
    ["connects 0=1 hang", "connects 0=1 work"],
    ["buffer 1>0 100", "buffer 1>0 0"],
    ["damage 0>1 5", "damage 0>1 0"],
    ["lose-message 0>1 0", "heal"],
    ["pause 0", "resume 0"],
    ["drift 0 100", "drift 0 0"],
    ["resize 0 2", "resize 0 3"],
    ["hang-disk 0 on", "hang-disk 0 off"],
    ["slow-disk 0 5", "heal"],
];

fn at(seconds: u64) -> Instant {
    Instant::from_micros(seconds * SECOND)
}

/// Follows three servers that start at once, and then these lines, each with its time in seconds.
/// They need two seconds to recover.
fn after(has_disks: bool, lines: &[(u64, &str)]) -> Recovery {
    let starts = [(0, "start 0"), (0, "start 1"), (0, "start 2")];
    let mut text = "chatroom-plan 1\nseed 0\nhosts 3\nend 100000000\n".to_owned();
    for (seconds, line) in starts.iter().chain(lines) {
        text += &format!("at {} {line}\n", seconds * SECOND);
    }
    let plan = Plan::parse(text.as_bytes()).unwrap();
    let mut recovery = Recovery::new(&plan, Duration::from_micros(2 * SECOND)).resizing(Some(3));
    for event in &plan.events {
        let mut observe = |each: Event<'_, ()>| recovery.observe(event.at, &each);
        let who = |host| Incarnation { host, number: 0 };
        let change = &event.change;
        observe(Event::Change { change });
        if let Change::Kill(host, _) = *change {
            let how = Ending::Killed(CrashMode::Fin);
            let who = who(host);
            observe(Event::Ended { who, how });
        } else if let Change::Start(host) = *change {
            let who = who(host);
            observe(Event::Started { who });
            if has_disks {
                let volume = VolumeId(0);
                let event = DiskEvent::RecoveryDone { volume, next: 0 };
                observe(Event::Disk { who, event });
            }
        }
    }
    recovery
}

proptest! {
    #[test]
    fn the_deadline_follows_the_last_repair(
        faults in proptest::sample::subsequence(LASTING.to_vec(), 1..6).prop_shuffle(),
    ) {
        let mut lines: Vec<_> = faults.iter().map(|[fault, _]| (1, *fault)).collect();
        prop_assert_eq!(after(true, &lines).why_not_due(at(99)), Some(Cause::LASTING_FAULT));
        lines.extend(faults.iter().map(|[_, repair]| (5, *repair)));
        // Nothing is left for these to repair.
        lines.extend(faults.iter().map(|[_, repair]| (6, *repair)));
        let recovery = after(true, &lines);
        prop_assert_eq!(recovery.why_not_recovered(at(6)), Some(RECENT_FAULT));
        prop_assert_eq!(recovery.why_not_due(at(6)), Some(Cause::EARLY_END));
        prop_assert_eq!(recovery.why_not_due(at(7)), None);
    }
}

#[test]
fn a_fault_of_a_dead_server_excuses_nothing() {
    for fault in LASTING
        .map(|[fault, _]| fault)
        .into_iter()
        .chain(["reset 0=1", "jump 0 5"])
    {
        let recovery = after(true, &[(1, "kill 0 fin"), (5, fault)]);
        assert_eq!(recovery.struck(), [], "{fault}");
        assert_eq!(recovery.deadline(), Ok(at(3)), "{fault}");
    }
}

#[test]
fn a_fault_of_an_unused_disk_excuses_nothing() {
    for fault in [
        "hang-disk 0 on",
        "full-disk 0 on",
        "fail-sync 0",
        "flip-bit 0 1",
    ] {
        assert_eq!(after(true, &[(5, fault)]).struck().len(), 1, "{fault}");
        let diskless = after(false, &[(5, fault)]);
        assert_eq!(
            (diskless.struck(), diskless.deadline()),
            (&[][..], Ok(at(2))),
            "{fault}"
        );
    }
    assert_eq!(after(true, &[(5, "restore-disk 0")]).struck(), []);
    let restored = after(true, &[(1, "copy-disk 0"), (5, "restore-disk 0")]);
    assert_eq!(restored.struck().len(), 1);
}

#[test]
fn a_change_that_harms_nobody_excuses_nothing() {
    for line in ["buffer 0=1 1000000", "deaf 1/7 on", "mend 0=1", "resume 0"] {
        assert_eq!(after(true, &[(5, line)]).deadline(), Ok(at(2)), "{line}");
    }
}

#[test]
fn a_fault_strikes_the_server_that_starts_into_it() {
    let recovery = after(false, &[(1, "kill 0 fin"), (2, "cut 0>1"), (3, "start 0")]);
    assert!(matches!(recovery.struck(), [Change::Cut(_)]));
    assert_eq!(recovery.deadline(), Err(Cause::LASTING_FAULT));
}

#[test]
fn each_direction_of_a_link_needs_its_repair() {
    let recovery = after(false, &[(1, "cut 0=1"), (2, "mend 0>1")]);
    assert_eq!(recovery.deadline(), Err(Cause::LASTING_FAULT));
}

#[test]
fn a_heal_as_the_run_ends_is_too_late() {
    let recovery = after(false, &[(1, "cut 0=1"), (9, "heal")]);
    assert_eq!(recovery.why_not_due(at(9)), Some(Cause::LASTING_FAULT));
}

#[test]
fn a_majority_is_needed_unless_the_protocol_says_otherwise() {
    let recovery = after(false, &[(1, "kill 0 fin"), (1, "kill 1 fin")]);
    assert_eq!(recovery.why_not_due(at(2)), Some(Cause::TOO_FEW_SERVERS));
    assert_eq!(recovery.needing(1).deadline(), Ok(at(3)));
}
