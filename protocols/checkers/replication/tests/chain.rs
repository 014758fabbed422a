//! Chain replication on the simulator: the production servers violate no property, and each
//! injected bug is found.

use chatroom_replication_checker::chain::{
    ACKNOWLEDGED, ChainServers, Defect, LINEARIZABLE, ONE_CHAIN, PROGRESS, PROPAGATION,
};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{record, run_seed};

#[test]
#[ignore = "slow: a large sweep"]
fn a_chain_survives_crashes_and_is_whole_again_after_any_fault() {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..60 {
            let verdict = run_seed(&ChainServers(None), seed, profile).verdict;
            assert_eq!(verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&verdict.sometimes);
        }
    }
    assert!(sometimes.get("acknowledged") > 0);
    assert_eq!(sometimes.missing(), [""; 0]);
}

#[test]
#[ignore = "slow: searches for injected bugs"]
fn each_bug_is_found() {
    let expected = [
        (Defect::StableWhenSent, PROPAGATION),
        (Defect::SentForgotten, PROPAGATION),
        (Defect::HistoryNotCopied, PROPAGATION),
        (Defect::QueriesAnywhere, LINEARIZABLE),
        (Defect::SentUnacknowledged, PROGRESS),
        (Defect::AcknowledgedAtOnce, ACKNOWLEDGED),
        (Defect::FoundedAtOnce, ONE_CHAIN),
    ];
    assert_eq!(expected.map(|(bug, _)| bug), Defect::ALL);
    for (bug, property) in expected {
        let runs = (0..2_000).map(|seed| run_seed(&ChainServers(Some(bug)), seed, Profile::Crash));
        let mut violations = runs.filter_map(|judged| judged.verdict.violation);
        assert!(
            violations.any(|violation| violation.property == property),
            "{bug}"
        );
    }
}

/// When all replicas pause together, each counts as failed, but none has continued without the
/// others.
#[test]
fn the_history_survives_if_all_replicas_stand_still_together() {
    let mut text = "chatroom-plan 1\nseed 1\nhosts 3\nend 12000000\n".to_owned();
    for host in 0..3 {
        text += &format!(
            "at 0 start {host}\nat 100000 open {host}/0 1\nat 2000000 say {host}/0 \"add s u\\n\"\n\
             at 3000000 pause {host}\nat 6000000 resume {host}\nat 10000000 say {host}/0 \"get s\\n\"\n"
        );
    }
    let plan = Plan::parse(text.as_bytes()).expect("it is valid");
    let (recorder, violation) = record(&ChainServers(None), &plan).expect("it is in bounds");
    let has = |text: &str| {
        recorder
            .records
            .iter()
            .any(|record| record.text.contains(text))
    };
    assert_eq!(violation, None);
    assert!(has("left its chain") && has("resp u") && !has("resp NONE"));
}
