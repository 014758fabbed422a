//! Services that have reached their size limit.

use chatroom_machine::RECORD_MAX;
use chatroom_paxos::{ChatRoom, KeyValue, OrderedChat, Origin, Reply, Sessions, StateMachine};
use chatroom_store::replica::state_machine::snapshot_of;

/// Applies commands until one is refused, and returns the size of the snapshot.
fn fill<S: StateMachine>(command: fn(u64, &str) -> String) -> usize {
    let mut machine = S::default();
    let value = "x".repeat(60_000);
    let refused = (0..2_000).any(|index| {
            let reply = machine.apply(Origin { index, server: 0 }, command(index, &value).as_bytes());
            matches!(reply, Reply::Client(line) if line.starts_with("error the") && line.contains("is full: "))
        });
    assert!(refused);
    snapshot_of(&machine).len()
}

/// A server could not store a larger one.
#[test]
fn full_service_still_has_a_snapshot() {
    for size in [
        fill::<Sessions<KeyValue>>(|index, value| format!("=put {index} {value}")),
        fill::<ChatRoom>(|index, value| format!("{index} {value}")),
        fill::<OrderedChat>(|_, value| value.into()),
    ] {
        // Sessions and the state of the log itself need room in the same record.
        assert!((39 << 20..56 << 20).contains(&size), "{size}");
    }
}

#[test]
fn store_of_tiny_pairs_keeps_its_room_and_has_a_snapshot_under_the_new_rules() {
    const PAIRS: usize = 10_000;
    let mut store = KeyValue::default();
    for index in 0..PAIRS as u64 {
        store.apply(
            Origin { index, server: 0 },
            format!("put {index:04} ").as_bytes(),
        );
    }
    let before = store.usage().expect("it has a quota");
    store.set_rules_version(1);
    let after = store.usage().expect("it has a quota");
    assert!(after.used <= before.used, "{after:?}, was {before:?}");

    // A revision adds up to 9 bytes to each pair. Each session may keep an error of 256 bytes.
    let pairs = (snapshot_of(&store).len() + 9 * PAIRS) * after.quota.div_ceil(after.used);
    let history = 4 << 20;
    let sessions = 65_536 * (256 + 4 * 21) + (1 << 20);
    assert!(pairs + history + sessions < RECORD_MAX, "{pairs}");
}
