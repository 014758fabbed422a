//! Each rule on a minimal history of three servers, next to a similar history that is legal.

use super::*;
use crate::monitor::{DECISION, Decoder, LogDecoder, PROMISE, PROPOSAL, RECOVERY, SYNC};
use chatroom_paxos::{LOG, SNAPSHOT};

/// Servers 0 and 1 elect server 0.
const ELECTED: &str = "0 stores p 1.0; 0 sends p1a 1.0 0; 1 stores p 1.0; 1 sends p1b 1.0";

/// Returns the property that a history in the replicated log's notation violates.
fn verdict(is_durable: bool, script: &str) -> Option<&'static str> {
    judge(is_durable, script, &mut Sometimes::new())
}

fn judge(is_durable: bool, script: &str, run: &mut Sometimes) -> Option<&'static str> {
    let mut decoder = LogDecoder {
        servers: 3,
        is_durable,
    };
    let config = Config::single(3, is_durable);
    let mut group = Group::new(&config);
    let mut incarnations = [0; 3];
    for (step, line) in (1..).zip(script.split(';')) {
        let mut words = line.trim().splitn(3, ' ');
        let host = Host(words.next().unwrap().parse().unwrap());
        let verb = words.next().unwrap();
        let bytes = words.next().unwrap_or_default().as_bytes();
        let who = Incarnation {
            host,
            number: incarnations[host.index()],
        };
        let mut observe = |fact| group.observe(step, who, Replica::of(host), fact);
        let mut record = |volume| decoder.record(host, volume, bytes).unwrap().1;
        match verb {
            "sends" => decoder.message(host, 0, bytes, |_, message| observe(Fact::Sent(message))),
            "stores" => observe(Fact::Stored(record(LOG))),
            "recovers" => observe(Fact::Recovered(record(LOG))),
            "recovers-snapshot" => observe(Fact::Recovered(record(SNAPSHOT))),
            "loses-disk" => group.lose_state(host),
            "restarts" => {
                incarnations[host.index()] += 1;
                group.exit(host);
            }
            _ => panic!("unknown action: {line}"),
        }
    }
    Some(group.finish(&config, Instant::ZERO, run)?.property)
}

/// Checks two continuations of an election and `start`.
#[track_caller]
fn assert_rule(property: &str, start: &str, legal: &str, illegal: &str) {
    let run = |end| verdict(true, &format!("{ELECTED}; {start}; {end}"));
    assert_eq!(run(legal), None);
    assert_eq!(run(illegal), Some(property));
}

#[test]
fn only_what_is_durable_is_sent() {
    assert_rule(
        SYNC,
        "1 stores a 0 1.0 x",
        "1 sends p2b 1.0 0 1",
        "1 sends p2b 1.0 0 2",
    );
    assert_rule(
        SYNC,
        "2 stores p 2.2",
        "2 sends p1a 2.2 0",
        "2 sends p1a 3.2 0",
    );
    assert_rule(SYNC, "2 stores p 2.2", "1 sends p1b 1.0", "1 sends p1b 2.2");
}

#[test]
fn a_promise_forbids_new_answers_but_not_delayed_or_rewritten_ones() {
    let start = "1 stores a 0 1.0 x; 1 stores p 2.2";
    let old = "1 sends p2b 1.0 0 1; 1 sends p1b 1.0; 1 stores a 0 1.0 x";
    assert_rule(PROMISE, start, old, "1 stores a 1 1.0 y");
    assert_rule(PROMISE, start, old, "1 sends p1b 2.0");
}

#[test]
fn without_a_disk_an_answer_is_stale_if_its_request_was() {
    let request = "0 sends p1a 1.0 0";
    let higher = "2 sends p1a 1.2 0; 1 sends p1b 1.2";
    let run = |first, second| verdict(false, &format!("{first}; {second}; 1 sends p1b 1.0"));
    assert_eq!(run(request, higher), None);
    assert_eq!(run(higher, request), Some(PROMISE));
}

#[test]
fn recovery_covers_promises_and_votes() {
    let start = "1 stores a 0 1.0 x; 1 restarts";
    let both = "1 recovers-snapshot 1; 1 recovers p 1.0; 1 sends disk 1";
    assert_rule(
        RECOVERY,
        start,
        both,
        "1 recovers-snapshot 1; 1 sends disk 1",
    );
    assert_rule(RECOVERY, start, both, "1 recovers p 1.0; 1 sends disk 1");
    assert_rule(
        RECOVERY,
        start,
        "1 loses-disk; 1 sends disk 2",
        "1 sends disk 1",
    );
}

#[test]
fn a_record_that_was_only_found_may_be_lost_until_the_server_acts() {
    let lost = "1 restarts; 1 recovers p 1.0; 1 sends disk 1";
    for record in ["a 0 1.0 x", "p 2.2"] {
        let start = format!("1 restarts; 1 recovers p 1.0; 1 recovers {record}");
        assert_rule(RECOVERY, &start, lost, &format!("1 sends disk 1; {lost}"));
    }
}

#[test]
fn a_stored_vote_must_survive_a_failed_recovery() {
    let found = "1 recovers a 0 1.0 x";
    assert_rule(
        RECOVERY,
        &format!("1 stores a 0 1.0 x; 1 restarts; {found}; 1 restarts"),
        &format!("{found}; 1 sends disk 1"),
        "1 recovers p 1.0; 1 sends disk 1",
    );
}

#[test]
fn a_ballot_has_one_incarnation_and_one_value_per_slot() {
    let proposal = "0 sends p2a 1.0 0 x";
    assert_rule(BALLOT, proposal, proposal, "0 sends p2a 1.0 0 y");
    assert_rule(
        BALLOT,
        proposal,
        proposal,
        "0 restarts; 0 recovers p 1.0; 0 sends p1a 1.0 0",
    );
}

#[test]
fn a_promise_reports_the_requested_votes() {
    let start = "1 stores a 0 1.0 x; 2 stores p 2.2; 2 sends p1a 2.2 0; 1 stores p 2.2";
    let complete = "1 sends pvalue 2.2 0 1.0 x; 1 sends p1b 2.2";
    assert_rule(REPORT, start, complete, "1 sends pvalue 2.2 0 1.0 y");
    assert_rule(
        REPORT,
        start,
        "2 sends p1a 2.2 1; 1 sends p1b 2.2",
        "1 sends p1b 2.2",
    );
}

#[test]
fn a_proposal_carries_the_highest_vote_of_a_quorum() {
    let start = "0 stores a 0 1.0 x; 2 stores p 2.2; 1 stores p 2.2; 1 sends p1b 2.2;
        2 stores a 0 2.2 y; 0 stores p 3.0; 2 stores p 3.0; 2 sends p1b 3.0";
    let lowest = "0 sends p2a 3.0 0 x";
    assert_rule(PROPOSAL, start, "0 sends p2a 3.0 0 y", lowest);
    let other_quorum = "1 stores p 3.0; 1 sends p1b 3.0";
    assert_rule(
        PROPOSAL,
        start,
        &format!("{other_quorum}; {lowest}"),
        &format!("{lowest}; {other_quorum}"),
    );
}

#[test]
fn a_decision_needs_a_quorum_of_votes() {
    let start = "0 stores a 0 1.0 x; 1 stores a 0 1.0 x";
    let decided = "1 sends p2b 1.0 0 1; 0 sends decide 1.0 0";
    assert_rule(
        DECISION,
        start,
        decided,
        "0 sends decide 1.0 0; 1 sends p2b 1.0 0 1",
    );
    assert_rule(
        DECISION,
        start,
        decided,
        "1 sends p2b 1.0 0 1; 0 sends chosen 0 y",
    );
}

#[test]
fn quorums_follow_changes_of_members_and_disks() {
    for members in ["0:1,2:1", "0:1,1:2,2:1"] {
        let vote = format!("stores a 0 1.0 +0 {members}");
        let start = format!("1 sends disk 1; 0 {vote}; 1 {vote}; 1 sends p2b 1.0 0 1");
        assert_rule(
            PROPOSAL,
            &start,
            "0 sends p2a 1.0 31 x",
            "0 sends p2a 1.0 32 x",
        );
    }
}

#[test]
fn slots_whose_members_are_unknown_are_reported_as_unchecked() {
    let causes = |slot| {
        let mut run = Sometimes::new();
        let script = format!("{ELECTED}; 0 stores a {slot} 1.0 x");
        assert_eq!(judge(true, &script, &mut run), None);
        let causes = run.waivers().map(|waiver| waiver.cause.to_string());
        causes.collect::<Vec<_>>()
    };
    assert!(causes(31).is_empty());
    assert_eq!(
        causes(32),
        ["an unobserved decision may have changed the members"; 2]
    );
}
