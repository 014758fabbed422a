//! What tests/cases.txt can't say of tasks: their cancellation, and how a test controls them.

use crate::cases::start_puppet;
use crate::fixture::{Roll, SECOND, assert_contains, roll};
use crate::puppet::{Call, Puppet};
use chatroom_entity::testing::Harness;
use chatroom_entity::{App, Context, Entity, ErrorKind, Reply, Result, Task, TaskContext, reply};
use serde::{Deserialize, Serialize};
use std::time::Duration;

fn attempt(number: u32, steps: &str) -> String {
    format!(
        r#"task|{number}|task-work|work|j|0|0|task|work|{{"steps":"{steps}"}}|||||||1|1|1|60000|ann"#
    )
}

fn run(steps: &str) -> Call {
    let steps = steps.to_owned();
    Call::Run { steps }
}

#[test]
fn a_cancellation_wakes_its_attempt_and_no_other() {
    let mut worker = start_puppet("serve");
    for number in [1, 2] {
        let answer = worker.ask(&attempt(number, "emit 1; sleep 3600000; emit 2"));
        assert_eq!(answer, format!("emit|{number}|1"));
    }
    assert_contains(worker.ask("cancel|2"), "done|2|return|cancelled|");
    worker.send("cancel|2");
    assert_eq!(worker.ask("ping"), "pong");
    assert_eq!(worker.finish(), "");
}

#[test]
fn in_a_simulation_an_attempt_does_not_sleep_and_may_fail_but_not_panic() {
    let mut worker = start_puppet("test");
    assert_contains(worker.ask(&attempt(1, "sleep 3600000; fail")), "|timeout|");
    assert_contains(worker.ask(&attempt(3, "sleep 59000; fail")), "|failed|");
    assert_eq!(worker.ask("check|Puppet|ann|{}"), "holds");
    assert_contains(worker.ask(&attempt(2, "panic")), "|failed|");
    let verdict = worker.ask("check|Puppet|ann|{}");
    assert_contains(
        verdict,
        r#"no-exception|attempt 1 of the task work of "ann" failed at "#,
    );
    worker.finish();
}

#[test]
fn held_attempts_take_their_turns_and_time_out() -> Result<()> {
    let mut puppet = Harness::<Puppet>::new("ann");
    puppet.hold_tasks(true);
    for number in 1..=4 {
        puppet.call(run(&format!("start - - emit 0 then tick {number}")))?;
    }
    puppet.take_events();
    puppet.advance(SECOND * 150)?;
    // Three run at a time, for 60 s each, and the third waits for the fourth's first attempt.
    let timeout = "timeout: attempt 2 of 2 may have had its effect: it took more than 60s";
    assert_eq!(
        puppet.take_events(),
        [timeout, "1 at 121000", timeout, "2 at 121000"]
    );
    assert_eq!(puppet.tasks(), ["call-3.1", "call-4.1"]);
    Ok(())
}

#[test]
fn after_its_pause_a_task_goes_to_the_back() -> Result<()> {
    let mut puppet = Harness::<Puppet>::new("ann");
    puppet.hold_tasks(true);
    for number in 1..=7 {
        puppet.call(run(&format!("start - - emit {number}")))?;
    }
    // The first three have timed out and paused, the next three run, and the last still waits.
    puppet.advance(SECOND * 70)?;
    puppet.take_events();
    puppet.hold_tasks(false);
    puppet.advance(Duration::ZERO)?;
    assert_eq!(puppet.take_events(), [4, 5, 6, 7, 1, 2, 3]);
    Ok(())
}

#[test]
fn a_held_attempt_is_cancelled_or_released() -> Result<()> {
    let mut puppet = Harness::<Puppet>::new("ann");
    puppet.hold_tasks(true);
    puppet.call(run("start a - emit 1 then get; start b - emit 2"))?;
    puppet.advance(SECOND)?;
    puppet.take_events();
    puppet.call(run("cancel a"))?;
    puppet.hold_tasks(false);
    puppet.advance(Duration::ZERO)?;
    let events = puppet.take_events();
    assert_contains(&events[0], "cancelled after it had begun");
    assert_eq!(events[1..], [2]);
    assert!(puppet.tasks().is_empty());
    Ok(())
}

#[test]
fn a_retry_is_no_attempt_and_a_failure_without_a_callback_reaches_the_test() -> Result<()> {
    let mut puppet = Harness::<Puppet>::new("ann");
    puppet.call(run("start j - retry later"))?;
    puppet.advance(SECOND * 100)?;
    assert_eq!(puppet.tasks(), ["call-1.1"]);
    puppet.call(run("start j - fail"))?;
    let error = puppet.advance(SECOND).unwrap_err();
    assert_eq!((error.kind(), puppet.tasks().len()), (ErrorKind::Failed, 0));
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Throw<const CONCURRENCY: u32 = 1>;

impl<const CONCURRENCY: u32> Task for Throw<CONCURRENCY> {
    const NAME: &str = "throw";
    const CONCURRENCY: u32 = CONCURRENCY;
    type Output = u64;

    fn run(self, task: &mut TaskContext<'_>) -> Result<u64> {
        task.call(Roll)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Game {}

#[derive(Serialize, Deserialize)]
pub(crate) enum Move {
    Play,
    Thrown { result: Result<u64> },
}

impl Entity for Game {
    const NAME: &str = "Game";
    const INTERNAL: &[&str] = &["Thrown"];
    type Call = Move;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Move) -> Result<Reply> {
        match call {
            Move::Play => ctx.start(Throw::<1>).then(|result| Move::Thrown { result }),
            Move::Thrown { result } => ctx.publish(result?),
        }
        reply(())
    }
}

#[test]
fn a_task_reaches_the_mocks() -> Result<()> {
    let mut game = Harness::<Game>::new("ann").mock(roll);
    game.call(Move::Play)?;
    game.advance(Duration::ZERO)?;
    assert_eq!((*game.memory::<u32>(), game.take_events().len()), (1, 1));
    Ok(())
}

#[test]
#[should_panic = "task \"throw\": expected a CONCURRENCY of 1 to 4096, got 0"]
fn a_policy_is_checked() {
    let _ = App::new().task::<Throw<0>>();
}

#[test]
#[should_panic = "two tasks are named throw"]
fn names_must_differ() {
    let _ = App::new().task::<Throw>().task::<Throw<2>>();
}
