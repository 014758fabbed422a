//! What people read: events, close reasons, errors and times.

use chatroom_chat::*;
use chatroom_core::{CloseReason, MASTERS};
use chatroom_machine::*;
use std::collections::BTreeSet;

#[test]
fn events_have_their_text_and_level() {
    let conn = Conn::new(3, 1);
    let down = |reason| NodeEvent::Down {
        peer: 2,
        conn,
        reason,
        silence: Duration::from_micros(900_001),
    };
    let closed = |reason| NodeEvent::Closed {
        conn,
        peer: None,
        reason,
    };
    let started = |resumed, lost| NodeEvent::StreamStarted {
        peer: 2,
        conn,
        count: 7,
        resumed,
        lost,
    };
    let delivered = |conn| {
        NodeEvent::Protocol(ChatEvent::Delivered {
            sender: 2,
            conn,
            text: "hi".into(),
        })
    };
    for (event, level, text) in [
        (
            NodeEvent::Up { peer: 2, conn },
            Level::Info,
            "peer 2 up on 3.1",
        ),
        (
            down(CloseReason::Silent),
            Level::Info,
            "peer 2 down on 3.1: silent for too long, last heard 900.001ms ago",
        ),
        (
            down(CloseReason::FellBehind),
            Level::Warn,
            "peer 2 down on 3.1: fell too far behind, last heard 900.001ms ago",
        ),
        (
            down(CloseReason::OwnId),
            Level::Warn,
            "peer 2 down on 3.1: this server's own id, last heard 900.001ms ago",
        ),
        (
            closed(CloseReason::Refused),
            Level::Debug,
            "connection 3.1 closed: the dial failed",
        ),
        (
            closed(CloseReason::Finished),
            Level::Info,
            "connection 3.1 closed: end of stream",
        ),
        (
            NodeEvent::Closed {
                conn,
                peer: Some(2),
                reason: CloseReason::Contested,
            },
            Level::Warn,
            "connection 3.1 with peer 2 closed: the peer is up on another link",
        ),
        (
            closed(CloseReason::Crowded),
            Level::Warn,
            "connection 3.1 closed: evicted to make room for new connections",
        ),
        (
            closed(CloseReason::FellBehind),
            Level::Warn,
            "connection 3.1 closed: fell too far behind",
        ),
        (
            closed(CloseReason::TooLong),
            Level::Warn,
            "connection 3.1 closed: a line that is too long",
        ),
        (
            delivered(Some(conn)),
            Level::Debug,
            "delivered 2 on 3.1: hi",
        ),
        (delivered(None), Level::Debug, "delivered 2: hi"),
        (
            NodeEvent::Skipped { peer: 2, count: 4 },
            Level::Info,
            "peer 2 sent 4 lines of an unknown kind: skipped",
        ),
        (
            NodeEvent::Incompatible {
                peer: 2,
                word: "paxos".into(),
                servers: 5,
                grid: None,
            },
            Level::Warn,
            "peer 2 is incompatible: it runs \"paxos\" in a grid of 5 servers",
        ),
        (
            NodeEvent::Incompatible {
                peer: 2,
                word: "msg".into(),
                servers: 3,
                grid: Some("home".into()),
            },
            Level::Warn,
            "peer 2 is incompatible: it runs \"msg\" in the grid \"home\" of 3 servers",
        ),
        (
            started(false, 0),
            Level::Debug,
            "peer 2 starts after broadcast 7 on 3.1",
        ),
        (
            started(true, 0),
            Level::Info,
            "peer 2 resumes after broadcast 7 on 3.1",
        ),
        (
            started(true, 3),
            Level::Warn,
            "peer 2 resumes after broadcast 7 on 3.1: 3 broadcasts lost",
        ),
        (
            closed(CloseReason::OtherSize),
            Level::Debug,
            "connection 3.1 closed: the peer's grid has another size",
        ),
        (
            NodeEvent::AcceptFailed { listener: MASTERS },
            Level::Warn,
            "accept failed on listener 1 for lack of resources: retrying",
        ),
        (
            NodeEvent::Protocol(ChatEvent::LogFull { bytes: 9 }),
            Level::Warn,
            "the log is full (9 bytes): new messages are rejected",
        ),
        (
            NodeEvent::Protocol(ChatEvent::Gap { peer: 2, count: 4 }),
            Level::Warn,
            "4 messages of peer 2 dropped: the log is full",
        ),
        (
            closed(CloseReason::Full),
            Level::Warn,
            "connection 3.1 closed: the limit of masters is reached",
        ),
        (NodeEvent::Ending, Level::Info, "shutting down gracefully"),
    ] {
        assert_eq!((event.to_string().as_str(), event.level()), (text, level));
    }
}

#[test]
fn reasons_and_errors_have_distinct_texts() {
    let reasons: BTreeSet<String> = CloseReason::ALL
        .iter()
        .map(CloseReason::to_string)
        .collect();
    assert_eq!(reasons.len(), CloseReason::ALL.len());
    assert_eq!(
        CloseReason::ALL
            .iter()
            .filter(|reason| reason.is_fault())
            .count(),
        15
    );
    let misuses = [ApiMisuse::Stale, ApiMisuse::WrongState, ApiMisuse::TooMuch];
    let text: BTreeSet<String> = misuses.iter().map(ApiMisuse::to_string).collect();
    assert!(text.len() == 3 && text.iter().all(|w| !w.is_empty()));
    assert!(Refused.to_string().contains("refused"));
    assert_eq!(Instant::from_micros(1_250_001).to_string(), "1.250001s");
    assert_eq!(Duration::from_micros(450_001).to_string(), "450.001ms");
}
