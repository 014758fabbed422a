mod forum;

use super::{Case, Plans, check, order, orders, plans};
use crate::generate::Profile;
use crate::names::Client;
use crate::plan::{Change, Plan};
use crate::subject::{AnySubject, record};
use crate::trace::RecordKind;
use chatroom_machine::Instant;
use forum::Forum;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestCaseResult, TestError, TestRunner};
use std::collections::BTreeMap;
use std::fs;

const BROKEN: Forum = Forum {
    waits_for_posts: false,
};
const CORRECT: Forum = Forum {
    waits_for_posts: true,
};
/// A post is shown three times, and each of its two comments twice.
const SHOWN_PER_POST: u64 = 7;

/// Proptest's default configuration, with the same cases each time and no regression file.
fn config() -> ProptestConfig {
    ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(0),
        cases: 256,
        ..ProptestConfig::default()
    }
}

/// Runs a test that must fail, and checks that only its minimal input was saved. Returns that input
/// and proptest's message.
fn fail(
    config: ProptestConfig,
    strategy: Plans<Forum>,
    test: impl Fn(&Plan) -> TestCaseResult,
) -> (Case, String) {
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("plans");
    let result = TestRunner::new(config).run(&strategy.save_in(&folder), |plan| test(&plan));
    let error = result.expect_err("the test fails");
    let message = error.to_string();
    let TestError::Fail(_, case) = error else {
        panic!("{message}");
    };
    let files = fs::read_dir(&folder).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let [view, plan] = &files[..] else {
        panic!("{files:?}");
    };
    assert_eq!(Plan::parse(&fs::read(plan).unwrap()).as_ref(), Ok(&*case));
    assert!(message.contains(&case.to_string()), "{message}");
    assert!(message.contains(plan.to_str().unwrap()), "{message}");
    assert!(message.ends_with(view.to_str().unwrap()), "{message}");
    (case, message)
}

/// Returns how many posts and comments the servers show.
fn shown(forum: Forum, plan: &Plan) -> usize {
    let (recorder, _) = record(&forum, plan).unwrap();
    let records = recorder.records.iter();
    records
        .filter(|record| record.kind == RecordKind::Event)
        .count()
}

#[test]
fn orders_find_a_bug_that_calm_plans_miss() {
    let test = |plan: &Plan| check(&BROKEN, plan).map(drop);
    let calm = plans(BROKEN, Profile::Calm);
    let result = TestRunner::new(config()).run(&calm, |plan| test(&plan));
    result.unwrap();

    // Even the lowest limit is enough for a violation that the checker finds.
    let config = ProptestConfig {
        max_shrink_iters: 1,
        ..config()
    };
    let (plan, message) = fail(config, orders(BROKEN), test);
    // Three starts, a client, its post, and a delay.
    assert_eq!(plan.events.len(), 6, "{message}");
    assert!(message.contains("violates causality\n"), "{message}");
    assert!(message.contains("\n  > "), "{message}");
    assert!(check(&BROKEN, &plan).is_err());
    assert!(check(&CORRECT, &plan).is_ok());
}

#[test]
fn a_failed_assertion_shrinks_within_the_default_limit() {
    let (plan, message) = fail(config(), plans(CORRECT, Profile::Crash), |plan| {
        let activity = check(&CORRECT, plan)?.sometimes.activity;
        prop_assert_eq!(activity.sent, 0, "somebody posted");
        Ok(())
    });
    // A start, a client and its post. The plans with fewer hosts fail too, but for another reason.
    assert_eq!((plan.events.len(), plan.hosts), (3, 3), "{message}");
    assert!(message.contains("somebody posted"), "{message}");
    assert!(message.contains("violates assertion\n"), "{message}");
}

#[test]
fn shrunk_orders_still_lose_nothing() {
    let is_complete = |plan: &Plan| {
        let sent = CORRECT.verdict(plan).unwrap().sometimes.activity.sent;
        shown(CORRECT, plan) as u64 == SHOWN_PER_POST * sent
    };
    let (plan, message) = fail(config(), orders(CORRECT), |plan| {
        prop_assert!(is_complete(plan), "something was lost");
        prop_assert!(check(&BROKEN, plan).is_ok(), "a comment came early");
        Ok(())
    });
    assert!(message.contains("a comment came early"), "{message}");
    // Three starts, a client, its post, and a delay with its end.
    assert!(plan.events.len() <= 7, "{message}");
}

#[test]
fn a_test_that_tolerates_a_violation_shrinks_for_its_own_reason() {
    let (plan, message) = fail(config(), orders(BROKEN), |plan| {
        let violation = BROKEN.verdict(plan)?.violation;
        prop_assert!(violation.is_none() || shown(BROKEN, plan) < 10);
        Ok(())
    });
    assert!(shown(BROKEN, &plan) >= 10, "{message}");
    assert!(plan.events.len() <= 11, "{message}");
}

#[test]
fn the_best_plan_so_far_is_saved_when_the_iterations_run_out() {
    let config = ProptestConfig {
        max_shrink_iters: 3,
        ..config()
    };
    let (plan, _) = fail(config, orders(CORRECT), |plan| {
        prop_assert!(shown(CORRECT, plan) < 20);
        Ok(())
    });
    assert!(shown(CORRECT, &plan) >= 20);
}

#[test]
fn a_plan_without_a_period_of_faults_cannot_be_reordered() {
    let error = order::vary(Plan::new(7, 3, Instant::from_micros(1_000_000))).unwrap_err();
    assert!(error.contains("seed 7 leaves no time"), "{error}");
}

/// Returns what each client does, in order.
fn workload(plan: &Plan) -> BTreeMap<Client, Vec<Change>> {
    let mut events = plan.events.clone();
    events.sort_by_key(|event| event.at);
    let mut workload = BTreeMap::<_, Vec<_>>::new();
    for event in events {
        if let Some(client) = event.change.client() {
            workload.entry(client).or_default().push(event.change);
        }
    }
    workload
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..config() })]

    #[test]
    fn orders_keep_the_workload_and_lose_nothing(plan in orders(CORRECT)) {
        check(&CORRECT, &plan)?;
        let calm = CORRECT.plan(plan.seed, Profile::Calm);
        prop_assert_eq!(workload(&plan), workload(&calm));
        prop_assert_eq!(shown(CORRECT, &plan) as u64, 24 * SHOWN_PER_POST);
    }
}
