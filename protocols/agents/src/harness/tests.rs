//! The harness behaves like a server, accepts right agents, and rejects wrong ones.

use super::*;
use crate::{Key, Locks};
use std::format;
use std::string::ToString;

/// An agent with the injected bug that `FAULT` selects, or none for 0.
#[derive(Clone, Debug, Default, Hash)]
struct Faulty<const FAULT: u8>(BTreeMap<String, u64>, u64);

impl<const FAULT: u8> Agent for Faulty<FAULT> {
    const MESSAGES: &'static [&'static str] = &["add NAME 1..9"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let mut words = text.split(' ').skip(1);
        let name = words.next().unwrap_or_default().to_string();
        self.1 += 1;
        let sum = self.0.entry(name).or_default();
        *sum += words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        match FAULT {
            2 => turn.reply(format!("{sum} of {}", self.1)),
            4 => turn.reply(format!("{:p}", &raw const self.1)),
            5 => turn.wake(Duration::from_millis(5), format!("{:p}", &raw const self.1)),
            6 => turn.send("nowhere", message),
            8 => turn.reply(turn.attribute("limit").unwrap_or("none").to_string()),
            _ => turn.reply(format!("{sum}")),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (name, sum) in self.0.iter().skip(usize::from(FAULT == 1)) {
            out.extend(format!("{name} {sum} ").bytes());
        }
        out.extend(self.1.to_string().bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(snapshot).ok()?;
        let words: Vec<_> = text.split(' ').collect();
        let (last, pairs) = words.split_last()?;
        let pairs = pairs.as_chunks().0.iter();
        let pairs = pairs.map(|&[name, number]| Some((name.into(), number.parse().ok()?)));
        Some(Self(pairs.collect::<Option<_>>()?, last.parse().ok()?))
    }

    fn key(message: &[u8]) -> Key<'_> {
        assert!(FAULT != 7 || message.contains(&b' '), "no second word");
        Key::One(
            message
                .split(|byte| *byte == b' ')
                .nth(1)
                .unwrap_or_default(),
        )
    }

    fn changes(_: &[u8]) -> bool {
        FAULT != 3
    }
}

#[test]
fn right_agents_pass() {
    check::<Locks>(2_000);
    check::<Faulty<0>>(2_000);
}

#[test]
#[should_panic(expected = "had another effect after the state was restored")]
fn incomplete_snapshot_is_found() {
    check::<Faulty<1>>(2_000);
}

#[test]
#[should_panic(expected = "had other answers")]
fn answer_that_depends_on_the_process_is_found() {
    check::<Faulty<4>>(1);
}

#[test]
#[should_panic(expected = "has an effect, which `changes` denies")]
fn denied_change_is_found() {
    check::<Faulty<3>>(2_000);
}

#[test]
#[should_panic(expected = "depends on more than its key")]
fn wrong_key_is_found() {
    check::<Faulty<2>>(2_000);
}

#[test]
#[should_panic(expected = "set other timers")]
fn timer_that_depends_on_the_process_is_found() {
    check::<Faulty<5>>(1);
}

#[test]
#[should_panic(expected = "route \"nowhere\", which is not among its ROUTES []")]
fn unknown_route_is_found() {
    check::<Faulty<6>>(1);
}

#[test]
#[should_panic(expected = "attribute \"limit\", which is not among its ATTRIBUTES []")]
fn undeclared_attribute_is_found() {
    check::<Faulty<8>>(1);
}

#[test]
#[should_panic(expected = "no second word")]
fn key_that_panics_on_a_short_message_is_found() {
    check::<Faulty<7>>(100);
}

/// Defines an agent whose key is a message's last byte, and whose state has a byte for each key.
/// Its snapshot lacks the byte of key 0.
macro_rules! agent {
    ($name:ident, $example:literal, |$state:pat_param, $turn:ident, $message:pat_param| $handle:expr) => {
        #[derive(Clone, Debug, Default, Hash)]
        struct $name(BTreeMap<u8, u8>);

        impl Agent for $name {
            const MESSAGES: &'static [&'static str] = &[$example];
            const ROUTES: &'static [&'static str] = &["out"];

            fn handle(&mut self, $turn: &mut Turn<'_>, $message: &[u8]) {
                let $state = &mut self.0;
                $handle;
            }

            fn snapshot(&self, out: &mut Vec<u8>) {
                out.extend(self.0.range(1..).flat_map(|(key, value)| [*key, *value]));
            }

            fn restore(snapshot: &[u8]) -> Option<Self> {
                Some(Self(
                    snapshot.chunks(2).map(|pair| (pair[0], pair[1])).collect(),
                ))
            }

            fn key(message: &[u8]) -> Key<'_> {
                Key::One(&message[message.len().saturating_sub(1)..])
            }
        }
    };
}

#[test]
fn all_timers_of_a_turn_fire_in_order_and_their_replies_go_nowhere() {
    agent!(Burst, "go", |_, turn, message| {
        if turn.port() == Turn::TIMER {
            turn.send("out", message);
            return turn.reply("unheard");
        }
        for byte in message {
            turn.wake(Duration::ZERO, [*byte]);
        }
    });
    let mut burst = Alone::<Burst>::default();
    burst.ask("cab");
    burst.wait(Duration::ZERO);
    assert_eq!(burst.sent, []);
    assert_eq!(burst.wait(Duration::from_micros(1)), [""; 0]);
    assert_eq!(
        burst
            .sent
            .iter()
            .map(|(_, message)| message[0])
            .collect::<Vec<_>>(),
        b"cab"
    );
}

#[test]
fn agent_with_keys_and_timers_passes() {
    agent!(Stamps, "NAME", |stamps, turn, message| {
        if turn.port() == Turn::TIMER {
            stamps.insert(message[0], turn.index() as u8);
        } else {
            turn.wake(Duration::from_millis(300), message);
            turn.reply(format!("{:?}", stamps.get(&message[0])));
        }
    });
    check::<Stamps>(1_000);
}

#[test]
#[should_panic(expected = "depends on more than its key")]
fn timer_that_changes_other_keys_is_found() {
    agent!(Wiper, "NAME", |seen, turn, message| {
        if turn.port() == Turn::TIMER {
            return seen.clear();
        }
        turn.wake(Duration::from_millis(300), message);
        turn.reply(format!("{:?}", seen.insert(message[0], 1)));
    });
    check::<Wiper>(1_000);
}

#[test]
#[should_panic(expected = "answers request 0 again, with \"done\"")]
fn second_reply_is_found() {
    agent!(Eager, "go", |_, turn, message| {
        if turn.port() == Turn::TIMER {
            return turn.answer(&Address::from_bytes(message).unwrap(), "done");
        }
        turn.wake(Duration::from_millis(1), turn.sender().to_bytes());
        turn.reply("started");
    });
    check::<Eager>(100);
}

#[test]
#[should_panic(expected = "at port \"out\" had another effect")]
fn unsaved_state_that_only_answers_change_is_found() {
    agent!(Caller, "go", |answers, turn, message| {
        if turn.port() == "out" {
            *answers.entry(0).or_default() += 1;
        } else {
            turn.send("out", message);
        }
    });
    check::<Caller>(200);
}

#[test]
#[should_panic(expected = "it refused all 100 messages")]
fn examples_that_are_all_refused_are_found() {
    agent!(Picky, "add <number>", |_, turn, _| turn
        .reply(r#"{"error":"expected a number"}"#));
    check::<Picky>(100);
}
