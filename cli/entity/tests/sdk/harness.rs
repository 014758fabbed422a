//! Unit tests as an application would write them, and the mistakes that they reveal.

use crate::fixture::{Call, SECOND, Till, assert_contains, roll};
use chatroom_entity::testing::Harness;
use chatroom_entity::{App, Context, Entity, ErrorKind, Reply, Result, reply};
use serde::{Deserialize, Serialize};

fn act(action: &str) -> Call {
    let action = action.to_owned();
    Call::Do { action }
}

fn forward(to: &str) -> Call {
    Call::Forward { to: to.to_owned() }
}

#[test]
fn a_refused_call_has_no_effect() {
    let mut till = Harness::new("ann").with_state(Till {
        total: 3,
        ..Till::default()
    });
    let error = till.call(Call::Add { amount: -4 }).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused);
    assert_eq!((till.state().total, till.take_events()), (3, vec![]));
}

#[test]
fn timers_fire_in_order_unless_replaced_or_cancelled() -> Result<()> {
    let mut till = Harness::<Till>::new("ann");
    till.call(act("timers"))?;
    till.call(act("timers"))?;
    till.advance(SECOND)?;
    assert_eq!((till.state().total, till.timers().len()), (10, 2));
    till.call(act("timers"))?;
    till.call(act("cancel"))?;
    till.advance(SECOND * 9)?;
    assert_eq!(till.take_events(), [1, 2, 2, 3]);
    Ok(())
}

#[test]
fn deleting_removes_state_and_timers_and_fails_deferred_calls() -> Result<()> {
    let mut till = Harness::<Till>::new("ann");
    for call in [forward("bob"), act("timers"), act("delete")] {
        till.call(call)?;
    }
    assert_eq!((till.stored(), till.timers()), (None, vec![]));
    assert!(matches!(till.take_replies()[..], [Err(_)]));
    Ok(())
}

#[test]
fn asks_and_mocks_are_recorded_and_a_retry_keeps_its_id() -> Result<()> {
    let mut till = Harness::<Till>::new("ann").mock(roll);
    assert_ne!(till.call(act("roll"))?, 0);
    assert_eq!(*till.memory::<u32>(), 1);
    till.call(act("ask"))?;
    assert_eq!(till.take_asks(), [("store".into(), "get tea".into())]);
    assert_eq!(till.call(act("retry")), till.call(act("retry")));
    Ok(())
}

#[test]
fn mistakes_fail_the_call() {
    for (call, reason) in [
        (forward(""), r#"the key "" must not be empty"#),
        (forward("a\tb"), "control characters"),
        (forward(&"x".repeat(257)), "the key has 257 bytes"),
        (act("ask two lines"), "line breaks"),
        (act("ask too much"), "the message has 263168 bytes"),
        (act("deep"), "nested deeper than 64 levels"),
        (act("no result"), "a field named `result`"),
        (act("huge"), "the event has 262146 bytes"),
        (act("many"), "the sum of the effects"),
        (act("defer a value"), "must end with `reply(())`"),
        (act("parse"), "invalid digit"),
    ] {
        let mut till = Harness::<Till>::new("ann");
        let error = till.call(call).unwrap_err();
        assert_eq!((error.kind(), till.stored()), (ErrorKind::Failed, None));
        assert_contains(error, reason);
    }
}

#[test]
#[should_panic = "add a `mock` for sdk::fixture::Roll"]
fn a_test_calls_no_real_service() {
    let _ = Harness::<Till>::new("ann").call(act("roll"));
}

#[derive(Default, Serialize, Deserialize)]
struct Careless<const MISSPELT: bool> {}

impl<const MISSPELT: bool> Entity for Careless<MISSPELT> {
    const NAME: &str = "Till";
    const INTERNAL: &[&str] = if MISSPELT { &["Forwarded"] } else { &[] };
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        ctx.send::<Self>("bob", call)
            .then(|result| Call::Forwarded { result, bonus: 0 });
        reply(())
    }
}

#[test]
fn a_callback_must_be_internal() {
    let result = Harness::<Careless<false>>::new("ann").call(Call::Get);
    assert_contains(result.unwrap_err(), "must be listed in INTERNAL");
}

#[test]
#[should_panic = "Till::INTERNAL has \"Forwarded\""]
fn internal_handlers_must_exist() {
    let _ = App::new().entity::<Careless<true>>();
}

#[test]
#[should_panic = "two entity types are named Till"]
fn names_must_differ() {
    let _ = App::new().entity::<Till>().entity::<Careless<false>>();
}
