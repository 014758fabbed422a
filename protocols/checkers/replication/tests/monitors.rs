//! The monitors of Paxos's rules understand each protocol, and find its injected bugs.

mod assertions;

use assertions::{assert_decodes, assert_finds};
use chatroom_replication_checker::commit;
use chatroom_replication_checker::kv::Store;
use chatroom_replication_checker::paxos::{ChatRoom, Defect, OrderedChat, Servers};
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::AnySubject;

#[test]
fn every_protocol_is_decoded() {
    assert_decodes(&Servers::<ChatRoom>::new(None));
    assert_decodes(&Servers::<OrderedChat>::new(None));
    assert_decodes(&Servers::<Store>::new(None));
    assert_decodes(&commit::paxos_servers(None));
}

#[test]
fn bugs_in_the_replicated_log_are_found() {
    for (bug, property) in [
        (Defect::PromiseUnstored, "paxos-sync"),
        (Defect::BallotReused, "paxos-sync"),
        (Defect::PromiseTruncated, "paxos-recovery"),
        (Defect::AcceptedHidden, "paxos-report"),
        (Defect::NothingAdopted, "paxos-proposal"),
        (Defect::DecidedAtOnce, "paxos-decision"),
    ] {
        assert_finds(&Servers::<ChatRoom>::new(Some(bug)), property);
    }
    assert_finds(
        &Servers::<Store>::new(Some(Defect::AcceptUnstored)),
        "paxos-sync",
    );
}

#[test]
fn bugs_in_paxos_commit_are_found() {
    for (bug, property) in [
        (commit::Defect::OutcomeUnstored, "paxos-sync"),
        (commit::Defect::BallotKept, "paxos-ballot"),
    ] {
        assert_finds(&commit::broken_paxos_servers(bug), property);
    }
}

/// Server 0 misses a snapshot. After a restart of all servers it requests that snapshot from server
/// 2, which has stalled, and meanwhile wins an election with server 1.
#[test]
fn a_promise_that_hides_a_snapshot_is_found() {
    let messages: String = (0..100).map(|id| format!("msg {id} {id:040}\\n")).collect();
    let plan = format!(
        "chatroom-plan 1\nseed 1\nhosts 3\nwarm-up 400000\ntrouble 4000000\nheal 4000000\n\
         end 4000000\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
         at 500000 kill 0 fin\nat 600000 open 1/0 1\nat 1200000 say 1/0 \"{messages}\"\n\
         at 2000000 kill 1 fin\nat 2000000 kill 2 fin\nat 2050000 lag 2>0 200000\n\
         at 2100000 start 0\nat 2100000 start 2\nat 2600000 pause 2\nat 2750000 start 1\n"
    );
    let plan = Plan::parse(plan.as_bytes()).unwrap();
    let violated = |bug| {
        let verdict = Servers::<ChatRoom>::new(bug).verdict(&plan).unwrap();
        verdict.violation.map(|violation| violation.property)
    };
    assert_eq!(violated(Some(Defect::SnapshotHidden)), Some("paxos-report"));
    assert_eq!(violated(None), None);
}
