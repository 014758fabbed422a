//! Tests the chat's bugs that `--broken` injects for teaching, and the plans in the documentation.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_chat_world::chat::broken::{Broken, Defect};
use chatroom_chat_world::chat::{
    ChatServers, delivery, generate, judge, run_seed, script, server, unfinished_lines,
};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::generate::Profile;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Plan, ScheduledChange};
use chatroom_sim::subject::record;
use chatroom_sim::trace::Recorder;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The number of seeds within which an injected bug must be caught.
const SEEDS: u64 = 300;

#[test]
fn each_bug_is_caught_by_its_property() {
    for bug in Defect::ALL {
        let mut before = BTreeSet::new();
        let caught = (0..SEEDS).find(|seed| {
            let make = |config| Broken::new(config, bug);
            let verdict = run_seed(make, *seed, bug.profile()).verdict;
            let property = verdict.violation.map(|violation| violation.property);
            before.extend(property);
            property == Some(bug.property())
        });
        assert!(caught.is_some(), "{bug}: {before:?}");
    }
}

#[test]
fn bug_names_round_trip_and_properties_differ() {
    let mut properties = BTreeSet::new();
    for bug in Defect::ALL {
        assert_eq!(bug.to_string().parse(), Ok(bug));
        assert!(properties.insert(bug.property()), "{bug}");
    }
    assert_eq!(
        "twise".parse::<Defect>(),
        Err(
            "there is no broken server \"twise\", expected one of cut-short, twice, gap, \
             lost-wakeup, never-suspects"
                .to_owned()
        )
    );
}

fn drifting(plan: &mut Plan, host: u16, ppm: i32) {
    plan.push(Instant::from_micros(1000), Change::Drift(Host(host), ppm));
}

/// Returns the smallest and the largest drift that a plan may have, as its error states them.
fn drifts() -> [i32; 2] {
    let mut plan = generate(0, Profile::Calm).plan;
    drifting(&mut plan, 0, -400_000);
    let error = judge(server, &plan).expect_err("too slow").to_string();
    assert!(
        error.starts_with("at 1000: \"drift 0 -400000\" is -400000 parts per million, expected "),
        "{error}"
    );
    let bounds = error.split("expected ").nth(1).expect("what is expected");
    let mut words = bounds.split(' ');
    let mut next = || words.next().expect("a word").parse::<i32>();
    let least = next().expect("a number");
    assert!(next().is_err(), "to");
    [least, next().expect("a number")]
}

#[test]
fn drift_is_limited_by_the_time_limits() {
    let [least, most] = drifts();
    assert!((-100_000..-50_000).contains(&least) && most > 100_000);
    let mut refused = generate(0, Profile::Calm).plan;
    drifting(&mut refused, 0, least - 1);
    assert!(judge(server, &refused).is_err());
    // The engine itself does not allow more.
    let most = most.min(500_000);
    let mut silenced = 0;
    for seed in 0..120 {
        for profile in [Profile::Calm, Profile::Crash] {
            let mut plan = generate(seed, profile).plan;
            plan.net.timer_late = Duration::from_millis(20);
            for host in 0..plan.hosts {
                let bits = seed >> (host % 8);
                drifting(&mut plan, host, if bits & 1 == 0 { least } else { most });
            }
            let silence = |event: &ScheduledChange| {
                matches!(event.change, Change::Kill(_, CrashMode::Silence))
            };
            silenced += plan.events.iter().filter(|event| silence(event)).count();
            let judged = judge(server, &plan).expect("in bounds");
            assert_eq!(judged.verdict.violation, None, "seed {seed} of {profile}");
        }
    }
    assert!(silenced > 20, "{silenced}");
}

#[test]
fn unfinished_line_causes_a_warning() {
    let told = |events: &str| {
        let text = format!("chatroom-plan 1\nseed 1\nhosts 2\nend 9\n{events}");
        unfinished_lines(&Plan::parse(text.as_bytes()).expect("a plan"))
    };
    assert_eq!(
        told("at 2 open 0/0 1\nat 5 say 0/0 \"get\""),
        [
            "at 5: say 0/0 \"get\" has no newline at its end: the server waits for the rest of \
             the line (write \\n before the closing quote)"
        ]
    );
    assert_eq!(told("at 5 say 0/0 \"ge\"\nat 6 say 0/0 \"t\\n\""), [""; 0]);
    assert_eq!(told("at 6 say 0/0 \"t\\n\"\nat 5 say 0/0 \"ge\""), [""; 0]);
    let twice = "at 1 say 0/0 \"get\\n\"\nat 2 say 1/0 \"a\"\nat 3 say 0/0 \"b\"\nat 4 leave 0/0\n\
                 at 5 open 0/0 1\nat 6 say 0/0 \"get\\n\"";
    let moments: Vec<String> = told(twice)
        .iter()
        .map(|line| line[..4].to_owned())
        .collect();
    assert_eq!(moments, ["at 2", "at 3"]);
    let plan = generate(3, Profile::Calm).plan;
    assert_eq!(unfinished_lines(&plan), [""; 0], "a generated plan");
}

/// Returns the log of each incarnation.
fn delivered(recorder: &Recorder) -> BTreeMap<String, Vec<String>> {
    let mut logs: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for record in &recorder.records {
        if let Some(entry) = delivery(record) {
            let lane = format!("{}.{}", record.lane, record.incarnation.unwrap_or(0));
            logs.entry(lane).or_default().push(entry);
        }
    }
    logs
}

#[test]
fn script_saved_as_a_plan_runs_alike() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests");
    let mut saved = 0;
    let folders = [folder.join("failures"), folder].map(fs::read_dir);
    for entry in folders
        .into_iter()
        .flat_map(|folder| folder.expect("the folder is there"))
    {
        let path = entry.expect("an entry").path();
        if path.extension().is_none_or(|ending| ending != "input") {
            continue;
        }
        let script = fs::read(&path).expect("it can be read");
        let drawn = script::record(&script, 3);
        assert_eq!(drawn.printed, script::run(&script, 3), "{path:?}");
        if drawn.sizes.len() != 1 {
            continue;
        }
        let text = drawn.plan.to_string();
        let plan = Plan::parse(text.as_bytes()).expect("it is a plan");
        assert_eq!(plan, drawn.plan, "{path:?}");
        let (recorder, violation) = record(&ChatServers::new(server), &plan).expect("in bounds");
        assert_eq!(violation, None, "{path:?}");
        // The script may end before everything arrived; the plan goes on.
        let again = delivered(&recorder);
        for (lane, log) in delivered(&drawn.recorder) {
            assert!(again[&lane].starts_with(&log), "{path:?}, {lane}: {log:?}");
        }
        saved += 1;
    }
    assert!(saved > 30, "{saved}");
}

/// The examples in `docs/reference/plans.md` are valid plans that break nothing, and together
/// contain every event. Its table contains every setting.
#[test]
fn grammar_examples_are_valid_and_complete() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/plans.md");
    let page = fs::read_to_string(page).expect("the page is there");
    let mut words = BTreeSet::new();
    let examples: Vec<&str> = page.split("```plan\n").skip(1).collect();
    assert_eq!(examples.len(), 2);
    for example in examples {
        let text = example.split("```").next().expect("its end");
        let plan = Plan::parse(text.as_bytes()).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(unfinished_lines(&plan), [""; 0]);
        let judged = judge(server, &plan).expect("in bounds");
        assert_eq!(judged.verdict.violation, None);
        let kind = |event: &ScheduledChange| {
            event
                .change
                .to_string()
                .split(' ')
                .next()
                .map(str::to_owned)
        };
        words.extend(plan.events.iter().filter_map(kind));
    }
    // Every word that the parser accepts, read from its source.
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../sim/src/plan/line.rs");
    let source = fs::read_to_string(source).expect("the parser is there");
    let parser = source.split("fn change(&mut self)").nth(1).expect("it");
    let parser = parser.split("fn end(&self)").next().expect("its end");
    let disks = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../sim/src/plan/disk.rs");
    let disks = fs::read_to_string(disks).expect("the parser of disks' faults is there");
    let known: BTreeSet<String> = parser
        .lines()
        .chain(disks.lines())
        .filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" =>"))
        .map(|(word, _)| word.to_owned())
        .collect();
    assert!(known.len() > 20, "{known:?}");
    assert_eq!(words, known);
    // Every setting of a printed plan is in the table.
    let printed = Plan::new(1, 1, Instant::ZERO).to_string();
    for line in printed.lines().skip(1) {
        let word = line.split(' ').next().expect("a word");
        assert!(page.contains(&format!("`{word} ")), "{word}");
    }
    let [least, most] = drifts();
    let bounds = format!("from {least} to {}", most.min(500_000));
    assert!(page.contains(&bounds), "{bounds}");
}
