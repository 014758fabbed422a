//! Tests sessions on a grid whose servers crash and restart: every client sees each message once,
//! in order.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_rooms::{
    Event, LeaveReason, Line, MAX_UNDELIVERED, Message, Name, PRESENCE_TIMEOUT, Person, Room,
    Session, SessionEvent, Text, Time, Verb, View,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

const SERVERS: usize = 3;

fn name(name: &str) -> Name {
    Name::new(name).expect("it is one")
}

fn text(text: &str) -> Text {
    Text::new(text).expect("it is one")
}

fn tells(said: &str) -> Verb {
    Verb::Tells(Room::lobby(), text(said))
}

const fn at(second: u64) -> Time {
    Time::from_millis(second * 1000)
}

/// A grid that delivers at once. Holds the lines that each running server sent to its watchers.
#[derive(Default)]
struct InstantGrid {
    lines: [Option<Vec<String>>; SERVERS],
    /// How often each server has started.
    incarnations: [usize; SERVERS],
}

impl InstantGrid {
    fn send(&mut self, server: usize, line: String) {
        if let Some(lines) = &mut self.lines[server] {
            lines.push(line);
        }
    }

    fn up(&mut self, server: usize) {
        self.lines[server] = Some(Vec::new());
        self.incarnations[server] += 1;
        for other in (0..SERVERS).filter(|&other| other != server) {
            if self.lines[other].is_some() {
                self.send(other, format!("up {server}"));
                self.send(server, format!("up {other}"));
            }
        }
    }

    fn down(&mut self, server: usize) {
        self.lines[server] = None;
        (0..SERVERS).for_each(|other| self.send(other, format!("down {server}")));
    }
}

/// A person and their client.
struct Client {
    name: Name,
    session: Session,
    /// The server, and how many of its lines were handled.
    server: Option<(usize, usize)>,
    /// The incarnation of that server.
    incarnation: usize,
    seen: Vec<Line>,
}

impl Client {
    fn new(called: &str) -> Self {
        Self {
            name: name(called),
            session: Session::default(),
            server: None,
            incarnation: 0,
            seen: Vec::new(),
        }
    }

    fn perform(&mut self, now: Time, verb: Verb) {
        let name = self.name.clone();
        self.session
            .perform(now, &name, verb)
            .expect("there is room");
    }

    fn disconnect(&mut self) {
        if self.server.take().is_some() {
            self.session.handle_disconnected();
        }
    }

    /// Exchanges data with the server until the session has nothing more to send. If the client is
    /// disconnected, or its server is down or has restarted, it first connects to one that is up.
    fn sync(&mut self, now: Time, grid: &mut InstantGrid) {
        let is_up = |server: &usize| grid.lines[*server].is_some();
        let same = |server: usize| is_up(&server) && grid.incarnations[server] == self.incarnation;
        if self.server.is_some_and(|(server, _)| !same(server)) {
            self.disconnect();
        }
        if self.server.is_none() {
            let Some(server) = (0..SERVERS).find(is_up) else {
                return;
            };
            self.session.handle_connected(now);
            self.server = Some((server, 0));
            self.incarnation = grid.incarnations[server];
        }
        let Some((server, mut read)) = self.server else {
            return;
        };
        loop {
            let output = std::mem::take(self.session.output());
            for command in String::from_utf8(output).expect("it is text").lines() {
                if let Some(said) = command.strip_prefix("broadcast ") {
                    (0..SERVERS).for_each(|to| grid.send(to, format!("delivered {server} {said}")));
                } else if command == "alive" {
                    self.read_lines(now, grid, server, &mut read);
                    let alive = (0..SERVERS).filter(|server| grid.lines[*server].is_some());
                    let alive: Vec<_> = alive.map(|server| server.to_string()).collect();
                    let line = format!("alive {}", alive.join(","));
                    self.session.handle_line(now, &line);
                }
            }
            self.read_lines(now, grid, server, &mut read);
            if self.session.output().is_empty() {
                break;
            }
        }
        self.server = Some((server, read));
    }

    fn read_lines(&mut self, now: Time, grid: &InstantGrid, server: usize, read: &mut usize) {
        let told = grid.lines[server].as_ref().expect("it is up");
        told[*read..]
            .iter()
            .for_each(|line| self.session.handle_line(now, line));
        *read = told.len();
        while let Some(event) = self.session.poll() {
            if let SessionEvent::Rooms(Event::Said(line), _) = event {
                self.seen.push(line);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Say(usize),
    Program(usize),
    Up(usize),
    Down(usize),
    /// The connection breaks. The flag is whether its output still arrives.
    Break(usize, bool),
    Sync(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3usize).prop_map(Step::Say),
        1 => (0..SERVERS).prop_map(Step::Program),
        1 => (0..SERVERS).prop_map(Step::Up),
        1 => (0..SERVERS).prop_map(Step::Down),
        2 => (0..3usize, any::<bool>()).prop_map(|(who, arrived)| Step::Break(who, arrived)),
        6 => (0..3usize).prop_map(Step::Sync),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn texts_are_delivered_once_in_fifo_order(steps in prop::collection::vec(step(), 0..80)) {
        let mut grid = InstantGrid::default();
        (0..SERVERS).for_each(|server| grid.up(server));
        let mut clients = ["ann", "bob", "cyd"].map(Client::new);
        let mut said = 0;
        for client in &mut clients {
            client.perform(at(1), Verb::Joins(Room::lobby()));
            client.sync(at(1), &mut grid);
        }
        for step in steps.clone() {
            match step {
                Step::Say(who) => {
                    said += 1;
                    clients[who].perform(at(1), tells(&format!("text {said}")));
                }
                Step::Program(server) if grid.lines[server].is_some() => {
                    (0..SERVERS).for_each(|to| grid.send(to, format!("delivered {server} again")));
                }
                Step::Up(server) if grid.lines[server].is_none() => grid.up(server),
                // One server stays up, so that no text is lost with all servers that had it.
                Step::Down(server) if grid.lines.iter().flatten().count() > 1 => grid.down(server),
                Step::Break(who, arrived) => {
                    let output = std::mem::take(clients[who].session.output());
                    let server = clients[who].server.map(|(server, _)| server);
                    if let Some(server) = server.filter(|server| arrived && grid.lines[*server].is_some()) {
                        for command in String::from_utf8(output).expect("it is text").lines() {
                            if let Some(text) = command.strip_prefix("broadcast ") {
                                (0..SERVERS).for_each(|to| grid.send(to, format!("delivered {server} {text}")));
                            }
                        }
                    }
                    clients[who].disconnect();
                }
                Step::Sync(who) => clients[who].sync(at(1), &mut grid),
                Step::Program(_) | Step::Up(_) | Step::Down(_) => {}
            }
        }
        for _ in 0..3 {
            clients.iter_mut().for_each(|client| client.sync(at(1), &mut grid));
        }
        let forgot = steps.iter().any(|step| matches!(step, Step::Down(_)));
        for client in &clients {
            prop_assert_eq!(client.session.undelivered(), 0);
            let mut of: BTreeMap<&Name, Vec<usize>> = BTreeMap::new();
            for line in &client.seen {
                if let Some(name) = &line.name {
                    let number = line.text.strip_prefix("text ").and_then(|n| n.parse().ok());
                    of.entry(name).or_default().push(number.expect("it was said so"));
                }
            }
            for numbers in of.values_mut() {
                // A text that one server has forgotten may come later from another.
                prop_assert!(forgot || numbers.is_sorted());
                numbers.sort_unstable();
                prop_assert!(numbers.is_sorted_by(|a, b| a < b), "{:?}", numbers);
            }
        }
        // Each client sees its own messages, and those of all others unless a server has forgotten
        // some.
        for (who, client) in clients.iter().enumerate() {
            let own = steps.iter().filter(|step| matches!(step, Step::Say(by) if *by == who));
            let seen = client.seen.iter().filter(|line| line.name.as_ref() == Some(&client.name));
            prop_assert_eq!(seen.count(), own.count());
            let all = client.seen.iter().filter(|line| line.name.is_some());
            prop_assert!(forgot || all.count() == said);
        }
    }

    #[test]
    fn arbitrary_texts_do_not_break_a_view(texts in prop::collection::vec("(2026-12-18T15:32:30.123Z [ab] (tells|joins|leaves|becomes|quits) (#[ab]|[ab]) ?)?\\PC{0,9}", 0..40)) {
        let mut view = View::default();
        for (second, text) in (0..).zip(&texts) {
            view.handle_delivered(at(second), 1, text);
            for room in view.rooms().into_keys() {
                prop_assert!(view.people(room).next().is_some());
            }
        }
        prop_assert!(view.lines().count() <= texts.len());
    }
}

fn deliver(view: &mut View, server: u32, second: u64, what: &str) {
    let time = at(second);
    view.handle_delivered(time, server, &format!("{time} {what}"));
}

fn person(called: &str, server: u32) -> Person {
    let name = name(called);
    Person { name, server }
}

fn poll_all(view: &mut View) -> Vec<Event> {
    std::iter::from_fn(|| view.poll()).collect()
}

#[test]
fn people_leave_by_message_or_server_failure() {
    let mut view = View::default();
    let lobby = Room::lobby();
    for (server, what) in [
        (0, "ann joins #lobby"),
        (1, "ann joins #lobby"),
        (1, "bob joins #lobby"),
    ] {
        deliver(&mut view, server, 1, what);
        deliver(&mut view, server, 2, what);
    }
    let ann = person("ann", 0);
    let other = person("ann", 1);
    let bob = person("bob", 1);
    let joined = [&ann, &other, &bob].map(|who| Event::Joined(who.clone(), lobby.clone()));
    assert_eq!(poll_all(&mut view), joined);
    assert!(view.is_shared(&ann.name) && !view.is_shared(&bob.name));
    view.handle_down(1);
    let gone = [other, bob].map(|who| Event::Left(who, vec![lobby.clone()], LeaveReason::Down));
    assert_eq!(poll_all(&mut view), gone);
    deliver(&mut view, 0, 3, "ann becomes Ann");
    deliver(&mut view, 0, 4, "ann leaves #lobby time for lunch");
    let why = LeaveReason::Left(Some(text("time for lunch")));
    let events = poll_all(&mut view);
    assert_eq!(events[1], Event::Left(ann, vec![lobby], why));
    assert_eq!(view.rooms().len(), 0);
}

#[test]
fn silent_people_are_removed_after_the_timeout() {
    let mut view = View::default();
    deliver(&mut view, 0, 1, "ann joins #lobby");
    deliver(&mut view, 0, 1, "bob joins #lobby");
    deliver(&mut view, 0, 100, "bob tells #lobby hello");
    poll_all(&mut view);
    view.handle_timeout(at(1 + PRESENCE_TIMEOUT / 1000));
    let gone = Event::Left(person("ann", 0), vec![Room::lobby()], LeaveReason::Silent);
    assert_eq!(poll_all(&mut view), [gone]);
}

#[test]
fn a_replay_from_another_server_causes_no_events() {
    let mut view = View::default();
    let past = |view: &mut View, lines: &[(u32, &str)], alive: &[u32]| {
        view.begin_replay();
        for (server, what) in lines {
            match *what {
                "hello" => view.handle_delivered(at(9), *server, what),
                _ => deliver(view, *server, 1, what),
            }
        }
        view.end_replay(at(9), alive);
    };
    let told = [
        (0, "ann joins #lobby"),
        (1, "bob joins #lobby"),
        (1, "hello"),
        (1, "bob tells #lobby hi"),
    ];
    past(&mut view, &told, &[0, 1]);
    assert_eq!(poll_all(&mut view), []);
    assert_eq!(view.lines().count(), 2);
    assert_eq!(view.unread(&Room::lobby(), 1), 1);

    // Server 0 died. Ann is back on server 2. Bob, whom that server does not know yet, confirms his
    // presence.
    let told = [
        (1, "hello"),
        (1, "hello"),
        (2, "ann joins #lobby"),
        (1, "bob tells #lobby hi"),
    ];
    past(&mut view, &told, &[1, 2]);
    let events = poll_all(&mut view);
    assert!(matches!(&events[0], Event::Said(line) if line.name.is_none()));
    assert_eq!(
        events[1..],
        [Event::Became(person("ann", 0), person("ann", 2))]
    );
    deliver(&mut view, 1, 10, "bob joins #lobby");
    view.handle_timeout(at(20));
    assert_eq!(poll_all(&mut view), []);

    // Now nobody confirms their presence.
    past(&mut view, &[], &[1, 2]);
    view.handle_timeout(at(10));
    assert_eq!(poll_all(&mut view), []);
    view.handle_timeout(at(20));
    assert_eq!(poll_all(&mut view).len(), 2);
}

#[test]
fn own_people_move_to_a_server_that_has_not_noticed_the_failure() {
    let mut session = Session::default();
    let ann = name("ann");
    let lobby = Room::lobby();
    session
        .perform(at(1), &ann, Verb::Joins(lobby.clone()))
        .expect("there is room");
    let mut history: Vec<String> = Vec::new();
    for server in [0, 1] {
        session.handle_connected(at(1));
        for line in &history {
            session.handle_line(at(1), line);
        }
        // Server 0 is dead when server 1 says this.
        session.handle_line(at(1), "alive 0,1");
        let output = std::mem::take(session.output());
        let output = String::from_utf8(output).expect("it is text");
        for text in output
            .lines()
            .filter_map(|line| line.strip_prefix("broadcast "))
        {
            let line = format!("delivered {server} {text}");
            session.handle_line(at(1), &line);
            history.push(line);
        }
        session.handle_disconnected();
    }
    let people: Vec<_> = session.view().people(&lobby).cloned().collect();
    assert_eq!(people, [person("ann", 1)]);
}

#[test]
fn the_name_is_free_on_the_previous_server() {
    let mut session = Session::default();
    let ann = name("ann");
    session
        .perform(at(1), &ann, Verb::Joins(Room::lobby()))
        .expect("there is room");
    for server in [0, 1] {
        session.handle_connected(at(1));
        session.handle_line(at(1), "alive 0,1");
        let output = String::from_utf8(session.output().clone()).expect("it is text");
        let joins = output.lines().last().expect("there is a line");
        let joins = joins.strip_prefix("broadcast ").expect("it joins");
        session.handle_line(at(1), &format!("delivered {server} {joins}"));
        if server == 0 {
            // Only the connection is lost. Server 0 stays up.
            session.handle_disconnected();
        }
    }
    assert!(session.is_own(&person("ann", 0)));
    session.handle_line(at(5), "alive 0,1");
    session.handle_timeout(at(5));
    assert!(session.is_own(&person("ann", 1)));
    assert!(!session.is_own(&person("ann", 0)));
}

#[test]
fn people_stay_if_the_next_server_has_no_history() {
    let mut session = Session::default();
    let connect = |session: &mut Session, second, alive| {
        session.handle_connected(at(second));
        session.handle_line(at(second), "error watch takes no argument");
        session.handle_line(at(second), alive);
    };
    connect(&mut session, 1, "alive 0,1,2");
    for (server, who) in [(0, "ann"), (1, "bob")] {
        let joins = format!("delivered {server} {} {who} joins #lobby", at(1));
        session.handle_line(at(1), &joins);
    }
    connect(&mut session, 2, "alive 1,2");
    for second in 3..8 {
        session.handle_line(at(second), "alive 1,2");
        session.handle_timeout(at(second));
    }
    let people: Vec<_> = session.view().people(&Room::lobby()).cloned().collect();
    assert_eq!(people, [person("bob", 1)]);
}

#[test]
fn people_quit_after_their_last_text() {
    let mut session = Session::default();
    for verb in [Verb::Joins(Room::lobby()), tells("bye"), Verb::Quits(None)] {
        session
            .perform(at(1), &name("ann"), verb)
            .expect("there is room");
    }
    session.handle_connected(at(1));
    session.output().clear();
    session.handle_line(at(1), "alive 0");
    let sent = String::from_utf8(session.output().clone()).expect("it is text");
    let verbs: Vec<_> = sent
        .lines()
        .filter_map(|line| line.split(' ').nth(3))
        .collect();
    assert_eq!(verbs, ["tells", "quits"]);
}

#[test]
fn history_from_an_unresponsive_server_is_ignored() {
    let mut session = Session::default();
    session.handle_connected(at(1));
    session.handle_timeout(at(3));
    assert_eq!(session.poll(), Some(SessionEvent::Unresponsive));
    session.handle_line(
        at(3),
        "delivered 1 1970-01-01T00:00:01.000Z bob joins #lobby",
    );
    assert_eq!(session.poll(), None);
}

#[test]
fn texts_that_only_a_dead_server_delivered_are_sent_again() {
    let mut session = Session::default();
    session.handle_connected(at(1));
    session.handle_line(at(1), "alive 0,1");
    session
        .perform(at(1), &name("ann"), tells("one"))
        .expect("there is room");
    let text = "1970-01-01T00:00:01.000Z ann tells #lobby one";
    session.handle_line(at(1), &format!("delivered 0 {text}"));
    assert_eq!(session.undelivered(), 0);
    session.handle_disconnected();
    session.handle_connected(at(2));
    session.output().clear();
    session.handle_line(at(2), "alive 1");
    assert_eq!(session.output(), format!("broadcast {text}\n").as_bytes());
}

#[test]
fn texts_that_are_sent_again_are_bounded() {
    let mut session = Session::default();
    let mut history: Vec<String> = Vec::new();
    for _ in 0..4 {
        session.handle_connected(at(1));
        for line in &history {
            session.handle_line(at(1), line);
        }
        while session.perform(at(1), &name("ann"), tells("hi")).is_ok() {}
        session.handle_line(at(1), "alive 0");
        // The server delivers all of them, but the connection ends before the client sees that.
        let output = std::mem::take(session.output());
        let output = String::from_utf8(output).expect("it is text");
        let texts = output
            .lines()
            .filter_map(|line| line.strip_prefix("broadcast "));
        history.extend(texts.map(|text| format!("delivered 0 {text}")));
        session.handle_disconnected();
    }
    assert!(session.undelivered() <= 2 * MAX_UNDELIVERED);
}

#[test]
fn refused_messages_are_reported_and_not_resent() {
    let mut session = Session::default();
    session.handle_connected(at(1));
    session.handle_line(at(1), "alive 0");
    let ann = name("ann");
    session
        .perform(at(1), &ann, tells("one"))
        .expect("there is room");
    session
        .perform(at(1), &ann, tells("two"))
        .expect("there is room");
    let sent = String::from_utf8(session.output().clone()).expect("it is text");
    assert!(sent.ends_with(
        "broadcast 1970-01-01T00:00:01.000Z ann tells #lobby one\n\
         broadcast 1970-01-01T00:00:01.001Z ann tells #lobby two\n"
    ));
    session.handle_line(at(1), "codes");
    session.handle_line(at(1), "error full the log is full: 9 bytes");
    assert_eq!(session.poll(), Some(SessionEvent::Ready));
    let Some(SessionEvent::Refused(message, why)) = session.poll() else {
        panic!("it was refused");
    };
    assert_eq!(
        (message.verb, &why[..]),
        (tells("one"), "the log is full: 9 bytes")
    );
    session.handle_line(
        at(1),
        "delivered 0 1970-01-01T00:00:01.001Z ann tells #lobby two",
    );
    assert!(matches!(
        session.poll(),
        Some(SessionEvent::Rooms(Event::Said(_), true))
    ));
    assert_eq!(session.undelivered(), 0);
}

/// What may still be delivered is kept, and everything else is reported.
#[test]
fn code_of_an_error_decides_whether_a_message_is_kept() {
    for (code, is_kept) in [
        ("invalid", false),
        ("too-long", false),
        ("forbidden", false),
        ("full", false),
        ("unavailable", true),
        ("uncertain", true),
        ("rejected", false),
    ] {
        let mut session = Session::default();
        session.handle_connected(at(1));
        assert!(session.output().ends_with(b"codes\n"));
        session.handle_line(at(1), "alive 0");
        session.handle_line(at(1), "codes");
        assert_eq!(session.poll(), Some(SessionEvent::Ready));
        let said = session.perform(at(1), &name("ann"), tells("one"));
        said.expect("there is room");
        session.handle_line(at(1), &format!("error {code} no, a text of 9 bytes"));
        assert_eq!(session.undelivered(), usize::from(is_kept), "{code}");
        let why = match session.poll() {
            Some(SessionEvent::Refused(_, why)) => Some(why),
            _ => None,
        };
        let wanted = (!is_kept).then_some("no, a text of 9 bytes");
        assert_eq!(why.as_deref(), wanted, "{code}");
    }
}

#[test]
fn presence_is_announced_periodically_and_to_restarted_servers() {
    let mut session = Session::default();
    session.handle_connected(at(1));
    session
        .perform(at(1), &name("ann"), Verb::Joins(Room::lobby()))
        .expect("there is room");
    session.handle_line(at(1), "alive 0");
    let mut announced = |second: u64, line: &str| {
        session.output().clear();
        session.handle_line(at(second), line);
        while session
            .next_timeout()
            .is_some_and(|due| due <= at(second + 1))
        {
            session.handle_timeout(at(second + 1));
        }
        let sent = String::from_utf8(session.output().clone()).expect("it is text");
        let texts = sent
            .lines()
            .filter_map(|line| line.strip_prefix("broadcast "));
        texts.filter(|text| Message::parse(text).is_some()).count()
    };
    assert_eq!(announced(2, "up 1"), 1);
    assert_eq!(announced(3, "gap 1 1"), 0);
    assert_eq!(announced(700, "gap 1 1"), 1);
}

#[test]
fn people_stay_when_another_client_with_their_name_quits() {
    let mut session = Session::default();
    let ann = name("ann");
    let lobby = Room::lobby();
    session.handle_connected(at(1));
    session.handle_line(at(1), "alive 0");
    session
        .perform(at(1), &ann, Verb::Joins(lobby.clone()))
        .expect("there is room");
    for line in [
        "delivered 0 1970-01-01T00:00:01.000Z ann joins #lobby",
        "delivered 0 1970-01-01T00:00:02.000Z ann quits",
    ] {
        session.handle_line(at(2), line);
    }
    session.output().clear();
    session.handle_timeout(at(3));
    let sent = String::from_utf8(session.output().clone()).expect("it is text");
    assert!(sent.contains(" ann joins #lobby\n"), "{sent}");

    // Those who leave by themselves are not announced again.
    session.handle_line(at(3), &format!("delivered 0 {} ann joins #lobby", at(3)));
    session
        .perform(at(4), &ann, Verb::Leaves(lobby, None))
        .expect("there is room");
    session.handle_line(at(4), &format!("delivered 0 {} ann leaves #lobby", at(4)));
    session.output().clear();
    session.handle_timeout(at(5));
    assert_eq!(session.output(), b"alive\n");
}

#[test]
fn nobody_leaves_while_the_client_is_asleep() {
    let mut session = Session::default();
    let joins = |second| format!("delivered 0 {} bob joins #lobby", at(second));
    session.handle_connected(at(1));
    session.handle_line(at(1), &joins(1));
    session.handle_line(at(1), "alive 0");
    assert_eq!(session.poll(), Some(SessionEvent::Ready));
    session.handle_timeout(at(3600));
    assert_eq!(session.poll(), Some(SessionEvent::Unresponsive));
    assert_eq!(session.next_timeout(), None);
    session.handle_connected(at(3600));
    session.handle_line(at(3600), &joins(3000));
    session.handle_line(at(3600), "alive 0");
    session.handle_timeout(at(3601));
    assert_eq!(session.poll(), Some(SessionEvent::Ready));
    assert_eq!(session.poll(), None);
}

#[test]
fn timeouts_continue_after_the_clock_was_set_back() {
    let mut session = Session::default();
    let ann = name("ann");
    session
        .perform(at(9000), &ann, Verb::Joins(Room::lobby()))
        .expect("there is room");
    session.handle_connected(at(9000));
    session.handle_line(at(9000), "alive 0");
    session.handle_timeout(at(1000));
    session.output().clear();
    // They are announced again in time.
    session.handle_line(at(1601), "alive 0");
    session.handle_timeout(at(1601));
    let sent = String::from_utf8(session.output().clone()).expect("it is text");
    assert!(sent.contains(" ann joins #lobby\n"), "{sent}");
    // The server is still watched.
    session.handle_timeout(at(1000));
    session.handle_timeout(at(1002));
    let mut events = std::iter::from_fn(|| session.poll());
    assert!(events.any(|event| event == SessionEvent::Unresponsive));
}

#[test]
fn an_unresponsive_server_is_reported() {
    let mut session = Session::default();
    session.handle_connected(at(1));
    session.handle_line(at(1), "alive 0");
    assert_eq!(session.poll(), Some(SessionEvent::Ready));
    session.output().clear();
    session.handle_timeout(at(2));
    assert_eq!(session.output(), b"alive\n");
    session.handle_line(at(2), "alive 0");
    session.handle_timeout(at(3));
    assert_eq!(session.poll(), None);
    session.handle_timeout(at(4));
    assert_eq!(session.poll(), Some(SessionEvent::Unresponsive));
    assert!(!session.is_ready());
}

#[test]
fn distant_servers_get_the_time_they_need() {
    const ROUND_TRIP: u64 = 1800;
    let mut session = Session::default();
    let mut now = at(1);
    let mut connections = 0;
    let mut sent = 0;
    let mut replies = Vec::new();
    session.handle_connected(now);
    for _ in 0..3000 {
        now = now.after(10);
        session.handle_timeout(now);
        let output = std::mem::take(session.output());
        let requests = String::from_utf8(output).expect("it is text");
        for _ in requests.lines().filter(|line| *line == "alive") {
            replies.push(now.after(ROUND_TRIP));
        }
        while replies.first().is_some_and(|due| *due <= now) {
            replies.remove(0);
            session.handle_line(now, "alive 0");
        }
        while let Some(event) = session.poll() {
            if event == SessionEvent::Unresponsive {
                connections += 1;
                replies.clear();
                session.handle_connected(now);
            }
        }
        sent += usize::from(session.is_ready());
    }
    assert_eq!(connections, 1, "only the first time is too short");
    assert!(sent > 2500, "{sent}");
    // A server that is dead is noticed, though later.
    session.handle_timeout(now.after(10_000));
    assert_eq!(session.poll(), Some(SessionEvent::Unresponsive));
}

#[test]
fn people_join_before_their_first_text() {
    let mut session = Session::default();
    for verb in [Verb::Joins(Room::lobby()), tells("one"), tells("two")] {
        session
            .perform(at(1), &name("ann"), verb)
            .expect("there is room");
    }
    session.handle_connected(at(3));
    session.handle_line(at(4), "alive 0");
    let sent = String::from_utf8(session.output().clone()).expect("it is text");
    let texts = sent
        .lines()
        .filter_map(|line| line.strip_prefix("broadcast "));
    let messages: Vec<_> = texts.filter_map(Message::parse).collect();
    assert!(matches!(messages[0].verb, Verb::Joins(_)));
    assert_eq!(messages.len(), 3);
    assert!(messages.is_sorted_by(|one, next| one.time < next.time));
}
