//! Agents on the simulator: the production servers match the reference model under all faults.

use chatroom_agents_checker::agents::{AgentServers, WithBackups};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{record, run_seed};
use std::collections::BTreeSet;

#[test]
#[ignore = "slow: a large sweep"]
fn agents_do_what_their_own_code_says() {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..30 {
            let judged = run_seed(&AgentServers::default(), seed, profile);
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&judged.verdict.sometimes);
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
}

#[test]
fn a_server_hands_its_leaders_over_before_it_ends() {
    let mut handed_over = 0;
    for host in 0..3 {
        let plan = format!(
            "chatroom-plan 1\nseed 1\nhosts 3\nwarm-up 1000000\ntrouble 2000000\nheal 2000000\nend 3000000\nnote composition shop\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
             at 1000000 stop {host}\n"
        );
        let plan = Plan::parse(plan.as_bytes()).unwrap();
        let (run, violation) = record(&AgentServers::default(), &plan).unwrap();
        assert_eq!(violation, None);
        let later = run
            .records
            .iter()
            .filter(|record| record.at.as_micros() >= 1_000_000);
        let leads: Vec<_> = later
            .clone()
            .filter(|record| record.text.starts_with("leading"))
            .collect();
        let ends = later
            .clone()
            .find(|record| record.text.starts_with("shutting down"))
            .unwrap();
        assert!(leads.iter().all(|record| record.step < ends.step), "{host}");
        assert!(ends.at.as_micros() < 1_100_000, "{host}");
        // Two successors may win a group one after the other.
        handed_over += leads
            .iter()
            .map(|record| &record.text)
            .collect::<BTreeSet<_>>()
            .len();
    }
    // The till, two shards of the stock, and the table.
    assert_eq!(handed_over, 4);
}

#[test]
fn backups_are_restored_under_faults() {
    let subject: &dyn chatroom_sim::subject::AnySubject =
        &WithBackups::new(AgentServers::default(), None);
    let plans = (0..).map(|seed| subject.plan(seed, Profile::Swarm));
    let plans = plans.filter(|plan| {
        plan.notes
            .get("scenario")
            .is_some_and(|name| name == "backup")
    });
    let mut restored = 0;
    for plan in plans.take(4) {
        let verdict = subject.verdict(&plan).unwrap();
        assert_eq!(verdict.violation, None, "seed {}", plan.seed);
        restored += verdict.sometimes.get("restored a backup");
    }
    assert!(restored > 0);
}
