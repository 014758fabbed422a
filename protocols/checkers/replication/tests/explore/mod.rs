//! The explorer: the reduced search covers the same states as the full one, the chat is correct in
//! every state of a small grid, and injected bugs are caught with a short path.

mod durable;

use crate::altered::{Altered, Fault};
use crate::committed::compare;
use chatroom_chat::Config;
use chatroom_chat_world::chat::{Chat, Explored, delivery, judge, server};
use chatroom_sim::explore::{
    Bounds, Found, Limit, Path, Reduction, Report, Start, Step, UNSUPPORTED, Walked, Wire, explore,
    independent_steps_commute, walk as walk_model,
};
use chatroom_sim::names::Host;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{MAX_NOTE, Plan};
use chatroom_sim::trace::{Format, Lane, Record, RecordKind};
use std::collections::BTreeSet;
use std::hash::Hash;
use std::iter;
use std::time::Duration as StdDuration;

const COUNTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/explore/counts.txt");

const ALL: Limit = Limit {
    states: usize::MAX,
    time: None,
};

const fn bounds(servers: u8, messages: u8, crashes: u8, restarts: u8, losses: u8) -> Bounds {
    Bounds {
        servers,
        messages,
        crashes,
        restarts,
        losses,
        start: Start::Linked,
    }
}

/// A connection in a grid of two.
const fn link(number: u8) -> Wire {
    Wire {
        from: 1,
        to: 0,
        number,
    }
}

fn search<M: Chat + Clone + Hash>(
    make: impl Fn(Config) -> M,
    bounds: &Bounds,
    reduction: Reduction,
) -> (Report, Option<Found>) {
    explore(&Explored::new(make), bounds, reduction, ALL, &mut |_| ())
}

fn walk<M: Chat + Clone + Hash>(
    make: impl Fn(Config) -> M,
    bounds: &Bounds,
    steps: &[Step],
) -> Walked {
    walk_model(&Explored::new(make), bounds, steps)
}

/// Searches with and without the reduction, and checks that the results agree, including the
/// numbers of states, of quiescent states and of final states, and the depth. Returns a line for
/// `counts.txt`.
fn agree(bounds: &Bounds) -> String {
    let (reduced, found) = search(server, bounds, Reduction::SleepSets);
    assert_eq!(found, None, "{bounds:?}");
    let (full, found) = search(server, bounds, Reduction::None);
    assert_eq!(found, None, "{bounds:?}");
    assert!(reduced.exhausted && full.exhausted, "{bounds:?}");
    let summary = |r: &Report| {
        let digests = (r.digest, r.finals_digest);
        (r.states, r.quiescent, r.finals, r.depth, digests)
    };
    assert_eq!(summary(&reduced), summary(&full), "{bounds:?}");
    assert!(reduced.transitions < full.transitions, "{bounds:?}");
    let servers = bounds.servers;
    format!(
        "servers {servers}, {bounds}: {} states, {} quiescent, {} final, depth {}, {} transitions, {} unreduced\n",
        full.states, full.quiescent, full.finals, full.depth, reduced.transitions, full.transitions
    )
}

/// The numbers of states are committed; after a change of the server, `CHATROOM_GOLDEN=write` in
/// the environment updates them.
#[test]
#[ignore = "slow: exhaustive search"]
fn reduction_covers_all_states() {
    let down = Bounds {
        start: Start::Down,
        ..bounds(2, 1, 1, 1, 0)
    };
    let all = [
        bounds(2, 1, 1, 1, 0),
        bounds(2, 2, 0, 0, 1),
        bounds(2, 1, 2, 1, 0),
        bounds(3, 1, 1, 0, 0),
        bounds(3, 2, 0, 0, 0),
        bounds(3, 1, 1, 1, 0),
        bounds(2, 1, 1, 1, 1),
        down,
    ];
    let counts: String = all.iter().map(agree).collect();
    compare(COUNTS, &counts);
}

/// The sleep-set reduction is sound only if independent steps commute.
#[test]
#[ignore = "slow: exhaustive search"]
fn independent_steps_commute_in_every_state() {
    let down = Bounds {
        start: Start::Down,
        ..bounds(2, 1, 1, 1, 0)
    };
    let mut pairs = 0;
    let mut kinds = BTreeSet::new();
    for bounds in [bounds(3, 1, 1, 0, 0), down, bounds(3, 1, 0, 0, 1)] {
        let (more, found) = independent_steps_commute(&Explored::new(server), &bounds);
        pairs += more;
        kinds.extend(found);
    }
    assert!(pairs > 1000, "{pairs}");
    let all = "Break Crash Cut Deliver Dialled Say Start Tear Tick";
    assert_eq!(kinds.into_iter().collect::<Vec<_>>().join(" "), all);
}

#[test]
fn limited_search_is_not_exhaustive() {
    let limit = Limit {
        states: 50,
        time: None,
    };
    let bounds = bounds(2, 1, 1, 1, 0);
    for (seconds, exhausted) in [(0, false), (3600, true)] {
        let limit = Limit {
            time: Some(StdDuration::from_secs(seconds)),
            ..ALL
        };
        let (report, _) = explore(
            &Explored::new(server),
            &bounds,
            Reduction::None,
            limit,
            &mut |_| (),
        );
        assert_eq!(report.exhausted, exhausted, "{report:?}");
    }
    let (report, found) = explore(
        &Explored::new(server),
        &bounds,
        Reduction::None,
        limit,
        &mut |_| (),
    );
    assert_eq!(found, None);
    assert!(
        !report.exhausted && (50..100).contains(&report.states),
        "{report:?}"
    );
}

/// Writes a path as the text of a plan, and reads it back.
fn saved(bounds: &Bounds, steps: &[Step]) -> Path {
    let path = Path {
        bounds: *bounds,
        steps: steps.to_vec(),
    };
    let plan = Plan::parse(path.plan().to_string().as_bytes()).expect("it is a plan");
    let end = 1000 * (steps.len() as u64 + 1);
    assert_eq!(plan.phases.end.as_micros(), end, "behind the last step");
    assert_eq!(Path::of(&plan).as_ref(), Ok(&Some(path)), "{plan}");
    Path::of(&plan).ok().flatten().expect("it is a path")
}

/// Searches for a fault with and without the reduction, which must find paths of the same length.
/// Returns the path of the reduced search.
fn caught(fault: Fault, bounds: &Bounds, property: &str, text: &str) -> Found {
    let [reduced, full] = [Reduction::SleepSets, Reduction::None].map(|reduction| {
        let (report, found) = search(Altered::make(fault), bounds, reduction);
        assert!(!report.exhausted, "{fault:?} lives: {report:?}");
        found.expect("a search that did not end found something")
    });
    assert_eq!(reduced.violation.property, property, "{reduced:?}");
    let said = reduced.violation.text.split(". This check").next();
    assert_eq!(said, Some(text), "{reduced:?}");
    assert_eq!(full.violation.property, property, "{full:?}");
    assert_eq!(reduced.steps.len(), full.steps.len(), "{fault:?}");
    let path = saved(bounds, &reduced.steps);
    let walked = walk(Altered::make(fault), &path.bounds, &path.steps);
    // The violation names an event of the last step: the wrong delivery, if there is one.
    let mut step: Vec<&Record> = walked.recorder.records.iter().collect();
    let at = step.last().map(|record| record.at);
    step.retain(|record| Some(record.at) == at);
    let delivered = step.iter().rfind(|record| delivery(record).is_some());
    let marked = match property {
        "1-no-creation" | "2-no-duplication" | "3-fifo" | "arrival-time" => delivered,
        _ => None,
    };
    let found = walked
        .violation
        .as_ref()
        .map_or(&[][..], |violation| &violation.events);
    let events = match marked {
        Some(record) => vec![record.step],
        None => found.to_vec(),
    };
    // A server may fail before there is any event.
    let known = step.iter().any(|record| events == [record.step]);
    assert!(known || (events.is_empty() && step.is_empty()), "{found:?}");
    let broken = Violation {
        events,
        ..reduced.violation.clone()
    };
    assert_eq!(walked.violation, Some(broken));
    assert_eq!(walked.stopped, None);
    // One line for the start, and one for each step.
    assert_eq!(walked.lines.len(), 1 + reduced.steps.len());
    let well = walk(server, bounds, &reduced.steps);
    assert_eq!(well.violation, None, "{fault:?}: the chat itself does it");
    reduced
}

#[test]
fn duplicate_delivery_is_caught() {
    let found = caught(
        Fault::DeliversTwice,
        &bounds(2, 1, 1, 1, 0),
        judge::NO_DUPLICATION,
        "server 1 has s0l0n0. in its log twice",
    );
    // A broadcast and its arrival: no shorter path can show the fault.
    assert_eq!(found.steps.len(), 2);
}

#[test]
fn duplicate_or_missing_own_message_is_caught() {
    for (fault, property, text) in [
        (
            Fault::LogsOwnTwice,
            judge::NO_DUPLICATION,
            "server 0 has s0l0n0. in its log twice",
        ),
        (
            Fault::LogsOwnNever,
            judge::OWN,
            "server 0 broadcast s0l0n0., which is missing from its log",
        ),
    ] {
        let found = caught(fault, &bounds(2, 1, 1, 1, 0), property, text);
        assert!(matches!(found.steps[..], [Step::Say(_)]));
    }
}

#[test]
fn log_resent_on_reconnect_is_caught() {
    for (fault, messages, property, text) in [
        (
            Fault::ResendsLog,
            1,
            judge::EMPTY_START,
            "server 1 delivered s0l0n0. from before the session 1>0#1",
        ),
        (
            Fault::ResendsLogLate,
            2,
            judge::FIFO,
            "server 1 has s0l0n0. in its log after s0l0n1.",
        ),
    ] {
        let found = caught(fault, &bounds(2, messages, 1, 1, 0), property, text);
        assert!(found.steps.iter().any(|s| matches!(s, Step::Crash(_))));
    }
}

#[test]
fn partial_line_treated_as_complete_is_caught() {
    for (fault, property, text) in [
        (
            Fault::DeliversPartialLine,
            judge::NO_CREATION,
            "server 1 has s0l0n0 in its log, which was never broadcast",
        ),
        (
            Fault::CompletesPartialLine,
            judge::ARRIVAL_TIME,
            "server 1 delivered s0l0n0., which it had not just received",
        ),
    ] {
        let bounds = bounds(2, 1, 1, 0, 0);
        let found = caught(fault, &bounds, property, text);
        assert!(matches!(found.steps.last(), Some(Step::Tear(..))));
    }
}

#[test]
fn invented_message_is_caught() {
    caught(
        Fault::InventsMessage,
        &bounds(2, 2, 0, 0, 0),
        judge::NO_CREATION,
        "server 1 has s0l0n1. in its log, which was never broadcast",
    );
}

#[test]
fn partial_line_joined_to_next_incarnation_is_caught() {
    for (fault, property, text) in [
        (
            Fault::CompletesLineBeforeNext,
            judge::ARRIVAL_TIME,
            "server 0 delivered s1l0n0. from a link of another incarnation",
        ),
        (
            Fault::CompletesLineAfterNext,
            judge::INCARNATION_ORDER,
            "server 0 has s1l0n0. in its log after s1l1n0.",
        ),
    ] {
        let found = caught(fault, &bounds(2, 2, 1, 1, 0), property, text);
        assert!(found.steps.iter().any(|s| matches!(s, Step::Tear(..))));
        assert!(matches!(found.steps.last(), Some(Step::Deliver(..))));
    }
}

#[test]
fn message_skipped_on_an_old_link_is_caught() {
    let text = "server 0 delivered s1l0n1. on 1>0#0, expected number 0";
    let dead = bounds(2, 2, 1, 1, 0);
    let live = bounds(2, 2, 0, 0, 1);
    let found = caught(Fault::SkipsOnOldLink, &dead, judge::PREFIX, text);
    assert!(found.steps.iter().any(|s| matches!(s, Step::Crash(_))));
    let found = caught(Fault::SkipsOnOldLink, &live, judge::FIFO, text);
    assert!(found.steps.iter().any(|s| matches!(s, Step::Break(_))));
}

#[test]
fn stopping_at_a_dead_peer_is_caught() {
    let found = caught(
        Fault::StopsAtDeadPeer,
        &bounds(3, 1, 1, 0, 0),
        judge::VALIDITY,
        "when quiescent, server 2 has not received all broadcasts of server 0 on 2>0#0",
    );
    assert!(found.steps.iter().any(|s| matches!(s, Step::Crash(_))));
}

#[test]
fn ignored_disconnect_is_caught() {
    caught(
        Fault::IgnoresDisconnect,
        &bounds(2, 0, 1, 0, 0),
        judge::COMPLETENESS,
        "when quiescent, server 1 has a session with dead server 0",
    );
}

#[test]
fn wrong_reply_is_caught() {
    for (fault, text) in [
        (Fault::IgnoresGet, "server 1 does not reply to get"),
        (
            Fault::ForgetsLog,
            "server 0 replied to get with a log that does not extend the previous one",
        ),
        (
            Fault::ListsBothAlive,
            "server 1 replied \"alive 0,1\", expected \"alive 1\"",
        ),
    ] {
        caught(fault, &bounds(2, 1, 1, 0, 0), judge::REPLIES, text);
    }
}

#[test]
fn breach_of_the_driver_contract_is_caught() {
    for (fault, text) in [
        (Fault::RefusesMaster, "server 1 takes no client"),
        (Fault::DialsItself, "server 1 dials server 1"),
        (
            Fault::RefusesLinks,
            "server 1 dials server 0 more than 255 times",
        ),
        (Fault::EndsItself, "server 1 ended by itself"),
    ] {
        caught(fault, &bounds(2, 0, 1, 0, 0), UNSUPPORTED, text);
    }
    for (fault, property, text) in [
        (
            Fault::RejectsDialled,
            "misuse",
            "server 1: handle_dialled(0.0, Connected): the connection is not in a state for this call",
        ),
        (
            Fault::RejectsBytes,
            "misuse",
            "server 0: handle_bytes(1.0, 7 bytes): the connection is not in a state for this call",
        ),
        (
            Fault::RejectsSent,
            "misuse",
            "server 1: handle_sent(0.0, 7): more was reported as sent or stored than was pending",
        ),
        (
            Fault::RejectsDisconnected,
            "misuse",
            "server 1: handle_disconnected(0.0, Finished): the connection is not in a state for this call",
        ),
        (
            Fault::ClosesTwice,
            "bad-handle",
            "server 1: Close(0.0): the connection is not open",
        ),
    ] {
        caught(fault, &bounds(2, 0, 1, 0, 0), property, text);
    }
}

#[test]
#[ignore = "slow: exhaustive search"]
fn allowed_behaviour_is_accepted() {
    for fault in [
        Fault::RefusesOnce,
        Fault::ClosesAtPartialLine,
        Fault::EmitsSuperfluous,
    ] {
        for reduction in [Reduction::SleepSets, Reduction::None] {
            let bounds = bounds(2, 1, 1, 1, 1);
            let (report, found) = search(Altered::make(fault), &bounds, reduction);
            assert_eq!(found, None, "{fault:?}");
            assert!(report.exhausted && report.finals > 10, "{report:?}");
        }
    }
    let walked = walk(
        Altered::make(Fault::ClosesAtPartialLine),
        &bounds(2, 1, 1, 0, 0),
        &[Step::Say(0), Step::Crash(0), Step::Tear(link(0), 0)],
    );
    let closed =
        |record: &&Record| record.lane == Lane::Host(Host(1)) && record.kind == RecordKind::Closed;
    assert_eq!(walked.recorder.records.iter().filter(closed).count(), 1);
    let walked = walk(
        Altered::make(Fault::RefusesOnce),
        &bounds(2, 0, 0, 0, 0),
        &[],
    );
    let told = walked.recorder.records.iter();
    let told: Vec<_> = told.filter(|r| r.kind == RecordKind::Refused).collect();
    assert!(matches!(told[..], [record] if record.text == "at listener 0"));
    let finished = walked.recorder.records.iter();
    let finished: Vec<_> = finished
        .filter(|r| r.kind == RecordKind::Finished)
        .map(|r| &r.text)
        .collect();
    assert_eq!(finished, ["0.0: the other side closed the connection"]);
}

#[test]
fn client_bytes_form_one_stream() {
    let walked = walk(server, &bounds(1, 12, 0, 0, 0), &[Step::Say(0); 12]);
    let said = walked.recorder.records.iter();
    let said = said
        .filter(|record| matches!(record.lane, Lane::Client(_)) && record.kind == RecordKind::Sent);
    let ranges: Vec<(u64, u64)> = said.filter_map(|record| record.range).collect();
    assert_eq!(ranges.len(), 12);
    assert!(
        ranges.windows(2).all(|pair| pair[0].1 == pair[1].0),
        "{ranges:?}"
    );
}

/// Finds the path to a log that is sent again, and walks it.
fn resent() -> Walked {
    let bounds = bounds(2, 1, 1, 1, 0);
    let make = Altered::make(Fault::ResendsLog);
    let (_, found) = search(&make, &bounds, Reduction::SleepSets);
    walk(&make, &bounds, &found.expect("it is caught").steps)
}

#[test]
fn path_is_described_and_recorded_step_by_step() {
    let walked = resent();
    let said = |what: &str| walked.lines.iter().any(|line| line.contains(what));
    assert!(said("\"broadcast s"), "{:?}", walked.lines);
    assert!(said("is killed"), "{:?}", walked.lines);
    assert!(said("accepts the connection"), "{:?}", walked.lines);
    let steps: Vec<_> = walked.recorder.records.iter().map(|r| r.step).collect();
    assert!(steps.is_sorted() && steps.last() > Some(&10), "{steps:?}");
    let trace = walked.recorder.write(Format::JsonLines);
    for kind in ["change", "killed", "received", "opened", "event"] {
        assert!(trace.contains(&format!("\"kind\":\"{kind}\"")), "{kind}");
    }
}

#[test]
fn steps_round_trip() {
    let wire = Wire {
        from: 2,
        to: 0,
        number: 1,
    };
    let steps = [
        (Step::Dialled(wire), "dialled 2>0#1"),
        (Step::Deliver(wire, 0), "deliver 2>0#1 to 2"),
        (Step::Cut(wire, 1), "cut 2>0#1 to 0"),
        (Step::Tear(wire, 1), "tear 2>0#1 to 0"),
        (Step::Tick(7), "tick 7"),
        (Step::Say(1), "say 1"),
        (Step::Start(2), "start 2"),
        (Step::Crash(3), "crash 3"),
        (Step::Break(wire), "break 2>0#1"),
    ];
    for (step, text) in steps {
        assert_eq!(step.to_string(), text);
        assert_eq!(text.parse(), Ok(step));
    }
    let all = steps.map(|(step, _)| step);
    for start in [Start::Linked, Start::Down] {
        let bounds = Bounds {
            start,
            ..bounds(8, 1, 2, 3, 4)
        };
        assert_eq!(saved(&bounds, &all).steps, all);
        assert_eq!(saved(&bounds, &[]).steps, []);
    }
    // The longest steps, and more of them than any search is deep.
    let step = Step::Deliver(
        Wire {
            from: 7,
            to: 6,
            number: 255,
        },
        1,
    );
    let length = step.to_string().len() + ", ".len();
    saved(&bounds(8, 1, 1, 1, 1), &vec![step; MAX_NOTE / length - 1]);
}

#[test]
fn invalid_path_is_rejected_with_an_explanation() {
    let of = |hosts, bounds: &str, path: &str| {
        let mut plan = Plan::new(0, hosts, chatroom_machine::Instant::ZERO);
        plan.notes.insert("explore".to_owned(), bounds.to_owned());
        plan.notes.insert("path".to_owned(), path.to_owned());
        let error = Path::of(&plan).expect_err("it is refused");
        error.to_string()
    };
    let usual = "messages 1, crashes 2, restarts 3, losses 4, from linked";
    for (path, expected, found) in [
        (
            "crash",
            "a step such as \"crash 1\" or \"deliver 2>0#1 to 0\"",
            "crash",
        ),
        ("tick x", "a server's number", "tick x"),
        ("break 1>0", "a connection such as 2>0#1", "1>0"),
        ("break 1#0", "a connection such as 2>0#1", "1#0"),
        ("break 1>0#256", "a connection such as 2>0#1", "1>0#256"),
        (
            "cut 1>0#0 to 2",
            "one of the connection's two servers",
            "cut 1>0#0 to 2",
        ),
        (
            "cut 1>0#0 to x",
            "one of the connection's two servers",
            "cut 1>0#0 to x",
        ),
        (
            "tick 1,tick 2",
            "a step such as \"crash 1\" or \"deliver 2>0#1 to 0\"",
            "tick 1,tick 2",
        ),
    ] {
        assert_eq!(
            of(2, usual, path),
            format!("expected {expected}, found {found:?}")
        );
    }
    for (bounds, error) in [
        (
            "",
            "the note explore is \"\", expected \"messages 0, crashes 0, restarts 0, losses 0, from linked\" or the like",
        ),
        (
            "messages 2, crashes 1, from down, more",
            "the note explore is \"messages 2, crashes 1, from down, more\", expected \"messages 2, crashes 1, restarts 0, losses 0, from linked\" or the like",
        ),
    ] {
        assert_eq!(of(2, bounds, ""), error);
    }
    let messages =
        |count: u8| format!("messages {count}, crashes 0, restarts 0, losses 0, from down");
    assert_eq!(
        of(2, &messages(17), ""),
        "messages is 17, expected 0 to 16 to explore"
    );
    for hosts in [9, 256, 265] {
        let servers = hosts.min(255);
        let error = format!("servers is {servers}, expected 1 to 8 to explore");
        assert_eq!(of(hosts, &messages(16), ""), error);
    }
    assert_eq!(
        Path::of(&Plan::new(0, 2, chatroom_machine::Instant::ZERO)),
        Ok(None)
    );
}

#[test]
fn walk_reports_an_impossible_step() {
    let steps = [Step::Say(0), Step::Crash(1), Step::Say(1)];
    let walked = walk(server, &bounds(2, 2, 1, 0, 0), &steps);
    assert_eq!(walked.stopped, Some(Step::Say(1)));
    assert_eq!(walked.lines.len(), 3);
    assert_eq!(walked.violation, None);
}

#[test]
fn broken_link_is_described() {
    let told = |steps: &[Step]| {
        let walked = walk(server, &bounds(2, 1, 0, 0, 1), steps);
        assert_eq!(walked.violation, None);
        assert_eq!(walked.lines.len(), 1 + steps.len(), "{:?}", walked.lines);
        walked
    };
    let walked = told(&[
        Step::Say(0),
        Step::Break(link(0)),
        Step::Cut(link(0), 0),
        Step::Deliver(link(0), 1),
        Step::Tick(1),
        Step::Dialled(link(1)),
    ]);
    assert_eq!(
        walked.lines[1..],
        [
            "a client sends server 0 \"broadcast s0l0n0.\"",
            "the link 1>0#0 breaks",
            "server 1 receives a reset, lines lost: 1 (1>0#0)",
            "server 0 receives a reset from server 1 (1>0#0)",
            "server 1's clock advances to its next deadline",
            "server 1's dial of server 0 connects (1>0#1)",
        ]
    );
    let trace = walked.recorder.write(Format::Text);
    assert!(trace.contains("plan change: reset 1=0"), "{trace}");
    assert!(trace.contains("the plan broke the connection"), "{trace}");
    let torn = told(&[Step::Say(0), Step::Break(link(0)), Step::Tear(link(0), 0)]);
    assert_eq!(
        torn.lines[3],
        "server 1 receives all but the last byte of \"msg 0 s0l0n0.\", then the end of the stream (1>0#0)"
    );
}

#[test]
#[should_panic(expected = "servers is 9, expected 1 to 8 to explore")]
fn too_many_servers_are_rejected() {
    search(server, &bounds(9, 0, 0, 0, 0), Reduction::SleepSets);
}

#[test]
#[should_panic(expected = "crashes is 17, expected 0 to 16 to explore")]
fn too_many_events_are_rejected() {
    let _walked = walk(server, &bounds(2, 0, 17, 0, 0), &[]);
}

#[test]
fn path_traces_match_the_committed_ones() {
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/explore/paths.txt");
    // In one path links break with many lines in flight; in the other a server dies twice.
    let broken = (
        bounds(3, 3, 0, 0, 2),
        "say 0, say 1, say 0, deliver 1>0#0 to 0, break 1>0#0, deliver \
         1>0#0 to 1, tear 1>0#0 to 1, deliver 1>0#0 to 0, tick 1, dialled 1>0#1, deliver \
         1>0#1 to 0, deliver 1>0#1 to 0, deliver 1>0#1 to 1, break 1>0#1",
    );
    let twice = (
        bounds(3, 5, 2, 1, 1),
        "say 2, deliver 2>0#0 to 0, deliver 2>1#0 to 1, crash 2, deliver 2>1#0 to 1, \
         say 1, start 2, dialled 2>0#1, dialled 2>1#1, deliver 2>0#1 to 0, deliver \
         2>0#0 to 0, deliver 2>0#1 to 0, deliver 2>0#1 to 2, deliver 2>1#1 to 1, deliver \
         2>1#1 to 1, deliver 2>1#1 to 2, say 2, say 2, deliver 2>0#1 to 0, \
         deliver 2>0#1 to 0, break 1>0#0, deliver 1>0#0 to 1, deliver 2>1#1 to 1, crash 2, \
         tear 2>1#1 to 1, deliver 1>0#0 to 0, deliver 1>0#0 to 0, deliver 2>0#1 to 0, tick 1, \
         dialled 1>0#1, deliver 1>0#1 to 0, deliver 1>0#1 to 0, deliver 1>0#1 to 1, say \
         0, deliver 1>0#1 to 1",
    );
    let by_hand = [broken, twice].map(|(bounds, path)| {
        let steps: Result<Vec<Step>, _> = path.split(", ").map(str::parse).collect();
        let walked = walk(server, &bounds, &steps.expect("steps"));
        assert_eq!((&walked.violation, walked.stopped), (&None, None));
        walked
    });
    let found = resent();
    let text: String = iter::once(&found)
        .chain(&by_hand)
        .map(|walked| {
            let trace = walked.recorder.write(Format::Text);
            format!("{}\n\n{trace}\n", walked.lines.join("\n"))
        })
        .collect();
    compare(FILE, &text);
}
