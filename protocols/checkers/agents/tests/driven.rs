//! The agents keep their properties on the production driver.

use chatroom_agents_checker::agents::AgentServers;
use chatroom_process::Driven;
use chatroom_sim::generate::Profile;
use chatroom_sim::subject::run_seed;

fn sweep(seeds: u64) {
    for profile in [Profile::Crash, Profile::Chaos] {
        for seed in 0..seeds {
            let judged = run_seed(&Driven::new(AgentServers::default()), seed, profile);
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
        }
    }
}

#[test]
fn agents_keep_their_properties() {
    sweep(2);
}

#[test]
#[ignore = "slow: a large sweep"]
fn agents_keep_their_properties_with_many_seeds() {
    sweep(15);
}
