//! Agents on the simulator: the production servers match the reference model under all faults, and
//! each injected bug is found.

use chatroom_agents::Reference;
use chatroom_agents::flaws::{Defect, Flaw, Flawed};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{judge, record, run_seed};
use chatroom_worlds::agents::{
    AgentServers, PROGRESS, WithBackups, broken_servers, defective_servers,
};
use std::collections::BTreeSet;
use std::fs;

#[test]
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
        handed_over += BTreeSet::from_iter(leads.iter().map(|record| &record.text)).len();
    }
    // The till, two shards of the stock, and the table.
    assert_eq!(handed_over, 4);
}

/// Each injected bug with the property that it breaks on its shrunk plan.
const FLAWS: [(Flaw, &str); 41] = [
    (Flaw::GapAdmitted, Reference::DELIVERY),
    (Flaw::InboxForgotten, Reference::AGREEMENT),
    (Flaw::OutboxForgotten, Reference::DELIVERY),
    (Flaw::TimersForgotten, Reference::AGREEMENT),
    (Flaw::NobodySends, Reference::DELIVERY),
    (Flaw::AllSend, Reference::DELIVERY),
    (Flaw::LocalClock, Reference::AGREEMENT),
    (Flaw::LocalSettings, Reference::TIMERS),
    (Flaw::StoredEarly, Reference::AGREEMENT),
    (Flaw::RecordsForgotten, Reference::AGREEMENT),
    (Flaw::TookTooMuch, PROGRESS),
    (Flaw::OldAnswers, Reference::ANSWERS),
    (Flaw::NextRequest, PROGRESS),
    (Flaw::AnyOrder, Reference::ANSWERS),
    (Flaw::Renumbered, Reference::ONCE),
    (Flaw::SameIncarnation, Reference::ONCE),
    (Flaw::TimersEarly, Reference::TIMERS),
    (Flaw::TimersLate, Reference::TIMERS),
    (Flaw::WrongBucket, Reference::ONCE),
    (Flaw::GenerationsMixed, PROGRESS),
    (Flaw::AnswersLost, PROGRESS),
    (Flaw::SkippedSilently, PROGRESS),
    (Flaw::ConfirmedEarly, Reference::DELIVERY),
    (Flaw::MovedWithoutState, Reference::ANSWERS),
    (Flaw::MovedWithoutInbox, Reference::DELIVERY),
    (Flaw::MovedWithoutOutbox, Reference::DELIVERY),
    (Flaw::MovedWithoutTimers, Reference::TIMERS),
    (Flaw::MovedWithoutIndex, Reference::AGREEMENT),
    (Flaw::MovedWithoutTime, Reference::TIMERS),
    (Flaw::TakenTwice, Reference::AGREEMENT),
    (Flaw::ArrivedEarly, PROGRESS),
    (Flaw::LeavingForgotten, PROGRESS),
    (Flaw::MovesForgotten, Reference::AGREEMENT),
    (Flaw::DeletedEarly, PROGRESS),
    (Flaw::NewcomersBegin, PROGRESS),
    (Flaw::AnswersNotSent, PROGRESS),
    (Flaw::UpgradedLocally, Reference::TIMERS),
    (Flaw::UpgradedEmpty, Reference::ANSWERS),
    (Flaw::TableKeptSecret, PROGRESS),
    (Flaw::JoinedEarly, Reference::AGREEMENT),
    (Flaw::ReadOvertakes, Reference::READS),
];

const DEFECTS: &[(Defect, &str)] = &[
    (Defect::BackupUnpaused, "point-in-time"),
    (Defect::BackupWithoutOutbox, "restored-once"),
    (Defect::StaleRead, "linearizable"),
    (Defect::WatchNeverWoken, PROGRESS),
    (Defect::AbsentAwaited, PROGRESS),
    (Defect::InterleavedForgotten, "refused"),
    (Defect::MovedWithoutSessions, "exactly-once"),
    (Defect::AbsentMisnamed, PROGRESS),
    (Defect::RemovalIgnored, "drained"),
    (Defect::NeverBalanced, "balanced"),
    (Defect::LeadersFlap, "balanced"),
    (Defect::RestoredWithoutOwnSends, "restored-once"),
    (Defect::MissingAgentOpened, PROGRESS),
    (Defect::NoTunnels, PROGRESS),
    (Defect::StaleDenial, "true-errors"),
];

/// Returns the property that the plan violates with the injected bug, and without it.
fn violated(broken: &WithBackups<AgentServers<Flawed>>, plan: &Plan) -> [Option<&'static str>; 2] {
    let broken = judge(broken, plan).expect("it is in bounds");
    let sound =
        judge(&WithBackups::new(AgentServers::default(), None), plan).expect("it is in bounds");
    [broken, sound].map(|judged| judged.verdict.violation.map(|violation| violation.property))
}

/// A change in message sizes shifts the random delays, so a saved plan may stop exposing its bug.
/// `CHATROOM_GOLDEN=write` in the environment gives such plans a seed that does.
#[test]
fn each_flaw_is_found() {
    assert_eq!(FLAWS.map(|(flaw, _)| flaw), Flaw::ALL);
    let writes = std::env::var("CHATROOM_GOLDEN").is_ok_and(|how| how == "write");
    let defects = Defect::ALL.iter().map(|&defect| {
        let (_, property) = DEFECTS
            .iter()
            .find(|(listed, _)| *listed == defect)
            .unwrap_or_else(|| panic!("no plan for {}", defect.name()));
        (
            defect.name(),
            WithBackups::new(defective_servers(defect), Some(defect)),
            *property,
        )
    });
    let flaws = FLAWS.map(|(flaw, property)| {
        (
            flaw.name(),
            WithBackups::new(broken_servers(flaw), None),
            property,
        )
    });
    for (name, broken, property) in defects.chain(flaws) {
        let path = format!("{name}.plan");
        let mut plan = read_plan(&path);
        let first = plan.seed;
        while writes && violated(&broken, &plan) != [Some(property), None] {
            plan.seed += 1;
            assert!(plan.seed < first + 20_000, "{path}");
        }
        if plan.seed != first {
            let path = format!("{}/tests/agents/{path}", env!("CARGO_MANIFEST_DIR"));
            fs::write(path, plan.to_string()).expect("the folder is there");
        }
        assert_eq!(violated(&broken, &plan), [Some(property), None], "{path}");
    }
}

fn read_plan(path: &str) -> Plan {
    let path = format!("{}/tests/agents/{path}", env!("CARGO_MANIFEST_DIR"));
    Plan::parse(&fs::read(&path).expect(&path)).expect(&path)
}

/// Plans of violations that were found earlier and are fixed, in the servers or in the checker.
#[test]
fn found_violations_stay_fixed() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/agents/found");
    for entry in fs::read_dir(folder).expect("it is there") {
        let name = entry.expect("it is readable").file_name();
        let name = name.to_string_lossy();
        let judged = judge(
            &WithBackups::new(AgentServers::default(), None),
            &read_plan(&format!("found/{name}")),
        );
        let violation = judged.expect("it is in bounds").verdict.violation;
        assert_eq!(violation, None, "{name}");
    }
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
    for plan in plans.take(8) {
        let verdict = subject.verdict(&plan).unwrap();
        assert_eq!(verdict.violation, None, "seed {}", plan.seed);
        restored += verdict.sometimes.get("restored a backup");
    }
    assert!(restored > 0);
}
