//! The counter on the simulator: what its clients send, and which properties must hold.

use super::{Bug, Counter};
use chatroom_cli::simulation::Simulation;

fn simulation(bug: Option<Bug>) -> Simulation<Counter> {
    Simulation::<Counter>::new(|_, choice| if choice.chance(600) { "add" } else { "get" })
        .configure(move |config| config.protocol = bug)
        .always("no-invention", |cluster| {
            let requests = cluster.requests().iter();
            let added = requests.filter(|line| *line == "add").count() as u64;
            for (id, server) in cluster.servers() {
                let sum = server.sum();
                assert!(
                    sum <= added,
                    "server {id} counts {sum} of {added} additions"
                );
            }
        })
        .eventually("agreement", |cluster| {
            let sums: Vec<_> = cluster.servers().map(|(_, server)| server.sum()).collect();
            let agree = sums.iter().all(|sum| *sum == sums[0]);
            assert!(agree, "in the end the servers count {sums:?}");
        })
}

/// Further options of the `sim` commands.
#[derive(clap::Args)]
pub(super) struct Flags {
    /// Run counters that treat a total as an increment.
    #[arg(long)]
    broken: bool,
    /// Run counters that never set their timer.
    #[arg(long, conflicts_with = "broken")]
    no_timer: bool,
}

pub(super) fn from_flags(flags: Flags) -> Simulation<Counter> {
    let increments = flags.broken.then_some(Bug::Increments);
    simulation(increments.or(flags.no_timer.then_some(Bug::NoTimer)))
}

#[test]
fn the_counter_passes_in_every_profile() {
    use chatroom_cli::simulation::Profile;
    for profile in Profile::ALL {
        simulation(None).assert_passes(profile, 0..10);
    }
}
