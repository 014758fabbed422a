//! External clients, which connect to a listener, send the plan's requests and read the replies.

use super::tally::RequestTally;
use super::{Flow, Run};
use crate::names::Client;
use crate::net::link::State;
use crate::observer::Event;
use chatroom_machine::{Disconnect, ListenerId};

#[derive(Debug, Default)]
pub(super) struct ClientState {
    link: Option<usize>,
    /// The bytes to send. The transport has not accepted `output[accepted..]` yet.
    output: Vec<u8>,
    accepted: usize,
    finishing: bool,
    stopped_reading: bool,
    /// The number of this client's earlier connections, which seeds the random choices of the next
    /// one.
    dials: u64,
    pub(super) requests: RequestTally,
}

impl Run<'_> {
    fn client(&mut self, client: Client) -> &mut ClientState {
        let clients = &mut self.hosts[client.host.index()].clients;
        let index = usize::from(client.number);
        if clients.len() <= index {
            clients.resize_with(index + 1, ClientState::default);
        }
        &mut clients[index]
    }

    /// Connects a client, which first closes the connection it has.
    pub(super) fn client_open(&mut self, client: Client, listener: ListenerId) -> Flow {
        self.client_leave(client)?;
        let state = self.client(client);
        state.output.clear();
        state.accepted = 0;
        state.finishing = false;
        state.stopped_reading = false;
        state.requests.reconnect();
        let nth = state.dials;
        state.dials += 1;
        let link = self.dial_from_outside(client, listener, nth);
        self.client(client).link = Some(link);
        Ok(())
    }

    pub(super) fn client_connected(&mut self, client: Client, link: usize) -> Flow {
        self.links[link].sides[0].state = State::Live;
        let event = Event::ClientOpened {
            client,
            link: self.links[link].serial,
        };
        self.reporter.report(self.now, &self.machines, &event)?;
        self.arm(link, 1);
        self.client_pump(client)
    }

    /// Queues bytes of a client for sending.
    pub(super) fn client_send(&mut self, client: Client, bytes: &[u8]) -> Flow {
        let Some(bytes) = self.recall.fill(bytes) else {
            return Ok(());
        };
        let state = self.client(client);
        state.requests.plan(&bytes);
        if state.link.is_none() || state.finishing {
            return Ok(());
        }
        state.output.extend_from_slice(&bytes);
        self.client_pump(client)
    }

    /// Ends a client's stream after the bytes it has queued.
    pub(super) fn client_finish(&mut self, client: Client) -> Flow {
        self.client(client).finishing = true;
        self.client_pump(client)
    }

    /// Passes the queued bytes of a client to the transport, as far as there is room.
    pub(super) fn client_pump(&mut self, client: Client) -> Flow {
        let Some(link) = self.client(client).link else {
            return Ok(());
        };
        if self.links[link].sides[0].state != State::Live {
            return Ok(());
        }
        let state = &mut self.hosts[client.host.index()].clients[usize::from(client.number)];
        let left = &state.output[state.accepted..];
        let finish = state.finishing;
        let held = &mut self.links[link];
        let pipe = &mut held.pipes[0];
        let count = left.len().min(pipe.room());
        if count < left.len() {
            pipe.writer_waits = true;
        }
        let all = count == left.len();
        if count > 0 {
            let bytes = &left[..count];
            let choice = pipe.draw();
            let event = Event::ClientSent {
                client,
                link: held.serial,
                offset: pipe.sent,
                bytes,
            };
            pipe.append(bytes);
            state.requests.send(bytes);
            self.reporter.report(self.now, &self.machines, &event)?;
            state.accepted += count;
            if all {
                state.output.clear();
                state.accepted = 0;
            }
            self.transmit(link, 0, count, choice);
        }
        if all && finish {
            let arrival = self.arrival(link, 0);
            self.links[link].pipes[0].finish(arrival);
            self.arm(link, 0);
        }
        Ok(())
    }

    pub(super) fn client_stop_reading(&mut self, client: Client, stopped_reading: bool) {
        let state = self.client(client);
        state.stopped_reading = stopped_reading;
        if let Some(link) = state.link.filter(|_| !stopped_reading) {
            self.arm(link, 1);
        }
    }

    pub(super) fn client_receive(&mut self, client: Client, link: usize) -> Flow {
        if self.client(client).stopped_reading {
            return Ok(());
        }
        self.client_read(client, link)?;
        if self.links[link].pipes[1].at_end(self.now) {
            return self.client_lost(client, Disconnect::Finished);
        }
        self.arm(link, 1);
        Ok(())
    }

    fn client_read(&mut self, client: Client, link: usize) -> Flow {
        let held = &self.links[link];
        let pipe = &held.pipes[1];
        let count = pipe.arrived(self.now, usize::MAX);
        if count > 0 {
            self.recall.record(client, held.serial, pipe.front(count));
            let state = &mut self.hosts[client.host.index()].clients[usize::from(client.number)];
            state.requests.receive(pipe.front(count));
            let event = Event::ClientReceived {
                client,
                link: held.serial,
                offset: pipe.read,
                bytes: pipe.front(count),
            };
            self.reporter.report(self.now, &self.machines, &event)?;
            self.links[link].pipes[1].consume(count);
            self.notify_writer(link, 1);
        }
        Ok(())
    }

    /// Handles a failed dial, or the end of a connection by the host. The client then closes its
    /// own side.
    pub(super) fn client_lost(&mut self, client: Client, loss: Disconnect) -> Flow {
        let state = self.client(client);
        let stopped_reading = state.stopped_reading;
        let Some(link) = state.link.take() else {
            return Ok(());
        };
        if !stopped_reading {
            // The client still reads what arrived at the moment of the break.
            self.client_read(client, link)?;
        }
        let event = Event::ClientLost {
            client,
            link: self.links[link].serial,
            loss,
        };
        match loss {
            Disconnect::Finished => self.close_side(link, 0),
            Disconnect::Broken => {
                self.links[link].sides[0].state = State::Gone;
                self.release(link);
            }
        }
        self.reporter.report(self.now, &self.machines, &event)
    }

    pub(super) fn client_leave(&mut self, client: Client) -> Flow {
        let Some(link) = self.client(client).link.take() else {
            return Ok(());
        };
        let event = Event::ClientClosed {
            client,
            link: self.links[link].serial,
        };
        if self.links[link].sides[0].state == State::Live {
            self.close_side(link, 0);
        } else {
            self.links[link].sides[0].state = State::Gone;
            self.release(link);
        }
        self.reporter.report(self.now, &self.machines, &event)
    }
}
