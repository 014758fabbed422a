//! Adapts an observer of machines to processes: it sees what passes between a machine and its
//! driver, instead of what passes between the process and the engine.
//!
//! A simulated *process* contains a machine and its driver.

use crate::event::{DriverDiskEvent, DriverEvent};
use crate::process::Process;
use chatroom_driver::LINGER;
use chatroom_machine::{Conn, Disconnect, Instant, Machine};
use chatroom_sim::engine::violation;
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Cause, Context, Ending, Event, Observer, Violation};
use chatroom_sim::plan::Change;
use std::collections::{BTreeMap, BTreeSet};

/// What the engine reported about a socket.
#[derive(Clone, Copy, Debug)]
struct Socket {
    name: Conn,
    link: u64,
    peer: Option<Peer>,
    cause: Cause,
    sent: u64,
    received: u64,
}

/// A client's connection. No fault of the network affects the direction to the client.
#[derive(Clone, Copy, Debug, Default)]
struct ClientStream {
    received: u64,
    /// When the machine closed it, the machine's host, and how many bytes it had sent.
    closed: Option<(Instant, Host, u64)>,
}

/// An observer of machines that run in [`Process`]es.
#[derive(Clone, Debug, Default)]
pub struct MachineObserver<O> {
    observer: O,
    /// The known sockets, indexed by host and then by the slot of the kernel's handle.
    sockets: Vec<Vec<Option<Socket>>>,
    /// The machine's handle of the socket that is dialled next.
    dialling: Option<Conn>,
    /// Whether the next process that ends does so because its disk failed.
    failed: bool,
    /// The client connections, by link number.
    clients: BTreeMap<u64, ClientStream>,
    stopped_reading: BTreeSet<Client>,
}

impl<O> MachineObserver<O> {
    /// Creates an observer that shows the machines to `observer`.
    pub(crate) const fn new(observer: O) -> Self {
        Self {
            observer,
            sockets: Vec::new(),
            dialling: None,
            failed: false,
            clients: BTreeMap::new(),
            stopped_reading: BTreeSet::new(),
        }
    }

    /// Returns the inner observer.
    pub(crate) fn into_inner(self) -> O {
        self.observer
    }

    /// Returns the socket with this handle and link, which replaces an older one in the same slot.
    fn socket(&mut self, host: Host, name: Conn, link: u64) -> &mut Socket {
        if self.sockets.len() <= host.index() {
            self.sockets.resize(host.index() + 1, Vec::new());
        }
        let sockets = &mut self.sockets[host.index()];
        if sockets.len() <= name.slot() {
            sockets.resize(name.slot() + 1, None);
        }
        let entry = &mut sockets[name.slot()];
        if entry.is_none_or(|socket| socket.name != name || socket.link != link) {
            *entry = None;
        }
        entry.get_or_insert(Socket {
            name,
            link,
            peer: None,
            cause: Cause::Closed,
            sent: 0,
            received: 0,
        })
    }

    fn known(&mut self, host: Host, name: Conn) -> Option<&mut Socket> {
        let sockets = self.sockets.get_mut(host.index())?;
        let socket = sockets.get_mut(name.slot())?.as_mut()?;
        (socket.name == name).then_some(socket)
    }

    /// Checks that a client receives what a machine sent before it closed the connection. Returns a
    /// description of the violation, if there is one.
    fn follow_client<N>(
        &mut self,
        now: Instant,
        event: &Event<'_, DriverEvent<N>>,
    ) -> Option<String> {
        match event {
            Event::Change {
                change: Change::StopReading(client, has_stopped),
            } => {
                if *has_stopped {
                    self.stopped_reading.insert(*client)
                } else {
                    self.stopped_reading.remove(client)
                };
            }
            Event::ClientReceived {
                link,
                offset,
                bytes,
                ..
            } => self.clients.entry(*link).or_default().received = offset + bytes.len() as u64,
            Event::Emitted {
                who,
                event: DriverEvent::Closed { socket, .. },
                ..
            } => {
                let socket = *self.known(who.host, *socket)?;
                if matches!(socket.peer, Some(Peer::Client(_))) {
                    let stream = self.clients.entry(socket.link).or_default();
                    stream.closed = Some((now, who.host, socket.sent));
                }
            }
            Event::Ended { who, .. } => {
                self.clients
                    .retain(|_, stream| stream.closed.is_none_or(|(_, host, _)| host != who.host));
            }
            Event::ClientClosed { link, .. } => {
                self.clients.remove(link);
            }
            Event::ClientLost { client, link, loss } => {
                let stream = self.clients.remove(link)?;
                let (at, host, sent) = stream.closed?;
                let cut_short = *loss == Disconnect::Broken && stream.received < sent;
                if cut_short && now < at + LINGER && !self.stopped_reading.contains(client) {
                    return Some(format!(
                        "host {host} sent client {client} {sent} bytes and closed the connection, which was reset after {} of them",
                        stream.received
                    ));
                }
            }
            _ => {}
        }
        None
    }

    /// Converts an event of a process into an event of its machine. Returns `None` for what the
    /// driver reports instead.
    fn convert_engine_event<'a, N>(
        &mut self,
        event: &Event<'a, DriverEvent<N>>,
    ) -> Option<Event<'a, N>> {
        Some(match *event {
            Event::Dialling {
                who,
                conn,
                to,
                host,
                link,
            } => {
                self.socket(who.host, conn, link);
                Event::Dialling {
                    who,
                    conn: self.dialling.take()?,
                    to,
                    host,
                    link,
                }
            }
            Event::Opened {
                who,
                conn,
                link,
                peer,
                ..
            } => {
                self.socket(who.host, conn, link).peer = Some(peer);
                return None;
            }
            Event::Lost {
                who,
                conn,
                link,
                cause,
                ..
            } => {
                self.socket(who.host, conn, link).cause = cause;
                return None;
            }
            Event::Ended { who, how } => {
                let failed = std::mem::take(&mut self.failed) && how == Ending::Crashed;
                let how = if failed { Ending::Failed } else { how };
                Event::Ended { who, how }
            }
            Event::Emitted { .. }
            | Event::DialFailed { .. }
            | Event::Refused { .. }
            | Event::Sent { .. }
            | Event::Received { .. }
            | Event::Closed { .. }
            | Event::Disk { .. } => return None,
            Event::Change { change } => Event::Change { change },
            Event::Started { who } => Event::Started { who },
            Event::Paused { who } => Event::Paused { who },
            Event::Resumed { who } => Event::Resumed { who },
            Event::ClientOpened { client, link } => Event::ClientOpened { client, link },
            Event::ClientSent {
                client,
                link,
                offset,
                bytes,
            } => Event::ClientSent {
                client,
                link,
                offset,
                bytes,
            },
            Event::ClientReceived {
                client,
                link,
                offset,
                bytes,
            } => Event::ClientReceived {
                client,
                link,
                offset,
                bytes,
            },
            Event::ClientLost { client, link, loss } => Event::ClientLost { client, link, loss },
            Event::ClientClosed { client, link } => Event::ClientClosed { client, link },
            Event::Over => Event::Over,
        })
    }

    /// Converts what passed between a machine and its driver into an event of the machine. Returns
    /// `None` if there is no such event.
    fn convert_driver_event<'a, N>(
        &mut self,
        who: Incarnation,
        local: chatroom_machine::Instant,
        event: &'a DriverEvent<N>,
    ) -> Option<Event<'a, N>> {
        let host = who.host;
        Some(match event {
            DriverEvent::Emitted(event) => Event::Emitted { who, local, event },
            DriverEvent::Dialling { conn, .. } => {
                // The engine reports the dial next, with more details.
                self.dialling = Some(*conn);
                return None;
            }
            DriverEvent::DialFailed { conn, socket } => Event::DialFailed {
                who,
                conn: *conn,
                link: self.known(host, *socket)?.link,
            },
            DriverEvent::Opened {
                conn,
                socket,
                listener,
            } => {
                let socket = self.known(host, *socket)?;
                Event::Opened {
                    who,
                    conn: *conn,
                    link: socket.link,
                    peer: socket.peer?,
                    listener: *listener,
                }
            }
            DriverEvent::Refused { socket, listener } => Event::Refused {
                who,
                listener: *listener,
                link: self.known(host, *socket)?.link,
            },
            DriverEvent::Sent {
                conn,
                socket,
                bytes,
            } => {
                let socket = self.known(host, *socket)?;
                let offset = socket.sent;
                socket.sent += bytes.len() as u64;
                Event::Sent {
                    who,
                    conn: *conn,
                    link: socket.link,
                    offset,
                    bytes,
                }
            }
            DriverEvent::Received {
                conn,
                socket,
                bytes,
            } => {
                let socket = self.known(host, *socket)?;
                let offset = socket.received;
                socket.received += bytes.len() as u64;
                Event::Received {
                    who,
                    conn: *conn,
                    link: socket.link,
                    offset,
                    bytes,
                }
            }
            DriverEvent::Lost { conn, socket, loss } => {
                let socket = self.known(host, *socket)?;
                Event::Lost {
                    who,
                    conn: *conn,
                    link: socket.link,
                    loss: *loss,
                    cause: socket.cause,
                }
            }
            DriverEvent::Closed { conn, socket } => Event::Closed {
                who,
                conn: *conn,
                link: self.known(host, *socket)?.link,
            },
            DriverEvent::Disk(event, _) => {
                self.failed |= matches!(event, DriverDiskEvent::Failed(_));
                Event::Disk {
                    who,
                    event: event.as_disk_event(),
                }
            }
            DriverEvent::Breach(_) => return None,
        })
    }
}

impl<M: Machine, O: Observer<M>, const INJECTED_BUG: u8> Observer<Process<M, INJECTED_BUG>>
    for MachineObserver<O>
{
    fn observe(
        &mut self,
        context: &Context<'_, Process<M, INJECTED_BUG>>,
        event: &Event<'_, DriverEvent<M::Event>>,
    ) -> Result<(), Violation> {
        if let Some(text) = self.follow_client(context.now, event) {
            return Err(Violation {
                property: "cut-short",
                text,
                events: vec![context.step],
            });
        }
        let event = if let Event::Emitted { who, local, event } = event {
            if let DriverEvent::Breach(breach) = event {
                let whose = format!("the process of host {}", who.host);
                return Err(violation(&whose, breach));
            }
            self.convert_driver_event(*who, *local, event)
        } else {
            self.convert_engine_event(event)
        };
        let Some(event) = event else {
            return Ok(());
        };
        let machine = |host| context.machine(host).map(Process::machine);
        let context = Context::with_machines(context.now, context.step, &machine);
        self.observer.observe(&context, &event)
    }
}
