//! The agents (replicated state machines) that only the simulator's scenarios use.

use chatroom_agents::{Address, Agent, Key, Turn};
use chatroom_machine::Duration;
use std::collections::VecDeque;

/// Makes payments of up to `LIMIT`, and tells the [`Bank`]. Two values of `LIMIT` stand for two
/// releases of the handler that behave differently.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Wallet<const LIMIT: u64>(Bank);

/// Lists the payments that it has received.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Bank(Vec<u8>);

/// An agent that builds locks from a store's leases. A plan's clients can't do that themselves,
/// since their requests are fixed before the store chooses a lease id.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Broker {
    /// For each reply that the store owes: the client, and the name of its lock or else its lease.
    waiting: VecDeque<(Address, String)>,
}

/// Counts how often each key was added. It answers at once, later, or not at all.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Tally(Vec<String>);

impl Agent for Tally {
    const MESSAGES: &'static [&'static str] = &[
        "add NAME",
        "add-slowly NAME",
        "add-silently NAME",
        "tally NAME",
    ];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let (verb, key) = text.split_once(' ').unwrap_or_default();
        if turn.port() == Turn::TIMER {
            let client = verb.parse().expect("it was printed");
            let reply = key;
            return turn.answer(&client, reply);
        }
        if verb.starts_with("add") {
            self.0.push(key.into());
        }
        let count = self.0.iter().filter(|added| *added == key).count();
        let reply = format!("tally {key} {count}");
        match verb {
            "add-silently" => {}
            "add-slowly" => turn.wake(
                Duration::from_millis(200),
                format!("{} {reply}", turn.sender()),
            ),
            _ => turn.reply(reply),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(self.0.join("\n").bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(
            str::from_utf8(snapshot)
                .ok()?
                .lines()
                .map(String::from)
                .collect(),
        ))
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(
            message
                .split(|byte| *byte == b' ')
                .nth(1)
                .unwrap_or_default(),
        )
    }
}

impl<const LIMIT: u64> Agent for Wallet<LIMIT> {
    const MESSAGES: &'static [&'static str] = &["pay ID 1..600", "payments"];
    const ROUTES: &'static [&'static str] = &["bank"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        match *String::from_utf8_lossy(message)
            .split(' ')
            .collect::<Vec<_>>()
        {
            ["pay", id, amount] if amount.parse().is_ok_and(|amount: u64| amount <= LIMIT) => {
                let credit = format!("credit {id}");
                self.0.handle(turn, credit.as_bytes());
                turn.send("bank", credit);
                turn.reply(format!("paid {id}"));
            }
            ["pay", id, _] => turn.reply(format!("refused {id}")),
            _ => self.0.handle(turn, message),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.0.snapshot(out);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Bank::restore(snapshot).map(Self)
    }
}

impl Agent for Bank {
    const MESSAGES: &'static [&'static str] = &["credit ID", "payments"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        match message.strip_prefix(b"credit") {
            Some(id) => self.0.extend(id),
            None => turn.reply([b"payments", &*self.0].concat()),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(&self.0);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(snapshot.into()))
    }
}

impl Agent for Broker {
    const MESSAGES: &'static [&'static str] = &["lock NAME 100..2000"];
    const ROUTES: &'static [&'static str] = &["store"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let words: Vec<_> = text.split(' ').collect();
        if turn.port() != "store" {
            let ["lock", name, millis] = *words else {
                return turn.reply("error expected lock NAME MILLISECONDS");
            };
            self.waiting.push_back((turn.sender().clone(), name.into()));
            return turn.send("store", format!("lease {millis}"));
        }
        match (&*words, self.waiting.pop_front()) {
            (["lease", lease], Some((client, name))) => {
                turn.send(
                    "store",
                    format!("txn absent {name} hold {lease} {name} taken"),
                );
                self.waiting.push_back((client, (*lease).into()));
            }
            (["ok"], Some((client, lease))) => turn.answer(&client, format!("token {lease}")),
            (["differs"], Some((client, _))) => turn.answer(&client, "held"),
            (_, Some((client, _))) => turn.answer(&client, "error expired before it was used"),
            (_, None) => {}
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (client, word) in &self.waiting {
            out.extend(format!("{client} {word}\n").bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let waiting = std::str::from_utf8(snapshot).ok()?.lines().map(|line| {
            let (client, word) = line.split_once(' ')?;
            Some((client.parse().ok()?, word.into()))
        });
        Some(Self {
            waiting: waiting.collect::<Option<_>>()?,
        })
    }
}
