//! Tests that IRC clients can reach every message, each with an id of its own, whatever the clocks
//! of its senders say.

mod world;

use chatroom_machine::Conn;
use std::collections::BTreeSet;
use world::World;

const ALL: &str = "batch server-time message-tags draft/chathistory";

/// A message that a client received.
#[derive(Debug)]
struct Message {
    time: String,
    id: String,
    text: String,
}

fn messages(lines: &[String]) -> Vec<Message> {
    let lines = lines.iter().filter(|line| line.contains(" PRIVMSG "));
    let messages = lines.map(|line| {
        let (tags, line) = line.split_once(' ').expect("it has tags");
        let tag = |key: &str| {
            let mut tags = tags[1..].split(';');
            let value = tags.find_map(|tag| tag.strip_prefix(key));
            value.expect("it has this tag").to_owned()
        };
        let text = line[1..].split_once(" :").expect("it has a text").1;
        Message {
            time: tag("time="),
            id: tag("msgid="),
            text: text.to_owned(),
        }
    });
    messages.collect()
}

/// Requests all pages of `#lobby`, the last one first.
fn pages(world: &mut World, conn: Conn, place: impl Fn(&Message) -> String) -> Vec<Message> {
    let mut all: Vec<Message> = Vec::new();
    let mut request = "LATEST #lobby * 30".to_owned();
    loop {
        let mut page = messages(&world.request(conn, &format!("CHATHISTORY {request}")));
        assert!(page.len() <= 30);
        let Some(first) = page.first() else {
            return all;
        };
        request = format!("BEFORE #lobby {} 30", place(first));
        page.append(&mut all);
        all = page;
        world.pass(300);
        world.receive("alive 0,1");
    }
}

#[test]
fn chathistory_returns_the_requested_messages() {
    let mut world = World::new();
    for second in 10..20 {
        world.receive(&format!(
            "delivered 1 2026-12-18T15:32:{second}.000Z bob tells #lobby {second}"
        ));
    }
    let ann = world.enter("ann", "batch server-time message-tags draft/chathistory");
    let mut said = |line: &str| {
        let lines = world.request(ann, &format!("CHATHISTORY {line}"));
        let text = |line: &String| line.rsplit(':').next().unwrap_or_default().to_owned();
        assert!(
            lines[0].contains(" BATCH +") && lines[lines.len() - 1].contains(" BATCH -"),
            "{lines:?}"
        );
        let texts: Vec<_> = lines[1..lines.len() - 1].iter().map(text).collect();
        texts.join(" ")
    };
    let at = |second: u32| format!("timestamp=2026-12-18T15:32:{second}.000Z");
    assert_eq!(said("LATEST #lobby * 3"), "17 18 19");
    assert_eq!(said(&format!("LATEST #lobby {} 3", at(18))), "19");
    assert_eq!(said(&format!("BEFORE #lobby {} 2", at(15))), "13 14");
    assert_eq!(said("BEFORE #lobby msgid=1797607935000-bob 2"), "13 14");
    assert_eq!(said(&format!("AFTER #lobby {} 2", at(15))), "16 17");
    assert_eq!(said(&format!("AROUND #lobby {} 3", at(15))), "14 15 16");
    assert_eq!(
        said(&format!("BETWEEN #lobby {} {} 9", at(11), at(14))),
        "12 13"
    );
    assert_eq!(
        said(&format!("BETWEEN #lobby {} {} 1", at(14), at(11))),
        "13"
    );
    let targets = said(&format!("TARGETS {} {} 9", at(11), at(30)));
    assert_eq!(targets, "19.000Z");
    for (line, code) in [
        ("LATEST #rust * 3", "INVALID_TARGET"),
        ("LATEST #lobby * x", "INVALID_PARAMS"),
        ("LATEST #lobby yesterday 3", "INVALID_PARAMS"),
        ("OLDEST #lobby * 3", "INVALID_PARAMS"),
        ("LATEST", "NEED_MORE_PARAMS"),
    ] {
        let answer = world.request(ann, &format!("CHATHISTORY {line}"));
        assert!(
            answer[0].starts_with(&format!(":irc.chatroom FAIL CHATHISTORY {code} ")),
            "{answer:?}"
        );
    }
}

#[test]
fn every_message_can_be_reached() {
    let mut history = Vec::new();
    for text in 0..100 {
        history.push(format!("delivered 0 program {text}"));
    }
    history.push("delivered 0 2026-12-18T16:32:30.000Z bob tells #lobby an hour fast".to_owned());
    history.push("delivered 0 2026-12-18T14:32:30.000Z cyd tells #lobby an hour slow".to_owned());
    let long = "x".repeat(4000);
    history.push(format!(
        "delivered 1 2026-12-18T15:32:29.000Z dee tells #lobby {long}"
    ));
    history.push("delivered 1 2026-12-18T15:32:29.000Z dee tells #lobby the same time".to_owned());
    for is_old in [true, false] {
        let mut world = if is_old {
            World::with_history(1, &history)
        } else {
            World::new()
        };
        let ann = world.enter("ann", ALL);
        if !is_old {
            history.iter().for_each(|line| world.receive(line));
            world.read(ann);
        }
        let by_id = pages(&mut world, ann, |first| format!("msgid={}", first.id));
        let by_time = pages(&mut world, ann, |first| format!("timestamp={}", first.time));
        for all in [by_id, by_time] {
            let text: String = all.iter().map(|message| message.text.as_str()).collect();
            assert!(text.starts_with("program 0program 1program 2"), "{text}");
            let end = format!("an hour fastan hour slow{long}the same time");
            assert!(text.ends_with(&end), "{text}");
            let ids: BTreeSet<_> = all.iter().map(|message| &message.id).collect();
            assert_eq!(ids.len(), all.len());
            assert!(all.is_sorted_by(|one, next| one.time < next.time));
        }
    }
}

#[test]
fn clients_of_a_restarted_gateway_miss_nothing() {
    let said = |time: &str, text: &str| {
        format!("delivered 1 2026-12-18T{time}.000Z bob tells #lobby {text}")
    };
    let mut history = vec![said("15:32:25", "one"), "delivered 1 two".to_owned()];
    let mut world = World::new();
    let ann = world.enter("ann", ALL);
    history.iter().for_each(|line| world.receive(line));
    let last = messages(&world.read(ann)).pop().expect("there are some");
    // The gateway is down while these are said, by a program and with a slow clock.
    history.push("delivered 1 three".to_owned());
    history.push(said("14:00:00", "four"));
    history.push(said("15:32:40", "five"));
    let mut world = World::with_history(60, &history);
    let ann = world.enter("ann", ALL);
    let missed = format!("CHATHISTORY AFTER #lobby timestamp={} 9", last.time);
    let missed = messages(&world.request(ann, &missed));
    let texts: Vec<_> = missed.iter().map(|message| message.text.as_str()).collect();
    assert!(texts.ends_with(&["three", "four", "five"]), "{texts:?}");
}

#[test]
fn rooms_are_listed_by_their_last_messages() {
    let mut world = World::new();
    let ann = world.sign_in("ann", ALL);
    world.request(ann, "JOIN #a,#b,#c,#d");
    for (second, room) in [(10, 'c'), (11, 'a'), (12, 'd'), (13, 'b')] {
        world.receive(&format!(
            "delivered 1 2026-12-18T15:32:{second}.000Z bob tells #{room} hi"
        ));
    }
    let at = |second: u32| format!("timestamp=2026-12-18T15:32:{second}.000Z");
    let mut targets = |from, to, limit| {
        let request = format!("CHATHISTORY TARGETS {} {} {limit}", at(from), at(to));
        let lines = world.request(ann, &request);
        let rooms = lines
            .iter()
            .filter_map(|line| line.split(" TARGETS ").nth(1));
        let rooms: Vec<_> = rooms.map(|rest| rest[..2].to_owned()).collect();
        rooms.concat()
    };
    assert_eq!(targets(10, 30, 9), "#a#d#b");
    assert_eq!(targets(10, 30, 2), "#a#d");
    assert_eq!(targets(30, 10, 2), "#d#b");
    assert_eq!(targets(13, 10, 9), "#a#d");
}

#[test]
fn long_texts_are_split_into_valid_lines() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    let text = "é".repeat(1000);
    world.receive(&format!(
        "delivered 1 2026-12-18T15:32:30.000Z bob tells #lobby {text}"
    ));
    let lines = world.read(ann);
    assert!(lines.len() > 1 && lines.iter().all(|line| line.len() <= 510));
    let texts: String = lines
        .iter()
        .map(|line| line.rsplit(':').next().expect("it has one"))
        .collect();
    assert_eq!(texts, text);
}
