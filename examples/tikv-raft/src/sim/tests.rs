//! Correct servers pass a sweep, and sweeps find each mistake.

use super::{Flags, Mistake, simulation};
use chatroom_cli::simulation::Profile;
use clap::ValueEnum;

#[test]
fn correct_servers_pass() {
    simulation(Flags { broken: None }).assert_passes(Profile::Swarm, 0..40);
}

#[test]
fn a_sweep_finds_each_mistake() {
    for mistake in Mistake::value_variants() {
        let broken = Some(*mistake);
        let found = simulation(Flags { broken }).first_violation(Profile::Swarm, 0..500);
        assert!(found.is_some(), "no seed exposes {mistake:?}");
    }
}
