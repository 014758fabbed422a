//! The replicated chat room as a model for the explorer: clients send messages, and all servers
//! learn one log of them.

use super::checker::{AGREEMENT, ALIKE, PROGRESS, VALIDITY};
use chatroom_chat_world::explored::{server, violated};
use chatroom_core::{LINKS, MASTERS, Node, NodeEvent};
use chatroom_machine::{Instant, ListenerId};
use chatroom_paxos::{Broken, ChatRoom, Defect, Options, Paxos, PaxosEvent, Value};
use chatroom_sim::explore::{Cause, Model, State};
use chatroom_sim::observer::Violation;
use std::collections::BTreeMap;

/// Servers of a replicated chat room, for the explorer.
#[derive(Clone, Copy, Debug)]
pub struct Explored {
    rules: Broken,
}

impl Explored {
    /// Creates a model of servers, with or without an injected bug.
    #[must_use]
    pub const fn new(bug: Option<Defect>) -> Self {
        Self { rules: Broken(bug) }
    }
}

/// The values that servers have learned for each log slot, including before restarts.
#[derive(Clone, Debug, Default, Hash)]
pub struct History {
    decided: BTreeMap<u64, Value>,
    violation: Option<(&'static str, String)>,
}

impl History {
    fn has(&self, command: &str) -> bool {
        let mut entries = self.decided.values().flat_map(Value::entries);
        entries.any(|entry| entry.command == command)
    }
}

/// Returns a client's message, which consists of an identity and a word.
fn message(host: u8, incarnation: u8, number: u8) -> String {
    let id = 1 + u32::from_be_bytes([0, host, incarnation, number]);
    format!("{id} s{host}l{incarnation}n{number}")
}

/// Returns whether a client sent this command.
fn was_sent(state: &State<Explored>, command: &str) -> bool {
    let hosts = 0..state.servers();
    let mut incarnations =
        hosts.flat_map(|host| (0..=state.incarnation(host)).map(move |number| (host, number)));
    incarnations.any(|(host, incarnation)| {
        (0..state.commands_sent(host, incarnation))
            .any(|number| message(host, incarnation, number) == command)
    })
}

impl Model for Explored {
    type Server = Node<Paxos<ChatRoom, Broken>>;
    type Memory = ();
    type End = ();
    type History = History;

    const LINKS: ListenerId = LINKS;
    const CLIENTS: ListenerId = MASTERS;
    /// Earlier than any retransmission: messages, records and the ends of links must suffice for
    /// everything that is checked.
    const HORIZON: Instant = Instant::from_micros(50_000);

    fn spawn(&self, host: u8, incarnation: u8, servers: u8) -> Self::Server {
        let mut config = chatroom_core::Config::<Options<Broken>>::new(host.into(), servers.into());
        config.protocol.rules = self.rules;
        // It also determines the identity of the server's disk.
        config.incarnation = u64::from(incarnation) + 1;
        server(config).with_injected_bug(Paxos::disable_audit)
    }

    fn command(&self, host: u8, incarnation: u8, number: u8) -> Vec<u8> {
        format!("msg {}\n", message(host, incarnation, number)).into_bytes()
    }

    fn emitted(&self, state: &mut State<Self>, host: u8, event: &NodeEvent<PaxosEvent>) {
        let NodeEvent::Protocol(PaxosEvent::Decided { slot, value }) = event else {
            return;
        };
        let violation = match state.history().decided.get(slot) {
            Some(first) if first != value => Some((
                AGREEMENT,
                format!(
                    "server {host} learned {value} for slot {slot}, and {first} was learned before"
                ),
            )),
            Some(_) => None,
            None => {
                let mut commands = value.entries().map(|entry| entry.command);
                let invented = commands.find(|command| !was_sent(state, command));
                let text =
                    |command| format!("server {host} learned {command:?}, which no client sent");
                invented.map(|command| (VALIDITY, text(command)))
            }
        };
        let history = state.history_mut();
        history.violation = history.violation.take().or(violation);
        history
            .decided
            .entry(*slot)
            .or_insert_with(|| value.clone());
    }

    fn check(&self, state: &mut State<Self>, _: u8, _: Cause) -> Result<(), Violation> {
        match state.history_mut().violation.take() {
            Some((property, text)) => violated(property, text),
            None => Ok(()),
        }
    }

    /// Checks that, while a majority is up, there is a leader, all running servers know everything
    /// that was decided, and their clients' messages are decided.
    fn check_quiescent(&self, state: &State<Self>) -> Result<(), Violation> {
        let live =
            (0..state.servers()).filter_map(|host| Some((host, state.server(host)?.protocol())));
        let live: Vec<_> = live.collect();
        if live.len() * 2 <= usize::from(state.servers()) {
            return Ok(());
        }
        if !live.iter().any(|(_, server)| server.leads().is_some()) {
            return violated(
                PROGRESS,
                format!("{} servers are up, but none leads", live.len()),
            );
        }
        let history = state.history();
        let next = history
            .decided
            .last_key_value()
            .map_or(0, |(slot, _)| slot + 1);
        for (host, server) in live {
            let frontier = server.frontier();
            if frontier != next {
                let text = format!("server {host} knows {frontier} slots, but {next} are decided");
                return violated(ALIKE, text);
            }
            let incarnation = state.incarnation(host);
            let mut sent = (0..state.commands_sent(host, incarnation))
                .map(|number| message(host, incarnation, number));
            if let Some(command) = sent.find(|command| !history.has(command)) {
                let text = format!("{command:?}, sent to server {host}, is not decided");
                return violated(PROGRESS, text);
            }
        }
        Ok(())
    }
}
