//! Runs the cases in schedules.txt.

use chatroom_entity_protocol::dates::Schedule;
use chatroom_manifest::next_date;
use jiff::Timestamp;

fn millis(date: &str) -> u64 {
    let date: Timestamp = date.parse().unwrap();
    date.as_millisecond().cast_unsigned()
}

#[test]
fn each_schedule_has_its_dates() {
    let lines = include_str!("schedules.txt").lines();
    let cases: Vec<_> = lines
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
