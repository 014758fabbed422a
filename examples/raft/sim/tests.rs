//! Correct servers pass generated plans, and what shrinking can make of them.

use super::{Flags, simulation};
use chatroom_machine::Duration;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, sweep_seed};

const CORRECT: Flags = Flags {
    broken: None,
    must_depose: false,
};

#[test]
fn raft_passes_in_every_profile() {
    let mut cases = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..5 {
            let verdict = sweep_seed(&simulation(CORRECT), seed, profile);
            assert_eq!(verdict.violation, None, "seed {seed} of {profile}");
            cases.merge(&verdict.sometimes);
        }
    }
    assert!(cases.get("operation completed") >= 100, "{cases:?}");
    assert!(cases.get("liveness checked") >= 10, "{cases:?}");
}

#[test]
fn a_sweep_deposes_a_leader_with_uncommitted_entries() {
    let must_depose = true;
    simulation(Flags {
        must_depose,
        ..CORRECT
    })
    .assert_passes(Profile::Chaos, 0..10);
}

/// Otherwise a real failure could shrink to a plan that no implementation can pass.
#[test]
fn raft_passes_plans_with_parts_removed() {
    let simulation = simulation(CORRECT);
    for seed in 0..20 {
        let mut plan = simulation.plan(seed, Profile::Chaos);
        let mut choice = Choice::seed(seed);
        plan.events.retain(|_| {
            choice = choice.on("next");
            choice.chance(500)
        });
        if seed % 2 == 0 {
            plan.phases.end = plan.phases.heal + Duration::from_millis(choice.below(4_500));
            plan.events.retain(|event| event.at <= plan.phases.end);
        }
        simulation.assert_plan_passes(&plan.to_string());
    }
}

#[test]
fn a_restarted_follower_catches_up_although_its_hint_is_below_the_match() {
    let plan = Plan::parse(include_bytes!("hint-below-match.plan")).unwrap();
    let verdict = simulation(CORRECT).verdict(&plan).unwrap();
    assert_eq!(verdict.violation, None);
    assert_eq!(verdict.sometimes.get("liveness checked"), 1);
}
