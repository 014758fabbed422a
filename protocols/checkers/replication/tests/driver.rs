//! Tests the production driver on the simulator: the protocols hold on it, and bugs injected into
//! it are found.

use chatroom_chat_world::chat::{ChatServers, server};
use chatroom_process::Driven;
use chatroom_replication_checker::commit;
use chatroom_replication_checker::paxos::{ChatRoom, Servers};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::subject::{Subject, judge, run_seed};
use std::ops::Range;

/// Returns the first failing seed, with its violation.
fn first<S: Subject>(
    subject: &S,
    profile: Profile,
    mut seeds: Range<u64>,
) -> Option<(u64, Violation)> {
    seeds.find_map(|seed| {
        let violation = run_seed(subject, seed, profile).verdict.violation?;
        Some((seed, violation))
    })
}

fn sweep_chat(seeds: u64) {
    for profile in Profile::ALL {
        let found = first(&Driven::new(ChatServers::new(server)), profile, 0..seeds);
        assert_eq!(found, None, "{profile}");
    }
}

#[test]
fn the_chat_keeps_its_properties_on_the_driver() {
    sweep_chat(1);
}

#[test]
#[ignore = "slow: a large sweep"]
fn the_chat_keeps_its_properties_on_the_driver_with_many_seeds() {
    sweep_chat(20);
}

fn sweep_with_volumes(seeds: u64) {
    let found = first(&Driven::new(commit::servers()), Profile::Crash, 0..seeds);
    assert_eq!(found, None);
    for profile in [Profile::Crash, Profile::Chaos] {
        let found = first(
            &Driven::new(Servers::<ChatRoom>::new(None)),
            profile,
            0..seeds,
        );
        assert_eq!(found, None, "{profile}");
    }
}

#[test]
fn protocols_with_volumes_keep_their_properties() {
    sweep_with_volumes(2);
}

#[test]
#[ignore = "slow: a large sweep"]
fn protocols_with_volumes_keep_their_properties_with_many_seeds() {
    sweep_with_volumes(15);
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..10 {
        let run = || run_seed(&Driven::new(ChatServers::new(server)), seed, Profile::Chaos);
        assert_eq!(run().hash, run().hash);
    }
}

/// Checks that a seed finds a fault injected into the driver.
fn finds<const INJECTED_BUG: u8>(text: &str) {
    let flawed = Driven::<_, INJECTED_BUG>::flawed(ChatServers::new(server));
    // These bugs mostly need the overlapping faults of plans without a trial run.
    let drafts = (0..3_000).map(|seed| flawed.draft(seed, Profile::Chaos));
    let mut violations = drafts
        .filter(|draft| !draft.has_trial_run())
        .filter_map(|draft| judge(&flawed, &draft.plan).unwrap().verdict.violation);
    assert!(violations.any(|violation| violation.text.contains(text)));
}

#[test]
fn a_lost_wake_up_is_found() {
    finds::<1>("has not replied");
}

#[test]
fn a_close_without_lingering_is_found() {
    finds::<2>("was reset after");
}

#[test]
#[ignore = "slow: few plans expose this bug"]
fn a_suspicion_before_unread_input_is_found() {
    finds::<3>("that had been sent by");
}
