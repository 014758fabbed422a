//! The program that opens the sample `agents-own`. It may follow a change of the API, but its agents
//! must keep their behaviour, their snapshots and their hashes.

use chatroom_agents::{Address, Agent, AgentType, Key, Turn};
use chatroom_machine::Duration;
use std::collections::BTreeMap;
use std::process::ExitCode;

/// How many parcels wait for each person.
#[derive(Clone, Debug, Default, Hash)]
struct Shelf(BTreeMap<String, u64>);

impl Shelf {
    fn answer(&mut self, message: &[u8]) -> String {
        match String::from_utf8_lossy(message).split_once(' ') {
            Some(("leave", name)) => {
                let count = self.0.entry(name.into()).or_default();
                *count += 1;
                format!("{name} {count}")
            }
            Some(("count", name)) => format!("{name} {}", self.0.get(name).unwrap_or(&0)),
            _ => "error expected leave NAME or count NAME".into(),
        }
    }
}

impl Agent for Shelf {
    const MESSAGES: &'static [&'static str] = &["leave NAME", "count NAME"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        turn.reply(self.answer(message));
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.0
            .iter()
            .for_each(|(name, count)| out.extend(format!("{count} {name}\n").bytes()));
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut shelf = Self::default();
        for line in str::from_utf8(snapshot).ok()?.lines() {
            let (count, name) = line.split_once(' ')?;
            shelf.0.insert(name.into(), count.parse().ok()?);
        }
        Some(shelf)
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(
            message
                .splitn(2, |byte| *byte == b' ')
                .nth(1)
                .unwrap_or_default(),
        )
    }

    fn changes(message: &[u8]) -> bool {
        !message.starts_with(b"count ")
    }
}

/// The shelf's second version, which names the unit.
#[derive(Clone, Debug, Default, Hash)]
struct LabelledShelf(Shelf);

impl From<Shelf> for LabelledShelf {
    fn from(old: Shelf) -> Self {
        Self(old)
    }
}

impl Agent for LabelledShelf {
    const MESSAGES: &'static [&'static str] = Shelf::MESSAGES;

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        turn.reply(self.0.answer(message) + " parcels");
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.0.snapshot(out);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Shelf::restore(snapshot).map(Self)
    }

    fn key(message: &[u8]) -> Key<'_> {
        Shelf::key(message)
    }
}

/// Takes parcels, now or later. Its state is those who wait for the shelf's answer.
#[derive(Clone, Debug, Default, Hash)]
struct Desk(Vec<(String, Address)>);

impl Agent for Desk {
    const MESSAGES: &'static [&'static str] =
        &["hand NAME", "later NAME 1..50", "note NAME", "waiting"];
    const ROUTES: &'static [&'static str] = &["shelf", "book"];
    const ATTRIBUTES: &'static [&'static str] = &["town"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        match (turn.port(), &*text.split(' ').collect::<Vec<_>>()) {
            ("", ["hand", name]) => {
                self.0.push((name.to_string(), turn.sender().clone()));
                turn.send("shelf", format!("leave {name}"));
            }
            ("", ["later", name, ms]) => {
                turn.wake(Duration::from_millis(ms.parse().unwrap_or(0)), *name);
                turn.reply("expected");
            }
            ("", ["note", name]) => {
                turn.send("book", format!("leave {name}"));
                turn.reply("noted");
            }
            // Never answered: the address stays in the state.
            ("", ["linger"]) => self.0.push(("-".into(), turn.sender().clone())),
            ("", ["waiting"]) => turn.reply(format!("waiting {}", self.0.len())),
            ("", _) => turn.reply("error expected hand, later, note or waiting"),
            (Turn::TIMER, [name]) => turn.send("shelf", format!("leave {name}")),
            ("shelf", [name, ..]) => {
                if let Some(at) = self.0.iter().position(|(waits, _)| waits == name) {
                    let answer = format!("{text} in {}", turn.attribute("town").unwrap_or("town"));
                    turn.answer(&self.0.remove(at).1, answer);
                }
            }
            _ => {}
        }
    }

    /// Has both forms of each address, since people store either.
    fn snapshot(&self, out: &mut Vec<u8>) {
        for (name, address) in &self.0 {
            let bytes: Vec<_> = address.to_bytes().iter().map(u8::to_string).collect();
            out.extend(format!("{name} {address} {}\n", bytes.join(",")).bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut desk = Self::default();
        for line in str::from_utf8(snapshot).ok()?.lines() {
            let mut words = line.split(' ');
            let name = words.next()?;
            let address: Address = words.next()?.parse().ok()?;
            let bytes: Option<Vec<u8>> = words
                .next()?
                .split(',')
                .map(|byte| byte.parse().ok())
                .collect();
            desk.0.push((
                name.into(),
                Address::from_bytes(&bytes?).filter(|read| *read == address)?,
            ));
        }
        Some(desk)
    }
}

fn main() -> ExitCode {
    let types = [
        AgentType::of::<Desk>("desk"),
        AgentType::of::<Shelf>("shelf"),
        AgentType::upgrading::<Shelf, LabelledShelf>("shelf-2"),
    ];
    chatroom_serve::agents::main("depot", types)
}
