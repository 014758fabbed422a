//! A small sweep with the same number of seeds for every protocol. The large sweeps, which also
//! check coverage, are beside each protocol's checker.

use super::Setup;
use crate::simulations::Protocol;
use chatroom_sim::generate::Profile;
use chatroom_sim::subject::sweep_seed;

const SEEDS: u64 = 6;

/// Three-phase commit keeps its properties only if servers do no more than crash.
const CRASHES: &[Profile] = &[Profile::Calm, Profile::Crash];

const PROTOCOLS: [(&[&str], &[Profile]); 10] = [
    (&["--protocol", "chat"], &Profile::ALL),
    (&["--order", "total"], &Profile::ALL),
    (&["--commit", "2pc"], &Profile::ALL),
    (&["--commit", "3pc"], CRASHES),
    (&["--commit", "paxos"], &Profile::ALL),
    (&["--protocol", "paxos"], &Profile::ALL),
    (&["--protocol", "kv"], &Profile::ALL),
    (&["--protocol", "chain"], &Profile::ALL),
    (&["--protocol", "agents"], &Profile::ALL),
    (&["--protocol", "entities"], &Profile::ALL),
];

#[test]
fn every_protocol_passes_a_small_sweep() {
    for (options, profiles) in PROTOCOLS {
        let subject = Setup::new(options).servers.subject().unwrap();
        for (seed, &profile) in (0..SEEDS).zip(profiles.iter().cycle()) {
            assert_eq!(
                sweep_seed(&*subject, seed, profile).violation,
                None,
                "chatroom sim run {} --seed {seed} --profile {profile}",
                options.join(" ")
            );
        }
    }
}

#[test]
fn checking_a_trial_run_is_like_checking_its_plan() {
    for (options, _) in PROTOCOLS {
        let subject = Setup::new(options).servers.subject().unwrap();
        for seed in 0..2 {
            let swept = sweep_seed(&*subject, seed, Profile::Crash);
            let plan = subject.plan(seed, Profile::Crash);
            let advice = subject.advice(&plan);
            assert!(
                advice.iter().all(|line| !line.contains("the note")),
                "{advice:?}"
            );
            let replayed = subject.verdict(&plan).unwrap();
            assert_eq!(swept.events, replayed.events, "{options:?}, seed {seed}");
            assert_eq!(swept.sometimes.activity, replayed.sometimes.activity);
        }
    }
}

#[test]
fn an_injected_bug_selects_a_protocol_that_can_show_it() {
    for (bug, protocol) in [
        ("lease-trusted", "kv"),
        ("read-unconfirmed", "kv"),
        ("ack-early", "paxos"),
    ] {
        let subject = Setup::new(&["--broken", bug]).servers.subject().unwrap();
        assert_eq!(
            subject.options(),
            format!(" --protocol {protocol} --broken {bug}")
        );
    }
}

#[test]
fn a_plan_says_on_which_service_a_bug_of_paxos_runs() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../protocols/checkers/replication/tests/kv/read-locally.plan"
    );
    let given = Setup::new(&["--broken", "read-locally"]).servers;
    let options = given.or_of_plan(path.as_ref()).unwrap();
    assert_eq!(
        options.subject().unwrap().options(),
        " --protocol kv --broken read-locally"
    );
}

#[test]
fn the_sweep_has_every_protocol() {
    let swept = PROTOCOLS.map(|(options, _)| Setup::new(options).servers.protocol().unwrap());
    for protocol in Protocol::all() {
        assert!(swept.contains(&protocol), "{protocol:?}");
    }
}

#[test]
fn the_default_profile_is_one_that_the_protocol_tolerates() {
    for (options, expected) in [
        ("--protocol chain", Profile::Crash),
        ("--broken founded-at-once", Profile::Crash),
        ("--protocol commit", Profile::Crash),
        ("--broken begin-early", Profile::Crash),
        ("--protocol chain --driver real", Profile::Crash),
        ("--protocol commit --driver real", Profile::Crash),
        ("--commit 2pc", Profile::Swarm),
        ("--broken outcome-hidden", Profile::Swarm),
        ("--protocol kv", Profile::Swarm),
    ] {
        let setup = Setup::new(&options.split(' ').collect::<Vec<_>>());
        let subject = setup.servers.subject().unwrap();
        assert_eq!(subject.default_profile(), expected, "{options}");
    }
}
