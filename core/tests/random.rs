//! A protocol's random numbers are reproducible, and differ wherever two protocols run.

use crate::durable::Server;
use chatroom_core::{
    CloseReason, Config, Context, Limits, NoEvent, Protocol, Receipt, ServiceList, Services,
};
use chatroom_machine::{Conn, Duration};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Answers `any` and `LOW HIGH` with a random number.
#[derive(Clone, Debug, Hash)]
struct Dice;

impl Protocol for Dice {
    const WORD: &'static str = "dice";
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = &'a str;

    fn new(_: &Config) -> Self {
        Self
    }

    fn longest_command(_: &Limits) -> usize {
        64
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        _: &[u8],
    ) -> Result<Receipt, CloseReason> {
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, command: &str) {
        let bound = |text: &str| text.parse().expect("a number");
        let number = match command.split_once(' ') {
            Some((low, high)) => cx.random_between(bound(low), bound(high)),
            None if command == "crash" => return cx.crash(),
            None => cx.random(),
        };
        cx.reply(client, format!("{number}\n").as_bytes());
    }
}

fn draw<P: Protocol>(server: &mut Server<P>, requests: &str) -> Vec<u64> {
    let client = server.client();
    server.input(client, requests);
    let replies = server.take(client);
    let numbers = replies.lines().map(|line| line.parse().expect("a number"));
    numbers.collect()
}

#[test]
fn seed_id_and_incarnation_select_the_stream() {
    let values = [0, 1, 2, 1 << 32];
    let mut seen = BTreeSet::new();
    for seed in values {
        for incarnation in values {
            for id in 0..2 {
                let [first, second] = [(); 2].map(|()| {
                    let mut server = Server::<Dice>::with(|config| {
                        config.seed = seed;
                        config.incarnation = incarnation;
                        config.id = id;
                    });
                    draw(&mut server, &"any\n".repeat(8))
                });
                assert_eq!(first, second);
                seen.extend(first);
            }
        }
    }
    assert_eq!(seen.len(), values.len() * values.len() * 2 * 8);
}

#[test]
fn each_service_and_restart_has_its_own_stream() {
    let services = ServiceList::new().with::<Dice>("a", ());
    let services = services.with::<Dice>("b", ());
    let mut server = Server::<Services>::with(|config| config.protocol = services);
    let mut seen = BTreeSet::new();
    seen.extend(draw(&mut server, "service a\nany\nany\n"));
    seen.extend(draw(&mut server, "service b\nany\nany\n"));
    draw(&mut server, "service b\ncrash\n");
    server.wait(Duration::from_millis(1000));
    seen.extend(draw(&mut server, "service b\nany\nany\n"));
    assert_eq!(seen.len(), 6);
}

#[test]
fn both_bounds_are_inclusive() {
    let numbers = draw(&mut Server::<Dice>::new(), &"5 7\n".repeat(100));
    let seen: BTreeSet<_> = numbers.into_iter().collect();
    assert_eq!(seen, BTreeSet::from([5, 6, 7]));
}

#[test]
#[should_panic(expected = "a random number from 7 to 5")]
fn swapped_bounds_panic() {
    draw(&mut Server::<Dice>::new(), "7 5\n");
}

fn bound() -> impl Strategy<Value = u64> {
    prop_oneof![0..3u64, u64::MAX - 2..=u64::MAX, any::<u64>()]
}

proptest! {
    #[test]
    fn numbers_are_within_their_bounds(first in bound(), second in bound()) {
        let range = first.min(second)..=first.max(second);
        let request = format!("{} {}\n", range.start(), range.end());
        let numbers = draw(&mut Server::<Dice>::new(), &request.repeat(4));
        prop_assert_eq!(numbers.iter().filter(|number| range.contains(number)).count(), 4);
    }
}
