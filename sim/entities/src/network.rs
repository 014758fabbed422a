//! Connects the simulated clients and supervisors to the simulator's engine: it turns the engine's
//! events into whole messages, and messages into changes for the engine.

use crate::{Checked, violated};
use chatroom_agents::{Agents, AgentsEvent, Composition};
use chatroom_core::{MASTERS, Node, NodeEvent};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer};
use chatroom_sim::plan::{Change, MAX_SAY};
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

/// The number, on each host, of the connection that all clients share.
pub(crate) const CLIENTS: u8 = 1;
/// The number of the supervisor's connection.
pub(crate) const SUPERVISOR: u8 = 2;
/// The number of the connection on which the operator reconfigures the servers.
const OPERATOR: u8 = 3;

/// The engine's observer. The simulation empties both queues after every simulated millisecond.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) received: Vec<(Client, String)>,
    pub(crate) changes: Vec<Change>,
    pub(crate) counts: Sometimes,
    running: BTreeSet<Host>,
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

    /// Returns a number that identifies the client's current connection, if it has one.
    pub(crate) fn connection(&self, client: Client) -> Option<u64> {
        self.connections
            .get(&client)
            .map(|connection| connection.serial)
    }

    /// Sends a message, on a new connection if there is none.
    pub(crate) fn send(&mut self, client: Client, message: &str) {
        let mut frames = format!("{}-{message}", message.len());
        self.connections.entry(client).or_insert_with(|| {
            self.opened += 1;
            self.changes.push(Change::Open(client, MASTERS));
            frames.insert_str(0, "5-codes14-@grid entities");
            Connection {
                serial: self.opened,
                input: Vec::new(),
            }
        });
        let chunks = frames.as_bytes().chunks(MAX_SAY);
        self.changes
            .extend(chunks.map(|chunk| Change::Say(client, chunk.into())));
    }

    pub(crate) fn close(&mut self, client: Client) {
        self.connections.remove(&client);
        self.changes.push(Change::Leave(client));
    }

    /// Asks a server once for another configuration, and ignores the reply.
    pub(crate) fn reconfigure(&mut self, host: Host, wanted: &Composition) {
        let orders = wanted.to_orders() + "@grid apply\n";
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
            if !matches!(frame, b"codes" | b"entities") {
                self.received
                    .push((client, String::from_utf8_lossy(frame).into()));
            }
            input.drain(..=dash + length);
        }
        Ok(())
    }

    fn emitted(&mut self, event: &AgentsEvent) -> Checked {
        use AgentsEvent::{Disagreement, Panicked, Restored, Stopped, Table, Unreadable};
        if matches!(
            event,
            Disagreement { .. } | Panicked { .. } | Stopped { .. } | Unreadable { .. }
        ) {
            return violated("healthy", event.to_string());
        } else if matches!(event, Restored { .. }) {
            self.counts.hit("installed a peer's snapshot");
        } else if matches!(event, Table(table) if table.version() > 2 && table.is_settled()) {
            self.counts.hit("resharded");
        }
        Ok(())
    }
}

impl Observer<Node<Agents>> for Network {
    fn observe(
        &mut self,
        _: &Context<'_, Node<Agents>>,
        event: &Event<'_, NodeEvent<AgentsEvent>>,
    ) -> Checked {
        if let Event::ClientReceived { client, bytes, .. } = event {
            self.receive(*client, bytes)?;
        } else if let Event::ClientLost { client, .. } = event {
            self.connections.remove(client);
        } else if let Event::Started { who } = event {
            self.running.insert(who.host);
        } else if let Event::Ended { who, .. } = event {
            self.running.remove(&who.host);
            self.connections.retain(|client, _| client.host != who.host);
        } else if let Event::Emitted {
            event: NodeEvent::Protocol(event),
            ..
        } = event
        {
            self.emitted(event)?;
        }
        Ok(())
    }
}
