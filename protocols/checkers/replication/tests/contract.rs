//! Checks every rule between machine and driver in simulated grids; the engine itself
//! makes only the fast checks.

use chatroom_chat_world::chat::{run_seed, server};
use chatroom_machine::{Checked, Checks};
use chatroom_sim::generate::Profile;

fn sweep(seeds: u64) {
    for profile in Profile::ALL {
        for seed in 0..seeds {
            let checks = Checks::thorough().panicking();
            let checked = run_seed(|config| Checked::new(server(config), checks), seed, profile);
            // A breach would be a panic that names the rule.
            let broken = checked
                .verdict
                .violation
                .map(|violation| (violation.property, violation.text));
            assert_eq!(broken, None, "{profile}, seed {seed}");
            let hash = run_seed(server, seed, profile).hash;
            assert_eq!(checked.hash, hash, "{profile}, seed {seed}");
        }
    }
}

#[test]
fn thorough_checks_find_no_breach() {
    sweep(3);
}

#[test]
#[ignore = "slow: a large sweep"]
fn thorough_checks_find_no_breach_with_many_seeds() {
    sweep(30);
}
