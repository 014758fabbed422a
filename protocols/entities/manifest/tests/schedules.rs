//! Runs the cases in schedules.txt, and compares generated rules with Python's `Harness`. The
//! `Harness` of the Rust SDK calls `next_date` itself.

use chatroom_entity_protocol::dates::Schedule;
use chatroom_manifest::next_date;
use jiff::Timestamp;
use std::process::Command;

fn millis(date: &str) -> u64 {
    let date: Timestamp = date.parse().unwrap();
    date.as_millisecond().cast_unsigned()
}

#[test]
fn each_schedule_has_its_dates() {
    check(include_str!("schedules.txt"));
}

#[test]
fn generated_rules_have_the_dates_that_python_finds() {
    let output = Command::new("python3")
        .args(["-B", "tests/generate_schedules.py", "1", "2000"])
        .env("PYTHONPATH", "../../../python")
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let cases = String::from_utf8(output.stdout).unwrap();
    let refused = cases.matches("| error").count();
    assert!((200..1_000).contains(&refused), "{refused} are refused");
    check(&cases);
}

fn check(text: &str) {
    let cases: Vec<_> = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    assert!(!cases.is_empty());
    for case in cases {
        let fields: Vec<_> = case.split('|').map(str::trim).collect();
        let [rule, zone, from, after, dates] = fields[..] else {
            panic!("{case}: expected five fields");
        };
        let from = if from.is_empty() { 0 } else { millis(from) };
        let schedule = Schedule { rule, zone, from };
        let mut after = millis(after);
        for date in dates.split(' ') {
            let expected = (date != "error").then(|| millis(date));
            let next = next_date(schedule, after);
            assert_eq!(next.clone().ok(), expected, "{case}: {date}: {next:?}");
            after = expected.unwrap_or(after);
        }
    }
}
