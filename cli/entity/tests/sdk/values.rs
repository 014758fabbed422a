//! A later call, a receiver or a client sees the value that the handler saw, or the call fails.

use crate::fixture::{Roll, SECOND, Worker, assert_contains, roll};
use chatroom_entity::testing::Harness;
use chatroom_entity::{Context, Entity, Map, Reply, Result, Value, json, reply};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

type Ranking = IndexMap<String, u32>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Race<const COPY: u32 = 1> {
    ranking: Ranking,
    best: Option<f32>,
    winner: Option<Option<u32>>,
    laps: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Rank { ranking: Ranking },
    Reverse,
    Forward,
    Best { time: Option<f32> },
    Do { action: String },
}

impl<const COPY: u32> Entity for Race<COPY> {
    const NAME: &str = "Race";
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        match call {
            Call::Rank { ranking } => self.ranking = ranking,
            Call::Reverse => self.ranking.reverse(),
            Call::Forward => {
                let ranking = self.ranking.clone();
                ctx.send::<Self>("other", Call::Rank { ranking });
            }
            Call::Best { time } => self.best = time,
            Call::Do { action } => return self.act(ctx, &action),
        }
        reply(())
    }
}

impl<const COPY: u32> Race<COPY> {
    fn act(&mut self, ctx: &mut Context<Self>, action: &str) -> Result<Reply> {
        let time = Some(f32::INFINITY);
        for step in action.split(", ") {
            match step {
                "store" => self.best = time,
                "reply" => return reply([time]),
                "publish" => ctx.publish(f64::NAN),
                "send" => _ = ctx.send::<Self>("other", Call::Best { time }),
                "no winner" => self.winner = Some(None),
                "send to a namesake" => _ = ctx.send::<Race<9>>("other", Call::Reverse),
                "send to a stub" => _ = ctx.send::<Stub>("other", StubCall::Reverse),
                "send to a wrong stub" => _ = ctx.send::<Stub>("other", StubCall::Restart),
                "timer" => _ = ctx.after(SECOND, Call::Reverse),
                "lap" => self.laps += 1,
                "tick" => self.laps = tick(),
                "reset" => *self = Self::default(),
                "roll" => _ = ctx.call(Roll)?,
                "delete" => ctx.delete(),
                "delete under a lock" => {
                    static LOCK: Mutex<()> = Mutex::new(());
                    let _guard = LOCK.lock().unwrap();
                    ctx.delete();
                }
                _ => panic!("no step {step}"),
            }
        }
        reply(())
    }
}

/// How another crate might describe `Race`.
#[derive(Default, Serialize, Deserialize)]
struct Stub {}

#[derive(Serialize, Deserialize)]
enum StubCall {
    Reverse,
    Restart,
}

impl Entity for Stub {
    const NAME: &str = "Race";
    type Call = StubCall;

    fn handle(&mut self, _: &mut Context<Self>, _: StubCall) -> Result<Reply> {
        unreachable!("no application serves a stub")
    }
}

fn tick() -> u32 {
    thread_local!(static TICKS: Cell<u32> = const { Cell::new(100) });
    TICKS.replace(TICKS.get() + 1)
}

fn act(action: &str) -> (Result<Value>, Option<Value>) {
    let race = Harness::<Race>::new("a").mock(roll);
    let mut race = race.with_stored(json!({"laps": 5}));
    let action = action.to_owned();
    (race.call(Call::Do { action }), race.stored())
}

fn ranking() -> Ranking {
    ["zoe", "ann", "max"]
        .map(String::from)
        .into_iter()
        .zip(1..)
        .collect()
}

fn names(ranking: &Ranking) -> Vec<&str> {
    ranking.keys().map(String::as_str).collect()
}

#[test]
fn a_map_keeps_its_order_in_arguments_states_and_sends() -> Result<()> {
    let mut race = Harness::<Race>::new("a");
    race.call(Call::Rank { ranking: ranking() })?;
    assert_eq!(names(&race.state().ranking), ["zoe", "ann", "max"]);
    race.call(Call::Reverse)?;
    race.call(Call::Forward)?;
    let [(_, Call::Rank { ranking })] = &race.take_sends::<Race>()[..] else {
        panic!("expected one send");
    };
    assert_eq!(names(ranking), ["max", "ann", "zoe"]);
    Ok(())
}

/// Runs in the fixture's worker, which shows the text of messages.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Board {
    ranking: Ranking,
    heats: Vec<Ranking>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum BoardCall {
    Echo { hashed: HashMap<u32, HashSet<u32>> },
    Ranked { result: Result<Ranking> },
}

impl Entity for Board {
    const NAME: &str = "Board";
    const INTERNAL: &[&str] = &["Ranked"];
    const VERSION: u32 = 2;
    type Call = BoardCall;

    fn handle(&mut self, ctx: &mut Context<Self>, call: BoardCall) -> Result<Reply> {
        match call {
            BoardCall::Echo { hashed } => return reply(hashed),
            BoardCall::Ranked { result } => ctx.publish(result?),
        }
        reply(&self.ranking)
    }

    fn upgrade(state: &mut Map<String, Value>, _: u32) -> Result<()> {
        let heats = state.remove("rounds").unwrap_or(json!([]));
        state.insert("heats".to_owned(), heats);
        state["ranking"]["b"] = json!(0);
        Ok(())
    }
}

fn board_task(fields: &str) -> String {
    format!("task|1|Board|a|id|0|0|{fields}")
}

#[test]
fn the_order_survives_upgrades_and_callbacks_and_hashed_collections_are_sorted() {
    let mut worker = Worker::start("serve");
    let state = r#"{"rounds":[{"y":1,"x":2},{"x":2,"y":1}],"ranking":{"z":1,"a":2}}"#;
    assert_eq!(
        worker.ask(&board_task(&format!(
            r#"callback|Ranked|{{}}|{state}|ok|{{"q":1,"p":2}}"#
        ))),
        concat!(
            r#"done|1|return|ok|{"z":1,"a":2,"b":0}|event|{"q":1,"p":2}|state|"#,
            r#"{"$version":2,"heats":[{"y":1,"x":2},{"x":2,"y":1}],"ranking":{"z":1,"a":2,"b":0}}"#
        )
    );
    let hashed = r#"{"1":[1,2,3,4,5,6],"2":[],"3":[],"4":[],"5":[],"6":[]}"#;
    assert_eq!(
        worker.ask(&board_task(&format!(
            r#"client|Echo|{{"hashed":{hashed}}}"#
        ))),
        format!("done|1|return|ok|{hashed}")
    );
    worker.finish();
}

#[test]
fn what_would_be_lost_fails_the_call_in_a_test_and_under_a_server() {
    let mut worker = Worker::start("serve");
    for (action, reason) in [
        ("store", "best: expected a finite number, got inf"),
        ("reply", "the reply has no JSON form: 0: expected a finite"),
        ("publish", "the event has no JSON form: expected a finite"),
        ("send", "can't call Race.Best: time: expected a finite"),
        (
            "no winner",
            "winner: expected a `Some` whose content is not null",
        ),
        ("send to a namesake", "Race<9> would reach"),
        ("send to a wrong stub", "Race has no handler `Restart`"),
        ("delete, timer", "expected no timer after"),
        ("delete, lap", "Race.laps: expected no change after"),
        ("delete, tick", "Race.laps: expected no change after"),
        ("lap, delete, lap", "Race.laps: expected no change after"),
        ("roll, lap, delete", "end with `*self = Self::default()`"),
    ] {
        assert_contains(act(action).0.unwrap_err(), reason);
        let answer = worker.ask(&race_task(action));
        assert_contains(&answer, "done|1|return|failed|");
        assert_contains(&answer, reason);
    }
    worker.finish();
}

#[test]
fn a_stub_stands_for_the_served_type_if_that_understands_the_call() {
    assert_eq!(act("send to a stub").0, Ok(Value::Null));
    assert_contains(
        act("send to a wrong stub").0.unwrap_err(),
        "Race has no handler `Restart`",
    );
}

fn race_task(action: &str) -> String {
    format!(r#"task|1|Race|a|id|0|0|client|Do|{{"action":"{action}"}}"#)
}

#[test]
fn what_precedes_a_deletion_is_deleted() {
    let mut worker = Worker::start("serve");
    for action in [
        "lap, timer, delete",
        "tick, delete",
        "store, delete",
        "delete, reset",
        "lap, roll, delete",
        "roll, lap, delete, reset",
        "lap, delete under a lock",
        "delete under a lock",
    ] {
        assert_eq!(act(action), (Ok(Value::Null), None), "{action}");
        let answer = worker.ask(&race_task(action));
        assert!(answer.ends_with("|delete"), "{action}: {answer}");
    }
    worker.finish();
}

thread_local!(static CLOCK: Cell<u32> = const { Cell::new(0) });

/// Its default comes from a counter, or from a clock that moves only between calls.
#[derive(Serialize, Deserialize)]
struct Stamp<const IS_COUNTED: bool> {
    number: u32,
}

impl<const IS_COUNTED: bool> Default for Stamp<IS_COUNTED> {
    fn default() -> Self {
        let number = if IS_COUNTED { tick() } else { CLOCK.get() };
        Self { number }
    }
}

impl<const IS_COUNTED: bool> Entity for Stamp<IS_COUNTED> {
    const NAME: &str = "Stamp";
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, _: Call) -> Result<Reply> {
        reply(self.number)
    }
}

#[test]
fn a_generated_default_is_stored_by_a_call_that_only_reads() -> Result<()> {
    let counted = Harness::<Stamp<true>>::new("a");
    for mut stamp in [counted, Harness::new("b").with_stored(json!({"old": 1}))] {
        assert_eq!(stamp.call(Call::Reverse)?, stamp.call(Call::Reverse)?);
    }
    let mut timed = Harness::<Stamp<false>>::new("a");
    for time in [1, 2] {
        CLOCK.set(time);
        assert_eq!(timed.call(Call::Reverse)?, 1);
    }
    let mut constant = Harness::<Race>::new("a");
    constant.call(Call::Reverse)?;
    assert_eq!(constant.stored(), None);
    Ok(())
}
