//! A shop of three agents that depend on each other. docs/COMPOSING.md explains it.
//!
//!     cargo run --example shop serve 0 --grid examples/shop/shop.toml

use chatroom_agents::{Address, Agent, AgentType, Key, Turn};
use std::collections::{BTreeMap, VecDeque};
use std::process::ExitCode;

/// How many of each item there are.
#[derive(Clone, Debug, Default, Hash)]
struct Stock(BTreeMap<String, u64>);

impl Agent for Stock {
    const MESSAGES: &'static [&'static str] = &["add ITEM 1..9", "take ITEM"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        let answer = match *message.split(' ').collect::<Vec<_>>() {
            ["add", item, count] => {
                let left = self.0.entry(item.to_owned()).or_default();
                *left += count.parse::<u32>().map_or(0, u64::from);
                format!("{left} {item}")
            }
            ["take", item] => match self.0.get_mut(item) {
                Some(left) if *left > 0 => {
                    *left -= 1;
                    format!("took {item}")
                }
                _ => format!("no {item}"),
            },
            _ => "error expected add ITEM COUNT or take ITEM".to_owned(),
        };
        turn.reply(answer);
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (item, count) in &self.0 {
            out.extend(format!("{item} {count}\n").bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let lines = std::str::from_utf8(snapshot).ok()?.lines();
        let items = lines.map(|line| {
            let (item, count) = line.split_once(' ')?;
            Some((item.to_owned(), count.parse().ok()?))
        });
        Some(Self(items.collect::<Option<_>>()?))
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(message.split(|it| *it == b' ').nth(1).unwrap_or_default())
    }
}

/// Customers that wait until the stock has answered, each with an item.
#[derive(Clone, Debug, Default, Hash)]
struct Till(VecDeque<(Address, String)>);

impl Agent for Till {
    const MESSAGES: &'static [&'static str] = &["buy ITEM"];
    const ROUTES: &'static [&'static str] = &["stock", "receipts"];
    const ATTRIBUTES: &'static [&'static str] = &["thanks"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match (turn.port(), message.split_once(' ')) {
            ("", Some(("buy", item))) => {
                self.0.push_back((turn.sender().clone(), item.to_owned()));
                turn.send("stock", format!("take {item}"));
            }
            ("stock", Some((answer, item))) => {
                let Some(first) = self.0.iter().position(|(_, wanted)| wanted == item) else {
                    return;
                };
                let customer = self.0.remove(first).map(|(customer, _)| customer);
                let answer = match answer {
                    "took" => {
                        let number = turn.index();
                        turn.send("receipts", format!("put {number} {item}"));
                        let thanks = turn.attribute("thanks").unwrap_or("thank you");
                        format!("receipt {number}: {item}, {thanks}")
                    }
                    _ => format!("no {item} left"),
                };
                customer.iter().for_each(|it| turn.answer(it, &*answer));
            }
            // The store has filed a receipt.
            ("receipts", _) => {}
            _ => turn.reply("error expected buy ITEM"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (customer, item) in &self.0 {
            out.extend(format!("{customer} {item}\n").bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let lines = std::str::from_utf8(snapshot).ok()?.lines();
        let customers = lines.map(|line| {
            let (customer, item) = line.split_once(' ')?;
            Some((customer.parse().ok()?, item.to_owned()))
        });
        Some(Self(customers.collect::<Option<_>>()?))
    }
}

fn main() -> ExitCode {
    let types = [
        AgentType::of::<Till>("till"),
        AgentType::of::<Stock>("stock"),
    ];
    // All commands of `chatroom`. `chatroom_serve::agents::main` has only those of a server.
    chatroom::main_with("shop", types)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::harness::{Alone, check};

    #[test]
    fn agents_are_deterministic() {
        check::<Stock>(1_000);
        check::<Till>(1_000);
    }

    #[test]
    fn the_till_waits_for_the_stock() {
        let mut till = Alone::<Till>::default();
        assert!(till.ask("buy tea").is_empty());
        assert_eq!(till.sent, [("stock".to_owned(), b"take tea".to_vec())]);
        assert_eq!(
            till.tell("stock", "took tea"),
            ["receipt 1: tea, thank you"]
        );
    }
}
