//! Client sessions around the store.

use chatroom_paxos::{KeyValue, Origin, Reply, Request, Sessions, StateMachine};
use chatroom_store::replica::state_machine::snapshot_of;

const MAX_SESSIONS: usize = 1_024;

fn execute(store: &mut Sessions<KeyValue>, index: u64, line: &str) -> String {
    match Sessions::<KeyValue>::parse(line.as_bytes(), 100) {
        Ok(Request::Command(command)) => match store.apply(Origin { index, server: 0 }, &command) {
            Reply::Client(line) => line.into_owned(),
            Reply::None | Reply::AllClients(_) | Reply::Delivered => panic!("{line}"),
        },
        Ok(Request::Read(_, query)) => store.read(&query).head,
        Err(error) => error,
    }
}

#[test]
fn repeated_command_takes_effect_once() {
    let mut store = Sessions::default();
    assert_eq!(execute(&mut store, 5, "session"), "session 5");
    assert_eq!(execute(&mut store, 6, "@5 1 cas a - 1"), "ok");
    let mut store = Sessions::restore(snapshot_of(&store).as_bytes()).expect("it is one");
    assert_eq!(
        execute(&mut store, 7, "@5 1 cas a - 1"),
        "ok",
        "the same reply"
    );
    assert_eq!(execute(&mut store, 8, "cas a - 1"), "differs", "no session");
    assert_eq!(execute(&mut store, 9, "@5 3 put a 2"), "ok");
    assert!(execute(&mut store, 10, "@5 2 put a 3").starts_with("error command 2"));
    assert!(execute(&mut store, 11, "@6 1 put a 3").starts_with("error no session 6"));
    assert_eq!(execute(&mut store, 12, "@5 4 get a"), "value 2");
    for line in [
        "@",
        "@5",
        "@5 x put a 1",
        "@5 0 put a 1",
        "@5 1 incr a",
        "session 1",
    ] {
        assert!(
            Sessions::<KeyValue>::parse(line.as_bytes(), 100).is_err(),
            "{line}"
        );
    }
}

#[test]
fn least_recently_used_session_is_evicted() {
    let mut store = Sessions::default();
    for index in 0..MAX_SESSIONS as u64 {
        execute(&mut store, index, "session");
    }
    assert_eq!(execute(&mut store, 5_000, "@0 1 put a 1"), "ok");
    assert_eq!(execute(&mut store, 5_001, "session"), "session 5001");
    assert_eq!(execute(&mut store, 5_002, "@0 2 put a 1"), "ok");
    assert!(execute(&mut store, 5_003, "@1 1 put a 1").starts_with("error"));
}

#[test]
fn the_latest_rules_hold_more_sessions() {
    let mut store = Sessions::<KeyValue>::default();
    store.set_rules_version(1);
    for index in 0..=65_536 {
        execute(&mut store, index, "session");
    }
    assert!(execute(&mut store, 70_000, "@0 1 put a 1").starts_with("error no session"));
    assert_eq!(execute(&mut store, 70_001, "@1 1 put a 1"), "ok");
}
