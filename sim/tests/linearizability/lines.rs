//! The observer pairs requests with replies, and explains what it rejects.

use super::{Object, Operation};
use crate::toy::Toy;
use chatroom_machine::Instant;
use chatroom_sim::linearizability::{Linearizability, Reply, Request, UNDECIDED};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer, Violation};

fn in_order() -> Linearizability<Object> {
    let request = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["get", key] => Request::Operation(key.into(), Operation::Get),
        ["set", key, new] => Request::Operation(key.into(), Operation::Set(new.parse().unwrap())),
        ["quiet"] => Request::NoReply,
        _ => Request::Other,
    };
    let reply = |line: &str| match line {
        "ok" => Reply::Output(0),
        "busy" => Reply::Refused,
        "unknown" => Reply::Unknown,
        "news" => Reply::Unsolicited,
        _ => line.parse().map_or(Reply::Unreadable, Reply::Output),
    };
    Linearizability::new(Object::default(), request, reply)
}

fn by_id() -> Linearizability<Object> {
    in_order().with_ids(|line| line.split_once(' '))
}

/// Plays steps such as `0> get x` (client 0 sends), `0< ok` (it receives) and `0+` (it reconnects),
/// and then ends the run. Returns the violation, and the step at which it was reported.
fn play(checker: &mut Linearizability<Object>, script: &str) -> Option<(u64, Violation)> {
    let mut steps = (0..).zip(script.split("; ").chain(["0."]));
    steps.find_map(|(step, text)| {
        let client = Client {
            host: Host(0),
            number: text[..1].parse().unwrap(),
        };
        let line = format!("{}\n", text[2..].trim());
        let link = client.number.into();
        let bytes = line.as_bytes();
        let event = match &text[1..2] {
            ">" => Event::ClientSent {
                client,
                link,
                offset: 0,
                bytes,
            },
            "<" => Event::ClientReceived {
                client,
                link,
                offset: 0,
                bytes,
            },
            "+" => Event::ClientOpened { client, link },
            _ => Event::Over,
        };
        let context = Context::<Toy>::without_machines(Instant::ZERO, step);
        Some((step, checker.observe(&context, &event).err()?))
    })
}

#[test]
fn replies_in_order_are_accepted() {
    for script in [
        "0> set x 1; 0> get x; 0> get y; 0< ok; 0< 1; 0< 0",
        "0> set x 1; 1> get x; 0< ok; 1< 0",
        "0> quiet; 0> help; 0> get x; 0< news; 0< anything; 0< 0",
        "0> get x; 0> status; 0< status fine; 0< 0",
        "0> set x 1; 0< error timed out; 0> get x; 0< 1; 0< error idle",
        "0> set x 1; 0+; 0> get x; 0< 0; 0> get x; 0< 1",
    ] {
        assert_eq!(play(&mut in_order(), script), None, "{script}");
    }
}

#[test]
fn replies_with_ids_are_accepted() {
    for script in [
        "0> a set x 1; 0> b set x 2; 0< b ok; 0< a ok; 0> a get x; 0< a 2",
        "0> a set x 1; 0< a unknown; 0> b set x 2; 0< b ok; 0> c get x; 0< c 1",
        "0> a set x 1; 1> a get x; 1< a 0; 0< a busy",
        "0> a get x; 0> nonsense; 0> b ad; 0< error unknown; 0< error unknown; 0< a 0",
        "0> a get x; 0> status; 0< status fine; 0< a 0",
    ] {
        assert_eq!(play(&mut by_id(), script), None, "{script}");
    }
}

#[test]
fn violations_say_what_was_impossible() {
    for (script, events, text) in [
        (
            "0> a set x 1; 0< a ok; 0> b set y 2; 0< b ok; 1> c get x; 1< c 0",
            &[0, 1, 4, 5][..],
            r#"client 0/1 got "c 0" for "c get x", which is impossible after client 0/0 got "a ok" for "a set x 1""#,
        ),
        (
            "0> a set y 1; 0> b get x; 0< b 1",
            &[1, 2],
            r#"client 0/0 got "b 1" for "b get x", which no order of the requests so far explains"#,
        ),
        (
            "0> a set x 1; 0< a busy; 1> b get x; 1< b 1",
            &[0, 1, 2, 3],
            r#"client 0/1 got "b 1" for "b get x", which is impossible after client 0/0 got "a busy" for "a set x 1""#,
        ),
        (
            "0> a set x 1; 1> b get x; 1< b 1; 0< a busy",
            &[0, 1, 2, 3],
            r#"client 0/0 got "a busy" for "a set x 1", which is impossible after client 0/1 got "b 1" for "b get x""#,
        ),
        (
            "0> a set x 1; 0< a ok; 0< a ok",
            &[2],
            r#"client 0/0 got "a ok", which answers no request"#,
        ),
        (
            "0> a set x 1; 1< a ok",
            &[1],
            r#"client 0/1 got "a ok", which answers no request"#,
        ),
        (
            "0> a get x; 0< a maybe",
            &[0, 1],
            r#"client 0/0 got "a maybe" for "a get x", which the checker cannot read as a reply"#,
        ),
    ] {
        let (_, violation) = play(&mut by_id(), script).expect(script);
        assert_eq!(violation.property, "linearizability");
        assert_eq!((&*violation.text, &*violation.events), (text, events));
    }
}

#[test]
fn a_stale_read_ends_the_run_immediately() {
    let script = "0> set x 1; 0< ok; 0> get x; 0< 0; 0> get x; 0< 1";
    assert_eq!(play(&mut in_order(), script).unwrap().0, 3);
}

#[test]
fn ambiguous_ids_are_blamed_on_the_plan() {
    let (_, violation) = play(&mut by_id(), "0> a get x; 0> a get y").unwrap();
    assert_eq!(violation.property, "unique-requests");
}

#[test]
fn completed_operations_and_undecided_keys_are_counted() {
    let script = "0> set x 1; 1> get x; 0< ok; 1< 0; 0> get y; 0< 0; 0> get y; 0< busy";
    for (mut checker, undecided) in [(in_order(), 0), (in_order().with_budget(0), 1)] {
        assert_eq!(play(&mut checker, script), None);
        assert_eq!(checker.sometimes().get("operation completed"), 3);
        assert_eq!(checker.sometimes().get(UNDECIDED), undecided);
        let waiver = checker.sometimes().waivers().next();
        let cause = waiver.map(|waiver| waiver.cause.to_string());
        let expected = "the search for a linearization exceeded its budget";
        assert_eq!(cause.as_deref(), (undecided > 0).then_some(expected));
    }
}

#[test]
fn a_checker_can_be_shared_between_the_threads_of_a_sweep() {
    let checker = by_id();
    let run = || play(&mut checker.clone(), "0> a get x; 0< a 0");
    let violation = std::thread::scope(|scope| scope.spawn(run).join().unwrap());
    assert_eq!(violation, None);
}
