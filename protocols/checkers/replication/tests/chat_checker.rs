//! Tests the checker on correct runs of the production server, in which one event is altered, left
//! out or added. The checker must report that event, and nothing on the unaltered run.

use chatroom_chat::{ChatEvent, ChatServer, NodeEvent};
use chatroom_chat_world::chat::judge::{
    ACCURACY, BOUNDS, COMPLETENESS, EMPTY_START, FIFO, INCARNATION_ORDER, NO_CREATION,
    NO_DUPLICATION, OWN, REPLIES, VALIDITY, WIRE_FORMAT,
};
use chatroom_chat_world::chat::{Grid, Judge, Setup, cases, judge, server};
use chatroom_core::{CloseReason, LINKS, MASTERS};
use chatroom_machine::{Conn, Disconnect, Duration, Instant, RemoteId};
use chatroom_sim::engine::run;
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Cause, Context, Ending, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, Direction, Plan};
use chatroom_sim::trace::Recorder;
use std::collections::BTreeMap;

/// Two clients of server 0 and one of server 1.
const A: Client = master(0, 0);
const B: Client = master(0, 1);
const C: Client = master(1, 0);

const BOTH: Direction = Direction {
    from: Host(0),
    to: Host(1),
    both: true,
};

type CheckResult = Result<(), Violation>;
/// Passes an event to the checker.
type Forward<'a> = &'a mut dyn FnMut(&Event<'_, NodeEvent>) -> CheckResult;
/// Passes other events to the checker instead of one event.
type Alteration = Box<dyn Fn(&Connections, &Event<'_, NodeEvent>, Forward<'_>) -> CheckResult>;

const fn master(host: u16, number: u8) -> Client {
    let host = Host(host);
    Client { host, number }
}

fn millis(count: u64) -> Instant {
    Instant::from_micros(count * 1000)
}

/// The handles and links of the run so far.
#[derive(Default)]
struct Connections {
    masters: BTreeMap<Client, Conn>,
    opened: BTreeMap<Client, u64>,
    /// By server and peer, the latest last.
    sessions: BTreeMap<(u16, u32), Vec<Conn>>,
    dialled: BTreeMap<(u16, Conn), u64>,
}

impl Connections {
    fn record(&mut self, event: &Event<'_, NodeEvent>) {
        if let Event::Opened {
            conn, peer, link, ..
        } = event
            && let Peer::Client(client) = peer
        {
            self.masters.insert(*client, *conn);
            self.opened.insert(*client, *link);
        }
        if let Event::Emitted { who, event, .. } = event
            && let NodeEvent::Up { peer, conn } = event
        {
            let sessions = self.sessions.entry((who.host.0, *peer));
            sessions.or_default().push(*conn);
        }
        if let Event::Dialling {
            who, conn, link, ..
        } = event
        {
            self.dialled.insert((who.host.0, *conn), *link);
        }
    }

    fn session(&self, host: u16, peer: u32) -> Conn {
        *self.sessions[&(host, peer)].last().expect("it was up")
    }
}

/// An observer between a run and the checker.
struct AlteringObserver<'a> {
    checker: Judge,
    alteration: &'a Alteration,
    connections: Connections,
    recorder: Recorder,
}

impl Observer<ChatServer> for AlteringObserver<'_> {
    fn observe(
        &mut self,
        context: &Context<'_, ChatServer>,
        event: &Event<'_, NodeEvent>,
    ) -> CheckResult {
        self.recorder.observe(context, event)?;
        self.connections.record(event);
        (self.alteration)(&self.connections, event, &mut |altered| {
            self.checker.observe(context, altered)
        })
    }
}

/// A violation that the checker found: the property, the text and the events.
type ReportedViolation = (&'static str, String, Vec<String>);

/// Returns the violation that a plan's checker finds in its run.
fn find_violation(plan: &Plan, alteration: &Alteration) -> Option<ReportedViolation> {
    find_violation_by(plan, plan, alteration)
}

/// Returns the violation that one plan's checker finds in the run of another plan.
fn find_violation_by(
    judges: &Plan,
    plan: &Plan,
    alteration: &Alteration,
) -> Option<ReportedViolation> {
    let setup = |plan| Setup::of(plan).expect("a plan for a grid");
    let observer = AlteringObserver {
        checker: Judge::new(judges, setup(judges)),
        alteration,
        connections: Connections::default(),
        recorder: Recorder::default(),
    };
    let outcome = run(&Grid::new(setup(plan), server), plan, observer);
    let violation = outcome.violation?;
    let records = outcome.observer.recorder.records;
    let event = |step: &u64| {
        let record = &records[usize::try_from(*step).expect("few steps")];
        format!("{} {}: {}", record.lane, record.kind, record.text)
    };
    let events = violation.events.iter().map(event).collect();
    let text = violation.text.split(". This check").next()?;
    Some((violation.property, text.to_owned(), events))
}

/// Returns a plan for a grid of two without faults, in which clients send these lines at these
/// times, in milliseconds.
fn grid(lines: &[(u64, Client, &str)]) -> Plan {
    let mut plan = Plan::new(1, 2, millis(5000));
    plan.net.client_jitter = Duration::ZERO;
    plan.phases.warm_up = millis(3000);
    plan.phases.trouble = millis(3000);
    plan.phases.heal = millis(3000);
    plan.push(Instant::ZERO, Change::Start(Host(0)));
    plan.push(Instant::ZERO, Change::Start(Host(1)));
    for client in [A, B, C] {
        plan.push(millis(100), Change::Open(client, MASTERS));
    }
    for (at, client, line) in lines {
        plan.push(millis(*at), Change::Say(*client, line.as_bytes().into()));
    }
    plan
}

fn with(mut plan: Plan, changes: &[(u64, Change)]) -> Plan {
    for (at, change) in changes {
        plan.push(millis(*at), change.clone());
    }
    plan
}

fn unaltered() -> Alteration {
    Box::new(|_, event, forward| forward(event))
}

/// Replaces bytes that were sent to a client.
fn alter_sent(those: &'static str, instead: &'static [u8]) -> Alteration {
    Box::new(move |_, event, forward| {
        if let Event::Sent {
            who,
            conn,
            link,
            offset,
            bytes,
        } = event
            && let Some(before) = bytes.strip_suffix(those.as_bytes())
        {
            let who = *who;
            let conn = *conn;
            let link = *link;
            let offset = *offset;
            return forward(&Event::Sent {
                who,
                conn,
                link,
                offset,
                bytes: &[before, instead].concat(),
            });
        }
        forward(event)
    })
}

/// Alters or removes the events that a server emits.
fn alter_emitted(
    host: u16,
    change: impl Fn(NodeEvent) -> Option<NodeEvent> + 'static,
) -> Alteration {
    Box::new(move |_, event, forward| {
        if let Event::Emitted { who, event, .. } = event
            && who.host.0 == host
        {
            let changed = change((*event).clone());
            return changed.map_or(Ok(()), |event| emit(forward, *who, event));
        }
        forward(event)
    })
}

/// Adds events at the plan's heal, in the middle of a run.
fn insert_events(more: impl Fn(&Connections, Forward<'_>) -> CheckResult + 'static) -> Alteration {
    Box::new(move |connections, event, forward| {
        if let Event::Change {
            change: Change::Heal,
        } = event
        {
            more(connections, forward)?;
        }
        forward(event)
    })
}

/// Adds an event of server 0 in the middle of a run.
fn insert_event(event: impl Fn(&Connections) -> NodeEvent + 'static) -> Alteration {
    insert_events(move |connections, forward| {
        emit(forward, first_incarnation(0), event(connections))
    })
}

fn emit(forward: Forward<'_>, who: Incarnation, event: NodeEvent) -> CheckResult {
    forward(&Event::Emitted {
        who,
        local: Instant::ZERO,
        event: &event,
    })
}

/// The event of a connection that ended without a session.
const fn ended(conn: Conn, reason: CloseReason) -> NodeEvent {
    NodeEvent::Closed {
        conn,
        peer: None,
        reason,
    }
}

const fn first_incarnation(host: u16) -> Incarnation {
    let host = Host(host);
    Incarnation { host, number: 0 }
}

fn down(peer: u32, conn: Conn, reason: CloseReason) -> NodeEvent {
    NodeEvent::Down {
        peer,
        conn,
        reason,
        silence: Duration::ZERO,
    }
}

fn delivered(sender: u32, conn: Conn, text: &str) -> NodeEvent {
    NodeEvent::Protocol(ChatEvent::Delivered {
        sender,
        conn: Some(conn),
        text: text.into(),
    })
}

fn is_text(event: &NodeEvent, text: &str) -> bool {
    matches!(event, NodeEvent::Protocol(ChatEvent::Delivered { text: held, .. }) if **held == *text)
}

/// Makes server 1 give up its second session with server 0, for a valid reason.
fn end_session(connections: &Connections, forward: Forward<'_>) -> CheckResult {
    let [_, conn] = connections.sessions[&(1, 0)][..] else {
        panic!("there were two sessions");
    };
    forward(&Event::Change {
        change: &Change::Reset(BOTH),
    })?;
    emit(
        forward,
        first_incarnation(1),
        down(0, conn, CloseReason::Broken),
    )
}

/// Makes server 1 come up again on its first link with server 0.
fn come_up_on_old_link(connections: &Connections, forward: Forward<'_>) -> CheckResult {
    let who = first_incarnation(1);
    let conn = connections.sessions[&(1, 0)][0];
    forward(&Event::Dialling {
        who,
        conn,
        to: RemoteId(0),
        host: Some(Host(0)),
        link: connections.dialled[&(1, conn)],
    })?;
    emit(forward, who, NodeEvent::Up { peer: 0, conn })
}

/// Makes server 1, in the middle of a run, leave its session with server 0 for the previous one,
/// and deliver `text` there: again, or for the first time if it is held back.
fn deliver_on_old_link(text: &'static str, held_back: bool) -> Alteration {
    let late = insert_events(move |connections, forward| {
        end_session(connections, forward)?;
        come_up_on_old_link(connections, forward)?;
        let old = connections.sessions[&(1, 0)][0];
        emit(forward, first_incarnation(1), delivered(0, old, text))
    });
    Box::new(move |connections, event, forward| {
        if let Event::Emitted { who, event, .. } = event
            && held_back
            && *who == first_incarnation(1)
            && is_text(event, text)
        {
            return Ok(());
        }
        late(connections, event, forward)
    })
}

/// A run, how its events are altered, and the violation that the checker must report.
struct Case {
    plan: Plan,
    alteration: Alteration,
    property: &'static str,
    text: &'static str,
    events: &'static [&'static str],
}

fn case(
    plan: Plan,
    alteration: Alteration,
    property: &'static str,
    text: &'static str,
    events: &'static [&'static str],
) -> Case {
    Case {
        plan,
        alteration,
        property,
        text,
        events,
    }
}

fn check(cases: Vec<Case>) {
    for case in cases {
        assert_eq!(
            find_violation(&case.plan, &unaltered()),
            None,
            "unaltered: {}",
            case.text
        );
        let found = find_violation(&case.plan, &case.alteration);
        let events = case.events.iter().map(|event| (*event).to_owned());
        let expected = (case.property, case.text.to_owned(), events.collect());
        assert_eq!(found, Some(expected));
    }
}

#[test]
fn wrong_reply_is_reported() {
    let get = || grid(&[(1000, A, "get\n")]);
    check(vec![
        case(
            get(),
            alter_sent("messages \n", b"messages \xff\n"),
            REPLIES,
            "server 0.0 sent a master bytes that are not UTF-8",
            &["server0 sent: messages \\n"],
        ),
        case(
            get(),
            alter_sent("messages \n", b"hello\n"),
            REPLIES,
            "server 0.0 sent a master the invalid line \"hello\"",
            &["server0 sent: messages \\n"],
        ),
        case(
            get(),
            alter_sent("messages \n", b"alive 0,1\n"),
            REPLIES,
            "server 0.0 replied \"alive 0,1\" to Get",
            &["server0 received: get\\n", "server0 sent: messages \\n"],
        ),
        case(
            get(),
            alter_sent("messages \n", b"error no\n"),
            REPLIES,
            "server 0.0 replied \"error no\" to Get",
            &["server0 received: get\\n", "server0 sent: messages \\n"],
        ),
        case(
            get(),
            alter_sent("messages \n", b"messages \nmessages \n"),
            REPLIES,
            "server 0.0 sent \"messages \" without a request",
            &["server0 sent: messages \\n"],
        ),
        case(
            get(),
            alter_sent("messages \n", b"messages \nerror no\n"),
            REPLIES,
            "server 0.0 sent \"error no\" without a request",
            &["server0 sent: messages \\n"],
        ),
        case(
            grid(&[(1000, A, "alive\n")]),
            alter_sent("alive 0,1\n", b"alive 0\n"),
            REPLIES,
            "server 0.0 replied alive 0, which contradicts the peers that it reported as up",
            &["server0 received: alive\\n", "server0 sent: alive 0,1\\n"],
        ),
        case(
            full_log(&[(2000, A, "get\n")]),
            alter_sent("messages hello\n", b"error no\n"),
            REPLIES,
            "server 0.0 replied \"error no\" to Get",
            &[
                "server0 received: get\\n",
                "server0 sent: messages hello\\n",
            ],
        ),
        case(
            get(),
            alter_sent("messages \n", b""),
            BOUNDS,
            "server 0.0 received Get at 1.000050s and has not replied",
            &["server0 received: get\\n", "plan over: the end of the plan"],
        ),
    ]);
}

/// Returns a plan in which one word fills the log, and another one does not fit.
fn full_log(lines: &[(u64, Client, &str)]) -> Plan {
    let before = [(500, A, "broadcast hello\n"), (600, A, "broadcast !\n")];
    let mut plan = grid(&[&before, lines].concat());
    plan.notes.insert("log".into(), "5".into());
    plan
}

#[test]
fn alive_reply_must_list_ascending_ids() {
    for ids in [
        "0,2", "1,0", "0,0", "0,1,1", "00,1", "0,", "", ",0", "0 1", "x", "-1",
    ] {
        let reply: &'static [u8] = format!("alive {ids}\n").leak().as_bytes();
        let said = find_violation(
            &grid(&[(1000, A, "alive\n")]),
            &alter_sent("alive 0,1\n", reply),
        );
        let text =
            format!("server 0.0 replied alive {ids:?}, which is not an ascending list of ids");
        let events = ["server0 received: alive\\n", "server0 sent: alive 0,1\\n"];
        let events = events.map(str::to_owned).to_vec();
        assert_eq!(said, Some((REPLIES, text, events)));
    }
}

#[test]
fn broadcast_is_refused_only_if_the_log_is_full() {
    let log = |bytes: u64| {
        let mut plan = grid(&[(1000, A, "broadcast hello\n")]);
        plan.notes.insert("log".into(), bytes.to_string());
        plan
    };
    assert_eq!(find_violation(&log(4), &unaltered()), None);
    let (property, text, _) =
        find_violation_by(&log(5), &log(4), &unaltered()).expect("it would fit");
    assert_eq!(property, OWN);
    assert!(
        text.starts_with("server 0.0 refused a broadcast: \"error "),
        "{text}"
    );
}

#[test]
fn sent_bytes_do_not_count_as_queued() {
    let line: &'static str = format!("broadcast {}\n", "x".repeat(1017)).leak();
    let lines: Vec<_> = (10..40).map(|n| (100 * n, A, line)).collect();
    let mut plan = grid(&lines);
    plan.notes.insert("text".into(), "1017".into());
    plan.notes.insert("high-water".into(), "2000".into());
    plan.notes.insert("lag".into(), "4103".into());
    assert_eq!(find_violation(&plan, &unaltered()), None);
    // The checker does not see what the transport took.
    let hide_sent: Alteration = Box::new(|_, event, forward| {
        if let Event::Sent { .. } = event {
            return Ok(());
        }
        forward(event)
    });
    let (property, text, _) = find_violation(&plan, &hide_sent).expect("nothing was taken");
    assert_eq!(property, WIRE_FORMAT);
    assert_eq!(
        text,
        "server 0.0 has 7168 bytes queued for a peer, more than 6144"
    );
}

#[test]
fn get_reply_with_a_wrong_log_is_reported() {
    check(vec![
        case(
            grid(&[(1000, A, "get\n")]),
            alter_sent("messages \n", b"messages ghost\n"),
            EMPTY_START,
            "server 0.0 replied to a get with 5 bytes, which differ from its log of 0 bytes at byte 0",
            &["server0 received: get\\n", "server0 sent: messages \\n"],
        ),
        case(
            grid(&[(1000, A, "broadcast hello\n"), (2000, A, "get\n")]),
            alter_sent("messages hello\n", b"messages hullo\n"),
            REPLIES,
            "server 0.0 replied to a get with 5 bytes, which differ from its log of 5 bytes at byte 1",
            &[
                "server0 received: get\\n",
                "server0 sent: messages hello\\n",
            ],
        ),
        case(
            grid(&[(1000, A, "broadcast hello\n"), (2000, A, "get\n")]),
            alter_sent("messages hello\n", b"messages he\n"),
            REPLIES,
            "server 0.0 truncated a message in the reply to a get",
            &[
                "server0 received: get\\n",
                "server0 sent: messages hello\\n",
            ],
        ),
        case(
            grid(&[(1000, A, "broadcast hello\nget\n")]),
            alter_emitted(0, |event| (!is_text(&event, "hello")).then_some(event)),
            OWN,
            "server 0.0 replied \"messages hello\" before it made the earlier broadcast of \"hello\"",
            &[
                "server0 received: broadcast hello\\nget\\n",
                "server0 sent: messages hello\\n",
            ],
        ),
        case(
            grid(&[(1000, A, "broadcast hello\n"), (2000, B, "get\n")]),
            alter_sent("messages hello\n", b"messages \n"),
            REPLIES,
            "server 0.0 replied to a get with 0 messages, but its log had 1",
            &[
                "server0 received: get\\n",
                "server0 sent: messages hello\\n",
            ],
        ),
    ]);
}

#[test]
fn get_reply_with_later_broadcasts_is_reported() {
    check(vec![case(
        grid(&[(1000, A, "get\nbroadcast hello\n")]),
        alter_sent("messages \n", b"messages hello\n"),
        REPLIES,
        "server 0.0 replied to a get with 1 messages, but the master broadcast message 1 after the get",
        &[
            "server0 received: get\\nbroadcast hello\\n",
            "server0 sent: messages \\n",
        ],
    )]);
}

#[test]
fn paused_server_need_not_reply() {
    for at in [3500, 3600] {
        let pause = [(at, Change::Pause(Host(0)))];
        let plan = grid(&[(3500, A, "get\n")]);
        assert_eq!(find_violation(&with(plan, &pause), &unaltered()), None);
    }
}

#[test]
fn wrong_watch_event_is_reported() {
    let watch = || grid(&[(1000, A, "watch\n"), (2000, C, "broadcast hello\n")]);
    check(vec![
        case(
            watch(),
            alter_sent("delivered 1 hello\n", b"delivered 0 hello\n"),
            REPLIES,
            "server 0.0 sent a watcher Delivered(0, \"hello\") instead of Some(Delivered(1, \"hello\"))",
            &["server0 sent: delivered 1 hello\\n"],
        ),
        case(
            watch(),
            alter_sent("delivered 1 hello\n", b"delivered 1 hello\nup 1\n"),
            REPLIES,
            "server 0.0 sent a watcher Up(1), which did not happen",
            &[
                "server0 sent: delivered 1 hello\\n",
                "plan over: the end of the plan",
            ],
        ),
        case(
            watch(),
            alter_sent("delivered 1 hello\n", b""),
            REPLIES,
            "server 0.0 has not sent a watcher Delivered(1, \"hello\"), which happened at 2.002239s",
            &["plan over: the end of the plan"],
        ),
        case(
            grid(&[(1000, A, "get\n")]),
            alter_sent("messages \n", b"messages \nup 1\n"),
            REPLIES,
            "server 0.0 sent a watch event to a master that does not watch",
            &["server0 sent: messages \\n"],
        ),
    ]);
}

/// It is uncertain when the client began to watch, and so what it must be told.
#[test]
fn watch_after_another_request_is_ambiguous() {
    let plan = grid(&[(1000, A, "alive\nwatch\n"), (2000, C, "broadcast hello\n")]);
    assert_eq!(find_violation(&plan, &unaltered()), None);
    let altered = || alter_sent("delivered 1 hello\n", b"delivered 0 hello\n");
    assert_eq!(find_violation(&plan, &altered()), None);
    let plan = grid(&[(1000, A, "watch\nalive\n"), (2000, C, "broadcast hello\n")]);
    assert_eq!(find_violation(&plan, &unaltered()), None);
    let (property, ..) = find_violation(&plan, &altered()).expect("it is clear here");
    assert_eq!(property, REPLIES);
}

#[test]
fn master_is_closed_only_for_a_valid_reason() {
    let closed = |reason| insert_event(move |connections| ended(connections.masters[&A], reason));
    let idle = grid(&[]);
    let watching = grid(&[(1000, A, "watch\n")]);
    let later = grid(&[(1000, A, "alive\nwatch\n")]);
    assert_eq!(find_violation(&idle, &unaltered()), None);
    for (reason, loss) in [
        (CloseReason::Finished, Some(Disconnect::Finished)),
        (CloseReason::Broken, Some(Disconnect::Broken)),
        (CloseReason::Ending, None),
    ] {
        let account = insert_events(move |connections, forward| {
            let who = first_incarnation(0);
            let conn = connections.masters[&A];
            match loss {
                Some(loss) => forward(&Event::Lost {
                    who,
                    conn,
                    link: connections.opened[&A],
                    loss,
                    cause: Cause::Closed,
                })?,
                None => emit(forward, who, NodeEvent::Ending)?,
            }
            emit(forward, who, ended(conn, reason))
        });
        assert_eq!(find_violation(&idle, &account), None, "{reason}");
    }
    for plan in [&watching, &later] {
        assert_eq!(find_violation(plan, &closed(CloseReason::FellBehind)), None);
    }
    for reason in [
        CloseReason::Finished,
        CloseReason::Broken,
        CloseReason::Ending,
        CloseReason::Crowded,
        CloseReason::FellBehind,
        CloseReason::Silent,
        CloseReason::Replaced,
        CloseReason::NoGreeting,
        CloseReason::Refused,
        CloseReason::DialTimeout,
        CloseReason::TooLong,
        CloseReason::NotUtf8,
        CloseReason::Malformed,
        CloseReason::OutsideGrid,
        CloseReason::OwnId,
        CloseReason::OtherId,
        CloseReason::ShouldNotDial,
        CloseReason::NoIdentity,
        CloseReason::Contested,
        CloseReason::Http,
        CloseReason::Tls,
        CloseReason::Full,
        CloseReason::Idle,
    ] {
        let text = format!("server 0.0 closed a master's connection: {reason}");
        let said = find_violation(&idle, &closed(reason));
        assert_eq!(said, Some((BOUNDS, text, vec!["plan change: heal".into()])));
    }
}

#[test]
fn connection_of_an_earlier_incarnation_is_reported() {
    let returned = [
        (1500, Change::Kill(Host(0), CrashMode::Fin)),
        (1600, Change::Start(Host(0))),
    ];
    let stale: Alteration = insert_events(|connections, forward| {
        let who = Incarnation {
            host: Host(0),
            number: 1,
        };
        let conn = connections.masters[&A];
        let reason = CloseReason::Finished;
        emit(forward, who, ended(conn, reason))
    });
    check(vec![case(
        with(grid(&[]), &returned),
        stale,
        BOUNDS,
        "server 0.1 emitted an event for 1.0, a connection that it never had",
        &["plan change: heal"],
    )]);
}

#[test]
fn first_start_does_not_count_as_return() {
    let returns = |changes: &[(u64, Change)]| {
        let mut plan = with(grid(&[(1000, A, "broadcast hello\n")]), changes);
        plan.events
            .retain(|event| event.at > Instant::ZERO || event.change != Change::Start(Host(1)));
        let judged = judge(server, &plan).expect("a plan for a grid");
        assert_eq!(judged.verdict.violation, None);
        judged.verdict.sometimes.get(cases::RETURN)
    };
    let start = Change::Start(Host(1));
    let kill = Change::Kill(Host(1), CrashMode::Fin);
    assert_eq!(returns(&[(1500, start.clone())]), 0);
    assert_eq!(
        returns(&[(1500, start.clone()), (1600, kill), (1700, start)]),
        1
    );
}

#[test]
fn delivery_from_a_wrong_source_is_reported() {
    check(vec![
        case(
            grid(&[]),
            insert_event(|connections| delivered(1, connections.masters[&A], "hello")),
            NO_CREATION,
            "server 0.0 delivered \"hello\" from 1.0, which never broadcast it",
            &["server1 event: peer 0 up on 0.0", "plan change: heal"],
        ),
        case(
            grid(&[(1000, C, "broadcast hello\n")]),
            alter_emitted(0, |mut event| {
                if let NodeEvent::Protocol(ChatEvent::Delivered { sender, .. }) = &mut event {
                    *sender = 0;
                }
                Some(event)
            }),
            NO_CREATION,
            "server 0.0 delivered \"hello\" from 0, which is not a peer",
            &["server0 event: delivered 1 on 0.0: hello"],
        ),
    ]);
}

#[test]
fn misplaced_delivery_is_reported() {
    let reset = [(500, Change::Reset(BOTH))];
    let returned = [
        (1500, Change::Kill(Host(0), CrashMode::Fin)),
        (1600, Change::Start(Host(0))),
        (2000, Change::Open(A, MASTERS)),
        (2500, Change::Say(A, b"broadcast new\n".into())),
    ];
    let repeated = &[
        "server0 event: peer 1 up on 0.0",
        "server0 event: delivered 0: one",
        "plan change: heal",
    ];
    check(vec![
        case(
            without_hello(grid(&[(200, C, "broadcast hello\n")])),
            alter_emitted(1, |event| {
                (!matches!(event, NodeEvent::Up { .. })).then_some(event)
            }),
            EMPTY_START,
            "server 0.0 delivered \"hello\" from 1 before their session began",
            &["server0 event: delivered 1 on 0.0: hello"],
        ),
        case(
            without_hello(with(grid(&[(2000, A, "broadcast one\n")]), &reset)),
            deliver_on_old_link("one", false),
            NO_DUPLICATION,
            "server 1.0 delivered broadcast 0 of 0.0 (\"one\") twice",
            repeated,
        ),
        case(
            without_hello(with(
                grid(&[(2000, A, "broadcast one\nbroadcast two\n")]),
                &reset,
            )),
            deliver_on_old_link("one", false),
            NO_DUPLICATION,
            "server 1.0 delivered broadcast 0 of 0.0 (\"one\") twice",
            repeated,
        ),
        case(
            without_hello(with(grid(&[(1400, A, "broadcast old\n")]), &returned)),
            deliver_on_old_link("old", true),
            INCARNATION_ORDER,
            "server 1.0 delivered \"old\" from 0.0 after messages of the later incarnation 0.1",
            &["plan change: heal"],
        ),
    ]);
}

/// Returns the same plan for servers that send no `hello`, like those of the original protocol.
fn without_hello(mut plan: Plan) -> Plan {
    plan.notes
        .insert("no-hello".to_owned(), u64::MAX.to_string());
    plan
}

#[test]
fn wrong_stream_position_is_reported() {
    let reset = [(2100, Change::Reset(BOTH))];
    let broken = || with(grid(&[(2000, A, "broadcast one\nbroadcast two\n")]), &reset);
    let altered = |change: fn(&mut u64, &mut u64)| {
        alter_emitted(1, move |mut event| {
            if let NodeEvent::StreamStarted {
                count,
                lost,
                resumed: true,
                ..
            } = &mut event
            {
                change(count, lost);
            }
            Some(event)
        })
    };
    let events: &[&str] = &[
        "server0 event: peer 1 up on 0.1",
        "server1 event: peer 0 resumes after broadcast 2 on 0.1",
    ];
    // It ends before the servers must be up for each other.
    let mut brief = Plan::new(1, 2, millis(500));
    brief.events = grid(&[]).events;
    check(vec![
        case(
            broken(),
            altered(|count, _| *count = 1),
            WIRE_FORMAT,
            "server 1.0 continues after 1 broadcasts of 0.0, 0 of them lost: expected 2",
            events,
        ),
        case(
            broken(),
            altered(|count, lost| (*count, *lost) = (3, 1)),
            FIFO,
            "server 1.0 lost 1 broadcasts that are within the last 20 bytes of 0.0",
            events,
        ),
        case(
            brief,
            alter_emitted(1, |event| {
                (!matches!(event, NodeEvent::Up { .. })).then_some(event)
            }),
            WIRE_FORMAT,
            "server 0.0 received a position in broadcasts before the session began",
            &["server0 event: peer 1 starts after broadcast 0 on 0.0"],
        ),
    ]);
}

#[test]
fn gap_without_link_faults_is_reported() {
    let planned = without_hello(grid(&[
        (1000, A, "broadcast one\n"),
        (2000, A, "broadcast two\n"),
        (2500, A, "broadcast three\n"),
    ]));
    // Server 0 sends the second text on a link that is already broken.
    let broken = with(planned.clone(), &[(1999, Change::HalfOpen(BOTH))]);
    assert_eq!(find_violation(&planned, &unaltered()), None);
    assert_eq!(find_violation(&broken, &unaltered()), None);
    let text = "server 1.0 delivered broadcast 2 of 0.0 (\"three\") too early: expected broadcast 1 (\"two\")";
    let events = [
        "server0 event: delivered 0: two",
        "server0 event: peer 1 up on 3.0",
        "server0 event: delivered 0: three",
        "server1 event: delivered 0 on 0.1: three",
    ];
    let events = events.map(str::to_owned).to_vec();
    assert_eq!(
        find_violation_by(&planned, &broken, &unaltered()),
        Some((FIFO, text.to_owned(), events))
    );
}

#[test]
fn missing_delivery_is_reported() {
    let held_back = |event| (!is_text(&event, "hello")).then_some(event);
    // This text takes a second through such a small buffer, so that bytes arrive until the end.
    let long = format!("broadcast {}\n", "x".repeat(60_000));
    let mut busy = grid(&[(3900, A, "broadcast hello\n"), (4100, A, &long)]);
    busy.net.buffer = 256;
    // The session does not wait for what was broadcast before it.
    let mut again = grid(&[
        (200, A, &long),
        (3900, A, "broadcast hello\n"),
        (4100, A, &long),
    ]);
    again.net.buffer = 256;
    let again = with(again, &[(500, Change::Reset(BOTH))]);
    check(vec![
        case(
            again,
            alter_emitted(1, held_back),
            WIRE_FORMAT,
            "server 0.0 broadcast \"hello\" at 3.900050s, which never reached 1.0, although their session lasted to the end",
            &[
                "server0 event: peer 1 up on 0.1",
                "server0 event: delivered 0: hello",
                "plan over: the end of the plan",
            ],
        ),
        case(
            busy,
            alter_emitted(1, held_back),
            WIRE_FORMAT,
            "server 0.0 broadcast \"hello\" at 3.900050s, which never reached 1.0, although their session lasted to the end",
            &[
                "server0 event: peer 1 up on 0.0",
                "server0 event: delivered 0: hello",
                "plan over: the end of the plan",
            ],
        ),
        // Too recent to be missed, but the server counted it.
        case(
            grid(&[(4900, C, "broadcast hello\n")]),
            alter_emitted(0, held_back),
            WIRE_FORMAT,
            "server 0.0 counted [0, 1, 0] broadcasts, deliveries and dropped messages, but reported [0, 0, 0]",
            &["plan over: the end of the plan"],
        ),
    ]);
}

#[test]
fn killed_server_need_not_deliver() {
    let drop_deliveries = || {
        alter_emitted(0, |event| {
            let from_a_peer = matches!(
                event,
                NodeEvent::Protocol(ChatEvent::Delivered { conn: Some(_), .. })
            );
            (!from_a_peer).then_some(event)
        })
    };
    let lines: Vec<_> = (30..50)
        .map(|n| (100 * n, C, "broadcast hello\n"))
        .collect();
    let plan = grid(&lines);
    let killed = (4990, Change::Kill(Host(0), CrashMode::Silence));
    assert_eq!(
        find_violation(&with(plan.clone(), &[killed]), &drop_deliveries()),
        None
    );
    check(vec![case(
        plan,
        drop_deliveries(),
        VALIDITY,
        "server 1.0 broadcast \"hello\" at 3.000050s, which never reached 0.0, although their session lasted to the end",
        &[
            "server1 event: peer 0 up on 0.0",
            "server1 event: delivered 1: hello",
            "plan over: the end of the plan",
        ],
    )]);
}

/// Server 1 gives up its session after a reset, and then comes up on the previous link.
#[test]
fn session_on_two_links_is_reported() {
    let back = insert_events(come_up_on_old_link);
    let alteration: Alteration = Box::new(move |connections, event, forward| {
        if let Event::Change {
            change: Change::Say(..),
        } = event
        {
            end_session(connections, forward)?;
        }
        back(connections, event, forward)
    });
    let reset = [(500, Change::Reset(BOTH))];
    check(vec![case(
        with(grid(&[(1100, A, "get\n")]), &reset),
        alteration,
        ACCURACY,
        "servers 1.0 and 0.0 could reach each other since 2.100000s, but at 3.150000s 0.0 is up on link 0 for 1.0 and 1.0 is up on link 4 for 0.0",
        &["server0 sent: ping 0\\n"],
    )]);
}

#[test]
fn repeated_text_counts_only_if_both_arrived() {
    let again = |up| {
        let broadcast = "broadcast same\n";
        let mut plan = grid(&[(1000, A, broadcast), (2000, A, broadcast)]);
        plan.events
            .retain(|event| event.change != Change::Start(Host(1)));
        plan.push(millis(up), Change::Start(Host(1)));
        let judged = judge(server, &plan).expect("a plan for a grid");
        assert_eq!(judged.verdict.violation, None);
        judged.verdict.sometimes.get(cases::SAME_TEXT)
    };
    assert_eq!([500, 1500].map(again), [1, 0]);
}

#[test]
fn impossible_up_or_down_is_reported() {
    check(vec![
        case(
            grid(&[]),
            insert_event(|connections| NodeEvent::Up {
                peer: 5,
                conn: connections.session(0, 1),
            }),
            ACCURACY,
            "server 0.0 reported server 5 as up on a link to 1.0",
            &["plan change: heal"],
        ),
        case(
            grid(&[]),
            insert_event(|connections| NodeEvent::Up {
                peer: 1,
                conn: connections.masters[&A],
            }),
            ACCURACY,
            "server 0.0 reported server 1 as up on a link to a client",
            &["plan change: heal"],
        ),
        case(
            grid(&[]),
            insert_event(|connections| NodeEvent::Up {
                peer: 1,
                conn: connections.session(0, 1),
            }),
            ACCURACY,
            "server 0.0 reported server 1 as up twice",
            &["plan change: heal"],
        ),
        case(
            grid(&[]),
            insert_event(|connections| down(1, connections.masters[&A], CloseReason::Finished)),
            ACCURACY,
            "server 0.0 reported server 1 as down, which was not up on 1.0",
            &["plan change: heal"],
        ),
    ]);
}

#[test]
fn lag_limit_of_a_mebibyte_is_never_reached() {
    let fell_behind = |lag: u64| {
        let mut plan = grid(&[]);
        plan.notes.insert("high-water".into(), "2000".into());
        plan.notes.insert("lag".into(), lag.to_string());
        let and_again = insert_events(|connections, forward| {
            let conn = connections.session(0, 1);
            emit(
                forward,
                first_incarnation(0),
                down(1, conn, CloseReason::FellBehind),
            )?;
            emit(
                forward,
                first_incarnation(0),
                NodeEvent::Up { peer: 1, conn },
            )
        });
        find_violation(&plan, &and_again).map(|(property, ..)| property)
    };
    assert_eq!(fell_behind((1 << 20) - 1), None);
    assert_eq!(fell_behind(1 << 20), Some(ACCURACY));
}

/// Server 1 is silent from 1.5 s on, and server 0 receives nothing before it reports that.
#[test]
fn alive_reply_is_judged_by_earlier_reports() {
    let silent = (1500, Change::Kill(Host(1), CrashMode::Silence));
    check(vec![case(
        with(grid(&[(1700, A, "alive\n")]), &[silent]),
        alter_sent("alive 0,1\n", b"alive 0\n"),
        REPLIES,
        "server 0.0 replied alive 0, which contradicts the peers that it reported as up",
        &["server0 received: alive\\n", "server0 sent: alive 0,1\\n"],
    )]);
}

#[test]
fn false_report_of_a_full_log_is_found() {
    check(vec![case(
        grid(&[(1000, A, "broadcast hello\n")]),
        insert_event(|_| NodeEvent::Protocol(ChatEvent::LogFull { bytes: 5 })),
        BOUNDS,
        "server 0.0 reported its log of 5 bytes as full",
        &["plan change: heal"],
    )]);
}

#[test]
fn full_log_has_no_room_for_the_longest_text() {
    let full = || insert_event(|_| NodeEvent::Protocol(ChatEvent::LogFull { bytes: 5 }));
    let log = |bytes: u64| {
        let mut plan = grid(&[(1000, A, "broadcast hello\n")]);
        plan.notes.insert("text".into(), "100".into());
        plan.notes.insert("log".into(), bytes.to_string());
        plan
    };
    assert_eq!(find_violation(&log(105), &full()), None);
    let (property, ..) = find_violation(&log(106), &full()).expect("a hundred bytes fit");
    assert_eq!(property, BOUNDS);
}

#[test]
fn greeting_timeout_without_a_fault_is_reported() {
    let closed = |reason| insert_event(move |connections| ended(connections.session(0, 1), reason));
    for reason in [CloseReason::NoGreeting, CloseReason::DialTimeout] {
        let (property, text, _) =
            find_violation(&grid(&[]), &closed(reason)).expect("nothing is wrong");
        assert_eq!(property, ACCURACY);
        let said = format!("server 0.0 closed a link to 1.0, which is up and reachable: {reason}");
        assert_eq!(text, said);
    }
    assert_eq!(
        find_violation(&grid(&[]), &closed(CloseReason::Replaced)),
        None
    );
}

#[test]
fn damaged_bytes_excuse_a_wrong_identity() {
    let wrong_identity: fn() -> Alteration = || {
        insert_events(|connections, forward| {
            let session = connections.session(0, 1);
            let master = connections.masters[&A];
            let up = |conn| NodeEvent::Up { peer: 1, conn };
            for event in [
                down(1, session, CloseReason::Broken),
                up(master),
                down(1, master, CloseReason::Finished),
                up(session),
            ] {
                emit(forward, first_incarnation(0), event)?;
            }
            Ok(())
        })
    };
    let damaged = with(grid(&[]), &[(2500, Change::Damage(BOTH, 1))]);
    // Any other fault of the link excuses the broken session, but not the identity.
    let lag = Change::Lag(BOTH, Duration::from_micros(1));
    let intact = with(grid(&[]), &[(2500, lag)]);
    for plan in [&damaged, &intact] {
        assert_eq!(find_violation(plan, &unaltered()), None);
    }
    assert_eq!(find_violation(&damaged, &wrong_identity()), None);
    let (property, text, _) =
        find_violation(&intact, &wrong_identity()).expect("nothing is damaged");
    assert_eq!(property, ACCURACY);
    assert_eq!(
        text,
        "server 0.0 reported server 1 as up on a link to a client"
    );
}

/// Both clients are paused before the same broadcast. One continues, and its broadcast may be
/// attributed to the other; then it is uncertain which of them made it.
#[test]
fn equal_broadcasts_of_paused_masters_are_ambiguous() {
    let requests = format!("{}broadcast same\nget\n", "get\n".repeat(40));
    let held_off = |lines: &[(u64, Client, &str)], first| {
        let mut plan = grid(lines);
        plan.net.buffer = 256;
        plan.notes.insert("replies".into(), "64".into());
        let stop_reading = |master, on| Change::StopReading(master, on);
        let stop_reading = [
            (900, stop_reading(A, true)),
            (900, stop_reading(B, true)),
            (2000, stop_reading(first, false)),
        ];
        with(plan, &stop_reading)
    };
    let alone = held_off(&[(1000, A, &requests)], A);
    let ambiguous = held_off(&[(1000, A, &requests), (1100, B, &requests)], A);
    let other_way = held_off(&[(1000, A, &requests), (1100, B, &requests)], B);
    assert_eq!(find_violation(&other_way, &unaltered()), None);
    let withheld = alter_sent("messages same\n", b"messages \n");
    assert_eq!(find_violation(&alone, &unaltered()), None);
    assert_eq!(find_violation(&ambiguous, &unaltered()), None);
    let (property, text, _) = find_violation(&alone, &withheld).expect("it is sure here");
    assert_eq!(property, OWN);
    assert_eq!(
        text,
        "server 0.0 replied to a get with 0 messages, but the master had already broadcast or seen message 1"
    );
    assert_eq!(find_violation(&ambiguous, &withheld), None);
}

/// As above, but the other client then continues too, and its own broadcast is made or refused.
#[test]
fn second_of_two_ambiguous_broadcasts_is_accepted() {
    let requests = format!("{}broadcast same\nget\n", "get\n".repeat(40));
    for (log, first, second) in [8, 9, 1000]
        .into_iter()
        .flat_map(|log| [(log, A, B), (log, B, A)])
    {
        let mut plan = grid(&[(1000, A, &requests), (1100, B, &requests)]);
        plan.net.buffer = 256;
        plan.notes.insert("replies".into(), "64".into());
        plan.notes.insert("log".into(), log.to_string());
        let stop_reading = [
            (900, Change::StopReading(A, true)),
            (900, Change::StopReading(B, true)),
            (2000, Change::StopReading(first, false)),
            (2500, Change::StopReading(second, false)),
        ];
        assert_eq!(
            find_violation(&with(plan, &stop_reading), &unaltered()),
            None,
            "{log} {first:?}"
        );
    }
}

#[test]
fn closing_a_client_with_unread_bytes_is_reported() {
    // Server 0 closes a client that gave no command, and has not read everything that the client
    // sent.
    let close_with_unread = |said: &'static [u8]| -> Alteration {
        Box::new(move |connections, event, forward| {
            forward(event)?;
            let client = A;
            let who = first_incarnation(0);
            let Event::Change { change } = event else {
                return Ok(());
            };
            if let Change::Say(..) = change
                && !said.is_empty()
            {
                return forward(&Event::ClientSent {
                    client,
                    link: connections.opened[&A],
                    offset: 0,
                    bytes: said,
                });
            }
            if **change == Change::Heal {
                let conn = connections.masters[&A];
                let reason = CloseReason::Crowded;
                return emit(forward, who, ended(conn, reason));
            }
            Ok(())
        })
    };
    let plan = |at| {
        let mut plan = grid(&[(at, B, "get\n")]);
        plan.notes.insert("unidentified".into(), "4".into());
        plan
    };
    assert_eq!(find_violation(&plan(2000), &close_with_unread(b"")), None);
    // The bytes may still be in flight.
    assert_eq!(
        find_violation(&plan(2999), &close_with_unread(b"get\n")),
        None
    );
    let text = "server 0.0 closed a master's connection (evicted to make room for new connections) without reading 4 bytes that had been sent by 2.000000s";
    let events = vec!["plan change: heal".to_owned()];
    assert_eq!(
        find_violation(&plan(2000), &close_with_unread(b"get\n")),
        Some((BOUNDS, text.to_owned(), events))
    );
}

#[test]
fn refused_master_is_reported() {
    let refused = |listener| {
        insert_events(move |_, forward| {
            let who = first_incarnation(0);
            let link = 99;
            forward(&Event::Refused {
                who,
                listener,
                link,
            })
        })
    };
    assert_eq!(find_violation(&grid(&[]), &refused(LINKS)), None);
    check(vec![case(
        grid(&[]),
        refused(MASTERS),
        BOUNDS,
        "server 0.0 refused a master without reading from it",
        &["plan change: heal"],
    )]);
}

/// Returns a plan in which these hosts are paused from 2.1 s to 2.9 s.
fn paused(hosts: &[u16]) -> Plan {
    let pauses = hosts.iter().flat_map(|host| {
        [
            (2100, Change::Pause(Host(*host))),
            (2900, Change::Resume(Host(*host))),
        ]
    });
    with(grid(&[]), &pauses.collect::<Vec<_>>())
}

#[test]
fn suspicion_after_a_common_pause_is_reported() {
    let suspects = || {
        insert_events(|connections, forward| {
            let conn = connections.session(0, 1);
            emit(
                forward,
                first_incarnation(0),
                down(1, conn, CloseReason::Silent),
            )?;
            emit(
                forward,
                first_incarnation(0),
                NodeEvent::Up { peer: 1, conn },
            )
        })
    };
    // If only one was paused, the other may suspect it.
    assert_eq!(find_violation(&paused(&[1]), &suspects()), None);
    let (property, text, events) = {
        assert_eq!(find_violation(&paused(&[0, 1]), &unaltered()), None);
        find_violation(&paused(&[0, 1]), &suspects()).expect("nobody was away from anybody")
    };
    assert_eq!(property, ACCURACY);
    assert_eq!(
        text,
        "server 0.0 closed its session with 1.0, which is up and reachable: silent for too long"
    );
    let events: Vec<_> = events.iter().map(String::as_str).collect();
    assert_eq!(
        events,
        ["server0 event: peer 1 up on 0.0", "plan change: heal"]
    );
}

#[test]
fn silent_peer_never_suspected_is_reported() {
    let dies = [(2200, Change::Kill(Host(1), CrashMode::Silence))];
    let plan = with(paused(&[0, 1]), &dies);
    assert_eq!(find_violation(&plan, &unaltered()), None);
    let excuses = alter_emitted(0, |event| {
        (!matches!(event, NodeEvent::Down { .. })).then_some(event)
    });
    let (property, text, _) = find_violation(&plan, &excuses).expect("it is never suspected");
    assert_eq!(property, COMPLETENESS);
    assert!(
        text.starts_with("server 0.0 received nothing from 1.0 since "),
        "{text}"
    );
}

/// Returns a plan in which server 0's log is full when server 1 starts, which then broadcasts two
/// texts.
fn missed() -> Plan {
    let mut plan = grid(&[
        (500, A, "broadcast hello\n"),
        (1500, C, "broadcast !\nbroadcast ?\n"),
    ]);
    plan.events
        .retain(|event| event.change != Change::Start(Host(1)));
    plan.push(millis(700), Change::Start(Host(1)));
    plan.push(millis(1000), Change::Open(C, MASTERS));
    plan.notes.insert("log".into(), "5".into());
    plan
}

#[test]
fn dropped_messages_are_reported_and_counted() {
    let announced = |change: fn(u64) -> u64| -> Alteration {
        Box::new(move |_, event, forward| {
            if let Event::Emitted { who, event, .. } = event
                && let NodeEvent::Protocol(ChatEvent::Gap { peer, count }) = event
            {
                let peer = *peer;
                let count = change(*count);
                return emit(
                    forward,
                    *who,
                    NodeEvent::Protocol(ChatEvent::Gap { peer, count }),
                );
            }
            forward(event)
        })
    };
    check(vec![
        case(
            missed(),
            alter_emitted(0, |event| {
                (!matches!(event, NodeEvent::Protocol(ChatEvent::Gap { .. }))).then_some(event)
            }),
            VALIDITY,
            "server 1.0 broadcast \"!\" at 1.500050s, which never reached 0.0, although their session lasted to the end",
            &[
                "server1 event: peer 0 up on 0.0",
                "server1 event: delivered 1: !",
                "plan over: the end of the plan",
            ],
        ),
        case(
            missed(),
            announced(|count| count - 1),
            VALIDITY,
            "server 1.0 broadcast \"?\" at 1.500050s, which never reached 0.0, although their session lasted to the end",
            &[
                "server1 event: peer 0 up on 0.0",
                "server1 event: delivered 1: ?",
                "plan over: the end of the plan",
            ],
        ),
        case(
            missed(),
            announced(|count| count + 1),
            WIRE_FORMAT,
            "server 0.0 counted [1, 0, 2] broadcasts, deliveries and dropped messages, but reported [1, 0, 3]",
            &["plan over: the end of the plan"],
        ),
        case(
            grid(&[]),
            insert_event(|_| NodeEvent::Protocol(ChatEvent::Gap { peer: 1, count: 1 })),
            BOUNDS,
            "server 0.0 reported 1 dropped messages of server 1, but its log is not full",
            &["plan change: heal"],
        ),
        case(
            missed(),
            insert_event(|connections| delivered(1, connections.session(0, 1), "?")),
            FIFO,
            "server 0.0 delivered \"?\" from 1.0 after dropping an earlier message from it",
            &["server1 event: peer 0 up on 0.0", "plan change: heal"],
        ),
    ]);
}

#[test]
fn replacing_a_live_link_is_reported() {
    check(vec![case(
        grid(&[]),
        insert_event(|connections| down(1, connections.session(0, 1), CloseReason::Replaced)),
        ACCURACY,
        "server 0.0 closed its session with 1.0, which is up and reachable: replaced by a newer link",
        &["server0 event: peer 1 up on 0.0", "plan change: heal"],
    )]);
}

#[test]
fn closing_an_uncontested_link_is_reported() {
    let closed = |is_up: bool| {
        insert_events(move |connections, forward| {
            let conn = connections.session(0, 1);
            let reason = CloseReason::Contested;
            if !is_up {
                forward(&Event::Change {
                    change: &Change::Reset(BOTH),
                })?;
                emit(
                    forward,
                    first_incarnation(0),
                    down(1, conn, CloseReason::Broken),
                )?;
            }
            emit(forward, first_incarnation(0), ended(conn, reason))
        })
    };
    // The link may be closed only while its peer is up on another one.
    assert_eq!(find_violation(&grid(&[]), &closed(true)), None);
    check(vec![case(
        grid(&[]),
        closed(false),
        ACCURACY,
        "server 0.0 closed a link to 1.0, which is up and reachable: the peer is up on another link",
        &["plan change: heal"],
    )]);
}

#[test]
fn command_executed_after_an_http_request_is_reported() {
    const POST: &str = "POST / HTTP/1.1\r\nHost: x\r\n\r\nbroadcast posted\ncrash\n";
    let instead = |done: fn(Forward<'_>) -> CheckResult| -> Alteration {
        Box::new(move |_, event, forward| {
            if let Event::Emitted { event, .. } = event
                && let NodeEvent::Closed {
                    reason: CloseReason::Http,
                    ..
                } = event
            {
                return done(forward);
            }
            forward(event)
        })
    };
    assert_eq!(
        find_violation(&grid(&[(1000, A, "crash\n")]), &unaltered()),
        None
    );
    for (done, property, text) in [
        (
            (|forward| {
                let sender = 0;
                let conn = None;
                let text = "posted".into();
                emit(
                    forward,
                    first_incarnation(0),
                    NodeEvent::Protocol(ChatEvent::Delivered { sender, conn, text }),
                )
            }) as fn(Forward<'_>) -> CheckResult,
            NO_CREATION,
            "server 0.0 reported a broadcast of \"posted\", which no master had requested",
        ),
        (
            |forward| {
                let who = first_incarnation(0);
                let how = Ending::Crashed;
                forward(&Event::Ended { who, how })
            },
            REPLIES,
            "server 0.0 crashed, but no master had sent `crash`",
        ),
    ] {
        let plan = grid(&[(1000, A, POST)]);
        assert_eq!(find_violation(&plan, &unaltered()), None);
        let (broke, said, _) =
            find_violation(&plan, &instead(done)).expect("it was told by a web page");
        assert_eq!((broke, &*said), (property, text));
    }
}
