//! Sends and background tasks, between an owner and the type that keeps its background tasks.

use super::effects::{send, start};
use super::{HOUR, MINUTE, ask, report};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::Origin;
use chatroom_machine::Duration;
use core::fmt::Display;
use proptest::strategy::{Just, Strategy};

const SECOND: Duration = Duration::from_millis(1_000);

/// Lets the entity `ann` commit some effects in a call for the user `bob`.
pub(super) fn commit(host: &mut Alone<Entities>, effects: impl Display) {
    ask(host, "forget|c");
    ask(host, "call|ann|h|{}|c|1|1|bob");
    report(host, "done", &format!("return|ok|0|{effects}"));
    ask(host, "forget|c");
}

/// Runs the calls in the mailbox of `ann`, and returns each handler with its result, if any.
fn callbacks(host: &mut Alone<Entities>) -> Vec<String> {
    let mut calls = Vec::new();
    while let Some(task) = host.agent.task("A", "ann") {
        assert_eq!(task.lineage.caller, "bob");
        let result = if let Origin::Callback(result) = task.origin {
            result.encode().replace('\t', "|")
        } else {
            String::new()
        };
        calls.push(format!("{}|{result}", task.invocation.handler));
        report(host, "done", "return|ok|0");
    }
    calls
}

/// A bucket whose messages return to itself, so that it also keeps the background tasks of `f`.
#[derive(Default)]
struct Loop(Alone<Entities>);

impl Loop {
    fn commit(&mut self, effects: impl Display) {
        commit(&mut self.0, effects);
        self.0.loop_back();
    }

    fn ask(&mut self, request: &str) -> String {
        let reply = ask(&mut self.0, request);
        self.0.loop_back();
        reply
    }

    fn wait(&mut self, time: Duration) {
        self.0.wait(time);
        self.0.loop_back();
    }

    fn offers(&self) -> Vec<u64> {
        self.0.agent.offers(0).map(|(ticket, _)| ticket).collect()
    }

    /// Takes the first offer.
    fn hold(&mut self) -> u64 {
        let ticket = self.offers()[0];
        assert_eq!(
            self.ask(&format!("hold|f|s|1|{ticket}")),
            format!("ok|{ticket}|")
        );
        ticket
    }

    fn attempt(&mut self, ending: &str) {
        let ticket = self.hold();
        self.ask(&format!("end|f|s|1|{ticket}|{ending}"));
    }

    fn assert_empty(&mut self) {
        self.wait(HOUR.times(2));
        assert_eq!(self.0.agent.used(), 0, "{:?}", self.0.agent);
        assert!(!self.0.agent.records.has_delays());
    }
}

#[test]
fn a_send_times_out_after_its_delay_and_its_late_reply_is_dropped() {
    let host = &mut Alone::default();
    commit(
        host,
        send("B", "bob", "pay")
            .name("p")
            .delay(MINUTE)
            .timeout(MINUTE)
            .then("paid"),
    );
    assert!(ask(host, "pending|ann").ends_with("|send|p|B.pay|60000||to bob"));
    assert!(host.sent.is_empty());
    host.wait(MINUTE);
    let (port, message) = host.sent.remove(0);
    assert!(message.starts_with(b"call\tbob\tpay\t{}\tbob\t00-"));
    host.wait(MINUTE);
    host.tell(&port, "ok\t1");
    let [result] = &*callbacks(host) else {
        panic!()
    };
    assert!(result.starts_with("paid|timeout|"), "{result}");
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn a_cancelled_send_says_how_far_it_had_come() {
    let host = &mut Alone::default();
    let one = send("B", "bob", "pay")
        .name("p")
        .delay(Duration::from_millis(5))
        .then("one");
    let two = send("B", "bob", "pay").name("p").then("two");
    commit(host, format!("{one}|{two}|timer|p|5|ring|{{}}"));
    host.wait(MINUTE);
    assert_eq!(
        callbacks(host),
        [
            "one|cancelled|cancelled before it began",
            "two|cancelled|cancelled after it had begun, so it may have had its effect",
            "ring|"
        ]
    );
    commit(host, send("B", "bob", "pay").name("p").then("three"));
    ask(host, "call|ann|h|{}|c|1|1");
    for (port, _) in core::mem::take(&mut host.sent) {
        host.tell(&port, "ok\t1");
    }
    report(host, "done", "return|ok|0|cancel|p|cancel|p");
    assert_eq!(
        callbacks(host),
        ["three|cancelled|cancelled after it had ended with ok"]
    );
    ask(host, "forget|c");
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn a_background_task_that_pauses_takes_no_slot_and_its_last_failure_calls_back() {
    let mut grid = Loop::default();
    let retried = start("f").attempts(2).backoff(SECOND);
    let one = retried.arguments("[1]").then("one");
    let two = retried.arguments("[2]").then("two");
    grid.commit(format!("{one}|{two}"));
    assert_eq!(grid.offers().len(), 1);
    grid.attempt("crashed|boom");
    assert!(
        grid.ask("pending|ann")
            .contains("attempt 1 of 2 has failed: boom")
    );
    let second = grid.hold();
    grid.wait(SECOND);
    assert!(grid.offers().is_empty());
    for _ in 0..2 {
        grid.ask(&format!("end|f|s|1|{second}|ok|2"));
    }
    grid.attempt("timeout|slow");
    assert_eq!(
        callbacks(&mut grid.0),
        [
            "two|ok|2",
            "one|timeout|attempt 2 of 2 may have had its effect: slow"
        ]
    );
    grid.assert_empty();
}

proptest::proptest! {
    #[test]
    fn the_result_of_a_name_follows_the_background_tasks_that_it_has_replaced(
        order in Just([0, 1, 2]).prop_shuffle(),
        cancels_first: bool,
        last_is_send: bool,
    ) {
        let mut grid = Loop::default();
        let mut tickets = Vec::new();
        for callback in ["old", "old", "new"] {
            if cancels_first {
                grid.commit("cancel|n");
            }
            if callback == "new" && last_is_send {
                grid.commit(send("B","bob","pay").name("n").timeout(SECOND).then("new"));
                report(&mut grid.0, "done", "defer");
            } else {
                grid.commit(start("f").name("n").concurrency(3).then(callback));
                tickets.push(grid.hold());
            }
        }
        for index in order {
            match tickets.get(index) {
                Some(ticket) => drop(grid.ask(&format!("end|f|s|1|{ticket}|ok|1"))),
                None => grid.wait(SECOND),
            }
        }
        let calls = callbacks(&mut grid.0);
        assert_eq!(calls.len(), 3);
        assert_eq!(calls[..2], ["old|cancelled|cancelled after it had ended with ok"; 2]);
        if last_is_send {
            assert!(calls[2].starts_with("new|timeout|"));
        } else {
            assert_eq!(calls[2], "new|ok|1");
            grid.assert_empty();
        }
    }
}

#[test]
fn a_result_that_waits_for_a_replaced_background_task_can_be_cancelled() {
    let mut grid = Loop::default();
    grid.commit(start("f").name("n").concurrency(3).then("old"));
    grid.hold();
    grid.commit(start("f").name("n").concurrency(3).then("new"));
    grid.attempt("ok|1");
    assert!(grid.ask("pending|ann").ends_with("that it has replaced"));
    grid.commit("cancel|n");
    assert_eq!(
        callbacks(&mut grid.0),
        ["new|cancelled|cancelled after it had ended with ok"]
    );
    grid.wait(MINUTE);
    assert_eq!(callbacks(&mut grid.0).len(), 1);
    grid.assert_empty();
}

proptest::proptest! {
    #[test]
    fn background_tasks_take_turns_however_their_attempts_end(steps: Vec<u8>) {
        let mut grid = Loop::default();
        let mut queue = VecDeque::new();
        for (new, step) in steps.into_iter().take(20).enumerate() {
            let first = queue.front().copied();
            match (first, usize::from(step % 7)) {
                (Some(background_task), index @ 0..=3) => {
                    let number = grid.offers()[0];
                    let ticket = chatroom_entity_protocol::Ticket { epoch: 1, number };
                    let task = grid.0.agent.background_task_task("task-f", "f", ticket).unwrap();
                    assert_eq!(task.invocation.arguments, format!("[{background_task}]"));
                    grid.attempt(["again|no", "failed|no", "timeout|no", "crashed|no"][index]);
                    grid.wait(SECOND.times(10));
                    queue.rotate_left(1);
                }
                (Some(_), 4) => grid.commit(format!("cancel|{}", queue.pop_back().unwrap())),
                _ => {
                    grid.commit(start("f").name(&new.to_string()).arguments(&format!("[{new}]")).attempts(99));
                    queue.push_back(new);
                }
            }
        }
        for _ in queue {
            grid.attempt("ok|1");
        }
        grid.assert_empty();
    }
}

#[test]
fn a_lower_limit_withdraws_offers() {
    let mut grid = Loop::default();
    grid.commit([start("f").concurrency(3).to_string().as_str(); 3].join("|"));
    grid.hold();
    grid.commit(start("f").concurrency(2));
    assert_eq!(grid.offers().len(), 1);
}

#[test]
fn the_concurrency_of_a_hold_applies_to_the_backlog_and_to_offers_that_are_out() {
    let mut grid = Loop::default();
    grid.commit([start("f").to_string().as_str(); 5].join("|"));
    let first = grid.hold();
    grid.ask(&format!("hold|f|s|1|{first}|1|9|0|4"));
    let [second, third, fourth] = grid.offers()[..] else {
        panic!("expected three offers")
    };
    assert_eq!(
        grid.ask(&format!("hold|f|s|1|{second} {third} {first}|1|9|0|2")),
        format!("ok|{second} {first}|")
    );
    assert_eq!(grid.ask(&format!("hold|f|s|1|{fourth}")), "ok||");
    grid.ask(&format!("hold|f|s|1|{first}|1|9|0|1"));
    for ticket in [first, second] {
        assert!(grid.offers().is_empty());
        grid.ask(&format!("end|f|s|1|{ticket}|ok|1"));
    }
    for _ in 0..3 {
        assert_eq!(grid.offers().len(), 1);
        grid.attempt("ok|1");
    }
    grid.ask(&format!("hold|f|s|1|{first}|1|9|0|7"));
    grid.assert_empty();
}

#[test]
fn the_attempts_and_the_backoff_of_a_hold_apply_to_its_background_tasks() {
    let mut grid = Loop::default();
    grid.commit(start("f").then("then"));
    let fail = |grid: &mut Loop, policy: &str| {
        let ticket = grid.offers()[0];
        grid.ask(&format!("hold|f|s|1|{ticket}|{policy}"));
        grid.ask(&format!("end|f|s|1|{ticket}|failed|no"));
    };
    fail(&mut grid, "5|9|60000|1");
    grid.wait(SECOND.times(59));
    assert!(grid.offers().is_empty());
    grid.wait(SECOND);
    fail(&mut grid, "1|9|0|1");
    assert_eq!(
        callbacks(&mut grid.0),
        ["then|failed|attempt 2 of 2 may have had its effect: no"]
    );
    grid.assert_empty();
}

#[test]
fn a_lease_excludes_other_holders_until_it_lapses() {
    let mut grid = Loop::default();
    grid.commit(start("f").attempts(2).then("then"));
    let ticket = grid.hold();
    for _ in 0..3 {
        grid.wait(SECOND.times(14));
        assert_eq!(grid.ask(&format!("hold|f|other|1|{ticket}")), "ok||");
        assert_eq!(grid.ask(&format!("hold|f|s|2|{ticket}")), "ok||");
        grid.ask(&format!("end|f|other|1|{ticket}|ok|1"));
        assert_eq!(
            grid.ask(&format!("hold|f|s|1|{ticket}")),
            format!("ok|{ticket}|")
        );
    }
    grid.wait(SECOND.times(16));
    grid.ask(&format!("end|f|s|1|{ticket}|ok|1"));
    grid.attempt("ok|2");
    assert_eq!(callbacks(&mut grid.0), ["then|ok|2"]);
}

#[test]
fn progress_is_published_once_and_a_cancelled_background_task_calls_back_when_it_has_stopped() {
    let mut grid = Loop::default();
    grid.commit(start("f").name("j").attempts(5).then("then"));
    let ticket = grid.hold();
    for events in ["0|1|2", "0|1|2", "1|2|3"] {
        grid.ask(&format!("emit|f|s|1|{ticket}|{events}"));
    }
    assert!(
        grid.ask(&format!("emit|f|s|1|{ticket}|4|5"))
            .starts_with("unavailable|")
    );
    // These are on their way while the owner cancels.
    ask(&mut grid.0, &format!("emit|f|s|1|{ticket}|3|4"));
    grid.commit("cancel|j");
    assert_eq!(
        grid.ask(&format!("emit|f|s|1|{ticket}|4|5")),
        format!("ok||{ticket}")
    );
    assert_eq!(grid.ask("events|ann|0"), "ok|3|1|2|3");
    assert!(callbacks(&mut grid.0).is_empty());
    grid.ask(&format!("end|f|s|1|{ticket}|ok|1"));
    assert_eq!(
        callbacks(&mut grid.0),
        ["then|cancelled|cancelled after it had ended with ok"]
    );
}

#[test]
fn the_events_of_a_background_task_whose_owner_is_deleted_expire() {
    let mut grid = Loop::default();
    grid.commit(format!("{}|delete", start("f")));
    let ticket = grid.hold();
    grid.ask(&format!("emit|f|s|1|{ticket}|0|1"));
    grid.ask(&format!("end|f|s|1|{ticket}|ok|1"));
    assert_eq!(grid.ask("events|ann|0"), "ok|1|1");
    grid.assert_empty();
}

#[test]
fn a_failed_background_task_without_a_callback_is_a_dead_letter_that_keeps_its_id_and_caller() {
    let mut grid = Loop::default();
    let a = start("f").name("a").arguments("[1]");
    let b = start("f").name("b").arguments("[2]");
    grid.commit(format!("{a}|{b}|cancel|b"));
    let offered = |grid: &Loop| {
        let number = grid.offers()[0];
        let ticket = chatroom_entity_protocol::Ticket { epoch: 1, number };
        let task = grid
            .0
            .agent
            .background_task_task("task-f", "f", ticket)
            .unwrap();
        format!("{} {} {}", task.id, task.invocation, task.lineage.caller)
    };
    let first = offered(&grid);
    assert!(first.ends_with(".1 f\t[1] bob"), "{first}");
    grid.attempt("refused|no");
    assert!(grid.ask("dead|ann|0").ends_with("|task|f|[1]|refused|no"));
    assert!(grid.ask("redrive|ann|0").starts_with("ok|1|"));
    assert_eq!(offered(&grid), first);
    grid.attempt("ok|1");
    grid.assert_empty();
}

#[test]
fn a_background_task_that_keeps_being_postponed_is_stuck_until_an_operator_ends_it() {
    let mut grid = Loop::default();
    grid.commit(start("f").arguments("[1]").then("one"));
    assert_eq!(grid.ask("show|f"), "ok||busy|1|0|0|0|f|[1]|");
    for _ in 0..3 {
        grid.attempt("again|no such function");
        assert_eq!(
            grid.ask("show|f"),
            "ok||retrying|1|0|0|0|f|[1]|no such function"
        );
        assert!(grid.offers().is_empty());
        assert_eq!(grid.ask("retry|f"), "ok");
    }
    assert_eq!(grid.0.agent.count_stuck(), 1);
    assert!(
        grid.ask("pending|f")
            .ends_with("attempt 1 for ann waits, after: no such function")
    );
    grid.commit(start("f").arguments("[2]").then("two"));
    assert_eq!(grid.ask("skip|f"), "ok");
    assert!(grid.ask("purge|f|0").starts_with("ok|1|"));
    assert_eq!(
        callbacks(&mut grid.0),
        [
            "one|failed|an operator skipped the task: no such function",
            "two|failed|an operator purged the tasks"
        ]
    );
    grid.assert_empty();
}

#[test]
fn a_postponed_background_task_is_stuck_until_an_attempt_has_run_for_a_while() {
    let mut grid = Loop::default();
    grid.commit(start("f"));
    grid.attempt("again|not now");
    grid.wait(SECOND);
    let ticket = grid.hold();
    for stuck in [1, 1, 0] {
        grid.wait(SECOND.times(10));
        grid.ask(&format!("hold|f|s|1|{ticket}"));
        assert_eq!(grid.0.agent.count_stuck(), stuck);
    }
}

#[test]
fn a_background_task_that_its_type_has_lost_fails_after_a_lease_and_one_that_waits_does_not() {
    let mut grid = Loop::default();
    commit(&mut grid.0, start("f").arguments("[1]").then("lost"));
    grid.0.sent.clear();
    grid.commit(start("f").arguments("[2]").then("kept"));
    grid.wait(MINUTE);
    grid.wait(SECOND.times(14));
    assert!(callbacks(&mut grid.0).is_empty());
    for _ in 0..3 {
        grid.wait(HOUR);
    }
    grid.attempt("ok|1");
    let results = callbacks(&mut grid.0);
    assert!(results[0].starts_with("lost|failed|the type that kept the task"));
    assert_eq!(results[1..], ["kept|ok|1"]);
    grid.assert_empty();
}

/// The manual gives these sizes. The ids of a real grid are longer.
#[test]
fn pending_work_is_small() {
    let size = |effect: &str| {
        let mut grid = Loop::default();
        let effects = (1_000..1_100).map(|name| effect.replace('#', &format!("{name}")));
        grid.commit(effects.collect::<Vec<_>>().join("|"));
        (grid.0.agent.used() / 100).next_multiple_of(50)
    };
    let effects = [
        "timer|#|9|ring|{}",
        &send("B", "bob", "pay")
            .name("#")
            .delay(Duration::from_millis(9))
            .then("paid")
            .to_string(),
        "at|#|9|ring|{}",
        "every|#|0 9 * * *|UTC|9|ring|{}",
        &start("f")
            .name("#")
            .attempts(5)
            .backoff(Duration::from_millis(9))
            .then("then")
            .to_string(),
    ];
    assert_eq!(effects.map(size), [150, 200, 150, 150, 450]);
}

#[test]
fn pending_work_is_listed_in_pages() {
    let host = &mut Alone::default();
    let timers = (0..1_000).map(|name| format!("timer|{name}|9|h|{{}}"));
    let sends = (0..2_000).map(|_| {
        send("B", "bob", "pay")
            .delay(Duration::from_millis(9))
            .to_string()
    });
    commit(host, timers.chain(sends).collect::<Vec<_>>().join("|"));
    let mut cursors: Vec<String> = Vec::new();
    loop {
        let page = ask(
            host,
            &format!("pending|ann|{}", cursors.last().map_or("", |last| last)),
        );
        if page == "ok" {
            break;
        }
        assert!(page.len() < 33 << 10);
        cursors.extend(page.split('|').skip(1).step_by(7).map(String::from));
    }
    assert_eq!(cursors.len(), 3_000);
    assert!(ask(host, "pending|ann|post:x").starts_with("invalid|cursor"));
}
