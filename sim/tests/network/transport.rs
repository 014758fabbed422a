//! An observer that checks the transport: each direction of each link is one stream, and only hosts
//! that are awake are told anything.

use chatroom_machine::{Disconnect, Machine};
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Cause, Context, Ending, Event, Observer, Violation};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Transport {
    streams: BTreeMap<(u64, Peer), Stream>,
    /// The two sides of each link, dialler first.
    peers: BTreeMap<u64, [Peer; 2]>,
    up: BTreeMap<Host, (Incarnation, bool)>,
    pub(crate) finished: u64,
    pub(crate) broken: u64,
    pub(crate) broken_clients: u64,
    pub(crate) opened: u64,
    pub(crate) failed: u64,
    pub(crate) sent: u64,
    pub(crate) received: u64,
    pub(crate) pieces: u64,
    pub(crate) client_received: BTreeMap<Client, Vec<u8>>,
}

#[derive(Debug, Default)]
struct Stream {
    bytes: Vec<u8>,
    received: usize,
    closed: bool,
}

fn violation(step: u64, property: &'static str, text: String) -> Result<(), Violation> {
    Err(Violation {
        property,
        text,
        events: vec![step],
    })
}

impl Transport {
    fn other(&self, link: u64, peer: Peer) -> Peer {
        let [one, two] = self.peers[&link];
        if one == peer { two } else { one }
    }

    fn read(
        &mut self,
        step: u64,
        link: u64,
        by: Peer,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let from = self.other(link, by);
        let stream = self.streams.entry((link, from)).or_default();
        let at = stream.received;
        if offset != at as u64 || stream.closed {
            return violation(step, "order", format!("{by} reads {offset}, expected {at}"));
        }
        if stream.bytes.get(at..at + bytes.len()) != Some(bytes) {
            return violation(step, "integrity", format!("{by} reads what was not sent"));
        }
        stream.received += bytes.len();
        self.received += bytes.len() as u64;
        self.pieces += 1;
        Ok(())
    }

    fn end(
        &mut self,
        step: u64,
        link: u64,
        by: Peer,
        loss: Disconnect,
        whole: bool,
    ) -> Result<(), Violation> {
        let from = self.other(link, by);
        let stream = self.streams.entry((link, from)).or_default();
        if stream.closed {
            return violation(step, "ends-once", format!("{by} is notified twice"));
        }
        stream.closed = true;
        if loss == Disconnect::Finished && whole && stream.received != stream.bytes.len() {
            return violation(
                step,
                "end-after-data",
                format!("{by} was notified before the last byte"),
            );
        }
        Ok(())
    }
}

impl<M: Machine> Observer<M> for Transport {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        let step = context.step;
        let awake = |this: &Self, who: Incarnation| {
            if this.up.get(&who.host) == Some(&(who, true)) {
                Ok(())
            } else {
                violation(
                    step,
                    "awake",
                    format!("{who} is called while it is down or paused: {event:?}"),
                )
            }
        };
        match event {
            Event::Change { .. } | Event::Disk { .. } | Event::Over => {}
            Event::Started { who } => {
                self.up.insert(who.host, (*who, true));
            }
            Event::Ended { who, .. } => {
                self.up.remove(&who.host);
            }
            Event::Paused { who } => {
                self.up.insert(who.host, (*who, false));
            }
            Event::Resumed { who } => {
                self.up.insert(who.host, (*who, true));
            }
            Event::Emitted { who, event, .. } => {
                return violation(step, "toy", format!("{who} emitted: {event}"));
            }
            Event::Dialling { who, .. } => awake(self, *who)?,
            Event::DialFailed { who, .. } => {
                self.failed += 1;
                awake(self, *who)?;
            }
            Event::Opened {
                who,
                link,
                peer,
                listener,
                ..
            } => {
                self.opened += 1;
                let me = Peer::Host(*who);
                let pair = if listener.is_some() {
                    [*peer, me]
                } else {
                    [me, *peer]
                };
                self.peers.insert(*link, pair);
                awake(self, *who)?;
            }
            Event::Refused { who, .. } | Event::Closed { who, .. } => awake(self, *who)?,
            Event::Sent {
                who,
                link,
                offset,
                bytes,
                ..
            } => {
                awake(self, *who)?;
                let stream = self.streams.entry((*link, Peer::Host(*who))).or_default();
                if *offset != stream.bytes.len() as u64 {
                    return violation(step, "order", format!("{who} sends at {offset}"));
                }
                stream.bytes.extend_from_slice(bytes);
                self.sent += bytes.len() as u64;
            }
            Event::Received {
                who,
                link,
                offset,
                bytes,
                ..
            } => {
                awake(self, *who)?;
                self.read(step, *link, Peer::Host(*who), *offset, bytes)?;
            }
            Event::Lost {
                who,
                link,
                loss,
                cause,
                ..
            } => {
                awake(self, *who)?;
                match loss {
                    Disconnect::Finished => self.finished += 1,
                    Disconnect::Broken => self.broken += 1,
                }
                let whole = matches!(cause, Cause::Closed | Cause::Ended(Ending::Done));
                self.end(step, *link, Peer::Host(*who), *loss, whole)?;
            }
            Event::ClientOpened { client, link } => {
                // The event does not name the host's side: it is the current incarnation of the
                // client's host.
                let host = Peer::Host(Incarnation {
                    host: client.host,
                    number: incarnation_of(self, client.host),
                });
                self.peers.insert(*link, [Peer::Client(*client), host]);
            }
            Event::ClientSent {
                client,
                link,
                bytes,
                ..
            } => {
                let stream = self
                    .streams
                    .entry((*link, Peer::Client(*client)))
                    .or_default();
                stream.bytes.extend_from_slice(bytes);
            }
            Event::ClientReceived {
                client,
                link,
                offset,
                bytes,
            } => {
                self.client_received
                    .entry(*client)
                    .or_default()
                    .extend_from_slice(bytes);
                self.read(step, *link, Peer::Client(*client), *offset, bytes)?;
            }
            Event::ClientLost { loss, .. } => {
                self.broken_clients += u64::from(*loss == Disconnect::Broken);
            }
            Event::ClientClosed { .. } => {}
        }
        Ok(())
    }
}

fn incarnation_of(transport: &Transport, host: Host) -> u32 {
    transport.up.get(&host).map_or(0, |(who, _)| who.number)
}
