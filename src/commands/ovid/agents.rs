//! The agent types of GoOvid. An agent addresses others by virtual ids, which the routes in the
//! configuration map to actual agents.

use chatroom_agents::{Address, Agent, AgentType, Machine, Turn};
use chatroom_paxos::KeyValue;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;
use std::marker::PhantomData;

/// The memory for lines that a terminal has not printed yet, in bytes. Beyond it the oldest lines
/// are dropped, and the terminal prints how many.
const MAX_UNREAD_BYTES: usize = 64 << 20;
/// How many readers may wait for a line. Beyond that the oldest is dropped.
const MAX_READERS: usize = 1_000;

/// The types whose state is stored if they have the attribute `log`.
pub(super) const REPLICA_TYPES: [&str; 2] = ["kvs_replica", "paxos_replica"];

/// All types. Boxes identify an agent by its id and the name of its type, so these names can't
/// change.
pub(super) fn types() -> Vec<AgentType> {
    [
        AgentType::of::<Terminal<Chat>>("chat"),
        AgentType::of::<Terminal<StoreTerminal>>("kvs_tty"),
        AgentType::of::<StoreClient>("kvs_client"),
        AgentType::of::<StoreReplica>("kvs_replica"),
        AgentType::of::<Terminal<PaxosClient>>("paxos_client"),
        AgentType::of::<PaxosReplica>("paxos_replica"),
        AgentType::of::<Terminal<Controller>>("controller"),
        AgentType::of::<Dummy>("dummy"),
    ]
    .into()
}

/// Returns the ids in an attribute that is a list.
fn ids(turn: &Turn<'_>, attribute: &str) -> Vec<String> {
    let list = turn.attribute(attribute).unwrap_or_default().split(',');
    list.filter(|id| !id.is_empty()).map(Into::into).collect()
}

/// What an agent does with a line that is typed at its terminal.
pub(super) trait Typed: Clone + Debug + Default + Hash + Send + Sync + 'static {
    const ROUTES: &'static [&'static str];
    const ATTRIBUTES: &'static [&'static str];
    /// Whether a [`Controller`] may type at this terminal. Other terminals show every message from
    /// an agent, even one that begins with `type`.
    const IS_CONTROLLED: bool = false;

    /// Handles a typed line.
    ///
    /// # Errors
    /// The line is malformed. The error describes the expected form.
    fn handle(turn: &mut Turn<'_>, line: &str) -> Result<(), &'static str>;
}

/// The lines that a terminal has yet to print.
#[derive(Clone, Debug, Default, Hash, serde::Serialize, serde::Deserialize)]
struct Unread {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of lines that were dropped before the first of `lines`.
    dropped: u64,
}

impl Unread {
    fn push(&mut self, line: String) {
        self.bytes += size_of::<String>() + line.len();
        self.lines.push_back(line);
        while self.bytes > MAX_UNREAD_BYTES && self.pop_line().is_some() {
            self.dropped += 1;
        }
    }

    fn pop(&mut self) -> Option<String> {
        match std::mem::take(&mut self.dropped) {
            0 => self.pop_line(),
            count => Some(format!(
                "error {count} lines were dropped: a terminal keeps {} MiB of unread output",
                MAX_UNREAD_BYTES >> 20
            )),
        }
    }

    fn pop_line(&mut self) -> Option<String> {
        let line = self.lines.pop_front()?;
        self.bytes -= size_of::<String>() + line.len();
        Some(line)
    }
}

/// An agent with a terminal, which shows what other agents send.
///
/// Its terminal is a client, and sends `type LINE`, which is answered with `ok` or an error, and
/// `show`, which is answered with `shown LINE` once there is a line.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Terminal<T> {
    unread: Unread,
    readers: VecDeque<Address>,
    typed: PhantomData<T>,
}

impl<T: Typed> Agent for Terminal<T> {
    const MESSAGES: &'static [&'static str] = &["type NAME", "show"];
    const ROUTES: &'static [&'static str] = T::ROUTES;
    const ATTRIBUTES: &'static [&'static str] = T::ATTRIBUTES;

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        let is_client = turn.port().is_empty();
        if let Some(line) = message.strip_prefix("type ")
            && (is_client || T::IS_CONTROLLED)
        {
            let outcome = T::handle(turn, line);
            if is_client {
                let error = |expected| ["error expected ", expected].concat();
                turn.reply(outcome.map_or_else(error, |()| "ok".into()));
            }
        } else if !is_client {
            self.unread.push(message.into_owned());
        } else if message == "show" {
            self.readers.push_back(turn.sender().clone());
        } else {
            turn.reply("error expected type LINE or show");
        }
        while !self.readers.is_empty()
            && let Some(line) = self.unread.pop()
            && let Some(reader) = self.readers.pop_front()
        {
            turn.answer(&reader, ["shown ", &*line].concat());
        }
        let extra = self.readers.len().saturating_sub(MAX_READERS);
        self.readers.drain(..extra);
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        let readers: Vec<_> = self.readers.iter().map(Address::to_bytes).collect();
        out.extend(to_json(&(&self.unread, readers)));
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let (unread, readers): (_, Vec<Vec<u8>>) = serde_json::from_slice(snapshot).ok()?;
        let readers = readers.iter().map(|bytes| Address::from_bytes(bytes));
        Some(Self {
            unread,
            readers: readers.collect::<Option<_>>()?,
            typed: PhantomData,
        })
    }
}

fn to_json(state: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(state).expect("it consists of lists and texts")
}

/// Sends each line to all contacts.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Chat;

impl Typed for Chat {
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &["myname", "contacts"];

    fn handle(turn: &mut Turn<'_>, line: &str) -> Result<(), &'static str> {
        let name = turn.attribute("myname").unwrap_or_default();
        let message = format!("{name} > {line}");
        for contact in ids(turn, "contacts") {
            turn.send(&contact, &*message);
        }
        Ok(())
    }
}

/// Sends each line to the client of the store.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct StoreTerminal;

impl Typed for StoreTerminal {
    const ROUTES: &'static [&'static str] = &["1"];
    const ATTRIBUTES: &'static [&'static str] = &[];

    fn handle(turn: &mut Turn<'_>, line: &str) -> Result<(), &'static str> {
        turn.send("1", line);
        Ok(())
    }
}

/// Sends each line to the replicas of the Paxos chat.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PaxosClient;

impl Typed for PaxosClient {
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &["myid", "replicas", "mode", "log"];
    const IS_CONTROLLED: bool = true;

    fn handle(turn: &mut Turn<'_>, line: &str) -> Result<(), &'static str> {
        let id = turn.attribute("myid").unwrap_or_default();
        let message = format!("say {id} {line}");
        for replica in ids(turn, "replicas") {
            turn.send(&replica, &*message);
        }
        Ok(())
    }
}

/// Injects a line into a Paxos chat client, as if it had been typed at that client's terminal.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Controller;

impl Typed for Controller {
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &["clients", "replicas"];

    fn handle(turn: &mut Turn<'_>, line: &str) -> Result<(), &'static str> {
        let request = line
            .strip_prefix("req ")
            .and_then(|rest| rest.split_once(' '));
        let (client, text) = request.ok_or("req CLIENT TEXT")?;
        turn.send(client, ["type ", text].concat());
        Ok(())
    }
}

/// A stateless proxy between terminals and the store's replicas.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct StoreClient;

impl StoreClient {
    /// The port at which replicas answer, and the route to them.
    const REPLICAS: &'static str = "2";
    /// The route to terminals.
    const TERMINALS: &'static str = "1";
}

impl Agent for StoreClient {
    const MESSAGES: &'static [&'static str] = &["get NAME"];
    const ROUTES: &'static [&'static str] = &[Self::TERMINALS, Self::REPLICAS];
    const ATTRIBUTES: &'static [&'static str] = &["myid"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if turn.port() == Self::REPLICAS {
            return match message {
                b"none" => turn.send(Self::TERMINALS, "No such entry"),
                _ => turn.send(
                    Self::TERMINALS,
                    message.strip_prefix(b"value ").unwrap_or(message),
                ),
            };
        }
        let id = turn.attribute("myid").unwrap_or_default();
        let request = [id.as_bytes(), b" ", message].concat();
        turn.send(Self::REPLICAS, request);
    }

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

/// The store. Agents send their virtual id before each command, and clients the command alone.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct StoreReplica(Machine<KeyValue>);

impl Agent for StoreReplica {
    const MESSAGES: &'static [&'static str] = &["put NAME 1..9", "get NAME", "delete NAME"];
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] = &["log"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if turn.port().is_empty() {
            return self.0.handle(turn, message);
        }
        let end = message.iter().position(|byte| *byte == b' ');
        let (id, command) = message.split_at(end.unwrap_or(message.len()));
        let answer = self.0.execute(turn.index(), command.trim_ascii());
        turn.send(&String::from_utf8_lossy(id), answer);
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.0.snapshot(out);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Machine::restore(snapshot).map(Self)
    }
}

/// Orders the Paxos chat's messages, and sends each to all client agents. `get` returns the whole
/// log.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PaxosReplica(Vec<String>);

impl Agent for PaxosReplica {
    const MESSAGES: &'static [&'static str] = &["say NAME 1..9", "get"];
    const ROUTES: &'static [&'static str] = &["*"];
    const ATTRIBUTES: &'static [&'static str] =
        &["myid", "replicas", "clients", "log", "output", "skip"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match &*message.splitn(3, ' ').collect::<Vec<_>>() {
            ["say", id, text] => {
                let line = format!("{id}: {text}");
                for client in ids(turn, "clients") {
                    turn.send(&client, &*line);
                }
                self.0.push(line);
            }
            ["get"] => turn.reply(["messages ", &*self.0.join(",")].concat()),
            _ => turn.reply("error expected say ID TEXT or get"),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(to_json(&self.0));
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        serde_json::from_slice(snapshot).ok().map(Self)
    }
}

/// Does nothing, for boxes that only chat.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Dummy;

impl Agent for Dummy {
    const MESSAGES: &'static [&'static str] = &[];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, _: &mut Turn<'_>, _: &[u8]) {}

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_agents::harness::{Alone, check};

    #[test]
    fn agents_are_deterministic() {
        check::<Terminal<Chat>>(1_000);
        check::<Terminal<StoreTerminal>>(1_000);
        check::<StoreReplica>(1_000);
        check::<PaxosReplica>(1_000);
    }

    #[test]
    fn lines_wait_for_a_reader_and_readers_for_a_line() {
        let mut terminal = Alone::<Terminal<StoreTerminal>>::default();
        assert_eq!(terminal.tell("1", "one"), [""; 0]);
        assert_eq!(terminal.tell("1", "two"), [""; 0]);
        assert_eq!(terminal.ask("show"), ["shown one"]);
        assert_eq!(terminal.ask("show"), ["shown two"]);
        assert_eq!(terminal.ask("show"), [""; 0]);
        assert_eq!(terminal.tell("1", "three"), ["shown three"]);
        assert_eq!(terminal.ask("type get a"), ["ok"]);
        assert_eq!(terminal.sent, [("1".into(), b"get a".to_vec())]);
    }

    #[test]
    fn a_stored_value_is_never_run_as_a_command() {
        let mut terminal = Alone::<Terminal<StoreTerminal>>::default();
        terminal.tell("1", "type put a 1");
        assert_eq!(terminal.ask("show"), ["shown type put a 1"]);
        assert!(terminal.sent.is_empty());
    }

    #[test]
    fn a_burst_of_lines_is_shown_whole() {
        let mut terminal = Alone::<Terminal<Chat>>::default();
        for line in 0..2_000 {
            terminal.tell("100", &line.to_string());
        }
        for line in 0..2_000 {
            assert_eq!(terminal.ask("show"), [format!("shown {line}")]);
        }
    }

    #[test]
    fn lines_that_nobody_reads_are_bounded() {
        let mut unread = Unread::default();
        for letter in ["a", "b", "c"] {
            unread.push(letter.repeat(MAX_UNREAD_BYTES / 2));
        }
        assert!(
            unread
                .pop()
                .unwrap()
                .starts_with("error 2 lines were dropped")
        );
        assert!(unread.pop().unwrap().starts_with('c'));
        assert_eq!((unread.pop(), unread.bytes), (None, 0));
    }

    #[test]
    fn store_answers_by_the_id_that_asked() {
        let mut store = Alone::<StoreReplica>::default();
        store.tell("1", "200 put a one");
        store.tell("1", "201 get a");
        assert_eq!(store.sent[0], ("200".into(), b"ok".to_vec()));
        assert_eq!(store.sent[1], ("201".into(), b"value one".to_vec()));
        assert_eq!(store.ask("get a"), ["value one"]);
    }
}
