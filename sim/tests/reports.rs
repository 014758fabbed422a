//! What reports say about a run, and the shrinking of long plans.

use crate::toy::{Toy, ToyEvent, Toys};
use chatroom_sim::engine::run;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::shrink::{Budget, shrink};
use chatroom_sim::subject::Subject;
use std::time::Duration;

/// Returns a plan in which three hosts start, followed by `changes` that are 2 ms apart.
fn plan<'a>(changes: impl IntoIterator<Item = &'a str>) -> Plan {
    let mut text = "chatroom-plan 1\nseed 1\nhosts 3\nend 8000000\n".to_owned();
    let all = ["start 0", "start 1", "start 2"].into_iter().chain(changes);
    text.extend(
        all.zip(0..)
            .map(|(change, nth)| format!("at {} {change}\n", nth * 2000)),
    );
    Plan::parse(text.as_bytes()).unwrap()
}

/// Returns a plan of 3,000 lines, with a pause and the request `needle` in the middle.
fn long_plan() -> Plan {
    let hay = [
        r#"say 0/0 "hay\n""#,
        "cut 1=2",
        r#"say 1/0 "hay\n""#,
        "mend 1=2",
    ]
    .repeat(375);
    let needle = ["pause 2", r#"say 0/0 "nee""#, r#"say 0/0 "dle\n""#];
    plan([&["open 0/0 1", "open 1/0 1"], &hay[..], &needle, &hay].concat())
}

#[test]
fn only_faults_that_take_effect_are_counted() {
    let changes = "cut 0=1|cut 1>0|cut 0>2|cut 2>0|heal|pause 1|pause 1|kill 2 rst|kill 2 fin|\
                   power-cut 2|jump 2 5|lag 0>1 0|slow-disk 0 9|lose-file 0 1";
    let activity = run(&Toys::default(), &plan(changes.split('|')), ()).activity;
    let (injected, never): (Vec<_>, Vec<_>) = activity.faults().partition(|(_, count)| *count > 0);
    assert_eq!(
        injected,
        [("cut", 3), ("kill", 1), ("partition", 1), ("pause", 1)]
    );
    assert!(never.contains(&("power-cut", 0)));
}

#[test]
fn requests_are_answered_unanswered_or_unsent() {
    let changes = [
        r#"say 0/0 "before the connection\n""#,
        "open 0/0 1",
        r#"say 0/0 "one\ntw""#,
        r#"say 0/0 "o\n5-three""#,
        "pause 0",
        r#"say 0/0 "unanswered\n""#,
        "kill 0 silence",
        "open 0/0 1",
        r#"say 0/0 "while dialling\n""#,
    ];
    let activity = run(&Toys::default(), &plan(changes), ()).activity;
    assert_eq!(
        (activity.sent, activity.answered, activity.unsent),
        (4, 3, 2)
    );
}

/// At the end of the run, blames every write of a server that ends with these bytes.
#[derive(Clone)]
struct LateMonitor(&'static [u8], Vec<u64>);

impl Observer<Toy> for LateMonitor {
    fn observe(
        &mut self,
        context: &Context<'_, Toy>,
        event: &Event<'_, ToyEvent>,
    ) -> Result<(), Violation> {
        if matches!(event, Event::Sent { bytes, .. } if bytes.ends_with(self.0)) {
            self.1.push(context.step);
        }
        Violation::unless(
            !matches!(event, Event::Over),
            "late",
            self.1.iter().copied(),
            String::new,
        )
    }
}

impl Subject for LateMonitor {
    type World = Toys;
    type Judge = Self;

    fn draft(&self, _: u64, _: Profile) -> Draft<'_> {
        long_plan().into()
    }

    fn prepare(&self, _: &Plan) -> Result<(Toys, Self), PlanError> {
        Ok((Toys::default(), self.clone()))
    }
}

fn unshrunk_report(blamed: &'static [u8]) -> String {
    let budget = Budget {
        runs: 0,
        ..Budget::default()
    };
    let failure = Failure::of_seed(
        &LateMonitor(blamed, Vec::new()),
        0,
        Profile::Calm,
        budget,
        "",
    )
    .unwrap();
    assert!(failure.lines.len() <= 122, "{failure}");
    failure.to_string()
}

#[test]
fn a_long_run_is_abridged_around_an_early_mark() {
    let report = unshrunk_report(b"dle\n");
    let (before, after) = report.split_once("\n  > ").unwrap();
    assert!(
        before.contains("pause 2") && before.ends_with("sends: needle"),
        "{report}"
    );
    assert!(
        after
            .lines()
            .next()
            .unwrap()
            .ends_with("to client0/0: needle"),
        "{report}"
    );
    assert!(
        after.contains("omitted: ") && after.lines().count() < 6,
        "{report}"
    );
}

#[test]
fn a_report_is_bounded_with_many_marks_or_none() {
    assert!(unshrunk_report(b"hay\n").contains(" marked lines"));
    assert!(unshrunk_report(b"absent").contains("> 8.000000s  checker"));
}

#[test]
fn a_report_says_whom_a_heal_resumes() {
    let changes = ["pause 1", "resume 1", "pause 2", "heal"];
    let subject = LateMonitor(b"absent", Vec::new());
    let budget = Budget {
        runs: 0,
        ..Budget::default()
    };
    let failure = Failure::of_plan(&subject, &plan(changes), budget, "");
    let mut lines = failure.unwrap().unwrap().lines;
    lines.retain(|line| line.ends_with("resumes"));
    assert!(
        lines.len() == 1 && lines[0].contains("server2"),
        "{lines:?}"
    );
}

#[test]
fn a_long_plan_shrinks_in_few_runs() {
    let needed = plan(["open 0/0 1", "pause 2", r#"say 0/0 "nee""#]);
    let changes = |plan: &Plan| -> Vec<Change> {
        plan.events
            .iter()
            .map(|event| event.change.clone())
            .collect()
    };
    let budget = Budget {
        runs: 100,
        time: Duration::MAX,
    };
    let shrunk = shrink(&long_plan(), budget, &mut |plan| {
        let left = changes(plan);
        changes(&needed).iter().all(|change| left.contains(change))
    });
    assert_eq!(changes(&shrunk.plan), changes(&needed));
}
