//! After a reconnection, a session shows the messages that it missed, or reports a possible gap.

use chatroom_rooms::{MAX_LINES, Name, Room, Session, Text, Time, Verb};
use proptest::prelude::*;

const fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

fn receive(session: &mut Session, now: Time, lines: &[String]) {
    for line in lines {
        session.handle_line(now, line);
    }
}

fn reconnect(session: &mut Session, now: Time, replay: &[String]) {
    session.handle_disconnected();
    session.handle_connected(now);
    receive(session, now, replay);
    session.handle_line(now, "alive 0,1");
}

fn from_ann(millis: u64, words: &str) -> String {
    format!("delivered 0 {} ann {words}", at(millis))
}

#[test]
fn replays_are_judged_as_specified() {
    let cases: Vec<serde_json::Value> =
        serde_json::from_str(include_str!("replays.json")).expect("it is JSON");
    for case in cases {
        let lines = |field: &str| -> Vec<String> {
            serde_json::from_value(case[field].clone()).expect("it is a list of lines")
        };
        let mut session = Session::default();
        reconnect(&mut session, at(1), &[]);
        assert_eq!(session.gap_since(), None, "this is the first connection");
        receive(&mut session, at(2), &lines("before"));
        reconnect(&mut session, at(9), &lines("replay"));
        let expected = (case["gap"] == true).then_some(at(2));
        assert_eq!(session.gap_since(), expected, "{}", case["name"]);
    }
}

#[test]
fn a_gap_is_reported_once_even_if_the_replay_is_interrupted() {
    let mut session = Session::default();
    reconnect(&mut session, at(1), &[from_ann(1, "joins #lobby")]);
    let restarted = [from_ann(5, "joins #lobby")];
    session.handle_disconnected();
    session.handle_connected(at(6));
    receive(&mut session, at(6), &restarted);
    reconnect(&mut session, at(7), &restarted);
    assert_eq!(session.gap_since(), Some(at(1)));
    reconnect(&mut session, at(8), &restarted);
    assert_eq!(session.gap_since(), None);
}

#[test]
fn only_the_latest_lines_are_remembered() {
    let log: Vec<_> = (0..=MAX_LINES as u64)
        .map(|millis| from_ann(millis, "joins #lobby"))
        .collect();
    for (index, expected) in [(0, Some(at(1))), (1, None)] {
        let mut session = Session::default();
        reconnect(&mut session, at(1), &log);
        reconnect(&mut session, at(2), &log[index..=index]);
        assert_eq!(session.gap_since(), expected);
    }
}

#[test]
fn joins_before_a_resent_text_are_never_repeated() {
    let mut session = Session::default();
    let ann = Name::new("ann").expect("it is valid");
    let text = Text::new("hello").expect("it is valid");
    for verb in [Verb::Joins(Room::lobby()), Verb::Tells(Room::lobby(), text)] {
        session.perform(at(100), &ann, verb).expect("there is room");
    }
    let [first, second] = [200, 300].map(|millis| {
        reconnect(&mut session, at(millis), &[]);
        let sent = str::from_utf8(session.output()).expect("it is text");
        sent.lines()
            .find(|line| line.contains(" joins "))
            .expect("ann joins")
            .to_owned()
    });
    assert_ne!(first, second);
}

proptest! {
    /// The client received the log up to `left`, and the next server has it from `begins`.
    #[test]
    fn missed_messages_are_shown_or_marked(
        kinds in prop::collection::vec(0..4, 1..20),
        left: prop::sample::Index,
        begins: prop::sample::Index,
    ) {
        let log = (0..).zip(kinds).map(|(millis, kind)| match kind {
            0 => from_ann(millis, "joins #lobby"),
            1 => from_ann(millis, "tells #lobby hello"),
            _ => format!("delivered 1 program {kind}"),
        });
        let log: Vec<_> = log.collect();
        let left = left.index(log.len() + 1);
        let begins = begins.index(log.len() + 1);
        let mut session = Session::default();
        reconnect(&mut session, at(100), &log[..left]);
        reconnect(&mut session, at(200), &log[begins..]);

        let said = log.iter().filter(|line| !line.contains(" joins ")).count();
        let is_complete = session.view().lines().count() == said;
        let overlaps = log[..left].iter().skip(begins).any(|line| line.contains(" ann "));
        prop_assert_eq!(session.gap_since().is_none(), is_complete && overlaps);
    }
}
