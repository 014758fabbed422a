//! A shop of three agents that depend on each other. docs/services/own-agent.md explains it.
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
        let message = str::from_utf8(message).unwrap_or_default();
        let answer = match *message.split(' ').collect::<Vec<_>>() {
            ["add", item, count] => match count.parse::<u32>() {
                Ok(count) => {
                    let left = self.0.entry(item.to_owned()).or_default();
                    *left = left.saturating_add(count.into());
                    format!("{left} {item}")
                }
                Err(_) => "error expected a number as COUNT".to_owned(),
            },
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
        let mut stock = Self::default();
        let mut rest = str::from_utf8(snapshot).ok()?;
        // Not line by line: an item has no space, but one from another agent may have a line feed.
        while !rest.is_empty() {
            let (item, after) = rest.split_once(' ')?;
            let (count, after) = after.split_once('\n')?;
            stock.0.insert(item.to_owned(), count.parse().ok()?);
            rest = after;
        }
        Some(stock)
    }

    fn key(message: &[u8]) -> Key<'_> {
        let mut words = message.split(|byte| *byte == b' ');
        Key::One(words.nth(1).unwrap_or_default())
    }
}

/// The agent that sells items. Its state is the queue of customers who wait for the stock agent's
/// reply, each with the item that they asked for.
#[derive(Clone, Debug, Default, Hash)]
struct Till(VecDeque<(Address, String)>);

/// Returns whether `name` is valid for the stock agent, the receipt store and the till's snapshot.
/// The till checks this first because the stock's errors name no item, so it could not tell which
/// customer an error is for.
fn is_item(name: &str) -> bool {
    let is_allowed =
        |letter: char| !(letter.is_whitespace() || letter.is_control() || letter == '%');
    (1..=64).contains(&name.chars().count()) && name.chars().all(is_allowed)
}

impl Agent for Till {
    const MESSAGES: &'static [&'static str] = &["buy ITEM"];
    const ROUTES: &'static [&'static str] = &["stock", "receipts"];
    const ATTRIBUTES: &'static [&'static str] = &["thanks"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match (turn.port(), message.split_once(' ')) {
            ("", Some(("buy", item))) if is_item(item) => {
                self.0.push_back((turn.sender().clone(), item.to_owned()));
                turn.send("stock", format!("take {item}"));
            }
            ("stock", Some((answer @ ("took" | "no"), item))) => {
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
                if let Some(customer) = customer {
                    turn.answer(&customer, answer);
                }
            }
            // Never reply to a reply, or two agents could exchange errors forever.
            ("stock" | "receipts", _) => {}
            _ => turn.reply("error expected buy ITEM, with up to 64 characters and no space or %"),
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
    // This gives the program every subcommand of `chatroom`. For the server's commands alone, use
    // `chatroom_serve::agents::main`.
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

    const ODD_ITEMS: [&str; 6] = ["", "a b", "a\nb", "\n", "a\r", "50%"];

    #[test]
    fn the_stock_restores_any_item() {
        let mut stock = Alone::<Stock>::default();
        for item in ODD_ITEMS {
            stock.tell("", &format!("add {item} 1"));
        }
        assert!(stock.ask("add tea lots")[0].starts_with("error "));
        let mut snapshot = Vec::new();
        stock.agent.snapshot(&mut snapshot);
        assert_eq!(Stock::restore(&snapshot).unwrap().0, stock.agent.0);
    }

    #[test]
    fn the_till_refuses_what_it_could_not_sell() {
        let mut till = Alone::<Till>::default();
        for item in ODD_ITEMS {
            assert!(till.ask(&format!("buy {item}"))[0].starts_with("error "));
        }
        assert_eq!(till.sent, []);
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
