//! How links are established: a handshake of three packets, any of which may be lost, and the
//! listener's queue.

use super::host::Slot;
use super::queue::Kind;
use super::{Flow, Run};
use crate::names::{Client, Host, Incarnation, Peer};
use crate::net::link::{Link, State};
use crate::observer::{Cause, Event};
use crate::plan::Connects;
use crate::random::Choice;
use chatroom_machine::{Conn, Dialled, Disconnect, Incoming, ListenerId, Machine, RemoteId};

/// How long the first packet of a dial waits for an answer before it is sent again, in
/// microseconds. The wait doubles with each retry.
const FIRST_TRY: u64 = 1_000_000;
/// The number of retries, as on Linux.
const TRIES: u32 = 6;
/// How long the last packet of a handshake waits before it is sent again, in microseconds.
const LAST_PACKET: u64 = 200_000;

impl Run<'_> {
    /// Takes a free entry for a link, or adds one.
    fn new_link(&mut self, peers: [Peer; 2], listener: ListenerId, choice: Choice) -> usize {
        let index = self.free.pop().map_or_else(
            || {
                self.links.push(Link::new());
                self.links.len() - 1
            },
            |index| index as usize,
        );
        let serial = self.serials;
        self.serials += 1;
        self.links[index].begin(serial, peers, listener, [0; 2], choice);
        for side in 0..2 {
            self.links[index].pipes[side].capacity = self.capacity(index, side);
        }
        if let Some(pair) = self.pair_of(index) {
            pair.insert(pair.partition_point(|other| *other < index), index);
        }
        index
    }

    /// Returns the list that a link belongs in, unless one of its sides is a client.
    fn pair_of(&mut self, link: usize) -> Option<&mut Vec<usize>> {
        let link = &self.links[link];
        let pair = self.pair(link.host(0)?, link.host(1)?);
        Some(&mut self.pairs[pair])
    }

    /// Returns the size of the buffer for the bytes that a side sends.
    pub(super) fn capacity(&self, link: usize, side: usize) -> usize {
        let own = self
            .direction(link, side)
            .map_or(0, |direction| direction.buffer);
        let bytes = if own == 0 { self.net.buffer } else { own };
        bytes as usize
    }

    /// Frees a link's entry if no server or client can receive anything through it any more.
    pub(super) fn release(&mut self, link: usize) {
        let held = &mut self.links[link];
        if held.used && !held.matters() {
            held.used = false;
            held.generation = held.generation.wrapping_add(1);
            if let Ok(index) = u32::try_from(link) {
                self.free.push(index);
            }
            if let Some(pair) = self.pair_of(link) {
                pair.retain(|other| *other != link);
            }
        }
    }

    pub(super) fn dial(&mut self, host: usize, conn: Conn, to: RemoteId) -> Flow {
        let who = self.who(host);
        let target = self
            .world
            .route(who.host, to)
            .filter(|(target, _)| target.index() < self.hosts.len());
        let (at, listener) = target.unwrap_or((who.host, ListenerId(0)));
        let direction = self.between(who.host, at);
        let direction = &mut self.directions[direction];
        let nth = direction.dials;
        direction.dials += 1;
        let choice = Choice::seed(self.plan.seed)
            .on("link")
            .at(host as u64)
            .at(u64::from(at.0))
            .at(nth);
        let other = Incarnation {
            host: at,
            number: self.who(at.index()).number,
        };
        let link = self.new_link([Peer::Host(who), Peer::Host(other)], listener, choice);
        self.links[link].sides[0].conn = conn;
        let serial = self.links[link].serial;
        self.bind(
            host,
            Slot {
                conn,
                link,
                side: 0,
            },
        );
        let event = Event::Dialling {
            who,
            conn,
            to,
            host: target.map(|(host, _)| host),
            link: serial,
        };
        self.reporter.report(self.now, &self.machines, &event)?;
        let arrival = self.arrival(link, 0);
        let at = self.at(link, 0);
        let packet = match target {
            Some(_) => Kind::Syn(at),
            None => Kind::Refusal(at),
        };
        self.queue.push(arrival, packet);
        Ok(())
    }

    pub(super) fn dial_from_outside(
        &mut self,
        client: Client,
        listener: ListenerId,
        nth: u64,
    ) -> usize {
        let choice = Choice::seed(self.plan.seed)
            .on("client")
            .at(u64::from(client.host.0))
            .at(u64::from(client.number))
            .at(nth);
        let other = self.who(client.host.index());
        let link = self.new_link([Peer::Client(client), Peer::Host(other)], listener, choice);
        let arrival = self.arrival(link, 0);
        let at = self.at(link, 0);
        self.queue.push(arrival, Kind::Syn(at));
        link
    }

    fn dialled_host(&self, link: usize) -> usize {
        self.links[link].host(1).unwrap_or(Host(0)).index()
    }

    /// Returns whether the first packet of a dial, or its answer, is lost if this side sends it. The
    /// last packet always waits for a clog, so the listener learns of the link only afterwards.
    fn stops_dial(&self, link: usize, side: usize) -> bool {
        let direction = self.direction(link, side);
        direction.is_some_and(|way| way.cut || way.clogged && !self.plan.clogs_pass_dials())
    }

    /// Schedules a retry of a lost packet, or gives up.
    fn retry(&mut self, link: usize, packet: Kind) {
        let at = self.at(link, 0);
        let held = &mut self.links[link];
        let wait = FIRST_TRY << held.tries;
        held.tries += 1;
        if held.tries > TRIES {
            self.queue.push(self.now, Kind::Refusal(at));
        } else {
            self.queue.push(self.now + wait, packet);
        }
    }

    /// Handles the first packet of a dial.
    pub(super) fn syn(&mut self, link: usize) -> Flow {
        let at = self.at(link, 0);
        let host = self.dialled_host(link);
        let listener = self.links[link].listener;
        let connects = self
            .direction(link, 0)
            .map_or(Connects::Work, |direction| direction.connects);
        let net = &self.net;
        let full = self.hosts[host].listener(listener).queue.len() >= net.backlog as usize;
        let up = self.hosts[host].up;
        let silent = self.hosts[host].silent || connects == Connects::Hang || (up && full);
        if self.stops_dial(link, 0) || silent {
            self.retry(link, Kind::Syn(at));
        } else if connects == Connects::Refused || !up {
            let arrival = self.arrival(link, 1);
            self.queue.push(arrival, Kind::Refusal(at));
        } else {
            self.links[link].sides[1].peer = Peer::Host(self.who(host));
            let arrival = self.arrival(link, 1);
            self.queue.push(arrival, Kind::SynAck(at));
        }
        Ok(())
    }

    /// Handles the answer to a dial, which establishes the link for the dialler.
    pub(super) fn syn_ack(&mut self, link: usize) -> Flow {
        let at = self.at(link, 0);
        // The dial was already refused, but the dialler is paused and has not been told.
        if self.links[link].sides[0].dialled == Some(false) {
            return Ok(());
        }
        if self.stops_dial(link, 1) {
            self.retry(link, Kind::SynAck(at));
            return Ok(());
        }
        if self.links[link].sides[0].state != State::Waiting {
            return Ok(());
        }
        self.links[link].sides[1].state = State::SynReceived;
        let arrival = self.arrival(link, 0);
        // The dialler's bytes arrive with this packet or after it.
        self.links[link].pipes[0].hold(arrival);
        self.queue.push(arrival, Kind::Ack(at));
        self.links[link].sides[0].dialled = Some(true);
        match self.links[link].sides[0].peer {
            Peer::Client(client) => self.client_connected(client, link),
            Peer::Host(who) if self.hosts[who.host.index()].paused => Ok(()),
            Peer::Host(_) => self.connected(link),
        }
    }

    /// Tells a dialling machine that it is connected.
    pub(super) fn connected(&mut self, link: usize) -> Flow {
        let Some((host, slot)) = self.holder(link, 0) else {
            return Ok(());
        };
        let who = self.who(host);
        let held = &mut self.links[link];
        held.sides[0].state = State::Live;
        let event = Event::Opened {
            who,
            conn: slot.conn,
            link: held.serial,
            peer: held.sides[1].peer,
            listener: None,
        };
        self.reporter.report(self.now, &self.machines, &event)?;
        self.report_dial(host, slot.conn, Dialled::Connected)?;
        if self.hosts[host].slot(slot.conn).is_some() {
            self.arm(link, 1);
            self.pump(host, slot)?;
            self.drain(host)?;
        }
        Ok(())
    }

    fn report_dial(&mut self, host: usize, conn: Conn, outcome: Dialled) -> Flow {
        if let Some((machine, now)) = self.call(host, "handle_dialled") {
            // An error is a breach, which the drain reports.
            let _ = machine.handle_dialled(now, conn, outcome);
        }
        self.drain(host)
    }

    pub(super) fn refusal(&mut self, link: usize) -> Flow {
        let at = self.at(link, 0);
        let held = &mut self.links[link];
        if held.sides[0].state != State::Waiting {
            return Ok(());
        }
        if held.tries <= TRIES && self.stops_dial(link, 1) {
            self.retry(link, Kind::Syn(at));
            return Ok(());
        }
        self.links[link].sides[0].dialled = Some(false);
        match self.links[link].sides[0].peer {
            Peer::Client(client) => self.client_lost(client, Disconnect::Broken),
            Peer::Host(who) if self.hosts[who.host.index()].paused => Ok(()),
            Peer::Host(_) => self.dial_failed(link),
        }
    }

    /// Tells a dialling machine that its dial failed.
    pub(super) fn dial_failed(&mut self, link: usize) -> Flow {
        let Some((host, slot)) = self.holder(link, 0) else {
            return Ok(());
        };
        let event = Event::DialFailed {
            who: self.who(host),
            conn: slot.conn,
            link: self.links[link].serial,
        };
        self.links[link].sides[0].state = State::Gone;
        self.release(link);
        self.hosts[host].unbind(slot.conn);
        self.reporter.report(self.now, &self.machines, &event)?;
        self.report_dial(host, slot.conn, Dialled::Failed)
    }

    /// Handles the last packet of a handshake, which puts the link into the listener's queue.
    pub(super) fn ack(&mut self, link: usize) -> Flow {
        if self.links[link].sides[1].state != State::SynReceived {
            return Ok(());
        }
        if self.blocked(link, 0) {
            let at = self.at(link, 0);
            self.queue.push(self.now + LAST_PACKET, Kind::Ack(at));
            return Ok(());
        }
        let host = self.dialled_host(link);
        if self.hosts[host].silent {
            self.links[link].sides[1].state = State::Silent;
            self.release(link);
            return Ok(());
        }
        let same = self.links[link].sides[1].peer == Peer::Host(self.who(host));
        if !self.hosts[host].up || !same {
            self.links[link].sides[0].cause = Cause::Unknown;
            self.send_reset(link, 1);
            return Ok(());
        }
        self.links[link].sides[1].state = State::Queued;
        let listener = self.links[link].listener;
        self.hosts[host].listener(listener).queue.push_back(link);
        self.accept_all(host, listener)
    }

    /// Accepts the links in a listener's queue.
    pub(super) fn accept(&mut self, host: u16, listener: ListenerId) -> Flow {
        self.accept_all(usize::from(host), listener)
    }

    /// Passes the queued links to the machine, while it is awake and the listener accepts.
    pub(super) fn accept_all(&mut self, host: usize, listener: ListenerId) -> Flow {
        while self.hosts[host].is_awake() && !self.hosts[host].listener(listener).paused {
            let Some(link) = self.hosts[host].listener(listener).queue.front().copied() else {
                break;
            };
            if self.hosts[host].accept_failed {
                if let Some((machine, now)) = self.call(host, "handle_accept_failed") {
                    machine.handle_accept_failed(now, listener);
                }
                // The machine must pause the listener. If it does not, the drain reports the
                // breach.
                return self.drain(host);
            }
            self.hosts[host].listener(listener).queue.pop_front();
            self.accept_one(host, listener, link)?;
        }
        Ok(())
    }

    /// Returns what a driver would know about the dialler of a queued link. A host and its clients
    /// are different sources.
    fn remote(&self, link: usize) -> Incoming {
        let held = &self.links[link];
        let source = match held.sides[0].peer {
            Peer::Host(who) => 1 << 32 | u128::from(who.host.0),
            Peer::Client(client) => 2 << 32 | u128::from(client.host.0),
        };
        Incoming {
            source,
            gone: held.sides[1].broken || held.pipes[0].end_arrived(self.now),
        }
    }

    fn accept_one(&mut self, host: usize, listener: ListenerId, link: usize) -> Flow {
        let who = self.who(host);
        let remote = self.remote(link);
        let Some((machine, now)) = self.call(host, "handle_accepted") else {
            return Ok(());
        };
        let answer = machine.handle_accepted(now, listener, remote);
        self.check_contract(host)?;
        match answer {
            Ok(conn) => {
                self.bind(
                    host,
                    Slot {
                        conn,
                        link,
                        side: 1,
                    },
                );
                let held = &mut self.links[link];
                held.sides[1].conn = conn;
                held.sides[1].state = State::Live;
                let event = Event::Opened {
                    who,
                    conn,
                    link: held.serial,
                    peer: held.sides[0].peer,
                    listener: Some(listener),
                };
                self.reporter.report(self.now, &self.machines, &event)?;
            }
            Err(_) => {
                let event = Event::Refused {
                    who,
                    listener,
                    link: self.links[link].serial,
                };
                self.reporter.report(self.now, &self.machines, &event)?;
                self.close_side(link, 1);
                return self.drain(host);
            }
        }
        self.drain(host)?;
        let side = &self.links[link].sides[1];
        if side.state == State::Live {
            if side.broken {
                return self.report_break(link, 1);
            }
            // The bytes that it has already sent are delivered before the next link is accepted.
            if let Some((host, slot)) = self.holder(link, 1) {
                return self.receive(host, slot);
            }
        }
        Ok(())
    }
}
