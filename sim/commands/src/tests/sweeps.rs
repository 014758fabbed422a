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
fn the_sweep_has_every_protocol() {
    let swept = PROTOCOLS.map(|(options, _)| Setup::new(options).servers.protocol().unwrap());
    for protocol in Protocol::all() {
        assert!(swept.contains(&protocol), "{protocol:?}");
    }
}
