//! Executes steps on a copy of a state, as a driver and a network would.

use super::state::{Item, Link, Live, Node, State, Tail};
use super::step::{Step, Wire};
use super::{Cause, EventReporter, Model, unsupported};
use crate::engine::violation;
use crate::names::{Client, Host, Incarnation, Peer};
use crate::observer::{self, Ending, Event, Violation};
use crate::plan::CrashMode;
use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Incoming, Instant, Machine, RemoteId,
    gather,
};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

/// The lowest number of a client's link in traces. Links between servers have lower numbers.
const CLIENT_LINKS: u64 = 1 << 32;

impl<M: Model> State<M> {
    /// Returns the state after `step`, which must be possible.
    ///
    /// # Errors
    /// The violated property.
    pub(super) fn apply(
        &self,
        step: Step,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<Self, Violation> {
        let mut next = self.clone();
        match step {
            Step::Dialled(wire) => next.dialled(wire, reporter)?,
            Step::Deliver(wire, side) => next.deliver(wire, side.into(), reporter)?,
            Step::Cut(wire, side) => {
                let side = usize::from(side);
                next.link(wire).pipes[side].items.clear();
                next.lost(wire, side, Disconnect::Broken, reporter)?;
            }
            Step::Tear(wire, side) => next.tear(wire, side.into(), reporter)?,
            Step::Tick(host) => next.tick(host, reporter)?,
            Step::Say(host) => next.command(host, reporter)?,
            Step::Start(host) => next.start(host, reporter)?,
            Step::Crash(host) => next.crash(host, reporter)?,
            Step::Store(host, volume) => next.store(host, volume, reporter)?,
            Step::Break(wire) => {
                next.budget.losses -= 1;
                for pipe in &mut next.link(wire).pipes {
                    pipe.tail = Tail::Ending(Disconnect::Broken);
                }
            }
        }
        next.sweep();
        Ok(next)
    }

    pub(super) fn link(&mut self, wire: Wire) -> &mut Link<M::End> {
        match self.find(wire) {
            Some(index) => Rc::make_mut(&mut self.links[index]),
            None => unreachable!("a step on {wire}, which nobody holds"),
        }
    }

    fn node(&mut self, host: u8) -> &mut Node<M::Server, M::Memory> {
        &mut self.nodes[usize::from(host)]
    }

    pub(super) fn live_mut(&mut self, host: u8) -> &mut Live<M::Server, M::Memory> {
        match &mut self.node(host).live {
            Some(live) => Rc::make_mut(live),
            None => unreachable!("a step of server {host}, which is down"),
        }
    }

    pub(super) fn who(&self, host: u8) -> Incarnation {
        Incarnation {
            host: Host(host.into()),
            number: self.nodes[usize::from(host)].incarnation().into(),
        }
    }

    /// Returns the number of a connection in traces.
    fn number(&self, wire: Wire) -> u64 {
        let pairs = self.nodes.len() * self.nodes.len();
        (self.pair(wire.from, wire.to) + pairs * usize::from(wire.number)) as u64
    }

    fn dialled(
        &mut self,
        wire: Wire,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let up = self.live(wire.to).is_some();
        let incarnation = self.nodes[usize::from(wire.to)].incarnation();
        let pair = self.pair(wire.from, wire.to);
        let who = self.who(wire.from);
        let link = self.number(wire);
        let entry = self.link(wire);
        entry.dialling = false;
        let Some(conn) = entry.ends[0].conn else {
            unreachable!("a dial without a handle");
        };
        let outcome = if up {
            entry.ends[1].incarnation = incarnation;
            entry.ends[1].open = true;
            entry.push(0, Item::Open);
            reporter.report(&Event::Opened {
                who,
                conn,
                link,
                peer: Peer::Host(self.who(wire.to)),
                listener: None,
            })?;
            Dialled::Connected
        } else {
            entry.close(0);
            self.dials[pair].1 = true;
            self.live_mut(wire.from).conns.remove(&conn);
            reporter.report(&Event::DialFailed { who, conn, link })?;
            Dialled::Failed
        };
        let live = self.live_mut(wire.from);
        // An error is a breach, which `settle` reports. This also applies below.
        let _ = live.machine.handle_dialled(live.now, conn, outcome);
        self.settle(wire.from, Cause::Other, reporter)
    }

    /// Delivers the next item in flight to a side.
    fn deliver(
        &mut self,
        wire: Wire,
        side: usize,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let pipe = &mut self.link(wire).pipes[side];
        match (pipe.items.pop_front(), pipe.tail) {
            (Some(Item::Open), _) => self.accept(wire, reporter),
            (Some(Item::Line(line)), _) => self.arrive(wire, side, &line, false, reporter),
            (None, Tail::Ending(loss)) => self.lost(wire, side, loss, reporter),
            (None, Tail::Flowing | Tail::Over) => unreachable!("nothing is in flight on {wire}"),
        }
    }

    fn accept(&mut self, wire: Wire, reporter: &mut EventReporter<'_, M>) -> Result<(), Violation> {
        let host = wire.to;
        let who = self.who(host);
        let link = self.number(wire);
        let live = self.live_mut(host);
        match live
            .machine
            .handle_accepted(live.now, M::LINKS, Incoming::default())
        {
            Ok(conn) => {
                live.conns.insert(conn, (wire, 1));
                let end = &mut self.link(wire).ends;
                end[1].conn = Some(conn);
                let number = end[0].incarnation.into();
                let peer = Incarnation {
                    host: Host(wire.from.into()),
                    number,
                };
                reporter.report(&Event::Opened {
                    who,
                    conn,
                    link,
                    peer: Peer::Host(peer),
                    listener: Some(M::LINKS),
                })?;
            }
            Err(_) => {
                self.link(wire).close(1);
                reporter.report(&Event::Refused {
                    who,
                    listener: M::LINKS,
                    link,
                })?;
            }
        }
        self.settle(host, Cause::Other, reporter)
    }

    fn arrive(
        &mut self,
        wire: Wire,
        side: usize,
        bytes: &[u8],
        torn: bool,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let host = wire.host(side);
        let who = self.who(host);
        let number = self.number(wire);
        let link = self.link(wire);
        let offset = link.pipes[side].read;
        link.pipes[side].read += bytes.len() as u64;
        let Some(conn) = link.ends[side].conn else {
            unreachable!("a line before the connection");
        };
        reporter.report(&Event::Received {
            who,
            conn,
            link: number,
            offset,
            bytes,
        })?;
        let live = self.live_mut(host);
        let _ = live.machine.handle_bytes(live.now, conn, bytes);
        let cause = if torn {
            Cause::Other
        } else {
            Cause::Line(wire, side)
        };
        self.settle(host, cause, reporter)
    }

    fn tear(
        &mut self,
        wire: Wire,
        side: usize,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let pipe = &mut self.link(wire).pipes[side];
        let front = pipe.items.pop_front();
        pipe.items.clear();
        let tail = pipe.tail;
        let (Some(Item::Line(line)), Tail::Ending(loss)) = (front, tail) else {
            unreachable!("no line of a dead end on {wire}");
        };
        // Without the newline and the last byte of the text, so that the rest matches no line that
        // was sent.
        self.arrive(wire, side, &line[..line.len() - 2], true, reporter)?;
        match self.find(wire) {
            Some(index) if self.links[index].ends[side].open => {
                self.lost(wire, side, loss, reporter)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Tells a side that nothing more will arrive.
    fn lost(
        &mut self,
        wire: Wire,
        side: usize,
        loss: Disconnect,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let host = wire.host(side);
        let who = self.who(host);
        let number = self.number(wire);
        let other = wire.host(1 - side);
        let link = self.link(wire);
        link.pipes[side].tail = Tail::Over;
        let Some(conn) = link.ends[side].conn else {
            unreachable!("an end before the connection");
        };
        let peer_incarnation = link.ends[1 - side].incarnation;
        if loss == Disconnect::Broken {
            link.close(side);
            self.release(host, conn);
        }
        let gone = self.live(other).is_none() || self.node(other).incarnation() != peer_incarnation;
        reporter.report(&Event::Lost {
            who,
            conn,
            link: number,
            loss,
            cause: if gone {
                observer::Cause::Ended(Ending::Killed(CrashMode::Fin))
            } else if loss == Disconnect::Finished {
                observer::Cause::Closed
            } else {
                observer::Cause::Plan
            },
        })?;
        let live = self.live_mut(host);
        let _ = live.machine.handle_disconnected(live.now, conn, loss);
        self.settle(host, Cause::Other, reporter)
    }

    fn tick(&mut self, host: u8, reporter: &mut EventReporter<'_, M>) -> Result<(), Violation> {
        let live = self.live_mut(host);
        if let Some(due) = live.machine.poll_timeout() {
            live.now = live.now.max(due.at);
        }
        live.machine.handle_timeout(live.now);
        self.settle(host, Cause::Other, reporter)
    }

    fn command(&mut self, host: u8, reporter: &mut EventReporter<'_, M>) -> Result<(), Violation> {
        let model = reporter.model;
        let line = self.next_command(reporter.model, host);
        self.budget.messages -= 1;
        let node = self.node(host);
        let incarnation = node.incarnation();
        let count = &mut node.commands[usize::from(incarnation)];
        let number = *count;
        *count += 1;
        let who = self.who(host);
        let client = Client {
            host: who.host,
            number: 0,
        };
        let link = CLIENT_LINKS + u64::from(host) * 256 + u64::from(incarnation);
        let before =
            (0..number).map(|number| model.command(host, incarnation, number).len() as u64);
        let offset = before.sum();
        reporter.report(&Event::ClientSent {
            client,
            link,
            offset,
            bytes: &line,
        })?;
        let live = self.live_mut(host);
        let conn = live.client;
        reporter.report(&Event::Received {
            who,
            conn,
            link,
            offset,
            bytes: &line,
        })?;
        let _ = live.machine.handle_bytes(live.now, conn, &line);
        self.settle(host, Cause::Command, reporter)
    }

    fn start(&mut self, host: u8, reporter: &mut EventReporter<'_, M>) -> Result<(), Violation> {
        let servers = self.nodes.len();
        let node = self.node(host);
        let again = !node.commands.is_empty();
        node.commands.push(0);
        let server = reporter
            .model
            .spawn(host, node.incarnation(), servers as u8);
        let mut machine = Checked::new(server, Checks::quick());
        self.budget.restarts -= u8::from(again);
        for other in 0..servers as u8 {
            for pair in [self.pair(host, other), self.pair(other, host)] {
                self.dials[pair].1 = false;
            }
        }
        let who = self.who(host);
        reporter.report(&Event::Started { who })?;
        self.recover(host, &mut machine, reporter)?;
        machine.handle_start(Instant::ZERO);
        let accepted = machine.handle_accepted(Instant::ZERO, M::CLIENTS, Incoming::default());
        let Ok(conn) = accepted else {
            return unsupported(format!("server {host} takes no client"));
        };
        let client = Client {
            host: who.host,
            number: 0,
        };
        let link = CLIENT_LINKS + u64::from(host) * 256 + u64::from(who.number);
        reporter.report(&Event::ClientOpened { client, link })?;
        reporter.report(&Event::Opened {
            who,
            conn,
            link,
            peer: Peer::Client(client),
            listener: Some(M::CLIENTS),
        })?;
        self.node(host).live = Some(Rc::new(Live {
            machine,
            now: Instant::ZERO,
            conns: BTreeMap::new(),
            paused: BTreeSet::new(),
            client: conn,
            memory: M::Memory::default(),
            fingerprint: 0,
        }));
        self.settle(host, Cause::Other, reporter)
    }

    fn crash(&mut self, host: u8, reporter: &mut EventReporter<'_, M>) -> Result<(), Violation> {
        self.budget.crashes -= 1;
        reporter.report(&Event::Ended {
            who: self.who(host),
            how: Ending::Killed(CrashMode::Fin),
        })?;
        self.node(host).live = None;
        for link in &mut self.links {
            for side in 0..2 {
                if link.wire.host(side) == host && link.ends[side].open {
                    Rc::make_mut(link).close(side);
                }
            }
        }
        Ok(())
    }

    /// Checks that the calls on a machine, and its output, kept the contract.
    fn check_contract(&self, host: u8) -> Result<(), Violation> {
        let machine = self.live(host).map(|live| &live.machine);
        match machine.and_then(|machine| machine.breaches().first()) {
            None => Ok(()),
            Some(breach) => Err(violation(&format!("server {host}"), breach)),
        }
    }

    /// Drains a machine, performs its actions, then lets the model check it.
    pub(super) fn settle(
        &mut self,
        host: u8,
        cause: Cause,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        loop {
            let action = self.live_mut(host).machine.poll();
            self.check_contract(host)?;
            let Some(action) = action else {
                break;
            };
            match action {
                Action::Dial { conn, to } => self.dial(host, conn, to.0, reporter)?,
                Action::Send(conn) => self.send(host, conn, reporter)?,
                Action::Close(conn) => {
                    let Some((wire, side)) = self.release(host, conn) else {
                        return unsupported(format!("server {host} closes its client"));
                    };
                    let who = self.who(host);
                    let link = self.number(wire);
                    self.link(wire).close(side);
                    reporter.report(&Event::Closed { who, conn, link })?;
                }
                Action::Event(event) => {
                    reporter.model.emitted(self, host, &event);
                    let who = self.who(host);
                    let local = self.live_mut(host).now;
                    reporter.report(&Event::Emitted {
                        who,
                        local,
                        event: &event,
                    })?;
                }
                Action::Halt(_) => {
                    return unsupported(format!("server {host} ended by itself"));
                }
                Action::Pause(conn) => {
                    self.live_mut(host).paused.insert(conn);
                }
                Action::Resume(conn) => {
                    self.live_mut(host).paused.remove(&conn);
                }
                // The explorer makes too few connections for this to matter.
                Action::PauseAccept(_) | Action::ResumeAccept(_) => {}
                // Storing is a separate step, which may come at any later moment.
                Action::Store(_) => {}
                Action::Discard { volume, through } => self.discard(host, volume, through)?,
            }
        }
        reporter.model.check(self, host, cause)?;
        let live = self.live_mut(host);
        let mut hasher = DefaultHasher::new();
        (&live.machine, live.now, &live.conns, &live.memory).hash(&mut hasher);
        live.fingerprint = hasher.finish();
        Ok(())
    }

    fn release(&mut self, host: u8, conn: Conn) -> Option<(Wire, usize)> {
        let live = self.live_mut(host);
        live.paused.remove(&conn);
        let (wire, side) = live.conns.remove(&conn)?;
        Some((wire, side.into()))
    }

    fn dial(
        &mut self,
        host: u8,
        conn: Conn,
        to: u32,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let known = u8::try_from(to).ok().filter(|to| *to < host);
        let Some(to) = known else {
            return unsupported(format!("server {host} dials server {to}"));
        };
        let pair = self.pair(host, to);
        let number = self.dials[pair].0;
        let Some(next) = number.checked_add(1) else {
            let text = format!("server {host} dials server {to} more than {number} times");
            return unsupported(text);
        };
        self.dials[pair].0 = next;
        let wire = Wire {
            from: host,
            to,
            number,
        };
        let mut link = Link::new(wire, self.node(host).incarnation());
        link.ends[0].conn = Some(conn);
        let at = self.links.partition_point(|l| l.wire < wire);
        self.links.insert(at, Rc::new(link));
        self.live_mut(host).conns.insert(conn, (wire, 0));
        reporter.report(&Event::Dialling {
            who: self.who(host),
            conn,
            to: RemoteId(to.into()),
            host: Some(Host(to.into())),
            link: self.number(wire),
        })
    }

    /// Sends all pending bytes, as single lines.
    fn send(
        &mut self,
        host: u8,
        conn: Conn,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let live = self.live_mut(host);
        let bytes = gather(&live.machine, conn, usize::MAX).into_owned();
        let _ = live.machine.handle_sent(live.now, conn, bytes.len());
        self.check_contract(host)?;
        let live = self.live_mut(host);
        let Some((wire, side)) = live.conns.get(&conn).copied() else {
            // Either a reply to the client, which the model obtains with `reply_to`, or a
            // connection that was closed in the meantime.
            return Ok(());
        };
        let side = usize::from(side);
        let who = self.who(host);
        let number = self.number(wire);
        let link = self.link(wire);
        let offset = link.pipes[1 - side].sent;
        for line in bytes.split_inclusive(|b| *b == b'\n') {
            link.push(side, Item::Line(line.into()));
        }
        reporter.report(&Event::Sent {
            who,
            conn,
            link: number,
            offset,
            bytes: &bytes,
        })
    }
}
