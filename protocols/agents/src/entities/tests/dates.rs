//! Timers for dates, and schedules.

use super::background_tasks::commit;
use super::{HOUR, MINUTE, ask, report};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::format;
use alloc::vec::Vec;

const DAY: u64 = 86_400_000;

/// Plans the first schedule that needs it for the next multiple of `period`, and returns that.
fn plan(host: &mut Alone<Entities>, today: u64, period: u64) -> Option<u64> {
    let first = host.agent.unplanned(today, true).next()?;
    let next = (first.after + 1).next_multiple_of(period);
    let command = format!("plan|ann|1|{}|{}|{today}|{next}", first.number, first.name);
    ask(host, &command);
    Some(next)
}

/// Tells the date, ends the calls that it causes with `result`, and returns their dates.
fn fire(host: &mut Alone<Entities>, today: u64, result: &str) -> Vec<u64> {
    ask(host, &format!("date|{today}"));
    let mut dates = Vec::new();
    while let Some(task) = host.agent.task("A", "ann") {
        assert_eq!(task.lineage.caller, "bob");
        dates.push(task.date.unwrap());
        report(host, "done", &format!("return|{result}"));
    }
    dates
}

#[test]
fn dates_fire_in_order_in_steps_and_never_early() {
    let host = &mut Alone::default();
    let timers = (0..100).map(|name| format!("at|{name}|{}|ring|{{}}", 200 - name));
    commit(host, &(timers.collect::<Vec<_>>().join("|") + "|cancel|0"));
    assert!(!host.agent.records.has_delays());
    host.wait(HOUR);
    assert!(fire(host, 100, "ok|0").is_empty());
    assert_eq!(fire(host, 101, "ok|0"), [101]);
    assert_eq!(fire(host, 900, "ok|0"), (102..166).collect::<Vec<_>>());
    assert_eq!(fire(host, 900, "ok|0"), (166..200).collect::<Vec<_>>());
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn a_schedule_outlasts_failures_and_fires_once_for_an_outage() {
    let host = &mut Alone::default();
    commit(host, "every|s|1000|UTC|0|tick|{}");
    assert_eq!(plan(host, 0, 1_000), Some(1_000));
    commit(host, "every|s|1000|UTC|500|tick|{}");
    assert_eq!(plan(host, 500, 1_000), None);
    assert!(ask(host, "pending|ann").ends_with("|schedule|s|tick||1000|every 1000 ms"));
    // A short lag misses no date.
    assert_eq!(fire(host, 2_100, "failed|boom"), [1_000]);
    assert_eq!(plan(host, 2_100, 1_000), Some(2_000));
    assert_eq!(fire(host, 60_500, "ok|0"), [2_000]);
    assert_eq!(plan(host, 60_500, 1_000), Some(61_000));
    ask(host, "date|61000");
    ask(host, "purge|ann|0");
    ask(host, "drop|ann|0");
    assert_eq!(plan(host, 61_000, 1_000), Some(62_000));
    commit(host, "delete");
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn a_schedule_follows_a_corrected_clock_but_repeats_no_run_after_a_small_step() {
    let host = &mut Alone::default();
    commit(host, "every|s|@daily|UTC|0|tick|{}");
    plan(host, 0, DAY);
    assert_eq!(fire(host, 900 * DAY, "ok|0"), [DAY]);
    assert_eq!(plan(host, 900 * DAY, DAY), Some(901 * DAY));
    assert_eq!(plan(host, 900 * DAY - 3_600_000, DAY), None);
    assert_eq!(plan(host, DAY + 5, DAY), Some(2 * DAY));
    assert_eq!(plan(host, DAY + 5, DAY), None);
}

#[test]
fn a_schedule_that_a_wrong_clock_has_set_follows_the_corrected_one() {
    let host = &mut Alone::default();
    commit(host, format!("every|s|@daily|UTC|{}|tick|{{}}", 900 * DAY));
    assert_eq!(plan(host, 900 * DAY, DAY), Some(901 * DAY));
    assert_eq!(plan(host, 5, DAY), Some(DAY));
    assert_eq!(fire(host, DAY, "ok|0"), [DAY]);
    assert_eq!(plan(host, DAY, DAY), Some(2 * DAY));
}

#[test]
fn a_late_plan_is_ignored_and_one_without_a_date_is_asked_for_again() {
    let host = &mut Alone::default();
    let asked = |host: &Alone<Entities>| Some(host.agent.unplanned(0, true).next()?.number);
    commit(host, "every|s|old|UTC|0|tick|{}");
    let old = asked(host).unwrap();
    commit(host, "every|s|new|UTC|0|tick|{}");
    ask(host, &format!("plan|ann|1|{old}|s|0|5"));
    let new = asked(host).unwrap();
    ask(host, &format!("plan|ann|1|{new}|s|0|"));
    assert_eq!(asked(host), None);
    host.wait(MINUTE);
    assert_eq!(plan(host, 0, 7), Some(7));
}

#[test]
fn a_schedule_without_a_next_date_is_stuck_until_it_gets_one_or_ends() {
    let remedies: [fn(&mut Alone<Entities>); 6] = [
        |host| assert_eq!(plan(host, 0, 7), Some(7)),
        |host| assert_eq!(ask(host, "abort|ann|s"), "ok"),
        |host| commit(host, "cancel|s"),
        |host| commit(host, "every|s|@daily|UTC|0|tick|{}"),
        |host| commit(host, "at|s|5|tick|{}"),
        |host| commit(host, "delete"),
    ];
    let find_no_date = |host: &mut Alone<Entities>| {
        let number = host.agent.unplanned(0, true).next().unwrap().number;
        ask(host, &format!("plan|ann|1|{number}|s|0|"));
    };
    for remedy in remedies {
        let host = &mut Alone::default();
        commit(host, "every|s|@daily|Mars|0|tick|{}");
        assert_eq!(host.agent.count_stuck(), 0);
        find_no_date(host);
        let shown = ask(host, "show|ann");
        assert!(shown.contains("|retrying|") && shown.contains("@daily in Mars"));
        assert!(ask(host, "skip|ann").ends_with("cancel the schedule"));
        assert_eq!(ask(host, "retry|ann"), "ok");
        find_no_date(host);
        commit(host, "cancel|another");
        host.wait(MINUTE);
        assert_eq!(host.agent.count_stuck(), 1);
        remedy(host);
        assert_eq!(host.agent.count_stuck(), 0);
    }
}

#[test]
fn an_operator_cancels_a_schedule_at_any_stage() {
    let stages: [fn(&mut Alone<Entities>); 3] = [
        |host| assert_eq!(plan(host, 0, 1_000), Some(1_000)),
        |host| drop(ask(host, "date|1000")),
        |host| drop(report(host, "again", "no such handler")),
    ];
    for count in 0..=stages.len() {
        let host = &mut Alone::default();
        commit(host, "every|s|1000|UTC|0|tick|{}");
        for stage in &stages[..count] {
            stage(host);
        }
        let ticket = host.agent.ticket_of("ann").unwrap_or(1);
        ask(host, "call|ann|next|{}|c|1|1");
        assert_eq!(ask(host, "abort|ann|s"), "ok");
        assert!(ask(host, "abort|ann|s").starts_with("rejected|"));
        assert_eq!(ask(host, &format!("done|ann|1|{ticket}|return|ok|1")), "ok");
        assert_eq!(report(host, "done", "return|ok|2"), "ok|2 ok");
        ask(host, "forget|c");
        assert_eq!(host.agent.used(), 0);
    }
}
