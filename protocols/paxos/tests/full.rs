//! Services that have reached their size limit.

use chatroom_machine::RECORD_MAX;
use chatroom_paxos::{ChatRoom, KeyValue, OrderedChat, Origin, Reply, Sessions, StateMachine};
use chatroom_replica::state_machine::snapshot_of;

/// Applies commands until one is refused, and returns the size of the snapshot.
fn fill<S: StateMachine>(command: fn(u64, &str) -> String) -> usize {
    let (mut machine, value) = (S::default(), "x".repeat(60_000));
    let refused = (0..2_000).any(|index| {
            let reply = machine.apply(Origin { index, server: 0 }, &command(index, &value));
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
        // Sessions and the state of the log itself need a part of the rest.
        assert!((39 << 20..RECORD_MAX - (8 << 20)).contains(&size), "{size}");
    }
}
