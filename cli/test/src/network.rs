//! Connects the simulated clients and supervisors to the simulator's engine: it turns the engine's
//! events into whole messages, and messages into changes for the engine.

use crate::{Checked, violated};
use chatroom_agents::{AgentsEvent, Composition, Table};
use chatroom_core::{MASTERS, NodeEvent};
use chatroom_machine::Machine;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer};
use chatroom_sim::plan::{Change, MAX_SAY};
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number, on each host, of the connection that all clients share.
pub(crate) const CLIENTS: u8 = 1;
/// The number of the supervisor's connection.
pub(crate) const SUPERVISOR: u8 = 2;
/// The number of the connection on which the operator reconfigures the servers.
const OPERATOR: u8 = 3;
/// The number of the connection on which the operator takes and restores backups.
pub(crate) const BACKUPS: u8 = 4;
/// The number of the connection on which all supervisors hold and end the attempts of background
/// tasks.
pub(crate) const BACKGROUND_TASKS: u8 = 5;

/// The engine's observer. The simulation empties its queues after every simulated millisecond.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) received: Vec<(Client, String)>,
    pub(crate) backup_replies: Vec<Vec<u8>>,
    pub(crate) changes: Vec<Change>,
    /// The latest configuration that any server has installed.
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) counts: Sometimes,
    /// How often a replica has become the leader of its shard.
    pub(crate) elections: u64,
    /// Whether only the operator may connect.
    pub(crate) is_reserved: bool,
    running: BTreeSet<Host>,
    /// The configuration that each running server has installed.
    tables: BTreeMap<Host, Arc<Table>>,
    connections: BTreeMap<Client, Connection>,
    opened: u64,
}

struct Connection {
    serial: u64,
    /// The beginning of the next frame.
    input: Vec<u8>,
}

impl Network {
    pub(crate) fn is_running(&self, host: Host) -> bool {
        self.running.contains(&host)
    }

    /// Returns whether a server has heard of an agent.
    pub(crate) fn knows(&self, host: Host, name: &str) -> bool {
        let agents = self
            .tables
            .get(&host)
            .map(|table| table.composition().agents);
        agents.is_some_and(|agents| agents.iter().any(|agent| agent.name == name))
    }

    /// Returns whether a client or supervisor can connect to a server.
    pub(crate) fn admits(&self, host: Host) -> bool {
        self.is_running(host) && !self.is_reserved
    }

    /// Closes all connections, and admits only the operator.
    pub(crate) fn reserve(&mut self) {
        self.is_reserved = true;
        let clients = std::mem::take(&mut self.connections).into_keys();
        self.changes.extend(clients.map(Change::Leave));
    }

    /// Returns a number that identifies the client's current connection, if it has one.
    pub(crate) fn connection(&self, client: Client) -> Option<u64> {
        self.connections
            .get(&client)
            .map(|connection| connection.serial)
    }

    /// Sends a message, on a new connection if there is none.
    pub(crate) fn send(&mut self, client: Client, message: impl AsRef<[u8]>) {
        let message = message.as_ref();
        let mut greeting = "";
        self.connections.entry(client).or_insert_with(|| {
            self.opened += 1;
            self.changes.push(Change::Open(client, MASTERS));
            greeting = match client.number {
                BACKUPS => "5-codes",
                _ => "5-codes14-@grid entities",
            };
            Connection {
                serial: self.opened,
                input: Vec::new(),
            }
        });
        let frames = [format!("{greeting}{}-", message.len()).as_bytes(), message].concat();
        let chunks = frames.chunks(MAX_SAY);
        self.changes
            .extend(chunks.map(|chunk| Change::Say(client, chunk.into())));
    }

    pub(crate) fn close(&mut self, client: Client) {
        self.connections.remove(&client);
        self.changes.push(Change::Leave(client));
    }

    /// Asks a server once for another configuration, and ignores the reply. With a `version`, the
    /// request is void once the configuration has changed.
    pub(crate) fn reconfigure(&mut self, host: Host, wanted: &Composition, version: Option<u64>) {
        let version = version.map_or_else(String::new, |version| format!(" {version}"));
        let orders = format!("{}@grid apply{version}\n", wanted.to_orders());
        let client = Client {
            host,
            number: OPERATOR,
        };
        self.changes.extend([
            Change::Open(client, MASTERS),
            Change::Say(client, orders.into()),
        ]);
    }

    fn receive(&mut self, client: Client, bytes: &[u8]) -> Checked {
        let Some(Connection { input, .. }) = self.connections.get_mut(&client) else {
            return Ok(());
        };
        input.extend_from_slice(bytes);
        while let Some(dash) = input.iter().position(|byte| !byte.is_ascii_digit()) {
            let (Ok(length), b'-') = (
                String::from_utf8_lossy(&input[..dash]).parse::<usize>(),
                input[dash],
            ) else {
                return violated(
                    "protocol",
                    format!(
                        "client {client} got \"{}\": expected a frame",
                        input.escape_ascii()
                    ),
                );
            };
            let Some(frame) = input[dash + 1..].get(..length) else {
                break;
            };
            match (frame, client.number) {
                (b"codes" | b"entities", _) => {}
                (_, BACKUPS) => self.backup_replies.push(frame.into()),
                _ => self
                    .received
                    .push((client, String::from_utf8_lossy(frame).into())),
            }
            input.drain(..=dash + length);
        }
        Ok(())
    }

    fn emitted(&mut self, host: Host, event: &AgentsEvent) -> Checked {
        use AgentsEvent::{Disagreement, Leading, Panicked, Restored, Stopped, Table, Unreadable};
        if matches!(
            event,
            Disagreement { .. } | Panicked { .. } | Stopped { .. } | Unreadable { .. }
        ) {
            return violated("healthy", event.to_string());
        } else if matches!(event, Restored { .. }) {
            self.counts.hit("installed a peer's snapshot");
        } else if matches!(event, Leading { .. }) {
            self.elections += 1;
        } else if let Table(table) = event {
            self.tables.insert(host, Arc::clone(table));
            if table.version() > 2 && table.is_settled() {
                self.counts.hit("resharded");
            }
            if self.table.as_ref().map(|known| known.version()) < Some(table.version()) {
                self.table = Some(Arc::clone(table));
            }
        }
        Ok(())
    }
}

impl<M: Machine<Event = NodeEvent<AgentsEvent>>> Observer<M> for Network {
    fn observe(
        &mut self,
        _: &Context<'_, M>,
        event: &Event<'_, NodeEvent<AgentsEvent>>,
    ) -> Checked {
        match event {
            Event::ClientReceived { client, bytes, .. } => self.receive(*client, bytes)?,
            Event::ClientLost { client, .. } => {
                self.connections.remove(client);
            }
            Event::Started { who } => {
                self.running.insert(who.host);
            }
            Event::Ended { who, .. } => {
                self.running.remove(&who.host);
                self.tables.remove(&who.host);
                self.connections.retain(|client, _| client.host != who.host);
            }
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => self.emitted(who.host, event)?,
            _ => {}
        }
        Ok(())
    }
}
