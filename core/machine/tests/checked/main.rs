//! Tests of the contract: a machine or driver that breaks one rule is reported for that rule and no
//! other, and a correct machine under a correct driver breaks none.

mod drive;
mod echo;
mod storage;

use chatroom_machine::{
    ApiMisuse, Breach, Checked, Checks, Instant, Machine, Refused, Rights, Role, Rule, Side,
};
use drive::run;
use echo::Echo;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Pseudo-random input that depends only on the seed.
fn input(seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let byte = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    std::iter::repeat_with(byte).take(400).collect()
}

/// The rules about answers to invalid calls, which a correct driver never makes.
const ANSWERS_TO_INVALID_CALLS: [Rule; 3] = [
    Rule::InvalidCallAccepted,
    Rule::WrongError,
    Rule::UnexpectedOutput,
];

#[test]
fn each_broken_rule_is_reported_alone() {
    for &rule in Rule::ALL {
        if ANSWERS_TO_INVALID_CALLS.contains(&rule) {
            continue;
        }
        // Detecting a livelock takes four million polls.
        let seeds = if rule == Rule::Livelock { 3 } else { 400 };
        let found: Vec<_> = (0..seeds)
            .filter_map(|seed| run(Some(rule), &input(seed), Checks::thorough()))
            .collect();
        assert!(!found.is_empty(), "{rule} is never reported");
        let other = found.iter().find(|broken| **broken != rule);
        assert_eq!(other, None, "reported instead of {rule}");
    }
}

#[test]
fn wrong_answers_to_invalid_calls_are_reported() {
    for rule in ANSWERS_TO_INVALID_CALLS {
        let checks = Checks::thorough().only(Side::Machine);
        let mut machine = Checked::new(Echo::new(Some(rule)), checks);
        machine.handle_start(Instant::ZERO);
        assert!(machine.poll().is_none());
        let nobody = chatroom_machine::Conn::new(3, 9);
        let _ = machine.handle_bytes(Instant::ZERO, nobody, b"x");
        let _ = machine.handle_rights(Instant::ZERO, nobody, Rights::of(Role::Read));
        let _ = machine.poll();
        let found: BTreeSet<&str> = machine
            .breaches()
            .iter()
            .map(|breach| breach.rule.name())
            .collect();
        assert_eq!(found, BTreeSet::from([rule.name()]));
    }
}

/// The simulator relies on `Checks::quick` to detect these violations.
#[test]
fn quick_checks_cover_the_simulators_rules() {
    for rule in [
        Rule::DeadHandle,
        Rule::SlotInUse,
        Rule::GenerationReused,
        Rule::SlotsNotDense,
        Rule::ValidCallRefused,
        Rule::TimeoutNotAhead,
        Rule::ActiveAfterHalt,
        Rule::AcceptNotPaused,
        Rule::Livelock,
        Rule::TimeWentBack,
        Rule::CallBeforeStart,
        Rule::CallAfterHalt,
        Rule::CallOnDead,
        Rule::CallInWrongState,
        Rule::SentTooMuch,
        Rule::ReadWhilePaused,
        Rule::AcceptedWhilePaused,
    ] {
        let found = (0..400).find_map(|seed| run(Some(rule), &input(seed), Checks::quick()));
        assert_eq!(found, Some(rule));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn correct_machine_and_driver_break_no_rule(
        input in prop::collection::vec(any::<u8>(), 0..800)
    ) {
        prop_assert_eq!(run(None, &input, Checks::thorough().panicking()), None);
    }
}

#[test]
fn panicking_checks_name_the_side_and_rule() {
    let caught = std::panic::catch_unwind(|| {
        let mut machine = Checked::new(Echo::new(None), Checks::quick().panicking());
        machine.handle_timeout(Instant::ZERO);
    });
    let panic = caught.expect_err("it was not started");
    let message = panic.downcast_ref::<String>().expect("message");
    let expected = "the driver breaks call-before-start: handle_timeout before handle_start";
    assert_eq!(message, expected);
}

#[test]
fn breaches_can_be_restricted_to_one_side() {
    let nobody = chatroom_machine::Conn::new(0, 0);
    for (only, expected) in [
        (Side::Driver, vec![Rule::CallOnDead]),
        (Side::Machine, vec![]),
    ] {
        let mut machine = Checked::new(Echo::new(None), Checks::thorough().only(only));
        machine.handle_start(Instant::ZERO);
        let answer = machine.handle_bytes(Instant::ZERO, nobody, b"x");
        assert_eq!(answer, Err(ApiMisuse::Stale));
        let taken: Vec<Breach> = machine.take_breaches();
        assert_eq!(
            taken.iter().map(|breach| breach.rule).collect::<Vec<_>>(),
            expected
        );
        let answer = machine.handle_rights(Instant::ZERO, nobody, Rights::of(Role::Read));
        assert_eq!(answer, Err(Refused));
        let taken: Vec<Breach> = machine.take_breaches();
        assert_eq!(
            taken.iter().map(|breach| breach.rule).collect::<Vec<_>>(),
            expected
        );
        assert!(machine.breaches().is_empty());
    }
}

#[test]
fn stale_error_is_allowed_before_close_is_polled() {
    let mut machine = Checked::new(Echo::new(None), Checks::thorough());
    machine.handle_start(Instant::ZERO);
    let remote = chatroom_machine::Incoming::default();
    let conn = machine
        .handle_accepted(Instant::ZERO, chatroom_machine::ListenerId(0), remote)
        .expect("room");
    machine
        .handle_bytes(Instant::ZERO, conn, b"q")
        .expect("open");
    let late = machine.handle_bytes(Instant::ZERO, conn, b"x");
    assert_eq!(late, Err(ApiMisuse::Stale));
    while machine.poll().is_some() {}
    assert_eq!(machine.breaches(), []);
    let dead = machine.handle_bytes(Instant::ZERO, conn, b"x");
    assert_eq!(dead, Err(ApiMisuse::Stale));
    let found: Vec<Rule> = machine
        .breaches()
        .iter()
        .map(|breach| breach.rule)
        .collect();
    assert_eq!(found, [Rule::CallOnDead]);
}

#[test]
fn rule_names_are_unique_and_documented() {
    let names: BTreeSet<&str> = Rule::ALL.iter().map(|rule| rule.name()).collect();
    assert_eq!(names.len(), Rule::ALL.len());
    let text = include_str!("../../src/contract.rs");
    let (docs, _) = text.split_once("pub trait Machine").expect("the trait");
    for rule in Rule::ALL {
        let name = format!("`{rule}`");
        assert!(
            docs.contains(&name),
            "the docs of Machine do not mention {name}"
        );
    }
}
